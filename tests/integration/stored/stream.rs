//! Reads and writes the broker log, a RabbitMQ stream, directly over AMQP and without using
//! Dayfly's code.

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

use crate::fixture::{LogHeader, StoredLogMessage};

/// A stream does not signal its end, so reading stops after this long without a message.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of unacknowledged deliveries.
const PREFETCH: u16 = 100;
/// The header that holds a message's offset, and the consumer argument that sets where to start.
const OFFSET: &str = "x-stream-offset";

/// Returns the queue name of a cluster's broker log.
pub fn name(cluster: &str) -> String {
    format!("dayfly.{cluster}.log")
}

/// Recreates a broker log with `messages`, replacing any existing one.
///
/// # Errors
/// Fails if the broker rejects the stream or a message.
pub fn restore(log: &LogHeader, messages: &[StoredLogMessage]) -> Result<()> {
    let name = name(&log.cluster);
    on_broker(async |channel| {
        // A run that was killed may have left the stream behind.
        channel.queue_delete(name.as_str().into(), QueueDeleteOptions::default()).await?;
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(name.as_str().into(), durable, table(&log.arguments)?).await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        for StoredLogMessage { kind, id, body } in messages {
            let mut properties = BasicProperties::default().with_delivery_mode(2);
            if let Some(kind) = kind {
                properties = properties.with_type(kind.as_str().into());
            }
            if let Some(id) = id {
                properties = properties.with_message_id(id.as_str().into());
            }
            let options = BasicPublishOptions { mandatory: true, immediate: false };
            let sent = channel.basic_publish("".into(), name.as_str().into(), options, body, properties).await?;
            ensure!(matches!(sent.await?, Confirmation::Ack(None)), "{name} rejected a message");
        }
        Ok(())
    })
}

/// Deletes a cluster's broker log.
///
/// # Errors
/// Fails if the broker is unreachable or rejects the deletion.
pub fn remove(cluster: &str) -> Result<()> {
    let name = name(cluster);
    on_broker(async |channel| {
        channel.queue_delete(name.as_str().into(), QueueDeleteOptions::default()).await?;
        Ok(())
    })
}

/// Returns all messages in a cluster's broker log, in order and with their offsets.
///
/// # Errors
/// Fails if the stream cannot be consumed.
pub fn read(cluster: &str) -> Result<Vec<(i64, StoredLogMessage)>> {
    let name = name(cluster);
    on_broker(async |channel| {
        channel.basic_qos(PREFETCH, BasicQosOptions::default()).await?;
        let mut first = FieldTable::default();
        first.insert(OFFSET.into(), AMQPValue::LongString("first".into()));
        let options = BasicConsumeOptions::default();
        let mut consumer = channel.basic_consume(name.as_str().into(), "".into(), options, first).await?;
        let mut messages = Vec::new();
        while let Ok(delivery) = timeout(READ_TIMEOUT, consumer.next()).await {
            let delivery = delivery.context("the log was deleted")??;
            delivery.ack(BasicAckOptions::default()).await?;
            let headers = delivery.properties.headers().as_ref().context("a message without headers")?;
            let Some(AMQPValue::LongLongInt(offset)) = headers.inner().get(OFFSET) else {
                bail!("a message without offset: {headers:?}");
            };
            let kind = delivery.properties.kind().as_ref().map(|kind| kind.as_str().to_owned());
            let id = delivery.properties.message_id().as_ref().map(|id| id.as_str().to_owned());
            messages.push((*offset, StoredLogMessage { kind, id, body: delivery.data.clone() }));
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
