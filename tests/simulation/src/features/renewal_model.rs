//! Checks a key that receives `expire` and `ttl_if_none` ("Changing a TTL" in the guarantees).
//!
//! The key follows the same rules as any item (`generations`, `expiry`). In addition, a history
//! without concurrency must match a sequential store exactly.

use dayfly_core::cell::DataType;

use super::expiry::GRACE_MS;
use super::item::{ItemChecker, NEVER, WriteStates};
use super::key::is_counter;
use super::knowledge::EventSet;
use super::report::{Rule, Situation};

/// The writes that a read shows, and the deadline that it reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewalState {
    pub writes: EventSet,
    pub deadline: u64,
}

impl ItemChecker<'_> {
    /// Checks a read of a renewed key. Returns the situations that it has tested.
    pub fn check_renewed(&self, states: &WriteStates, read: RenewalState) -> Result<Vec<Situation>, Rule> {
        let (deleted, sequential) = (self.writes().filter(|it| self.must_be_deleted(it)), self.sequential_state());
        if !self.writes().contains(read.writes) {
            return Err(Rule::ValueWasWritten);
        } else if read.writes.intersects(deleted) {
            return Err(Rule::RemovalHolds);
        } else if let Some(write) = (read.writes & states.expired).iter().next() {
            return Err(self.rule_against(states, write));
        } else if self.overwrites() {
            let value = read.writes.only().map(|write| self.value(write));
            self.check(states, &value.into()).map_err(|(rule, _)| rule)?;
        } else if !read.writes.contains(states.required) {
            return Err(self.rule_for_loss());
        }
        if !read.writes.is_empty() && !self.allows_deadline(states, read.deadline) {
            return Err(Rule::ReportedDeadline);
        } else if sequential.is_some_and(|state| state != read) {
            return Err(Rule::SequentialTtls);
        }
        let follows_ttl = |deletion| self.event(deletion).seen.must.intersects(self.item.ttls);
        let is_recreated = |write| (self.event(write).seen.must & self.item.removals).any(follows_ttl);
        let is_decided = || self.current_ttls(&self.fates(), self.shown(states)).len() == 1;
        let has_race = sequential.is_none() && (self.item.ttls & self.known.must).len() > 1;
        let tested = [
            (Situation::RenewedKeyDeleted, !deleted.is_empty()),
            (Situation::RenewedKeyExpired, !states.expired.is_empty()),
            (Situation::RenewedKeyRead, !states.required.is_empty()),
            (Situation::RecreatedAfterExpire, states.required.any(is_recreated)),
            (Situation::SequentialRenewals, sequential.is_some()),
            (Situation::ConcurrentRenewals, has_race && !read.writes.is_empty() && is_decided()),
        ];
        Ok(tested.into_iter().filter(|(_, is_tested)| *is_tested).map(|(situation, _)| situation).collect())
    }

    /// Returns the state of a sequential store, if each event has seen all earlier ones.
    fn sequential_state(&self) -> Option<RenewalState> {
        let (mut writes, mut ttl, mut earlier) = (EventSet::EMPTY, None, EventSet::EMPTY);
        let deadline_of = |ttl: Option<usize>| ttl.map_or(NEVER, |ttl| self.item.deadline(ttl));
        let is_ambiguous = |clock: u64| {
            (self.item.ttls & self.known.may).any(|it| clock.abs_diff(self.item.deadline(it)) < self.limits.skew_ms)
        };
        for index in self.known.may.iter() {
            let (event, this) = (self.event(index), EventSet::of(index));
            if deadline_of(ttl) <= event.clock {
                (writes, ttl) = (EventSet::EMPTY, None);
            }
            let is_late = ttl.is_some_and(|ttl| !self.is_delivered_for(index, ttl));
            if event.seen.must != earlier || is_ambiguous(event.clock) || is_late {
                return None;
            }
            if self.item.removals.has(index) {
                (writes, ttl) = (EventSet::EMPTY, None);
            } else if event.value.is_some() {
                writes = if self.item.address.leaf == DataType::LwwRegister { this } else { writes | this };
            }
            if event.deadline.is_some() && !writes.is_empty() && (deadline_of(ttl) == NEVER || !event.is_if_none) {
                ttl = Some(index);
            }
            earlier |= this;
        }
        if deadline_of(ttl) <= self.clock {
            (writes, ttl) = (EventSet::EMPTY, None);
        }
        let state = RenewalState { writes, deadline: deadline_of(ttl) };
        (self.known.must == earlier && !is_ambiguous(self.clock)).then_some(state)
    }

    /// Returns whether a deletion has removed `write`. That includes a value which had just
    /// expired, so that a late renewal cannot undo a logout.
    fn must_be_deleted(&self, write: usize) -> bool {
        (self.item.removals & self.known.must).any(|deletion| {
            let event = self.event(deletion);
            let delivered_at = event.delivered_at.min(self.clock) + self.limits.skew_ms;
            let is_late = delivered_at > event.synced_at + GRACE_MS;
            let has_amount = |total| is_late || (total > write && self.event(total).node == self.event(write).node);
            let is_in_total = is_counter(self.item.address.leaf) && self.racing_increments(deletion).any(has_amount);
            // An expired value may have been collected instead of deleted, which sends no message.
            let is_stored = |ttl| event.at + self.limits.skew_ms < self.item.deadline(ttl).saturating_add(GRACE_MS);
            event.seen.must.has(write) && !is_in_total && (self.item.ttls & self.known.may).all(is_stored)
        })
    }
}
