//! Declaring what a cluster has on the broker.

use dayfly_amqp::{Argument, DeliveryLimit, Queue, QueueType};
use lapin::options::{BasicQosOptions, ExchangeDeclareOptions, QueueBindOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{Channel, ExchangeKind};

use super::Shared;
use super::pool::Seat;
use super::refusal::{Refused, is_of_no_queue, is_of_other_type};
use crate::broker::BrokerError;

/// Arguments as lapin has them.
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

/// Declares all that the cluster's replicas share. The channel may be another one then, as with [`declare_and_bind`].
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

/// A queue as the broker has it now.
pub(super) struct Standing {
    pub(super) messages: u32,
    pub(super) consumers: u32,
}

/// Declares a queue, or finds it, and binds it. One that exists as another type keeps that; the broker closes the channel to say
/// so, and then there is a new one in its place.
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
        let arguments = ways.next().expect("there is a first, and another one was seen");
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

/// Looks at a queue that has to be there. If it is not, the channel is closed.
pub(super) async fn look_at(channel: &Channel, queue: &str) -> Result<Standing, lapin::Error> {
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    let found = channel.queue_declare(queue.into(), passive, FieldTable::default()).await?;
    Ok(Standing { messages: found.message_count(), consumers: found.consumer_count() })
}

/// Whether a queue does not exist. Then the channel is closed.
pub(super) async fn is_absent(channel: &Channel, queue: &str) -> Result<bool, BrokerError> {
    match look_at(channel, queue).await {
        Err(error) if is_of_no_queue(&error) => Ok(true),
        found => found.map(|_| false).refused(|| format!("looking up the queue {queue}")),
    }
}

pub(super) async fn declare(channel: &Channel, queue: &str, arguments: FieldTable) -> Result<Standing, BrokerError> {
    ask_for(channel, queue, arguments).await.refused(|| format!("declaring the queue {queue}"))
}

/// Declares a queue, and leaves it to the caller what a refusal means.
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

/// How many unacknowledged messages the consumers made from now on hold at most, each.
pub(super) async fn prefetch(channel: &Channel, count: u16) -> Result<(), lapin::Error> {
    channel.basic_qos(count, BasicQosOptions { global: false }).await
}
