//! The log on the broker, read and written without any of the program's own code: a stream of RabbitMQ, by AMQP.

use std::collections::BTreeMap;
use std::future::Future;
use std::str::FromStr;
use std::time::Duration;

use ::tokio::time::timeout;
use anyhow::{Context, Error, Result, bail, ensure};
use dayfly_tests::function::tokio;
use dayfly_tests::node::broker_url;
use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions, ConfirmSelectOptions,
    QueueDeclareOptions, QueueDeleteOptions,
};
use lapin::types::{AMQPValue, FieldTable};
use lapin::uri::AMQPUri;
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties};
use serde_json::Value;

use crate::fixture::{Log, Message};

/// A stream has no end that it tells: it is where nothing has come for so long.
const END: Duration = Duration::from_secs(3);
/// How many messages come unacknowledged.
const PREFETCH: u16 = 100;
/// Tells a message's offset.
const OFFSET: &str = "x-stream-offset";

/// The name of a cluster's log.
pub fn name(cluster: &str) -> String {
    format!("dayfly.{cluster}.log")
}

/// Puts a log where there is none.
///
/// # Errors
/// The broker does not take it.
pub fn restore(log: &Log, messages: &[Message]) -> Result<()> {
    let name = name(&log.cluster);
    on_broker(async |channel| {
        // An earlier run may have been killed.
        channel.queue_delete(name.as_str().into(), QueueDeleteOptions::default()).await?;
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(name.as_str().into(), durable, table(&log.arguments)?).await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        for Message { kind, id, body } in messages {
            let mut properties = BasicProperties::default().with_delivery_mode(2);
            if let Some(kind) = kind {
                properties = properties.with_type(kind.as_str().into());
            }
            if let Some(id) = id {
                properties = properties.with_message_id(id.as_str().into());
            }
            let options = BasicPublishOptions { mandatory: true, immediate: false };
            let sent = channel.basic_publish("".into(), name.as_str().into(), options, body, properties).await?;
            ensure!(matches!(sent.await?, Confirmation::Ack(None)), "{name} does not take a message");
        }
        Ok(())
    })
}

/// Removes a log.
///
/// # Errors
/// The broker does not.
pub fn remove(cluster: &str) -> Result<()> {
    let name = name(cluster);
    on_broker(async |channel| {
        channel.queue_delete(name.as_str().into(), QueueDeleteOptions::default()).await?;
        Ok(())
    })
}

/// All messages that a log has now, in their order, with their offsets.
///
/// # Errors
/// It cannot be read.
pub fn read(cluster: &str) -> Result<Vec<(i64, Message)>> {
    let name = name(cluster);
    on_broker(async |channel| {
        channel.basic_qos(PREFETCH, BasicQosOptions::default()).await?;
        let mut first = FieldTable::default();
        first.insert(OFFSET.into(), AMQPValue::LongString("first".into()));
        let options = BasicConsumeOptions::default();
        let mut consumer = channel.basic_consume(name.as_str().into(), "".into(), options, first).await?;
        let mut messages = Vec::new();
        while let Ok(delivery) = timeout(END, consumer.next()).await {
            let delivery = delivery.context("the log was deleted")??;
            delivery.ack(BasicAckOptions::default()).await?;
            let headers = delivery.properties.headers().as_ref().context("a message without headers")?;
            let Some(AMQPValue::LongLongInt(offset)) = headers.inner().get(OFFSET) else {
                bail!("a message without offset: {headers:?}");
            };
            let kind = delivery.properties.kind().as_ref().map(|kind| kind.as_str().to_owned());
            let id = delivery.properties.message_id().as_ref().map(|id| id.as_str().to_owned());
            messages.push((*offset, Message { kind, id, body: delivery.data.clone() }));
        }
        Ok(messages)
    })
}

fn on_broker<T>(work: impl AsyncFnOnce(&Channel) -> Result<T>) -> Result<T> {
    let mut uri = AMQPUri::from_str(&broker_url()?).map_err(Error::msg)?;
    if uri.vhost.is_empty() {
        "/".clone_into(&mut uri.vhost);
    }
    let connected = async {
        let connection = Connection::connect_uri(uri, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        let done = work(&channel).await;
        connection.close(200, "".into()).await?;
        done
    };
    block_on(connected)
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio().block_on(work)
}

fn table(arguments: &BTreeMap<String, Value>) -> Result<FieldTable> {
    let mut table = FieldTable::default();
    for (name, value) in arguments {
        let value = match value {
            Value::Number(number) => AMQPValue::LongLongInt(number.as_i64().context("no integer")?),
            Value::String(text) => AMQPValue::LongString(text.as_str().into()),
            other => bail!("{name} cannot be {other}"),
        };
        table.insert(name.as_str().into(), value);
    }
    Ok(table)
}
