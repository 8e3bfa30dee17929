//! A property test that applies random calls to the broker and checks its invariants after each.

use std::collections::BTreeSet;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;

use super::*;

/// The number of replicas. They are named 0, 1 and 2.
const REPLICAS: u8 = 3;
const RETENTION: Duration = Duration::from_millis(100);

/// Limits small enough to be hit constantly. With overhead, a test message has a size of 64 to 84
/// bytes.
const BOUNDS: MemoryBrokerLimits = MemoryBrokerLimits {
    inbox_bytes: 400,
    anyone_bytes: 300,
    combiner_bytes: 300,
    anyone_prefetch: 2,
    prefetch: 3,
    log_bytes: 1_000,
};

#[derive(Clone, Debug)]
enum BrokerCall {
    Attach(u8),
    Detach(u8),
    Delete(u8),
    Serve(u8, Source, bool),
    Publish {
        route: Route<u8>,
        bytes: usize,
        ttl_ms: Option<u64>,
        copies: usize,
    },
    Take(u8),
    /// Acknowledges one of the outstanding deliveries of any replica.
    Acknowledge(Index),
    Wait(u64),
}

fn any_call() -> impl Strategy<Value = BrokerCall> {
    let replica = || 0..REPLICAS;
    let shared = prop_oneof![Just(Source::Anyone), Just(Source::Combiner)];
    let one = replica().prop_map(Route::One);
    let route = prop_oneof![Just(Route::Everyone), one, Just(Route::Anyone), Just(Route::Combiner), Just(Route::Log)];
    let publish = (route, 0..20_usize, prop::option::of(0..60_u64), 0..3_usize);
    prop_oneof![
        2 => replica().prop_map(BrokerCall::Attach),
        1 => replica().prop_map(BrokerCall::Detach),
        1 => replica().prop_map(BrokerCall::Delete),
        2 => (replica(), shared, any::<bool>()).prop_map(|(name, source, serves)| BrokerCall::Serve(name, source, serves)),
        8 => publish.prop_map(|(route, bytes, ttl_ms, copies)| BrokerCall::Publish { route, bytes, ttl_ms, copies }),
        8 => replica().prop_map(BrokerCall::Take),
        4 => any::<Index>().prop_map(BrokerCall::Acknowledge),
        2 => (0..50_u64).prop_map(BrokerCall::Wait),
    ]
}

/// The broker under test, with a model of what its clients have observed.
struct BrokerHarness {
    broker: MemoryBroker<u8, Vec<u8>>,
    now: Duration,
    /// Outstanding deliveries by tag, as (replica, copy number).
    taken: BTreeMap<u64, (u8, u64)>,
    /// The sequence numbers of all message copies that were ever delivered.
    seen: BTreeSet<u64>,
    /// The sequence numbers of the message copies that are queued or unacknowledged.
    present: BTreeSet<u64>,
    /// The sequence number of the latest first-time delivery from each ordered queue, used to check
    /// that delivery is FIFO.
    last: BTreeMap<(Source, u8), u64>,
    /// The replicas that the broker has reported as possibly having messages.
    ready: BTreeSet<u8>,
}

impl BrokerHarness {
    fn new() -> Self {
        Self {
            broker: MemoryBroker::new(BOUNDS),
            now: Duration::ZERO,
            taken: BTreeMap::new(),
            seen: BTreeSet::new(),
            present: BTreeSet::new(),
            last: BTreeMap::new(),
            ready: BTreeSet::new(),
        }
    }

    fn call(&mut self, call: BrokerCall) {
        let copies_before = self.broker.counts().copies;
        match call {
            BrokerCall::Attach(name) => {
                self.broker.attach(&name, RETENTION, self.now);
            }
            BrokerCall::Detach(name) => {
                self.broker.detach(&name, self.now);
                self.taken.retain(|_, (holder, _)| *holder != name);
            }
            BrokerCall::Delete(name) => {
                self.broker.delete(&name, self.now);
                self.taken.retain(|_, (holder, _)| *holder != name);
            }
            BrokerCall::Serve(name, source, serves) => self.broker.serve(&name, source, serves, self.now),
            BrokerCall::Publish { route, bytes, ttl_ms, copies } => {
                let expires = ttl_ms.map(|ttl_ms| self.now + Duration::from_millis(ttl_ms));
                // Check that a publish never pushes a shared queue over its size limit. The queue
                // may already be over the limit, because requeued messages are always accepted.
                let is_within = |broker: &MemoryBroker<_, _>| {
                    broker.shared.values().all(|shared| shared.queue.bytes() <= BOUNDS.anyone_bytes)
                };
                let was_within = is_within(&self.broker);
                let outcome =
                    self.broker.publish(&route, &QueuedMessage::new(vec![0; bytes], expires), self.now, |_| copies);
                assert!(is_within(&self.broker) || !was_within, "a full queue has taken a message");
                let added = self.broker.counts().copies - copies_before;
                assert!(
                    outcome == BrokerOutcome::Confirmed || added < copies.max(1) as u64,
                    "{route:?} enqueued all copies but returned {outcome:?}"
                );
            }
            BrokerCall::Take(name) => {
                self.take(name);
            }
            BrokerCall::Acknowledge(index) => {
                if !self.taken.is_empty() {
                    let tag = *self.taken.keys().nth(index.index(self.taken.len())).expect("the index is in range");
                    let (name, _) = self.taken[&tag];
                    let before = self.broker.counts().acknowledged;
                    self.broker.acknowledge(&((name + 1) % REPLICAS), &[tag], self.now);
                    assert_eq!(self.broker.counts().acknowledged, before, "another replica's ack was accepted");
                    self.acknowledge(name, tag);
                }
            }
            BrokerCall::Wait(ms) => self.now += Duration::from_millis(ms),
        }
        self.ready.extend(self.broker.ready());
        self.check(copies_before);
    }

    fn take(&mut self, name: u8) -> Option<u64> {
        let Some(MemoryDelivery { tag, source, message }) = self.broker.take(&name, usize::MAX, self.now) else {
            self.ready.remove(&name);
            return None;
        };
        assert!(self.ready.contains(&name), "replica {name} was not reported as ready");
        assert!(message.expires.is_none_or(|at| self.now < at), "it has expired");
        assert!(
            self.taken.values().all(|(_, number)| *number != message.number),
            "copy {} has two holders",
            message.number
        );
        assert_eq!(message.redelivered, !self.seen.insert(message.number));
        if source != Source::Anyone && !message.redelivered {
            let inbox = if source == Source::Inbox { name } else { REPLICAS };
            let before = self.last.insert((source, inbox), message.number);
            assert!(before < Some(message.number), "{source:?} is out of order");
        }
        self.taken.insert(tag, (name, message.number));
        Some(tag)
    }

    fn acknowledge(&mut self, name: u8, tag: u64) {
        self.broker.acknowledge(&name, &[tag], self.now);
        self.taken.remove(&tag);
    }

    fn check(&mut self, copies_before: u64) {
        let broker = &self.broker;
        let waiting = SOURCES.into_iter().flat_map(|source| broker.waiting(source)).map(|message| message.number);
        let taken = SOURCES.into_iter().flat_map(|source| broker.taken(source)).map(|message| message.number);
        let mut numbers: Vec<u64> = taken.collect();
        numbers.sort_unstable();
        let mut known: Vec<u64> = self.taken.values().map(|(_, number)| *number).collect();
        known.sort_unstable();
        assert_eq!(numbers, known, "outstanding deliveries differ");

        numbers.extend(waiting);
        let present: BTreeSet<u64> = numbers.iter().copied().collect();
        assert_eq!(present.len(), numbers.len(), "a copy is in two places");
        let mut added = present.difference(&self.present);
        assert!(added.all(|number| *number > copies_before), "a removed copy reappeared");
        let MessageCounts { copies, acknowledged, expired, dropped, vanished, .. } = broker.counts();
        assert_eq!(
            copies,
            acknowledged + expired + dropped + vanished + present.len() as u64,
            "the counters do not add up"
        );
        self.present = present;

        let consumers = || broker.inboxes.values().filter_map(|inbox| inbox.consumer.as_ref()).flatten();
        let queues = broker.inboxes.values().map(|inbox| &inbox.queue).chain(consumers().map(|share| &share.assigned));
        for queue in queues.chain(broker.shared.values().map(|shared| &shared.queue)) {
            assert_eq!(queue.bytes(), queue.iter().map(QueuedMessage::size).sum::<usize>());
            assert!(queue.iter().is_sorted_by_key(|message| message.number));
        }
        assert!(broker.inboxes.values().all(|inbox| inbox.queue.bytes() <= BOUNDS.inbox_bytes));
        assert!(consumers().all(|share| share.assigned.len() + share.taken.len() <= BOUNDS.prefetch));
        let log: Vec<usize> = broker.log.read(broker.log.span()).map(Vec::len).collect();
        assert_eq!(log.iter().sum::<usize>(), broker.log.body_bytes());
        assert!(broker.log.body_bytes() + log.len() * crate::memory_broker::ENTRY_OVERHEAD_BYTES <= BOUNDS.log_bytes);
    }

    /// Drains the broker using only its readiness notifications, and checks that no message is
    /// left.
    fn finish(mut self) {
        for name in 0..REPLICAS {
            self.call(BrokerCall::Attach(name));
            self.call(BrokerCall::Serve(name, Source::Anyone, true));
            self.call(BrokerCall::Serve(name, Source::Combiner, true));
        }
        for (tag, (name, _)) in self.taken.clone() {
            self.acknowledge(name, tag);
        }
        self.ready.extend(self.broker.ready());
        while let Some(name) = self.ready.first().copied() {
            while let Some(tag) = self.take(name) {
                self.acknowledge(name, tag);
                self.ready.extend(self.broker.ready());
            }
        }
        assert!(SOURCES.into_iter().all(|source| self.broker.waiting(source).next().is_none()), "something is stuck");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn every_copy_is_accounted_for_exactly_once(calls in vec(any_call(), 0..200)) {
        let mut bench = BrokerHarness::new();
        calls.into_iter().for_each(|call| bench.call(call));
        bench.finish();
    }
}
