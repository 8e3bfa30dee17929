//! Reads the broker log, a RabbitMQ stream. A reader appends an end marker when it opens, then
//! consumes from the oldest message up to that marker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_amqp::{LOG_MARK, LOG_MARK_BODY, LOG_PREFETCH, LOG_START, LogMark, Logged, Refusal};
use futures_util::{FutureExt, StreamExt};
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicPublishOptions};
use lapin::types::AMQPValue;
use lapin::{BasicProperties, Channel, Confirmation, Consumer};
use tokio::time::timeout;

use super::error::{BrokerContext, request_error};
use super::pool::ConnectionHandle;
use super::topology::{self, declare_shared, table};
use super::{AmqpContext, PublishChannel};
use crate::broker::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BoxFuture, BrokerError, LogReader};

/// A reader of the broker log.
pub(super) struct AmqpLogReader {
    /// The stream consumer, or `None` once the end marker has been reached.
    open: Option<LogConsumer>,
    limit: Duration,
    /// Stream offset of the first message, or `None` until one has arrived.
    first: Option<u64>,
}

/// The header that holds a message's zero-based offset in the stream.
const OFFSET: &str = "x-stream-offset";

fn offset(delivery: &lapin::message::Delivery) -> Option<u64> {
    let AMQPValue::LongLongInt(offset) = delivery.properties.headers().as_ref()?.inner().get(OFFSET)? else {
        return None;
    };
    u64::try_from(*offset).ok()
}

struct LogConsumer {
    consumer: Consumer,
    channel: Channel,
    /// The marker message that this reader appended to the log. Reading stops when it arrives.
    mark: LogMark,
    /// A message that did not fit into the previous batch.
    next: Option<lapin::message::Delivery>,
    _connection: ConnectionHandle,
}

/// Appends a marker message that shows where to stop reading, and starts consuming the log from its
/// oldest message.
pub(super) async fn open(
    shared: &Arc<AmqpContext>,
    connection: ConnectionHandle,
    publisher: PublishChannel,
) -> Result<AmqpLogReader, BrokerError> {
    let names = &shared.names;
    let mut channel = connection.channel().await?;
    if connection.needs_declaring() {
        declare_shared(&connection, &mut channel, shared).await?;
        connection.note_declared(true);
    }
    let log = names.log.as_str();
    let operation = || format!("reading {log}");
    let random =
        getrandom::u64().map_err(|error| BrokerError::Refused(format!("cannot generate a random number: {error}")))?;
    let mark = LogMark { random };
    let properties = BasicProperties::default().with_type(LOG_MARK.into()).with_message_id(mark.to_string().into());
    let options = BasicPublishOptions { mandatory: true, immediate: false };
    let put = async {
        let sent = publisher.channel.basic_publish("".into(), log.into(), options, LOG_MARK_BODY, properties);
        sent.await.broker_context(operation)?.await.broker_context(operation)
    };
    let put = tokio::select! {
        biased;
        put = put => put?,
        reason = publisher.connection.until_blocked() => return Err(Refusal::blocked(&reason).into()),
    };
    match put {
        Confirmation::Ack(None) => {}
        Confirmation::Ack(Some(_)) | Confirmation::Nack(_) | Confirmation::NotRequested => {
            // The log was deleted after it was declared on this connection, so declare it again
            // next time.
            connection.note_declared(false);
            return Err(BrokerError::Unreachable(format!(
                "the broker log {log} no longer exists: the broker could not route a message to it"
            )));
        }
    }
    topology::prefetch(&channel, LOG_PREFETCH).await.broker_context(operation)?;
    let options = BasicConsumeOptions::default();
    let consumer =
        channel.basic_consume(log.into(), "".into(), options, table(&LOG_START)).await.broker_context(operation)?;
    let open = LogConsumer { consumer, channel, mark, next: None, _connection: connection };
    Ok(AmqpLogReader { open: Some(open), limit: Duration::from_millis(shared.config.connect_ms), first: None })
}

impl AmqpLogReader {
    /// Reads the next batch of messages, and returns it with a flag for whether the end marker was
    /// reached.
    async fn batch(
        open: &mut LogConsumer,
        limit: Duration,
        first: &mut Option<u64>,
    ) -> Result<(Vec<Bytes>, bool), BrokerError> {
        let mut batch = Vec::new();
        let (mut bytes, mut last_tag, mut ended) = (0, None, false);
        while batch.len() < BATCH_MESSAGES_MAX {
            let delivery = match open.next.take() {
                Some(delivery) => delivery,
                None => {
                    // Block for the first message of a batch, then add only messages that have
                    // already arrived.
                    let item = if batch.is_empty() {
                        let timed_out = |_| {
                            BrokerError::Unreachable("timed out before reaching the end of the broker log".to_owned())
                        };
                        timeout(limit, open.consumer.next()).await.map_err(timed_out)?
                    } else {
                        let Some(item) = open.consumer.next().now_or_never() else { break };
                        item
                    };
                    match item {
                        Some(Ok(delivery)) => delivery,
                        Some(Err(error)) => return Err(request_error(&error, "reading the broker log")),
                        None => return Err(BrokerError::Unreachable("the broker log was deleted".to_owned())),
                    }
                }
            };
            *first = first.or_else(|| offset(&delivery));
            let properties = &delivery.properties;
            let kind = properties.kind().as_ref().map(|kind| kind.as_str());
            let id = properties.message_id().as_ref().map(|id| id.as_str());
            match open.mark.tell(kind, id) {
                Logged::OwnMark => {
                    ended = true;
                    break;
                }
                Logged::ForeignMark => last_tag = Some(delivery.delivery_tag),
                Logged::Message => {
                    if !batch.is_empty() && bytes + delivery.data.len() > BATCH_BYTES_MAX {
                        open.next = Some(delivery);
                        break;
                    }
                    bytes += delivery.data.len();
                    last_tag = Some(delivery.delivery_tag);
                    batch.push(Bytes::from(delivery.data));
                }
            }
        }
        if let Some(tag) = last_tag.filter(|_| !ended) {
            // Acknowledging replenishes the prefetch window. It does not remove messages from a
            // stream.
            let acknowledged = open.channel.basic_ack(tag, BasicAckOptions { multiple: true }).await;
            acknowledged.broker_context(|| "reading the broker log".to_owned())?;
        }
        Ok((batch, ended))
    }
}

impl LogReader for AmqpLogReader {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Vec<Bytes>>, BrokerError>> {
        Box::pin(async move {
            let Some(open) = &mut self.open else { return Ok(None) };
            let (batch, ended) = Self::batch(open, self.limit, &mut self.first).await?;
            if ended {
                self.open = None;
            }
            Ok(Some(batch).filter(|batch| !batch.is_empty()))
        })
    }

    fn dropped(&self) -> u64 {
        self.first.unwrap_or_default()
    }
}
