//! Models `expire`, `ttl_if_none` and the TTL of a whole key ("Changing a TTL" in the guarantees).
//!
//! A history without concurrency must match a sequential store exactly. Any other history must
//! satisfy the rules for races. Parameters such as `ttl` and `write` are indexes of events.

use super::item::{ItemChecker, NEVER};
use super::knowledge::EventSet;
use super::report::{Rule, Situation};

/// A TTL extension must reach the broker within this time after the old deadline.
const GRACE_MS: u64 = 15_000;

/// How the writes to a key combine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMerging {
    /// Each write replaces the earlier ones.
    Overwrite,
    /// A replica's writes accumulate in one running total.
    Total,
    /// Each write is a separate entry.
    Union,
}

/// The writes that a read shows, and the deadline that it reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewalState {
    pub writes: EventSet,
    pub deadline: u64,
}

/// Evaluates the history of one key from the viewpoint of one replica.
pub struct RenewalChecker<'i> {
    /// In this history, an event with a deadline but no value is an `expire`.
    pub history: ItemChecker<'i>,
    /// The events that have `ttl_if_none`.
    pub if_none: EventSet,
    pub merging: WriteMerging,
}

impl RenewalChecker<'_> {
    /// Checks a read. Returns the situations that it has tested.
    pub fn check(&self, read: RenewalState) -> Result<Vec<Situation>, Rule> {
        let (mut tested, writes) = (Vec::new(), self.writes());
        let mut require = |applies: bool, holds: bool, rule, situation| {
            tested.extend(applies.then_some(situation));
            if applies && !holds { Err(rule) } else { Ok(()) }
        };
        if !writes.contains(read.writes) {
            return Err(Rule::ValueWasWritten);
        }
        for write in writes.iter() {
            let is_shown = read.writes.has(write);
            let has_orphan = self.ttls().any(|ttl| self.is_orphaned(ttl, write));
            let survival = if has_orphan { Situation::RecreatedAfterExpire } else { Situation::RenewedKeyRead };
            require(self.must_be_deleted(write), !is_shown, Rule::RemovalHolds, Situation::RenewedKeyDeleted)?;
            require(self.must_be_expired(write), !is_shown, Rule::AbsentAfterDeadline, Situation::RenewedKeyExpired)?;
            require(self.must_survive(write), is_shown, Rule::ExtensionKeepsValue, survival)?;
        }
        match (self.sequential_state(), self.winning_deadline()) {
            (Some(state), _) => require(true, read == state, Rule::SequentialTtls, Situation::SequentialRenewals)?,
            (_, Some(at)) => require(true, read.deadline == at, Rule::ReportedDeadline, Situation::ConcurrentRenewals)?,
            (None, None) => {}
        }
        Ok(tested)
    }

    fn writes(&self) -> EventSet {
        self.history.item.writes & self.history.known.may
    }

    fn ttls(&self) -> EventSet {
        self.history.item.ttls & self.history.known.may
    }

    fn deletions(&self) -> EventSet {
        self.history.known.may - self.writes() - self.ttls()
    }

    fn deadline(&self, ttl: usize) -> u64 {
        self.history.item.deadline(ttl)
    }

    fn has_seen(&self, event: usize, earlier: usize) -> bool {
        self.history.event(event).seen.must.has(earlier)
    }

    fn is_ordered(&self, one: usize, other: usize) -> bool {
        one == other || self.has_seen(one, other) || self.has_seen(other, one)
    }

    /// Returns whether `event` happened before `time` on every replica's clock.
    fn is_before(&self, event: usize, time: u64) -> bool {
        self.history.event(event).at + self.history.limits.skew_ms < time
    }

    fn may_have_passed(&self, deadline: u64) -> bool {
        deadline <= self.history.clock + self.history.limits.skew_ms
    }

    /// Returns whether `event` arrived before the values that expired at `deadline` were freed.
    fn is_delivered_for(&self, event: usize, deadline: u64) -> bool {
        let at = self.history.event(event).delivered_at.min(self.history.clock);
        at + self.history.limits.skew_ms <= deadline.saturating_add(GRACE_MS)
    }

    /// Returns the state of a sequential store, if each event has seen all earlier ones.
    fn sequential_state(&self) -> Option<RenewalState> {
        const ABSENT: RenewalState = RenewalState { writes: EventSet::EMPTY, deadline: NEVER };
        let (history, mut state, mut earlier) = (&self.history, ABSENT, EventSet::EMPTY);
        let is_ambiguous =
            |clock: u64| self.ttls().any(|it| clock.abs_diff(self.deadline(it)) < history.limits.skew_ms);
        for index in history.known.may.iter() {
            let (event, this) = (history.event(index), EventSet::of(index));
            if event.seen.must != earlier || is_ambiguous(event.clock) {
                return None;
            }
            if state.deadline > event.clock && !self.is_delivered_for(index, state.deadline) {
                return None;
            }
            if state.deadline <= event.clock || self.deletions().has(index) {
                state = ABSENT;
            }
            if event.value.is_some() {
                state.writes = if self.merging == WriteMerging::Overwrite { this } else { state.writes | this };
            }
            if !state.writes.is_empty() && (state.deadline == NEVER || !self.if_none.has(index)) {
                state.deadline = event.deadline.unwrap_or(state.deadline);
            }
            earlier |= this;
        }
        let state = if state.deadline <= history.clock { ABSENT } else { state };
        (history.known.must == earlier && !is_ambiguous(history.clock)).then_some(state)
    }

    /// Returns the deadline that wins among concurrent TTLs, while none of them has passed: that of
    /// the last ordinary TTL, or else that of the first one with `ttl_if_none`.
    fn winning_deadline(&self) -> Option<u64> {
        let (history, ttls) = (&self.history, self.ttls());
        let is_open = ttls.any(|it| self.may_have_passed(self.deadline(it)) || self.may_be_void(it));
        if is_open || history.known.must != history.known.may || !self.deletions().is_empty() {
            return None;
        }
        let ordinary = (ttls - self.if_none).filter(|ttl| !self.is_overruled_retry(ttl));
        let precedes = |one: usize, other: usize| one == other || self.is_before(one, history.event(other).at - 20);
        let winner = match ordinary.iter().last() {
            Some(last) => ordinary.all(|it| precedes(it, last)).then_some(last),
            None => ttls.iter().next().filter(|first| ttls.all(|it| precedes(*first, it))),
        };
        let is_final = |ttl: &usize| self.deadline(*ttl) != NEVER || (ttls & self.if_none).is_empty();
        winner.filter(|ttl| history.is_first_attempt(*ttl)).filter(is_final).map(|ttl| self.deadline(ttl))
    }

    /// Returns whether `retry` repeats an `expire` that a later one has replaced, without having
    /// overwritten that later one or having been passed on by another write.
    fn is_overruled_retry(&self, retry: usize) -> bool {
        let history = &self.history;
        let Some(first) = history.attempts(retry).iter().next().filter(|first| *first != retry) else { return false };
        let changes = (self.ttls() - self.if_none).filter(|it| first < it && it < retry);
        changes.any(|it| self.has_seen(it, first) && history.is_first_attempt(it))
            && (changes & history.event(retry).seen.may).is_empty()
            && !history.known.may.any(|it| history.event(it).seen.may.has(retry))
    }

    /// Returns whether a concurrent write may have replaced all values that `ttl` was set on,
    /// without continuing the same lifetime.
    fn may_be_void(&self, ttl: usize) -> bool {
        let has_same_ttls = |write: usize| {
            let [one, other] = [write, ttl].map(|it| self.history.event(it).seen);
            let shared = one.must & other.must & self.ttls();
            shared.any(|first| self.ttls().all(|it| it == first || self.has_seen(it, first)))
                && self.ttls().all(|it| self.is_before(write.max(ttl), self.deadline(it)))
                && shared.all(|it| self.writes().all(|write| self.is_ordered(write, it)))
        };
        self.merging != WriteMerging::Union && self.writes().any(|it| !self.is_ordered(it, ttl) && !has_same_ttls(it))
    }

    /// Returns the later increments whose running total may include `write`.
    fn later_totals(&self, write: usize) -> EventSet {
        let has_same_node = |other| self.history.event(other).node == self.history.event(write).node;
        self.writes().filter(|it| self.merging == WriteMerging::Total && it > write && has_same_node(it))
    }

    fn must_be_deleted(&self, write: usize) -> bool {
        (self.deletions() & self.history.known.must).any(|deletion| {
            let is_late = !self.is_delivered_for(deletion, self.history.event(deletion).synced_at);
            let racing =
                if is_late && self.merging == WriteMerging::Total { self.writes() } else { self.later_totals(write) };
            // An expired value may have been freed instead of deleted, which sends no message.
            let may_be_freed = |ttl| !self.is_before(deletion, self.deadline(ttl).saturating_add(GRACE_MS));
            self.has_seen(deletion, write)
                && racing.all(|it| self.is_ordered(it, deletion))
                && !self.ttls().any(may_be_freed)
        })
    }

    /// Returns whether every TTL has passed, and one of them certainly applied to `write`.
    fn must_be_expired(&self, write: usize) -> bool {
        let (history, ttls) = (&self.history, self.ttls());
        if history.has_outlived_every_ttl(write) && history.known.must == history.known.may {
            return true;
        }
        let is_early = |event| ttls.all(|ttl| self.is_before(event, self.deadline(ttl)));
        let was_merged = |it| history.item.settled.has(it) && ttls.all(|ttl| history.event(ttl).merged_with.has(it));
        let applies = |ttl, it| self.is_ordered(ttl, it) || (was_merged(it) && history.item.settled.has(ttl));
        history.known.must == history.known.may
            && self.deletions().all(|deletion| (ttls | EventSet::of(write)).all(|it| self.has_seen(it, deletion)))
            && ttls.all(|ttl| self.deadline(ttl) <= history.clock && !self.may_be_void(ttl))
            && is_early(write)
            && self.writes().all(|it| is_early(it) || history.known.may.all(|other| self.is_ordered(it, other)))
            && ttls.any(|ttl| applies(ttl, write) && self.later_totals(write).all(|it| applies(ttl, it)))
    }

    fn must_survive(&self, write: usize) -> bool {
        let history = &self.history;
        let is_harmless = |ttl| {
            !self.may_have_passed(self.deadline(ttl))
                || self.deadline(ttl) <= history.event(write).at
                || self.is_orphaned(ttl, write)
                || self.is_extended(ttl)
        };
        history.known.must.has(write)
            && !self.deletions().any(|it| history.event(it).seen.may.has(write))
            && (self.merging != WriteMerging::Overwrite
                || self.writes().all(|it| it == write || self.has_seen(write, it)))
            && self.ttls().all(is_harmless)
    }

    /// Returns whether all values that `ttl` may have been set on were deleted before `write`.
    fn is_orphaned(&self, ttl: usize, write: usize) -> bool {
        let targets = (self.history.event(ttl).seen.may | EventSet::of(ttl)) & self.writes();
        self.deletions().any(|deletion| {
            self.has_seen(write, deletion)
                && targets.all(|it| self.has_seen(deletion, it))
                && self.writes().all(|it| self.is_ordered(it, deletion))
        })
    }

    fn is_extended(&self, ttl: usize) -> bool {
        let (history, deadline) = (&self.history, self.deadline(ttl));
        ((self.ttls() & history.known.must) - self.if_none).any(|later| {
            self.has_seen(later, ttl)
                && self.deadline(later) > deadline
                && self.is_before(later, deadline)
                && self.is_delivered_for(later, deadline)
                && history.is_first_attempt(later)
                && !self.may_be_void(later)
                && self.deletions().all(|it| self.has_seen(ttl, it))
        })
    }
}
