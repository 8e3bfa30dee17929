//! The simulated platform, which starts, invokes and kills replicas. It includes the keeper.

mod bill;
mod frozen_time;

use std::collections::BTreeMap;
use std::sync::Arc;

use dayfly_engine::contract::Config;
use dayfly_engine::{Rng, Runtime};

use self::bill::Account;
pub use self::bill::ModelCost;
pub use self::frozen_time::Frozen;
use self::frozen_time::{FrozenTimeTracker, ReplicaLifetime};
use super::message::{ModelHostInput, ModelInvocation, ModelNodeId, ScheduledInput};
use super::node::{ModelHostSettings, ModelNode, Neighbours};
use super::scenario::{ExperimentScenario, PlatformKind};
use super::trace::seed_for;
use super::virtual_time::VirtualMicros;

pub const KEEPER_INTERVAL: VirtualMicros = VirtualMicros(1_000_000);
const LIFETIME_FACTOR_MAX: f64 = 3.0;
/// The time window in which at most `platform.ramp` serverless environments may be started on
/// demand.
const RAMP: VirtualMicros = VirtualMicros(10_000_000);

#[derive(Default)]
pub struct PlatformOutputs {
    pub inputs: Vec<ScheduledInput>,
    pub started: Vec<StartedNode>,
    /// Idle checks to schedule, as (check time, replica, freeze time). The environment is reclaimed
    /// if it has stayed frozen until the check.
    pub reclaim: Vec<(VirtualMicros, ModelNodeId, VirtualMicros)>,
}

pub struct StartedNode {
    pub node: Box<ModelNode>,
    pub place: usize,
    pub at: VirtualMicros,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvocationTarget {
    PlatformSlot(usize),
    /// Any replica in the same region as the entry of the scenario's `places` with this index.
    Region(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutingError {
    NoReplica,
    /// All serverless environments are busy, and the limit on their number or start rate prevents
    /// starting another.
    Throttled,
}

/// A position in the cluster that the platform keeps filled with a replica.
#[derive(Debug)]
struct PlatformSlot {
    place: usize,
    node: Option<ModelNodeId>,
    /// Whether the start time of the first replica in this position has passed. Before that time,
    /// the platform neither starts nor wakes a replica here.
    is_started: bool,
}

#[derive(Debug)]
struct ModelEnvironment {
    place: usize,
    life: ReplicaLifetime,
    used: VirtualMicros,
    open: Vec<u64>,
    is_reclaimed: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct PlatformStats {
    /// Replicas started, including those already running when the warm-up ended.
    pub started: u64,
    /// Replicas killed at random, at the end of their lifetime, or by an outage.
    pub killed: u64,
    pub reclaimed: u64,
    pub lost: u64,
    /// Number of invocations, both client requests and those that only wake a replica.
    pub invocations: u64,
    pub cold_starts: u64,
    pub throttled: u64,
    pub no_replica: u64,
}

pub struct PlatformModel {
    scenario: Arc<ExperimentScenario>,
    config: Config,
    settings: Arc<ModelHostSettings>,
    runtime: Runtime,
    seed: u64,
    rng: Rng,
    /// One-way latency from the platform to a replica.
    latency: VirtualMicros,
    slots: Vec<PlatformSlot>,
    /// Location index of each initial replica, indexed by node id.
    initial_places: Vec<usize>,
    environments: BTreeMap<ModelNodeId, ModelEnvironment>,
    has_power: Vec<bool>,
    next_node: u32,
    next_invocation: u64,
    /// The index of the current [`RAMP`] period, and the number of environments started on demand
    /// in it.
    grown: (u64, u32),
    account: Account,
    frozen_time: FrozenTimeTracker,
    pub stats: PlatformStats,
}

impl PlatformModel {
    pub fn new(
        scenario: &Arc<ExperimentScenario>,
        config: Config,
        runtime: Runtime,
        seed: u64,
        latency: VirtualMicros,
    ) -> Self {
        let platform = &scenario.platform;
        let is_long_running = platform.kind == PlatformKind::Standing;
        let settings = ModelHostSettings {
            is_long_running,
            awake: VirtualMicros::from_s(if is_long_running { scenario.replica.lease_s } else { platform.awake_s }),
            quiet: platform.quiet_ms.map(VirtualMicros::from_ms).filter(|_| !is_long_running),
            thaw: VirtualMicros::from_ms(platform.thaw_ms),
            call: VirtualMicros(scenario.replica.call_us),
            kib_us: scenario.replica.kib_us,
            counts_elements: scenario.measure.elements,
        };
        let slots = scenario.places.iter().enumerate();
        let slots = slots.flat_map(|(place, spec)| std::iter::repeat_n(place, spec.replicas as usize));
        let mut platform = Self {
            config,
            settings: Arc::new(settings),
            runtime,
            seed,
            rng: Rng::new(seed_for(seed, "lives", 0)),
            latency,
            slots: slots.map(|place| PlatformSlot { place, node: None, is_started: false }).collect(),
            initial_places: Vec::new(),
            environments: BTreeMap::new(),
            has_power: vec![true; scenario.places.len()],
            next_node: 0,
            next_invocation: 0,
            grown: (0, 0),
            account: Account::new(platform),
            frozen_time: FrozenTimeTracker::default(),
            stats: PlatformStats::default(),
            scenario: Arc::clone(scenario),
        };
        let mut started: Vec<(VirtualMicros, usize)> =
            platform.first_starts().into_iter().zip(platform.slot_places()).collect();
        started.sort_by_key(|(at, _)| *at);
        platform.initial_places = started.into_iter().map(|(_, place)| place).collect();
        platform
    }

    /// Returns the start time of each of the cluster's initial replicas.
    pub fn first_starts(&self) -> Vec<VirtualMicros> {
        let mut nth = vec![0u32; self.scenario.places.len()];
        let at = |slot: &PlatformSlot| {
            let place = &self.scenario.places[slot.place];
            let step = place.spread_s / f64::from(place.replicas);
            let at = place.start_s + step * f64::from(nth[slot.place]);
            nth[slot.place] += 1;
            VirtualMicros::from_s(at)
        };
        self.slots.iter().map(at).collect()
    }

    pub fn slot_places(&self) -> Vec<usize> {
        self.slots.iter().map(|slot| slot.place).collect()
    }

    /// Resets the statistics at the end of the warm-up. Replicas that are already running are
    /// included in the new count of started replicas.
    pub fn begin(&mut self, now: VirtualMicros) {
        self.account.begin(now);
        self.frozen_time.begin(self.environments.values().map(|environment| &environment.life), now);
        self.stats = PlatformStats { started: self.environments.len() as u64, ..PlatformStats::default() };
    }

    pub fn cost(&self, now: VirtualMicros) -> Option<ModelCost> {
        self.account.cost(now)
    }

    /// Returns the share of time that replicas were frozen since the warm-up, or `None` for
    /// long-running replicas.
    pub fn frozen_share(&self, now: VirtualMicros) -> Option<Frozen> {
        let lives = self.environments.values().map(|environment| &environment.life);
        (!self.settings.is_long_running).then(|| self.frozen_time.frozen(lives, now))
    }

    pub fn living(&self) -> usize {
        self.environments.len()
    }

    pub fn awake(&self) -> usize {
        self.environments.values().filter(|environment| environment.life.idle_since.is_none()).count()
    }

    pub fn fill(&mut self, slot: usize, now: VirtualMicros, outputs: &mut PlatformOutputs) {
        self.slots[slot].is_started = true;
        let place = self.slots[slot].place;
        if self.slots[slot].node.is_none() && self.has_power[place] {
            let id = self.start(place, now, outputs);
            self.slots[slot].node = Some(id);
            if !self.settings.is_long_running {
                self.wake(id, now, outputs);
            }
        }
    }

    fn next_id(&mut self) -> u64 {
        self.next_invocation += 1;
        self.next_invocation
    }

    fn name(&self, place: usize, number: u32) -> String {
        let location = &self.scenario.places[place];
        format!("{}-{}-{number}", location.region, location.zone)
    }

    fn start(&mut self, place: usize, now: VirtualMicros, outputs: &mut PlatformOutputs) -> ModelNodeId {
        let id = ModelNodeId(self.next_node);
        self.next_node += 1;
        let location = &self.scenario.places[place];
        let mut config = Config {
            name: Some(self.name(place, id.0)),
            region: location.region.clone(),
            zone: location.zone.clone(),
            ..self.config.clone()
        };
        if id.0 == 0 {
            // The first replica has no peer to bootstrap from.
            config.bootstrap_ms = 0;
        }
        let seed = seed_for(self.seed, "replica", id.0.into());
        let mut node = ModelNode::new(id, config, Arc::clone(&self.settings), self.runtime.clone(), seed);
        if let Some(overlay) = self.scenario.active_overlay() {
            let name = |other: usize| self.name(self.initial_places[other], other as u32);
            let names = overlay.neighbours(id.0 as usize, self.initial_places.len()).into_iter().map(name).collect();
            node = node.with_neighbours(Neighbours { names, interval_ms: overlay.interval_ms });
        }
        let platform = &self.scenario.platform;
        let started = now + self.latency + VirtualMicros::from_ms(platform.cold_start_ms);
        outputs.started.push(StartedNode { node: Box::new(node), place, at: started });
        outputs.inputs.push((started, id, ModelHostInput::Start));
        let mut random = |mean| mean * (-(1.0 - self.rng.next_f64()).ln()).min(LIFETIME_FACTOR_MAX);
        if let Some(life) = platform.life_s.or_else(|| platform.mean_life_s.map(&mut random)) {
            outputs.inputs.push((started + VirtualMicros::from_s(life), id, ModelHostInput::Kill));
        }
        self.stats.started += 1;
        let environment = ModelEnvironment {
            place,
            life: ReplicaLifetime::new(now),
            used: now,
            open: Vec::new(),
            is_reclaimed: false,
        };
        self.environments.insert(id, environment);
        id
    }

    fn wake(&mut self, id: ModelNodeId, now: VirtualMicros, outputs: &mut PlatformOutputs) {
        let invocation = ModelInvocation { id: self.next_id(), request: None, wants_body: false, track: false };
        self.invoke(id, invocation, now, outputs);
    }

    fn invoke(
        &mut self,
        id: ModelNodeId,
        invocation: ModelInvocation,
        now: VirtualMicros,
        outputs: &mut PlatformOutputs,
    ) {
        self.stats.invocations += 1;
        let is_long_running = self.settings.is_long_running;
        let environment = self.environments.get_mut(&id).expect("only existing environments are invoked");
        environment.used = now;
        environment.open.push(invocation.id);
        if !is_long_running {
            let was_idle = environment.life.wake(now);
            self.account.invoked(id, was_idle || environment.open.len() == 1, now);
        }
        outputs.inputs.push((now + self.latency, id, ModelHostInput::Invoke(Box::new(invocation))));
    }

    /// Routes a request to a replica. Returns the invocation id that its response will carry.
    pub fn request(
        &mut self,
        target: InvocationTarget,
        request: ModelInvocation,
        now: VirtualMicros,
        outputs: &mut PlatformOutputs,
    ) -> Result<u64, RoutingError> {
        let id = match target {
            InvocationTarget::PlatformSlot(slot) => self.slots[slot].node.ok_or(RoutingError::NoReplica),
            InvocationTarget::Region(place) => self.choose(place, now, outputs),
        };
        let id = id.inspect_err(|error| match error {
            RoutingError::NoReplica => self.stats.no_replica += 1,
            RoutingError::Throttled => self.stats.throttled += 1,
        })?;
        let number = self.next_id();
        self.invoke(id, ModelInvocation { id: number, ..request }, now, outputs);
        Ok(number)
    }

    /// Chooses a serverless execution environment for a request. Prefers the most recently used
    /// idle one, then the least loaded one if replicas accept concurrent requests, then a new one.
    fn choose(
        &mut self,
        place: usize,
        now: VirtualMicros,
        outputs: &mut PlatformOutputs,
    ) -> Result<ModelNodeId, RoutingError> {
        let places = &self.scenario.places;
        let region = &places[place].region;
        let here =
            |environment: &&ModelEnvironment| places[environment.place].region == *region && !environment.is_reclaimed;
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
            return Err(RoutingError::NoReplica);
        }
        let span = now.0 / RAMP.0;
        if self.grown.0 != span {
            self.grown = (span, 0);
        }
        let platform = &self.scenario.platform;
        if self.environments.len() >= platform.environments as usize || self.grown.1 >= platform.ramp {
            return Err(RoutingError::Throttled);
        }
        self.grown.1 += 1;
        self.stats.cold_starts += 1;
        Ok(self.start(place, now, outputs))
    }

    pub fn complete_invocation(&mut self, id: ModelNodeId, invocation: u64) {
        if let Some(environment) = self.environments.get_mut(&id) {
            environment.open.retain(|open| *open != invocation);
        }
    }

    pub fn frozen(&mut self, id: ModelNodeId, at: VirtualMicros, outputs: &mut PlatformOutputs) {
        let idle = VirtualMicros::from_s(self.scenario.platform.idle_s);
        if let Some(environment) = self.environments.get_mut(&id)
            // Mark the environment as idle only if no invocation is in flight, because such an
            // invocation is about to wake the replica again.
            && environment.open.is_empty()
        {
            environment.life.idle_since = Some(at);
            self.account.frozen(id, at);
            outputs.reclaim.push((at + idle, id, at));
        }
    }

    pub fn reclaim(
        &mut self,
        id: ModelNodeId,
        since: VirtualMicros,
        now: VirtualMicros,
        outputs: &mut PlatformOutputs,
    ) {
        if let Some(environment) = self.environments.get_mut(&id)
            && environment.life.idle_since == Some(since)
            && !environment.is_reclaimed
        {
            environment.is_reclaimed = true;
            outputs.inputs.push((now + self.latency, id, ModelHostInput::Kill));
        }
    }

    /// Removes a replica that has stopped. Returns the ids of its invocations that will get no
    /// response.
    pub fn ended(
        &mut self,
        id: ModelNodeId,
        at: VirtualMicros,
        is_killed: bool,
        now: VirtualMicros,
        outputs: &mut PlatformOutputs,
    ) -> Vec<u64> {
        let Some(environment) = self.environments.remove(&id) else { return Vec::new() };
        match (environment.is_reclaimed, is_killed) {
            (true, _) => self.stats.reclaimed += 1,
            (false, true) => self.stats.killed += 1,
            (false, false) => self.stats.lost += 1,
        }
        self.account.frozen(id, at);
        self.frozen_time.end(&environment.life, at);
        if let Some(slot) = self.slots.iter().position(|slot| slot.node == Some(id)) {
            self.slots[slot].node = None;
            if self.settings.is_long_running && self.scenario.platform.replaces {
                self.fill(slot, now, outputs);
            }
        }
        environment.open
    }

    pub fn keep(&mut self, now: VirtualMicros, outputs: &mut PlatformOutputs) {
        if self.settings.is_long_running {
            return;
        }
        let wake_every = self.scenario.platform.wake_every_s.map(VirtualMicros::from_s);
        for slot in 0..self.slots.len() {
            if !self.slots[slot].is_started {
                continue;
            }
            match self.slots[slot].node {
                None if self.scenario.platform.replaces => self.fill(slot, now, outputs),
                None => {}
                Some(id) => {
                    let environment = &self.environments[&id];
                    let slept = environment.life.idle_since.map(|since| now - since);
                    if slept.zip(wake_every).is_some_and(|(slept, most)| slept >= most) && !environment.is_reclaimed {
                        self.wake(id, now, outputs);
                    }
                }
            }
        }
    }

    pub fn power(&mut self, region: &str, on: bool, now: VirtualMicros, outputs: &mut PlatformOutputs) {
        for (place, location) in self.scenario.places.iter().enumerate() {
            if location.region == region {
                self.has_power[place] = on;
            }
        }
        if on {
            let is_vacant = |slot: &PlatformSlot| slot.is_started && slot.node.is_none();
            let slots: Vec<usize> = (0..self.slots.len()).filter(|slot| is_vacant(&self.slots[*slot])).collect();
            if self.scenario.platform.replaces {
                slots.into_iter().for_each(|slot| self.fill(slot, now, outputs));
            }
            return;
        }
        for (id, environment) in &self.environments {
            if self.scenario.places[environment.place].region == region {
                outputs.inputs.push((now + self.latency, *id, ModelHostInput::Kill));
            }
        }
    }
}

#[cfg(test)]
mod tests;
