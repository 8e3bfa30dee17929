//! The single-threaded part of the simulation: the broker, platform, clients and metrics, driven by
//! one event queue.
//!
//! Its outputs reach a host no sooner than the minimum network latency, so hosts can run in
//! parallel for that long without waiting for it.

mod event;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dayfly_engine::{Rng, Runtime};

use super::broker::{ModelBroker, ModelBrokerStats};
use super::clients::{ClientPool, ResponseAction};
use super::measure::{DurationSamples, Interval, Requests, VisibilityTracker};
use super::message::{ModelHostAction, ModelHostOutput, ModelNodeId, ScheduledInput};
use super::network::{FifoResource, NetworkLatencies};
use super::node::ModelNode;
use super::platform::{KEEPER_INTERVAL, PlatformModel, PlatformOutputs, StartedNode};
use super::scenario::ExperimentScenario;
use super::timed_queue::TimedQueue;
use super::trace::{RunTraceHash, seed_for};
use super::virtual_time::VirtualMicros;

#[derive(Debug)]
enum ModelEvent {
    /// An action that a host took at the given time has crossed the simulated network and must now
    /// be handled.
    Done(ModelNodeId, VirtualMicros, ModelHostAction),
    Client(usize),
    Fill(usize),
    /// Kills the replica's serverless environment if it has stayed frozen since the given time.
    Reclaim(ModelNodeId, VirtualMicros),
    Keep,
    Outage(usize, bool),
    Begin,
    Interval,
}

#[derive(Debug)]
struct Uplink {
    place: usize,
    bandwidth: FifoResource,
    last_arrival: VirtualMicros,
    is_alive: bool,
    started_at: VirtualMicros,
}

#[derive(Debug)]
struct PendingClientRequest {
    client: usize,
    sent_at: VirtualMicros,
    follow_up: ResponseAction,
}

#[derive(Default)]
pub struct WindowOutput {
    /// Newly started replicas, ordered by node id.
    #[expect(clippy::vec_box, reason = "they are large, and passed from thread to thread")]
    pub started: Vec<Box<ModelNode>>,
    pub inputs: Vec<ScheduledInput>,
}

#[derive(Default)]
pub struct RunMetrics {
    /// The broker's counters at the end of the warm-up.
    pub before: ModelBrokerStats,
    /// The broker's counters at the end of the previous interval.
    last: ModelBrokerStats,
    /// Request statistics, indexed by client group.
    pub requests: Vec<Requests>,
    pub visibility: VisibilityTracker,
    /// Bootstrap times, from the start of a replica until it has the whole database.
    pub bootstraps: DurationSamples,
    /// The largest number of times that any replica had to be woken before it finished
    /// bootstrapping.
    pub bootstrap_periods_max: u32,
    pub lost_reasons: Vec<String>,
    pub series: Vec<Interval>,
    /// Total successful requests at the end of the previous interval.
    last_succeeded: u64,
}

pub struct ModelCoordinator {
    scenario: Arc<ExperimentScenario>,
    distances: NetworkLatencies,
    begin: VirtualMicros,
    pub broker: ModelBroker,
    pub platform: PlatformModel,
    pub clients: ClientPool,
    events: TimedQueue<ModelEvent>,
    uplinks: Vec<Uplink>,
    /// The broker's inbound bandwidth, shared by all replicas.
    ingress: FifoResource,
    rng: Rng,
    /// Regions that currently have a network outage.
    cut: BTreeSet<String>,
    pending: BTreeMap<u64, PendingClientRequest>,
    last_tracked: Option<VirtualMicros>,
    pub metrics: RunMetrics,
    orders: PlatformOutputs,
    output: WindowOutput,
    pub trace: RunTraceHash,
}

impl ModelCoordinator {
    pub fn new(scenario: &Arc<ExperimentScenario>, config: dayfly_engine::contract::Config, runtime: Runtime) -> Self {
        let seed = scenario.seed;
        let distances = NetworkLatencies::of(scenario);
        let platform = PlatformModel::new(scenario, config, runtime, seed, distances.to_client);
        let clients = ClientPool::new(scenario, &platform.slot_places(), seed);
        let begin = VirtualMicros::from_s(scenario.warmup_s);
        let metrics = RunMetrics {
            requests: vec![Requests::default(); scenario.clients.len()],
            visibility: VisibilityTracker::new(begin, VirtualMicros::from_s(scenario.measure.series_s)),
            ..RunMetrics::default()
        };
        let mut coordinator = Self {
            broker: ModelBroker::new(scenario, distances.clone(), seed_for(seed, "broker", 0)),
            distances,
            begin,
            platform,
            clients,
            events: TimedQueue::default(),
            uplinks: Vec::new(),
            ingress: FifoResource::default(),
            rng: Rng::new(seed_for(seed, "network", 0)),
            cut: BTreeSet::new(),
            pending: BTreeMap::new(),
            last_tracked: None,
            metrics,
            orders: PlatformOutputs::default(),
            output: WindowOutput::default(),
            trace: RunTraceHash::default(),
            scenario: Arc::clone(scenario),
        };
        coordinator.schedule_initial_events();
        coordinator
    }

    fn schedule_initial_events(&mut self) {
        // `Begin` ends the warm-up and starts measurement. Events with equal times run in insertion
        // order, so schedule `Begin` first. Other events at the same time are then included in the
        // measurement.
        self.schedule(self.begin, ModelEvent::Begin);
        for (slot, at) in self.platform.first_starts().into_iter().enumerate() {
            self.schedule(at, ModelEvent::Fill(slot));
        }
        for client in 0..self.clients.len() {
            if let Some(at) = self.clients.first(client) {
                self.schedule(at, ModelEvent::Client(client));
            }
        }
        for (index, outage) in self.scenario.clone().outages.iter().enumerate() {
            self.schedule(self.begin + VirtualMicros::from_s(outage.from_s), ModelEvent::Outage(index, true));
            self.schedule(self.begin + VirtualMicros::from_s(outage.to_s), ModelEvent::Outage(index, false));
        }
        self.schedule(KEEPER_INTERVAL, ModelEvent::Keep);
        self.schedule(self.begin + self.interval(), ModelEvent::Interval);
    }

    fn interval(&self) -> VirtualMicros {
        VirtualMicros::from_s(self.scenario.measure.series_s)
    }

    fn schedule(&mut self, at: VirtualMicros, event: ModelEvent) {
        self.events.schedule(at, event);
    }

    pub fn next(&self) -> Option<VirtualMicros> {
        self.events.next()
    }

    /// Returns the minimum network latency, which bounds how far hosts can run ahead without
    /// synchronizing.
    pub fn lookahead(&self) -> VirtualMicros {
        self.distances.min_latency()
    }

    /// Schedules a host's output to be handled after the appropriate network delay.
    pub fn accept_output(&mut self, from: ModelNodeId, output: ModelHostOutput) {
        let ModelHostOutput { at, action } = output;
        let handled_at = match &action {
            ModelHostAction::Attach { .. }
            | ModelHostAction::Detach
            | ModelHostAction::Serve(_)
            | ModelHostAction::Acknowledge(_)
            | ModelHostAction::ReadLog { .. } => self.arrival(from, at, 0),
            ModelHostAction::Publish { frame, .. } => self.arrival(from, at, frame.body.bytes.len()),
            ModelHostAction::ModelResponse(_)
            | ModelHostAction::Complete { .. }
            | ModelHostAction::Frozen
            | ModelHostAction::Ended(_) => at + self.distances.to_client,
            // These reports are only measurements and cross no network. Delay them by the minimum
            // latency anyway, because the coordinator runs up to that far ahead of the hosts and
            // cannot handle an event in its past.
            ModelHostAction::Seen { .. } | ModelHostAction::Gone { .. } => at + self.distances.min_latency(),
        };
        self.schedule(handled_at, ModelEvent::Done(from, at, action));
    }

    /// Returns when a message of `bytes` bytes that a host sends at `at` reaches the broker.
    fn arrival(&mut self, from: ModelNodeId, at: VirtualMicros, bytes: usize) -> VirtualMicros {
        let uplink = &mut self.uplinks[from.index()];
        let latency = self.distances.to_broker[uplink.place];
        let jitter = latency.0 as f64 * self.distances.jitter * self.rng.next_f64();
        let sent_at = if bytes > 0 { uplink.bandwidth.send(at, bytes, self.distances.mbit[uplink.place]) } else { at };
        let at = sent_at + latency + VirtualMicros(jitter as u64);
        let at = if bytes > 0 { self.ingress.send(at, bytes, self.scenario.network.broker_mbit) } else { at };
        uplink.last_arrival = uplink.last_arrival.max(at);
        uplink.last_arrival
    }

    /// Handles all events before `end`. Returns the resulting new replicas and host inputs.
    pub fn run_until(&mut self, end: VirtualMicros) -> WindowOutput {
        while let Some((at, event)) = self.events.pop_if(|next| next < end) {
            self.handle_event(event, at);
            self.collect_outputs();
        }
        std::mem::take(&mut self.output)
    }

    fn collect_outputs(&mut self) {
        self.output.inputs.append(&mut self.broker.outgoing);
        let PlatformOutputs { mut inputs, started, reclaim } = std::mem::take(&mut self.orders);
        self.output.inputs.append(&mut inputs);
        for StartedNode { node, place, at } in started {
            self.broker.register(node.name(), place);
            let bandwidth = FifoResource::default();
            self.uplinks.push(Uplink {
                place,
                bandwidth,
                last_arrival: VirtualMicros::ZERO,
                is_alive: true,
                started_at: at,
            });
            self.output.started.push(node);
        }
        for (at, id, since) in reclaim {
            self.schedule(at, ModelEvent::Reclaim(id, since));
        }
    }
}
