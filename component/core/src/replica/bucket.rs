//! Runs a replica on the ordered log of a bucket (`wit/bucket.wit`).
//!
//! There is no repair, so the log must have every change to the state, including the removals that
//! replicas otherwise make on their own. Each request to the bucket costs money, so garbage
//! collection and folding run only together with a client's write.

use dayfly_crypto::SealDestination;

use super::Replica;
use super::node::bucket::LogEnd;
use super::node::writes::REMOVALS_MAX;
use super::sealing::KeyState;
use super::shared_store::{format_cursor, parse_cursor};
use crate::effect::Effects;
use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::store::DotRange;
use crate::time::{Timestamp, Turn};
use crate::wire::frame::{Frame, FrameBody};
use crate::wire::writes::EncodedWrites;

/// The approximate size of a part of a snapshot.
const PART_BYTES: usize = 256 << 10;
const UNREADABLE: &str = "the log has data that this version cannot decode, or that belongs to another cluster";

/// One step of a copy of all live entries into the log.
pub struct Slice {
    /// The encrypted frame.
    pub frame: Vec<u8>,
    /// Where the next slice begins, or `None` at the end of the state.
    pub next: Option<String>,
}

impl Replica {
    /// Selects the bucket's log instead of a broker. Must be called right after the start.
    pub fn use_bucket(&mut self) {
        // Only a replica that was unpacked is awake already.
        self.node.use_bucket(self.node.is_awake);
    }

    /// Joins parts of a snapshot and frames of the log. `end` marks the last call of a read.
    pub fn merge_log(
        &mut self,
        (parts, frames): (&[Vec<u8>], &[Vec<u8>]),
        end: Option<LogEnd>,
        turn: &mut Turn<'_>,
    ) -> Result<Effects, String> {
        self.begin(turn);
        // A frame shows a write as it is in the store, where a snapshot could replace its entries.
        self.node.flush(turn);
        if self.node.has_outdated_writes(turn.now) && !(parts.is_empty() && frames.is_empty()) {
            // Others may have folded what the unconfirmed writes refer to. Apply them to the log's
            // state, as after a long freeze.
            self.calls.has_restarted = true;
            self.node.broadcast.frames.clear();
            self.restart(turn);
        }
        if self.calls.has_restarted {
            return Ok(self.effects(turn));
        }
        self.node.repair.set_partial(true);
        parts.iter().try_for_each(|part| self.merge_part(part, turn))?;
        frames.iter().try_for_each(|frame| self.merge_frame(frame, turn))?;
        if end.is_some() {
            self.node.bucket = end;
            self.node.outage.note_read(turn.now);
            self.node.repair.set_partial(false);
            self.node.repair.end_replay();
            self.work(turn);
            self.corrections.make(&mut self.node, &mut self.idempotency, turn.now, turn);
        }
        Ok(self.effects(turn))
    }

    /// Discards the state with all unconfirmed writes, which the log must never get.
    pub fn discard(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.discard_state(turn);
        self.effects(turn)
    }

    pub(super) fn discard_state(&mut self, turn: &mut Turn<'_>) {
        self.calls.has_restarted = true;
        self.node.broadcast.frames.clear();
        self.restart(turn);
        self.claims.forget_spends();
        (self.unsent, self.corrections, self.folding.lost_writes) = Default::default();
    }

    /// Returns whether a trigger cannot be checked until the log has been read again.
    pub(super) fn trigger_awaits_log(&self, now: Timestamp) -> bool {
        self.triggers.conditions().has_unchecked() && self.node.is_behind_bucket(now)
    }

    fn merge_part(&mut self, part: &[u8], turn: &Turn<'_>) -> Result<(), String> {
        let chunk = self.sealing.unseal_stored(&mut self.node, part, &[SealDestination::Storage]);
        let chunk = chunk.ok_or_else(|| self.unsealing_error())?;
        self.node.join_writes(EncodedWrites::of_chunk(&chunk).map_err(|_| UNREADABLE)?, turn);
        Ok(())
    }

    fn merge_frame(&mut self, body: &[u8], turn: &Turn<'_>) -> Result<(), String> {
        let plain = self.sealing.unseal_stored(&mut self.node, body, &[SealDestination::Everyone]);
        let plain = plain.ok_or_else(|| self.unsealing_error())?;
        let node = &mut self.node;
        let (frame, writes) = Frame::open(&plain, &node.config.cluster).map_err(|_| UNREADABLE)?;
        node.counts.received.frames += 1;
        node.counts.received.bytes += body.len() as u64;
        if frame.sender.name != node.name {
            node.members.observe(&frame.sender, turn.now);
            node.members.record_frame(&frame.sender.name, true, None, turn.now);
        }
        if node.has_record(&frame.sender) {
            node.join_namesake(writes, turn)
        } else {
            node.join_broadcast(writes, turn)
        }
        Ok(())
    }

    fn unsealing_error(&self) -> String {
        match self.sealing.state() {
            KeyState::Missing(reason) => reason.clone(),
            KeyState::Current | KeyState::Outdated => "the log has data that fails authentication".to_owned(),
        }
    }

    /// Returns the encrypted parts of the whole state, unless it has writes that are not published.
    pub fn snapshot(&mut self, turn: &mut Turn<'_>) -> (Option<Vec<Vec<u8>>>, Effects) {
        self.begin(turn);
        let parts = self.publish_all(turn).then(|| self.sealed_parts(None, turn));
        (parts, self.effects(turn))
    }

    /// Works like [`Self::snapshot`], but omits the live entries, which [`Self::copy`] returns.
    pub fn snapshot_removals(&mut self, turn: &mut Turn<'_>) -> (Option<Vec<Vec<u8>>>, Effects) {
        self.begin(turn);
        let parts = self.publish_all(turn).then(|| self.sealed_parts(Some(&self.node.store.removed_dots()), turn));
        (parts, self.effects(turn))
    }

    fn sealed_parts(&self, only: Option<&DotSet>, turn: &mut Turn<'_>) -> Vec<Vec<u8>> {
        let pieces = self.node.store.walk_down(DotRange::ALL, only, PART_BYTES).filter(|it| !it.chunk.is_empty());
        pieces.map(|piece| self.sealing.seal_part(piece.chunk.encode(), turn)).collect()
    }

    /// Returns about `max_bytes` of live entries from `cursor`, unless the state has writes that
    /// are not published. An invalid cursor starts the copy again.
    pub fn copy(&mut self, cursor: Option<&str>, max_bytes: usize, turn: &mut Turn<'_>) -> (Option<Slice>, Effects) {
        self.begin(turn);
        let slice = self.publish_all(turn).then(|| self.slice(cursor, max_bytes, turn));
        (slice, self.effects(turn))
    }

    fn slice(&self, cursor: Option<&str>, max_bytes: usize, turn: &mut Turn<'_>) -> Slice {
        let rest = DotRange { high: cursor.and_then(parse_cursor).unwrap_or(DotRange::ALL.high), ..DotRange::ALL };
        // The removals follow the last slice, in a snapshot that takes far fewer bytes.
        let live = self.node.store.live_dots();
        let covers = self.node.store.split_down(rest, Some(&live), max_bytes).next().unwrap_or(rest);
        let body = self.node.encode(FrameBody::Delta(self.node.store.chunk(covers, Some(&live))), turn);
        let next = (covers.low > rest.low).then(|| format_cursor(covers.low));
        Slice { frame: self.sealing.seal_broadcast(&self.node, body, turn), next }
    }

    /// Sends the write batch, and returns whether all writes in the state are then published.
    fn publish_all(&mut self, turn: &mut Turn<'_>) -> bool {
        self.node.flush(turn);
        self.node.is_consistent() && !self.node.outbox.has_failed_writes()
    }

    /// Collects expired entries and takes a step of folding, ahead of a client's write.
    pub(super) fn maintain_log(&mut self, turn: &mut Turn<'_>) {
        let Some(LogEnd { read_at, .. }) = self.node.bucket else { return };
        if !self.node.can_decide() || self.node.outage.is_active() || self.node.outbox.is_busy() {
            return;
        }
        self.collector.collect_before(&mut self.node, read_at.min(turn.now));
        self.log_local_removals(turn);
        if !self.node.is_behind_bucket(turn.now) && self.unsent.is_empty() {
            self.folding.fold_if_due(&mut self.node, turn);
        }
    }

    /// Adds the removals that the store has made without a write to the write batch.
    pub(super) fn log_local_removals(&mut self, turn: &mut Turn<'_>) {
        let dots: Vec<Dot> = self.node.store.take_local_removals().dots().collect();
        dots.chunks(REMOVALS_MAX).for_each(|dots| self.node.pass_on_dots(dots, turn));
    }
}
