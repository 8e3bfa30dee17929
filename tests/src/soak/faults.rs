//! Fault injection for the soak test. Each kind of fault is implemented in `faults/`. This module
//! lists the kinds, picks them at random from the seed, injects them and heals them.

mod alarm;
mod clock;
mod combiner;
mod crash;
mod disconnect;
mod disk;
mod freeze;
mod full_restart;
mod function;
mod kill;
mod leave;
mod old_state;
mod outage;
mod spin;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::finding::FindingKind as Found;
use super::fleet::Fleet;
use super::settings::SoakSettings;
use super::write::SoakHost;
use crate::node::NodeProcess;
use crate::rng::SimRng;

/// Every kind of fault that the soak test can inject.
static KINDS: [&SoakFaultKind; 25] = [
    &freeze::SHORT,
    &freeze::LONG,
    &freeze::EMBEDDED,
    &freeze::EMBEDDED_LONG,
    &combiner::KIND,
    &kill::KIND,
    &kill::EMBEDDED,
    &leave::KIND,
    &leave::EMBEDDED,
    &old_state::KIND,
    &clock::KIND,
    &disk::KIND,
    &disconnect::KIND,
    &function::KIND,
    &function::LAYER,
    &spin::EVICTION,
    &spin::FREEZE,
    &spin::KILL,
    &outage::KIND,
    &crash::KIND,
    &alarm::MEMORY,
    &alarm::DISK,
    &full_restart::NODES,
    &full_restart::UP,
    &full_restart::CRASH,
];

/// How long a failed start is retried, since the broker may be down. `START_PAUSE` is the retry
/// delay.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const START_PAUSE: Duration = Duration::from_secs(1);

/// The part of the system that a fault affects. Faults within a group are injected sequentially,
/// and the groups run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultGroup {
    /// The main cluster's replicas and their clients.
    Replicas,
    /// The RabbitMQ broker.
    Broker,
    /// A separate cluster that tests recovery from data directories alone.
    Recovery,
}

impl FaultGroup {
    /// All fault groups.
    pub const ALL: [Self; 3] = [Self::Replicas, Self::Broker, Self::Recovery];

    /// Returns the group's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::Broker => "broker",
            Self::Recovery => "folders",
        }
    }
}

/// A kind of fault, with its weight and the function that injects it.
pub struct SoakFaultKind {
    /// The name used in reports and by `--only`.
    pub name: &'static str,
    /// The part of the system that the fault affects.
    pub group: FaultGroup,
    /// The relative frequency of this fault. The scheduler repeats a shuffled list of all faults,
    /// in which this one appears `weight` times.
    pub weight: usize,
    /// Whether the fault lasts too long for the short soak test.
    pub is_long: bool,
    /// Injects the fault and returns a description, or `None` if the fault is not possible right
    /// now.
    inject: fn(&mut FaultContext<'_>) -> Result<Option<String>>,
}

impl SoakFaultKind {
    /// Returns all kinds of faults that the soak test can inject.
    pub fn all() -> Vec<&'static Self> {
        KINDS.to_vec()
    }

    /// Looks up a kind of fault by name.
    ///
    /// # Errors
    /// Fails if the name is unknown. The error lists the valid names.
    pub fn named(name: &str) -> Result<&'static Self> {
        let found = KINDS.into_iter().find(|kind| kind.name == name);
        let names = || KINDS.map(|kind| kind.name).join(", ");
        found.map_or_else(|| bail!("{name:?} is not a kind of fault; the kinds are {}", names()), Ok)
    }
}

impl fmt::Debug for SoakFaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// A deferred action that heals a fault and returns a description of what it did.
type HealAction = Box<dyn FnOnce(&Fleet) -> Result<String> + Send>;

/// The context in which a fault is injected: the cluster, the RNG and the scheduled healing
/// actions.
struct FaultContext<'a> {
    fleet: &'a Fleet,
    rng: &'a mut SimRng,
    heal_actions: &'a mut Vec<(Instant, HealAction)>,
}

impl FaultContext<'_> {
    /// Returns a random duration between `low` and `high` milliseconds, inclusive.
    fn between(&mut self, (low, high): (u64, u64)) -> Duration {
        Duration::from_millis(low + self.rng.below(high - low + 1))
    }

    /// Schedules `heal` to run after a delay.
    fn later(&mut self, after: Duration, heal: impl FnOnce(&Fleet) -> Result<String> + Send + 'static) {
        self.heal_actions.push((Instant::now() + after, Box::new(heal)));
    }

    /// Picks one of `slots` at random.
    fn any_of(&mut self, slots: Range<usize>) -> usize {
        slots.start + self.rng.below(slots.len() as u64) as usize
    }

    /// Picks the slot of a random node of `host`. The node in slot 0 is never killed.
    fn killable_slot(&mut self, host: SoakHost) -> usize {
        let slots = self.fleet.slots(host);
        self.any_of(slots.start.max(1)..slots.end)
    }

    /// Removes and returns the node in `slot`. Returns `None` if there is none or it is frozen.
    fn take_awake(&self, slot: usize) -> Option<NodeProcess> {
        let mut guard = self.fleet.slot(slot);
        if guard.frozen.is_some() { None } else { guard.node.take() }
    }

    /// Schedules the start of a new node in the empty `slot`.
    fn start_later(&mut self, after: Duration, slot: usize) {
        self.later(after, move |fleet| {
            start(|| fleet.start_node(slot))?;
            Ok(format!("slot {slot} has a new node"))
        });
    }
}

/// Picks, injects and heals the faults of one group.
pub struct FaultScheduler {
    group: FaultGroup,
    rng: SimRng,
    kinds: Vec<&'static SoakFaultKind>,
    /// The shuffled faults that remain to be injected. When empty, it is refilled with `weight`
    /// copies of each kind.
    deck: Vec<&'static SoakFaultKind>,
    every: Duration,
    next: Instant,
    heal_actions: Vec<(Instant, HealAction)>,
    /// The number of faults injected, by kind.
    pub counts: BTreeMap<&'static str, u64>,
}

impl FaultScheduler {
    /// Creates the scheduler for the faults of `group`.
    pub fn new(group: FaultGroup, settings: &SoakSettings) -> Self {
        let every = match group {
            FaultGroup::Replicas => settings.fault_every,
            FaultGroup::Broker => settings.broker_every,
            FaultGroup::Recovery => settings.recovery_every,
        };
        Self {
            group,
            rng: SimRng::new(settings.seed, group.name()),
            kinds: settings.kinds.iter().copied().filter(|kind| kind.group == group).collect(),
            deck: Vec::new(),
            every,
            next: Instant::now() + every / 2,
            heal_actions: Vec::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Runs the healing actions that are due, and injects a new fault if it is time. May block for
    /// seconds.
    pub fn step(&mut self, fleet: &Fleet) {
        let now = Instant::now();
        self.heal(fleet, now);
        if now >= self.next && !self.kinds.is_empty() {
            self.inject_next(fleet);
            let every = self.every.as_millis() as u64;
            self.next = Instant::now() + Duration::from_millis(every / 2 + self.rng.below(every.max(1)));
        }
    }

    /// Heals all active faults immediately: thaws frozen replicas and replaces stopped ones.
    pub fn heal_all(&mut self, fleet: &Fleet) {
        if let Some(last) = self.heal_actions.iter().map(|(at, _)| *at).max() {
            self.heal(fleet, last);
        }
        if self.group == FaultGroup::Replicas {
            replace_exited(fleet);
        }
        self.next = Instant::now() + self.every / 2;
    }

    /// Injects the next fault from the shuffled list. A fault that is not possible right now moves
    /// to the end of the list, or is skipped if no other remains.
    fn inject_next(&mut self, fleet: &Fleet) {
        let kind = match self.deck.pop() {
            Some(kind) => kind,
            None => {
                self.deck = self.kinds.iter().flat_map(|kind| std::iter::repeat_n(*kind, kind.weight)).collect();
                self.rng.shuffle(&mut self.deck);
                self.deck.pop().expect("the list of kinds is not empty")
            }
        };
        let mut context = FaultContext { fleet, rng: &mut self.rng, heal_actions: &mut self.heal_actions };
        match (kind.inject)(&mut context) {
            Ok(Some(description)) => {
                fleet.log.record(format!("{}: {description}", kind.name));
                *self.counts.entry(kind.name).or_default() += 1;
            }
            Ok(None) if self.deck.is_empty() => {}
            Ok(None) => self.deck.insert(0, kind),
            Err(error) => fleet.log.record_finding(Found::Process, kind.name, format!("{error:#}")),
        }
    }

    /// Runs the healing actions that are scheduled at or before `until`.
    fn heal(&mut self, fleet: &Fleet, until: Instant) {
        let (due, later) = std::mem::take(&mut self.heal_actions).into_iter().partition(|(at, _)| *at <= until);
        self.heal_actions = later;
        for (_, heal) in due {
            match heal(fleet) {
                Ok(description) => fleet.log.record(description),
                Err(error) => fleet.log.record_finding(Found::Process, "healing a fault", format!("{error:#}")),
            }
        }
    }
}

/// Reports processes that exited unexpectedly, and starts a replacement for every missing replica.
fn replace_exited(fleet: &Fleet) {
    for slot in fleet.node_slots() {
        let mut guard = fleet.slot(slot);
        let ended = guard.node.as_mut().and_then(|node| node.exit_status().ok().flatten());
        let name = guard.node.as_ref().map_or("a node", |node| node.name()).to_owned();
        let is_empty = guard.node.is_none() || ended.is_some();
        drop(guard);
        if let Some(status) = ended {
            fleet.log.record_finding(Found::Process, &name, format!("exited unexpectedly: {status}"));
        }
        if is_empty && let Err(error) = start(|| fleet.start_node(slot)) {
            fleet.log.record_finding(Found::Process, &format!("node {slot}"), format!("{error:#}"));
        }
    }
    for slot in fleet.slots(SoakHost::Spin) {
        let mut guard = fleet.spin(slot);
        let ended = guard.application.as_mut().and_then(|application| application.exit_status().ok().flatten());
        let is_empty = guard.application.is_none() || ended.is_some();
        drop(guard);
        let about = format!("application {slot}");
        if let Some(status) = ended {
            fleet.log.record_finding(Found::Process, &about, format!("the Spin runtime exited unexpectedly: {status}"));
        }
        if is_empty && let Err(error) = start(|| fleet.start_application(slot)) {
            fleet.log.record_finding(Found::Process, &about, format!("{error:#}"));
        }
    }
}

/// Calls `start`, retrying on failure until `START_TIMEOUT` has passed.
fn start(start: impl Fn() -> Result<()>) -> Result<()> {
    let until = Instant::now() + START_TIMEOUT;
    loop {
        match start() {
            Err(_) if Instant::now() < until => thread::sleep(START_PAUSE),
            outcome => return outcome,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_names_are_unique_and_resolvable() {
        for kind in KINDS {
            assert_eq!(KINDS.iter().filter(|other| other.name == kind.name).count(), 1, "{kind:?}");
            assert_eq!(SoakFaultKind::named(kind.name).expect("the name is known").name, kind.name);
            assert!(kind.weight > 0, "{kind:?} is never drawn");
        }
        assert!(SoakFaultKind::named("good luck").is_err());
    }
}
