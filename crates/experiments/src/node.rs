//! A simulated host and its replica: a real component instance, driven by `dayfly-driver` in
//! virtual time.
//!
//! A host runs in *turns*, which start when an input arrives or a timer is due. In a turn it makes
//! all calls that the driver requests, each of which takes some virtual time. Messages that arrive
//! meanwhile are batched into one later call, as on a real host.
//!
//! A host never accesses another replica and only emits [`ModelHostOutput`] values, so hosts can
//! take their turns in parallel.

mod counter;
mod effects;
mod model;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use dayfly_driver::{CONFIRM_MAX, Driver, Lease, Policy, SETTLE_MAX};
use dayfly_engine::contract::Config;
use dayfly_engine::{Instance, Runtime, VirtualClock};

pub use self::counter::FrameElementCounter;
use self::model::ModelHostTypes;
use super::message::{ModelHostInput, ModelHostOutput, ModelNodeId};
use super::timed_queue::TimedQueue;
use super::trace::RunTraceHash;
use super::virtual_time::VirtualMicros;

#[derive(Clone, Debug)]
pub struct ModelHostSettings {
    /// If true, the replica stays awake until it is killed. Otherwise it is only awake after an
    /// invocation.
    pub is_long_running: bool,
    /// How far ahead the replica announces that it will be awake.
    pub awake: VirtualMicros,
    /// Idle time after which the replica freezes early, or `None` if it never does.
    pub quiet: Option<VirtualMicros>,
    /// Time that a frozen replica needs to resume before it connects to the broker.
    pub thaw: VirtualMicros,
    pub call: VirtualMicros,
    /// Additional processing time per KiB of frames, in microseconds.
    pub kib_us: u64,
    pub counts_elements: bool,
}

#[derive(Clone, Debug)]
pub struct Neighbours {
    pub names: Vec<String>,
    pub interval_ms: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ModelNodeState {
    NotStarted,
    Running,
    Dead,
}

pub struct ModelNode {
    id: ModelNodeId,
    config: Config,
    /// The peers that this replica gossips with, or `None` if it broadcasts to all replicas.
    overlay: Option<Arc<Neighbours>>,
    settings: Arc<ModelHostSettings>,
    runtime: Runtime,
    seed: u64,
    clock: VirtualClock,
    /// The component instance, or `None` before the replica starts and after it stops.
    instance: Option<Instance>,
    state: ModelNodeState,
    driver: Driver<ModelHostTypes>,
    link: Option<u32>,
    links: u32,
    inputs: TimedQueue<ModelHostInput>,
    /// The virtual time at which the host's current calls finish.
    busy_until: VirtualMicros,
    /// Writes whose propagation time is being measured and that this replica has not seen yet, as
    /// pairs of write id and session token.
    watches: Vec<(u64, Arc<str>)>,
    /// How many of `watches`, from the front, were checked since messages last arrived. Checking
    /// them again for each new write would dominate the CPU time of a large run.
    checked_watches: usize,
    /// Whether a check of `watches` is already queued in the driver.
    is_check_queued: bool,
    serves_anyone: bool,
    has_been_complete: bool,
    pub calls: u64,
    outputs: Vec<ModelHostOutput>,
    pub trace: RunTraceHash,
}

impl ModelNode {
    pub fn new(id: ModelNodeId, config: Config, settings: Arc<ModelHostSettings>, runtime: Runtime, seed: u64) -> Self {
        let driver = Self::driver(&settings);
        Self {
            id,
            config,
            overlay: None,
            settings,
            runtime,
            seed,
            clock: VirtualClock::at_ms(0),
            instance: None,
            state: ModelNodeState::NotStarted,
            driver,
            link: None,
            links: 0,
            inputs: TimedQueue::default(),
            busy_until: VirtualMicros::ZERO,
            watches: Vec::new(),
            checked_watches: 0,
            is_check_queued: false,
            serves_anyone: false,
            has_been_complete: false,
            calls: 0,
            outputs: Vec::new(),
            trace: RunTraceHash::default(),
        }
    }

    fn driver(settings: &ModelHostSettings) -> Driver<ModelHostTypes> {
        let ms = |time: VirtualMicros| time.0 / 1_000;
        let lease = match settings.is_long_running {
            true => Lease::Standing { lease_ms: ms(settings.awake) },
            false => Lease::Invoked { awake_ms: ms(settings.awake), quiet_ms: settings.quiet.map(ms) },
        };
        let (confirm, settle, save_every) = (CONFIRM_MAX, SETTLE_MAX, Duration::ZERO);
        let policy = Policy { lease, confirm, settle, prompt: false, save_every };
        Driver::new(policy, VirtualMicros::ZERO.into())
    }

    pub fn with_neighbours(mut self, neighbours: Neighbours) -> Self {
        self.overlay = Some(Arc::new(neighbours));
        self
    }

    pub fn id(&self) -> ModelNodeId {
        self.id
    }

    pub fn name(&self) -> &str {
        self.config.name.as_deref().unwrap_or_default()
    }

    pub fn push_input(&mut self, at: VirtualMicros, input: ModelHostInput) {
        self.inputs.schedule(at, input);
    }

    pub fn is_dead(&self) -> bool {
        self.state == ModelNodeState::Dead
    }

    pub fn is_awake(&self) -> bool {
        self.driver.is_awake()
    }

    /// Returns whether the replica is awake and considers its bootstrap finished.
    pub fn is_complete(&self) -> bool {
        self.is_awake() && self.serves_anyone
    }

    /// Returns the size of the instance's memory in bytes, or 0 if there is no instance.
    pub fn memory_bytes(&self) -> u64 {
        self.instance.as_ref().map_or(0, Instance::memory_bytes)
    }

    pub fn take_outputs(&mut self) -> Vec<ModelHostOutput> {
        std::mem::take(&mut self.outputs)
    }

    /// Returns the time of the host's next turn, or `None` if it is idle until an input arrives.
    pub fn next(&self) -> Option<VirtualMicros> {
        let input = self.inputs.next();
        let due = self.driver.due(self.busy_until.into()).filter(|_| self.state == ModelNodeState::Running);
        let next = [input, due.map(VirtualMicros::from)].into_iter().flatten().min()?;
        Some(next.max(self.busy_until))
    }

    /// Runs all turns that start before `end`. Afterwards, [`ModelNode::next`] is not earlier than
    /// `end`.
    pub fn run_until(&mut self, end: VirtualMicros, counter: &FrameElementCounter) {
        while let Some(now) = self.next().filter(|next| *next < end) {
            while let Some((_, input)) = self.inputs.pop_if(|next| next <= now) {
                self.handle_input(input, now);
            }
            self.turn(now, counter);
        }
    }

    /// Sends a GET request outside the simulation, taking no virtual time and discarding its
    /// effects. Call this only after the run has ended. Returns the status and body, or `None` if
    /// the instance is gone or fails.
    pub fn inspect(&mut self, path: &str) -> Option<(u16, Vec<u8>)> {
        let response = self.instance.as_mut()?.invoke(&get(path)).ok()?;
        Some((response.status, response.body))
    }
}

pub fn get(path: &str) -> dayfly_engine::contract::Request {
    dayfly_engine::contract::Request {
        method: "GET".to_owned(),
        path: path.to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: Vec::new(),
    }
}
