//! Declares and inspects queues outside a replica's session.

use dayfly_amqp::{Argument, Queue};
use lapin::Channel;
use lapin::options::{QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};

use super::AmqpContext;
use super::error::{BrokerContext, is_queue_missing, lacks_streams};
use super::pool::ConnectionHandle;
use crate::broker::{BrokerError, LogCreation};

/// Converts queue arguments to a field table of lapin, whose codec is another major version than
/// the session's.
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

/// Declares the broker log unless it exists. It is bound with the other shared queues.
pub(super) async fn create_log(
    connection: &mut ConnectionHandle,
    shared: &AmqpContext,
) -> Result<LogCreation, BrokerError> {
    let queues = Queue::shared(&shared.names, &shared.bounds());
    let Some(log) = queues.iter().find(|queue| queue.name == shared.names.log) else {
        return Ok(LogCreation::Unsupported);
    };
    let operation = || format!("declaring {}", log.name);
    // The broker closes the channel if the queue is missing.
    match declare_passive(&connection.channel().await.broker_context(operation)?, &log.name).await {
        Err(error) if is_queue_missing(&error) => {}
        found => return found.map(|_| LogCreation::Existed).broker_context(operation),
    }
    match try_declare(&connection.channel().await.broker_context(operation)?, &log.name, table(&log.arguments)).await {
        Err(error) if lacks_streams(&error) => Ok(LogCreation::Unsupported),
        declared => declared.map(|_| LogCreation::Created).broker_context(operation),
    }
}

/// The message and consumer counts that the broker reports for a queue.
#[derive(Default)]
pub(super) struct QueueCounts {
    pub(super) messages: u32,
    pub(super) consumers: u32,
}

/// Declares a queue passively to read its counts. The broker closes the channel if the queue is
/// missing.
pub(super) async fn declare_passive(channel: &Channel, queue: &str) -> Result<QueueCounts, lapin::Error> {
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    let found = channel.queue_declare(queue.into(), passive, FieldTable::default()).await?;
    Ok(QueueCounts { messages: found.message_count(), consumers: found.consumer_count() })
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
