//! A replica and its host: a real instance of the component, driven by `dayfly-driver` as any other, but in virtual time.
//!
//! A host does nothing between two *turns*. It has a turn when something reached it, or when something is due; in it,
//! it makes all calls that the driver asks for, each of which takes some virtual time. So messages that arrive while
//! it is busy are taken in by one call, as they are in reality. Nothing here looks at another replica: what is to reach
//! somebody is an [`Output`], and so any number of hosts may have their turns at once.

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
    /// Awake until killed; else only as long as invocations grant.
    pub stands: bool,
    /// For how long it announces to be awake: a lease, or what an invocation grants.
    pub awake: Moment,
    /// After how long of quiet an awake period ends early.
    pub quiet: Option<Moment>,
    /// From a wake until its link is asked for: a thaw.
    pub thaw: Moment,
    pub call: Moment,
    /// What a KiB of frames takes besides, in microseconds.
    pub kib_us: u64,
    pub counts_elements: bool,
}

#[derive(Clone, Debug)]
pub struct Neighbours {
    pub names: Vec<String>,
    pub interval_ms: u32,
}

/// The same waits as those of `crates/engine`: a client's for the broker's confirmation, and a freeze's for what was sent.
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
    /// None: it speaks to everyone.
    overlay: Option<Arc<Neighbours>>,
    habits: Arc<Habits>,
    runtime: Runtime,
    seed: u64,
    clock: VirtualClock,
    /// None before its birth and after its death.
    instance: Option<Instance>,
    life: Life,
    driver: Driver<Model>,
    link: Option<u32>,
    links: u32,
    inputs: Agenda<Input>,
    /// Until when its calls take.
    busy_until: Moment,
    /// Writes that are followed, and what names them.
    watches: Vec<(u64, Arc<str>)>,
    /// It is to look whether it has seen some of them.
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

    /// Whether it is awake and has the whole database, as far as it knows.
    pub fn is_complete(&self) -> bool {
        self.is_awake() && self.serves_anyone
    }

    /// How large its memory is, in bytes; 0, where there is none.
    pub fn memory_bytes(&self) -> u64 {
        self.instance.as_ref().map_or(0, Instance::memory_bytes)
    }

    pub fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// When it has its next turn; none: when something reaches it.
    pub fn next(&self) -> Option<Moment> {
        let input = self.inputs.next();
        let due = self.driver.due(self.busy_until.into()).filter(|_| self.life == Life::Begun);
        let next = [input, due.map(Moment::from)].into_iter().flatten().min()?;
        Some(next.max(self.busy_until))
    }

    /// Has all its turns that come before that time. Afterwards [`Node::next`] is not before it.
    pub fn run_until(&mut self, end: Moment, counter: &Counter) {
        while let Some(now) = self.next().filter(|next| *next < end) {
            while let Some((_, input)) = self.inputs.take(|next| next <= now) {
                self.absorb(input, now);
            }
            self.turn(now, counter);
        }
    }

    /// Asks the component something that belongs to no run: it costs no time, and nobody hears of it. Only after the
    /// end. None where there is no instance any more.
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
