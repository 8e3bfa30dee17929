//! The simulated message broker. `memory_broker` implements the queues, and this module adds
//! bandwidth limits, latency, processing time and random faults. It handles events in virtual-time
//! order and computes when each message reaches each replica.
//!
//! [`Tally`] records the outcome of every queued copy of a message.

mod tally;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dayfly_engine::Chance;
use dayfly_engine::contract::{Receipt, Verdict};
use dayfly_host::memory_broker::{Bounds, Delivery, Route, Source};

pub use self::tally::{Flow, Tally};
use super::message::{Body, Frame, Input, Message, NodeId, Reach, Way};
use super::moment::Moment;
use super::network::{Distances, Line};
use super::scenario::{BrokerPart, Scenario};

/// Approximate size of the batches in which the broker log is sent to a replica.
const LOG_PIECE_BYTES: usize = 1 << 20;
/// Destination for frames addressed to an unknown replica name. It has no inbox, so those frames
/// are unroutable.
const NOBODY: NodeId = NodeId(u32::MAX);

/// The broker's connection state for one replica.
#[derive(Debug)]
struct Peer {
    place: usize,
    link: Option<u32>,
    line: Line,
    /// Arrival time of the last message sent to this replica. Later messages must not arrive
    /// earlier.
    last_arrival: Moment,
    /// Messages that may still be waiting for bandwidth, each with the time at which its
    /// transmission ends.
    leaving: VecDeque<(Moment, Message)>,
}

pub struct Broker {
    queues: dayfly_host::memory_broker::Broker<NodeId, Message>,
    /// The scenario's `[broker]` settings, including fault rates and processing times.
    part: BrokerPart,
    retention: Moment,
    broker_mbit: f64,
    distances: Distances,
    chance: Chance,
    peers: Vec<Peer>,
    by_name: BTreeMap<String, NodeId>,
    /// The broker's outbound bandwidth, shared by all replicas.
    line: Line,
    /// The broker's CPU, which processes one message at a time.
    work: Line,
    tally: Tally,
    /// Inputs for replicas, in the order in which the broker sent them. The caller drains this
    /// list.
    pub outgoing: Vec<Reach>,
}

impl Broker {
    pub fn new(scenario: &Scenario, distances: Distances, seed: u64) -> Self {
        let part = scenario.broker.clone();
        let bytes = |kib: u64| usize::try_from(kib << 10).unwrap_or(usize::MAX);
        let bounds = Bounds {
            inbox_bytes: bytes(part.inbox_kib),
            anyone_bytes: bytes(part.anyone_kib),
            combiner_bytes: bytes(part.combiner_kib),
            log_bytes: bytes(scenario.replica.log_mib << 10),
            prefetch: part.prefetch as usize,
            anyone_prefetch: part.anyone_prefetch as usize,
        };
        Self {
            queues: dayfly_host::memory_broker::Broker::new(bounds),
            part,
            retention: Moment::from_s(scenario.replica.retention_s),
            broker_mbit: scenario.network.broker_mbit,
            distances,
            chance: Chance::new(seed),
            peers: Vec::new(),
            by_name: BTreeMap::new(),
            line: Line::default(),
            work: Line::default(),
            tally: Tally::default(),
            outgoing: Vec::new(),
        }
    }

    /// Registers a new replica. Node ids are assigned in call order.
    pub fn expect(&mut self, name: &str, place: usize) {
        self.by_name.insert(name.to_owned(), NodeId(self.peers.len() as u32));
        let (line, last_arrival) = (Line::default(), Moment::ZERO);
        self.peers.push(Peer { place, link: None, line, last_arrival, leaving: VecDeque::new() });
    }

    pub fn tally(&self) -> Tally {
        let counts = self.queues.counts();
        Tally {
            copies: counts.copies + self.tally.lost,
            acknowledged: counts.acknowledged,
            expired: counts.expired,
            dropped: counts.dropped,
            vanished: counts.vanished,
            expired_inboxes: counts.expired_inboxes,
            ..self.tally.clone()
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
    pub fn attach(&mut self, id: NodeId, link: u32, now: Moment) {
        self.detach(id, now);
        self.peers[id.index()].link = Some(link);
        let backlog = self.queues.attach(&id, self.retention.into(), now.into());
        self.queues.serve(&id, Source::Combiner, true, now.into());
        let (_, at) = self.send(id, now + Moment::from_ms(self.part.connect_ms), 0);
        self.outgoing.push((at, id, Input::Attached { link, backlog }));
        self.hand_out(now);
    }

    /// Disconnects a replica and requeues the messages that it has not acknowledged.
    pub fn detach(&mut self, id: NodeId, now: Moment) {
        let peer = &mut self.peers[id.index()];
        if peer.link.take().is_none() {
            return;
        }
        peer.line = Line::default();
        peer.last_arrival = now;
        for (_, message) in peer.leaving.drain(..).filter(|(gone, _)| *gone > now) {
            self.tally.take_back(&message, id);
        }
        self.queues.detach(&id, now.into());
        self.hand_out(now);
    }

    pub fn serve_anyone(&mut self, id: NodeId, serve: bool, now: Moment) {
        self.queues.serve(&id, Source::Anyone, serve, now.into());
        self.hand_out(now);
    }

    /// Routes a published frame and sends the outcome to the publisher. If the frame was sent on a
    /// connection that has since closed, it is dropped without a receipt.
    pub fn publish(&mut self, from: NodeId, link: u32, frame: Frame, now: Moment) {
        let Frame { id, route, body, ttl_ms } = frame;
        if self.peers[from.index()].link != Some(link) {
            self.tally.lost_on_links += 1;
            return;
        }
        let now = self.work.occupy(now, Moment::from_ms(self.part.message_us / 1_000.0));
        let way = Way::of(&route);
        self.tally.published[way as usize].add(&body);
        let fails = self.chance.happens(self.part.failure);
        let mut verdict = Verdict::Confirmed;
        if !fails || self.chance.happens(0.5) {
            let route = Route::from(&route).map(|name| self.by_name.get(name).copied().unwrap_or(NOBODY));
            let expires = ttl_ms.map(|ms| (now + Moment(u64::from(ms) * 1_000)).into());
            let message = dayfly_host::memory_broker::Message::new(Message { body, from, way }, expires);
            // The `combiner` queue never loses a confirmed message, so only duplication is
            // simulated for it.
            let loss = if way == Way::Combiner { 0.0 } else { self.part.loss };
            let arrived = self.queues.publish(&route, &message, now.into(), |_| {
                let is_lost = self.chance.happens(loss);
                let comes_twice = !is_lost && self.chance.happens(self.part.duplication);
                self.tally.lost += u64::from(is_lost);
                self.tally.duplicated += u64::from(comes_twice);
                usize::from(!is_lost) + usize::from(comes_twice)
            });
            verdict = arrived.into();
            self.hand_out(now);
        }
        if fails {
            verdict = Verdict::Failed;
        }
        match verdict {
            Verdict::Confirmed => self.tally.confirmed += 1,
            Verdict::Unroutable => self.tally.unroutable += 1,
            Verdict::Failed => self.tally.failed += 1,
        }
        let (_, at) = self.send(from, now, 0);
        self.outgoing.push((at, from, Input::Settled { link, receipt: Receipt { id, verdict } }));
    }

    /// Simulates sending `bytes` bytes to a replica. Returns the time at which transmission ends
    /// and the arrival time.
    fn send(&mut self, id: NodeId, now: Moment, bytes: usize) -> (Moment, Moment) {
        let gone = if bytes > 0 { self.line.send(now, bytes, self.broker_mbit) } else { now };
        let peer = &mut self.peers[id.index()];
        let latency = self.distances.to_broker[peer.place];
        let jitter = latency.0 as f64 * self.distances.jitter * self.chance.next_f64();
        let gone = if bytes > 0 { peer.line.send(gone, bytes, self.distances.mbit[peer.place]) } else { gone };
        let at = gone + latency + Moment(jitter as u64);
        peer.last_arrival = peer.last_arrival.max(at);
        (gone, peer.last_arrival)
    }

    fn hand_out(&mut self, now: Moment) {
        for id in self.queues.ready() {
            while let Some(link) = self.peers[id.index()].link
                && let Some(Delivery { tag, source, message }) = self.queues.take(&id, usize::MAX, now.into())
            {
                let message = message.body;
                let (gone, at) = self.send(id, now, message.body.bytes.len());
                self.tally.delivered[message.way as usize].add(&message.body);
                if message.from == id {
                    self.tally.delivered_own.add(&message.body);
                }
                let body = Arc::clone(&message.body);
                self.outgoing.push((at, id, Input::Deliver { link, source, tag, body }));
                let leaving = &mut self.peers[id.index()].leaving;
                while leaving.pop_front_if(|(gone, _)| *gone <= now).is_some() {}
                leaving.push_back((gone, message));
            }
        }
    }

    pub fn acknowledge(&mut self, id: NodeId, tags: &[u64], now: Moment) {
        self.queues.acknowledge(&id, tags, now.into());
        self.hand_out(now);
    }

    /// Sends the current contents of the broker log to a replica, in batches.
    pub fn read_log(&mut self, id: NodeId, link: u32, now: Moment) {
        if self.peers[id.index()].link != Some(link) {
            return;
        }
        let mut pieces: Vec<Vec<Arc<Body>>> = vec![Vec::new()];
        let mut bytes = 0;
        for message in self.queues.log.read(self.queues.log.span()) {
            if bytes > LOG_PIECE_BYTES {
                pieces.push(Vec::new());
                bytes = 0;
            }
            bytes += message.body.bytes.len();
            pieces.last_mut().expect("the list starts with one batch").push(Arc::clone(&message.body));
        }
        let count = pieces.len();
        for (index, bodies) in pieces.into_iter().enumerate() {
            let bytes = bodies.iter().map(|body| body.bytes.len()).sum::<usize>();
            self.tally.log_read_bytes += bytes as u64;
            let (_, at) = self.send(id, now, bytes);
            self.outgoing.push((at, id, Input::Log { link, bodies, end: index + 1 == count }));
        }
    }
}

#[cfg(test)]
mod tests;
