//! The clock for TTLs, and when expired entries may be collected.
//!
//! Removal replicates, so a replica that removed an item without knowing of its extension would
//! destroy it everywhere. It therefore waits for a grace period, and then reads its inbox to the
//! end.

use super::Replica;
use super::barrier::{Mark, PROBE_MS};
use super::deadlines::Deadline;
use crate::store::{GRACE_MS, TtlFormat};
use crate::time::{Timestamp, Turn};
use crate::wire::formats::Formats;

/// Collections happen at multiples of this, so that replicas pass through the same state digests.
const ROUND_MS: u64 = 5_000;
/// How long a collection waits for its probe and for the check of the inbox.
const TIMEOUT_MS: u64 = 2 * PROBE_MS as u64;

/// The state of garbage collection for expired entries.
#[derive(Debug, Default)]
pub(super) struct Collector {
    /// How far this replica's clock is certainly ahead. Items expire that much later.
    clock_ahead_ms: u64,
    /// How far it may be ahead. Collection cannot be undone, so it waits that much longer.
    suspected_ahead_ms: u64,
    /// The probe that a collection waits for, and when it began.
    waiting: Option<(Mark, Timestamp)>,
    /// Whether that collection has made a step and has more to do.
    is_under_way: bool,
    not_before: Timestamp,
    /// Whether the replica has loaded a checkpoint, which may be older than those of its peers.
    pub has_loaded: bool,
    /// Whether an older version was a member when the replica last heard the cluster.
    had_older_members: bool,
}

impl Collector {
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Restarts the grace period. After an outage the other replicas resend their writes too.
    pub fn postpone(&mut self, now: Timestamp) {
        (self.waiting, self.not_before) = (None, now.plus_ms(GRACE_MS));
    }
}

impl Replica {
    /// Sets the time by which items expire, and removes expired records.
    pub(super) fn advance_time(&mut self, now: Timestamp) {
        self.collector.had_older_members = self.has_older_members(now);
        self.collector.suspected_ahead_ms = self.clock_ahead_ms(now, |_| true);
        self.collector.clock_ahead_ms = match self.collector.suspected_ahead_ms {
            0 => 0,
            _ => self.clock_ahead_ms(now, |name| self.clocks.is_certain(name)),
        };
        self.store.set_time(Timestamp(now.0.saturating_sub(self.collector.clock_ahead_ms)));
        if self.is_due(Deadline::Records, now) && self.store.remove_expired_records() {
            self.recent_roots.note(self.store.root());
        }
    }

    /// Converts a deadline to this replica's clock.
    pub(super) fn local_time(&self, deadline: Timestamp) -> Timestamp {
        deadline.plus_ms(self.collector.clock_ahead_ms)
    }

    /// During an outage the records of members expire although they may be alive. A TTL in format 6
    /// would then split the cluster, so the last result holds until the replica has caught up.
    pub(super) fn has_older_members(&self, now: Timestamp) -> bool {
        let is_cut_off = self.outage.is_on() || self.caught_up_at().is_some_and(|at| now < at);
        (is_cut_off && self.collector.had_older_members)
            || self.members.without(Formats::WITH_GENERATIONS, now).is_some()
    }

    pub(super) fn ttl_format(&self, now: Timestamp) -> TtlFormat {
        if self.has_older_members(now) {
            TtlFormat::Plain
        } else if self.store.has_ttls_with_generations() || (self.repair.is_complete() && !self.lacks_member_list(now))
        {
            TtlFormat::Generations
        } else {
            TtlFormat::Undecided
        }
    }

    fn is_short_of_memory(&self) -> bool {
        self.store.limited_bytes() as u64 > self.config.store_bytes / 2
    }

    /// How long after its deadline an item is collected.
    fn grace_ms(&self, now: Timestamp) -> u64 {
        // Peers with a later checkpoint may yet start. Older members remove expired entries by
        // themselves, and what they write afterwards can look as if it had expired too.
        let is_unsure = (self.collector.has_loaded && self.members.len() <= 1) || self.has_older_members(now);
        if is_unsure && !self.is_short_of_memory() { self.config.retention_ms.max(GRACE_MS) } else { GRACE_MS }
    }

    /// When the next collection begins, or the present one times out.
    pub(super) fn collection_due(&self, now: Timestamp) -> Option<Timestamp> {
        if let Some((_, began)) = self.collector.waiting {
            // A clock that jumps back must not postpone the timeout.
            let is_due = self.collector.is_under_way || began > now;
            return self.is_awake.then(|| if is_due { now } else { began.plus_ms(TIMEOUT_MS) });
        }
        let deadline = self.store.oldest_deadline().filter(|_| self.can_decide() && !self.outage.is_on())?;
        let at = Timestamp(deadline.plus_ms(self.grace_ms(now)).0.next_multiple_of(ROUND_MS));
        let not_before = Some(self.collector.not_before).filter(|at| at.since_ms(now) <= GRACE_MS);
        Some(at.plus_ms(self.collector.suspected_ahead_ms)).max(not_before)
    }

    /// Postpones collection if a statement has arrived that is about due. It is part of a backlog
    /// or a repair, and the rest may hold its extension, or entries that would not expire without
    /// it.
    pub(super) fn await_backlog(&mut self, now: Timestamp) {
        let earliest = self.store.take_earliest_added_deadline();
        let is_late = |at: Timestamp| self.local_time(at).plus_ms(GRACE_MS - ROUND_MS) <= now;
        if earliest.is_some_and(is_late) && !self.is_short_of_memory() {
            self.collector.waiting = None;
            self.collector.not_before = self.collector.not_before.max(now.plus_ms(ROUND_MS));
        }
    }

    /// Begins, continues or completes a collection.
    pub(super) fn collect_expired(&mut self, turn: &mut Turn<'_>) {
        self.await_backlog(turn.now);
        let is_due = self.is_due(Deadline::Collect, turn.now);
        if is_due && !self.collector.is_waiting() {
            self.collector.waiting = Some((self.barrier.mark(), turn.now));
            self.collector.is_under_way = false;
            return self.check_inbox(turn);
        }
        let Some((mark, began)) = self.collector.waiting else { return };
        let has_drained = self.barrier.has_passed(mark) && self.can_decide();
        let is_sure = has_drained && (self.inbox_check.is_whole() || self.is_short_of_memory());
        if !is_sure && !is_due {
            return;
        }
        // Frames that the inbox has dropped are repaired within a retention.
        let grace_ms = if is_sure { self.grace_ms(turn.now) } else { self.config.retention_ms.max(GRACE_MS) };
        let round = began.min(turn.now).0.saturating_sub(self.collector.suspected_ahead_ms) / ROUND_MS * ROUND_MS;
        let horizon = Timestamp(round.saturating_sub(grace_ms));
        let has_changed = has_drained && self.store.collect_expired(horizon);
        let has_more = has_drained && self.store.oldest_deadline().is_some_and(|at| at <= horizon);
        let was_under_way = std::mem::replace(&mut self.collector.is_under_way, has_more);
        if has_more {
            return;
        }
        self.collector.waiting = None;
        self.collector.not_before = if is_sure { turn.now } else { turn.now.plus_ms(ROUND_MS) };
        // Replicas take their steps in different orders, so only the last digest is shared.
        if has_changed || was_under_way {
            self.recent_roots.note(self.store.root());
        }
    }
}
