//! Injects faults between the engine's in-process bus and its replicas, and records published
//! frames. It applies the rules of [`crate::faults`], so that a scenario's partitions and faults
//! also work in real time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dayfly_conformance::control::{Partition, RouteKind, ScenarioBrokerMode};
use dayfly_core::frame::Frame;
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{self, Receipt, Verdict};
use dayfly_engine::{Attachment, Broker, BrokerError, Bus, BusConfig, Delivery, Link, LinkEvent, LogReader, Source};
use tokio::sync::Notify;

use crate::faults::{DeliveryEffect, FaultRules};

/// The record of a frame that a replica has published.
#[derive(Clone, Debug)]
pub struct RecordedFrame {
    /// The publisher's name.
    pub name: String,
    /// The publisher's incarnation.
    pub incarnation: u64,
    /// The route on which the frame was published.
    pub route: RouteKind,
    /// The encoded frame.
    pub body: Vec<u8>,
}

/// An in-process bus that injects faults into deliveries. Clones share the same bus.
#[derive(Clone)]
pub struct FaultInjectingBus {
    bus: Bus,
    shared: Arc<GateShared>,
}

struct GateShared {
    cluster: String,
    state: Mutex<GateState>,
}

#[derive(Default)]
struct GateState {
    rules: FaultRules,
    /// Deliveries that a partition holds, each with its sender's label and its receiver's name.
    held: Vec<(String, String, Delivery)>,
    /// Maps each replica's name to its label in the scenario.
    labels: BTreeMap<String, String>,
    published: Vec<RecordedFrame>,
    /// Injected, delayed and duplicated deliveries with their due times, by replica name.
    extra: BTreeMap<String, VecDeque<(Instant, Delivery)>>,
    wakes: BTreeMap<String, Arc<Notify>>,
}

/// How many recent frames are searched to find a delivery's route. A frame that is not found is
/// treated as a broadcast.
const ROUTE_SEARCH_FRAMES: usize = 1_000;

/// The delivery tag for messages that the test injects. The bus never assigns this tag, and ignores
/// acknowledgements that carry it.
const NO_TAG: u64 = u64::MAX;

impl GateShared {
    fn lock(&self) -> MutexGuard<'_, GateState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GateState {
    /// Schedules an extra delivery to the replica `name` after a delay.
    fn schedule(&mut self, name: &str, delivery: Delivery, after: Duration) {
        let waiting = self.extra.entry(name.to_owned()).or_default();
        waiting.push_back((Instant::now() + after, Delivery { tag: NO_TAG, redelivered: true, ..delivery }));
        if let Some(wake) = self.wakes.get(name) {
            wake.notify_one();
        }
    }

    fn release_held(&mut self) {
        for (sender, name, delivery) in std::mem::take(&mut self.held) {
            if self.rules.can_reach(&sender, &self.label(&name)) {
                self.schedule(&name, delivery, Duration::ZERO);
            } else {
                self.held.push((sender, name, delivery));
            }
        }
    }

    fn take_due(&mut self, name: &str) -> Vec<Delivery> {
        let Some(waiting) = self.extra.get_mut(name) else { return Vec::new() };
        let now = Instant::now();
        let (due, later) = std::mem::take(waiting).into_iter().partition(|(at, _)| *at <= now);
        *waiting = later;
        let due: VecDeque<(Instant, Delivery)> = due;
        due.into_iter().map(|(_, delivery)| delivery).collect()
    }

    fn label(&self, name: &str) -> String {
        self.labels.get(name).map_or(name, String::as_str).to_owned()
    }
}

impl FaultInjectingBus {
    /// Creates a bus for `cluster`, with the given inbox and log capacities in bytes.
    pub fn new(cluster: &str, inbox_bytes: usize, log_bytes: usize) -> Self {
        let shared = GateShared { cluster: cluster.to_owned(), state: Mutex::default() };
        let bus = Bus::new(BusConfig { inbox_bytes, log_bytes, ..BusConfig::default() });
        Self { bus, shared: Arc::new(shared) }
    }

    /// Returns whether the inbox of the replica `name` is empty.
    pub fn is_drained(&self, name: &str) -> bool {
        self.bus.inbox_load(name).is_none_or(|(messages, _)| messages == 0)
    }

    /// Registers the scenario's label for the replica `name`.
    pub fn name(&self, name: &str, label: &str) {
        self.shared.lock().labels.insert(name.to_owned(), label.to_owned());
    }

    /// Runs `change` on the fault rules: partitions, delivery faults and the broker's fault mode.
    pub fn with_rules<T>(&self, change: impl FnOnce(&mut FaultRules) -> T) -> T {
        change(&mut self.shared.lock().rules)
    }

    /// Removes the partition and all faults, and delivers the held messages.
    pub fn heal(&self) {
        let mut state = self.shared.lock();
        state.rules.heal();
        state.release_held();
    }

    /// Replaces the current partition, and delivers the held messages that it no longer blocks.
    pub fn set_partition(&self, partition: &Partition) {
        let mut state = self.shared.lock();
        state.rules.partition = Some(partition.clone());
        state.release_held();
    }

    /// Delivers arbitrary bytes to a replica as if they were a frame.
    pub fn inject(&self, name: &str, body: Vec<u8>) {
        let delivery = Delivery { tag: NO_TAG, source: Source::Inbox, body: body.into(), redelivered: true };
        self.shared.lock().schedule(name, delivery, Duration::ZERO);
    }

    /// Returns whether a replica has consumed all its injected and delayed deliveries.
    pub fn is_taken(&self, name: &str) -> bool {
        self.shared.lock().extra.get(name).is_none_or(VecDeque::is_empty)
    }

    /// Returns the frames that one incarnation of a replica has published, oldest first.
    pub fn published(&self, name: &str, incarnation: u64) -> Vec<RecordedFrame> {
        let state = self.shared.lock();
        let own = |frame: &&RecordedFrame| frame.name == name && frame.incarnation == incarnation;
        state.published.iter().filter(own).cloned().collect()
    }
}

impl Broker for FaultInjectingBus {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move {
            let name = attachment.name.clone();
            let inner = self.bus.attach(attachment).await?;
            let wake = Arc::new(Notify::new());
            self.shared.lock().wakes.insert(name.clone(), Arc::clone(&wake));
            let link = GatedLink { inner, shared: Arc::clone(&self.shared), name, wake, failed: Vec::new() };
            Ok(Box::new(link) as Box<dyn Link>)
        })
    }

    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        self.bus.read_log()
    }
}

struct GatedLink {
    inner: Box<dyn Link>,
    shared: Arc<GateShared>,
    name: String,
    wake: Arc<Notify>,
    /// The ids of rejected frames whose failure has not been reported to the replica yet.
    failed: Vec<u64>,
}

impl GatedLink {
    /// Returns the next event that fault injection has generated: a failed publish, or an injected,
    /// delayed or duplicated delivery.
    fn injected_event(&mut self) -> Option<LinkEvent> {
        if !self.failed.is_empty() {
            let failed = self.failed.drain(..).map(|id| Receipt { id, verdict: Verdict::Failed });
            return Some(LinkEvent::Settled(failed.collect()));
        }
        let due = self.shared.lock().take_due(&self.name);
        (!due.is_empty()).then_some(LinkEvent::Delivered(due))
    }

    /// Applies the fault rules to the deliveries in `event`. Returns `None` if all were withheld.
    fn filter_event(&mut self, event: LinkEvent) -> Option<LinkEvent> {
        let LinkEvent::Delivered(deliveries) = event else { return Some(event) };
        let mut passed = Vec::new();
        let mut withheld = Vec::new();
        let mut state = self.shared.lock();
        let receiver = state.label(&self.name);
        for delivery in deliveries {
            let Ok(frame) = Frame::decode(&delivery.body, &self.shared.cluster) else {
                passed.push(delivery);
                continue;
            };
            let (sender, route) = (state.label(&frame.sender.name), route_of(&state.published, &delivery));
            match state.rules.delivery_effect(&sender, &receiver, route) {
                DeliveryEffect::Arrives => passed.push(delivery),
                DeliveryEffect::Lost => withheld.push(delivery.tag),
                DeliveryEffect::Twice(later_ms) => {
                    state.schedule(&self.name, delivery.clone(), Duration::from_millis(later_ms));
                    passed.push(delivery);
                }
                DeliveryEffect::Late(late_ms) => {
                    withheld.push(delivery.tag);
                    state.schedule(&self.name, delivery, Duration::from_millis(late_ms));
                }
                DeliveryEffect::Held => {
                    withheld.push(delivery.tag);
                    state.held.push((sender, self.name.clone(), Delivery { source: Source::Inbox, ..delivery }));
                }
            }
        }
        drop(state);
        self.inner.acknowledge(&withheld);
        (!passed.is_empty()).then_some(LinkEvent::Delivered(passed))
    }

    fn next_due(&self) -> Option<Instant> {
        let state = self.shared.lock();
        state.extra.get(&self.name)?.iter().map(|(at, _)| *at).min()
    }
}

/// Returns the route of a delivery. For an inbox, the bus does not report the route, so it is
/// looked up among the published frames.
fn route_of(published: &[RecordedFrame], delivery: &Delivery) -> RouteKind {
    match delivery.source {
        Source::Anyone => RouteKind::Anyone,
        Source::Combiner => RouteKind::Combiner,
        Source::Inbox => {
            let found = published.iter().rev().take(ROUTE_SEARCH_FRAMES).find(|frame| frame.body == delivery.body);
            found.map_or(RouteKind::Everyone, |frame| frame.route)
        }
    }
}

impl Link for GatedLink {
    fn publish(&mut self, frames: Vec<contract::Frame>) {
        let mut state = self.shared.lock();
        for frame in &frames {
            let Ok(decoded) = Frame::decode(&frame.body, &self.shared.cluster) else { continue };
            let route = match &frame.route {
                contract::Route::Everyone => RouteKind::Everyone,
                contract::Route::One(_) => RouteKind::One,
                contract::Route::Anyone => RouteKind::Anyone,
                contract::Route::Combiner => RouteKind::Combiner,
                contract::Route::Log => RouteKind::Log,
            };
            let (name, incarnation) = (decoded.sender.name, decoded.sender.incarnation);
            state.published.push(RecordedFrame { name, incarnation, route, body: frame.body.to_vec() });
        }
        let accepts = state.rules.fault_mode == ScenarioBrokerMode::Fine;
        drop(state);
        if accepts {
            self.inner.publish(frames);
        } else {
            self.failed.extend(frames.iter().map(|frame| frame.id));
            self.wake.notify_one();
        }
    }

    fn serve_anyone(&mut self, serve: bool) {
        self.inner.serve_anyone(serve);
    }

    fn next(&mut self) -> BoxFuture<'_, LinkEvent> {
        Box::pin(async move {
            loop {
                if let Some(event) = self.injected_event() {
                    return event;
                }
                let due = self.next_due().map_or(Duration::from_secs(3600), |due| due - Instant::now().min(due));
                let wake = Arc::clone(&self.wake);
                let event = tokio::select! {
                    event = self.inner.next() => Some(event),
                    () = wake.notified() => None,
                    () = tokio::time::sleep(due) => None,
                };
                if let Some(event) = event.and_then(|event| self.filter_event(event)) {
                    return event;
                }
            }
        })
    }

    fn backlog(&self) -> usize {
        self.inner.backlog()
    }

    fn acknowledge(&mut self, tags: &[u64]) {
        self.inner.acknowledge(tags);
    }

    fn detach(self: Box<Self>) -> BoxFuture<'static, ()> {
        self.inner.detach()
    }

    fn retire(self: Box<Self>) -> BoxFuture<'static, ()> {
        self.inner.retire()
    }
}
