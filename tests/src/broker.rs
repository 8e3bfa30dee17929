//! An in-memory message broker that runs in virtual time. It implements the routes of wit/types.wit
//! and the faults that scenarios inject: partitions, and dropped, duplicated or delayed deliveries.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dayfly_conformance::control::{DeliveryFault, Partition, RouteKind, ScenarioBrokerMode};
use dayfly_core::effect::{Frame, PublishOutcome, Route};
use dayfly_core::time::Timestamp;

/// The index of an actor (one incarnation of a replica) in the simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActorId(pub usize);

/// Identifies a queue on the broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BrokerQueue {
    /// The inbox of the replica with this name.
    SimulatedInbox(String),
    /// The queue whose messages go to any one of its competing consumers.
    Anyone,
    /// The queue of deltas to merge into one broadcast. The broker delivers them all to one
    /// replica, called the combiner.
    Combiner,
}

/// A message that is in flight or queued.
#[derive(Clone, Debug)]
pub struct VirtualBrokerMessage {
    /// The actor that published the message.
    pub from: ActorId,
    /// The publisher's label in the scenario.
    pub sender: String,
    /// The cluster that owns the destination queue.
    pub cluster: String,
    /// The destination queue.
    pub queue: BrokerQueue,
    /// The route on which the frame was published.
    pub route: RouteKind,
    /// The encoded frame.
    pub body: Arc<[u8]>,
    /// The time after which the message may be dropped, or `None` if it has no TTL.
    pub expires: Option<Timestamp>,
}

/// The effect of the injected faults on one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryEffect {
    /// The message is delivered normally.
    Arrives,
    /// The message is dropped.
    Lost,
    /// The message is delivered, and delivered again after this many milliseconds.
    Twice(u64),
    /// The message is delayed by this many milliseconds.
    Late(u64),
    /// The message is held until the partition heals.
    Held,
}

struct SimulatedInbox {
    ready: VecDeque<VirtualBrokerMessage>,
    bytes: usize,
    bytes_max: usize,
    expiry_ms: u64,
    unused_since: Option<Timestamp>,
}

/// A simulated broker: its inboxes, its logs and the active faults.
pub struct VirtualTimeBroker {
    /// The fault mode, which decides whether publishes are accepted and confirmed.
    pub fault_mode: ScenarioBrokerMode,
    inboxes: BTreeMap<(String, String), SimulatedInbox>,
    faults: Vec<(DeliveryFault, u64)>,
    partition: Option<Partition>,
    held: Vec<VirtualBrokerMessage>,
    /// The frames in each cluster's broker log, oldest first.
    logs: BTreeMap<String, Vec<Vec<u8>>>,
}

/// The delay between the two deliveries of a duplicated message, in milliseconds.
const DUPLICATE_MS: u64 = 50;

impl Default for VirtualTimeBroker {
    fn default() -> Self {
        Self {
            fault_mode: ScenarioBrokerMode::Fine,
            inboxes: BTreeMap::new(),
            faults: Vec::new(),
            partition: None,
            held: Vec::new(),
            logs: BTreeMap::new(),
        }
    }
}

impl VirtualTimeBroker {
    /// Creates an inbox unless it exists, and marks it as having a consumer, so that it does not
    /// expire.
    pub fn declare(&mut self, cluster: &str, name: &str, bytes_max: usize, expiry_ms: u64) {
        let inbox = self.inboxes.entry((cluster.to_owned(), name.to_owned())).or_insert_with(|| SimulatedInbox {
            ready: VecDeque::new(),
            bytes: 0,
            bytes_max,
            expiry_ms,
            unused_since: None,
        });
        inbox.unused_since = None;
    }

    /// Marks an inbox as having no consumer, which starts its expiry timer.
    pub fn abandon(&mut self, cluster: &str, name: &str, now: Timestamp) {
        if let Some(inbox) = self.inboxes.get_mut(&(cluster.to_owned(), name.to_owned())) {
            inbox.unused_since = Some(now);
        }
    }

    /// Deletes an inbox and its messages.
    pub fn delete(&mut self, cluster: &str, name: &str) {
        self.inboxes.remove(&(cluster.to_owned(), name.to_owned()));
    }

    /// Deletes each inbox that has been without a consumer for at least its configured expiry time.
    pub fn expire(&mut self, now: Timestamp) {
        self.inboxes.retain(|_, inbox| inbox.unused_since.is_none_or(|since| now.since_ms(since) < inbox.expiry_ms));
    }

    /// Returns the frames in a cluster's broker log, oldest first.
    pub fn log(&self, cluster: &str) -> &[Vec<u8>] {
        self.logs.get(cluster).map_or(&[], Vec::as_slice)
    }

    /// Publishes a frame. Returns one message per destination queue, and the broker's confirmation
    /// or rejection, unless an injected fault withholds that.
    pub fn publish(
        &mut self,
        from: ActorId,
        sender: &str,
        cluster: &str,
        frame: &Frame,
        now: Timestamp,
    ) -> (Vec<VirtualBrokerMessage>, Option<PublishOutcome>) {
        self.expire(now);
        let (accepts, outcome) = match self.fault_mode {
            ScenarioBrokerMode::Fine => (true, Some(PublishOutcome::Confirmed)),
            ScenarioBrokerMode::Refusing => (false, Some(PublishOutcome::Failed)),
            ScenarioBrokerMode::Silent => (true, None),
            ScenarioBrokerMode::Hanging => (false, None),
        };
        let queues: Vec<BrokerQueue> = match &frame.route {
            Route::Everyone => {
                let here = self.inboxes.keys().filter(|(other, _)| other == cluster);
                here.map(|(_, name)| BrokerQueue::SimulatedInbox(name.clone())).collect()
            }
            Route::One(name) if self.inboxes.contains_key(&(cluster.to_owned(), name.clone())) => {
                vec![BrokerQueue::SimulatedInbox(name.clone())]
            }
            Route::One(_) => Vec::new(),
            Route::Anyone => vec![BrokerQueue::Anyone],
            Route::Combiner => vec![BrokerQueue::Combiner],
            Route::Log => Vec::new(),
        };
        if !accepts {
            return (Vec::new(), outcome);
        }
        if matches!(frame.route, Route::Everyone | Route::Log) {
            self.logs.entry(cluster.to_owned()).or_default().push(frame.body.clone());
        }
        if queues.is_empty() && frame.route != Route::Log {
            return (Vec::new(), outcome.map(|_| PublishOutcome::Unroutable));
        }
        let body: Arc<[u8]> = frame.body.as_slice().into();
        let message = |queue| VirtualBrokerMessage {
            from,
            sender: sender.to_owned(),
            cluster: cluster.to_owned(),
            queue,
            route: kind(&frame.route),
            body: body.clone(),
            expires: frame.ttl_ms.map(|ttl_ms| now.plus_ms(u64::from(ttl_ms))),
        };
        (queues.into_iter().map(message).collect(), outcome)
    }

    /// Applies the partition and the pending faults to the delivery of `message` to `receiver`.
    pub fn delivery_effect(&mut self, message: &VirtualBrokerMessage, receiver: &str) -> DeliveryEffect {
        if !self.can_reach(&message.sender, receiver) {
            return if self.partition.as_ref().is_some_and(|partition| partition.lose) {
                DeliveryEffect::Lost
            } else {
                DeliveryEffect::Held
            };
        }
        let matches = |fault: &DeliveryFault| {
            fault.from.as_ref().is_none_or(|from| *from == message.sender)
                && fault.to.as_ref().is_none_or(|to| to == receiver)
                && fault.route.is_none_or(|route| route == message.route)
        };
        let Some((fault, left)) = self.faults.iter_mut().find(|(fault, left)| *left > 0 && matches(fault)) else {
            return DeliveryEffect::Arrives;
        };
        *left -= 1;
        if fault.drop.is_some() {
            DeliveryEffect::Lost
        } else if fault.duplicate.is_some() {
            DeliveryEffect::Twice(DUPLICATE_MS)
        } else {
            DeliveryEffect::Late(fault.by_ms)
        }
    }

    /// Returns whether frames from the replica labelled `from` reach `to` under the current
    /// partition. A replica always reaches itself.
    pub fn can_reach(&self, from: &str, to: &str) -> bool {
        let Some(partition) = &self.partition else { return true };
        let has = |group: &Vec<String>, label: &str| group.iter().any(|other| other == label);
        from == to || partition.groups.iter().any(|group| has(group, from) && has(group, to))
    }

    /// Holds a message until the partition heals.
    pub fn hold(&mut self, message: VirtualBrokerMessage) {
        self.held.push(message);
    }

    /// Replaces the current network partition. Returns the messages that the old partition blocked,
    /// which the caller must route again.
    #[must_use]
    pub fn set_partition(&mut self, partition: Partition) -> Vec<VirtualBrokerMessage> {
        self.partition = Some(partition);
        std::mem::take(&mut self.held)
    }

    /// Adds a fault that applies to the next matching deliveries.
    pub fn add_fault(&mut self, fault: DeliveryFault) {
        let count = fault.drop.or(fault.duplicate).or(fault.delay).unwrap_or(0);
        self.faults.push((fault, count));
    }

    /// Removes the partition and all faults, and returns the held messages.
    pub fn heal(&mut self) -> Vec<VirtualBrokerMessage> {
        self.partition = None;
        self.faults.clear();
        std::mem::take(&mut self.held)
    }

    /// Appends a message to its inbox, dropping the oldest messages if the inbox overflows.
    /// Discards the message if the inbox does not exist.
    pub fn store(&mut self, message: VirtualBrokerMessage) {
        let BrokerQueue::SimulatedInbox(name) = &message.queue else { return };
        let Some(inbox) = self.inboxes.get_mut(&(message.cluster.clone(), name.clone())) else { return };
        inbox.bytes += message.body.len();
        inbox.ready.push_back(message);
        while inbox.bytes > inbox.bytes_max {
            match inbox.ready.pop_front() {
                Some(oldest) => inbox.bytes -= oldest.body.len(),
                None => break,
            }
        }
    }

    /// Removes and returns up to `limit` messages from an inbox, discarding expired ones.
    pub fn take(&mut self, cluster: &str, name: &str, limit: usize, now: Timestamp) -> Vec<VirtualBrokerMessage> {
        let mut taken = Vec::new();
        let Some(inbox) = self.inboxes.get_mut(&(cluster.to_owned(), name.to_owned())) else { return taken };
        while taken.len() < limit {
            let Some(message) = inbox.ready.pop_front() else { break };
            inbox.bytes -= message.body.len();
            if message.expires.is_none_or(|expires| expires >= now) {
                taken.push(message);
            }
        }
        taken
    }

    /// Returns whether an inbox has queued messages.
    pub fn has_ready(&self, cluster: &str, name: &str) -> bool {
        self.inboxes.get(&(cluster.to_owned(), name.to_owned())).is_some_and(|inbox| !inbox.ready.is_empty())
    }

    /// Reverses the order of the messages in an inbox.
    pub fn reverse(&mut self, cluster: &str, name: &str) {
        if let Some(inbox) = self.inboxes.get_mut(&(cluster.to_owned(), name.to_owned())) {
            inbox.ready.make_contiguous().reverse();
        }
    }

    /// Groups replica labels by which replicas can reach each other.
    pub fn groups(&self, labels: &[String]) -> Vec<Vec<String>> {
        let mut left: BTreeSet<&String> = labels.iter().collect();
        let mut groups = Vec::new();
        for label in labels {
            if left.remove(label) {
                let mut group = vec![label.clone()];
                group.extend(left.iter().filter(|other| self.can_reach(label, other)).map(|other| (*other).clone()));
                left.retain(|other| !group.contains(other));
                groups.push(group);
            }
        }
        groups
    }
}

/// Returns the kind of a route, without the recipient's name.
pub fn kind(route: &Route) -> RouteKind {
    match route {
        Route::Everyone => RouteKind::Everyone,
        Route::One(_) => RouteKind::One,
        Route::Anyone => RouteKind::Anyone,
        Route::Combiner => RouteKind::Combiner,
        Route::Log => RouteKind::Log,
    }
}
