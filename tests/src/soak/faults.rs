//! Fault injection for the soak test. Each kind of fault is implemented in `faults/`. This module
//! lists the kinds, picks them at random from the seed, injects them and heals them.

mod alarm;
mod clock;
mod combiner;
mod crash;
mod disk;
mod folders;
mod freeze;
mod function;
mod hurry;
mod kill;
mod leave;
mod old_state;
mod outage;
mod spin;

use std::collections::BTreeMap;
use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

use super::finding::Kind as Found;
use super::fleet::Fleet;
use super::settings::Settings;
use crate::chance::Chance;
use crate::node::Node;

/// Every kind of fault that the soak test can inject.
static KINDS: [&Kind; 20] = [
    &freeze::SHORT,
    &freeze::LONG,
    &combiner::KIND,
    &kill::KIND,
    &leave::KIND,
    &old_state::KIND,
    &clock::KIND,
    &disk::KIND,
    &hurry::KIND,
    &function::KIND,
    &spin::EVICTION,
    &spin::FREEZE,
    &spin::KILL,
    &outage::KIND,
    &crash::KIND,
    &alarm::MEMORY,
    &alarm::DISK,
    &folders::NODES,
    &folders::UP,
    &folders::CRASH,
];

/// How long a failed start is retried, since the broker may be down. `START_PAUSE` is the retry
/// delay.
const START_PATIENCE: Duration = Duration::from_secs(60);
const START_PAUSE: Duration = Duration::from_secs(1);

/// The part of the system that a fault affects. Faults within a group are injected sequentially,
/// and the groups run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    /// The main cluster's replicas and their clients.
    Replicas,
    /// The RabbitMQ broker.
    Broker,
    /// The second cluster, which can recover only from its data directories.
    Folders,
}

impl Whom {
    /// All fault groups.
    pub const ALL: [Self; 3] = [Self::Replicas, Self::Broker, Self::Folders];

    /// Returns the group's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::Broker => "broker",
            Self::Folders => "folders",
        }
    }
}

/// A kind of fault, with its weight and the function that injects it.
pub struct Kind {
    /// The name used in reports and by `--only`.
    pub name: &'static str,
    /// The part of the system that the fault affects.
    pub whom: Whom,
    /// The number of times that the fault is injected per cycle through all kinds.
    pub times: usize,
    /// Whether the fault lasts too long for the short soak test.
    pub is_long: bool,
    /// Injects the fault and returns a description, or `None` if the fault is not possible right
    /// now.
    strike: fn(&mut Scene<'_>) -> Result<Option<String>>,
}

impl Kind {
    /// Returns all kinds of faults.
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

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// A deferred action that heals a fault and returns a description of what it did.
type Remedy = Box<dyn FnOnce(&Fleet) -> Result<String> + Send>;

/// The context in which a fault is injected: the cluster, the RNG and the scheduled healing
/// actions.
struct Scene<'a> {
    fleet: &'a Fleet,
    chance: &'a mut Chance,
    remedies: &'a mut Vec<(Instant, Remedy)>,
}

impl Scene<'_> {
    /// Returns a random duration between `low` and `high` milliseconds, inclusive.
    fn between(&mut self, (low, high): (u64, u64)) -> Duration {
        Duration::from_millis(low + self.chance.below(high - low + 1))
    }

    /// Schedules `heal` to run after a delay.
    fn later(&mut self, after: Duration, remedy: impl FnOnce(&Fleet) -> Result<String> + Send + 'static) {
        self.remedies.push((Instant::now() + after, Box::new(remedy)));
    }

    /// Picks a random native replica slot other than the first, whose replica is never killed.
    fn mortal(&mut self) -> usize {
        let (natives, _) = self.fleet.sizes();
        1 + self.chance.below(natives as u64 - 1) as usize
    }

    /// Removes and returns the node in `slot`, or `None` if the slot is empty or the node is
    /// frozen.
    fn take_awake(&self, slot: usize) -> Option<Node> {
        let mut place = self.fleet.native(slot);
        if place.frozen.is_some() { None } else { place.node.take() }
    }

    /// Schedules the start of a new native replica in the empty `slot`.
    fn start_later(&mut self, after: Duration, slot: usize) {
        self.later(after, move |fleet| {
            start(|| fleet.start_native(slot))?;
            Ok(format!("slot {slot} has a new node"))
        });
    }
}

/// Picks, injects and heals the faults of one group.
pub struct Faults {
    whom: Whom,
    chance: Chance,
    kinds: Vec<&'static Kind>,
    /// The shuffled faults that remain in the current cycle.
    deck: Vec<&'static Kind>,
    every: Duration,
    next: Instant,
    remedies: Vec<(Instant, Remedy)>,
    /// The number of faults injected, by kind.
    pub tally: BTreeMap<&'static str, u64>,
}

impl Faults {
    /// Creates the scheduler for the faults of `group`.
    pub fn new(whom: Whom, settings: &Settings) -> Self {
        let every = match whom {
            Whom::Replicas => settings.fault_every,
            Whom::Broker => settings.broker_every,
            Whom::Folders => settings.folders_every,
        };
        Self {
            whom,
            chance: Chance::new(settings.seed, whom.name()),
            kinds: settings.kinds.iter().copied().filter(|kind| kind.whom == whom).collect(),
            deck: Vec::new(),
            every,
            next: Instant::now() + every / 2,
            remedies: Vec::new(),
            tally: BTreeMap::new(),
        }
    }

    /// Runs the healing actions that are due, and injects a new fault if it is time. May block for
    /// seconds.
    pub fn step(&mut self, fleet: &Fleet) {
        let now = Instant::now();
        self.remedy(fleet, now);
        if now >= self.next && !self.kinds.is_empty() {
            self.draw(fleet);
            let every = self.every.as_millis() as u64;
            self.next = Instant::now() + Duration::from_millis(every / 2 + self.chance.below(every.max(1)));
        }
    }

    /// Heals all active faults immediately: thaws frozen replicas and replaces stopped ones.
    pub fn end(&mut self, fleet: &Fleet) {
        if let Some(last) = self.remedies.iter().map(|(at, _)| *at).max() {
            self.remedy(fleet, last);
        }
        if self.whom == Whom::Replicas {
            replace_ended(fleet);
        }
        self.next = Instant::now() + self.every / 2;
    }

    /// Injects the next fault of the cycle. A fault that is not possible right now moves to the end
    /// of the cycle, or is skipped if it is the last.
    fn draw(&mut self, fleet: &Fleet) {
        let kind = match self.deck.pop() {
            Some(kind) => kind,
            None => {
                self.deck = self.kinds.iter().flat_map(|kind| std::iter::repeat_n(*kind, kind.times)).collect();
                self.chance.shuffle(&mut self.deck);
                self.deck.pop().expect("the list of kinds is not empty")
            }
        };
        let mut scene = Scene { fleet, chance: &mut self.chance, remedies: &mut self.remedies };
        match (kind.strike)(&mut scene) {
            Ok(Some(told)) => {
                fleet.diary.tell(format!("{}: {told}", kind.name));
                *self.tally.entry(kind.name).or_default() += 1;
            }
            Ok(None) if self.deck.is_empty() => {}
            Ok(None) => self.deck.insert(0, kind),
            Err(error) => fleet.diary.found(Found::Process, kind.name, format!("{error:#}")),
        }
    }

    /// Runs the healing actions that are scheduled at or before `until`.
    fn remedy(&mut self, fleet: &Fleet, until: Instant) {
        let (due, later) = std::mem::take(&mut self.remedies).into_iter().partition(|(at, _)| *at <= until);
        self.remedies = later;
        for (_, remedy) in due {
            match remedy(fleet) {
                Ok(told) => fleet.diary.tell(told),
                Err(error) => fleet.diary.found(Found::Process, "healing a fault", format!("{error:#}")),
            }
        }
    }
}

/// Reports processes that exited unexpectedly, and starts a replacement in every vacant slot.
fn replace_ended(fleet: &Fleet) {
    let (natives, spins) = fleet.sizes();
    for slot in 0..natives {
        let mut place = fleet.native(slot);
        let ended = place.node.as_mut().and_then(|node| node.ended().ok().flatten());
        let name = place.node.as_ref().map_or("a native replica", |node| node.name()).to_owned();
        let is_empty = place.node.is_none() || ended.is_some();
        drop(place);
        if let Some(status) = ended {
            fleet.diary.found(Found::Process, &name, format!("exited unexpectedly: {status}"));
        }
        if is_empty && let Err(error) = start(|| fleet.start_native(slot)) {
            fleet.diary.found(Found::Process, &format!("native replica {slot}"), format!("{error:#}"));
        }
    }
    for slot in 0..spins {
        let mut place = fleet.spin(slot);
        let ended = place.application.as_mut().and_then(|application| application.ended().ok().flatten());
        let is_empty = place.application.is_none() || ended.is_some();
        drop(place);
        let about = format!("application {slot}");
        if let Some(status) = ended {
            fleet.diary.found(Found::Process, &about, format!("the Spin runtime exited unexpectedly: {status}"));
        }
        if is_empty && let Err(error) = start(|| fleet.start_application(slot)) {
            fleet.diary.found(Found::Process, &about, format!("{error:#}"));
        }
    }
}

/// Calls `start`, retrying on failure until `START_TIMEOUT` has passed.
fn start(start: impl Fn() -> Result<()>) -> Result<()> {
    let until = Instant::now() + START_PATIENCE;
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
    fn each_kind_has_a_name_of_its_own_and_is_found_by_it() {
        for kind in KINDS {
            assert_eq!(KINDS.iter().filter(|other| other.name == kind.name).count(), 1, "{kind:?}");
            assert_eq!(Kind::named(kind.name).expect("the name is known").name, kind.name);
            assert!(kind.times > 0, "{kind:?} is never drawn");
        }
        assert!(Kind::named("good luck").is_err());
    }
}
