//! Publishes frames and matches the broker's confirms and returns to them.

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use dayfly_amqp::{LogPosition, Names, Publication};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use lapin::message::BasicReturnMessage;
use lapin::options::BasicPublishOptions;
use lapin::{BasicProperties, Channel, Confirmation};

use crate::contract::{Frame, FrameId, Receipt, Verdict};

/// The frames that a link has in flight, in publish order.
///
/// Outcomes are reported in the same order, so that returned messages are attributed correctly. The
/// broker returns an unroutable message before confirming it, but lapin attaches the return to
/// *whichever* confirm comes next. Each mandatory message therefore carries its sequence number.
/// Once a frame and all earlier ones are confirmed, any return for that frame has been seen.
pub(super) struct ConfirmTracker {
    /// Sequence number of the oldest frame in `frames`. Numbers are consecutive.
    first: u64,
    frames: VecDeque<(FrameId, Option<Verdict>)>,
    pending: FuturesUnordered<Pin<Box<dyn Future<Output = NumberedConfirm> + Send>>>,
    /// Sequence numbers of frames that were returned as unroutable and are not yet reported.
    returned: BTreeSet<u64>,
    /// Whether the broker rejected the most recently settled broadcast frame.
    pub(super) is_fan_out_rejected: bool,
    /// Where the replica's last complete pass over the broker log ended.
    pub(super) replayed: Option<LogPosition>,
}

struct NumberedConfirm {
    number: u64,
    is_broadcast: bool,
    result: Result<Confirmation, lapin::Error>,
}

impl ConfirmTracker {
    pub(super) fn new() -> Self {
        Self {
            first: 0,
            frames: VecDeque::new(),
            pending: FuturesUnordered::new(),
            returned: BTreeSet::new(),
            is_fan_out_rejected: false,
            replayed: None,
        }
    }

    /// Queues a frame for sending, without waiting for the broker.
    pub(super) fn publish(&mut self, channel: &Channel, names: &Names, logged: bool, frame: Frame) {
        let number = self.first + self.frames.len() as u64;
        let Some(publication) = Publication::new((&frame.route).into(), frame.ttl_ms, names, logged) else {
            self.frames.push_back((frame.id, Some(Verdict::Unroutable)));
            return;
        };
        self.frames.push_back((frame.id, None));
        let mut properties = BasicProperties::default().with_delivery_mode(publication.delivery_mode());
        if let Some(ms) = publication.expiration_ms {
            properties = properties.with_expiration(ms.to_string().into());
        }
        if let Some(kind) = publication.kind(self.replayed) {
            properties = properties.with_type(kind.into());
        }
        let Publication { exchange, key, mandatory, .. } = publication;
        if mandatory {
            properties = properties.with_message_id(number.to_string().into());
        }
        let (channel, is_broadcast) = (channel.clone(), !exchange.is_empty());
        let mut sending: Pin<Box<dyn Future<Output = NumberedConfirm> + Send>> = Box::pin(async move {
            let options = BasicPublishOptions { mandatory, immediate: false };
            let published = channel.basic_publish(exchange.into(), key.into(), options, &frame.body, properties).await;
            let result = match published {
                Ok(confirm) => confirm.await,
                Err(error) => Err(error),
            };
            NumberedConfirm { number, is_broadcast, result }
        });
        // lapin enqueues the message on the future's first poll. Poll it now, so that messages are
        // sent in the order of the `publish` calls.
        match sending.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => self.pending.push(sending),
            Poll::Ready(outcome) => self.pending.push(Box::pin(std::future::ready(outcome))),
        }
    }

    /// Returns whether no frame is in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns the outcomes available so far in publish order, or the error that closed the
    /// channel.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<Vec<Receipt>, lapin::Error> {
        while let Poll::Ready(Some(outcome)) = self.pending.poll_next_unpin(cx) {
            let (result, returned) = match outcome.result? {
                Confirmation::Ack(returned) => (Verdict::Confirmed, returned),
                Confirmation::Nack(returned) => (Verdict::Failed, returned),
                Confirmation::NotRequested => unreachable!("publisher confirms are enabled"),
            };
            if outcome.is_broadcast {
                self.is_fan_out_rejected = result == Verdict::Failed;
            }
            self.returned.extend(returned.as_ref().and_then(number_of));
            let index = usize::try_from(outcome.number - self.first).expect("an in-flight frame is in the list");
            self.frames[index].1 = Some(result);
        }
        let mut receipts = Vec::new();
        while let Some((id, Some(outcome))) = self.frames.front().copied() {
            self.frames.pop_front();
            let outcome = if self.returned.remove(&self.first) { Verdict::Unroutable } else { outcome };
            self.first += 1;
            receipts.push(Receipt { id, verdict: outcome });
        }
        Ok(receipts)
    }
}

fn number_of(returned: &BasicReturnMessage) -> Option<u64> {
    returned.delivery.properties.message_id().as_ref()?.as_str().parse().ok()
}
