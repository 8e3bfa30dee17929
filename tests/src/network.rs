//! Runs the replicas of a conformance scenario in the simulation, with one [`SimCluster`] per
//! cluster name. It inspects each event before the simulation handles it, and applies the
//! scenario's faults in place of random ones.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use dayfly_common::memory_broker::{Route, Source};
use dayfly_conformance::control::{RouteKind, ScenarioBrokerMode};
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, FrameId, PublishOutcome, Receipt};
use dayfly_simulation::cluster::{SimCluster, SimEvent, SimMessage};
use dayfly_simulation::instance::InstanceFactory;
use dayfly_simulation::node::{SimNode, SimNodeId, SimNodePhase};
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::rng::SimRng;

use crate::faults::{DeliveryEffect, FaultRules, route_kind};

/// The virtual time at the start of every scenario: 2026-01-01 00:00 UTC.
const START_MS: u64 = 1_767_225_600_000;

/// The default awake period. It is renewed when half of it has passed.
const AWAKE_PERIOD_MS: u64 = 3_600_000;

/// The maximum number of frames in one `receive` call.
const BATCH_MAX: u64 = 256;

/// The largest latency with a seed other than 0.
const JITTER_MS: u64 = 20;

/// Identifies one incarnation of a replica: the index of its cluster, and its node there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaId(usize, SimNodeId);

/// The simulated clusters of one scenario, on a common clock.
pub struct ScenarioNetwork {
    seed: u64,
    factory: &'static dyn InstanceFactory,
    clusters: Vec<SimCluster<'static>>,
    /// The id and label of every replica, in start order and including dead ones.
    pub labels: Vec<(ReplicaId, String)>,
    /// The replicas in the order in which they were last woken. The first awake one is the
    /// combiner.
    wake_order: Vec<ReplicaId>,
    /// The partition and the pending faults.
    pub rules: FaultRules,
    /// Messages that a partition holds, each with its cluster and queue.
    held: Vec<(usize, Route<String>, SimMessage)>,
    /// Messages of the `anyone` queue for which there is no reachable consumer yet.
    unserved: Vec<(usize, SimMessage)>,
    /// Published frames whose outcome the broker withholds until it recovers.
    withheld: BTreeSet<(ReplicaId, FrameId)>,
    /// The number of frames and bytes delivered to each replica since the last `mark` step, by
    /// label.
    pub delivered: BTreeMap<String, (u64, u64)>,
    /// The total number of frames delivered, by receiver label and sender label.
    pub delivered_ever: BTreeMap<(String, String), u64>,
}

impl ScenarioNetwork {
    /// Creates a network without replicas. With seed 0, every delivery takes one millisecond. Other
    /// seeds use random latencies, which reorder frames.
    pub fn new(seed: u64, factory: &'static dyn InstanceFactory) -> Self {
        Self {
            seed,
            factory,
            clusters: Vec::new(),
            labels: Vec::new(),
            wake_order: Vec::new(),
            rules: FaultRules::default(),
            held: Vec::new(),
            unserved: Vec::new(),
            withheld: BTreeSet::new(),
            delivered: BTreeMap::new(),
            delivered_ever: BTreeMap::new(),
        }
    }

    /// Returns the virtual time in Unix milliseconds.
    pub fn now(&self) -> u64 {
        self.clusters.first().map_or(START_MS, |cluster| cluster.now)
    }

    /// Starts a replica without waking it. The first replica of a cluster sets the inbox capacity.
    pub fn start(&mut self, label: &str, config: Config, inbox_bytes: usize, offset_ms: i64) -> Result<ReplicaId> {
        let found = self.clusters.iter().position(|cluster| cluster.plan.config.cluster == config.cluster);
        let index = found.unwrap_or_else(|| self.add_cluster(&config.cluster, inbox_bytes));
        let id = ReplicaId(index, self.clusters[index].start(config, offset_ms)?);
        self.labels.push((id, label.to_owned()));
        self.flush(id).map(|()| id)
    }

    fn add_cluster(&mut self, name: &str, inbox_bytes: usize) -> usize {
        let jitter_ms = if self.seed == 0 { 1 } else { JITTER_MS };
        let plan = SimPlan {
            start_ms: self.now(),
            latency_ms: 1..2,
            lateness: 1_000,
            late_ms: jitter_ms,
            confirm_ms: jitter_ms,
            poll_ms: 1,
            inbox_bytes,
            folds: true,
            checks_contract: true,
            accepts_incomplete: false,
            transmits_shares: true,
            config: Config::with_defaults(name),
            ..SimPlan::fault_free()
        };
        // Each cluster needs its own seed, or its replicas would get the writer ids of another.
        let mut cluster = SimCluster::new(SimRng::new(self.seed, name).number(), plan, self.factory);
        cluster.broker.bounds.log_bytes = usize::MAX;
        cluster.delivered = Some(Vec::new());
        cluster.start_capture();
        self.clusters.push(cluster);
        self.clusters.len() - 1
    }

    /// Returns the most recently started replica with this label.
    pub fn find(&self, label: &str) -> Result<ReplicaId> {
        let found = self.labels.iter().rfind(|(_, other)| other == label);
        found.map(|(id, _)| *id).with_context(|| format!("no replica has been started as {label:?}"))
    }

    fn label(&self, id: ReplicaId) -> &str {
        self.labels.iter().find(|(other, _)| *other == id).map_or("", |(_, label)| label)
    }

    /// Returns a replica's node.
    pub fn node(&self, id: ReplicaId) -> &SimNode {
        self.clusters[id.0].node(id.1)
    }

    /// Returns the awake replicas with their labels, in start order.
    pub fn awake(&self) -> impl Iterator<Item = (&SimNode, &String)> {
        let all = self.labels.iter().map(|(id, label)| (self.node(*id), label));
        all.filter(|(node, _)| node.phase == SimNodePhase::Awake)
    }

    /// Returns the frames that a replica has published, newest first, optionally filtered by route.
    pub fn published(&self, id: ReplicaId, route: Option<RouteKind>) -> Vec<Vec<u8>> {
        let own = self.clusters[id.0].published.iter().flatten().rev().filter(|frame| frame.from == id.1);
        let matching = own.filter(|frame| route.is_none_or(|route| route == route_kind(&frame.route)));
        matching.map(|frame| frame.body.to_vec()).collect()
    }

    /// Runs `action` on a replica's cluster and node, and publishes the resulting frames.
    pub fn act<T>(
        &mut self,
        id: ReplicaId,
        action: impl FnOnce(&mut SimCluster<'static>, SimNodeId) -> Result<T>,
    ) -> Result<T> {
        let result = action(&mut self.clusters[id.0], id.1).with_context(|| self.label(id).to_owned())?;
        self.flush(id).map(|()| result)
    }

    /// Publishes a replica's frames and replays the broker log at once, so that a scenario's next
    /// step cannot overtake them.
    fn flush(&mut self, id: ReplicaId) -> Result<()> {
        use ScenarioBrokerMode::{Hanging, Refusing, Silent};
        let (cluster, mode) = (&mut self.clusters[id.0], self.rules.fault_mode);
        cluster.publish_filter = Some(Box::new(move |_, _| !matches!(mode, Refusing | Hanging)));
        loop {
            while let Some(frame) = cluster.nodes[id.1.0].outgoing.pop_front() {
                self.withheld.extend(matches!(mode, Silent | Hanging).then_some((id, frame.id)));
                cluster.publish(id.1, &frame);
            }
            if cluster.node(id.1).replaying.is_none() {
                return Ok(());
            }
            cluster.read_log(id.1)?;
        }
    }

    /// Wakes a replica for `awake_ms`, or until further notice.
    pub fn wake(&mut self, id: ReplicaId, awake_ms: Option<u64>) -> Result<Effects> {
        self.wake_order.retain(|other| *other != id);
        self.wake_order.push(id);
        self.act(id, |cluster, node| match awake_ms {
            Some(awake_ms) => cluster.wake(node, awake_ms),
            None => cluster.keep_awake(node, AWAKE_PERIOD_MS),
        })
    }

    /// Sets the broker's fault mode. When the broker recovers, publishers receive the outcomes that
    /// it withheld.
    pub fn set_fault_mode(&mut self, mode: ScenarioBrokerMode) {
        let verdict = match (std::mem::replace(&mut self.rules.fault_mode, mode), mode) {
            (ScenarioBrokerMode::Silent, ScenarioBrokerMode::Fine) => PublishOutcome::Confirmed,
            (ScenarioBrokerMode::Hanging, ScenarioBrokerMode::Fine) => PublishOutcome::Failed,
            _ => return,
        };
        for (ReplicaId(index, node), id) in std::mem::take(&mut self.withheld) {
            self.clusters[index].schedule(1, SimEvent::PublishOutcome(node, Receipt { id, verdict }));
        }
    }

    /// Sends the held messages again. Call this after the partition has changed.
    pub fn release_held(&mut self) {
        for (index, to, message) in std::mem::take(&mut self.held) {
            self.resend(index, to, message, 0);
        }
    }

    fn resend(&mut self, index: usize, to: Route<String>, message: SimMessage, extra_ms: u64) {
        let cluster = &mut self.clusters[index];
        let latency_ms = 1 + cluster.rng.below(cluster.plan.late_ms);
        cluster.schedule(latency_ms + extra_ms, SimEvent::Arrive(to, message));
    }

    /// Reverses the order of the messages in a replica's inbox, and of those in transit to it.
    pub fn reorder(&mut self, id: ReplicaId) {
        let cluster = &mut self.clusters[id.0];
        let (node, now) = (&cluster.nodes[id.1.0], cluster.time());
        let inbox = Route::One(node.name.clone());
        let is_bound = |event: &&mut SimEvent| matches!(event, SimEvent::Arrive(to, _) if *to == inbox);
        let mut arrivals = cluster.events.values_mut().filter(is_bound);
        while let (Some(first), Some(last)) = (arrivals.next(), arrivals.next_back()) {
            std::mem::swap(first, last);
        }
        // The broker cannot reorder a queue, so consume the inbox and publish its messages again.
        let broker = &mut cluster.broker;
        let count = broker.attach(&node.name, Duration::from_millis(node.config.retention_ms), now);
        let taken: Vec<_> = std::iter::from_fn(|| broker.take(&node.name, usize::MAX, now)).collect();
        assert!(taken.len() == count && taken.iter().all(|it| it.source == Source::Inbox), "only the inbox is read");
        for delivery in taken.into_iter().rev() {
            broker.acknowledge(&node.name, &[delivery.tag], now);
            broker.publish(&inbox, &delivery.message, now, |_| 1);
        }
        if node.is_detached {
            broker.detach(&node.name, now);
        }
    }

    /// Processes all events up to `until`, and advances the clock to that time.
    pub fn run_until(&mut self, until: u64) -> Result<()> {
        while self.step(until, false)? {}
        self.clusters.iter_mut().for_each(|cluster| cluster.now = cluster.now.max(until));
        Ok(())
    }

    /// Processes the next event if it is due by `until`, and returns whether there was one. With
    /// `one_by_one`, each `receive` call gets a single message.
    pub fn step(&mut self, until: u64, one_by_one: bool) -> Result<bool> {
        for (index, message) in std::mem::take(&mut self.unserved) {
            if self.servers(index, &message).is_empty() {
                self.unserved.push((index, message));
            } else {
                self.resend(index, Route::Anyone, message, 0);
            }
        }
        let Some((index, event)) = self.next_event(until) else {
            return Ok(false);
        };
        self.clusters[index].plan.batch = if one_by_one { 1 } else { BATCH_MAX };
        match event {
            SimEvent::Arrive(to, message) => self.arrive(index, to, message)?,
            event => self.clusters[index].handle_event(event)?,
        }
        for (node, body) in self.clusters[index].delivered.replace(Vec::new()).unwrap_or_default() {
            let (receiver, (sender, _)) = (self.label(ReplicaId(index, node)).to_owned(), self.origin(index, &body));
            let (frames, bytes) = self.delivered.entry(receiver.clone()).or_default();
            (*frames, *bytes) = (*frames + 1, *bytes + body.len() as u64);
            *self.delivered_ever.entry((receiver, sender)).or_default() += 1;
        }
        (0..self.clusters[index].nodes.len()).try_for_each(|node| self.flush(ReplicaId(index, SimNodeId(node))))?;
        Ok(true)
    }

    /// Removes the earliest event that applies to a scenario, and advances the clocks to its time.
    fn next_event(&mut self, until: u64) -> Option<(usize, SimEvent)> {
        loop {
            let due = |(index, cluster): (usize, &SimCluster<'_>)| Some((cluster.events.keys().next()?.0, index));
            let (at, index) = self.clusters.iter().enumerate().filter_map(due).min().filter(|(at, _)| *at <= until)?;
            let (_, event) = self.clusters[index].events.pop_first()?;
            let applies = match &event {
                SimEvent::Tick(node, generation) => {
                    let node = self.clusters[index].node(*node);
                    node.phase == SimNodePhase::Awake && node.timer_generation == *generation
                }
                SimEvent::PublishOutcome(node, receipt) => {
                    !self.withheld.contains(&(ReplicaId(index, *node), receipt.id))
                }
                SimEvent::Arrive(..) | SimEvent::Bucket(..) | SimEvent::Poll(_) | SimEvent::Renew(..) => true,
                // `flush` has done these.
                SimEvent::Publish(_) | SimEvent::Replay(_) => false,
                // Only the scenario freezes and wakes replicas, and sends requests.
                SimEvent::PeriodEnd(..)
                | SimEvent::Freeze(..)
                | SimEvent::Thaw(..)
                | SimEvent::Platform
                | SimEvent::Client => false,
            };
            if applies {
                self.clusters.iter_mut().for_each(|cluster| cluster.now = at);
                return Some((index, event));
            }
        }
    }

    /// Applies the fault rules to a message that reaches the queue `to`.
    fn arrive(&mut self, index: usize, to: Route<String>, message: SimMessage) -> Result<()> {
        if message.expires.is_some_and(|expires| expires < self.clusters[index].time()) {
            return Ok(());
        }
        let mut queue = to.clone();
        let mut here = self.wake_order.iter().copied().filter(|id| id.0 == index);
        let receiver = match &to {
            Route::One(name) => here.rfind(|id| self.node(*id).name == *name),
            Route::Combiner => here.find(|id| self.node(*id).phase == SimNodePhase::Awake),
            // The broker does not know the partition, so choose a reachable consumer here.
            Route::Anyone => {
                let servers = self.servers(index, &message);
                if servers.is_empty() {
                    self.unserved.push((index, message));
                    return Ok(());
                }
                let server = servers[self.clusters[index].rng.below(servers.len() as u64) as usize];
                queue = Route::One(self.node(server).name.clone());
                Some(server)
            }
            Route::Everyone | Route::Log => None,
        };
        let (sender, route) = self.origin(index, &message.body);
        let receiver = receiver.map(|id| self.label(id).to_owned());
        match receiver.map_or(DeliveryEffect::Arrives, |to| self.rules.delivery_effect(&sender, &to, route)) {
            DeliveryEffect::Arrives => {
                return self.clusters[index].handle_event(SimEvent::Arrive(queue, message));
            }
            DeliveryEffect::Twice(later_ms) => {
                self.resend(index, to, message.clone(), later_ms);
                return self.clusters[index].handle_event(SimEvent::Arrive(queue, message));
            }
            DeliveryEffect::Lost => {}
            DeliveryEffect::Late(late_ms) => self.resend(index, to, message, late_ms),
            DeliveryEffect::Held => self.held.push((index, to, message)),
        }
        Ok(())
    }

    /// Returns the consumers of the `anyone` queue that the sender of `message` can reach.
    fn servers(&self, index: usize, message: &SimMessage) -> Vec<ReplicaId> {
        let (sender, _) = self.origin(index, &message.body);
        let serves = |(id, label): &&(ReplicaId, String)| {
            let node = self.node(*id);
            id.0 == index
                && node.phase == SimNodePhase::Awake
                && node.serve_anyone
                && self.rules.can_reach(&sender, label)
        };
        self.labels.iter().filter(serves).map(|(id, _)| *id).collect()
    }

    /// Returns the label of a message's sender, and the route on which it was published.
    fn origin(&self, index: usize, body: &Rc<[u8]>) -> (String, RouteKind) {
        let frame = self.clusters[index].published.iter().flatten().rfind(|frame| Rc::ptr_eq(&frame.body, body));
        let frame = frame.expect("every message shares its body with a captured frame");
        (self.label(ReplicaId(index, frame.from)).to_owned(), route_kind(&frame.route))
    }

    /// Returns whether no message or publish outcome is in transit, and no response waits for an
    /// unsent frame. With `quiet`, every awake replica must also report that it is quiet.
    pub fn is_idle(&self, quiet: bool) -> bool {
        let is_in_transit =
            |event: &SimEvent| matches!(event, SimEvent::Arrive(..) | SimEvent::Poll(_) | SimEvent::PublishOutcome(..));
        self.awake().all(|(node, _)| node.contract.unsent.is_empty() && (node.quiet || !quiet))
            && !self.clusters.iter().flat_map(|cluster| cluster.events.values()).any(is_in_transit)
    }

    /// Describes the work that is still pending, for use in a failure message.
    pub fn describe_pending(&self) -> String {
        let lines = self.awake().map(|(node, label)| {
            let (quiet, unsettled, unsent) = (node.quiet, node.outstanding.len(), &node.contract.unsent);
            let tick_ms = node.tick_at.map(|tick| tick.since_ms(node.clock(self.now())));
            format!("{label}: quiet {quiet}, unsettled {unsettled}, not sent {unsent:?}, next tick in {tick_ms:?} ms")
        });
        lines.collect::<Vec<_>>().join("; ")
    }
}
