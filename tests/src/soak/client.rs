//! A soak test client. It makes sequential writes (lanes), concurrent writes (the crowd) and
//! purchases, reads its writes back at other replicas, and records every outcome.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use dayfly_conformance::http::Answer;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::Value;

use super::crowd::{self, Ledger};
use super::finding::{Finding, Key, Kind};
use super::fleet::{Fleet, PATIENCE, Target};
use super::lane::Lane;
use super::stock;
use super::write::{Host, Made, Outcome};
use crate::chance::Chance;
use crate::simulation::client::read_request;
use crate::simulation::drawn::{deed, pick};
use crate::simulation::types::{Deed, Operation};

/// The data types that lanes write. `ivar` is excluded, because whether it accepts a value depends
/// on an earlier write whose outcome may be unknown.
const WRITTEN: [DataType; 12] = {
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
const LATE: Duration = Duration::from_secs(10);
const LATE_PAUSE: Duration = Duration::from_millis(200);
/// The maximum time in milliseconds that a client waits for a response during the `hurry` fault.
const HURRY_MS: u64 = 12;
/// The number of concurrent purchases from one counter, which compete for its last rights.
const BUYERS: usize = 3;

/// The number of the first generation. Key names include the generation, which increases at each
/// checkpoint.
pub const FIRST_GENERATION: u64 = 1;

/// Counts of requests, by kind and then by outcome.
pub type Tally = BTreeMap<&'static str, BTreeMap<&'static str, u64>>;

/// Counts one request of `kind` with the given outcome.
pub fn count(tally: &mut Tally, kind: &'static str, ended: &'static str) {
    *tally.entry(kind).or_default().entry(ended).or_default() += 1;
}

/// The state and history of one soak test client.
pub struct Session {
    number: usize,
    chance: Chance,
    begun: Instant,
    generation: u64,
    /// The client's sequential writes since the last checkpoint.
    pub lanes: Vec<Lane>,
    /// The client's writes to the shared keys since the last checkpoint.
    pub ledger: Ledger,
    /// Write outcomes by data type. A write with several operations counts as a batch.
    pub writes: Tally,
    /// Write outcomes by the host that received the request.
    pub by_host: Tally,
    /// Purchase outcomes by the host that received the request.
    pub purchases: Tally,
    /// Read outcomes by the property that the read checked.
    pub reads: Tally,
    /// The violations that this client has detected.
    pub findings: Vec<Finding>,
}

impl Session {
    /// Creates client `number` for a run that started at `begun`.
    pub fn new(number: usize, seed: u64, begun: Instant) -> Self {
        Self {
            number,
            chance: Chance::new(seed, &format!("client {number}")),
            begun,
            generation: FIRST_GENERATION,
            lanes: Vec::new(),
            ledger: Ledger::new(FIRST_GENERATION, number),
            writes: Tally::new(),
            by_host: Tally::new(),
            purchases: Tally::new(),
            reads: Tally::new(),
            findings: Vec::new(),
        }
    }

    /// Starts a new generation of keys and forgets the writes to the old ones.
    pub fn begin(&mut self, generation: u64) {
        self.generation = generation;
        self.lanes.clear();
        self.ledger = Ledger::new(generation, self.number);
    }

    /// Returns a random delay before the next request, between 0.5 and 1.5 times `mean`.
    pub fn pause(&mut self, usual: Duration) -> Duration {
        let usual = usual.as_micros() as u64;
        Duration::from_micros(usual / 2 + self.chance.below(usual.max(1)))
    }

    /// Performs one random action. Returns whether the cluster served it.
    pub fn act(&mut self, fleet: &Fleet) -> bool {
        let draw = self.chance.below(100);
        let Some(target) = self.target(fleet) else { return false };
        match draw {
            0..3 => self.buy(fleet, target),
            3..48 => self.write_lane(fleet, &target),
            48..78 => self.write_crowd(fleet, &target),
            78..86 => self.read_own_lane(fleet, &target),
            86..92 => self.read_own_mark(fleet, &target),
            92..95 => self.read_pair(fleet, &target),
            _ => self.read_stock(fleet, &target),
        }
    }

    fn target(&mut self, fleet: &Fleet) -> Option<Target> {
        let host = match self.chance.below(100) {
            0..45 => Host::Native,
            45..60 => Host::Lambda,
            _ => Host::Spin,
        };
        fleet.pick(host, &mut self.chance)
    }

    /// Buys from one bounded counter concurrently at `first` and at other random replicas.
    fn buy(&mut self, fleet: &Fleet, first: Target) -> bool {
        let counter = fleet.shop.draw(&mut self.chance);
        let targets: Vec<Target> = (1..BUYERS).filter_map(|_| self.target(fleet)).chain([first]).collect();
        let (at_ms, patience) = (fleet.diary.now_ms(), self.patience(fleet));
        thread::scope(|scope| {
            let begin = |target| {
                let order = fleet.shop.order(counter, if self.chance.below(4) == 0 { 2 } else { 1 });
                let request = order.request(self.generation);
                (target, order, scope.spawn(move || (fleet.ask_within(patience, target, &request), request)))
            };
            let mut was_served = false;
            for (target, order, buyer) in targets.iter().map(begin).collect::<Vec<_>>() {
                let (answer, request) = buyer.join().expect("the request does not panic");
                let code = answer.as_ref().ok().and_then(|answer| answer.code().ok());
                let refusal = ["insufficient", "no_rights"].into_iter().find(|it| code.as_deref() == Some(it));
                let made = self.ended(target, &request, "purchase", at_ms, answer);
                count(&mut self.purchases, target.host().name(), refusal.unwrap_or(made.outcome.name()));
                let was_insufficient = refusal == Some("insufficient");
                was_served |= was_insufficient || matches!(made.outcome, Outcome::Confirmed { .. });
                fleet.shop.ended(order, made, was_insufficient);
            }
            was_served
        })
    }

    fn write_lane(&mut self, fleet: &Fleet, target: &Target) -> bool {
        if self.lanes.last().is_none_or(|lane| !lane.is_open()) {
            let name = format!("g{}.c{}.{}", self.generation, self.number, self.lanes.len());
            self.lanes.push(Lane::new(name));
        }
        let count = if self.chance.below(6) == 0 { 2 + self.chance.below(3) } else { 1 };
        let name = self.lanes.last().map(|lane| lane.name().to_owned()).unwrap_or_default();
        let operations: Vec<Operation> = (0..count).map(|_| self.draw(name.clone())).collect();
        let kind = match &operations[..] {
            [Operation { deed: Deed::Delete, .. }] => "delete",
            [Operation { data_type, .. }] => data_type.name(),
            _ => "batch",
        };
        let lane = self.lanes.last().expect("a lane was added above");
        let mut request = lane.request(&operations);
        if self.chance.below(2) == 0 {
            request.headers.push(("prefer".to_owned(), "return=minimal".to_owned()));
        }
        let made = self.write(fleet, target, &request, kind);
        let was_served = matches!(made.outcome, Outcome::Confirmed { .. });
        self.lanes.last_mut().expect("a lane was added above").ended(operations, made);
        was_served
    }

    fn draw(&mut self, name: String) -> Operation {
        let data_type = pick(&mut self.chance, &WRITTEN);
        let deed = match self.chance.below(30) {
            0 => Deed::Delete,
            _ => deed(&mut self.chance, data_type, true, 0),
        };
        Operation { name, data_type, deed }
    }

    fn write_crowd(&mut self, fleet: &Fleet, target: &Target) -> bool {
        let draft = self.ledger.draw(&mut self.chance);
        let request = self.ledger.request(&draft);
        fleet.callee.log().ceiling += draft.count();
        let made = self.write(fleet, target, &request, "concurrent batch");
        if matches!(made.outcome, Outcome::Refused | Outcome::Crowded) {
            fleet.callee.log().ceiling -= draft.count();
        }
        let was_served = matches!(made.outcome, Outcome::Confirmed { .. });
        self.ledger.ended(draft, made);
        was_served
    }

    fn write(&mut self, fleet: &Fleet, target: &Target, request: &Request, kind: &'static str) -> Made {
        let at_ms = fleet.diary.now_ms();
        let answer = fleet.ask_within(self.patience(fleet), target, request);
        self.ended(target, request, kind, at_ms, answer)
    }

    /// Returns the timeout for the next write, which is very short during the `hurry` fault.
    fn patience(&mut self, fleet: &Fleet) -> Duration {
        let is_in_a_hurry = fleet.are_clients_in_a_hurry.load(Ordering::Relaxed);
        if is_in_a_hurry { Duration::from_millis(1 + self.chance.below(HURRY_MS)) } else { PATIENCE }
    }

    fn ended(
        &mut self,
        target: &Target,
        request: &Request,
        kind: &'static str,
        at_ms: u64,
        answer: Result<Answer>,
    ) -> Made {
        let replica = answer.as_ref().ok().and_then(|answer| answer.header("dayfly-replica")).map(str::to_owned);
        let outcome = self.outcome(target, request, answer);
        count(&mut self.writes, kind, outcome.name());
        count(&mut self.by_host, target.host().name(), outcome.name());
        Made { host: target.host(), replica, at_ms, outcome }
    }

    fn outcome(&mut self, target: &Target, request: &Request, answer: Result<Answer>) -> Outcome {
        if let Some(outcome) = Outcome::of(target, &answer) {
            return outcome;
        }
        if let Ok(Answer { status, body, .. }) = answer {
            let told =
                format!("{status} {} for {}", String::from_utf8_lossy(&body), String::from_utf8_lossy(&request.body));
            self.found(Kind::Answer, request.path.clone(), told, target);
        }
        Outcome::Refused
    }

    fn found(&mut self, kind: Kind, about: String, told: String, target: &Target) {
        let finding = Finding::of(kind, about, told);
        self.findings.push(finding.found(&format!("{:?}", target.place()), self.begun.elapsed().as_secs()));
    }

    /// Reads a key of the current lane, and checks that it reflects all confirmed writes.
    fn read_own_lane(&mut self, fleet: &Fleet, target: &Target) -> bool {
        let data_type = pick(&mut self.chance, &WRITTEN);
        let Some(lane) = self.lanes.last().filter(|lane| lane.is_open()) else { return true };
        let Some(token) = lane.token().map(str::to_owned) else { return true };
        let (key, expected) = ((lane.name().to_owned(), data_type), lane.value(data_type));
        self.read_own(fleet, target, "own sequential writes", &key, &token, |value| {
            (value == expected.as_ref()).then_some(()).ok_or_else(|| format!("instead of {expected:?}"))
        })
    }

    /// Reads the client's marker set, and checks that it contains the last confirmed marker.
    fn read_own_mark(&mut self, fleet: &Fleet, target: &Target) -> bool {
        let Some((mark, token)) = self.ledger.last().map(|(mark, token)| (mark, token.to_owned())) else { return true };
        let key = (self.ledger.marks_name(), DataType::GSet);
        self.read_own(fleet, target, "own concurrent writes", &key, &token, |value| {
            let is_there = value.and_then(Value::as_array).is_some_and(|marks| marks.iter().any(|it| *it == *mark));
            is_there.then_some(()).ok_or_else(|| format!("without {mark}"))
        })
    }

    /// Reads a key with `dayfly-after` and checks the value with `shows`. A failing read is retried
    /// for a while, so that the finding can say whether the write was late or lost.
    fn read_own(
        &mut self,
        fleet: &Fleet,
        target: &Target,
        what: &'static str,
        key: &Key,
        token: &str,
        shows: impl Fn(Option<&Value>) -> Result<(), String>,
    ) -> bool {
        let mut request = read_request(&key.0, key.1);
        request.headers.push(("dayfly-after".to_owned(), token.to_owned()));
        let until = Instant::now() + LATE;
        let mut first: Option<String> = None;
        loop {
            let answer = fleet.ask(target, &request);
            let ended = match answer {
                Err(_) => "no response",
                Ok(answer) if answer.status >= 500 => "not yet",
                Ok(answer) => {
                    let value = answer.value().ok();
                    match shows(value.as_ref()) {
                        Ok(()) if first.is_some() => "shown late",
                        Ok(()) => "shown",
                        Err(expected) => {
                            let replica = answer.header("dayfly-replica").unwrap_or_default().to_owned();
                            let seen = format!("{value:?} {expected}, by {replica}");
                            let second = self.begun.elapsed().as_millis();
                            first.get_or_insert_with(|| format!("{seen}, first at {second} ms"));
                            if Instant::now() < until {
                                thread::sleep(LATE_PAUSE);
                                continue;
                            }
                            "not shown"
                        }
                    }
                }
            };
            count(&mut self.reads, what, ended);
            if let Some(first) = first {
                let finding = Finding::of_key(Kind::UnseenOwnWrite, key, format!("{first}; then {ended}"));
                self.findings.push(finding.found(&format!("{:?}", target.place()), self.begun.elapsed().as_secs()));
            }
            return !matches!(ended, "no response" | "not yet");
        }
    }

    /// Reads a canary key, which must always exist.
    fn read_stock(&mut self, fleet: &Fleet, target: &Target) -> bool {
        let key = stock::key(self.generation, self.chance.number());
        let Ok(answer) = fleet.ask(target, &read_request(&key.0, key.1)) else {
            count(&mut self.reads, "canary keys", "no response");
            return false;
        };
        let is_denial = stock::is_denial(&answer);
        count(&mut self.reads, "canary keys", if is_denial { "denied" } else { "not denied" });
        if is_denial {
            let replica = answer.header("dayfly-replica").unwrap_or_default();
            let later = told_later(fleet, target, &key);
            fleet.diary.found(
                Kind::Denied,
                replica,
                format!("reported the existing key {} as missing; {later}", key.0),
            );
        }
        answer.status < 500
    }

    /// Reads the shared map, and checks that its two fields, which are always written together, are
    /// equal.
    fn read_pair(&mut self, fleet: &Fleet, target: &Target) -> bool {
        let name = crowd::common_name(self.generation);
        let Ok(answer) = fleet.ask(target, &read_request(&name, DataType::Map)) else {
            count(&mut self.reads, "atomic field pairs", "no response");
            return false;
        };
        let torn = answer.value().ok().and_then(|value| crowd::torn_pair(&value));
        count(&mut self.reads, "atomic field pairs", if torn.is_some() { "torn" } else { "whole" });
        if let Some(told) = torn {
            let finding = Finding::of_key(Kind::Torn, &(name, DataType::Map), told);
            self.findings.push(finding.found(&format!("{:?}", target.place()), self.begun.elapsed().as_secs()));
        }
        answer.status < 500
    }
}

/// Describes what a replica returns half a second after it wrongly reported `key` as missing, and
/// how many related keys it lists. This shows whether the key was late or lost.
fn told_later(fleet: &Fleet, target: &Target, key: &Key) -> String {
    std::thread::sleep(Duration::from_millis(500));
    let again = fleet.ask(target, &read_request(&key.0, key.1)).map_or(0, |answer| answer.status);
    let kin = key.0.rsplit_once('.').map_or("", |(kin, _)| kin);
    let query = format!("prefix={kin}&limit=1000");
    let listing = Request { method: "GET".into(), path: "/v1/keys".into(), query, ..Request::default() };
    let listed = fleet.ask(target, &listing).map(|answer| String::from_utf8_lossy(&answer.body).matches(kin).count());
    format!("half a second later the read returns {again}, and {} related keys are listed", listed.unwrap_or(0))
}
