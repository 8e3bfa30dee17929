//! The single-threaded part of the simulation: the broker, platform, clients and metrics, driven by
//! one event queue.
//!
//! Its outputs reach a host no sooner than the minimum network latency, so hosts can run in
//! parallel for that long without waiting for it.

mod event;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dayfly_engine::{Chance, Runtime};

use super::agenda::Agenda;
use super::broker::{Broker, Tally};
use super::clients::{Clients, Then};
use super::measure::{Interval, Requests, Sight, Times};
use super::message::{Deed, NodeId, Output, Reach};
use super::moment::Moment;
use super::network::{Distances, Line};
use super::node::Node;
use super::platform::{Birth, KEEPER_ROUND, Orders, PlatformModel};
use super::scenario::Scenario;
use super::trace::{Trace, seed_for};

#[derive(Debug)]
enum ModelEvent {
    /// An action that a host took at the given time reaches the broker, platform, clients or
    /// metrics.
    Done(NodeId, Moment, Deed),
    Client(usize),
    Fill(usize),
    /// Reclaims the environment if it has stayed frozen since the given time.
    Reclaim(NodeId, Moment),
    Keep,
    Outage(usize, bool),
    Begin,
    Interval,
}

#[derive(Debug)]
struct Way {
    place: usize,
    line: Line,
    last_arrival: Moment,
    is_alive: bool,
    begun: Moment,
}

#[derive(Debug)]
struct Pending {
    client: usize,
    asked: Moment,
    then: Then,
}

#[derive(Default)]
pub struct Round {
    /// Newly started replicas, ordered by node id.
    #[expect(clippy::vec_box, reason = "they are large, and passed from thread to thread")]
    pub born: Vec<Box<Node>>,
    pub reach: Vec<Reach>,
}

#[derive(Default)]
pub struct Books {
    /// The broker's counters at the end of the warm-up.
    pub before: Tally,
    /// The broker's counters at the end of the previous interval.
    last: Tally,
    /// Request statistics, indexed by client group.
    pub requests: Vec<Requests>,
    pub sight: Sight,
    /// Bootstrap times, from the start of a replica until it has the whole database.
    pub fills: Times,
    /// The largest number of awake periods that a replica needed to bootstrap.
    pub fill_periods_max: u32,
    pub lost_reasons: Vec<String>,
    pub series: Vec<Interval>,
    /// Total successful requests at the end of the previous interval.
    told: u64,
}

pub struct Center {
    scenario: Arc<Scenario>,
    distances: Distances,
    begin: Moment,
    pub broker: Broker,
    pub platform: PlatformModel,
    pub clients: Clients,
    agenda: Agenda<ModelEvent>,
    ways: Vec<Way>,
    /// The broker's inbound bandwidth, shared by all replicas.
    ingress: Line,
    chance: Chance,
    /// Regions that currently have a network outage.
    cut: BTreeSet<String>,
    pending: BTreeMap<u64, Pending>,
    last_followed: Option<Moment>,
    pub books: Books,
    orders: Orders,
    round: Round,
    pub trace: Trace,
}

impl Center {
    pub fn new(scenario: &Arc<Scenario>, config: dayfly_engine::contract::Config, runtime: Runtime) -> Self {
        let seed = scenario.seed;
        let distances = Distances::of(scenario);
        let platform = PlatformModel::new(scenario, config, runtime, seed, distances.to_client);
        let clients = Clients::new(scenario, &platform.slot_places(), seed);
        let begin = Moment::from_s(scenario.warmup_s);
        let books = Books {
            requests: vec![Requests::default(); scenario.clients.len()],
            sight: Sight::new(begin, Moment::from_s(scenario.measure.series_s)),
            ..Books::default()
        };
        let mut center = Self {
            broker: Broker::new(scenario, distances.clone(), seed_for(seed, "broker", 0)),
            distances,
            begin,
            platform,
            clients,
            agenda: Agenda::default(),
            ways: Vec::new(),
            ingress: Line::default(),
            chance: Chance::new(seed_for(seed, "network", 0)),
            cut: BTreeSet::new(),
            pending: BTreeMap::new(),
            last_followed: None,
            books,
            orders: Orders::default(),
            round: Round::default(),
            trace: Trace::default(),
            scenario: Arc::clone(scenario),
        };
        center.plan_all();
        center
    }

    fn plan_all(&mut self) {
        // Schedule `Begin` first, so that other events at the same instant are included in the
        // metrics.
        self.plan(self.begin, ModelEvent::Begin);
        for (slot, at) in self.platform.first_starts().into_iter().enumerate() {
            self.plan(at, ModelEvent::Fill(slot));
        }
        for client in 0..self.clients.len() {
            if let Some(at) = self.clients.first(client) {
                self.plan(at, ModelEvent::Client(client));
            }
        }
        for (index, outage) in self.scenario.clone().outages.iter().enumerate() {
            self.plan(self.begin + Moment::from_s(outage.from_s), ModelEvent::Outage(index, true));
            self.plan(self.begin + Moment::from_s(outage.to_s), ModelEvent::Outage(index, false));
        }
        self.plan(KEEPER_ROUND, ModelEvent::Keep);
        self.plan(self.begin + self.interval(), ModelEvent::Interval);
    }

    fn interval(&self) -> Moment {
        Moment::from_s(self.scenario.measure.series_s)
    }

    fn plan(&mut self, at: Moment, event: ModelEvent) {
        self.agenda.plan(at, event);
    }

    pub fn next(&self) -> Option<Moment> {
        self.agenda.next()
    }

    /// Returns the minimum network latency, which bounds how far hosts can run ahead without
    /// synchronizing.
    pub fn lookahead(&self) -> Moment {
        self.distances.least()
    }

    /// Schedules a host's output to be handled after the appropriate network delay.
    pub fn hear(&mut self, from: NodeId, output: Output) {
        let Output { at, what } = output;
        let heard = match &what {
            Deed::Attach { .. } | Deed::Detach | Deed::Serve(_) | Deed::Acknowledge(_) | Deed::ReadLog { .. } => {
                self.arrival(from, at, 0)
            }
            Deed::Publish { frame, .. } => self.arrival(from, at, frame.body.bytes.len()),
            Deed::Answer(_) | Deed::Complete { .. } | Deed::Frozen | Deed::Ended(_) => at + self.distances.to_client,
            // Observations have no real latency, but handling them sooner than the lookahead would
            // put them into a window that has already been simulated.
            Deed::Seen { .. } | Deed::Gone { .. } => at + self.distances.least(),
        };
        self.plan(heard, ModelEvent::Done(from, at, what));
    }

    /// Returns when a message of `bytes` bytes that a host sends at `at` reaches the broker.
    fn arrival(&mut self, from: NodeId, at: Moment, bytes: usize) -> Moment {
        let way = &mut self.ways[from.index()];
        let latency = self.distances.to_broker[way.place];
        let jitter = latency.0 as f64 * self.distances.jitter * self.chance.next_f64();
        let gone = if bytes > 0 { way.line.send(at, bytes, self.distances.mbit[way.place]) } else { at };
        let at = gone + latency + Moment(jitter as u64);
        let at = if bytes > 0 { self.ingress.send(at, bytes, self.scenario.network.broker_mbit) } else { at };
        way.last_arrival = way.last_arrival.max(at);
        way.last_arrival
    }

    /// Handles all events before `end`. Returns the resulting new replicas and host inputs.
    pub fn run_until(&mut self, end: Moment) -> Round {
        while let Some((at, event)) = self.agenda.take(|next| next < end) {
            self.happen(event, at);
            self.take_in_orders();
        }
        std::mem::take(&mut self.round)
    }

    fn take_in_orders(&mut self) {
        self.round.reach.append(&mut self.broker.outgoing);
        let Orders { mut reach, born, reclaim } = std::mem::take(&mut self.orders);
        self.round.reach.append(&mut reach);
        for Birth { node, place, at } in born {
            self.broker.expect(node.name(), place);
            let line = Line::default();
            self.ways.push(Way { place, line, last_arrival: Moment::ZERO, is_alive: true, begun: at });
            self.round.born.push(node);
        }
        for (at, id, since) in reclaim {
            self.plan(at, ModelEvent::Reclaim(id, since));
        }
    }
}
