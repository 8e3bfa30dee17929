//! The simulated platform, which starts, invokes and kills replicas. It includes the keeper, which
//! wakes frozen replicas and replaces dead ones.

mod bill;
mod presence;

use std::collections::BTreeMap;
use std::sync::Arc;

use dayfly_engine::contract::Config;
use dayfly_engine::{Chance, Runtime};

use self::bill::Account;
pub use self::bill::Cost;
pub use self::presence::Frozen;
use self::presence::{Life, Presence};
use super::message::{Input, Invocation, NodeId, Reach};
use super::moment::Moment;
use super::node::{Habits, Neighbours, Node};
use super::scenario::{PlatformKind, Scenario};
use super::trace::seed_for;

pub const KEEPER_ROUND: Moment = Moment(1_000_000);
const LIFE_MAX: f64 = 3.0;
/// The period to which the `platform.ramp` limit on new environments applies.
const RAMP: Moment = Moment(10_000_000);

#[derive(Default)]
pub struct Orders {
    pub reach: Vec<Reach>,
    pub born: Vec<Birth>,
    /// Idle checks to schedule, as (check time, replica, freeze time). The environment is reclaimed
    /// if it has stayed frozen until the check.
    pub reclaim: Vec<(Moment, NodeId, Moment)>,
}

pub struct Birth {
    pub node: Box<Node>,
    pub place: usize,
    pub at: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Slot(usize),
    /// Any replica in the region of the location with this index.
    Region(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refused {
    NoReplica,
    /// All environments are busy, and the concurrency or ramp limit prevents starting another.
    Throttled,
}

/// A position in the cluster that the platform keeps filled with a replica.
#[derive(Debug)]
struct Slot {
    place: usize,
    node: Option<NodeId>,
    /// Whether the slot's start time has passed. The keeper ignores the slot until then.
    is_begun: bool,
}

#[derive(Debug)]
struct Environment {
    place: usize,
    life: Life,
    used: Moment,
    open: Vec<u64>,
    is_doomed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Census {
    /// Replicas started, including those already running when the warm-up ended.
    pub started: u64,
    /// Replicas killed at random, at the end of their lifetime, or by an outage.
    pub killed: u64,
    pub reclaimed: u64,
    pub lost: u64,
    /// All invocations, including the keeper's.
    pub invocations: u64,
    pub cold_starts: u64,
    pub throttled: u64,
    pub no_replica: u64,
}

pub struct PlatformModel {
    scenario: Arc<Scenario>,
    config: Config,
    habits: Arc<Habits>,
    runtime: Runtime,
    seed: u64,
    chance: Chance,
    /// One-way latency from the platform to a replica.
    distance: Moment,
    slots: Vec<Slot>,
    /// Location index of each initial replica, indexed by node id.
    born_at: Vec<usize>,
    environments: BTreeMap<NodeId, Environment>,
    has_power: Vec<bool>,
    next_node: u32,
    next_invocation: u64,
    /// The index of the current [`RAMP`] period, and the number of environments started on demand
    /// in it.
    grown: (u64, u32),
    account: Account,
    presence: Presence,
    pub census: Census,
}

impl PlatformModel {
    pub fn new(scenario: &Arc<Scenario>, config: Config, runtime: Runtime, seed: u64, distance: Moment) -> Self {
        let platform = &scenario.platform;
        let stands = platform.kind == PlatformKind::Standing;
        let habits = Habits {
            stands,
            awake: Moment::from_s(if stands { scenario.replica.lease_s } else { platform.awake_s }),
            quiet: platform.quiet_ms.map(Moment::from_ms).filter(|_| !stands),
            thaw: Moment::from_ms(platform.thaw_ms),
            call: Moment(scenario.replica.call_us),
            kib_us: scenario.replica.kib_us,
            counts_elements: scenario.measure.elements,
        };
        let slots = scenario.places.iter().enumerate();
        let slots = slots.flat_map(|(place, spec)| std::iter::repeat_n(place, spec.replicas as usize));
        let mut platform = Self {
            config,
            habits: Arc::new(habits),
            runtime,
            seed,
            chance: Chance::new(seed_for(seed, "lives", 0)),
            distance,
            slots: slots.map(|place| Slot { place, node: None, is_begun: false }).collect(),
            born_at: Vec::new(),
            environments: BTreeMap::new(),
            has_power: vec![true; scenario.places.len()],
            next_node: 0,
            next_invocation: 0,
            grown: (0, 0),
            account: Account::new(platform),
            presence: Presence::default(),
            census: Census::default(),
            scenario: Arc::clone(scenario),
        };
        let mut born: Vec<(Moment, usize)> = platform.first_starts().into_iter().zip(platform.slot_places()).collect();
        born.sort_by_key(|(at, _)| *at);
        platform.born_at = born.into_iter().map(|(_, place)| place).collect();
        platform
    }

    /// Returns the time at which each slot starts its first replica.
    pub fn first_starts(&self) -> Vec<Moment> {
        let mut nth = vec![0u32; self.scenario.places.len()];
        let at = |slot: &Slot| {
            let place = &self.scenario.places[slot.place];
            let step = place.spread_s / f64::from(place.replicas);
            let at = place.start_s + step * f64::from(nth[slot.place]);
            nth[slot.place] += 1;
            Moment::from_s(at)
        };
        self.slots.iter().map(at).collect()
    }

    pub fn slot_places(&self) -> Vec<usize> {
        self.slots.iter().map(|slot| slot.place).collect()
    }

    /// Resets the statistics at the end of the warm-up. Running replicas count as started.
    pub fn begin(&mut self, now: Moment) {
        self.account.begin(now);
        self.presence.begin(self.environments.values().map(|environment| &environment.life), now);
        self.census = Census { started: self.environments.len() as u64, ..Census::default() };
    }

    pub fn cost(&self, now: Moment) -> Option<Cost> {
        self.account.cost(now)
    }

    /// Returns the share of time that replicas were frozen since the warm-up, or `None` for
    /// long-running replicas.
    pub fn frozen_share(&self, now: Moment) -> Option<Frozen> {
        let lives = self.environments.values().map(|environment| &environment.life);
        (!self.habits.stands).then(|| self.presence.frozen(lives, now))
    }

    pub fn living(&self) -> usize {
        self.environments.len()
    }

    pub fn awake(&self) -> usize {
        self.environments.values().filter(|environment| environment.life.idle_since.is_none()).count()
    }

    pub fn fill(&mut self, slot: usize, now: Moment, orders: &mut Orders) {
        self.slots[slot].is_begun = true;
        let place = self.slots[slot].place;
        if self.slots[slot].node.is_none() && self.has_power[place] {
            let id = self.start(place, now, orders);
            self.slots[slot].node = Some(id);
            if !self.habits.stands {
                self.wake(id, now, orders);
            }
        }
    }

    fn next_id(&mut self) -> u64 {
        self.next_invocation += 1;
        self.next_invocation
    }

    fn name(&self, place: usize, number: u32) -> String {
        let spot = &self.scenario.places[place];
        format!("{}-{}-{number}", spot.region, spot.zone)
    }

    fn start(&mut self, place: usize, now: Moment, orders: &mut Orders) -> NodeId {
        let id = NodeId(self.next_node);
        self.next_node += 1;
        let spot = &self.scenario.places[place];
        let mut config = Config {
            name: Some(self.name(place, id.0)),
            region: spot.region.clone(),
            zone: spot.zone.clone(),
            ..self.config.clone()
        };
        if id.0 == 0 {
            // The first replica has no peer to bootstrap from.
            config.bootstrap_ms = 0;
        }
        let seed = seed_for(self.seed, "replica", id.0.into());
        let mut node = Node::new(id, config, Arc::clone(&self.habits), self.runtime.clone(), seed);
        if let Some(overlay) = self.scenario.active_overlay() {
            let name = |other: usize| self.name(self.born_at[other], other as u32);
            let names = overlay.neighbours(id.0 as usize, self.born_at.len()).into_iter().map(name).collect();
            node = node.with_neighbours(Neighbours { names, interval_ms: overlay.interval_ms });
        }
        let platform = &self.scenario.platform;
        let born = now + self.distance + Moment::from_ms(platform.cold_start_ms);
        orders.born.push(Birth { node: Box::new(node), place, at: born });
        orders.reach.push((born, id, Input::Start));
        let mut random = |mean| mean * (-(1.0 - self.chance.next_f64()).ln()).min(LIFE_MAX);
        if let Some(life) = platform.life_s.or_else(|| platform.mean_life_s.map(&mut random)) {
            orders.reach.push((born + Moment::from_s(life), id, Input::Kill));
        }
        self.census.started += 1;
        let environment = Environment { place, life: Life::new(now), used: now, open: Vec::new(), is_doomed: false };
        self.environments.insert(id, environment);
        id
    }

    fn wake(&mut self, id: NodeId, now: Moment, orders: &mut Orders) {
        let invocation = Invocation { id: self.next_id(), request: None, wants_body: false, follow: false };
        self.hand_over(id, invocation, now, orders);
    }

    fn hand_over(&mut self, id: NodeId, invocation: Invocation, now: Moment, orders: &mut Orders) {
        self.census.invocations += 1;
        let stands = self.habits.stands;
        let environment = self.environments.get_mut(&id).expect("only existing environments are invoked");
        environment.used = now;
        environment.open.push(invocation.id);
        if !stands {
            let was_idle = environment.life.wake(now);
            self.account.invoked(id, was_idle || environment.open.len() == 1, now);
        }
        orders.reach.push((now + self.distance, id, Input::Invoke(Box::new(invocation))));
    }

    /// Routes a request to a replica. Returns the invocation id that its response will carry.
    pub fn request(
        &mut self,
        target: Target,
        request: Invocation,
        now: Moment,
        orders: &mut Orders,
    ) -> Result<u64, Refused> {
        let id = match target {
            Target::Slot(slot) => self.slots[slot].node.ok_or(Refused::NoReplica),
            Target::Region(place) => self.choose(place, now, orders),
        };
        let id = id.inspect_err(|refused| match refused {
            Refused::NoReplica => self.census.no_replica += 1,
            Refused::Throttled => self.census.throttled += 1,
        })?;
        let number = self.next_id();
        self.hand_over(id, Invocation { id: number, ..request }, now, orders);
        Ok(number)
    }

    /// Chooses an environment for a request: the most recently used idle one, otherwise the least
    /// loaded one if sharing is enabled, otherwise a new one.
    fn choose(&mut self, place: usize, now: Moment, orders: &mut Orders) -> Result<NodeId, Refused> {
        let places = &self.scenario.places;
        let region = &places[place].region;
        let here = |environment: &&Environment| places[environment.place].region == *region && !environment.is_doomed;
        let of_here = || self.environments.iter().filter(|(_, environment)| here(environment));
        let idle = of_here().filter(|(_, environment)| environment.life.idle_since.is_some());
        if let Some((id, _)) = idle.max_by_key(|(_, environment)| environment.used) {
            return Ok(*id);
        }
        if self.scenario.platform.shares
            && let Some((id, _)) = of_here().min_by_key(|(_, environment)| environment.open.len())
        {
            return Ok(*id);
        }
        if !self.has_power[place] {
            return Err(Refused::NoReplica);
        }
        let span = now.0 / RAMP.0;
        if self.grown.0 != span {
            self.grown = (span, 0);
        }
        let platform = &self.scenario.platform;
        if self.environments.len() >= platform.environments as usize || self.grown.1 >= platform.ramp {
            return Err(Refused::Throttled);
        }
        self.grown.1 += 1;
        self.census.cold_starts += 1;
        Ok(self.start(place, now, orders))
    }

    pub fn answered(&mut self, id: NodeId, invocation: u64) {
        if let Some(environment) = self.environments.get_mut(&id) {
            environment.open.retain(|open| *open != invocation);
        }
    }

    pub fn frozen(&mut self, id: NodeId, at: Moment, orders: &mut Orders) {
        let idle = Moment::from_s(self.scenario.platform.idle_s);
        if let Some(environment) = self.environments.get_mut(&id)
            // An invocation that is already in flight will wake the replica again.
            && environment.open.is_empty()
        {
            environment.life.idle_since = Some(at);
            self.account.frozen(id, at);
            orders.reclaim.push((at + idle, id, at));
        }
    }

    pub fn reclaim(&mut self, id: NodeId, since: Moment, now: Moment, orders: &mut Orders) {
        if let Some(environment) = self.environments.get_mut(&id)
            && environment.life.idle_since == Some(since)
            && !environment.is_doomed
        {
            environment.is_doomed = true;
            orders.reach.push((now + self.distance, id, Input::Kill));
        }
    }

    /// Removes a replica that has stopped. Returns the ids of its invocations that will get no
    /// response.
    pub fn ended(&mut self, id: NodeId, at: Moment, is_killed: bool, now: Moment, orders: &mut Orders) -> Vec<u64> {
        let Some(environment) = self.environments.remove(&id) else { return Vec::new() };
        match (environment.is_doomed, is_killed) {
            (true, _) => self.census.reclaimed += 1,
            (false, true) => self.census.killed += 1,
            (false, false) => self.census.lost += 1,
        }
        self.account.frozen(id, at);
        self.presence.end(&environment.life, at);
        if let Some(slot) = self.slots.iter().position(|slot| slot.node == Some(id)) {
            self.slots[slot].node = None;
            if self.habits.stands && self.scenario.platform.replaces {
                self.fill(slot, now, orders);
            }
        }
        environment.open
    }

    pub fn keep(&mut self, now: Moment, orders: &mut Orders) {
        if self.habits.stands {
            return;
        }
        let wake_every = self.scenario.platform.wake_every_s.map(Moment::from_s);
        for slot in 0..self.slots.len() {
            if !self.slots[slot].is_begun {
                continue;
            }
            match self.slots[slot].node {
                None if self.scenario.platform.replaces => self.fill(slot, now, orders),
                None => {}
                Some(id) => {
                    let environment = &self.environments[&id];
                    let slept = environment.life.idle_since.map(|since| now - since);
                    if slept.zip(wake_every).is_some_and(|(slept, most)| slept >= most) && !environment.is_doomed {
                        self.wake(id, now, orders);
                    }
                }
            }
        }
    }

    pub fn power(&mut self, region: &str, on: bool, now: Moment, orders: &mut Orders) {
        for (place, spot) in self.scenario.places.iter().enumerate() {
            if spot.region == region {
                self.has_power[place] = on;
            }
        }
        if on {
            let dark = |slot: &Slot| slot.is_begun && slot.node.is_none();
            let slots: Vec<usize> = (0..self.slots.len()).filter(|slot| dark(&self.slots[*slot])).collect();
            if self.scenario.platform.replaces {
                slots.into_iter().for_each(|slot| self.fill(slot, now, orders));
            }
            return;
        }
        for (id, environment) in &self.environments {
            if self.scenario.places[environment.place].region == region {
                orders.reach.push((now + self.distance, *id, Input::Kill));
            }
        }
    }
}

#[cfg(test)]
mod tests;
