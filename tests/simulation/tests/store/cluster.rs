//! Sends requests to a [`SimCluster`] whose broker delivers and confirms frames immediately.

use std::cell::RefCell;
use std::rc::Rc;

use dayfly_core::config::Config;
use dayfly_core::effect::Route;
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::Replica;
use dayfly_core::time::Turn;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use serde_json::Value;

const NAMES: [&str; 2] = ["a", "b"];
const AWAKE_MS: u64 = 60_000;

/// Replicas that stay awake, and whose calls are expected to succeed.
pub struct StoreHarness {
    cluster: SimCluster<'static>,
    broadcasts: Rc<RefCell<Broadcasts>>,
}

#[derive(Default)]
struct Broadcasts {
    /// The size of each broadcast so far, in bytes.
    sizes: Vec<usize>,
    /// The index in `sizes` of a broadcast that is confirmed, but reaches no other replica.
    lost: Option<usize>,
    /// Whether the frame that is being published is that broadcast.
    is_losing: bool,
}

pub fn config() -> Config {
    Config { bootstrap_ms: 0, burst_ms: 0, ..Config::with_defaults("store") }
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

impl StoreHarness {
    pub fn new(count: usize, config: &Config) -> Self {
        let plan = SimPlan { latency_ms: 0..1, confirm_ms: 1, poll_ms: 1, batch: 1, ..SimPlan::fault_free() };
        let mut cluster = SimCluster::new(1, SimPlan { folds: true, config: config.clone(), ..plan }, &CoreFactory);
        let broadcasts = Rc::new(RefCell::new(Broadcasts::default()));
        let (recorded, filtered) = (Rc::clone(&broadcasts), Rc::clone(&broadcasts));
        cluster.publish_filter = Some(Box::new(move |_, frame| {
            let Broadcasts { sizes, lost, is_losing } = &mut *recorded.borrow_mut();
            let is_broadcast = frame.route == Route::Everyone;
            *is_losing = is_broadcast && *lost == Some(sizes.len());
            sizes.extend(is_broadcast.then_some(frame.body.len()));
            true
        }));
        cluster.filter =
            Some(Box::new(move |frame| !filtered.borrow().is_losing || frame.to == Some(NAMES[frame.from.0])));
        for name in &NAMES[..count] {
            let id = cluster.start(Config { name: Some((*name).to_owned()), ..config.clone() }, 0).unwrap();
            cluster.keep_awake(id, AWAKE_MS).unwrap();
        }
        cluster.run_for(1_000).unwrap();
        Self { cluster, broadcasts }
    }

    pub fn now(&self) -> u64 {
        self.cluster.now
    }

    pub fn advance(&mut self, ms: u64) {
        self.cluster.run_for(ms).unwrap();
    }

    /// Sends a request, and delivers the frames that it causes.
    pub fn send(&mut self, index: usize, request: &Request) -> Response {
        let response = self.cluster.query(SimNodeId(index), request).unwrap();
        self.advance(0);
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

    pub fn replica(&mut self, index: usize) -> &mut Replica {
        self.cluster.nodes[index].instance.replica().unwrap()
    }

    /// Calls a replica directly. Any effects are returned, not applied.
    pub fn call<T>(&mut self, index: usize, call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> T {
        self.cluster.with_core(SimNodeId(index), call).unwrap()
    }

    pub fn assert_invariants(&self) {
        self.cluster.nodes.iter().for_each(|node| node.instance.store().unwrap().assert_invariants());
    }

    /// Loses the broadcast that follows the next `skipped` ones, so that it needs repair.
    pub fn lose_broadcast(&mut self, skipped: usize) {
        let mut broadcasts = self.broadcasts.borrow_mut();
        broadcasts.lost = Some(broadcasts.sizes.len() + skipped);
    }

    /// Returns the size of each broadcast so far, in bytes.
    pub fn broadcast_sizes(&self) -> Vec<usize> {
        self.broadcasts.borrow().sizes.clone()
    }
}
