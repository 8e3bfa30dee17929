//! A write workload for mixed-version clusters, with a model of its expected result.
//!
//! Each client sends batches with operations of every type, one after another. It passes its
//! session token to the next replica, which may run the other version, so the values of its private
//! keys follow from its number of batches. All clients also write to shared keys. Commutative
//! updates there have a predictable result. For contended keys, only convergence is checked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_engine::Replica;
use dayfly_engine::contract::Request;
use dayfly_test_support::poll::TIMEOUT;
use serde_json::{Value, json};
use tokio::sync::RwLock;
use tokio::task::JoinHandle;

use crate::cluster::{Contents, header, post};

/// Number of concurrent clients.
const CLIENTS: u64 = 3;
/// Pause after each batch.
const PAUSE: Duration = Duration::from_millis(10);
/// The name of the keys whose value depends on the order of concurrent writes, and is not
/// predicted.
pub const CONTENDED: &str = "contended";

/// The replicas that clients write to. A write holds the read lock, so a replica is never removed
/// while a write's outcome is unknown.
#[derive(Clone, Default)]
pub struct Targets(Arc<RwLock<Vec<Replica>>>);

impl Targets {
    /// Starts sending writes to `replica`.
    pub async fn add(&self, replica: &Replica) {
        self.0.write().await.push(replica.clone());
    }

    /// Stops sending writes to `replica`. When this returns, all writes sent to it have been
    /// acknowledged.
    pub async fn remove(&self, replica: &Replica) {
        self.0.write().await.retain(|other| other.name() != replica.name());
    }
}

/// The progress of each client, from which the expected contents are computed.
#[derive(Clone, Debug, Default)]
pub struct WorkloadProgress {
    clients: Vec<WorkloadClient>,
}

#[derive(Clone, Debug, Default)]
struct WorkloadClient {
    number: u64,
    rounds: u64,
    token: Option<String>,
    has_ttls_and_retries: bool,
}

impl WorkloadProgress {
    /// Creates clients that have not written yet.
    pub fn new() -> Self {
        Self { clients: Vec::new() }.with_new_clients()
    }

    /// Creates new clients with numbers that differ from those in `self`, so that the keys private
    /// to each client differ too.
    pub fn with_new_clients(&self) -> Self {
        let first = self.clients.iter().map(|client| client.number + 1).max().unwrap_or(0);
        let others = (first..first + CLIENTS).map(|number| WorkloadClient { number, ..WorkloadClient::default() });
        Self { clients: others.collect() }.with_ttls_and_retries(self.has_ttls_and_retries())
    }

    /// If `enabled`, each batch also extends TTLs, has an idempotency key, and is retried at the
    /// next replica. Call this before the first write.
    pub fn with_ttls_and_retries(mut self, enabled: bool) -> Self {
        self.clients.iter_mut().for_each(|client| client.has_ttls_and_retries = enabled);
        self
    }

    fn has_ttls_and_retries(&self) -> bool {
        self.clients.iter().any(|client| client.has_ttls_and_retries)
    }

    /// Returns the combined progress of these clients and `others`.
    pub fn combined_with(&self, others: &Self) -> Self {
        Self { clients: self.clients.iter().chain(&others.clients).cloned().collect() }
    }

    /// Makes each client write `rounds` more batches, and waits for them.
    pub async fn write(&mut self, targets: &Targets, rounds: u64) -> Result<()> {
        let until: Vec<u64> = self.clients.iter().map(|client| client.rounds + rounds).collect();
        let clients = std::mem::take(&mut self.clients).into_iter().zip(until);
        let writing: Vec<_> = clients
            .map(|(client, until)| tokio::spawn(client.write(targets.clone(), move |rounds| rounds < until)))
            .collect();
        self.clients = joined(writing).await?;
        Ok(())
    }

    /// Starts writing in the background until the returned load is stopped.
    pub fn begin(self, targets: &Targets) -> BackgroundWorkload {
        let stop = Arc::new(AtomicBool::new(false));
        let writing = self.clients.into_iter().map(|client| {
            let stop = Arc::clone(&stop);
            tokio::spawn(client.write(targets.clone(), move |_| !stop.load(Ordering::SeqCst)))
        });
        let writing = writing.collect();
        BackgroundWorkload { stop, writing }
    }

    /// Returns the total number of batches written.
    pub fn rounds(&self) -> u64 {
        self.clients.iter().map(|client| client.rounds).sum()
    }

    /// Compares `contents` with the expected result of all writes.
    ///
    /// # Errors
    /// Lists up to five keys that differ.
    pub fn compare(&self, name: &str, contents: &Contents) -> Result<()> {
        let expected = self.expected();
        let missing = expected.iter().filter(|(key, value)| contents.get(*key) != Some(*value));
        let missing = missing.map(|(key, value)| format!("{key:?} is {:?} in place of {value}", contents.get(key)));
        let surplus = contents.keys().filter(|key| !expected.contains_key(*key) && key.1 != CONTENDED);
        let surplus = surplus.map(|key| format!("{key:?} is unexpected"));
        let differences: Vec<String> = missing.chain(surplus).take(5).collect();
        ensure!(differences.is_empty(), "{name} differs from the expected contents: {}", differences.join("; "));
        Ok(())
    }

    /// Returns the expected value of every key, except the keys whose value depends on the order of
    /// concurrent writes.
    fn expected(&self) -> Contents {
        let mut expected: Contents = self.clients.iter().flat_map(WorkloadClient::expected).collect();
        let most = self.clients.iter().map(|client| client.rounds).max().unwrap_or(0);
        if most == 0 {
            return expected;
        }
        let elements = self.clients.iter().flat_map(|client| (1..=client.rounds).map(|round| client.element(round)));
        let mut elements: Vec<String> = elements.collect();
        elements.sort_unstable();
        let sum: u64 = self.clients.iter().map(|client| sum_to(client.rounds)).sum();
        for (data_type, value) in [
            ("gcounter", json!(self.rounds())),
            ("pncounter", json!(sum)),
            ("gset", json!(elements)),
            ("maxregister", json!(most)),
            ("minregister", json!(-i128::from(most) as i64)),
        ] {
            expected.insert((data_type.to_owned(), "all".to_owned()), value);
        }
        if self.has_ttls_and_retries() {
            expected.insert(("gcounter".to_owned(), "sliding".to_owned()), json!(self.rounds()));
        }
        expected
    }
}

/// A handle to clients that are writing in the background.
pub struct BackgroundWorkload {
    stop: Arc<AtomicBool>,
    writing: Vec<JoinHandle<Result<WorkloadClient>>>,
}

impl BackgroundWorkload {
    /// Stops the clients and returns their progress, or the error of a client that failed.
    pub async fn stop(self) -> Result<WorkloadProgress> {
        self.stop.store(true, Ordering::SeqCst);
        Ok(WorkloadProgress { clients: joined(self.writing).await? })
    }
}

async fn joined(writing: Vec<JoinHandle<Result<WorkloadClient>>>) -> Result<Vec<WorkloadClient>> {
    let mut clients = Vec::new();
    for client in writing {
        clients.push(client.await.context("a client panicked")??);
    }
    Ok(clients)
}

fn sum_to(number: u64) -> u64 {
    number * (number + 1) / 2
}

impl WorkloadClient {
    async fn write(mut self, targets: Targets, should_continue: impl Fn(u64) -> bool) -> Result<Self> {
        while should_continue(self.rounds) {
            let round = self.rounds + 1;
            let turn = self.send(&targets, round, self.number + round).await?;
            if self.has_ttls_and_retries {
                self.send(&targets, round, turn + 1).await?;
            }
            self.rounds = round;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(self)
    }

    /// Sends the batch for `round` to one replica after another, starting at position `turn`, until
    /// one accepts it. Returns the final value of `turn`.
    async fn send(&mut self, targets: &Targets, round: u64, mut turn: u64) -> Result<u64> {
        let request = self.request(round);
        let until = Instant::now() + TIMEOUT;
        loop {
            let targets = targets.0.read().await;
            ensure!(!targets.is_empty(), "there is no replica to write to");
            let replica = &targets[turn as usize % targets.len()];
            let response = replica.invoke(request.clone()).await.with_context(|| replica.name().to_owned())?;
            let text = String::from_utf8_lossy(&response.body);
            match response.status {
                200 => {
                    let token = header(&response, "dayfly-context").context("a write that has no token")?;
                    self.token = Some(token.to_owned());
                    return Ok(turn);
                }
                // This replica has not received the client's earlier writes yet.
                503 if text.contains("\"not_yet\"") => {
                    ensure!(Instant::now() < until, "{} never received the client's earlier writes", replica.name());
                }
                status => bail!("{} responded to a write with {status} {text}", replica.name()),
            }
            drop(targets);
            tokio::time::sleep(PAUSE).await;
            turn += 1;
        }
    }

    fn request(&self, round: u64) -> Request {
        let mut batch = self.batch(round);
        let mut headers = Vec::new();
        if self.has_ttls_and_retries {
            batch.as_array_mut().expect("a batch is an array").extend(self.ttl_extensions());
            headers.push(("idempotency-key".to_owned(), self.element(round)));
        }
        let mut request = Request { headers, ..post("/v1/batch", &batch.to_string()) };
        for name in ["dayfly-context", "dayfly-after"] {
            request.headers.extend(self.token.iter().map(|token| (name.to_owned(), token.clone())));
        }
        request
    }

    /// Returns operations that extend the TTL of a shared counter, a set element and a map field.
    /// None of them expires during a test.
    fn ttl_extensions(&self) -> [Value; 3] {
        let (own, ttl) = (format!("sliding/{}", self.number), 3_600);
        [
            json!({ "type": "gcounter", "key": "sliding", "increment": 1, "expires_in": ttl }),
            json!({ "type": "orset", "key": own, "add": ["online"], "expires_in": ttl }),
            json!({ "type": "map", "key": own, "update": { "hits": { "type": "gcounter", "increment": 1 } }, "expires_in": ttl }),
        ]
    }

    fn element(&self, round: u64) -> String {
        format!("{} {round}", self.number)
    }

    fn transient_key(&self, round: i64) -> String {
        format!("passing/{} {round}", self.number)
    }

    /// Returns a batch with operations of every type. Items that a round adds are removed two
    /// rounds later.
    fn batch(&self, round: u64) -> Value {
        let (own, now, old) = (self.number.to_string(), round as i64, round as i64 - 2);
        let flag = if round % 2 == 1 { "enable" } else { "disable" };
        let fields = json!({
            "last": { "type": "lwwregister", "set": now },
            "deep": { "type": "map", "update": { "count": { "type": "pncounter", "increment": 2 } } },
            (format!("of {now}")): { "type": "gset", "add": [now] },
        });
        json!([
            { "type": "gcounter", "key": own, "increment": now },
            { "type": "pncounter", "key": own, "increment": 1 },
            { "type": "pncounter", "key": own, "decrement": now },
            { "type": "gset", "key": own, "add": [now] },
            { "type": "orset", "key": own, "add": [now, "always"] },
            { "type": "orset", "key": own, "remove": [old] },
            { "type": "rwset", "key": own, "add": [now, "always"] },
            { "type": "rwset", "key": own, "remove": [old] },
            { "type": "lwwregister", "key": own, "set": { "round": now } },
            { "type": "mvregister", "key": own, "set": now },
            { "type": "maxregister", "key": own, "set": now },
            { "type": "minregister", "key": own, "set": -now },
            { "type": "ewflag", "key": own, (flag): true },
            { "type": "dwflag", "key": own, (flag): true },
            { "type": "map", "key": own, "update": fields },
            { "type": "map", "key": own, "remove": [format!("of {old}")] },
            { "type": "lwwregister", "key": self.transient_key(now), "set": now },
            { "type": "lwwregister", "key": self.transient_key(old), "delete": true },
            { "type": "gcounter", "key": "all", "increment": 1 },
            { "type": "pncounter", "key": "all", "increment": now },
            { "type": "gset", "key": "all", "add": [self.element(round)] },
            { "type": "maxregister", "key": "all", "set": now },
            { "type": "minregister", "key": "all", "set": -now },
            { "type": "orset", "key": CONTENDED, "add": [now] },
            { "type": "orset", "key": CONTENDED, "remove": [old] },
            { "type": "rwset", "key": CONTENDED, "add": [now] },
            { "type": "rwset", "key": CONTENDED, "remove": [old] },
            { "type": "lwwregister", "key": CONTENDED, "set": self.element(round) },
            { "type": "mvregister", "key": CONTENDED, "set": self.element(round) },
            { "type": "ewflag", "key": CONTENDED, (flag): true },
            { "type": "dwflag", "key": CONTENDED, (flag): true },
            { "type": "map", "key": CONTENDED, "update": { "field": { "type": "mvregister", "set": self.element(round) } } },
        ])
    }

    /// Returns the expected values of this client's private keys after all its rounds.
    fn expected(&self) -> BTreeMap<(String, String), Value> {
        let (own, rounds) = (self.number.to_string(), self.rounds as i64);
        let mut expected = BTreeMap::new();
        if rounds == 0 {
            return expected;
        }
        let mut put = |data_type: &str, key: &str, value: Value| {
            expected.insert((data_type.to_owned(), key.to_owned()), value);
        };
        let sum = sum_to(self.rounds);
        // Sets are sorted by the text of their elements. The items of the last two rounds are not
        // removed yet.
        let in_order = |from: i64| {
            let mut elements: Vec<i64> = (from.max(1)..=rounds).collect();
            elements.sort_by_key(i64::to_string);
            elements
        };
        let mut remaining: Vec<Value> = vec!["always".into()];
        remaining.extend(in_order(rounds - 1).into_iter().map(Value::from));
        let mut fields = json!({
            "last": { "lwwregister": rounds },
            "deep": { "map": { "count": { "pncounter": 2 * rounds } } },
        });
        for round in in_order(rounds - 1) {
            fields[format!("of {round}")] = json!({ "gset": [round] });
            put("lwwregister", &self.transient_key(round), json!(round));
        }
        put("gcounter", &own, json!(sum));
        put("pncounter", &own, json!(rounds - sum as i64));
        put("gset", &own, json!(in_order(1)));
        put("orset", &own, json!(remaining));
        put("rwset", &own, json!(remaining));
        put("lwwregister", &own, json!({ "round": rounds }));
        put("mvregister", &own, json!([rounds]));
        put("maxregister", &own, json!(rounds));
        put("minregister", &own, json!(-rounds));
        put("ewflag", &own, json!(rounds % 2 == 1));
        put("dwflag", &own, json!(rounds % 2 == 1));
        put("map", &own, fields);
        if self.has_ttls_and_retries {
            put("orset", &format!("sliding/{own}"), json!(["online"]));
            put("map", &format!("sliding/{own}"), json!({ "hits": { "gcounter": rounds } }));
        }
        expected
    }
}
