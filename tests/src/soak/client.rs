//! A soak test client. It writes sequentially to private keys (`WriteSequence`), writes
//! concurrently with other clients to shared keys (`ConcurrentHistory`), and decrements bounded
//! counters ("purchases"). It reads its writes back at other replicas and records every outcome.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use dayfly_conformance::http::TestResponse;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::Value;

use super::canary;
use super::concurrent::{self, ConcurrentHistory};
use super::finding::{Finding, FindingKind, Key};
use super::fleet::{Fleet, REQUEST_TIMEOUT, RequestTarget};
use super::sequential::WriteSequence;
use super::write::{SoakHost, SoakWriteAttempt, SoakWriteOutcome};
use crate::rng::SimRng;
use crate::simulation::client::read_request;
use crate::simulation::generate::{pick, random_action};
use crate::simulation::types::{KeyAction, SimOperation};

/// The data types that the sequential workload writes. `ivar` (write-once register) is excluded,
/// because whether it accepts a value depends on an earlier write whose outcome may be unknown.
const SEQUENCE_TYPES: [DataType; 12] = {
    let mut types = [DataType::Map; 12];
    let mut at = 0;
    while at < types.len() {
        types[at] = DataType::ALL[at];
        at += 1;
    }
    types
};

/// How long a read that misses the client's write is retried, to distinguish a late write from a
/// lost one.
const LATE_READ_TIMEOUT: Duration = Duration::from_secs(10);
const LATE_READ_PAUSE: Duration = Duration::from_millis(200);
/// The maximum time in milliseconds that a client waits for a response during the `hurry` fault,
/// which makes clients disconnect early.
const DISCONNECT_MS: u64 = 12;
/// The number of concurrent decrements of one bounded counter, which compete for its remaining
/// value.
const BUYERS: usize = 3;

/// The number of the first test round. Each round ends by verifying and deleting all data, and key
/// names include the round number.
pub const FIRST_GENERATION: u64 = 1;

/// Counts of requests, by kind and then by outcome.
pub type OutcomeCounts = BTreeMap<&'static str, BTreeMap<&'static str, u64>>;

/// Counts one request of `kind` with the given outcome.
pub fn count(tally: &mut OutcomeCounts, kind: &'static str, ended: &'static str) {
    *tally.entry(kind).or_default().entry(ended).or_default() += 1;
}

/// The state and history of one soak test client.
pub struct SoakClient {
    number: usize,
    rng: SimRng,
    begun: Instant,
    generation: u64,
    /// The client's sequences of causally ordered writes in the current test round.
    pub sequences: Vec<WriteSequence>,
    /// The client's writes in the current test round to the keys that all clients share.
    pub concurrent: ConcurrentHistory,
    /// Write outcomes by data type. A write with several operations counts as a batch.
    pub writes: OutcomeCounts,
    /// Write outcomes by the host that received the request.
    pub by_host: OutcomeCounts,
    /// Outcomes of purchases (bounded counter decrements), by the host that received the request.
    pub purchases: OutcomeCounts,
    /// Counts of reads, grouped by the guarantee that the read checked and then by outcome.
    pub reads: OutcomeCounts,
    /// The violations that this client has detected.
    pub findings: Vec<Finding>,
}

impl SoakClient {
    /// Creates client `number` for a run that started at `begun`.
    pub fn new(number: usize, seed: u64, begun: Instant) -> Self {
        Self {
            number,
            rng: SimRng::new(seed, &format!("client {number}")),
            begun,
            generation: FIRST_GENERATION,
            sequences: Vec::new(),
            concurrent: ConcurrentHistory::new(FIRST_GENERATION, number),
            writes: OutcomeCounts::new(),
            by_host: OutcomeCounts::new(),
            purchases: OutcomeCounts::new(),
            reads: OutcomeCounts::new(),
            findings: Vec::new(),
        }
    }

    /// Switches to the key names of test round `generation`, and forgets the writes of the previous
    /// round.
    pub fn begin(&mut self, generation: u64) {
        self.generation = generation;
        self.sequences.clear();
        self.concurrent = ConcurrentHistory::new(generation, self.number);
    }

    /// Returns a random delay before the next request, between 0.5 and 1.5 times `mean`.
    pub fn pause(&mut self, mean: Duration) -> Duration {
        let mean = mean.as_micros() as u64;
        Duration::from_micros(mean / 2 + self.rng.below(mean.max(1)))
    }

    /// Performs one random action. Returns whether the cluster served it.
    pub fn act(&mut self, fleet: &Fleet) -> bool {
        let roll = self.rng.below(100);
        let Some(target) = self.target(fleet) else { return false };
        match roll {
            0..3 => self.buy(fleet, target),
            3..48 => self.write_sequence(fleet, &target),
            48..78 => self.write_concurrent(fleet, &target),
            78..86 => self.read_own_sequence(fleet, &target),
            86..92 => self.read_own_mark(fleet, &target),
            92..95 => self.read_pair(fleet, &target),
            _ => self.read_canary(fleet, &target),
        }
    }

    fn target(&mut self, fleet: &Fleet) -> Option<RequestTarget> {
        let host = match self.rng.below(100) {
            0..28 => SoakHost::Native,
            28..46 => SoakHost::Embedded,
            46..61 => SoakHost::Lambda,
            61..76 => SoakHost::Layer,
            _ => SoakHost::Spin,
        };
        fleet.pick(host, &mut self.rng)
    }

    /// Decrements one bounded counter concurrently at `first` and at other random replicas.
    fn buy(&mut self, fleet: &Fleet, first: RequestTarget) -> bool {
        let counter = fleet.shop.pick_counter(&mut self.rng);
        let targets: Vec<RequestTarget> = (1..BUYERS).filter_map(|_| self.target(fleet)).chain([first]).collect();
        let (at_ms, timeout) = (fleet.log.now_ms(), self.timeout(fleet));
        thread::scope(|scope| {
            let begin = |target| {
                let order = fleet.shop.order(counter, if self.rng.below(4) == 0 { 2 } else { 1 });
                let request = order.request(self.generation);
                (target, order, scope.spawn(move || (fleet.request_with_timeout(timeout, target, &request), request)))
            };
            let mut was_served = false;
            for (target, order, buyer) in targets.iter().map(begin).collect::<Vec<_>>() {
                let (response, request) = buyer.join().expect("the request does not panic");
                let code = response.as_ref().ok().and_then(|response| response.code().ok());
                let rejection = ["insufficient", "no_rights"].into_iter().find(|it| code.as_deref() == Some(it));
                let attempt = self.ended(target, &request, "purchase", at_ms, response);
                count(&mut self.purchases, target.host().name(), rejection.unwrap_or(attempt.outcome.name()));
                let was_insufficient = rejection == Some("insufficient");
                was_served |= was_insufficient || matches!(attempt.outcome, SoakWriteOutcome::Confirmed { .. });
                fleet.shop.record(order, attempt, was_insufficient);
            }
            was_served
        })
    }

    fn write_sequence(&mut self, fleet: &Fleet, target: &RequestTarget) -> bool {
        if self.sequences.last().is_none_or(|sequence| !sequence.is_open()) {
            let name = format!("g{}.c{}.{}", self.generation, self.number, self.sequences.len());
            self.sequences.push(WriteSequence::new(name));
        }
        let count = if self.rng.below(6) == 0 { 2 + self.rng.below(3) } else { 1 };
        let name = self.sequences.last().map(|sequence| sequence.name().to_owned()).unwrap_or_default();
        let operations: Vec<SimOperation> = (0..count).map(|_| self.random_operation(name.clone())).collect();
        let kind = match &operations[..] {
            [SimOperation { action: KeyAction::Delete, .. }] => "delete",
            [SimOperation { data_type, .. }] => data_type.name(),
            _ => "batch",
        };
        let sequence = self.sequences.last().expect("a sequence was added above");
        let mut request = sequence.request(&operations);
        if self.rng.below(2) == 0 {
            request.headers.push(("prefer".to_owned(), "return=minimal".to_owned()));
        }
        let attempt = self.write(fleet, target, &request, kind);
        let was_served = matches!(attempt.outcome, SoakWriteOutcome::Confirmed { .. });
        self.sequences.last_mut().expect("a sequence was added above").record(operations, attempt);
        was_served
    }

    fn random_operation(&mut self, name: String) -> SimOperation {
        let data_type = pick(&mut self.rng, &SEQUENCE_TYPES);
        let action = match self.rng.below(30) {
            0 => KeyAction::Delete,
            _ => random_action(&mut self.rng, data_type, true, 0),
        };
        SimOperation { name, data_type, action }
    }

    fn write_concurrent(&mut self, fleet: &Fleet, target: &RequestTarget) -> bool {
        let draft = self.concurrent.generate(&mut self.rng);
        let request = self.concurrent.request(&draft);
        fleet.webhook.log().ceiling += draft.count();
        let attempt = self.write(fleet, target, &request, "concurrent batch");
        if matches!(attempt.outcome, SoakWriteOutcome::Rejected | SoakWriteOutcome::TokenFull) {
            fleet.webhook.log().ceiling -= draft.count();
        }
        let was_served = matches!(attempt.outcome, SoakWriteOutcome::Confirmed { .. });
        self.concurrent.record(draft, attempt);
        was_served
    }

    fn write(
        &mut self,
        fleet: &Fleet,
        target: &RequestTarget,
        request: &Request,
        kind: &'static str,
    ) -> SoakWriteAttempt {
        let at_ms = fleet.log.now_ms();
        let response = fleet.request_with_timeout(self.timeout(fleet), target, request);
        self.ended(target, request, kind, at_ms, response)
    }

    /// Returns the timeout for the next write. It is very short while a fault makes clients
    /// disconnect early.
    fn timeout(&mut self, fleet: &Fleet) -> Duration {
        let disconnects_early = fleet.clients_disconnect_early.load(Ordering::Relaxed);
        if disconnects_early { Duration::from_millis(1 + self.rng.below(DISCONNECT_MS)) } else { REQUEST_TIMEOUT }
    }

    fn ended(
        &mut self,
        target: &RequestTarget,
        request: &Request,
        kind: &'static str,
        at_ms: u64,
        response: Result<TestResponse>,
    ) -> SoakWriteAttempt {
        let replica = response.as_ref().ok().and_then(|response| response.header("dayfly-replica")).map(str::to_owned);
        let outcome = self.outcome(target, request, response);
        count(&mut self.writes, kind, outcome.name());
        count(&mut self.by_host, target.host().name(), outcome.name());
        SoakWriteAttempt { host: target.host(), replica, at_ms, outcome }
    }

    fn outcome(
        &mut self,
        target: &RequestTarget,
        request: &Request,
        response: Result<TestResponse>,
    ) -> SoakWriteOutcome {
        if let Some(outcome) = SoakWriteOutcome::of(target, &response) {
            return outcome;
        }
        if let Ok(TestResponse { status, body, .. }) = response {
            let message =
                format!("{status} {} for {}", String::from_utf8_lossy(&body), String::from_utf8_lossy(&request.body));
            self.found(FindingKind::Response, request.path.clone(), message, target);
        }
        SoakWriteOutcome::Rejected
    }

    fn found(&mut self, kind: FindingKind, about: String, message: String, target: &RequestTarget) {
        let finding = Finding::of(kind, about, message);
        self.findings.push(finding.located(&format!("{:?}", target.identity()), self.begun.elapsed().as_secs()));
    }

    /// Reads a key that this client writes sequentially, and checks that it reflects all confirmed
    /// writes.
    fn read_own_sequence(&mut self, fleet: &Fleet, target: &RequestTarget) -> bool {
        let data_type = pick(&mut self.rng, &SEQUENCE_TYPES);
        let Some(sequence) = self.sequences.last().filter(|sequence| sequence.is_open()) else { return true };
        let Some(token) = sequence.token().map(str::to_owned) else { return true };
        let (key, expected) = ((sequence.name().to_owned(), data_type), sequence.value(data_type));
        self.read_own(fleet, target, "own sequential writes", &key, &token, |value| {
            (value == expected.as_ref()).then_some(()).ok_or_else(|| format!("instead of {expected:?}"))
        })
    }

    /// Checks read-your-writes for this client's last confirmed batch. Each batch adds a unique
    /// marker to a per-client set, so that set must contain the marker of the batch.
    fn read_own_mark(&mut self, fleet: &Fleet, target: &RequestTarget) -> bool {
        let Some((mark, token)) = self.concurrent.last().map(|(mark, token)| (mark, token.to_owned())) else {
            return true;
        };
        let key = (self.concurrent.marks_name(), DataType::GSet);
        self.read_own(fleet, target, "own concurrent writes", &key, &token, |value| {
            let is_there = value.and_then(Value::as_array).is_some_and(|marks| marks.iter().any(|it| *it == *mark));
            is_there.then_some(()).ok_or_else(|| format!("without {mark}"))
        })
    }

    /// Reads a key with a session token in `dayfly-after`, and checks the value with the predicate
    /// `shows`. If the check fails, the read is retried for a while to determine whether the write
    /// was late or lost.
    fn read_own(
        &mut self,
        fleet: &Fleet,
        target: &RequestTarget,
        what: &'static str,
        key: &Key,
        token: &str,
        shows: impl Fn(Option<&Value>) -> Result<(), String>,
    ) -> bool {
        let mut request = read_request(&key.0, key.1);
        request.headers.push(("dayfly-after".to_owned(), token.to_owned()));
        let until = Instant::now() + LATE_READ_TIMEOUT;
        let mut first: Option<String> = None;
        loop {
            let response = fleet.request(target, &request);
            let ended = match response {
                Err(_) => "no response",
                Ok(response) if response.status >= 500 => "not yet",
                Ok(response) => {
                    let value = response.value().ok();
                    match shows(value.as_ref()) {
                        Ok(()) if first.is_some() => "shown late",
                        Ok(()) => "shown",
                        Err(expected) => {
                            let replica = response.header("dayfly-replica").unwrap_or_default().to_owned();
                            let seen = format!("{value:?} {expected}, by {replica}");
                            let second = self.begun.elapsed().as_millis();
                            first.get_or_insert_with(|| format!("{seen}, first at {second} ms"));
                            if Instant::now() < until {
                                thread::sleep(LATE_READ_PAUSE);
                                continue;
                            }
                            "not shown"
                        }
                    }
                }
            };
            count(&mut self.reads, what, ended);
            if let Some(first) = first {
                let finding = Finding::of_key(FindingKind::UnseenOwnWrite, key, format!("{first}; then {ended}"));
                self.findings
                    .push(finding.located(&format!("{:?}", target.identity()), self.begun.elapsed().as_secs()));
            }
            return !matches!(ended, "no response" | "not yet");
        }
    }

    /// Reads a canary key, which was written before the load started and so must never be reported
    /// as missing.
    fn read_canary(&mut self, fleet: &Fleet, target: &RequestTarget) -> bool {
        let key = canary::key(self.generation, self.rng.number());
        let Ok(response) = fleet.request(target, &read_request(&key.0, key.1)) else {
            count(&mut self.reads, "canary keys", "no response");
            return false;
        };
        let is_denial = canary::is_denial(&response);
        count(&mut self.reads, "canary keys", if is_denial { "denied" } else { "not denied" });
        if is_denial {
            let replica = response.header("dayfly-replica").unwrap_or_default();
            let later = describe_recheck(fleet, target, &key);
            fleet.log.record_finding(
                FindingKind::Denied,
                replica,
                format!("reported the existing key {} as missing; {later}", key.0),
            );
        }
        response.status < 500
    }

    /// Reads the shared map, and checks that its two fields, which are always written together, are
    /// equal.
    fn read_pair(&mut self, fleet: &Fleet, target: &RequestTarget) -> bool {
        let name = concurrent::common_name(self.generation);
        let Ok(response) = fleet.request(target, &read_request(&name, DataType::Map)) else {
            count(&mut self.reads, "atomic field pairs", "no response");
            return false;
        };
        let torn = response.value().ok().and_then(|value| concurrent::torn_pair(&value));
        count(&mut self.reads, "atomic field pairs", if torn.is_some() { "torn" } else { "whole" });
        if let Some(message) = torn {
            let finding = Finding::of_key(FindingKind::Torn, &(name, DataType::Map), message);
            self.findings.push(finding.located(&format!("{:?}", target.identity()), self.begun.elapsed().as_secs()));
        }
        response.status < 500
    }
}

/// Describes what a replica returns half a second after it wrongly reported `key` as missing, and
/// how many related keys it lists. This shows whether the key was late or lost.
fn describe_recheck(fleet: &Fleet, target: &RequestTarget, key: &Key) -> String {
    std::thread::sleep(Duration::from_millis(500));
    let again = fleet.request(target, &read_request(&key.0, key.1)).map_or(0, |response| response.status);
    let prefix = key.0.rsplit_once('.').map_or("", |(prefix, _)| prefix);
    let query = format!("prefix={prefix}&limit=1000");
    let listing = Request { method: "GET".into(), path: "/v1/keys".into(), query, ..Request::default() };
    let listed =
        fleet.request(target, &listing).map(|response| String::from_utf8_lossy(&response.body).matches(prefix).count());
    format!("half a second later the read returns {again}, and {} related keys are listed", listed.unwrap_or(0))
}
