//! What must hold in every state. The checks use only the history of requests and the visible
//! values, and know nothing of generations.

use std::cell::OnceCell;
use std::ops::RangeInclusive;

use stateright::Property;

use super::bits::Bits;
use super::cluster::{Delta, History, Scenario, Step, WINDOW, Workload};
use super::item::{Dot, ItemType, NEVER, Time, Timeline};
use super::requests::{Operation, Ttl};

pub const VALUE_SURVIVES: &str = "an acknowledged value ends only through a later write, a deletion or a TTL";
pub const DELETION_ENDS_TTL: &str = "a value that follows a deletion does not inherit the TTL";
pub const VALUE_EXPIRES: &str = "a value that was written with a TTL expires by the latest deadline";
pub const RENEWAL_KEEPS_VALUE: &str = "an acknowledged renewal keeps the value that it saw";
pub const NOTHING_IS_RESTORED: &str = "neither expire, nor time, nor collection makes a value visible";
pub const LOGOUT_IS_FINAL: &str = "a deleted value does not return with an earlier attempt";
pub const RETRY_RESPECTS_LOGOUT: &str = "a retry does not undo an acknowledged deletion of its first attempt";
pub const A_VALUE_REMAINS: &str = "a register without deletions and TTLs keeps a value";
pub const COUNTER_RESETS: &str = "a counter resets if each caller who gets 1 calls expire";
pub const WINDOW_IS_EXACT: &str = "a counter with only ttl_if_none has no increment that is older than the TTL";
pub const RETRY_COUNTS_ONCE: &str = "at most one attempt is visible";

/// The longest TTL of any scenario.
const TTL_MAX: Time = 3;

pub fn all() -> Vec<Property<Scenario>> {
    vec![
        Property::always(VALUE_SURVIVES, |scenario, history| Check::new(scenario, history).values_survive(false)),
        Property::always(DELETION_ENDS_TTL, |scenario, history| Check::new(scenario, history).values_survive(true)),
        Property::always(VALUE_EXPIRES, |scenario, history| Check::new(scenario, history).values_expire()),
        Property::always(RENEWAL_KEEPS_VALUE, |scenario, history| Check::new(scenario, history).renewals_keep_values()),
        Property::always(NOTHING_IS_RESTORED, |scenario, history| Check::new(scenario, history).nothing_is_restored()),
        Property::always(LOGOUT_IS_FINAL, |scenario, history| Check::new(scenario, history).logout_is_final()),
        Property::always(COUNTER_RESETS, |scenario, history| Check::new(scenario, history).counter_resets()),
        Property::always(WINDOW_IS_EXACT, |scenario, history| Check::new(scenario, history).window_is_exact()),
        Property::always(RETRY_COUNTS_ONCE, |scenario, history| Check::new(scenario, history).retry_counts_once()),
    ]
}

/// The one property that the rules do not have.
pub fn retry_respects_logout() -> Property<Scenario> {
    Property::always(RETRY_RESPECTS_LOGOUT, |scenario, history| Check::new(scenario, history).retries_respect_logouts())
}

/// Holds only for a workload of plain writes.
pub fn a_value_remains() -> Property<Scenario> {
    Property::always(A_VALUE_REMAINS, |scenario, history: &History| {
        history.deltas.is_empty() || !Check::new(scenario, history).converged(history.now).is_empty()
    })
}

/// A write, with the index of its delta.
#[derive(Clone, Copy)]
struct WrittenValue {
    index: usize,
    dot: Dot,
}

struct Check<'a> {
    scenario: &'a Scenario,
    history: &'a History,
    converged: OnceCell<Timeline>,
}

impl<'a> Check<'a> {
    fn new(scenario: &'a Scenario, history: &'a History) -> Self {
        Self { scenario, history, converged: OnceCell::new() }
    }

    fn visible(&self, deltas: Bits, time: Time) -> Bits {
        self.scenario.item(self.history, deltas, time).visible()
    }

    fn converged(&self, time: Time) -> Bits {
        self.converged.get_or_init(|| self.scenario.item(self.history, self.history.all(), time).timeline()).at(time)
    }

    /// Iterates over all sets of deltas that a replica can have, and that have the latest one. The
    /// others were checked in an earlier state.
    fn views(&self) -> impl Iterator<Item = Bits> {
        let latest = Bits::from_iter(self.history.all().iter().last());
        (self.history.all() - latest).subsets().map(move |others| others | latest)
    }

    fn future(&self) -> RangeInclusive<Time> {
        self.history.now..=self.history.now + TTL_MAX
    }

    fn deltas(&self) -> impl Iterator<Item = (usize, &Delta)> {
        self.history.deltas.iter().enumerate()
    }

    fn writes(&self) -> impl Iterator<Item = WrittenValue> {
        self.deltas().filter_map(|(index, it)| Some(WrittenValue { index, dot: it.value? }))
    }

    fn is_acknowledged(&self, index: usize) -> bool {
        !self.history.unacknowledged.has(index)
    }

    /// Returns whether a deletion or another write has followed `value`.
    fn is_replaced(&self, value: WrittenValue) -> bool {
        self.deltas().any(|(index, it)| match it.operation {
            _ if it.step == Step::Retry(value.index) => true,
            Some(Operation::Delete) => it.past.has(value.index),
            Some(Operation::Write(_)) => self.scenario.item_type == ItemType::Register && index > value.index,
            Some(Operation::Expire(_)) | None => false,
        })
    }

    fn values_survive(&self, deletion_ends_ttl: bool) -> bool {
        let required = self.writes().filter(|it| self.is_acknowledged(it.index) && !self.is_replaced(*it));
        required.into_iter().all(|value| {
            let write = &self.history.deltas[value.index];
            let ttls = self.deltas().filter(|(_, ttl)| !(deletion_ends_ttl && self.has_ended_before(ttl, write)));
            // A retry that found no value owes nothing to the TTL of its earlier attempt.
            let ttls = ttls.filter(|(index, _)| write.step != Step::Retry(*index) || !write.saw.is_empty());
            let deadlines = ttls
                .filter_map(|(_, it)| it.new_deadline)
                .filter(|at| at.saturating_add(self.scenario.skew()) > write.at);
            let until = deadlines.min().unwrap_or(NEVER);
            self.future().filter(|time| *time < until).all(|time| self.converged(time).has(value.dot))
        })
    }

    /// Returns whether `write` created the item again, after all that `ttl` was set on was deleted.
    fn has_ended_before(&self, ttl: &Delta, write: &Delta) -> bool {
        let known = (write.received - self.history.unacknowledged).iter().map(|index| &self.history.deltas[index]);
        let deletions = known.filter(|it| it.operation == Some(Operation::Delete));
        let deleted = deletions.fold(Bits::default(), |all, it| all | it.removed);
        write.saw.is_empty() && deleted.contains(ttl.saw | ttl.value.into_iter().collect())
    }

    fn values_expire(&self) -> bool {
        let Some(latest) = self.deltas().filter_map(|(_, it)| it.new_deadline).max() else { return true };
        let has_ttl = |it: &WrittenValue| self.history.deltas[it.index].operation.is_some_and(|it| it.ttl().is_some());
        let expiring: Bits = self.writes().filter(has_ttl).map(|it| it.dot).collect();
        latest == NEVER || self.views().all(|view| (self.visible(view, latest) & expiring).is_empty())
    }

    fn renewals_keep_values(&self) -> bool {
        self.deltas().filter(|(index, _)| self.is_acknowledged(*index)).all(|(index, renewal)| {
            let Some(own) = renewal.new_deadline.filter(|_| is_unconditional(renewal)) else { return true };
            // A `ttl_if_none` counts as a later TTL only after a TTL was removed.
            let was_removed = self.deltas().any(|(other, it)| other >= index && it.new_deadline == Some(NEVER));
            let later = self.deltas().filter(|(other, it)| *other > index && (is_unconditional(it) || was_removed));
            let until = later.filter_map(|(_, it)| it.new_deadline).fold(own, Time::min);
            let kept = (renewal.saw & renewal.current) | renewal.value.into_iter().collect();
            let kept: Bits =
                self.writes().filter(|it| kept.has(it.dot) && !self.is_replaced(*it)).map(|it| it.dot).collect();
            self.future().filter(|time| *time < until).all(|time| self.converged(time).contains(kept))
        })
    }

    fn nothing_is_restored(&self) -> bool {
        let adds_nothing = self
            .deltas()
            .last()
            .filter(|(_, it)| it.value.is_none())
            .is_none_or(|(index, it)| it.saw.contains(self.visible(it.received | Bits::of(index), it.at)));
        adds_nothing && self.future().all(|time| self.converged(time).contains(self.converged(time + 1)))
    }

    fn logout_is_final(&self) -> bool {
        let mut deletions = self.deltas().filter(|(_, it)| it.operation == Some(Operation::Delete));
        deletions.all(|(_, deletion)| {
            let seen = self.writes().filter(|it| deletion.saw.has(it.dot));
            let attempts = seen.flat_map(|it| [Some(it.dot), self.earlier_attempt(&self.history.deltas[it.index])]);
            (attempts.flatten().collect::<Bits>() & self.converged(self.history.now)).is_empty()
        })
    }

    /// A deletion that the retry's replica has received was confirmed before the retry began.
    fn retries_respect_logouts(&self) -> bool {
        self.deltas().all(|(_, retry)| {
            let (Some(first), Some(value)) = (self.earlier_attempt(retry), retry.value) else { return true };
            let mut received = retry.received.iter().map(|index| &self.history.deltas[index]);
            let is_deleted = received.any(|it| it.operation == Some(Operation::Delete) && it.saw.has(first));
            !is_deleted || !self.converged(self.history.now).has(value)
        })
    }

    fn earlier_attempt(&self, retry: &Delta) -> Option<Dot> {
        if let Step::Retry(first) = retry.step { self.history.deltas[first].value } else { None }
    }

    fn counter_resets(&self) -> bool {
        self.scenario.workload != Workload::ExpireAfterFirstIncrement
            || !self.scenario.is_settled(self.history)
            || self.converged(self.history.now + self.scenario.skew() + WINDOW).is_empty()
    }

    fn window_is_exact(&self) -> bool {
        let mut ends = Vec::new();
        for (_, delta) in self.deltas() {
            match (delta.operation, delta.value) {
                (Some(Operation::Write(Some(Ttl::IfNone(ttl)))), Some(dot)) => ends.push((dot, delta.at + ttl)),
                (Some(Operation::Delete) | None, _) => {}
                (Some(_), _) => return true,
            }
        }
        let mut timelines = self.views().map(|view| self.scenario.item(self.history, view, 0).timeline());
        timelines.all(|timeline| ends.iter().all(|(dot, end)| !timeline.at(*end).has(*dot)))
    }

    fn retry_counts_once(&self) -> bool {
        self.deltas().filter(|(_, it)| matches!(it.step, Step::Retry(_))).all(|(_, retry)| {
            let attempts: Bits = self.earlier_attempt(retry).into_iter().chain(retry.value).collect();
            self.views().all(|view| (self.visible(view, self.history.now) & attempts).len() <= 1)
        })
    }
}

fn is_unconditional(delta: &Delta) -> bool {
    matches!(delta.operation.and_then(Operation::ttl), Some(Ttl::In(_) | Ttl::Never))
}
