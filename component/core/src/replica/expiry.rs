//! Maintains the clock for TTLs and schedules the garbage collection of expired entries.
//!
//! Removals replicate, so a replica that collected an item without knowing that its TTL was
//! extended would destroy it everywhere. A replica therefore waits for a grace period and drains
//! its inbox before it collects.
//!
//! A renewed value keeps its first deadline, which may have passed days ago. No grace period
//! protects it at a replica that has received only a part of the state. After the arrival of such
//! an *overdue* deadline, a replica therefore compares its state with a peer's before it collects.

use super::node::Node;
use super::node::barrier::{BarrierMark, PROBE_MS};
use crate::store::GRACE_MS;
use crate::time::{Timestamp, Turn};

/// Expired entries are removed at multiples of this interval. All replicas then remove the same
/// entries together, so their state digests stay comparable.
const ROUND_MS: u64 = 5_000;
/// How long the removal of expired entries waits for proof that the inbox backlog has been read and
/// no frame was missed.
const TIMEOUT_MS: u64 = 2 * PROBE_MS as u64;
/// With a bucket, how many steps of collection one write takes at most.
const STEPS_PER_WRITE: usize = 16;

/// The state of garbage collection for expired entries.
#[derive(Debug, Default)]
pub struct Collector {
    /// How far the local clock is known to be ahead of the cluster. Items expire that much later.
    clock_ahead_ms: u64,
    /// Like `clock_ahead_ms`, but also counting unconfirmed clock samples. Removing an expired item
    /// cannot be undone, so garbage collection is delayed by this more cautious estimate.
    suspected_ahead_ms: u64,
    /// The inbox position that must be reached before expired entries are removed, and the time at
    /// which the wait began.
    waiting: Option<(BarrierMark, Timestamp)>,
    /// Whether the removal of expired entries has begun and needs further steps.
    is_in_progress: bool,
    not_before: Timestamp,
    /// Whether the replica has loaded a checkpoint. If so, a peer may have a newer one that extends
    /// some TTLs.
    has_loaded: bool,
    /// Whether the replica has been suspended. It then runs in a function, whose checkpoint comes
    /// from a store that all replicas write to.
    has_suspended: bool,
    /// When the last overdue deadline arrived, unless its renewals are known to have arrived too.
    overdue_since: Option<Timestamp>,
}

impl Collector {
    pub fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Restarts the wait before expired items are garbage-collected. After an outage, other
    /// replicas may still be resending writes that extend a TTL.
    pub fn postpone(&mut self, now: Timestamp) {
        (self.waiting, self.not_before) = (None, now.plus_ms(GRACE_MS));
    }

    /// Notes that the replica has loaded a checkpoint.
    pub fn note_loaded(&mut self) {
        self.has_loaded = true;
    }

    /// Notes that the host has suspended the replica.
    pub fn note_suspended(&mut self) {
        self.has_suspended = true;
    }

    /// Advances the store's TTL clock and removes expired internal records (those for idempotency
    /// keys and session tokens).
    pub fn advance_time(&mut self, node: &mut Node, now: Timestamp) {
        self.suspected_ahead_ms = node.clock_ahead_ms(now, |_| true);
        self.clock_ahead_ms = match self.suspected_ahead_ms {
            0 => 0,
            _ => node.clock_ahead_ms(now, |name| node.clocks.is_certain(name)),
        };
        node.store.set_time(Timestamp(now.0.saturating_sub(self.clock_ahead_ms)));
        if self.records_due(node).is_some_and(|at| at <= now) && node.store.remove_expired_records() {
            node.recent_roots.note(node.store.root());
        }
    }

    /// Converts an expiry time to this replica's clock, which may be ahead of the cluster's.
    fn local_time(&self, deadline: Timestamp) -> Timestamp {
        deadline.plus_ms(self.clock_ahead_ms)
    }

    /// Returns how long an item is kept after it expires, before it is garbage-collected.
    fn grace_ms(&self, node: &Node) -> u64 {
        // Keep expired items much longer (`retention_ms`) if they may still be live elsewhere. That
        // is possible if this replica loaded a checkpoint and is alone, since a peer with a newer
        // checkpoint may still start.
        let is_unsure = self.has_loaded && node.members.len() <= 1;
        if is_unsure && !is_short_of_memory(node) { node.config.retention_ms.max(GRACE_MS) } else { GRACE_MS }
    }

    /// Returns when to next remove expired entries, or when a removal that is waiting for the inbox
    /// backlog times out.
    pub fn collection_due(&self, node: &Node, now: Timestamp) -> Option<Timestamp> {
        if node.bucket.is_some() {
            return None;
        }
        if let Some((_, began)) = self.waiting {
            // Continue an unfinished removal at once. Also time out at once if the clock has jumped
            // back, which would otherwise prolong the wait.
            let is_due = self.is_in_progress || began > now;
            return node.is_awake.then(|| if is_due { now } else { began.plus_ms(TIMEOUT_MS) });
        }
        let deadline = node.store.oldest_deadline().filter(|_| node.can_decide() && !node.outage.is_active())?;
        let at = Timestamp(deadline.plus_ms(self.grace_ms(node)).0.next_multiple_of(ROUND_MS));
        let not_before = Some(self.not_before).filter(|at| at.since_ms(now) <= GRACE_MS);
        Some(at.plus_ms(self.suspected_ahead_ms)).max(not_before)
    }

    /// Postpones garbage collection when a deadline arrives that passed long ago.
    ///
    /// The replica is then catching up from an inbox backlog or a repair, and more data for the
    /// item may follow. Collecting now could remove an item whose TTL was extended. It could also
    /// remove the deadline before the item's values arrive, so that they would never expire.
    fn await_backlog(&mut self, node: &mut Node, now: Timestamp) {
        let earliest = node.store.take_earliest_added_deadline();
        let is_late = |at: Timestamp| self.local_time(at).plus_ms(GRACE_MS - ROUND_MS) <= now;
        if !earliest.is_some_and(is_late) {
            return;
        }
        (self.waiting, self.overdue_since) = (None, Some(now));
        if !is_short_of_memory(node) {
            self.not_before = self.not_before.max(now.plus_ms(ROUND_MS));
        }
    }

    /// Returns whether overdue values must wait for a peer, because the state may be only a part of
    /// the database. A replica that remains alone stops waiting after the retention, or to free
    /// memory.
    fn awaits_peer(&self, node: &Node, now: Timestamp) -> bool {
        self.overdue_since.is_some_and(|since| now.since_ms(since) < node.config.retention_ms)
            && ((self.has_loaded && !self.has_suspended) || node.lacks_writes(now))
            && !is_short_of_memory(node)
    }

    /// Begins the wait for the inbox, and for a comparison with the peers if a deadline is overdue.
    fn begin_wait(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        if self.awaits_peer(node, turn.now) && node.members.awake_peers(&node.name, turn.now).next().is_none() {
            self.not_before = turn.now.plus_ms(GRACE_MS);
            return;
        }
        if self.overdue_since.is_some() {
            node.inbox_check.invalidate();
        }
        (self.waiting, self.is_in_progress) = (Some((node.barrier.mark(), turn.now)), false);
        node.check_inbox(turn);
    }

    /// Begins, continues or completes the garbage collection of expired entries.
    pub fn collect_expired(&mut self, node: &mut Node, turn: &mut Turn<'_>) {
        let has_deadlines = node.store.has_ttls() || node.store.sequenced_key_bytes() > 0;
        if node.bucket.is_some() || !(has_deadlines || self.is_waiting()) {
            return;
        }
        self.await_backlog(node, turn.now);
        let is_due = self.collection_due(node, turn.now).is_some_and(|at| at <= turn.now);
        if is_due && !self.is_waiting() {
            return self.begin_wait(node, turn);
        }
        let Some((mark, began)) = self.waiting else { return };
        let check = &node.inbox_check;
        if check.is_verified_by_peer() || (check.is_verified() && !self.awaits_peer(node, turn.now)) {
            self.overdue_since = None;
        }
        let has_drained = node.barrier.has_passed(mark) && node.can_decide() && self.overdue_since.is_none();
        let is_sure = has_drained && (node.inbox_check.is_verified() || is_short_of_memory(node));
        if !is_sure && !is_due {
            return;
        }
        // If the inbox may have dropped frames, one of them could have extended a TTL. Collect only
        // items that expired at least `retention_ms` ago, which leaves repair enough time to
        // recover such frames.
        let grace_ms = if is_sure { self.grace_ms(node) } else { node.config.retention_ms.max(GRACE_MS) };
        let round = began.min(turn.now).0.saturating_sub(self.suspected_ahead_ms) / ROUND_MS * ROUND_MS;
        let horizon = Timestamp(round.saturating_sub(grace_ms));
        let has_changed = has_drained && node.store.collect_expired(horizon);
        let has_more = has_drained && node.store.oldest_deadline().is_some_and(|at| at <= horizon);
        let was_in_progress = std::mem::replace(&mut self.is_in_progress, has_more);
        if has_more {
            return;
        }
        self.waiting = None;
        self.not_before = if is_sure { turn.now } else { turn.now.plus_ms(ROUND_MS) };
        // Add the state digest to the history only once all due entries are removed. Replicas
        // remove them in different orders, so intermediate digests would not match those of peers.
        if has_changed || was_in_progress {
            node.recent_roots.note(node.store.root());
        }
    }

    /// Collects what had expired a grace period before `read_at`, when the bucket's log was read.
    pub fn collect_before(&self, node: &mut Node, read_at: Timestamp) {
        if (1..=GRACE_MS).contains(&self.not_before.since_ms(read_at)) {
            return;
        }
        let horizon = Timestamp(read_at.0.saturating_sub(self.suspected_ahead_ms + GRACE_MS));
        for _ in 0..STEPS_PER_WRITE {
            if node.store.oldest_deadline().is_some_and(|at| at <= horizon) {
                node.store.collect_expired(horizon);
            }
        }
    }

    /// Returns when the next internal record for an idempotency key or session token expires.
    pub fn records_due(&self, node: &Node) -> Option<Timestamp> {
        node.store.next_record_deadline().filter(|_| node.is_consistent()).map(|at| self.local_time(at))
    }

    /// Returns when the next item expires, by the local clock.
    pub fn expiry_due(&self, node: &Node) -> Option<Timestamp> {
        node.store.next_deadline().filter(|_| node.is_awake).map(|at| self.local_time(at))
    }
}

fn is_short_of_memory(node: &Node) -> bool {
    node.store.limited_bytes() as u64 > node.config.store_bytes / 2
}
