//! Makes a session's calls on one lapin channel, and reports the broker's replies and messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dayfly_amqp::session::{
    ChannelCall, ChannelReport, LibraryDelivery, LibraryPublish, TableValue, TransportEvent, TransportFailure,
};
use dayfly_amqp::{Ack, LOG_OFFSET};
use futures_util::future::ready;
use futures_util::stream::{self, BoxStream, FuturesUnordered, SelectAll};
use futures_util::{FutureExt, StreamExt};
use lapin::message::Delivery;
use lapin::options::{BasicAckOptions, BasicNackOptions, BasicPublishOptions, ExchangeDeclareOptions};
use lapin::protocol::constants::REPLY_SUCCESS;
use lapin::types::{AMQPValue, FieldTable, ShortString};
use lapin::{BasicProperties, Channel, Confirmation, Error, ExchangeKind};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use super::AmqpContext;
use super::error::{broker_reply, closes_connection, describe};
use super::federation::record_if_forwarded;
use super::topology::{QueueCounts, declare_passive, try_declare};
use crate::broker::BoxFuture;

/// A consumer's tag with its next message, or with `None` once it has been cancelled.
type Consumed = (String, Option<Result<Delivery, Error>>);

pub(super) struct ChannelTask {
    number: u16,
    events: UnboundedSender<TransportEvent>,
    shared: Arc<AmqpContext>,
    /// The sequence number of the latest message, and the outcomes that are still to come.
    published: u64,
    confirms: FuturesUnordered<BoxFuture<'static, Result<(u64, Confirmation), Error>>>,
    consumers: SelectAll<BoxStream<'static, Consumed>>,
    /// The consumers that the session has cancelled itself.
    cancelled: BTreeSet<String>,
    /// The tag of the consumer of the broker log, if this channel has one.
    log_consumer: Option<String>,
    /// lapin has a queue for each consumer, but the session needs the deliveries in the order of
    /// their tags. These are the latest reported tag, and the deliveries that have come too early.
    delivered: u64,
    early: BTreeMap<u64, LibraryDelivery>,
}

impl ChannelTask {
    pub(super) fn new(number: u16, events: UnboundedSender<TransportEvent>, shared: Arc<AmqpContext>) -> Self {
        let (published, confirms, consumers, cancelled, delivered, early) = Default::default();
        Self { number, events, shared, published, confirms, consumers, cancelled, log_consumer: None, delivered, early }
    }

    /// Serves the channel until it fails, or until `close` or the end of `calls` closes it.
    pub(super) async fn run(
        mut self,
        opening: BoxFuture<'static, Result<Channel, Error>>,
        confirms: bool,
        calls: UnboundedReceiver<ChannelCall>,
    ) {
        let Err(error) = async { self.serve(opening.await?, confirms, calls).await }.await else { return };
        drop(self.events.send(match broker_reply(&error) {
            Some((code, text)) if closes_connection(&error) => TransportEvent::Rejected(code, text.to_owned()),
            Some((code, text)) => TransportEvent::Channel(self.number, ChannelReport::Rejected(code, text.to_owned())),
            None => TransportEvent::Ended(TransportFailure::Other, describe(&error)),
        }));
    }

    async fn serve(
        &mut self,
        channel: Channel,
        confirms: bool,
        mut calls: UnboundedReceiver<ChannelCall>,
    ) -> Result<(), Error> {
        self.call(&channel, ChannelCall::Open { confirms }).await?;
        loop {
            tokio::select! {
                call = calls.recv() => match call {
                    Some(ChannelCall::Close) => return self.call(&channel, ChannelCall::Close).await,
                    Some(call) => self.call(&channel, call).await?,
                    None => return self.close(&channel).await,
                },
                Some(confirm) = self.confirms.next() => self.report_confirm(confirm?),
                Some(consumed) = self.consumers.next() => self.report_consumed(consumed)?,
            }
        }
    }

    async fn call(&mut self, channel: &Channel, call: ChannelCall) -> Result<(), Error> {
        let has_reply = !matches!(call, ChannelCall::Publish(_) | ChannelCall::Ack(_) | ChannelCall::Requeue(_));
        let mut counts = QueueCounts::default();
        match call {
            ChannelCall::Publish(message) => self.publish(channel.clone(), message),
            // lapin queues a method on the first poll. The consumers report a closed channel.
            ChannelCall::Ack(Ack { tag, multiple }) => {
                _ = channel.basic_ack(tag, BasicAckOptions { multiple }).now_or_never()
            }
            ChannelCall::Requeue(tag) => {
                _ = channel.basic_nack(tag, BasicNackOptions { multiple: false, requeue: true }).now_or_never();
            }
            ChannelCall::Open { confirms: true } => channel.confirm_select(Default::default()).await?,
            ChannelCall::Open { confirms: false } => {}
            ChannelCall::DeclareExchange(name) => {
                let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
                channel.exchange_declare(name.into(), ExchangeKind::Fanout, durable, FieldTable::default()).await?;
            }
            ChannelCall::DeclareQueue(name, arguments) => {
                counts = try_declare(channel, &name, table(arguments)).await?
            }
            ChannelCall::CheckQueue(name) => counts = declare_passive(channel, &name).await?,
            ChannelCall::BindQueue { queue, exchange } => {
                channel
                    .queue_bind(queue.into(), exchange.into(), "".into(), Default::default(), FieldTable::default())
                    .await?;
            }
            ChannelCall::DeleteQueue(name) => _ = channel.queue_delete(name.into(), Default::default()).await?,
            ChannelCall::Prefetch(count) => channel.basic_qos(count, Default::default()).await?,
            ChannelCall::Consume { queue, consumer: tag, arguments } => {
                self.log_consumer = arguments.iter().any(|(name, _)| name == LOG_OFFSET).then(|| tag.clone());
                let consumer =
                    channel.basic_consume(queue.into(), tag.as_str().into(), Default::default(), table(arguments));
                let items = consumer.await?.map(Some).chain(stream::once(ready(None)));
                self.consumers.push(items.map(move |item| (tag.clone(), item)).boxed());
            }
            ChannelCall::Cancel(tag) => self.cancel(channel, tag).await?,
            ChannelCall::Close => self.close(channel).await?,
        }
        if has_reply {
            self.report(ChannelReport::Replied { messages: counts.messages, consumers: counts.consumers });
        }
        Ok(())
    }

    /// RabbitMQ keeps counting the consumer of a stream unless it is cancelled before the close.
    async fn close(&mut self, channel: &Channel) -> Result<(), Error> {
        if let Some(tag) = self.log_consumer.take() {
            channel.basic_cancel(tag.into(), Default::default()).await?;
        }
        channel.close(REPLY_SUCCESS, "done".into()).await
    }

    /// Cancels a consumer, and reports its remaining messages, which the session requeues.
    async fn cancel(&mut self, channel: &Channel, tag: String) -> Result<(), Error> {
        channel.basic_cancel(tag.as_str().into(), Default::default()).await?;
        self.cancelled.insert(tag);
        while let Some(Some(consumed)) = self.consumers.next().now_or_never() {
            self.report_consumed(consumed)?;
        }
        Ok(())
    }

    fn publish(&mut self, channel: Channel, message: LibraryPublish) {
        let LibraryPublish { exchange, routing_key, mandatory, persistent, expiration, kind, id, body } = message;
        let mut properties = BasicProperties::default().with_delivery_mode(if persistent { 2 } else { 1 });
        let setters = [BasicProperties::with_expiration, BasicProperties::with_type, BasicProperties::with_message_id];
        for (value, set) in [expiration, kind, id].into_iter().zip(setters) {
            properties = value.into_iter().map(ShortString::from).fold(properties, set);
        }
        self.published += 1;
        let (number, options) = (self.published, BasicPublishOptions { mandatory, immediate: false });
        let mut sending = Box::pin(async move {
            let confirm =
                channel.basic_publish(exchange.into(), routing_key.into(), options, &body, properties).await?;
            Ok((number, confirm.await?))
        });
        // The first poll queues the message, so the order of the calls is kept.
        self.confirms.push(match sending.as_mut().now_or_never() {
            Some(outcome) => Box::pin(ready(outcome)),
            None => sending,
        });
    }

    /// lapin attaches a returned message to whichever confirm comes next, so only the message's id
    /// shows which one it is.
    fn report_confirm(&self, (tag, confirmation): (u64, Confirmation)) {
        let (ack, is_ack) = (Ack { tag, multiple: false }, confirmation.is_ack());
        if let Some(returned) = confirmation.take_message() {
            self.report(ChannelReport::Returned(text(returned.delivery.properties.message_id())));
        }
        self.report(if is_ack { ChannelReport::Acked(ack) } else { ChannelReport::Nacked(ack) });
    }

    fn report_consumed(&mut self, (consumer, item): Consumed) -> Result<(), Error> {
        match item.transpose()? {
            Some(delivery) => {
                record_if_forwarded(&self.shared, &delivery);
                self.early.insert(delivery.delivery_tag, convert(consumer, delivery));
                while let Some(next) = self.early.remove(&(self.delivered + 1)) {
                    self.delivered += 1;
                    self.report(ChannelReport::Delivered(next));
                }
            }
            None if self.cancelled.remove(&consumer) => {}
            None => self.report(ChannelReport::Cancelled(consumer)),
        }
        Ok(())
    }

    fn report(&self, report: ChannelReport) {
        // Sending fails only while this task is being aborted.
        drop(self.events.send(TransportEvent::Channel(self.number, report)));
    }
}

fn convert(
    consumer: String,
    Delivery { delivery_tag, redelivered, properties, data, .. }: Delivery,
) -> LibraryDelivery {
    let name = |(name, value): (&ShortString, &AMQPValue)| match value {
        AMQPValue::LongLongInt(offset) if name.as_str() == LOG_OFFSET => format!("{name}={offset}"),
        _ => name.to_string(),
    };
    let header_names = properties.headers().iter().flat_map(FieldTable::inner).map(name).collect();
    let (kind, id) = (text(properties.kind()), text(properties.message_id()));
    LibraryDelivery { consumer, tag: delivery_tag, redelivered, kind, id, header_names, body: data }
}

fn text(property: &Option<ShortString>) -> Option<String> {
    property.as_ref().map(ShortString::to_string)
}

fn table(arguments: Vec<(String, TableValue)>) -> FieldTable {
    let convert = |value| match value {
        TableValue::Number(number) => AMQPValue::LongLongInt(number),
        TableValue::Text(text) => AMQPValue::LongString(text.into()),
        TableValue::Flag(flag) => AMQPValue::Boolean(flag),
    };
    BTreeMap::from_iter(arguments.into_iter().map(|(name, value)| (name.into(), convert(value)))).into()
}
