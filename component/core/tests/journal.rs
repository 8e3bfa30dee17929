//! Checks that joining the deltas in a replica's journal (its record of unsaved changes) reproduces
//! its state. Covers every source of change: requests, peers, triggers, bounded counter leases and
//! folding.

use std::collections::VecDeque;

use dayfly_common::Rng;
use dayfly_core::chunk::Chunk;
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, Part, PublishOutcome, Receipt, Route};
use dayfly_core::http::Request;
use dayfly_core::replica::Replica;
use dayfly_core::store::Store;
use dayfly_core::time::Timestamp;
use serde_json::{Value, json};

use crate::stepped::{BEGIN, CLUSTER, SteppedReplica};

const NAMES: [&str; 2] = ["a", "b"];
const STEP_MS: u64 = 50;

#[test]
fn deltas_cover_requests_peers_triggers_leases_and_folding() {
    let mut totals = [0; 4];
    for seed in 0..4 {
        let mut pair = ReplicaPair::new(seed);
        while pair.now < 40_000 {
            pair.step();
        }
        for stepped in &mut pair.replicas {
            let status: Value = serde_json::from_slice(&stepped.request(pair.now, "GET", "/v1/status", "").body)
                .expect("the status is JSON");
            let counts = ["/triggers/fired", "/leases/granted", "/folding/folded", "/repair/received_bytes"];
            for (total, pointer) in totals.iter_mut().zip(counts) {
                *total += status.pointer(pointer).and_then(Value::as_u64).expect("the status has this count");
            }
        }
    }
    assert!(!totals.contains(&0), "a kind of change did not occur: {totals:?}");
}

#[test]
fn journal_holds_changes_since_reset_until_overflow() {
    let mut stepped = SteppedReplica::start("a", 32, 1);
    let set = |stepped: &mut SteppedReplica, key: usize, bytes: usize| {
        let body = json!({"set": "x".repeat(bytes)}).to_string();
        assert_eq!(stepped.request(1, "POST", &format!("/v1/data/lwwregister/{key}"), &body).status, 200);
    };
    set(&mut stepped, 0, 50_000);
    stepped.replica.reset_journal();
    assert_eq!(stepped.replica.take_journal(), Some(Vec::new()));

    set(&mut stepped, 1, 10);
    let delta = stepped.replica.take_journal().expect("the journal has not overflowed");
    assert!(matches!(&delta[..], [part] if part.chunk.len() < 100), "{delta:?}");

    (2..10).for_each(|key| set(&mut stepped, key, 50_000));
    assert_eq!(stepped.replica.take_journal(), None);
    assert_eq!(stepped.replica.take_journal(), Some(Vec::new()));
}

#[test]
fn first_write_after_long_freeze_is_persisted() {
    let mut stepped = SteppedReplica::start("a", 32, 1);
    let increment =
        |stepped: &mut SteppedReplica, at| stepped.request(at, "POST", "/v1/data/gcounter/n", r#"{"increment":1}"#);
    for _ in 0..3 {
        increment(&mut stepped, 1);
        stepped.replica.take_journal();
    }
    assert!(increment(&mut stepped, 2 + Config::with_defaults(CLUSTER).retention_ms).effects.started_anew);
    for parts in
        [stepped.replica.save(0).parts, stepped.replica.take_journal().expect("the journal has not overflowed")]
    {
        let mut stored = Store::new();
        join(&mut stored, &parts);
        assert_eq!(stored.root(), stepped.replica.store().root());
    }
}

/// Two replicas that receive random requests, connected by a broker that drops some frames.
struct ReplicaPair {
    replicas: [SteppedReplica; 2],
    inboxes: [VecDeque<Vec<u8>>; 2],
    /// For each replica, the join of all journal deltas taken so far.
    stored: [Store; 2],
    /// For each replica, a bounded counter decrement that must be resent because the replica is
    /// still acquiring a lease.
    parked: [Option<Request>; 2],
    rng: Rng,
    now: u64,
}

impl ReplicaPair {
    fn new(seed: u64) -> Self {
        let config = Config { bootstrap_ms: 0, retention_ms: 4_000, skew_ms: 100, ..Config::with_defaults(CLUSTER) };
        let replicas = [0, 1].map(|index| SteppedReplica::with(NAMES[index], config.clone(), 2 * seed + index as u64));
        let stored = [Store::new(), Store::new()];
        let mut pair =
            Self { replicas, inboxes: Default::default(), stored, parked: [None, None], rng: Rng::new(seed), now: 0 };
        for index in 0..2 {
            let effects = pair.replicas[index].call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
            pair.publish(index, effects);
        }
        pair
    }

    fn step(&mut self) {
        self.now += STEP_MS;
        for index in 0..2 {
            let bodies = Vec::from(std::mem::take(&mut self.inboxes[index]));
            let effects = self.replicas[index].call(self.now, |replica, turn| replica.receive(&bodies, turn));
            self.publish(index, effects);
            let effects = self.replicas[index].call(self.now, Replica::tick);
            self.publish(index, effects);
            // Send requests in only 3 of every 10 seconds. Folding needs both replicas to have
            // equal states, so it would never run under constant writes.
            if self.now % 10_000 < 3_000 {
                self.invoke(index);
            }
            if self.below(2) == 0 {
                self.check(index);
            }
        }
    }

    fn invoke(&mut self, index: usize) {
        let mut request = self.parked[index].take().unwrap_or_else(|| self.random_request());
        let response = self.replicas[index].call(self.now, |replica, turn| replica.invoke(&request, turn));
        if let Some(lease) = response.headers.iter().find(|(name, _)| name == "dayfly-lease") {
            request.headers = vec![lease.clone()];
            self.parked[index] = Some(request);
        }
        self.publish(index, response.effects);
    }

    fn random_request(&mut self) -> Request {
        let number = self.below(5);
        let trigger = json!({
            "when": {"type": "pncounter", "key": "n", "until": 1},
            "write": [{"type": "orset", "key": "s", "remove": [number]}],
        });
        let (method, path, body) = match self.below(12) {
            0..3 => ("POST", "data/pncounter/n".to_owned(), json!({"increment": 1})),
            3 => ("DELETE", "data/pncounter/n".to_owned(), Value::Null),
            4 => ("POST", "data/orset/s".to_owned(), json!({"add": [number]})),
            5 => ("POST", "data/orset/s".to_owned(), json!({"add": [number], "expires_in": 1})),
            6 => ("POST", "data/orset/s".to_owned(), json!({"remove": [number]})),
            7 => ("POST", "data/lwwregister/r".to_owned(), json!({"set": number})),
            8 => ("POST", "data/bcounter/b".to_owned(), json!({"increment": 2})),
            9 => ("POST", "data/bcounter/b".to_owned(), json!({"decrement": 1})),
            10 => ("PUT", format!("triggers/t{}", self.now), trigger),
            _ => ("POST", "data/gcounter/retried".to_owned(), json!({"increment": 1})),
        };
        // Use the same idempotency key on both replicas for 500 ms, to simulate client retries.
        let key = path.ends_with("retried").then(|| ("idempotency-key".to_owned(), (self.now / 500).to_string()));
        Request {
            method: method.to_owned(),
            path: format!("/v1/{path}"),
            headers: key.into_iter().collect(),
            body: if body.is_null() { Vec::new() } else { body.to_string().into_bytes() },
            ..Request::default()
        }
    }

    /// Delivers and confirms frames, repeating until the confirmations produce no new frames.
    fn publish(&mut self, sender: usize, mut effects: Effects) {
        while !effects.frames.is_empty() {
            let mut receipts = Vec::new();
            for frame in effects.frames {
                for (index, name) in NAMES.into_iter().enumerate() {
                    let is_addressed = match &frame.route {
                        Route::Everyone => true,
                        Route::One(receiver) => receiver == name,
                        Route::Anyone | Route::Combiner | Route::Log => index == 0,
                    };
                    if is_addressed && (index == sender || self.below(40) > 0) {
                        self.inboxes[index].push_back(frame.body.clone());
                    }
                }
                receipts.push(Receipt { id: frame.id, verdict: PublishOutcome::Confirmed });
            }
            effects = self.replicas[sender].call(self.now, |replica, turn| replica.settle(&receipts, turn));
        }
    }

    /// Asserts that the joined journal deltas have the same dots and entries as the replica, for
    /// every writer that the replica has not folded.
    fn check(&mut self, index: usize) {
        let (replica, stored) = (&mut self.replicas[index].replica, &mut self.stored[index]);
        join(stored, &replica.take_journal().expect("the journal has not overflowed"));
        for (writer, seen) in replica.store().context() {
            assert_eq!(stored.seen(writer), Some(seen), "at {} ms", self.now);
            assert!(stored.live(writer).eq(replica.store().live(writer)), "at {} ms", self.now);
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }
}

fn join(store: &mut Store, delta: &[Part]) {
    for part in delta {
        store.join(&Chunk::decode(&part.chunk).expect("a part is a chunk"));
    }
}
