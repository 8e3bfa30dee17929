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
    ANYONE_PREFETCH, Ack, Birth, Ledger, PREFETCH, Queue, Refusal, TAKE_OVER, TAKE_OVER_BODY, TAKE_OVER_MAX,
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

use super::outcomes::Outcomes;
use super::pool::Seat;
use super::refusal::{Refused, of_request};
use super::topology::{self, declare_and_bind, declare_shared, look_at, table};
use super::{Publisher, Shared};
use crate::broker::{
    Attachment, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, BoxFuture, BrokerError, Delivery, Link, LinkEvent, PROBE_MAX,
    Source,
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
/// Maximum time for which deliveries are deferred after a publish. The broker delivers a replica's
/// own frame before confirming it, and handling that delivery first would delay the waiting client.
const CONFIRM_FIRST_MAX: Duration = Duration::from_millis(2);
/// Polling interval while waiting for the previous consumer to release the inbox.
const LOOK_AGAIN: Duration = Duration::from_millis(20);

type Pending<T> = Pin<Box<dyn Future<Output = Result<T, lapin::Error>> + Send>>;

/// One replica's link to the AMQP broker.
pub(super) struct AmqpLink {
    shared: Arc<Shared>,
    queue: String,
    backlog: usize,
    /// Creation time and tie-breaker, which decide which of two links owns the inbox.
    birth: Birth,
    /// The open channels, or `None` once the link is broken or closed.
    wires: Option<Wires>,
    outcomes: Outcomes,
    /// Until this timer fires, deliveries do not wake the task. See [`CONFIRM_FIRST_MAX`].
    confirm_first_until: Option<Pin<Box<Sleep>>>,
    ledger: Ledger,
    /// Delivery tags of processed messages whose acknowledgement has not been sent yet.
    answered: Vec<u64>,
    /// Timer that flushes the pending acknowledgements.
    acknowledge_at: Option<Pin<Box<Sleep>>>,
    /// Tags of outstanding deliveries from `anyone`. They are acknowledged without delay, because
    /// that queue has a small prefetch limit.
    of_anyone: BTreeSet<u64>,
    /// Messages received from the broker but not yet returned to the caller.
    held: VecDeque<(Source, lapin::message::Delivery)>,
    broken: Option<BrokerError>,
    told: bool,
}

struct Wires {
    publisher: Publisher,
    /// The pooled connection that carries the `consume` channel.
    seat: Seat,
    consume: Channel,
    inbox: Consumer,
    combiner: Consumer,
    anyone: Anyone,
    serves_anyone: bool,
}

/// The state of the consumer of the `anyone` queue.
enum Anyone {
    Idle,
    Starting(Pending<Consumer>),
    Serving(Consumer),
    Ending(Pending<()>, Consumer),
}

/// Opens a link that consumes on the given connection, taking over the inbox from any older link.
pub(super) async fn open(
    shared: &Arc<Shared>,
    seat: Seat,
    publisher: Publisher,
    attachment: &Attachment,
) -> Result<AmqpLink, BrokerError> {
    let (names, config) = (&shared.names, &shared.config);
    let mut consume = seat.channel().await?;
    if seat.needs_declaring() {
        declare_shared(&seat, &mut consume, shared).await?;
        seat.note_declared(true);
    }
    let random =
        getrandom::u64().map_err(|error| BrokerError::Refused(format!("cannot generate a random number: {error}")))?;
    let birth = Birth { ms: system_now_ms(), random };
    let inbox = Queue::inbox(names, &attachment.name, &config.bounds(), attachment.retention_ms);
    let found = declare_and_bind(&seat, &mut consume, &inbox, shared).await;
    let found = found.inspect_err(|_| seat.note_declared(false))?;
    let queue = inbox.name;
    let mut messages = found.messages;
    if found.consumers > 0 {
        tokio::select! {
            biased;
            left = take_over(&publisher.channel, &consume, &queue, &birth) => messages = left?,
            // Publishing is blocked, so the older link is notified later. Consumer priority already
            // routes the inbox to this link.
            _ = publisher.seat.until_blocked() => {}
        }
    }
    let doing = || format!("consuming {queue}");
    topology::prefetch(&consume, PREFETCH).await.refused(doing)?;
    let priority = table(&Queue::inbox_consumer(&birth));
    let options = BasicConsumeOptions::default();
    let inbox = consume.basic_consume(queue.as_str().into(), "".into(), options, priority).await.refused(doing)?;
    let combiner = names.combiner.as_str();
    let combiner = consume
        .basic_consume(combiner.into(), "".into(), options, FieldTable::default())
        .await
        .refused(|| format!("consuming {combiner}"))?;

    let (anyone, serves_anyone) = (Anyone::Idle, false);
    let mut link = AmqpLink {
        shared: Arc::clone(shared),
        queue,
        backlog: messages as usize,
        birth,
        wires: Some(Wires { publisher, seat, consume, inbox, combiner, anyone, serves_anyone }),
        outcomes: Outcomes::new(),
        confirm_first_until: None,
        ledger: Ledger::default(),
        answered: Vec::new(),
        acknowledge_at: None,
        of_anyone: BTreeSet::new(),
        held: VecDeque::new(),
        broken: None,
        told: false,
    };
    link.await_backlog().await;
    Ok(link)
}

/// Sends a takeover message to the older consumer of an inbox, and waits a limited time for it to
/// leave. Returns the number of messages then in the inbox.
async fn take_over(publish: &Channel, consume: &Channel, queue: &str, birth: &Birth) -> Result<u32, BrokerError> {
    let doing = || format!("taking over {queue}");
    let properties = BasicProperties::default()
        .with_type(TAKE_OVER.into())
        .with_message_id(birth.to_string().into())
        .with_expiration(TAKE_OVER_TTL_MS.to_string().into());
    let options = BasicPublishOptions::default();
    let sent =
        publish.basic_publish("".into(), queue.into(), options, TAKE_OVER_BODY, properties).await.refused(doing)?;
    sent.await.refused(doing)?;
    let until = Instant::now() + TAKE_OVER_MAX;
    loop {
        let found = look_at(consume, queue).await.refused(doing)?;
        if found.consumers == 0 || Instant::now() >= until {
            return Ok(found.messages);
        }
        sleep(LOOK_AGAIN).await;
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
            self.take_in(cx);
            let all = self.held.len() >= awaited || self.wires.is_none();
            if all { Poll::Ready(()) } else { Poll::Pending }
        });
        // A timeout is harmless: the backlog may include takeover messages or messages that have
        // since expired.
        let _ = timeout(BACKLOG_MAX, arrived).await;
    }

    fn break_with(&mut self, error: BrokerError) {
        if self.broken.is_none() {
            self.broken = Some(error);
        }
        // Dropping the channels closes them, so the broker immediately requeues unacknowledged
        // messages.
        self.wires = None;
        self.answered.clear();
        self.acknowledge_at = None;
        self.of_anyone.clear();
        self.held.clear();
        self.outcomes = Outcomes::new();
    }

    /// Sends all pending acknowledgements to the broker.
    fn acknowledge_answered(&mut self) {
        self.acknowledge_at = None;
        let answered = std::mem::take(&mut self.answered);
        // If the channel is closed, the broker redelivers the messages instead.
        if let Some(wires) = &self.wires {
            acknowledge(&wires.consume, self.ledger.answer(answered));
        }
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<LinkEvent> {
        if self.acknowledge_at.as_mut().is_some_and(|at| at.as_mut().poll(cx).is_ready()) {
            self.acknowledge_answered();
        }
        self.confirm_first_until.take_if(|until| until.as_mut().poll(cx).is_ready());
        if self.wires.is_some() {
            match self.outcomes.poll(cx) {
                Ok(receipts) if !receipts.is_empty() => {
                    self.confirm_first_until = None;
                    return Poll::Ready(LinkEvent::Settled(receipts));
                }
                Ok(_) if self.confirm_first_until.is_some() => self.take_in(&mut Context::from_waker(Waker::noop())),
                Ok(_) => self.take_in(cx),
                Err(error) => self.break_by(&error, "publishing"),
            }
        }
        if let Some(error) = self.broken.clone() {
            let told = std::mem::replace(&mut self.told, true);
            return if told { Poll::Pending } else { Poll::Ready(LinkEvent::Broken(error)) };
        }
        if self.held.is_empty() { Poll::Pending } else { Poll::Ready(LinkEvent::Delivered(self.batch())) }
    }

    fn break_by(&mut self, error: &lapin::Error, doing: &str) {
        if let Some(wires) = &self.wires {
            // The shared queues may have been deleted, so make the next link declare them again.
            wires.seat.note_declared(false);
        }
        self.break_with(of_request(error, doing));
    }

    /// Moves newly arrived deliveries into `held`, and detects takeovers and consumer failures.
    fn take_in(&mut self, cx: &mut Context<'_>) {
        let Some(wires) = &mut self.wires else { return };
        let mut taken_over = false;
        let failed = 'failed: {
            for source in [Source::Inbox, Source::Combiner] {
                let consumer = if source == Source::Inbox { &mut wires.inbox } else { &mut wires.combiner };
                while let Poll::Ready(item) = consumer.poll_next_unpin(cx) {
                    match item {
                        Some(Ok(delivery)) if is_take_over(&delivery) => {
                            let id = delivery.properties.message_id().as_ref().map(|id| id.as_str());
                            taken_over |= self.birth.must_yield_to(id);
                            acknowledge(&wires.consume, self.ledger.answer([delivery.delivery_tag]));
                        }
                        Some(Ok(delivery)) => self.held.push_back((source, delivery)),
                        Some(Err(error)) => break 'failed Some(Err(error)),
                        None => break 'failed Some(Ok(source)),
                    }
                }
            }
            match wires.serve(cx, &self.shared.names.anyone, &mut self.held, &mut self.ledger) {
                Ok(()) => None,
                Err(failed) => Some(failed.map_or(Ok(Source::Anyone), Err)),
            }
        };
        if taken_over {
            return self.break_with(BrokerError::TakenOver);
        }
        match failed {
            None => {}
            Some(Err(error)) => self.break_by(&error, "consuming"),
            Some(Ok(source)) => {
                wires.seat.note_declared(false);
                let queue = match source {
                    Source::Inbox => &self.queue,
                    Source::Anyone => &self.shared.names.anyone,
                    Source::Combiner => &self.shared.names.combiner,
                };
                let error = Refusal::deleted(queue).into();
                self.break_with(error);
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
            let (tag, redelivered) = (delivery.delivery_tag, delivery.redelivered);
            if source == Source::Anyone {
                self.of_anyone.insert(tag);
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
        self.acknowledge_answered();
        let Some(publishing) = self.wires.as_ref().map(|wires| wires.publisher.seat.clone()) else { return };
        tokio::select! {
            () = self.flush() => {}
            _ = publishing.until_blocked() => {}
        }
        let Some(wires) = self.wires.take() else { return };
        if deletes_inbox {
            // If deletion fails, the inbox expires eventually.
            let _ = wires.consume.queue_delete(self.queue.as_str().into(), QueueDeleteOptions::default()).await;
        }
        // Ignore errors, since either channel may already be closed.
        let _ = wires.consume.close(REPLY_SUCCESS, reason.into()).await;
        tokio::select! {
            _ = wires.publisher.channel.close(REPLY_SUCCESS, reason.into()) => {}
            _ = publishing.until_blocked() => {}
        }
    }
}

impl Wires {
    /// Starts or stops consuming `anyone` as requested, and collects its deliveries. Returns
    /// `Err(None)` if the broker cancelled the consumer.
    fn serve(
        &mut self,
        cx: &mut Context<'_>,
        queue: &str,
        held: &mut VecDeque<(Source, lapin::message::Delivery)>,
        ledger: &mut Ledger,
    ) -> Result<(), Option<lapin::Error>> {
        loop {
            match &mut self.anyone {
                Anyone::Idle if !self.serves_anyone => return Ok(()),
                Anyone::Idle => self.anyone = Anyone::Starting(start(self.consume.clone(), queue.to_owned())),
                Anyone::Starting(starting) => match starting.as_mut().poll(cx) {
                    Poll::Pending => return Ok(()),
                    Poll::Ready(started) => self.anyone = Anyone::Serving(started?),
                },
                Anyone::Serving(consumer) if !self.serves_anyone => {
                    // Requeue buffered `anyone` messages, so that another replica can handle them.
                    held.retain(|(source, delivery)| {
                        if *source == Source::Anyone {
                            give_back(&self.consume, ledger, delivery.delivery_tag);
                        }
                        *source != Source::Anyone
                    });
                    let ending = end(self.consume.clone(), consumer.tag());
                    self.anyone = Anyone::Ending(ending, consumer.clone());
                }
                Anyone::Serving(consumer) => match consumer.poll_next_unpin(cx) {
                    Poll::Pending => return Ok(()),
                    Poll::Ready(Some(delivery)) => held.push_back((Source::Anyone, delivery?)),
                    Poll::Ready(None) => return Err(None),
                },
                Anyone::Ending(ending, consumer) => {
                    let ended = match ending.as_mut().poll(cx) {
                        Poll::Pending => false,
                        Poll::Ready(outcome) => outcome.map(|()| true)?,
                    };
                    // Requeue late deliveries. None can follow the broker's confirmation of the
                    // cancel.
                    while let Poll::Ready(Some(delivery)) = consumer.poll_next_unpin(cx) {
                        give_back(&self.consume, ledger, delivery?.delivery_tag);
                    }
                    if !ended {
                        return Ok(());
                    }
                    self.anyone = Anyone::Idle;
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
        begin(channel.basic_ack(ack.tag, BasicAckOptions { multiple: ack.multiple }));
    }
}

/// Requeues a message so that the broker can deliver it to another replica.
fn give_back(channel: &Channel, ledger: &mut Ledger, tag: u64) {
    let _ = ledger.answer([tag]);
    begin(channel.basic_nack(tag, BasicNackOptions { multiple: false, requeue: true }));
}

/// Polls a request once to put it in the connection's send queue, without waiting for the result.
fn begin<T>(request: impl Future<Output = T>) {
    let mut request = std::pin::pin!(request);
    let _ = request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
}

impl Link for AmqpLink {
    fn publish(&mut self, frames: Vec<Frame>) {
        let Some(wires) = &self.wires else { return };
        let logged = self.shared.config.log_bytes > 0;
        if self.outcomes.is_empty() {
            self.confirm_first_until = Some(Box::pin(sleep(CONFIRM_FIRST_MAX)));
        }
        for frame in frames {
            self.outcomes.publish(&wires.publisher.channel, &self.shared.names, logged, frame);
        }
    }

    fn serve_anyone(&mut self, serve: bool) {
        if let Some(wires) = &mut self.wires {
            wires.serves_anyone = serve;
        }
        // Poll once to send the consume or cancel request. Later polls of the link complete it.
        self.take_in(&mut Context::from_waker(Waker::noop()));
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
            let Some(wires) = &self.wires else { return };
            let seats = [wires.seat.clone(), wires.publisher.seat.clone()];
            let publishing = &seats[1];
            let publishes = async {
                tokio::select! {
                    probed = publishing.probe() => probed,
                    // A blocked connection cannot be probed, so rely on heartbeats to detect its
                    // failure.
                    _ = publishing.until_blocked() => Ok(()),
                }
            };
            let (consume, queue) = (wires.consume.clone(), self.queue.clone());
            let looked = timeout(PROBE_MAX, async { tokio::join!(look_at(&consume, &queue), publishes) }).await;
            match looked {
                Ok((Ok(_), Ok(()))) => {}
                Ok((Err(error), _)) => self.break_by(&error, "inspecting the inbox"),
                Ok((_, Err(error))) => self.break_with(error),
                Err(_) => {
                    seats.iter().for_each(Seat::distrust);
                    let limit = PROBE_MAX.as_millis();
                    let reason = format!(
                        "{} did not respond to a liveness check within {limit} ms",
                        self.shared.endpoint.address
                    );
                    self.break_with(BrokerError::Unreachable(reason));
                }
            }
        })
    }

    fn blocked(&self) -> Option<String> {
        let rejected =
            "a queue is rejecting messages, as a full inbox does under a policy with overflow: reject-publish";
        let alarm = self.wires.as_ref()?.publisher.seat.blocked();
        alarm.or_else(|| self.outcomes.is_fan_out_rejected.then(|| rejected.to_owned()))
    }

    fn acknowledge(&mut self, tags: &[u64]) {
        self.answered.extend(tags);
        let is_waited_for = tags.iter().filter(|tag| self.of_anyone.remove(tag)).count() > 0;
        if is_waited_for || self.answered.len() >= ACKS_MAX {
            self.acknowledge_answered();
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
