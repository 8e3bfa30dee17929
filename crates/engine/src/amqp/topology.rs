//! Declares and binds a cluster's exchange and queues on the AMQP broker.

use dayfly_amqp::{Argument, DeliveryLimit, Queue, QueueType};
use lapin::options::{BasicQosOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, ExchangeKind};

use super::Shared;
use super::pool::Seat;
use super::refusal::{Refused, is_of_no_queue, is_of_other_type};
use crate::broker::BrokerError;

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

/// Declares the exchange and queues that all replicas share. May replace `channel`, like
/// [`declare_and_bind`].
pub(super) async fn declare_shared(seat: &Seat, channel: &mut Channel, shared: &Shared) -> Result<(), BrokerError> {
    let Shared { names, config, .. } = shared;
    let durable = ExchangeDeclareOptions { durable: true, ..ExchangeDeclareOptions::default() };
    let everyone = names.everyone.as_str();
    channel
        .exchange_declare(everyone.into(), ExchangeKind::Fanout, durable, FieldTable::default())
        .await
        .refused(|| format!("declaring the exchange {everyone}"))?;
    for queue in Queue::shared(names, &config.bounds()) {
        declare_and_bind(seat, channel, &queue, shared).await?;
    }
    Ok(())
}

/// The message and consumer counts that the broker reports for a queue.
pub(super) struct Standing {
    pub(super) messages: u32,
    pub(super) consumers: u32,
}

/// Declares a queue and, if it receives broadcasts, binds it to the fan-out exchange.
///
/// An existing queue of another type keeps its type. The broker closes the channel on such a
/// mismatch, so `channel` is replaced and the declaration is retried with the next arguments.
pub(super) async fn declare_and_bind(
    seat: &Seat,
    channel: &mut Channel,
    queue: &Queue,
    shared: &Shared,
) -> Result<Standing, BrokerError> {
    let unlimited = match queue.queue_type {
        Some(QueueType::Quorum) => seat.unlimited(&shared.endpoint).await?,
        // No quorum queue is created, so the broker's version is not needed.
        Some(QueueType::Classic) | None => DeliveryLimit::default(),
    };
    let mut ways = queue.ways(unlimited).into_iter().peekable();
    let found = loop {
        let arguments = ways.next().expect("the list is not empty, and a retry peeks first");
        match ask_for(channel, &queue.name, table(&arguments)).await {
            Err(error) if is_of_other_type(&error) && ways.peek().is_some() => *channel = seat.channel().await?,
            declared => break declared.refused(|| format!("declaring the queue {}", queue.name))?,
        }
    };
    if queue.hears_everyone {
        bind(channel, &queue.name, &shared.names.everyone).await?;
    }
    Ok(found)
}

/// Declares a queue passively to read its counts. The broker closes the channel if the queue is
/// missing.
pub(super) async fn look_at(channel: &Channel, queue: &str) -> Result<Standing, lapin::Error> {
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    let found = channel.queue_declare(queue.into(), passive, FieldTable::default()).await?;
    Ok(Standing { messages: found.message_count(), consumers: found.consumer_count() })
}

/// Returns whether a queue is missing, in which case the broker has closed the channel.
pub(super) async fn is_absent(channel: &Channel, queue: &str) -> Result<bool, BrokerError> {
    match look_at(channel, queue).await {
        Err(error) if is_of_no_queue(&error) => Ok(true),
        found => found.map(|_| false).refused(|| format!("looking up the queue {queue}")),
    }
}

pub(super) async fn declare(channel: &Channel, queue: &str, arguments: FieldTable) -> Result<Standing, BrokerError> {
    ask_for(channel, queue, arguments).await.refused(|| format!("declaring the queue {queue}"))
}

/// Declares a durable queue, returning the raw lapin error for the caller to interpret.
pub(super) async fn ask_for(channel: &Channel, queue: &str, arguments: FieldTable) -> Result<Standing, lapin::Error> {
    let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    let found = channel.queue_declare(queue.into(), durable, arguments).await?;
    Ok(Standing { messages: found.message_count(), consumers: found.consumer_count() })
}

pub(super) async fn bind(channel: &Channel, queue: &str, exchange: &str) -> Result<(), BrokerError> {
    channel
        .queue_bind(queue.into(), exchange.into(), "".into(), QueueBindOptions::default(), FieldTable::default())
        .await
        .refused(|| format!("binding {queue} to {exchange}"))
}

/// Sets the limit of unacknowledged messages for each consumer subsequently created on the channel.
pub(super) async fn prefetch(channel: &Channel, count: u16) -> Result<(), lapin::Error> {
    channel.basic_qos(count, BasicQosOptions { global: false }).await
}
