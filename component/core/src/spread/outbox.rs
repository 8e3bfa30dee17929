//! The outbox: bursts of writes that share a frame, and frames that the broker has not confirmed.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::effect::{Frame, FrameId, Receipt, Route, Verdict};
use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::ids::observed::Observed;
use crate::store::{Count, WritePiece};
use crate::time::Timestamp;
use crate::types::once::Once;
use crate::types::operation::Operation;
use crate::values::cell::DataType;

/// The most unconfirmed writes; more are refused.
pub const UNSETTLED_MAX_WRITES: usize = 10_000;
/// The same in bytes.
pub const UNSETTLED_MAX_BYTES: usize = 4 << 20;
/// How many frames to single inboxes are kept in mind, in case the inbox is gone.
const ADDRESSED_MAX: usize = 1024;
/// The delay before a failed frame is sent again: doubled each time, up to the maximum.
const RESEND_MIN_MS: u64 = 100;
const RESEND_MAX_MS: u64 = 5_000;

/// The writes of one HTTP request, kept until the broker has confirmed them: after a freeze beyond the retention they
/// may have to be made again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The dots that its chunk covers.
    pub dots: DotSet,
    /// The first dot that it has made.
    pub first: Dot,
    pub counts: Vec<Count>,
    pub operations: Vec<(String, DataType, Operation)>,
    /// What its removals were allowed to take away; none: whatever was there.
    pub observed: Option<Rc<Observed>>,
    /// The idempotency key of the request, if it had one.
    pub once: Option<Once>,
    /// Upper bound of its chunk in bytes.
    pub wire_bytes: usize,
}

impl Written {
    /// A piece of the transaction that began with this dot, without operations to apply again.
    pub fn of_piece(WritePiece { dots, wire_bytes }: WritePiece, first: Dot) -> Self {
        Self { dots, first, counts: Vec::new(), operations: Vec::new(), observed: None, once: None, wire_bytes }
    }
}

/// Writes that are to share the next frame.
#[derive(Clone, Debug)]
struct Burst {
    id: FrameId,
    writes: Vec<Written>,
    wire_bytes: usize,
}

/// An unconfirmed frame that must not be lost.
#[derive(Clone, Debug)]
struct Unsettled {
    /// The id under which it was first sent.
    first_id: FrameId,
    route: Route,
    body: Vec<u8>,
    /// For the frame of a combiner, the number of the first message that it was made from.
    first_message: Option<u64>,
    writes: Vec<Written>,
    /// When to send it again; `None`: it has not failed.
    resend_at: Option<Timestamp>,
    /// The delay after the next failure.
    wait_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Outbox {
    next_id: u64,
    burst: Option<Burst>,
    burst_sent: Option<Timestamp>,
    unsettled: BTreeMap<FrameId, Unsettled>,
    unsettled_bytes: usize,
    unsettled_writes: usize,
    /// The receivers of frames to single inboxes.
    addressed: BTreeMap<FrameId, String>,
}

impl Outbox {
    /// An empty outbox that continues the ids of another.
    pub fn after(last: FrameId) -> Self {
        Self { next_id: last.0, ..Self::default() }
    }

    pub fn last_id(&self) -> FrameId {
        FrameId(self.next_id)
    }

    fn next_id(&mut self) -> FrameId {
        self.next_id += 1;
        FrameId(self.next_id)
    }

    /// A frame without writes. If it is lost, the protocol asks again.
    pub fn frame(&mut self, route: Route, body: Vec<u8>, ttl_ms: Option<u32>) -> Frame {
        let id = self.next_id();
        self.address(id, &route);
        Frame { id, route, body, ttl_ms }
    }

    fn address(&mut self, id: FrameId, route: &Route) {
        if let Route::One(name) = route {
            if self.addressed.len() >= ADDRESSED_MAX {
                self.addressed.pop_first();
            }
            self.addressed.insert(id, name.clone());
        }
    }

    /// Whether writes must be refused because the broker does not keep up.
    pub fn is_busy(&self) -> bool {
        let waiting = self.burst.as_ref().map_or((0, 0), |burst| (burst.writes.len(), burst.wire_bytes));
        self.unsettled_writes + waiting.0 >= UNSETTLED_MAX_WRITES
            || self.unsettled_bytes + waiting.1 >= UNSETTLED_MAX_BYTES
    }

    /// Whether a write of this size must wait for the next frame.
    pub fn is_full_for(&self, wire_bytes: usize, fill_bytes: usize) -> bool {
        self.burst.as_ref().is_some_and(|burst| burst.wire_bytes + wire_bytes > fill_bytes)
    }

    /// Adds a write to the burst; gives the id of the frame that will carry it.
    pub fn add(&mut self, written: Written) -> FrameId {
        let id = match &self.burst {
            Some(burst) => burst.id,
            None => self.next_id(),
        };
        let burst = self.burst.get_or_insert_with(|| Burst { id, writes: Vec::new(), wire_bytes: 0 });
        burst.wire_bytes += written.wire_bytes;
        burst.writes.push(written);
        id
    }

    /// When to send the burst: at once, unless another was sent within `burst_ms`.
    pub fn burst_due(&self, burst_ms: u32, now: Timestamp) -> Option<Timestamp> {
        self.burst.as_ref()?;
        Some(match self.burst_sent {
            // A clock that jumped back must not hold writes up.
            Some(sent) if sent <= now => sent.plus_ms(burst_ms.into()),
            _ => now,
        })
    }

    /// An upper bound for the burst in bytes; 0 without one.
    pub fn burst_bytes(&self) -> usize {
        self.burst.as_ref().map_or(0, |burst| burst.wire_bytes)
    }

    pub fn burst_dots(&self) -> Option<DotSet> {
        let burst = self.burst.as_ref()?;
        let mut dots = DotSet::default();
        burst.writes.iter().for_each(|written| dots.extend(&written.dots));
        Some(dots)
    }

    /// Sends the burst, as encoded in `body`.
    ///
    /// # Panics
    /// If there is no burst.
    pub fn send_burst(&mut self, route: Route, body: Vec<u8>, now: Timestamp) -> Frame {
        let burst = self.burst.take().expect("the caller made the body from the burst's dots");
        self.burst_sent = Some(now);
        self.send(burst.id, route, body, burst.writes, None)
    }

    /// Sends the frame of a combiner, made from messages from this number on.
    pub fn send_gathered(&mut self, body: Vec<u8>, first_message: u64) -> Frame {
        let id = self.next_id();
        self.send(id, Route::Everyone, body, Vec::new(), Some(first_message))
    }

    /// Sends writes of other replicas to a neighbour; again, if that fails.
    pub fn pass_on(&mut self, route: Route, body: Vec<u8>) -> Frame {
        let id = self.next_id();
        self.send(id, route, body, Vec::new(), None)
    }

    /// An inbox is gone: sends its unconfirmed frames to another one, unchanged, if they hold own writes, and drops the others.
    pub fn redirect(&mut self, from: &str, to: &str, now: Timestamp) {
        let is_meant = |unsettled: &Unsettled| matches!(&unsettled.route, Route::One(name) if name == from);
        let meant: Vec<FrameId> =
            self.unsettled.iter().filter(|(_, unsettled)| is_meant(unsettled)).map(|(id, _)| *id).collect();
        for id in meant {
            let Some(mut unsettled) = self.release(id) else { continue };
            if !unsettled.writes.is_empty() {
                unsettled.route = Route::One(to.to_owned());
                unsettled.resend_at = Some(now);
                self.hold(id, unsettled);
            }
        }
    }

    fn send(
        &mut self,
        id: FrameId,
        route: Route,
        body: Vec<u8>,
        writes: Vec<Written>,
        first_message: Option<u64>,
    ) -> Frame {
        self.address(id, &route);
        let frame = Frame { id, route: route.clone(), body: body.clone(), ttl_ms: None };
        let (resend_at, wait_ms) = (None, RESEND_MIN_MS);
        self.hold(id, Unsettled { first_id: id, route, body, first_message, writes, resend_at, wait_ms });
        frame
    }

    /// The number of the first message whose combined frame is not confirmed.
    pub fn first_message(&self) -> Option<u64> {
        self.unsettled.values().filter_map(|unsettled| unsettled.first_message).min()
    }

    fn hold(&mut self, id: FrameId, unsettled: Unsettled) {
        self.unsettled_bytes += unsettled.body.len();
        self.unsettled_writes += unsettled.writes.len();
        self.unsettled.insert(id, unsettled);
    }

    fn release(&mut self, id: FrameId) -> Option<Unsettled> {
        let unsettled = self.unsettled.remove(&id)?;
        self.unsettled_bytes -= unsettled.body.len();
        self.unsettled_writes -= unsettled.writes.len();
        Some(unsettled)
    }

    /// Handles the outcome of a publish. Gives the name of the receiver if its inbox is gone.
    pub fn settle(&mut self, receipt: Receipt, now: Timestamp) -> Option<String> {
        let addressee = self.addressed.remove(&receipt.id);
        match receipt.verdict {
            Verdict::Confirmed => {
                self.release(receipt.id);
                None
            }
            Verdict::Failed | Verdict::Unroutable => {
                if let Some(unsettled) = self.unsettled.get_mut(&receipt.id) {
                    unsettled.resend_at = Some(now.plus_ms(unsettled.wait_ms));
                }
                addressee.filter(|_| receipt.verdict == Verdict::Unroutable)
            }
        }
    }

    /// When the oldest failed frame is to be sent again. The others wait for it, so that receivers
    /// get a writer's frames in order after an outage.
    pub fn resend_due(&self) -> Option<Timestamp> {
        let failed = self.unsettled.values().filter(|unsettled| unsettled.resend_at.is_some());
        failed.min_by_key(|unsettled| unsettled.first_id)?.resend_at
    }

    /// All failed frames, oldest first and under new ids, if they are due by this time.
    pub fn resend(&mut self, now: Timestamp) -> Vec<Frame> {
        if self.resend_due().is_none_or(|at| at > now) {
            return Vec::new();
        }
        let failed = self.unsettled.iter().filter(|(_, unsettled)| unsettled.resend_at.is_some());
        let mut due: Vec<FrameId> = failed.map(|(id, _)| *id).collect();
        due.sort_by_key(|id| self.unsettled[id].first_id);
        due.into_iter()
            .map(|id| {
                let mut unsettled = self.release(id).expect("it was found above");
                unsettled.resend_at = None;
                unsettled.wait_ms = (unsettled.wait_ms * 2).min(RESEND_MAX_MS);
                let (id, route, body) = (self.next_id(), unsettled.route.clone(), unsettled.body.clone());
                self.address(id, &route);
                self.hold(id, unsettled);
                Frame { id, route, body, ttl_ms: None }
            })
            .collect()
    }

    /// Whether a frame with own writes has failed and is to be sent again.
    pub fn has_failed_writes(&self) -> bool {
        self.unsettled.values().any(|unsettled| unsettled.resend_at.is_some() && !unsettled.writes.is_empty())
    }

    /// The last frame that has or will have own writes, of those that are not confirmed.
    pub fn last_with_writes(&self) -> Option<FrameId> {
        let sent = self.unsettled.iter().rfind(|(_, unsettled)| !unsettled.writes.is_empty()).map(|(id, _)| *id);
        self.burst.as_ref().map(|burst| burst.id).or(sent)
    }

    /// Whether nothing is unconfirmed.
    pub fn is_settled(&self) -> bool {
        self.burst.is_none() && self.unsettled.is_empty()
    }

    /// All writes that are not confirmed.
    pub fn unconfirmed(&self) -> impl Iterator<Item = &Written> {
        self.unsettled.values().flat_map(|it| &it.writes).chain(self.burst.iter().flat_map(|burst| &burst.writes))
    }

    pub fn unsettled_writes(&self) -> usize {
        self.unsettled_writes + self.burst.as_ref().map_or(0, |burst| burst.writes.len())
    }

    /// Empties the outbox for a new incarnation. Gives the writes whose fate is unknown, oldest first. Ids go on
    /// ascending, so that a late receipt matches no new frame.
    pub fn start_anew(&mut self) -> Vec<Written> {
        let mut frames: Vec<Unsettled> = std::mem::take(&mut self.unsettled).into_values().collect();
        frames.sort_by_key(|unsettled| unsettled.first_id);
        let unsettled = frames.into_iter().flat_map(|unsettled| unsettled.writes);
        let writes = unsettled.chain(self.burst.take().into_iter().flat_map(|burst| burst.writes)).collect();
        *self = Self { next_id: self.next_id, ..Self::default() };
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_frames_are_resent_in_their_original_order() {
        let mut outbox = Outbox::default();
        let fail = |outbox: &mut Outbox, frame: &Frame, at| {
            outbox.settle(Receipt { id: frame.id, verdict: Verdict::Failed }, Timestamp(at));
        };
        // The first frame fails twice, so it has the longer delay and the higher id.
        let first = outbox.pass_on(Route::Everyone, vec![1]);
        fail(&mut outbox, &first, 0);
        let second = outbox.pass_on(Route::Everyone, vec![2]);
        let first = outbox.resend(Timestamp(100)).remove(0);
        fail(&mut outbox, &second, 100);
        fail(&mut outbox, &first, 100);

        assert_eq!(outbox.resend_due(), Some(Timestamp(300)));
        assert!(outbox.resend(Timestamp(299)).is_empty());
        let bodies: Vec<Vec<u8>> = outbox.resend(Timestamp(300)).into_iter().map(|frame| frame.body).collect();
        assert_eq!(bodies, [[1], [2]]);
    }
}
