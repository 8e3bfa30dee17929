//! The outbox: batches local writes into frames, and keeps the frames for resending until the
//! broker confirms them.
//!
//! A counter's total includes its writer's earlier increments. If the broker lost an atomic batch
//! and accepted a later total, only the batch's increment would remain. Such a frame is therefore
//! *held* until the batch is confirmed, and so are the frames after it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::effect::{Frame, FrameId, PublishOutcome, Receipt, Route};
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq};
use crate::ids::intervals::DotSet;
use crate::store::{CounterChange, WritePiece};
use crate::time::Timestamp;
use crate::types::idempotency::IdempotencyKey;

/// The maximum number of unconfirmed writes. Further writes are rejected.
pub const UNSETTLED_MAX_WRITES: usize = 10_000;
/// The maximum total size of unconfirmed frames. Further writes are rejected.
pub const UNSETTLED_MAX_BYTES: usize = 4 << 20;
/// The maximum number of unicast frames whose recipient is remembered, so that a failed delivery
/// can identify the peer whose queue no longer exists.
const ADDRESSED_MAX: usize = 1024;
/// The initial delay before a failed frame is resent. It doubles up to `RESEND_MAX_MS`.
const RESEND_MIN_MS: u64 = 100;
const RESEND_MAX_MS: u64 = 5_000;

/// The writes of one HTTP request. They are kept until the broker confirms them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingWrite {
    /// The dots that the write's delta covers.
    pub dots: DotSet,
    /// The first dot that the write created.
    pub first: Dot,
    pub stamp: Stamp,
    pub counts: Vec<CounterChange>,
    /// The dots in `dots` that belong to earlier writes, which this write only passes on.
    pub included: Vec<Dot>,
    /// Whether the write may delete counter totals, rather than only replace its own.
    pub deletes_totals: bool,
    /// Whether the write has several operations, which must become visible together.
    pub is_atomic_batch: bool,
    /// The idempotency key of the request, if it had one.
    pub idempotency_key: Option<IdempotencyKey>,
    /// An upper bound on the encoded size of the write's delta.
    pub wire_bytes: usize,
}

impl PendingWrite {
    /// Creates a pending write for one piece of a transaction that is split across frames. `first`
    /// is the first dot of the whole transaction.
    pub fn of_piece(WritePiece { dots, wire_bytes }: WritePiece, first: Dot, stamp: Stamp) -> Self {
        Self {
            dots,
            first,
            stamp,
            counts: Vec::new(),
            included: Vec::new(),
            deletes_totals: true,
            is_atomic_batch: false,
            idempotency_key: None,
            wire_bytes,
        }
    }

    /// Iterates over the dots of the counter totals that the write has added to.
    fn continued_totals(&self) -> impl Iterator<Item = Dot> + '_ {
        self.counts.iter().filter_map(|count| Some(Dot { seq: Seq(count.former?.0), ..self.first }))
    }

    /// Iterates over the dots that the write created.
    pub fn created(&self) -> impl Iterator<Item = Dot> + '_ {
        self.dots.dots().filter(|dot| dot.writer == self.first.writer && dot.seq >= self.first.seq)
    }
}

/// The local writes that will be sent together in the next frame.
#[derive(Clone, Debug)]
struct OutboxBatch {
    id: FrameId,
    writes: Vec<PendingWrite>,
    wire_bytes: usize,
    /// The first ids of the unconfirmed frames with atomic batches whose totals it continues.
    follows: BTreeSet<FrameId>,
}

/// An unconfirmed frame that must not be lost.
#[derive(Clone, Debug)]
struct UnconfirmedFrame {
    /// The frame's id at its first publish. Each resend gets a new id.
    first_id: FrameId,
    route: Route,
    body: Vec<u8>,
    /// For a frame that merges deltas received from peers, the number of the broker message that
    /// delivered the first of those deltas.
    first_message: Option<u64>,
    writes: Vec<PendingWrite>,
    /// When a frame with local writes was first published.
    written_at: Option<Timestamp>,
    /// When to resend the frame, or `None` if its publish has not failed.
    resend_at: Option<Timestamp>,
    /// The backoff to apply after the next failure.
    wait_ms: u64,
    /// Whether the frame is no longer resent, because its writes will be sent in a new one.
    is_withheld: bool,
}

impl UnconfirmedFrame {
    fn new(first_id: FrameId, route: Route, body: Vec<u8>) -> Self {
        let (first_message, writes, written_at) = (None, Vec::new(), None);
        let (resend_at, wait_ms, is_withheld) = (None, RESEND_MIN_MS, false);
        Self { first_id, route, body, first_message, writes, written_at, resend_at, wait_ms, is_withheld }
    }

    fn has_failed_writes(&self) -> bool {
        self.resend_at.is_some() && !self.writes.is_empty()
    }
}

#[derive(Clone, Debug, Default)]
pub struct Outbox {
    next_id: u64,
    batch: Option<OutboxBatch>,
    batch_sent_at: Option<Timestamp>,
    unsettled: BTreeMap<FrameId, UnconfirmedFrame>,
    unsettled_bytes: usize,
    unsettled_writes: usize,
    /// The dots of the atomic batches with increments in each unconfirmed frame, by its first id.
    atomic_dots: BTreeMap<FrameId, DotSet>,
    /// The frames in `unsettled` that are not published yet, oldest first, each with the frames
    /// that it follows.
    held: VecDeque<(FrameId, BTreeSet<FrameId>)>,
    /// The recipient of each unicast frame whose publish outcome is pending.
    addressed: BTreeMap<FrameId, String>,
    /// The former and the new id of each frame in the latest resend.
    pub latest_resend: Vec<(FrameId, FrameId)>,
}

impl Outbox {
    /// Creates an empty outbox whose frame ids continue after `last`.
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

    /// Creates a frame that is not resent on failure. The protocol recovers from its loss by
    /// retrying.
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

    /// Returns whether new writes must be rejected because too many are waiting for the broker.
    pub fn is_busy(&self) -> bool {
        let waiting = self.batch.as_ref().map_or((0, 0), |batch| (batch.writes.len(), batch.wire_bytes));
        self.unsettled_writes + waiting.0 >= UNSETTLED_MAX_WRITES
            || self.unsettled_bytes + waiting.1 >= UNSETTLED_MAX_BYTES
    }

    /// Returns the id of the frame that will carry the current batch.
    pub fn batch_id(&self) -> Option<FrameId> {
        self.batch.as_ref().map(|batch| batch.id)
    }

    /// Returns whether a write of `wire_bytes` would overflow the current batch.
    pub fn is_full_for(&self, wire_bytes: usize, fill_bytes: usize) -> bool {
        self.batch.as_ref().is_some_and(|batch| batch.wire_bytes + wire_bytes > fill_bytes)
    }

    /// Notes that the batch no longer carries `bytes`, because their entries have been removed.
    pub fn shrink_batch(&mut self, bytes: usize) {
        self.batch.iter_mut().for_each(|batch| batch.wire_bytes -= bytes);
    }

    /// Adds a write to the current batch, and returns the id of the frame that will carry it.
    pub fn add(&mut self, written: PendingWrite) -> FrameId {
        let id = match &self.batch {
            Some(batch) => batch.id,
            None => self.next_id(),
        };
        let batch = self.batch.get_or_insert_with(|| OutboxBatch {
            id,
            writes: Vec::new(),
            wire_bytes: 0,
            follows: BTreeSet::new(),
        });
        for total in written.continued_totals() {
            batch.follows.extend(self.atomic_dots.iter().find(|(_, dots)| dots.contains(total)).map(|(id, _)| *id));
        }
        batch.wire_bytes += written.wire_bytes;
        batch.writes.push(written);
        id
    }

    /// Returns when to send the batch: immediately, unless the previous one was sent less than
    /// `burst_ms` ago.
    pub fn batch_due(&self, burst_ms: u32, now: Timestamp) -> Option<Timestamp> {
        self.batch.as_ref()?;
        Some(match self.batch_sent_at {
            // A clock that jumped back must not delay writes.
            Some(sent) if sent <= now => sent.plus_ms(burst_ms.into()),
            _ => now,
        })
    }

    /// Returns whether the batch would be held if it were sent now.
    pub fn is_batch_blocked(&self) -> bool {
        self.batch.as_ref().is_some_and(|batch| !self.held.is_empty() || self.awaits_any(&batch.follows))
    }

    fn awaits_any(&self, frames: &BTreeSet<FrameId>) -> bool {
        frames.iter().any(|id| self.atomic_dots.contains_key(id))
    }

    /// Like [`Self::send_batch`], but returns no frame if that must be held.
    pub fn send_or_hold_batch(&mut self, route: Route, body: Vec<u8>, now: Timestamp) -> Option<Frame> {
        let blocked = self.batch.as_ref().filter(|_| self.is_batch_blocked()).map(|it| (it.id, it.follows.clone()));
        let frame = self.send_batch(route, body, now);
        self.held.extend(blocked);
        self.held.is_empty().then_some(frame)
    }

    /// Returns the held frames that need not wait any longer, or all of them if `is_forced`.
    pub fn take_unblocked(&mut self, is_forced: bool) -> Vec<Frame> {
        let count = self.held.iter().take_while(|(_, follows)| is_forced || !self.awaits_any(follows)).count();
        let frame = |(id, _)| {
            let UnconfirmedFrame { route, body, .. } = self.unsettled.get(&id)?;
            Some(Frame { id, route: route.clone(), body: body.clone(), ttl_ms: None })
        };
        self.held.drain(..count).filter_map(frame).collect()
    }

    /// Returns an upper bound on the encoded size of the batch, or 0 if there is none.
    pub fn batch_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, |batch| batch.wire_bytes)
    }

    /// Returns whether the batch passes on entries of earlier writes.
    pub fn batch_has_included(&self) -> bool {
        self.batch.iter().flat_map(|batch| &batch.writes).any(|write| !write.included.is_empty())
    }

    pub fn batch_dots(&self) -> Option<DotSet> {
        let batch = self.batch.as_ref()?;
        let mut dots = DotSet::default();
        batch.writes.iter().for_each(|written| dots.extend(&written.dots));
        Some(dots)
    }

    /// Turns the current batch, encoded in `body`, into a frame that is kept until it is confirmed.
    ///
    /// # Panics
    /// Panics if there is no batch.
    pub fn send_batch(&mut self, route: Route, body: Vec<u8>, now: Timestamp) -> Frame {
        let OutboxBatch { id, writes, .. } = self.batch.take().expect("the caller encoded the body from the batch");
        self.batch_sent_at = Some(now);
        self.send(id, UnconfirmedFrame { writes, written_at: Some(now), ..UnconfirmedFrame::new(id, route, body) })
    }

    /// Creates a frame that broadcasts the merged deltas of peers, and keeps it until the broker
    /// confirms it. `first_message` is the number of the broker message that delivered the first of
    /// those deltas.
    pub fn send_combined(&mut self, body: Vec<u8>, first_message: u64) -> Frame {
        let (id, first_message) = (self.next_id(), Some(first_message));
        self.send(id, UnconfirmedFrame { first_message, ..UnconfirmedFrame::new(id, Route::Everyone, body) })
    }

    /// Creates a frame that forwards remote writes to a neighbour. It is resent if the publish
    /// fails.
    pub fn forward(&mut self, route: Route, body: Vec<u8>) -> Frame {
        let id = self.next_id();
        self.send(id, UnconfirmedFrame::new(id, route, body))
    }

    /// Handles the loss of the inbox of replica `from`. Unconfirmed frames addressed to it are
    /// redirected to replica `to` if they carry local writes, and are dropped otherwise.
    pub fn redirect(&mut self, from: &str, to: &str, now: Timestamp) {
        let is_affected = |unsettled: &UnconfirmedFrame| matches!(&unsettled.route, Route::One(name) if name == from);
        let affected: Vec<FrameId> =
            self.unsettled.iter().filter(|(_, unsettled)| is_affected(unsettled)).map(|(id, _)| *id).collect();
        for id in affected {
            let Some(mut unsettled) = self.release(id) else { continue };
            if !unsettled.writes.is_empty() {
                unsettled.route = Route::One(to.to_owned());
                unsettled.resend_at = Some(now);
                self.hold(id, unsettled);
            }
        }
    }

    fn send(&mut self, id: FrameId, held: UnconfirmedFrame) -> Frame {
        let frame = Frame { id, route: held.route.clone(), body: held.body.clone(), ttl_ms: None };
        self.address(id, &frame.route);
        self.hold(id, held);
        frame
    }

    /// Returns the number of the oldest received broker message that cannot be acknowledged yet,
    /// because the frame that relays its delta is still unconfirmed.
    pub fn first_message(&self) -> Option<u64> {
        self.unsettled.values().filter_map(|unsettled| unsettled.first_message).min()
    }

    fn hold(&mut self, id: FrameId, unsettled: UnconfirmedFrame) {
        for write in unsettled.writes.iter().filter(|write| write.is_atomic_batch && !write.counts.is_empty()) {
            self.atomic_dots.entry(unsettled.first_id).or_default().extend(&write.dots);
        }
        self.unsettled_bytes += unsettled.body.len();
        self.unsettled_writes += unsettled.writes.len();
        self.unsettled.insert(id, unsettled);
    }

    fn release(&mut self, id: FrameId) -> Option<UnconfirmedFrame> {
        let unsettled = self.unsettled.remove(&id)?;
        self.atomic_dots.remove(&unsettled.first_id);
        self.unsettled_bytes -= unsettled.body.len();
        self.unsettled_writes -= unsettled.writes.len();
        Some(unsettled)
    }

    /// Handles a publish outcome. Returns the recipient's name if its inbox no longer exists.
    pub fn settle(&mut self, receipt: Receipt, now: Timestamp) -> Option<String> {
        let addressee = self.addressed.remove(&receipt.id);
        match receipt.verdict {
            PublishOutcome::Confirmed => {
                self.release(receipt.id);
                None
            }
            PublishOutcome::Failed | PublishOutcome::Unroutable => {
                if let Some(unsettled) = self.unsettled.get_mut(&receipt.id) {
                    unsettled.resend_at = Some(now.plus_ms(unsettled.wait_ms));
                }
                addressee.filter(|_| receipt.verdict == PublishOutcome::Unroutable)
            }
        }
    }

    /// Returns when to resend the oldest failed frame. The others wait for it, so that receivers
    /// get a writer's frames in order after an outage.
    pub fn resend_due(&self) -> Option<Timestamp> {
        let failed = self.unsettled.values().filter(|unsettled| unsettled.resend_at.is_some());
        failed.min_by_key(|unsettled| unsettled.first_id)?.resend_at
    }

    /// Returns all failed frames under new ids, oldest first, if the resend is due at `now`.
    pub fn resend(&mut self, now: Timestamp) -> Vec<Frame> {
        if self.resend_due().is_none_or(|at| at > now) {
            return Vec::new();
        }
        let failed = self.unsettled.iter().filter(|(_, unsettled)| unsettled.resend_at.is_some());
        let mut due: Vec<FrameId> = failed.map(|(id, _)| *id).collect();
        due.sort_by_key(|id| self.unsettled[id].first_id);
        self.latest_resend = due.into_iter().map(|former| (former, self.next_id())).collect();
        self.latest_resend.clone().into_iter().map(|(former, id)| self.resend_as(former, id)).collect()
    }

    fn resend_as(&mut self, former: FrameId, id: FrameId) -> Frame {
        let held = self.release(former).expect("the id was just collected");
        self.send(id, UnconfirmedFrame { resend_at: None, wait_ms: (held.wait_ms * 2).min(RESEND_MAX_MS), ..held })
    }

    /// Delays the resend of all failed frames by the longest backoff.
    pub fn postpone_resend(&mut self, now: Timestamp) {
        let due = self.unsettled.values_mut().filter_map(|unsettled| unsettled.resend_at.as_mut());
        due.for_each(|at| *at = now.plus_ms(RESEND_MAX_MS));
    }

    /// Stops sending the failed and the held frames with local writes, and returns those writes,
    /// oldest first. They count as unconfirmed until [`Self::drop_withheld`].
    pub fn withhold_failed_writes(&mut self) -> Vec<PendingWrite> {
        let held: BTreeSet<FrameId> = self.held.drain(..).map(|(id, _)| id).collect();
        let is_unsent = |frame: &&mut UnconfirmedFrame| frame.has_failed_writes() || held.contains(&frame.first_id);
        let mut failed: Vec<_> = self.unsettled.values_mut().filter(is_unsent).collect();
        failed.sort_by_key(|unsettled| unsettled.first_id);
        failed.iter_mut().for_each(|unsettled| (unsettled.resend_at, unsettled.is_withheld) = (None, true));
        failed.into_iter().flat_map(|unsettled| unsettled.writes.clone()).collect()
    }

    pub fn drop_withheld(&mut self) {
        let withheld = self.unsettled.iter().filter(|(_, unsettled)| unsettled.is_withheld);
        for id in withheld.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.release(id);
        }
    }

    /// Returns whether a frame with local writes has failed and is waiting to be resent.
    pub fn has_failed_writes(&self) -> bool {
        self.unsettled.values().any(|unsettled| unsettled.has_failed_writes() || unsettled.is_withheld)
    }

    /// Returns whether a frame with local writes has failed, and no resend has been confirmed yet.
    pub fn has_overdue_writes(&self) -> bool {
        self.has_failed_writes() || self.unsettled.iter().any(|(id, it)| it.first_id != *id && !it.writes.is_empty())
    }

    /// Returns when the oldest unconfirmed frame with local writes was first published.
    pub fn oldest_write_at(&self) -> Option<Timestamp> {
        self.unsettled.values().filter_map(|unsettled| unsettled.written_at).min()
    }

    /// Returns the id of the last unconfirmed frame with local writes, which may be the unsent
    /// batch.
    pub fn last_with_writes(&self) -> Option<FrameId> {
        let sent = self.unsettled.iter().rfind(|(_, unsettled)| !unsettled.writes.is_empty()).map(|(id, _)| *id);
        self.batch_id().or(self.held.back().map(|(id, _)| *id)).or(sent)
    }

    /// Returns the local write that created `dot` and its frame, if that is sent but unconfirmed.
    pub fn sent_write(&self, dot: Dot) -> Option<(FrameId, &PendingWrite)> {
        let is_own = |write: &&PendingWrite| write.first.writer == dot.writer && write.dots.contains(dot);
        self.unsettled.iter().find_map(|(id, unsettled)| Some((*id, unsettled.writes.iter().find(is_own)?)))
    }

    /// Returns whether the broker has confirmed all writes and retained frames.
    pub fn is_settled(&self) -> bool {
        self.batch.is_none() && self.unsettled.is_empty()
    }

    /// Returns all unconfirmed writes, including those in the unsent batch.
    pub fn unconfirmed(&self) -> impl Iterator<Item = &PendingWrite> {
        self.unsettled.values().flat_map(|it| &it.writes).chain(self.batch.iter().flat_map(|batch| &batch.writes))
    }

    pub fn unsettled_writes(&self) -> usize {
        self.unsettled_writes + self.batch.as_ref().map_or(0, |batch| batch.writes.len())
    }

    /// Empties the outbox for a new incarnation, and returns the unconfirmed writes, oldest first.
    /// Frame ids keep increasing, so that a late receipt cannot match a new frame.
    pub fn reset(&mut self) -> Vec<PendingWrite> {
        let mut frames: Vec<UnconfirmedFrame> = std::mem::take(&mut self.unsettled).into_values().collect();
        frames.sort_by_key(|unsettled| unsettled.first_id);
        let unsettled = frames.into_iter().flat_map(|unsettled| unsettled.writes);
        let writes = unsettled.chain(self.batch.take().into_iter().flat_map(|batch| batch.writes)).collect();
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
            outbox.settle(Receipt { id: frame.id, verdict: PublishOutcome::Failed }, Timestamp(at));
        };
        // The first frame fails twice, so its backoff is longer than the second frame's. Its resend
        // also assigns it a higher id.
        let first = outbox.forward(Route::Everyone, vec![1]);
        fail(&mut outbox, &first, 0);
        let second = outbox.forward(Route::Everyone, vec![2]);
        let first = outbox.resend(Timestamp(100)).remove(0);
        fail(&mut outbox, &second, 100);
        fail(&mut outbox, &first, 100);

        assert_eq!(outbox.resend_due(), Some(Timestamp(300)));
        assert!(outbox.resend(Timestamp(299)).is_empty());
        let bodies: Vec<Vec<u8>> = outbox.resend(Timestamp(300)).into_iter().map(|frame| frame.body).collect();
        assert_eq!(bodies, [[1], [2]]);
    }
}
