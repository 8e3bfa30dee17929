//! Reads the broker log, a RabbitMQ stream, as a [`LogPass`] directs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_amqp::{LOG_MARK, LOG_MARK_BODY, LOG_OFFSET, LOG_PREFETCH, LogMessage, LogPass, LogSeek, LogStep, Refusal};
use futures_util::{FutureExt, StreamExt};
use lapin::message::Delivery;
use lapin::options::{BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicPublishOptions};
use lapin::protocol::constants::REPLY_SUCCESS;
use lapin::types::AMQPValue;
use lapin::{BasicProperties, Channel, Confirmation, Consumer};
use tokio::time::timeout;

use super::error::{BrokerContext, log_read_error, request_error};
use super::pool::ConnectionHandle;
use super::topology::{self, declare_shared, table};
use super::{AmqpContext, PublishChannel};
use crate::broker::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BoxFuture, BrokerError, LogCursor, LogReader};

const OPERATION: &str = "reading the broker log";
/// Messages are acknowledged in groups of this size. That replenishes the prefetch window, and does
/// not remove them from the stream.
const MESSAGES_PER_ACK: u64 = 64;

/// A reader of the broker log.
pub(super) struct AmqpLogReader {
    shared: Arc<AmqpContext>,
    pass: LogPass,
    /// The stream consumer, or `None` once the end marker has been reached.
    open: Option<LogConsumer>,
}

struct LogConsumer {
    consumer: Consumer,
    channel: Channel,
    /// A message that did not fit into the previous batch.
    next: Option<Delivery>,
    connection: ConnectionHandle,
}

/// Starts consuming at the end of the log, and appends the marker that shows where to stop reading.
pub(super) async fn open(
    shared: &Arc<AmqpContext>,
    connection: ConnectionHandle,
    publisher: PublishChannel,
    cursor: LogCursor,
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
    let pass = LogPass::new(cursor, random);
    // The log may have been deleted after it was declared on this connection.
    let consumer = consume(&channel, log, LogSeek::Next).await.inspect_err(|_| connection.note_declared(false))?;
    let mark = pass.mark();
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
    let open = Some(LogConsumer { consumer, channel, next: None, connection });
    Ok(AmqpLogReader { shared: Arc::clone(shared), pass, open })
}

pub(super) async fn consume(channel: &Channel, log: &str, seek: LogSeek) -> Result<Consumer, BrokerError> {
    let operation = || format!("reading {log}");
    topology::prefetch(channel, LOG_PREFETCH).await.broker_context(operation)?;
    let (options, arguments) = (BasicConsumeOptions::default(), table(&seek.arguments()));
    let consumer = channel.basic_consume(log.into(), "".into(), options, arguments).await;
    consumer.map_err(|error| log_read_error(&error, &operation()))
}

fn message_of(Delivery { properties, data, .. }: &Delivery) -> LogMessage<'_> {
    let offset = match properties.headers().as_ref().and_then(|headers| headers.inner().get(LOG_OFFSET)) {
        Some(AMQPValue::LongLongInt(offset)) => u64::try_from(*offset).ok(),
        _ => None,
    };
    let [kind, id] = [properties.kind(), properties.message_id()].map(|text| text.as_ref().map(|text| text.as_str()));
    LogMessage { offset, kind, id, body: data }
}

impl LogConsumer {
    /// Returns the next message. Without `wait`, returns `None` unless one has already arrived.
    async fn receive(&mut self, wait: Option<Duration>) -> Result<Option<Delivery>, BrokerError> {
        if let Some(delivery) = self.next.take() {
            return Ok(Some(delivery));
        }
        let timed_out = |_| BrokerError::Unreachable("timed out before reaching the end of the broker log".to_owned());
        let item = match (self.consumer.next().now_or_never(), wait) {
            (Some(item), _) => item,
            (None, Some(limit)) => timeout(limit, self.consumer.next()).await.map_err(timed_out)?,
            (None, None) => return Ok(None),
        };
        let delivery = item.ok_or_else(|| BrokerError::Unreachable("the broker log was deleted".to_owned()))?;
        let delivery = delivery.map_err(|error| request_error(&error, OPERATION))?;
        if delivery.delivery_tag.is_multiple_of(MESSAGES_PER_ACK) {
            let acknowledged = self.channel.basic_ack(delivery.delivery_tag, BasicAckOptions { multiple: true });
            acknowledged.await.broker_context(|| OPERATION.to_owned())?;
        }
        Ok(Some(delivery))
    }

    async fn seek(&mut self, log: &str, seek: LogSeek) -> Result<(), BrokerError> {
        // Without the cancellation, RabbitMQ 3.10 keeps listing the consumer for a while. A closed
        // channel delivers nothing either, so errors can be ignored.
        let close = async {
            let _ = self.channel.basic_cancel(self.consumer.tag(), BasicCancelOptions::default()).await;
            let _ = self.channel.close(REPLY_SUCCESS, "read".into()).await;
        };
        let open = async {
            let channel = self.connection.channel().await?;
            consume(&channel, log, seek).await.map(|consumer| (channel, consumer))
        };
        (self.channel, self.consumer) = tokio::join!(close, open).1?;
        Ok(())
    }
}

impl AmqpLogReader {
    /// Waits for the first message of a batch, and adds those that have already arrived.
    async fn batch(&mut self) -> Result<Option<Vec<Bytes>>, BrokerError> {
        let Some(open) = &mut self.open else { return Ok(None) };
        let (limit, before) = (Duration::from_millis(self.shared.config.connect_ms), self.pass.cursor());
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_MESSAGES_MAX
            && let Some(delivery) = open.receive(batch.is_empty().then_some(limit)).await?
        {
            if !batch.is_empty() && bytes + delivery.data.len() > BATCH_BYTES_MAX {
                open.next = Some(delivery);
                break;
            }
            match self.pass.handle(message_of(&delivery)) {
                LogStep::Skip => {}
                LogStep::Replay => {
                    bytes += delivery.data.len();
                    batch.push(Bytes::from(delivery.data));
                }
                LogStep::Seek(seek) => {
                    let connection = open.connection.clone();
                    self.shared.with_timeout(&connection, open.seek(&self.shared.names.log, seek)).await?;
                    if self.pass.cursor() != before {
                        break;
                    }
                }
                LogStep::End => {
                    self.open = None;
                    return Ok(Some(batch).filter(|batch| !batch.is_empty()));
                }
            }
        }
        Ok(Some(batch))
    }
}

impl LogReader for AmqpLogReader {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Vec<Bytes>>, BrokerError>> {
        Box::pin(self.batch())
    }

    fn cursor(&self) -> LogCursor {
        self.pass.cursor()
    }

    fn dropped(&self) -> u64 {
        self.pass.dropped()
    }
}
