//! The simulated message broker. `memory_broker` implements the queues, and this module adds
//! bandwidth limits, latency, processing time and random faults. It handles events in virtual-time
//! order and computes when each message reaches each replica.
//!
//! [`ModelBrokerStats`] records the outcome of every queued copy of a message.

mod stats;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dayfly_common::memory_broker::{MemoryBrokerLimits, MemoryDelivery, Route, Source};
use dayfly_engine::Rng;
use dayfly_engine::contract::{Receipt, Verdict};

pub use self::stats::{Flow, ModelBrokerStats};
use super::message::{
    ModelFrame, ModelFrameBody, ModelHostInput, ModelMessage, ModelNodeId, ModelRouteKind, ScheduledInput,
};
use super::network::{FifoResource, NetworkLatencies};
use super::scenario::{BrokerPart, ExperimentScenario};
use super::virtual_time::VirtualMicros;

/// Approximate size of the batches in which the broker log is sent to a replica.
const LOG_BATCH_BYTES: usize = 1 << 20;
/// Placeholder destination for frames addressed to an unknown replica name. No queue exists for
/// this id, so the broker reports those frames as unroutable.
const UNKNOWN_NODE: ModelNodeId = ModelNodeId(u32::MAX);

/// The broker's connection state for one replica.
#[derive(Debug)]
struct ConnectedPeer {
    place: usize,
    link: Option<u32>,
    bandwidth: FifoResource,
    /// Arrival time of the last message sent to this replica. Later messages must not arrive
    /// earlier.
    last_arrival: VirtualMicros,
    /// Messages that may still be waiting for bandwidth, each with the time at which its
    /// transmission ends.
    transmitting: VecDeque<(VirtualMicros, ModelMessage)>,
}

pub struct ModelBroker {
    queues: dayfly_common::memory_broker::MemoryBroker<ModelNodeId, ModelMessage>,
    /// The scenario's `[broker]` settings, including fault rates and processing times.
    settings: BrokerPart,
    retention: VirtualMicros,
    broker_mbit: f64,
    distances: NetworkLatencies,
    rng: Rng,
    peers: Vec<ConnectedPeer>,
    by_name: BTreeMap<String, ModelNodeId>,
    /// The broker's outbound bandwidth, shared by all replicas.
    bandwidth: FifoResource,
    /// The broker's CPU, which processes one message at a time.
    cpu: FifoResource,
    stats: ModelBrokerStats,
    /// Inputs for replicas, in the order in which the broker sent them. The caller drains this
    /// list.
    pub outgoing: Vec<ScheduledInput>,
}

impl ModelBroker {
    pub fn new(scenario: &ExperimentScenario, distances: NetworkLatencies, seed: u64) -> Self {
        let settings = scenario.broker.clone();
        let bytes = |kib: u64| usize::try_from(kib << 10).unwrap_or(usize::MAX);
        let bounds = MemoryBrokerLimits {
            inbox_bytes: bytes(settings.inbox_kib),
            anyone_bytes: bytes(settings.anyone_kib),
            combiner_bytes: bytes(settings.combiner_kib),
            log_bytes: bytes(scenario.replica.log_mib << 10),
            prefetch: settings.prefetch as usize,
            anyone_prefetch: settings.anyone_prefetch as usize,
        };
        Self {
            queues: dayfly_common::memory_broker::MemoryBroker::new(bounds),
            settings,
            retention: VirtualMicros::from_s(scenario.replica.retention_s),
            broker_mbit: scenario.network.broker_mbit,
            distances,
            rng: Rng::new(seed),
            peers: Vec::new(),
            by_name: BTreeMap::new(),
            bandwidth: FifoResource::default(),
            cpu: FifoResource::default(),
            stats: ModelBrokerStats::default(),
            outgoing: Vec::new(),
        }
    }

    /// Registers a new replica. Node ids are assigned in call order.
    pub fn register(&mut self, name: &str, place: usize) {
        self.by_name.insert(name.to_owned(), ModelNodeId(self.peers.len() as u32));
        let (bandwidth, last_arrival) = (FifoResource::default(), VirtualMicros::ZERO);
        self.peers.push(ConnectedPeer { place, link: None, bandwidth, last_arrival, transmitting: VecDeque::new() });
    }

    pub fn stats(&self) -> ModelBrokerStats {
        let counts = self.queues.counts();
        ModelBrokerStats {
            copies: counts.copies + self.stats.lost,
            acknowledged: counts.acknowledged,
            expired: counts.expired,
            dropped: counts.dropped,
            vanished: counts.vanished,
            expired_inboxes: counts.expired_inboxes,
            ..self.stats.clone()
        }
    }

    /// Returns the number of queued message copies and the number of delivered but unacknowledged
    /// ones.
    pub fn waiting(&self) -> (u64, u64) {
        let sources = [Source::Inbox, Source::Anyone, Source::Combiner];
        let queued = sources.map(|source| self.queues.waiting(source).count() as u64);
        let held = sources.map(|source| self.queues.taken(source).count() as u64);
        (queued.iter().sum(), held.iter().sum())
    }

    /// Connects a replica, creates its inbox if necessary, and starts delivering from the inbox.
    pub fn attach(&mut self, id: ModelNodeId, link: u32, now: VirtualMicros) {
        self.detach(id, now);
        self.peers[id.index()].link = Some(link);
        let backlog = self.queues.attach(&id, self.retention.into(), now.into());
        self.queues.serve(&id, Source::Combiner, true, now.into());
        let (_, at) = self.send(id, now + VirtualMicros::from_ms(self.settings.connect_ms), 0);
        self.outgoing.push((at, id, ModelHostInput::Attached { link, backlog }));
        self.deliver_ready(now);
    }

    /// Disconnects a replica and requeues the messages that it has not acknowledged.
    pub fn detach(&mut self, id: ModelNodeId, now: VirtualMicros) {
        let peer = &mut self.peers[id.index()];
        if peer.link.take().is_none() {
            return;
        }
        peer.bandwidth = FifoResource::default();
        peer.last_arrival = now;
        for (_, message) in peer.transmitting.drain(..).filter(|(sent_at, _)| *sent_at > now) {
            self.stats.undo_delivery(&message, id);
        }
        self.queues.detach(&id, now.into());
        self.deliver_ready(now);
    }

    pub fn serve_anyone(&mut self, id: ModelNodeId, serve: bool, now: VirtualMicros) {
        self.queues.serve(&id, Source::Anyone, serve, now.into());
        self.deliver_ready(now);
    }

    /// Routes a published frame and sends the outcome to the publisher. If the frame was sent on a
    /// connection that has since closed, it is dropped without a receipt.
    pub fn publish(&mut self, from: ModelNodeId, link: u32, frame: ModelFrame, now: VirtualMicros) {
        let ModelFrame { id, route, body, ttl_ms } = frame;
        if self.peers[from.index()].link != Some(link) {
            self.stats.lost_on_links += 1;
            return;
        }
        let now = self.cpu.occupy(now, VirtualMicros::from_ms(self.settings.message_us / 1_000.0));
        let way = ModelRouteKind::of(&route);
        self.stats.published[way as usize].add(&body);
        let fails = self.rng.happens(self.settings.failure);
        let mut outcome = Verdict::Confirmed;
        if !fails || self.rng.happens(0.5) {
            let route = Route::from(&route).map(|name| self.by_name.get(name).copied().unwrap_or(UNKNOWN_NODE));
            let expires = ttl_ms.map(|ms| (now + VirtualMicros(u64::from(ms) * 1_000)).into());
            let message =
                dayfly_common::memory_broker::QueuedMessage::new(ModelMessage { body, from, route_kind: way }, expires);
            // The queue of the combiner never loses a confirmed message, so simulate duplication
            // but no loss on that route.
            let loss = if way == ModelRouteKind::Combiner { 0.0 } else { self.settings.loss };
            let arrived = self.queues.publish(&route, &message, now.into(), |_| {
                let is_lost = self.rng.happens(loss);
                let is_duplicated = !is_lost && self.rng.happens(self.settings.duplication);
                self.stats.lost += u64::from(is_lost);
                self.stats.duplicated += u64::from(is_duplicated);
                usize::from(!is_lost) + usize::from(is_duplicated)
            });
            outcome = arrived.into();
            self.deliver_ready(now);
        }
        if fails {
            outcome = Verdict::Failed;
        }
        match outcome {
            Verdict::Confirmed => self.stats.confirmed += 1,
            Verdict::Unroutable => self.stats.unroutable += 1,
            Verdict::Failed => self.stats.failed += 1,
        }
        let (_, at) = self.send(from, now, 0);
        self.outgoing.push((at, from, ModelHostInput::Settled { link, receipt: Receipt { id, verdict: outcome } }));
    }

    /// Simulates sending `bytes` bytes to a replica. Returns the time at which transmission ends
    /// and the arrival time.
    fn send(&mut self, id: ModelNodeId, now: VirtualMicros, bytes: usize) -> (VirtualMicros, VirtualMicros) {
        let sent_at = if bytes > 0 { self.bandwidth.send(now, bytes, self.broker_mbit) } else { now };
        let peer = &mut self.peers[id.index()];
        let latency = self.distances.to_broker[peer.place];
        let jitter = latency.0 as f64 * self.distances.jitter * self.rng.next_f64();
        let sent_at =
            if bytes > 0 { peer.bandwidth.send(sent_at, bytes, self.distances.mbit[peer.place]) } else { sent_at };
        let at = sent_at + latency + VirtualMicros(jitter as u64);
        peer.last_arrival = peer.last_arrival.max(at);
        (sent_at, peer.last_arrival)
    }

    fn deliver_ready(&mut self, now: VirtualMicros) {
        for id in self.queues.ready() {
            while let Some(link) = self.peers[id.index()].link
                && let Some(MemoryDelivery { tag, source, message }) = self.queues.take(&id, usize::MAX, now.into())
            {
                let message = message.body;
                let (sent_at, at) = self.send(id, now, message.body.bytes.len());
                self.stats.delivered[message.route_kind as usize].add(&message.body);
                if message.from == id {
                    self.stats.delivered_own.add(&message.body);
                }
                let body = Arc::clone(&message.body);
                self.outgoing.push((at, id, ModelHostInput::Deliver { link, source, tag, body }));
                let transmitting = &mut self.peers[id.index()].transmitting;
                while transmitting.pop_front_if(|(sent_at, _)| *sent_at <= now).is_some() {}
                transmitting.push_back((sent_at, message));
            }
        }
    }

    pub fn acknowledge(&mut self, id: ModelNodeId, tags: &[u64], now: VirtualMicros) {
        self.queues.acknowledge(&id, tags, now.into());
        self.deliver_ready(now);
    }

    /// Sends the current contents of the broker log to a replica, in batches.
    pub fn read_log(&mut self, id: ModelNodeId, link: u32, now: VirtualMicros) {
        if self.peers[id.index()].link != Some(link) {
            return;
        }
        let mut batches: Vec<Vec<Arc<ModelFrameBody>>> = vec![Vec::new()];
        let mut bytes = 0;
        for message in self.queues.log.read(self.queues.log.span()) {
            if bytes > LOG_BATCH_BYTES {
                batches.push(Vec::new());
                bytes = 0;
            }
            bytes += message.body.bytes.len();
            batches.last_mut().expect("the list starts with one batch").push(Arc::clone(&message.body));
        }
        let count = batches.len();
        for (index, bodies) in batches.into_iter().enumerate() {
            let bytes = bodies.iter().map(|body| body.bytes.len()).sum::<usize>();
            self.stats.log_read_bytes += bytes as u64;
            let (_, at) = self.send(id, now, bytes);
            self.outgoing.push((at, id, ModelHostInput::Log { link, bodies, end: index + 1 == count }));
        }
    }
}

#[cfg(test)]
mod tests;
