//! Test cluster for the load tests: replicas on a virtual clock, with a broker that delivers and
//! confirms frames immediately.

use std::collections::VecDeque;

use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, PublishOutcome, Receipt, Route};
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::Replica;
use dayfly_core::time::Timestamp;
use serde_json::Value;

use crate::stepped::{BEGIN, CLUSTER, SteppedReplica};

const NAMES: [&str; 2] = ["a", "b"];
const AWAKE_MS: u64 = 60_000;

pub struct LoadCluster {
    pub replicas: Vec<SteppedReplica>,
    pub now: u64,
    /// Size of each broadcast frame so far, in bytes.
    pub frame_bytes: Vec<usize>,
    /// Simulates a lost message: the broker confirms the broadcast with this zero-based number, but
    /// never delivers it.
    pub lost_frame: Option<usize>,
    next_ticks: Vec<Option<Timestamp>>,
    renew_at: u64,
}

pub fn config() -> Config {
    Config { bootstrap_ms: 0, ..Config::with_defaults(CLUSTER) }
}

pub fn request(method: &str, target: &str, body: &Value, headers: &[(&str, &str)]) -> Request {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    Request {
        method: method.into(),
        path: path.into(),
        query: query.into(),
        headers: headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        body: if body.is_null() { Vec::new() } else { body.to_string().into_bytes() },
    }
}

pub fn json_of(response: &Response) -> Value {
    serde_json::from_slice(&response.body).unwrap_or_default()
}

impl LoadCluster {
    pub fn new(count: usize, config: &Config) -> Self {
        let replicas =
            (0..count).map(|index| SteppedReplica::with(NAMES[index], config.clone(), index as u64 + 1)).collect();
        let next_ticks = vec![None; count];
        let mut cluster = Self { replicas, now: 0, frame_bytes: Vec::new(), lost_frame: None, next_ticks, renew_at: 0 };
        cluster.advance(1_000);
        cluster
    }

    pub fn send(&mut self, index: usize, request: &Request) -> Response {
        let mut response = self.replicas[index].call(self.now, |replica, turn| replica.invoke(request, turn));
        self.apply_effects(index, std::mem::take(&mut response.effects));
        response
    }

    /// Like [`Self::send`], but repeats a parked request as a host does. Calls `between` meanwhile.
    pub fn send_parked(&mut self, index: usize, request: &Request, mut between: impl FnMut(&mut Self)) -> Response {
        let mut repeated = request.clone();
        loop {
            let response = self.send(index, &repeated);
            let Some(lease) = response.headers.iter().find(|(name, _)| name == "dayfly-lease") else { return response };
            repeated.headers = request.headers.iter().chain([lease]).cloned().collect();
            self.advance(1);
            between(self);
        }
    }

    /// Sends a request to the first replica, asserts that it succeeds, and returns the JSON body.
    pub fn ok(&mut self, method: &str, target: &str, body: &Value) -> Value {
        let response = self.send(0, &request(method, target, body, &[]));
        assert!(response.status < 300, "{method} {target}: {}", json_of(&response));
        json_of(&response)
    }

    pub fn get(&mut self, target: &str) -> Value {
        self.ok("GET", target, &Value::Null)
    }

    /// Advances the clock by `ms`, running the ticks that the replicas schedule and keeping them
    /// awake.
    pub fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        loop {
            let ticks = self.next_ticks.iter().flatten().map(|at| at.0 - BEGIN);
            let next = ticks.fold(self.renew_at, u64::min).max(self.now + 1);
            if next > end {
                break;
            }
            self.now = next;
            let renews = self.now >= self.renew_at;
            if renews {
                self.renew_at = self.now + AWAKE_MS / 2;
            }
            for index in 0..self.replicas.len() {
                let until = Timestamp(BEGIN + self.now + AWAKE_MS);
                let effects = self.replicas[index].call(self.now, |replica, turn| {
                    if renews { replica.wake(until, turn) } else { replica.tick(turn) }
                });
                self.apply_effects(index, effects);
            }
        }
        self.now = end;
    }

    pub fn replica(&mut self, index: usize) -> &mut Replica {
        &mut self.replicas[index].replica
    }

    fn apply_effects(&mut self, index: usize, effects: Effects) {
        self.next_ticks[index] = effects.next_tick;
        let mut frames: VecDeque<_> = effects.frames.into_iter().map(|frame| (index, frame)).collect();
        while let Some((sender, frame)) = frames.pop_front() {
            let is_lost = frame.route == Route::Everyone && self.lost_frame == Some(self.frame_bytes.len());
            self.frame_bytes.extend((frame.route == Route::Everyone).then_some(frame.body.len()));
            let receipts = [Receipt { id: frame.id, verdict: PublishOutcome::Confirmed }];
            let mut calls = vec![(sender, self.replicas[sender].call(self.now, |it, turn| it.settle(&receipts, turn)))];
            for (receiver, stepped) in self.replicas.iter_mut().enumerate() {
                let is_addressed = match &frame.route {
                    Route::Everyone => receiver != sender && !is_lost,
                    Route::One(name) => name == NAMES[receiver],
                    Route::Anyone | Route::Combiner => receiver == 0,
                    Route::Log => false,
                };
                if is_addressed {
                    let bodies = std::slice::from_ref(&frame.body);
                    calls.push((receiver, stepped.call(self.now, |replica, turn| replica.receive(bodies, turn))));
                }
            }
            for (index, effects) in calls {
                self.next_ticks[index] = effects.next_tick;
                frames.extend(effects.frames.into_iter().map(|frame| (index, frame)));
            }
        }
    }
}
