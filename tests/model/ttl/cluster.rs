//! Three replicas, and the steps that they can take.
//!
//! Joins commute, so only the set of deltas that a replica has before a step matters. Each action
//! chooses that set, instead of delivering one delta at a time.

use stateright::{Model, Property};

use super::bits::Bits;
use super::item::{Dot, Entry, Item, ItemType, PlantedFault, Time};
use super::properties;
use super::requests::{Change, Operation, Ttl};

const REPLICAS: usize = 3;
/// The TTL of [`Workload::ExpireAfterFirstIncrement`].
pub const WINDOW: Time = 2;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Any of these operations, at replicas that receive a delta at any time or never.
    Any(&'static [Operation]),
    /// Increments, and an `expire` by each caller who gets 1. The replicas are connected: they
    /// exchange all deltas within one tick. The first replica's clock is one tick ahead.
    ExpireAfterFirstIncrement,
}

#[derive(Clone, Copy)]
pub struct Scenario {
    pub item_type: ItemType,
    pub workload: Workload,
    /// The most requests in a history, including retries.
    pub requests: usize,
    pub retries: usize,
    /// The time of the latest steps. The properties look further ahead.
    pub last_tick: Time,
    pub fault: Option<PlantedFault>,
    /// If set, this is the only property that is checked.
    pub property: Option<fn() -> Property<Self>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Request(Operation),
    /// A second attempt of the request with this index.
    Retry(usize),
    Capture,
    Collect,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Tick,
    /// A replica takes a step after it has `received` the deltas with these indexes.
    Take {
        step: Step,
        replica: usize,
        received: Bits,
    },
}

/// The effect of a step, and what the properties need to know about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Delta {
    pub step: Step,
    pub operation: Option<Operation>,
    pub added: Bits,
    pub removed: Bits,
    pub value: Option<Dot>,
    pub new_deadline: Option<Time>,
    /// The time on the replica's clock.
    pub at: Time,
    pub received: Bits,
    /// The earlier deltas that this one depends on, directly or not.
    pub past: Bits,
    /// The values that were visible at the replica.
    pub saw: Bits,
    /// The values that were visible with all earlier deltas.
    pub current: Bits,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct History {
    pub now: Time,
    pub entries: Vec<Entry>,
    pub deltas: Vec<Delta>,
    pub received: [Bits; REPLICAS],
    /// The deltas that the broker had not confirmed, since a retry or a collection lacked them.
    pub unacknowledged: Bits,
    /// The increments whose callers have yet to call `expire`.
    pub owe_expire: Bits,
}

impl History {
    pub fn all(&self) -> Bits {
        Bits::below(self.deltas.len())
    }

    fn count(&self, is_counted: impl Fn(Step) -> bool) -> usize {
        self.deltas.iter().filter(|it| is_counted(it.step)).count()
    }
}

impl Scenario {
    /// Returns the item at a replica that has these deltas.
    pub fn item<'h>(&self, history: &'h History, deltas: Bits, now: Time) -> Item<'h> {
        let (mut added, mut removed) = (Bits::default(), Bits::default());
        for delta in deltas.iter().map(|index| &history.deltas[index]) {
            (added, removed) = (added | delta.added, removed | delta.removed);
        }
        let Self { item_type, fault, .. } = *self;
        Item { item_type, fault, entries: &history.entries, seen: added | removed, live: added - removed, now }
    }

    pub fn skew(&self) -> Time {
        Time::from(self.workload == Workload::ExpireAfterFirstIncrement)
    }

    /// Returns whether no caller and no replica with all deltas has anything left to do.
    pub fn is_settled(&self, history: &History) -> bool {
        let has_capture = |ahead| !self.item(history, history.all(), history.now + ahead).capture().added.is_empty();
        history.owe_expire.is_empty() && !(0..=self.skew()).any(has_capture)
    }

    fn steps(&self, history: &History, received: Bits) -> Vec<Step> {
        let mut steps = Vec::new();
        let missing = history.all() - received;
        if history.count(|it| it == Step::Capture) < 2 {
            steps.push(Step::Capture);
        }
        let may_miss = if self.skew() == 0 { 1 } else { 0 };
        if history.count(|it| it == Step::Collect) == 0 && missing.len() <= may_miss {
            steps.push(Step::Collect);
        }
        if history.count(|it| matches!(it, Step::Request(_) | Step::Retry(_))) == self.requests {
            return steps;
        }
        if history.count(|it| matches!(it, Step::Retry(_))) < self.retries {
            steps.extend(missing.iter().filter(|it| history.deltas[*it].operation.is_some()).map(Step::Retry));
        }
        match self.workload {
            Workload::Any(operations) => steps.extend(operations.iter().copied().map(Step::Request)),
            Workload::ExpireAfterFirstIncrement => {
                steps.push(Step::Request(Operation::Write(None)));
                // The caller's session token makes the replica wait for its increment.
                if !(history.owe_expire & received).is_empty() {
                    steps.push(Step::Request(Operation::Expire(Ttl::In(WINDOW))));
                }
            }
        }
        steps
    }

    fn tick(&self, history: &History) -> Option<History> {
        let mut next = History { now: history.now + 1, ..history.clone() };
        if self.workload == Workload::ExpireAfterFirstIncrement {
            self.is_settled(history).then_some(())?;
            next.received = [history.all(); REPLICAS];
        }
        Some(next)
    }

    fn take(&self, history: &History, step: Step, replica: usize, received: Bits) -> Option<History> {
        let at = history.now + if replica == 0 { self.skew() } else { 0 };
        let item = self.item(history, received, at);
        let operation = match step {
            Step::Request(operation) => Some(operation),
            Step::Retry(first) => history.deltas[first].operation,
            Step::Capture | Step::Collect => None,
        };
        let mut change = match operation {
            Some(operation) => item.apply(operation),
            None if step == Step::Capture => item.capture(),
            None => Item { now: at.checked_sub(self.skew())?, ..item }.collect(),
        };
        let ends_debt = self.skew() > 0 && matches!(operation, Some(Operation::Expire(_)));
        if change.added.is_empty() && change.removed.is_empty() && !ends_debt {
            return None;
        }
        let value = matches!(operation, Some(Operation::Write(_))).then_some(history.entries.len());
        let mut next = history.clone();
        match step {
            Step::Retry(first) => {
                let earlier_values = history.deltas[first].value.into_iter().collect();
                change.added.push(Entry::Retry { earlier_values, own_values: value.into_iter().collect() });
                next.unacknowledged = next.unacknowledged | Bits::of(first);
            }
            Step::Collect => next.unacknowledged = next.unacknowledged | (history.all() - received),
            Step::Request(_) | Step::Capture => {}
        }
        if self.workload == Workload::ExpireAfterFirstIncrement {
            note_caller(&mut next, step, &item, received);
        }
        let Change { added, removed, new_deadline } = change;
        if added.is_empty() && removed.is_empty() {
            return Some(next);
        }
        next.entries.extend(added);
        // Any further replica could capture or collect, so these steps do not limit later requests.
        if operation.is_some() {
            next.received[replica] = received | Bits::of(history.deltas.len());
            next.received[usize::from(self.skew())..].sort();
        }
        next.deltas.push(Delta {
            step,
            operation,
            added: Bits::below(next.entries.len()) - Bits::below(history.entries.len()),
            removed,
            value,
            new_deadline,
            at,
            received,
            past: received.iter().fold(received, |past, it| past | history.deltas[it].past),
            saw: item.visible(),
            current: self.item(history, history.all(), at).visible(),
        });
        Some(next)
    }
}

/// Records that a caller has got 1, or has called `expire`.
fn note_caller(history: &mut History, step: Step, item: &Item<'_>, received: Bits) {
    history.owe_expire = match step {
        Step::Request(Operation::Write(_)) if item.visible().is_empty() => {
            history.owe_expire | Bits::of(history.deltas.len())
        }
        Step::Request(Operation::Expire(_)) => {
            history.owe_expire - (history.owe_expire & received).iter().take(1).collect()
        }
        _ => history.owe_expire,
    };
}

impl Model for Scenario {
    type State = History;
    type Action = Action;

    fn init_states(&self) -> Vec<History> {
        vec![History::default()]
    }

    fn actions(&self, history: &History, actions: &mut Vec<Action>) {
        if history.now < self.last_tick && !history.deltas.is_empty() {
            actions.push(Action::Tick);
        }
        let first_alike = usize::from(self.skew());
        for (replica, known) in history.received.iter().enumerate() {
            // Replicas with the same clock and the same deltas are interchangeable.
            if history.received[first_alike.min(replica)..replica].contains(known) {
                continue;
            }
            for received in (history.all() - *known).subsets().map(|more| *known | more) {
                actions.extend(self.steps(history, received).into_iter().map(|step| Action::Take {
                    step,
                    replica,
                    received,
                }));
            }
        }
    }

    fn next_state(&self, history: &History, action: Action) -> Option<History> {
        match action {
            Action::Tick => self.tick(history),
            Action::Take { step, replica, received } => self.take(history, step, replica, received),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.property.map_or_else(properties::all, |property| vec![property()])
    }
}
