//! What platforms, operators, machines and bad luck do to a cluster. Each kind of fault has a file of its own; here they are
//! listed, drawn from the seed, brought about, and ended.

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

/// All kinds.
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

/// How long a start is tried again, since the broker may be away, and the pause between two tries.
const START_PATIENCE: Duration = Duration::from_secs(60);
const START_PAUSE: Duration = Duration::from_secs(1);

/// Whom a fault befalls. What befalls one of these comes one after the other, beside what befalls the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whom {
    /// Replicas of the cluster, and their clients.
    Replicas,
    /// The broker.
    Broker,
    /// The cluster of replicas that only their folders bring back.
    Folders,
}

impl Whom {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Replicas, Self::Broker, Self::Folders];

    /// How reports call them.
    pub fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::Broker => "broker",
            Self::Folders => "folders",
        }
    }
}

/// A kind of fault.
pub struct Kind {
    /// What `--only` and reports call it.
    pub name: &'static str,
    /// Whom it befalls.
    pub whom: Whom,
    /// How often it is drawn before all kinds are drawn anew.
    pub times: usize,
    /// Whether it takes longer than a test may.
    pub is_long: bool,
    /// Brings it about, and tells what was done; none: it cannot be just now.
    strike: fn(&mut Scene<'_>) -> Result<Option<String>>,
}

impl Kind {
    /// All kinds.
    pub fn all() -> Vec<&'static Self> {
        KINDS.to_vec()
    }

    /// The one of this name.
    ///
    /// # Errors
    /// There is none, and which there are.
    pub fn named(name: &str) -> Result<&'static Self> {
        let found = KINDS.into_iter().find(|kind| kind.name == name);
        let names = || KINDS.map(|kind| kind.name).join(", ");
        found.map_or_else(|| bail!("{name:?} is no kind of fault; there are {}", names()), Ok)
    }
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// Ends a fault, and tells what was done.
type Remedy = Box<dyn FnOnce(&Fleet) -> Result<String> + Send>;

/// What a fault has to do with.
struct Scene<'a> {
    fleet: &'a Fleet,
    chance: &'a mut Chance,
    remedies: &'a mut Vec<(Instant, Remedy)>,
}

impl Scene<'_> {
    /// A time from these milliseconds to those.
    fn between(&mut self, (low, high): (u64, u64)) -> Duration {
        Duration::from_millis(low + self.chance.below(high - low + 1))
    }

    /// Has something done after a time.
    fn later(&mut self, after: Duration, remedy: impl FnOnce(&Fleet) -> Result<String> + Send + 'static) {
        self.remedies.push((Instant::now() + after, Box::new(remedy)));
    }

    /// The place of some native replica but the first, which is never ended.
    fn mortal(&mut self) -> usize {
        let (natives, _) = self.fleet.sizes();
        1 + self.chance.below(natives as u64 - 1) as usize
    }

    /// Takes a native replica that is awake out of its place; none: none is there.
    fn take_awake(&self, slot: usize) -> Option<Node> {
        let mut place = self.fleet.native(slot);
        if place.frozen.is_some() { None } else { place.node.take() }
    }

    /// Has a native replica start in an empty place after a time.
    fn start_later(&mut self, after: Duration, slot: usize) {
        self.later(after, move |fleet| {
            start(|| fleet.start_native(slot))?;
            Ok(format!("place {slot} is taken again"))
        });
    }
}

/// Who draws the faults that befall some.
pub struct Faults {
    whom: Whom,
    chance: Chance,
    kinds: Vec<&'static Kind>,
    /// What is still to be drawn before all kinds are again.
    deck: Vec<&'static Kind>,
    every: Duration,
    next: Instant,
    remedies: Vec<(Instant, Remedy)>,
    /// How often which kind was brought about.
    pub tally: BTreeMap<&'static str, u64>,
}

impl Faults {
    /// None so far.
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

    /// Does what is due, and perhaps something new. It may take some seconds.
    pub fn step(&mut self, fleet: &Fleet) {
        let now = Instant::now();
        self.remedy(fleet, now);
        if now >= self.next && !self.kinds.is_empty() {
            self.draw(fleet);
            let every = self.every.as_millis() as u64;
            self.next = Instant::now() + Duration::from_millis(every / 2 + self.chance.below(every.max(1)));
        }
    }

    /// Ends all that lasts: who is frozen is thawed, who is away is started.
    pub fn end(&mut self, fleet: &Fleet) {
        if let Some(last) = self.remedies.iter().map(|(at, _)| *at).max() {
            self.remedy(fleet, last);
        }
        if self.whom == Whom::Replicas {
            replace_ended(fleet);
        }
        self.next = Instant::now() + self.every / 2;
    }

    /// Brings about what is drawn. What cannot be just now is drawn last, and then among all kinds.
    fn draw(&mut self, fleet: &Fleet) {
        let kind = match self.deck.pop() {
            Some(kind) => kind,
            None => {
                self.deck = self.kinds.iter().flat_map(|kind| std::iter::repeat_n(*kind, kind.times)).collect();
                self.chance.shuffle(&mut self.deck);
                self.deck.pop().expect("there are kinds")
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

    /// Does what is due by then.
    fn remedy(&mut self, fleet: &Fleet, until: Instant) {
        let (due, later) = std::mem::take(&mut self.remedies).into_iter().partition(|(at, _)| *at <= until);
        self.remedies = later;
        for (_, remedy) in due {
            match remedy(fleet) {
                Ok(told) => fleet.diary.tell(told),
                Err(error) => fleet.diary.found(Found::Process, "the end of a fault", format!("{error:#}")),
            }
        }
    }
}

/// Whoever has ended though nobody made it is told and replaced.
fn replace_ended(fleet: &Fleet) {
    let (natives, spins) = fleet.sizes();
    for slot in 0..natives {
        let mut place = fleet.native(slot);
        let ended = place.node.as_mut().and_then(|node| node.ended().ok().flatten());
        let name = place.node.as_ref().map_or("a native replica", |node| node.name()).to_owned();
        let is_empty = place.node.is_none() || ended.is_some();
        drop(place);
        if let Some(status) = ended {
            fleet.diary.found(Found::Process, &name, format!("it ended by itself: {status}"));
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
            fleet.diary.found(Found::Process, &about, format!("its platform ended by itself: {status}"));
        }
        if is_empty && let Err(error) = start(|| fleet.start_application(slot)) {
            fleet.diary.found(Found::Process, &about, format!("{error:#}"));
        }
    }
}

/// Starts somebody, again if that fails.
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
            assert_eq!(Kind::named(kind.name).expect("it is there").name, kind.name);
            assert!(kind.times > 0, "{kind:?} is never drawn");
        }
        assert!(Kind::named("good luck").is_err());
    }
}
