//! The simulated cluster: its nodes, its broker and the event queue that drives virtual time.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use dayfly_core::effect::{Frame, Receipt, Route};
use dayfly_core::snapshot::LogMark;
use dayfly_host::memory_broker::{Bounds, Broker, Source};

use super::client::Client;
use super::node::{Node, NodeId, Phase};
use super::plan::Plan;
use super::trace::Trace;
use super::witness::Witness;
use crate::chance::Chance;
use crate::life::Maker;

/// A message in the simulated broker.
pub type Message = dayfly_host::memory_broker::Message<Rc<[u8]>>;

/// An event in the simulation's queue, scheduled for a point in virtual time.
#[derive(Debug)]
pub enum Event {
    /// A message arrives in an inbox or in the `anyone` queue.
    Arrive(dayfly_host::memory_broker::Route<String>, Message),
    /// The host consumes messages from the node's queues.
    Poll(NodeId),
    /// The host delivers the next batch of the broker log to the node.
    Replay(NodeId),
    /// The host publishes the node's next outgoing frame.
    Pump(NodeId),
    /// The broker reports the outcome of a publish.
    Answer(NodeId, Receipt),
    /// The node's timer fires. Ignored if the number no longer matches the node's
    /// `timer_generation`.
    Tick(NodeId, u64),
    /// The node's awake period with this number ends.
    PeriodEnd(NodeId, u64),
    /// A suspended node is frozen, or terminated if it was shutting down.
    Freeze(NodeId, u64),
    /// A frozen node resumes.
    Thaw(NodeId, u64),
    /// The platform takes a random action, such as starting, freezing or killing a node.
    Platform,
    /// A client sends a random request.
    Client,
}

/// A frame in transit to one queue, as passed to a test's delivery filter.
#[derive(Clone, Copy, Debug)]
pub struct Passing<'a> {
    /// The sending node.
    pub from: NodeId,
    /// The name of the destination inbox, or `None` for the `anyone` queue.
    pub to: Option<&'a str>,
    /// The encoded frame.
    pub body: &'a [u8],
}

/// A captured frame that a node published to the broker.
#[derive(Clone, Debug)]
pub struct Published {
    /// Simulation time of the publish, in milliseconds.
    pub at: u64,
    /// The publishing node.
    pub from: NodeId,
    /// The destination of the frame.
    pub route: Route,
    /// The encoded frame.
    pub body: Rc<[u8]>,
}

/// A test hook that returns `false` to lose a frame in transit.
pub type Filter = Box<dyn FnMut(&Passing<'_>) -> bool>;

/// A test hook that returns `false` to make the broker reject a node's publish.
pub type Gate = Box<dyn FnMut(NodeId, &Frame) -> bool>;

/// A cluster of real replicas with a simulated broker, platform and clients, in virtual time.
pub struct Cluster<'m> {
    /// The workload, fault rates and replica configuration of the run.
    pub plan: Plan,
    /// Simulation time in milliseconds since the Unix epoch.
    pub now: u64,
    /// Every node started so far, including dead ones, indexed by `SimNodeId`.
    pub nodes: Vec<Node>,
    /// The in-memory broker, whose inboxes are keyed by replica name.
    pub broker: Broker<String, Rc<[u8]>>,
    /// RNG for the timing and faults of the broker and the platform.
    pub chance: Chance,
    /// The simulated clients and their sessions.
    pub client: Client,
    /// Checks each call against the reference model. `None` in runs that the model cannot follow,
    /// such as runs with folding or with replicas whose store is not accessible.
    pub witness: Option<Witness>,
    /// A hash of all calls so far, used to check determinism.
    pub trace: Trace,
    /// Optional hook that loses frames, in addition to the plan's random loss.
    pub filter: Option<Filter>,
    /// Optional hook that fails publishes, in addition to the plan's random failures.
    pub gate: Option<Gate>,
    /// The frames published since capturing began, or `None` if capturing is off.
    pub published: Option<Vec<Published>>,
    /// Every saved version of each checkpoint part, oldest first, by part key.
    pub checkpoint: BTreeMap<String, Vec<Vec<u8>>>,
    /// Every awake deadline announced so far, by replica name and incarnation.
    pub announced: BTreeMap<(String, u64), BTreeSet<u64>>,
    /// The highest log mark (last snapshot, and bytes logged since then) in any published frame.
    pub log_mark: LogMark,
    /// Whether the next broadcast frame also appends filler to the broker log, to trigger a
    /// snapshot.
    pub(super) is_log_to_fill: bool,
    /// Number of writes before the last cluster-wide kill that lost no confirmed write. The
    /// confirmed ones among them must be in the final state.
    pub(super) fallen: usize,
    /// Number of times all nodes were killed at once.
    pub falls: u64,
    /// Whether the broker blocks publishers, as RabbitMQ does during a resource alarm.
    pub(super) is_blocked: bool,
    /// Whether the platform and the clients take random actions.
    pub is_stormy: bool,
    /// The nodes that are disconnected from the broker.
    pub(super) cut_off: BTreeSet<NodeId>,
    pub(super) owners: BTreeMap<String, NodeId>,
    /// The latest scheduled arrival time for each sender and queue, used to keep delivery FIFO.
    pub(super) arrivals: BTreeMap<(NodeId, Option<String>), u64>,
    pub(super) events: BTreeMap<(u64, u64), Event>,
    order: u64,
    pub(super) seed: u64,
    /// Creates new replicas. Upgrade tests replace the factory during a run to switch versions.
    pub maker: &'m dyn Maker,
    is_told: bool,
}

/// Start time of every simulation, in Unix milliseconds (September 2026).
const BEGIN_MS: u64 = 1_790_000_000_000;
/// The environment variable that makes simulations log every event to stderr.
const TELL: &str = "DAYFLY_TELL";

impl<'m> Cluster<'m> {
    /// Creates a cluster without nodes.
    pub fn new(seed: u64, plan: Plan, maker: &'m dyn Maker) -> Self {
        let log_bytes = plan.config.log_bytes as usize;
        let bounds = Bounds { inbox_bytes: plan.inbox_bytes, log_bytes, ..Bounds::default() };
        Self {
            now: BEGIN_MS,
            nodes: Vec::new(),
            broker: Broker::new(bounds),
            chance: Chance::new(seed, "platform"),
            client: Client::new(seed),
            witness: (!plan.folds).then(Witness::default),
            trace: Trace::default(),
            filter: None,
            gate: None,
            published: None,
            checkpoint: BTreeMap::new(),
            announced: BTreeMap::new(),
            log_mark: LogMark::default(),
            is_log_to_fill: false,
            fallen: 0,
            falls: 0,
            is_blocked: false,
            is_stormy: false,
            cut_off: BTreeSet::new(),
            owners: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            events: BTreeMap::new(),
            order: 0,
            seed,
            maker,
            is_told: std::env::var_os(TELL).is_some(),
            plan,
        }
    }

    /// Returns `true` with a probability of `thousandths` / 1000.
    pub fn happens(&mut self, thousandths: u64) -> bool {
        thousandths > 0 && self.chance.below(1000) < thousandths
    }

    /// Logs a line to stderr with the elapsed virtual time, if `DAYFLY_TELL` is set.
    pub fn tell(&self, what: impl FnOnce() -> String) {
        if self.is_told {
            eprintln!("{:>8} {}", self.now - BEGIN_MS, what());
        }
    }

    /// Returns the node with this id.
    pub fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }

    /// Returns the ids of all nodes in `phase`.
    pub fn in_phase(&self, phase: Phase) -> Vec<NodeId> {
        (0..self.nodes.len()).map(NodeId).filter(|id| self.node(*id).phase == phase).collect()
    }

    /// Returns the ids of all nodes that are not dead, including frozen ones.
    pub fn living(&self) -> Vec<NodeId> {
        (0..self.nodes.len()).map(NodeId).filter(|id| self.node(*id).lives()).collect()
    }

    /// Returns the simulation time as the `Duration` that the broker's API expects.
    pub fn time(&self) -> Duration {
        Duration::from_millis(self.now)
    }

    /// Schedules `event` for `after_ms` from now. Simultaneous events run in scheduling order.
    pub fn schedule(&mut self, after_ms: u64, event: Event) {
        self.order += 1;
        self.events.insert((self.now + after_ms, self.order), event);
    }

    /// Runs the next event if it is due by `until`. Otherwise advances the time to `until` and
    /// returns `false`.
    pub fn step(&mut self, until: u64) -> Result<bool> {
        match self.events.first_entry() {
            Some(entry) if entry.key().0 <= until => {
                let ((at, _), event) = entry.remove_entry();
                self.now = at;
                self.happen(event)?;
                Ok(true)
            }
            _ => {
                self.now = self.now.max(until);
                Ok(false)
            }
        }
    }

    /// Advances the time by `ms`, running all events that become due.
    pub fn run_for(&mut self, ms: u64) -> Result<()> {
        let until = self.now + ms;
        while self.step(until)? {}
        Ok(())
    }

    fn happen(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Arrive(to, message) => {
                // Ignore the outcome: a queue that rejects the message is just another way to lose
                // it.
                self.broker.publish(&to, &message, self.time(), |_| 1);
                self.expect_polls();
            }
            Event::Poll(id) => self.poll(id)?,
            Event::Replay(id) => self.read_log(id)?,
            Event::Pump(id) => self.pump(id),
            Event::Answer(id, receipt) => self.answer(id, receipt)?,
            Event::Tick(id, order) => {
                let node = self.node(id);
                if node.tick_order == order && matches!(node.phase, Phase::Awake | Phase::Ending) {
                    self.tick(id)?;
                }
            }
            Event::PeriodEnd(id, period) => self.end_period(id, period)?,
            Event::Freeze(id, period) => self.freeze_suspended(id, period),
            Event::Thaw(id, period) => {
                if self.node(id).phase == Phase::Frozen && self.node(id).period == period {
                    self.thaw(id)?;
                }
            }
            Event::Platform | Event::Client if !self.is_stormy => {}
            Event::Platform => self.platform_acts()?,
            Event::Client => self.client_acts()?,
        }
        Ok(())
    }

    /// Returns the frames without a TTL that are in a node's inbox or in transit to it.
    pub fn mail_of(&self, id: NodeId) -> Vec<Rc<[u8]>> {
        let name = &self.node(id).name;
        let coming = self.events.values().filter_map(|event| match event {
            Event::Arrive(dayfly_host::memory_broker::Route::One(to), message) if to == name => Some(message),
            _ => None,
        });
        let waiting = self.broker.inbox(name).into_iter().flatten();
        let lasting = waiting.chain(coming).filter(|message| message.expires.is_none());
        lasting.map(|message| message.body.clone()).collect()
    }

    /// Returns the frames in the `combiner` queue, including delivered but unacknowledged ones.
    pub fn mail_of_combiner(&self) -> impl Iterator<Item = &Rc<[u8]>> + '_ {
        let (waiting, taken) = (self.broker.waiting(Source::Combiner), self.broker.taken(Source::Combiner));
        waiting.chain(taken).map(|message| &message.body)
    }

    /// Returns whether no frame is waiting to be published, delivered or combined.
    pub fn is_still(&self) -> bool {
        let is_mail = |event: &Event| matches!(event, Event::Arrive(..) | Event::Poll(_));
        self.nodes.iter().all(|node| node.outgoing.is_empty())
            && self.mail_of_combiner().next().is_none()
            && !self.events.values().any(is_mail)
    }
}
