//! Models the "Types" section of the guarantees: checks that a value can result from the writes
//! that must or may be visible.

use std::ops::RangeInclusive;

use dayfly_core::cell::DataType;
use serde_json::Value;

use super::item::{ItemChecker, OFF, ON, WriteStates};
use super::key::is_counter;
use super::knowledge::EventSet;
use super::report::Rule;

/// Each increment of a counter is a distinct power of this base, so each digit of the counter's
/// value shows how many times one increment was counted.
pub const RADIX: i64 = 4;

/// A violated rule and, if known, the index of the write that reveals the violation.
pub type Mismatch = (Rule, Option<usize>);

impl ItemChecker<'_> {
    /// Checks a value that was read for the item. `value` is `null` if the item is absent.
    pub fn check(&self, states: &WriteStates, value: &Value) -> Result<(), Mismatch> {
        use DataType::*;
        let (leaf, all) = (self.item.address.leaf, self.item.writes);
        let malformed = (Rule::ValueWasWritten, None);
        let with = |wanted: i64| all.filter(|write| self.value(write) == wanted);
        let number = || value.as_i64().ok_or(malformed);
        // Returns the writes with the given value, or an error if none of them may be visible.
        let shown = |wanted: i64| self.check_possible(states, with(wanted)).map(|()| with(wanted));
        // Find the writes that are compatible with the value read. For example, a max register that
        // reads 5 is compatible with a write of 3, but not of 7. A required write that is not
        // compatible was lost, unless a later write replaced it.
        let compatible = match leaf {
            RwSet | TwoPSet if value.is_null() && !(with(OFF) & states.possible).is_empty() => all,
            GCounter | PnCounter | LexCounter | BCounter => return self.check_counter(states, value),
            _ if value.is_null() => EventSet::default(),
            GSet | OrSet | RwSet | TwoPSet => shown(ON)?,
            EwFlag | DwFlag => {
                let is_enabled = value.as_bool().ok_or(malformed)?;
                let writes = shown(if is_enabled { ON } else { OFF })?;
                if is_enabled == (leaf == EwFlag) { all } else { writes }
            }
            LwwRegister | IVar | MaxRegister | MinRegister => {
                let winner = (shown(number()?)? & states.possible).iter().next().ok_or(malformed)?;
                all.filter(|write| match leaf {
                    LwwRegister => !self.precedes(winner, write),
                    IVar => !self.precedes(write, winner),
                    MaxRegister => self.value(write) <= self.value(winner),
                    _ => self.value(write) >= self.value(winner),
                })
            }
            MvRegister => {
                let mut writes = EventSet::default();
                for element in value.as_array().ok_or(malformed)? {
                    writes |= shown(element.as_i64().ok_or(malformed)?)?;
                }
                writes
            }
            other => unreachable!("{other:?} is not the type of an item"),
        };
        let lost = (states.required - compatible).iter().find(|write| {
            let group = self.with_successors(*write);
            (group & states.possible & compatible).is_empty() && (group & states.at_risk).is_empty()
        });
        lost.map_or(Ok(()), |write| Err((self.rule_for_loss(), Some(write))))
    }

    fn check_possible(&self, states: &WriteStates, writes: EventSet) -> Result<(), Mismatch> {
        if !(writes & states.possible).is_empty() {
            return Ok(());
        }
        let latest = (writes & self.known.may).iter().max_by_key(|write| self.attempts(*write).len());
        Err((latest.map_or(Rule::ValueWasWritten, |write| self.rule_against(states, write)), latest))
    }

    /// Returns the writes that the replica may have, with each retried write represented by only
    /// one of its attempts.
    fn distinct_writes(&self) -> EventSet {
        (self.item.writes & self.known.may).filter(|write| self.attempts(write).iter().next() == Some(write))
    }

    /// Returns how many times the counter's value may include the increment `write`.
    fn multiplicity(&self, states: &WriteStates, write: usize) -> RangeInclusive<i64> {
        let attempts = self.attempts(write);
        let most = if self.known.must.contains(attempts) { 1 } else { attempts.len() as i64 };
        i64::from(states.required.has(write))..=if states.possible.has(write) { most } else { 0 }
    }

    /// Returns the range of values that the counter may have.
    pub fn sum_range(&self, states: &WriteStates) -> RangeInclusive<i64> {
        let (mut low, mut high) = (0, 0);
        for write in self.distinct_writes().iter() {
            let times = self.multiplicity(states, write);
            let ends = [times.start(), times.end()].map(|times| times * self.value(write));
            low += ends[0].min(ends[1]);
            high += ends[0].max(ends[1]);
        }
        low..=high
    }

    fn check_counter(&self, states: &WriteStates, value: &Value) -> Result<(), Mismatch> {
        if self.has_open_deletion_race() {
            return Ok(());
        }
        let sum = if value.is_null() { 0 } else { value.as_i64().ok_or((Rule::ValueWasWritten, None))? };
        if self.item.address.leaf != DataType::BCounter {
            self.check_amounts(states, sum)?;
        } else if value.is_null() && !states.required.is_empty() {
            return Err((self.rule_for_loss(), states.required.iter().next()));
        } else if !states.possible.is_empty() {
            // The test writes small, repeating amounts to a bounded counter, so that the counter
            // runs out. The value therefore does not reveal which writes it includes, and only its
            // range is checked. A negative balance reads as 0.
            let range = self.sum_range(states);
            if sum < *range.start() || sum > *range.end().max(&0) {
                return Err((self.likely_rule(states), None));
            }
        }
        if value == 0 && states.possible.is_empty() {
            return if self.may_be_cancelled(value) { Ok(()) } else { Err((Rule::EmptyCounterIsAbsent, None)) };
        }
        if value.is_null() { Ok(()) } else { self.check_possible(states, self.item.writes) }
    }

    /// Returns whether `value` is a counter reading of 0 that a retry can explain. If the only
    /// remaining entries are duplicate attempts that were undone, the counter reads 0 instead of
    /// being absent. This is a documented limit of retries.
    pub fn may_be_cancelled(&self, value: &Value) -> bool {
        is_counter(self.item.address.leaf) && value == 0 && self.item.writes.any(|write| self.attempts(write).len() > 1)
    }

    /// Guesses the violated rule for a wrong counter value that cannot be traced to one write.
    fn likely_rule(&self, states: &WriteStates) -> Rule {
        if !states.expired.is_empty() {
            Rule::AbsentAfterDeadline
        } else if self.has_passed_deadline() {
            Rule::ExtensionKeepsValue
        } else if let Some(write) = states.removed.iter().max_by_key(|write| self.attempts(*write).len()) {
            self.rule_against(states, write)
        } else if self.distinct_writes() != self.item.writes {
            Rule::CountsOnce
        } else {
            Rule::WriteSurvives
        }
    }

    /// Decomposes `sum` into its increments, smallest first, and checks how many times each was
    /// counted. The decomposition is unique because a write has fewer than `RADIX` attempts.
    fn check_amounts(&self, states: &WriteStates, mut sum: i64) -> Result<(), Mismatch> {
        let mut writes: Vec<usize> = self.distinct_writes().iter().collect();
        writes.sort_by_key(|write| self.value(*write).abs());
        for write in writes {
            let (amount, allowed) = (self.value(write), self.multiplicity(states, write));
            if sum % amount != 0 {
                break;
            }
            let times = (sum / amount).rem_euclid(RADIX);
            sum -= times * amount;
            if times < *allowed.start() {
                return Err((self.rule_for_loss(), Some(write)));
            } else if times > *allowed.end() {
                let rule = if states.possible.has(write) { Rule::CountsOnce } else { self.rule_against(states, write) };
                return Err((rule, Some(write)));
            }
        }
        if sum == 0 { Ok(()) } else { Err((Rule::ValueWasWritten, None)) }
    }

    /// Returns whether the model allows a key that exists to report this deadline.
    pub fn allows_deadline(&self, states: &WriteStates, deadline: u64) -> bool {
        // A key can exist without any visible write only as a counter that reads 0. Accept any
        // deadline in that case.
        self.has_open_deletion_race()
            || states.possible.is_empty()
            || self.current_ttls(&self.fates(), self.shown(states)).any(|ttl| self.item.deadline(ttl) == deadline)
    }

    /// Returns whether `value` proves that `write` is not visible.
    pub fn is_absent(&self, states: &WriteStates, write: usize, value: &Value) -> bool {
        let assumed = WriteStates { required: self.attempts(write), at_risk: EventSet::EMPTY, ..*states };
        states.expired.has(write) || self.check(&assumed, value).is_err()
    }
}
