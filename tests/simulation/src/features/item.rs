//! The model's history of one item (a key, field or set element), and the rules that decide which
//! of its writes must, may or must not be visible in a read.

use dayfly_core::cell::DataType;

use super::generations::Placement;
use super::key::{ItemAddress, is_counter};
use super::knowledge::{EventBounds, EventSet, Viewpoint};
use super::report::Rule;
use crate::node::SimNodeId;

/// The deadline of an item that never expires, as set by `"expires_in": null`.
pub const NEVER: u64 = u64::MAX;
/// Attempts that are less than this far apart have no known order.
const SIMULTANEOUS_MS: u64 = 2_000;
/// How far a hybrid logical clock may run ahead of the wall clock.
const LOGICAL_MS: u64 = 20;
/// The modelled value of a write that disables a flag, or removes an element from an `rwset` or
/// `twopset`.
pub const OFF: i64 = 0;
/// The modelled value of a write that enables a flag or adds an element to a set.
pub const ON: i64 = 1;

/// The effect that one successful attempt of a request had on one item (a key, field or set
/// element).
#[derive(Clone, Debug)]
pub struct ItemEvent {
    /// Index of the request, shared by all of its attempts.
    pub request: usize,
    /// All attempts of the request, including this one.
    pub attempts: EventSet,
    /// The amount or value that was written. `None` for a removal or an `expire`.
    pub value: Option<i64>,
    pub deadline: Option<u64>,
    /// Whether the request has `ttl_if_none`.
    pub is_if_none: bool,
    pub placement: Placement,
    pub node: SimNodeId,
    /// Simulation time of the event, in milliseconds.
    pub at: u64,
    /// Time of the event on the replica's clock, which may be skewed.
    pub clock: u64,
    /// The event's causal past: the events that its replica had received. For a removal limited to
    /// an earlier read (`dayfly-observed`), the events that the read saw.
    pub seen: EventBounds,
    /// The events in `seen` that had not expired when they were seen.
    pub unexpired: EventBounds,
    /// For a removal that deletes only what an earlier read saw (`dayfly-observed`): the events
    /// that the read may have missed, and that may therefore survive. `None` for all other events.
    pub spared: Option<EventSet>,
    /// Whether the write may have been a no-op, such as adding an element that is already in a
    /// `gset`.
    pub may_be_redundant: bool,
    /// The last time before the event at which its replica was in sync with the cluster.
    pub synced_at: u64,
    /// The time by which the event had certainly reached the broker. If the broker loses frames,
    /// the time by which it had reached every replica. `NEVER` while delivery is not certain.
    pub delivered_at: u64,
    /// For a write that sets a TTL: each event such that some replica had received both it and this
    /// write before the TTL's deadline.
    pub merged_with: EventSet,
}

/// The history of the smallest unit that the model tracks: a set element, a field or a whole key.
#[derive(Clone, Debug)]
pub struct ModelItem {
    pub address: ItemAddress,
    pub events: Vec<ItemEvent>,
    pub writes: EventSet,
    pub removals: EventSet,
    /// The events that set or clear a deadline.
    pub ttls: EventSet,
    /// The events that happened before the replicas last converged.
    pub settled: EventSet,
    /// The writes that had expired while all replicas had the same events. They must never return.
    pub agreed_expired: EventSet,
    /// Number of values generated for this item so far, used to make each value distinct.
    pub values_drawn: u32,
    /// Whether a violation was reported for this item. Later ones are suppressed as consequences.
    pub is_broken: bool,
}

/// An item's writes, classified by whether they must, may or must not be visible at one replica.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteStates {
    /// Writes that must not be visible because they have expired.
    pub expired: EventSet,
    /// Writes that may have expired.
    pub may_be_expired: EventSet,
    /// Writes that must not be visible because they were removed or overwritten.
    pub removed: EventSet,
    /// Writes that may have expired or been removed. Overwriting does not count.
    pub at_risk: EventSet,
    /// Writes that are neither `expired` nor `removed`, and that the replica may have.
    pub possible: EventSet,
    /// The writes in `possible` that have certainly not expired or been removed.
    pub intact: EventSet,
    /// The writes in `intact` that the replica must have. Each must be visible unless it was
    /// overwritten.
    pub required: EventSet,
}

/// The timing parameters of a run that the model's rules depend on.
#[derive(Clone, Copy, Debug)]
pub struct ModelLimits {
    /// The largest difference between two replicas' clocks.
    pub skew_ms: u64,
    pub retention_ms: u64,
}

/// Evaluates the guarantees for one item (a key, field or set element), given the events that a
/// replica has received and that replica's clock.
#[derive(Clone, Copy)]
pub struct ItemChecker<'i> {
    pub item: &'i ModelItem,
    pub limits: ModelLimits,
    pub known: EventBounds,
    pub clock: u64,
}

impl ModelItem {
    pub fn new(address: ItemAddress) -> Self {
        Self {
            address,
            events: Vec::new(),
            writes: EventSet::default(),
            removals: EventSet::default(),
            ttls: EventSet::default(),
            settled: EventSet::default(),
            agreed_expired: EventSet::default(),
            values_drawn: 0,
            is_broken: false,
        }
    }

    pub fn push(&mut self, event: ItemEvent) -> EventSet {
        let added = EventSet::of(self.events.len());
        if event.value.is_some() {
            self.writes |= added;
        } else if event.deadline.is_none() {
            self.removals |= added;
        }
        if event.deadline.is_some() {
            self.ttls |= added;
        }
        // A replica from an old checkpoint has not agreed, and may continue an old TTL.
        if event.seen.may.intersects(self.ttls) && !event.seen.must.contains(self.settled) {
            self.agreed_expired = EventSet::EMPTY;
        }
        let attempts = self.attempts_of(event.request) | added;
        self.events.push(event);
        attempts.iter().for_each(|attempt| self.events[attempt].attempts = attempts);
        added
    }

    pub fn all(&self) -> EventSet {
        self.writes | self.removals | self.ttls
    }

    pub fn attempts_of(&self, request: usize) -> EventSet {
        self.events.iter().find(|event| event.request == request).map(|event| event.attempts).unwrap_or_default()
    }

    /// Returns the deadline that `event` sets, or `NEVER` if it sets none.
    pub fn deadline(&self, event: usize) -> u64 {
        self.events[event].deadline.unwrap_or(NEVER)
    }

    pub fn checker(&self, limits: ModelLimits, Viewpoint { known, clock }: Viewpoint) -> ItemChecker<'_> {
        ItemChecker { item: self, limits, known, clock }
    }
}

impl<'i> ItemChecker<'i> {
    pub fn event(&self, index: usize) -> &'i ItemEvent {
        &self.item.events[index]
    }

    pub fn value(&self, write: usize) -> i64 {
        self.event(write).value.unwrap_or(0)
    }

    /// Returns the attempts of the same request as `event` that the replica may have.
    pub fn attempts(&self, event: usize) -> EventSet {
        self.event(event).attempts & self.known.may
    }

    pub fn is_first_attempt(&self, event: usize) -> bool {
        self.event(event).attempts.iter().next() == Some(event)
    }

    /// Returns whether `first` certainly has a lower hybrid logical clock timestamp than `second`,
    /// regardless of which attempt of each request takes effect.
    pub fn precedes(&self, first: usize, second: usize) -> bool {
        self.attempts(first).all(|first| self.attempts(second).all(|second| self.attempt_precedes(first, second)))
    }

    /// Returns whether the attempt `first` certainly has a lower timestamp than the attempt
    /// `second`.
    fn attempt_precedes(&self, first: usize, second: usize) -> bool {
        let later = self.event(second);
        later.unexpired.must.has(first) || self.latest_time(first) < later.at
    }

    /// Returns the latest time that any replica's hybrid logical clock may have shown at `event`.
    pub fn latest_time(&self, event: usize) -> u64 {
        self.event(event).at + self.limits.skew_ms + LOGICAL_MS
    }

    /// Returns the events that the replica has received and that have not expired.
    pub fn unexpired(&self, states: &WriteStates) -> EventBounds {
        let must = self.known.must.filter(|event| !self.attempts(event).intersects(states.may_be_expired));
        EventBounds { must, may: self.known.may - states.expired }
    }

    pub fn write_states(&self) -> WriteStates {
        let (writes, EventBounds { must: expired, may: may_be_expired }) = (self.writes(), self.expired());
        let removed = writes.filter(|write| self.must_be_removed(write));
        let at_risk = may_be_expired | writes.filter(|write| self.may_be_removed(write));
        // Find the attempts that the replica has certainly received, and can therefore recognize
        // when they are retried. A replica that has a removal also knows the attempts that it
        // removed. The exception is a removal limited to a client's earlier read
        // (`dayfly-observed`), which can name an attempt that has not arrived yet.
        let unobserved = (self.item.all() & self.known.must).filter(|event| self.event(event).spared.is_none());
        let received = self.known.must | removed.filter(|it| unobserved.any(|by| self.event(by).seen.must.has(it)));
        let mut write_states = WriteStates { may_be_expired, at_risk, ..WriteStates::default() };
        for write in writes.iter() {
            let (attempts, this) = (self.attempts(write), EventSet::of(write));
            let is_deduplicated = (received | expired).contains(attempts);
            if expired.contains(attempts) {
                write_states.expired |= this;
            } else if removed.contains(attempts)
                || (is_deduplicated
                    && (attempts & removed).any(|it| !self.event(it).may_be_redundant && !self.seems_reordered(it))
                    && !(attempts - removed).any(|it| self.may_have_replaced_newer(it)))
            {
                write_states.removed |= this;
            } else {
                write_states.possible |= this;
                if (attempts & at_risk).is_empty() {
                    write_states.intact |= this;
                    if self.known.must.contains(attempts) && attempts.all(|it| !self.event(it).may_be_redundant) {
                        write_states.required |= this;
                    }
                }
            }
        }
        write_states
    }

    /// Returns whether the request that overwrote `write` has another attempt that may be dated
    /// before it. Version 0.1.1 removes the value of such a late retry, so copies must stay.
    fn seems_reordered(&self, write: usize) -> bool {
        let is_dated_before = |other| self.attempts(write).all(|it| self.event(other).clock <= self.event(it).clock);
        let overwrites = (self.item.writes & self.known.may) - self.attempts(write);
        overwrites.any(|by| self.may_erase(by, write) && (self.attempts(by) - EventSet::of(by)).any(is_dated_before))
    }

    /// Returns whether `attempt` may have overwritten a value that an earlier attempt of the same
    /// request did not. It then takes the place of that value, and counts as a separate write.
    fn may_have_replaced_newer(&self, attempt: usize) -> bool {
        let (own, attempts) = (self.event(attempt), self.attempts(attempt));
        let others = self.item.all() - attempts;
        let is_settled = (own.seen.may & others).all(|it| self.attempts(it).len() == 1 && !self.item.ttls.has(it));
        (own.seen.may & others & self.item.writes).any(|write| self.may_erase(attempt, write))
            && (attempts - EventSet::of(attempt)).any(|other| {
                let other = self.event(other);
                let knew_the_same =
                    own.seen.must.contains(other.seen.may & others) && other.seen.must.contains(own.seen.may & others);
                own.at + SIMULTANEOUS_MS + self.limits.skew_ms >= other.at && !(is_settled && knew_the_same)
            })
    }

    /// Returns the guarantee that is violated if a read shows `write` although the model says that
    /// it must not be visible.
    pub fn rule_against(&self, write_states: &WriteStates, write: usize) -> Rule {
        if (write_states.expired & self.agreed_expired()).has(write) {
            Rule::ExpiryIsFinal
        } else if write_states.expired.has(write) {
            Rule::AbsentAfterDeadline
        } else if !write_states.removed.has(write) {
            Rule::ValueWasWritten
        } else if self.attempts(write).len() > 1 {
            Rule::RemovalCoversRetries
        } else {
            Rule::RemovalHolds
        }
    }

    /// Returns the rule that is violated if a required write is missing from a read.
    pub fn rule_for_loss(&self) -> Rule {
        if self.has_passed_deadline() { Rule::ExtensionKeepsValue } else { Rule::WriteSurvives }
    }

    pub fn has_passed_deadline(&self) -> bool {
        self.item.ttls.any(|ttl| self.item.deadline(ttl) <= self.clock + self.limits.skew_ms)
    }

    /// Returns the attempts of `write` and all writes that may have replaced it, directly or
    /// indirectly.
    pub fn with_successors(&self, write: usize) -> EventSet {
        let mut group = self.attempts(write);
        if is_counter(self.item.address.leaf) || self.item.address.leaf == DataType::IVar {
            return group;
        }
        loop {
            let others = (self.item.writes & self.known.may) - group;
            let successors = others.filter(|other| group.any(|write| self.may_erase(other, write)));
            if successors.is_empty() {
                return group;
            }
            successors.iter().for_each(|successor| group |= self.attempts(successor));
        }
    }

    /// Returns whether `event` may have removed or overwritten `write`. Normally it may if its
    /// replica may have seen `write`. But a write to a counter or `ivar` overwrites nothing, and a
    /// write to another `merges_entries` type overwrites only unexpired writes.
    pub fn may_erase(&self, event: usize, write: usize) -> bool {
        let (event, leaf) = (self.event(event), self.item.address.leaf);
        match event.value {
            Some(_) if is_counter(leaf) || leaf == DataType::IVar => false,
            Some(_) if leaf.merges_entries() => event.unexpired.may.has(write),
            _ => event.seen.may.has(write),
        }
    }

    pub fn may_be_removed(&self, write: usize) -> bool {
        (self.item.removals & self.known.may).any(|removal| self.event(removal).seen.may.has(write))
    }

    /// Returns whether a write to this item overwrites all writes that its replica has seen.
    pub fn overwrites(&self) -> bool {
        use DataType::{DwFlag, EwFlag, LwwRegister, MvRegister, RwSet};
        matches!(self.item.address.leaf, LwwRegister | MvRegister | EwFlag | DwFlag | RwSet)
    }

    fn must_be_removed(&self, write: usize) -> bool {
        let candidates = if self.overwrites() { self.item.writes | self.item.removals } else { self.item.removals };
        ((candidates & self.known.must) - self.attempts(write)).any(|removal| {
            self.event(removal).unexpired.must.has(write)
                && self.is_first_attempt(removal)
                && !self.may_miss_total(removal)
        })
    }

    /// Returns the increments that may be concurrent with this deletion of a counter.
    pub fn racing_increments(&self, removal: usize) -> EventSet {
        let unseen = (self.item.writes & self.known.may) - self.event(removal).seen.must;
        unseen.filter(|write| !self.event(write).seen.must.has(removal))
    }

    /// Returns whether an increment may stay in the counter permanently despite `removal`.
    /// If its writer increments again concurrently, the new running total still includes `write`,
    /// so a replica must subtract the deleted amount. That may never happen if `removal` was
    /// delivered too late (see "Folding" in the edge cases).
    fn may_miss_total(&self, removal: usize) -> bool {
        if !is_counter(self.item.address.leaf) {
            return false;
        }
        let event = self.event(removal);
        let is_late = event.delivered_at.min(self.clock).saturating_sub(event.synced_at) > self.limits.retention_ms / 2;
        is_late && !self.racing_increments(removal).is_empty()
    }

    /// Returns whether a counter's deletion is concurrent with an increment, and some replica has
    /// yet to subtract the deleted amount. The increment's running total includes that amount, so
    /// reads may still show it.
    pub fn has_open_deletion_race(&self) -> bool {
        is_counter(self.item.address.leaf)
            && (self.item.removals & self.known.may).any(|removal| {
                let deleted = self.event(removal).seen.may & self.item.writes;
                self.racing_increments(removal).any(|racing| {
                    !(self.item.settled & self.known.must).contains(EventSet::of(removal) | EventSet::of(racing))
                        && deleted.any(|write| write < racing && self.event(write).node == self.event(racing).node)
                })
            })
    }
}
