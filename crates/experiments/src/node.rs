//! A simulated host and its replica: a real component instance, driven by `dayfly-driver` in
//! virtual time.
//!
//! A host runs in *turns*, which start when an input arrives or a timer is due. In a turn it makes
//! all calls that the driver requests, each of which takes some virtual time. Messages that arrive
//! meanwhile are batched into one later call, as on a real host.
//!
//! A host never accesses another replica and only emits [`Output`] values, so hosts can take their
//! turns in parallel.

mod counter;
mod effects;
mod model;
mod turn;

use std::sync::Arc;
use std::time::Duration;

use dayfly_driver::{Driver, Lease, Policy};
use dayfly_engine::contract::Config;
use dayfly_engine::{Instance, Runtime, VirtualClock};

pub use self::counter::Counter;
use self::model::Model;
use super::agenda::Agenda;
use super::message::{Input, NodeId, Output};
use super::moment::Moment;
use super::trace::Trace;

#[derive(Clone, Debug)]
pub struct Habits {
    /// If true, the replica stays awake until it is killed. Otherwise it is only awake after an
    /// invocation.
    pub stands: bool,
    /// Length of each awake period that the replica announces.
    pub awake: Moment,
    /// Idle time after which an awake period ends early, or `None` if it never does.
    pub quiet: Option<Moment>,
    /// Time that a frozen replica needs to resume before it connects to the broker.
    pub thaw: Moment,
    pub call: Moment,
    /// Additional processing time per KiB of frames, in microseconds.
    pub kib_us: u64,
    pub counts_elements: bool,
}

#[derive(Clone, Debug)]
pub struct Neighbours {
    pub names: Vec<String>,
    pub interval_ms: u32,
}

/// How long a client waits for the broker's confirmation. This timeout and `SETTLE_MAX`, the wait
/// for pending publishes before a freeze, match those in `crates/engine`.
const CONFIRM_MAX: Duration = Duration::from_secs(10);
const SETTLE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Life {
    Unborn,
    Begun,
    Dead,
}

pub struct Node {
    id: NodeId,
    config: Config,
    /// The replica's overlay neighbours, or `None` if it broadcasts to all replicas.
    overlay: Option<Arc<Neighbours>>,
    habits: Arc<Habits>,
    runtime: Runtime,
    seed: u64,
    clock: VirtualClock,
    /// The component instance, or `None` before the replica starts and after it stops.
    instance: Option<Instance>,
    life: Life,
    driver: Driver<Model>,
    link: Option<u32>,
    links: u32,
    inputs: Agenda<Input>,
    /// The virtual time at which the host's current calls finish.
    busy_until: Moment,
    /// Tracked writes that this replica has not seen yet, as pairs of write id and session token.
    watches: Vec<(u64, Arc<str>)>,
    /// Whether a check of `watches` is already queued in the driver.
    is_looking: bool,
    serves_anyone: bool,
    has_been_complete: bool,
    pub calls: u64,
    outputs: Vec<Output>,
    pub trace: Trace,
}

impl Node {
    pub fn new(id: NodeId, config: Config, habits: Arc<Habits>, runtime: Runtime, seed: u64) -> Self {
        let driver = Self::driver(&habits);
        Self {
            id,
            config,
            overlay: None,
            habits,
            runtime,
            seed,
            clock: VirtualClock::at_ms(0),
            instance: None,
            life: Life::Unborn,
            driver,
            link: None,
            links: 0,
            inputs: Agenda::default(),
            busy_until: Moment::ZERO,
            watches: Vec::new(),
            is_looking: false,
            serves_anyone: false,
            has_been_complete: false,
            calls: 0,
            outputs: Vec::new(),
            trace: Trace::default(),
        }
    }

    fn driver(habits: &Habits) -> Driver<Model> {
        let ms = |time: Moment| time.0 / 1_000;
        let lease = match habits.stands {
            true => Lease::Standing { lease_ms: ms(habits.awake) },
            false => Lease::Invoked { awake_ms: ms(habits.awake), quiet_ms: habits.quiet.map(ms) },
        };
        let (confirm, settle, save_every) = (CONFIRM_MAX, SETTLE_MAX, Duration::ZERO);
        let policy = Policy { lease, confirm, settle, prompt: false, save_every, log_over_link: true, is_model: false };
        Driver::new(policy, Moment::ZERO.into())
    }

    pub fn with_neighbours(mut self, neighbours: Neighbours) -> Self {
        self.overlay = Some(Arc::new(neighbours));
        self
    }

    pub fn id(&self) -> NodeId {
        self.id
    }

    pub fn name(&self) -> &str {
        self.config.name.as_deref().unwrap_or_default()
    }

    pub fn reach(&mut self, at: Moment, input: Input) {
        self.inputs.plan(at, input);
    }

    pub fn is_dead(&self) -> bool {
        self.life == Life::Dead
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

    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// Returns the time of the host's next turn, or `None` if it is idle until an input arrives.
    pub fn next(&self) -> Option<Moment> {
        let input = self.inputs.next();
        let due = self.driver.due(self.busy_until.into()).filter(|_| self.life == Life::Begun);
        let next = [input, due.map(Moment::from)].into_iter().flatten().min()?;
        Some(next.max(self.busy_until))
    }

    /// Runs all turns that start before `end`. Afterwards, [`Node::next`] is not earlier than
    /// `end`.
    pub fn run_until(&mut self, end: Moment, counter: &Counter) {
        while let Some(now) = self.next().filter(|next| *next < end) {
            while let Some((_, input)) = self.inputs.take(|next| next <= now) {
                self.absorb(input, now);
            }
            self.turn(now, counter);
        }
    }

    /// Sends a GET request outside the simulation, taking no virtual time and discarding its
    /// effects. Call this only after the run has ended. Returns the status and body, or `None` if
    /// the instance is gone or fails.
    pub fn inquire(&mut self, path: &str) -> Option<(u16, Vec<u8>)> {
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
