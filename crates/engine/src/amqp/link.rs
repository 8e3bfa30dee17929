//! A replica's link to the AMQP broker: one channel for publishing and one for consuming, on
//! separate connections.

use std::collections::{BTreeSet, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use dayfly_amqp::{
    ANYONE_PREFETCH, Ack, AckTracker, Birth, PREFETCH, Queue, Refusal, TAKE_OVER, TAKE_OVER_BODY, TAKE_OVER_MAX,
    TAKE_OVER_TTL_MS,
};
use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicNackOptions, BasicPublishOptions, QueueDeleteOptions,
};
use lapin::protocol::constants::REPLY_SUCCESS;
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Consumer};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::confirms::ConfirmTracker;
use super::error::{BrokerContext, request_error};
use super::federation::report_if_forwarded;
use super::pool::ConnectionHandle;
use super::topology::{self, declare_and_bind, declare_passive, declare_shared, table};
use super::{AmqpContext, PublishChannel};
use crate::broker::{
    Attachment, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BoxFuture, BrokerError, Delivery, Link, LinkEvent, LogPosition,
    PROBE_MAX, Source,
};
use crate::contract::Frame;
use crate::world::system_now_ms;

/// Maximum time that a new link waits for the inbox backlog to arrive, so that the replica can
/// process it right away.
const BACKLOG_MAX: Duration = Duration::from_millis(300);
/// Maximum time that a closing link waits for published frames to be confirmed.
const FLUSH_MAX: Duration = Duration::from_secs(1);
/// Acknowledgements are batched for this long, or until `ACKS_MAX` have accumulated. Each costs the
/// broker about half as much as a delivery, and delaying them blocks no client.
const ACK_DELAY: Duration = Duration::from_millis(20);
const ACKS_MAX: usize = 64;
/// Polling interval while waiting for the previous consumer to release the inbox.
const TAKE_OVER_POLL_INTERVAL: Duration = Duration::from_millis(20);

type Pending<T> = Pin<Box<dyn Future<Output = Result<T, lapin::Error>> + Send>>;

/// One replica's link to the AMQP broker.
pub(super) struct AmqpLink {
    shared: Arc<AmqpContext>,
    queue: String,
    backlog: usize,
    /// When this link was created, plus a tie-breaker. If two links consume the same inbox, the
    /// newer one keeps it.
    birth: Birth,
    /// The open channels, or `None` once the link is broken or closed.
    channels: Option<LinkChannels>,
    outcomes: ConfirmTracker,
    ack_tracker: AckTracker,
    /// Delivery tags of processed messages whose acknowledgement has not been sent yet.
    pending_acks: Vec<u64>,
    /// Timer that flushes the pending acknowledgements.
    acknowledge_at: Option<Pin<Box<Sleep>>>,
    /// Tags of unacknowledged deliveries from the shared `anyone` request queue. They are
    /// acknowledged without delay, because that queue has a small prefetch limit.
    anyone_tags: BTreeSet<u64>,
    /// Messages received from the broker but not yet returned to the caller.
    held: VecDeque<(Source, lapin::message::Delivery)>,
    broken: Option<BrokerError>,
    failure_reported: bool,
}

struct LinkChannels {
    publisher: PublishChannel,
    /// The pooled connection that carries the `consume` channel.
    connection: ConnectionHandle,
    consume: Channel,
    inbox: Consumer,
    combiner: Consumer,
    anyone: AnyoneConsumerState,
    serves_anyone: bool,
}

/// The state of this link's consumer on the shared `anyone` queue, which holds requests that any
/// replica may serve.
enum AnyoneConsumerState {
    Idle,
    Starting(Pending<Consumer>),
    Serving(Consumer),
    Ending(Pending<()>, Consumer),
}

/// Opens a link that consumes on the given connection, taking over the inbox from any older link.
pub(super) async fn open(
    shared: &Arc<AmqpContext>,
    connection: ConnectionHandle,
    probed: Option<Channel>,
    publisher: PublishChannel,
    attachment: &Attachment,
) -> Result<AmqpLink, BrokerError> {
    let (names, config) = (&shared.names, &shared.config);
    let mut consume = connection.channel_or(probed).await?;
    if connection.needs_declaring() {
        declare_shared(&connection, &mut consume, shared).await?;
        connection.note_declared(true);
    }
    let random =
        getrandom::u64().map_err(|error| BrokerError::Refused(format!("cannot generate a random number: {error}")))?;
    let birth = Birth { ms: system_now_ms(), random };
    let inbox = Queue::inbox(names, &attachment.name, &config.bounds(), attachment.retention_ms);
    let found = declare_and_bind(&connection, &mut consume, &inbox, shared).await;
    let found = found.inspect_err(|_| connection.note_declared(false))?;
    let queue = inbox.name;
    let mut messages = found.messages;
    if found.consumers > 0 {
        tokio::select! {
            biased;
            left = take_over(&publisher.channel, &consume, &queue, &birth) => messages = left?,
            // The broker is blocking publishers, so the message that asks the inbox's older
            // consumer to stop cannot be sent yet. Do not wait for it: this newer consumer has
            // higher priority and already receives the inbox's messages.
            _ = publisher.connection.until_blocked() => {}
        }
    }
    let operation = || format!("consuming {queue}");
    topology::prefetch(&consume, PREFETCH).await.broker_context(operation)?;
    let priority = table(&Queue::inbox_consumer(&birth));
    let options = BasicConsumeOptions::default();
    let inbox =
        consume.basic_consume(queue.as_str().into(), "".into(), options, priority).await.broker_context(operation)?;
    let combiner = names.combiner.as_str();
    let combiner = consume
        .basic_consume(combiner.into(), "".into(), options, FieldTable::default())
        .await
        .broker_context(|| format!("consuming {combiner}"))?;

    let (anyone, serves_anyone) = (AnyoneConsumerState::Idle, false);
    let mut link = AmqpLink {
        shared: Arc::clone(shared),
        queue,
        backlog: messages as usize,
        birth,
        channels: Some(LinkChannels { publisher, connection, consume, inbox, combiner, anyone, serves_anyone }),
        outcomes: ConfirmTracker::new(),
        ack_tracker: AckTracker::default(),
        pending_acks: Vec::new(),
        acknowledge_at: None,
        anyone_tags: BTreeSet::new(),
        held: VecDeque::new(),
        broken: None,
        failure_reported: false,
    };
    link.await_backlog().await;
    Ok(link)
}

/// Publishes a message that asks the inbox's older consumer to stop, and waits a limited time for
/// that consumer to leave. Returns the number of messages then in the inbox.
async fn take_over(publish: &Channel, consume: &Channel, queue: &str, birth: &Birth) -> Result<u32, BrokerError> {
    let operation = || format!("taking over {queue}");
    let properties = BasicProperties::default()
        .with_type(TAKE_OVER.into())
        .with_message_id(birth.to_string().into())
        .with_expiration(TAKE_OVER_TTL_MS.to_string().into());
    let options = BasicPublishOptions::default();
    let sent = publish
        .basic_publish("".into(), queue.into(), options, TAKE_OVER_BODY, properties)
        .await
        .broker_context(operation)?;
    sent.await.broker_context(operation)?;
    let until = Instant::now() + TAKE_OVER_MAX;
    loop {
        let found = declare_passive(consume, queue).await.broker_context(operation)?;
        if found.consumers == 0 || Instant::now() >= until {
            return Ok(found.messages);
        }
        sleep(TAKE_OVER_POLL_INTERVAL).await;
    }
}

impl AmqpLink {
    /// Waits up to `BACKLOG_MAX` for the inbox backlog to arrive, up to the prefetch limit.
    async fn await_backlog(&mut self) {
        let awaited = self.backlog.min(PREFETCH.into());
        if awaited == 0 {
            return;
        }
        let arrived = poll_fn(|cx| {
            self.poll_deliveries(cx);
            let all = self.held.len() >= awaited || self.channels.is_none();
            if all { Poll::Ready(()) } else { Poll::Pending }
        });
        // Ignore a timeout, since the expected number of messages may never arrive. The broker's
        // count may include messages that have since expired, and control messages that ask an
        // older consumer to stop.
        let _ = timeout(BACKLOG_MAX, arrived).await;
    }

    fn fail(&mut self, error: BrokerError) {
        if self.broken.is_none() {
            self.broken = Some(error);
        }
        // Dropping the channels closes them, so the broker immediately requeues unacknowledged
        // messages.
        self.channels = None;
        self.pending_acks.clear();
        self.acknowledge_at = None;
        self.anyone_tags.clear();
        self.held.clear();
        self.outcomes = ConfirmTracker::new();
    }

    /// Sends all pending acknowledgements to the broker.
    fn flush_acks(&mut self) {
        self.acknowledge_at = None;
        let pending_acks = std::mem::take(&mut self.pending_acks);
        // If the channel is closed, the broker redelivers the messages instead.
        if let Some(channels) = &self.channels {
            acknowledge(&channels.consume, self.ack_tracker.answer(pending_acks));
        }
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<LinkEvent> {
        if self.acknowledge_at.as_mut().is_some_and(|at| at.as_mut().poll(cx).is_ready()) {
            self.flush_acks();
        }
        if self.channels.is_some() {
            match self.outcomes.poll(cx) {
                Ok(receipts) if !receipts.is_empty() => return Poll::Ready(LinkEvent::Settled(receipts)),
                Ok(_) => self.poll_deliveries(cx),
                Err(error) => self.fail_with_lapin_error(&error, "publishing"),
            }
        }
        if let Some(error) = self.broken.clone() {
            let already_reported = std::mem::replace(&mut self.failure_reported, true);
            return if already_reported { Poll::Pending } else { Poll::Ready(LinkEvent::Broken(error)) };
        }
        if self.held.is_empty() { Poll::Pending } else { Poll::Ready(LinkEvent::Delivered(self.batch())) }
    }

    fn fail_with_lapin_error(&mut self, error: &lapin::Error, operation: &str) {
        if let Some(channels) = &self.channels {
            // The shared queues may have been deleted, so make the next link declare them again.
            channels.connection.note_declared(false);
        }
        self.fail(request_error(error, operation));
    }

    /// Buffers newly arrived deliveries in `held`. Also detects a failed consumer, or a newer link
    /// taking over the inbox.
    fn poll_deliveries(&mut self, cx: &mut Context<'_>) {
        let Some(channels) = &mut self.channels else { return };
        let mut taken_over = false;
        let failed = 'failed: {
            for source in [Source::Inbox, Source::Combiner] {
                let consumer = if source == Source::Inbox { &mut channels.inbox } else { &mut channels.combiner };
                while let Poll::Ready(item) = consumer.poll_next_unpin(cx) {
                    match item {
                        Some(Ok(delivery)) if is_take_over(&delivery) => {
                            let id = delivery.properties.message_id().as_ref().map(|id| id.as_str());
                            taken_over |= self.birth.must_yield_to(id);
                            acknowledge(&channels.consume, self.ack_tracker.answer([delivery.delivery_tag]));
                        }
                        Some(Ok(delivery)) => self.held.push_back((source, delivery)),
                        Some(Err(error)) => break 'failed Some(Err(error)),
                        None => break 'failed Some(Ok(source)),
                    }
                }
            }
            match channels.serve(cx, &self.shared.names.anyone, &mut self.held, &mut self.ack_tracker) {
                Ok(()) => None,
                Err(failed) => Some(failed.map_or(Ok(Source::Anyone), Err)),
            }
        };
        if taken_over {
            return self.fail(BrokerError::TakenOver);
        }
        match failed {
            None => {}
            Some(Err(error)) => self.fail_with_lapin_error(&error, "consuming"),
            Some(Ok(source)) => {
                channels.connection.note_declared(false);
                let queue = match source {
                    Source::Inbox => &self.queue,
                    Source::Anyone => &self.shared.names.anyone,
                    Source::Combiner => &self.shared.names.combiner,
                };
                let error = Refusal::deleted(queue).into();
                self.fail(error);
            }
        }
    }

    fn batch(&mut self) -> Vec<Delivery> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < BATCH_MESSAGES_MAX {
            let Some((_, next)) = self.held.front() else { break };
            if !batch.is_empty() && bytes + next.data.len() > BATCH_BYTES_MAX {
                break;
            }
            bytes += next.data.len();
            let Some((source, delivery)) = self.held.pop_front() else { break };
            report_if_forwarded(&self.shared, &delivery);
            let (tag, redelivered) = (delivery.delivery_tag, delivery.redelivered);
            if source == Source::Anyone {
                self.anyone_tags.insert(tag);
            }
            batch.push(Delivery { tag, source, body: Bytes::from(delivery.data), redelivered });
        }
        batch
    }

    /// Waits up to `FLUSH_MAX` for the outcomes of all published frames.
    async fn flush(&mut self) {
        let sent = poll_fn(|cx| match self.outcomes.poll(cx) {
            Ok(_) if !self.outcomes.is_empty() => Poll::Pending,
            Ok(_) | Err(_) => Poll::Ready(()),
        });
        let _ = timeout(FLUSH_MAX, sent).await;
    }

    /// Flushes published frames and closes both channels. Does not wait for the publishing channel
    /// while the broker blocks it.
    async fn end(&mut self, reason: &str, deletes_inbox: bool) {
        self.flush_acks();
        let Some(publishing) = self.channels.as_ref().map(|channels| channels.publisher.connection.clone()) else {
            return;
        };
        tokio::select! {
            () = self.flush() => {}
            _ = publishing.until_blocked() => {}
        }
        let Some(channels) = self.channels.take() else { return };
        if deletes_inbox {
            // If deletion fails, the inbox expires eventually.
            let _ = channels.consume.queue_delete(self.queue.as_str().into(), QueueDeleteOptions::default()).await;
        }
        // Ignore errors, since either channel may already be closed.
        let close_publisher = async {
            tokio::select! {
                _ = channels.publisher.channel.close(REPLY_SUCCESS, reason.into()) => {}
                _ = publishing.until_blocked() => {}
            }
        };
        let _ = tokio::join!(channels.consume.close(REPLY_SUCCESS, reason.into()), close_publisher);
    }
}

impl LinkChannels {
    /// Starts or stops consuming the shared `anyone` request queue according to `serves_anyone`,
    /// and collects its deliveries. Returns `Err(None)` if the broker cancelled the consumer.
    fn serve(
        &mut self,
        cx: &mut Context<'_>,
        queue: &str,
        held: &mut VecDeque<(Source, lapin::message::Delivery)>,
        ack_tracker: &mut AckTracker,
    ) -> Result<(), Option<lapin::Error>> {
        loop {
            match &mut self.anyone {
                AnyoneConsumerState::Idle if !self.serves_anyone => return Ok(()),
                AnyoneConsumerState::Idle => {
                    self.anyone = AnyoneConsumerState::Starting(start(self.consume.clone(), queue.to_owned()))
                }
                AnyoneConsumerState::Starting(starting) => match starting.as_mut().poll(cx) {
                    Poll::Pending => return Ok(()),
                    Poll::Ready(started) => self.anyone = AnyoneConsumerState::Serving(started?),
                },
                AnyoneConsumerState::Serving(consumer) if !self.serves_anyone => {
                    // Requeue buffered messages from the shared `anyone` request queue, so that
                    // another replica can handle them.
                    held.retain(|(source, delivery)| {
                        if *source == Source::Anyone {
                            requeue(&self.consume, ack_tracker, delivery.delivery_tag);
                        }
                        *source != Source::Anyone
                    });
                    let ending = end(self.consume.clone(), consumer.tag());
                    self.anyone = AnyoneConsumerState::Ending(ending, consumer.clone());
                }
                AnyoneConsumerState::Serving(consumer) => match consumer.poll_next_unpin(cx) {
                    Poll::Pending => return Ok(()),
                    Poll::Ready(Some(delivery)) => held.push_back((Source::Anyone, delivery?)),
                    Poll::Ready(None) => return Err(None),
                },
                AnyoneConsumerState::Ending(ending, consumer) => {
                    let ended = match ending.as_mut().poll(cx) {
                        Poll::Pending => false,
                        Poll::Ready(outcome) => outcome.map(|()| true)?,
                    };
                    // Requeue messages that arrive while the consumer is being cancelled. None
                    // arrive after the broker confirms the cancel, so none are missed.
                    while let Poll::Ready(Some(delivery)) = consumer.poll_next_unpin(cx) {
                        requeue(&self.consume, ack_tracker, delivery?.delivery_tag);
                    }
                    if !ended {
                        return Ok(());
                    }
                    self.anyone = AnyoneConsumerState::Idle;
                }
            }
        }
    }
}

fn is_take_over(delivery: &lapin::message::Delivery) -> bool {
    delivery.properties.kind().as_ref().is_some_and(|kind| kind.as_str() == TAKE_OVER)
}

fn start(channel: Channel, queue: String) -> Pending<Consumer> {
    Box::pin(async move {
        topology::prefetch(&channel, ANYONE_PREFETCH).await?;
        let options = BasicConsumeOptions::default();
        channel.basic_consume(queue.into(), "".into(), options, FieldTable::default()).await
    })
}

fn end(channel: Channel, tag: lapin::types::ShortString) -> Pending<()> {
    Box::pin(async move { channel.basic_cancel(tag, BasicCancelOptions::default()).await })
}

/// Sends acknowledgements. Errors are ignored, because the consumers report a closed channel.
fn acknowledge(channel: &Channel, acks: Vec<Ack>) {
    for ack in acks {
        send_without_waiting(channel.basic_ack(ack.tag, BasicAckOptions { multiple: ack.multiple }));
    }
}

/// Requeues a message so that the broker can deliver it to another replica.
fn requeue(channel: &Channel, ack_tracker: &mut AckTracker, tag: u64) {
    let _ = ack_tracker.answer([tag]);
    send_without_waiting(channel.basic_nack(tag, BasicNackOptions { multiple: false, requeue: true }));
}

/// Polls a request once to put it in the connection's send queue, without waiting for the result.
fn send_without_waiting<T>(request: impl Future<Output = T>) {
    let mut request = std::pin::pin!(request);
    let _ = request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
}

impl Link for AmqpLink {
    fn publish(&mut self, frames: Vec<Frame>) {
        let Some(channels) = &self.channels else { return };
        let logged = self.shared.has_log();
        for frame in frames {
            self.outcomes.publish(&channels.publisher.channel, &self.shared.names, logged, frame);
        }
    }

    fn serve_anyone(&mut self, serve: bool) {
        if let Some(channels) = &mut self.channels {
            channels.serves_anyone = serve;
        }
        // Poll once to send the consume or cancel request. Later polls of the link complete it.
        self.poll_deliveries(&mut Context::from_waker(Waker::noop()));
    }

    fn next(&mut self) -> BoxFuture<'_, LinkEvent> {
        Box::pin(poll_fn(|cx| self.poll_event(cx)))
    }

    fn try_next(&mut self) -> Option<LinkEvent> {
        match self.poll_event(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(event) => Some(event),
            Poll::Pending => None,
        }
    }

    fn backlog(&self) -> usize {
        self.backlog
    }

    fn probe(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(channels) = &self.channels else { return };
            let connections = [channels.connection.clone(), channels.publisher.connection.clone()];
            let publishing = &connections[1];
            let publishes = async {
                tokio::select! {
                    probed = publishing.probe() => probed,
                    // The broker reads no requests from a blocked connection, so skip the liveness
                    // check and rely on heartbeats to detect a failure.
                    _ = publishing.until_blocked() => Ok(()),
                }
            };
            let (consume, queue) = (channels.consume.clone(), self.queue.clone());
            let result = timeout(PROBE_MAX, async { tokio::join!(declare_passive(&consume, &queue), publishes) }).await;
            match result {
                Ok((Ok(_), Ok(()))) => {}
                Ok((Err(error), _)) => self.fail_with_lapin_error(&error, "inspecting the inbox"),
                Ok((_, Err(error))) => self.fail(error),
                Err(_) => {
                    connections.iter().for_each(ConnectionHandle::mark_dead);
                    let limit = PROBE_MAX.as_millis();
                    let reason =
                        format!("{} did not respond to a liveness check within {limit} ms", publishing.address());
                    self.fail(BrokerError::Unreachable(reason));
                }
            }
        })
    }

    fn blocked(&self) -> Option<String> {
        let rejected = "a queue is rejecting messages, as a classic queue does if its broker node is down, or a full \
            inbox under a policy with overflow: reject-publish";
        let alarm = self.channels.as_ref()?.publisher.connection.blocked();
        alarm.or_else(|| self.outcomes.is_fan_out_rejected.then(|| rejected.to_owned()))
    }

    fn has_alarm(&self) -> bool {
        self.channels.as_ref().is_some_and(|channels| channels.publisher.connection.blocked().is_some())
    }

    fn abandon(self: Box<Self>) -> BrokerError {
        let connections = self.channels.iter().flat_map(|it| [&it.connection, &it.publisher.connection]);
        connections.for_each(ConnectionHandle::mark_dead);
        Refusal::unconfirmed(self.channels.as_ref().map_or("the broker", |it| it.publisher.connection.address())).into()
    }

    fn set_replayed(&mut self, position: Option<LogPosition>) {
        self.outcomes.replayed = position;
    }

    fn acknowledge(&mut self, tags: &[u64]) {
        self.pending_acks.extend(tags);
        let is_waited_for = tags.iter().filter(|tag| self.anyone_tags.remove(tag)).count() > 0;
        if is_waited_for || self.pending_acks.len() >= ACKS_MAX {
            self.flush_acks();
        } else if self.acknowledge_at.is_none() {
            self.acknowledge_at = Some(Box::pin(sleep(ACK_DELAY)));
        }
    }

    fn detach(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.end("detached", false).await })
    }

    fn retire(mut self: Box<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move { self.end("retired", true).await })
    }
}
