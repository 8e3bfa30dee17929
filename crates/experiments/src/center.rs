//! Everything of a run but the replicas and their hosts: broker, platform, clients and the books, in one line of
//! events. What it decides reaches a host after the least latency at the earliest, so hosts need not wait for it within
//! that.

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
    /// A host's deed of that time reaches the broker, or is heard of by platform, clients and books.
    Done(NodeId, Moment, Deed),
    Client(usize),
    Fill(usize),
    /// An environment may have been idle since then for long enough.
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
    /// Replicas that come into being, in the order of their numbers.
    #[expect(clippy::vec_box, reason = "they are large, and passed from thread to thread")]
    pub born: Vec<Box<Node>>,
    pub reach: Vec<Reach>,
}

#[derive(Default)]
pub struct Books {
    /// What the broker had counted when counting began.
    pub before: Tally,
    /// What it had counted at the end of the last interval.
    last: Tally,
    /// By kind of clients.
    pub requests: Vec<Requests>,
    pub sight: Sight,
    /// From a replica's start until it had the whole database.
    pub fills: Times,
    /// In how many awake periods, at most.
    pub fill_periods_max: u32,
    pub lost_reasons: Vec<String>,
    pub series: Vec<Interval>,
    /// How many requests succeeded up to the last interval.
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
    /// The broker's line from outside.
    ingress: Line,
    chance: Chance,
    /// Regions whose network is cut.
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
        // First of its moment: what happens then counts.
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

    /// What nothing is ahead of: how far hosts may go by themselves.
    pub fn lookahead(&self) -> Moment {
        self.distances.least()
    }

    /// A host has done something; it will be heard of here in its time.
    pub fn hear(&mut self, from: NodeId, output: Output) {
        let Output { at, what } = output;
        let heard = match &what {
            Deed::Attach { .. } | Deed::Detach | Deed::Serve(_) | Deed::Acknowledge(_) | Deed::ReadLog { .. } => {
                self.arrival(from, at, 0)
            }
            Deed::Publish { frame, .. } => self.arrival(from, at, frame.body.bytes.len()),
            Deed::Answer(_) | Deed::Complete { .. } | Deed::Frozen | Deed::Ended(_) => at + self.distances.to_client,
            // Observers take no time; but what they see must not be heard of before hosts are as far.
            Deed::Seen { .. } | Deed::Gone { .. } => at + self.distances.least(),
        };
        self.plan(heard, ModelEvent::Done(from, at, what));
    }

    /// When something of so many bytes that a host sends then reaches the broker.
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

    /// Lets everything happen that comes before that time. Gives what is to be done at hosts.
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
