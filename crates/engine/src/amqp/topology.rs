//! Declares and binds a cluster's exchange and queues on the AMQP broker.

use dayfly_amqp::{Argument, DeliveryLimit, Queue, QueueType};
use lapin::options::{BasicQosOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, ExchangeKind};

use super::AmqpContext;
use super::error::{BrokerContext, is_queue_missing, is_type_mismatch, lacks_streams};
use super::pool::ConnectionHandle;
use crate::broker::{BrokerError, LogCreation};

/// Converts queue arguments to a lapin field table.
pub(super) fn table(arguments: &[(&'static str, Argument)]) -> FieldTable {
    let mut table = FieldTable::default();
    for (key, argument) in arguments {
        let value = match argument {
            Argument::Number(number) => AMQPValue::LongLongInt(Argument::signed(*number)),
            Argument::NoLimit => AMQPValue::LongLongInt(-1),
            Argument::Word(word) => AMQPValue::LongString((*word).into()),
            Argument::Flag(flag) => AMQPValue::Boolean(*flag),
        };
        table.insert((*key).into(), value);
    }
    table
}

/// Declares the exchange and queues that all replicas share. Replaces `channel` if the broker
/// closes it, as [`declare_and_bind`] does.
pub(super) async fn declare_shared(
    connection: &ConnectionHandle,
    channel: &mut Channel,
    shared: &AmqpContext,
) -> Result<(), BrokerError> {
    let names = &shared.names;
    let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
    let everyone = names.everyone.as_str();
    channel
        .exchange_declare(everyone.into(), ExchangeKind::Fanout, durable, FieldTable::default())
        .await
        .broker_context(|| format!("declaring the exchange {everyone}"))?;
    for queue in Queue::shared(names, &shared.bounds()) {
        declare_and_bind(connection, channel, &queue, shared).await?;
    }
    Ok(())
}

/// Declares the broker log unless it exists. It is bound with the other shared queues.
pub(super) async fn create_log(
    connection: &ConnectionHandle,
    probed: Option<Channel>,
    shared: &AmqpContext,
) -> Result<LogCreation, BrokerError> {
    let queues = Queue::shared(&shared.names, &shared.bounds());
    let Some(log) = queues.iter().find(|queue| queue.name == shared.names.log) else {
        return Ok(LogCreation::Unsupported);
    };
    if !is_absent(&connection.channel_or(probed).await?, &log.name).await? {
        return Ok(LogCreation::Existed);
    }
    connection.note_declared(false);
    match try_declare(&connection.channel().await?, &log.name, table(&log.arguments)).await {
        Err(error) if lacks_streams(&error) => Ok(LogCreation::Unsupported),
        declared => declared.map(|_| LogCreation::Created).broker_context(|| format!("declaring {}", log.name)),
    }
}

/// The message and consumer counts that the broker reports for a queue.
pub(super) struct QueueCounts {
    pub(super) messages: u32,
    pub(super) consumers: u32,
}

/// Declares a queue and, if it receives broadcasts, binds it to the fan-out exchange.
///
/// If the queue already exists with another type, the broker rejects the declaration and closes the
/// channel. This function then replaces `channel` and tries other queue arguments, so that the
/// existing queue keeps its type.
pub(super) async fn declare_and_bind(
    connection: &ConnectionHandle,
    channel: &mut Channel,
    queue: &Queue,
    shared: &AmqpContext,
) -> Result<QueueCounts, BrokerError> {
    let unlimited = match queue.queue_type {
        Some(QueueType::Quorum) => connection.unlimited(&shared.endpoint).await?,
        // The value for "unlimited redeliveries" depends on the broker version. Only quorum queues
        // need it, so skip the version lookup for other queues.
        Some(QueueType::Classic) | None => DeliveryLimit::default(),
    };
    let mut variants = queue.ways(unlimited).into_iter().peekable();
    let found = loop {
        let arguments = variants.next().expect("the list is not empty, and a retry peeks first");
        match try_declare(channel, &queue.name, table(&arguments)).await {
            Err(error) if is_type_mismatch(&error) && variants.peek().is_some() => {
                *channel = connection.channel().await?
            }
            declared => break declared.broker_context(|| format!("declaring the queue {}", queue.name))?,
        }
    };
    if queue.hears_everyone {
        bind(channel, &queue.name, &shared.names.everyone).await?;
    }
    Ok(found)
}

/// Declares a queue passively to read its counts. The broker closes the channel if the queue is
/// missing.
pub(super) async fn declare_passive(channel: &Channel, queue: &str) -> Result<QueueCounts, lapin::Error> {
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    let found = channel.queue_declare(queue.into(), passive, FieldTable::default()).await?;
    Ok(QueueCounts { messages: found.message_count(), consumers: found.consumer_count() })
}

/// Returns whether a queue is missing, in which case the broker has closed the channel.
pub(super) async fn is_absent(channel: &Channel, queue: &str) -> Result<bool, BrokerError> {
    match declare_passive(channel, queue).await {
        Err(error) if is_queue_missing(&error) => Ok(true),
        found => found.map(|_| false).broker_context(|| format!("looking up the queue {queue}")),
    }
}

pub(super) async fn declare(channel: &Channel, queue: &str, arguments: FieldTable) -> Result<QueueCounts, BrokerError> {
    try_declare(channel, queue, arguments).await.broker_context(|| format!("declaring the queue {queue}"))
}

/// Declares a durable queue, returning the raw lapin error for the caller to interpret.
pub(super) async fn try_declare(
    channel: &Channel,
    queue: &str,
    arguments: FieldTable,
) -> Result<QueueCounts, lapin::Error> {
    let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    let found = channel.queue_declare(queue.into(), durable, arguments).await?;
    Ok(QueueCounts { messages: found.message_count(), consumers: found.consumer_count() })
}

pub(super) async fn bind(channel: &Channel, queue: &str, exchange: &str) -> Result<(), BrokerError> {
    channel
        .queue_bind(queue.into(), exchange.into(), "".into(), QueueBindOptions::default(), FieldTable::default())
        .await
        .broker_context(|| format!("binding {queue} to {exchange}"))
}

/// Sets the limit of unacknowledged messages for each consumer subsequently created on the channel.
pub(super) async fn prefetch(channel: &Channel, count: u16) -> Result<(), lapin::Error> {
    channel.basic_qos(count, BasicQosOptions { global: false }).await
}
