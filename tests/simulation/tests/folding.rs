//! Tests folding by checking the values that clients read. This file holds the shared harness for
//! the edge cases, the writer id tests and the random test.

mod cases;
mod random;
mod successors;

use dayfly_core::cell::DataType;
use dayfly_core::http::{Request, Response};
use dayfly_core::store::Store;
use dayfly_simulation::client::{header, write_request};
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::{KeyAction, SimOperation};
use serde_json::Value;

use crate::{config, converge, operate, status, value};

const RETENTION_MS: u64 = 120_000;
const COUNTER: DataType = DataType::PnCounter;

fn plan() -> SimPlan {
    let mut plan = SimPlan { folds: true, awake_ms: 10_000, ..SimPlan::fault_free() };
    plan.config.retention_ms = RETENTION_MS;
    plan
}

struct FoldingHarness {
    cluster: SimCluster<'static>,
}

impl FoldingHarness {
    /// Creates a cluster with one replica, and returns that replica's id too.
    fn new(seed: u64, plan: SimPlan) -> (Self, SimNodeId) {
        let mut harness = Self { cluster: SimCluster::new(seed, plan, &CoreFactory) };
        let first = harness.start();
        (harness, first)
    }

    fn start(&mut self) -> SimNodeId {
        self.start_with(&[], 0)
    }

    /// Starts a replica that loads the checkpoint `parts` and whose clock is `offset_ms` ahead.
    /// Waits until it has bootstrapped.
    fn start_with(&mut self, parts: &[Vec<u8>], offset_ms: i64) -> SimNodeId {
        let config = config(&self.cluster.plan, &format!("r{}", self.cluster.nodes.len()), false);
        let id = self.cluster.start(config, offset_ms).expect("a start");
        parts.iter().for_each(|part| self.cluster.load(id, part).expect("a part"));
        self.wake(id);
        self.run_until("the new replica has bootstrapped", |harness| harness.cluster.node(id).serve_anyone);
        id
    }

    fn wake(&mut self, id: SimNodeId) {
        self.cluster.wake(id, self.cluster.plan.awake_ms).expect("a wake");
    }

    fn advance(&mut self, ms: u64) {
        self.cluster.run_for(ms).expect("time passes");
    }

    /// Runs events until `is_true` holds, stopping right after the event that made it true. `what`
    /// describes the condition for the timeout message.
    #[track_caller]
    fn run_until(&mut self, what: &str, is_true: impl Fn(&Self) -> bool) {
        let end = self.cluster.now + 20 * RETENTION_MS;
        while !is_true(self) {
            assert!(self.cluster.step(end).expect("an event"), "timed out waiting until {what}");
        }
    }

    fn store(&self, id: SimNodeId) -> &Store {
        self.cluster.node(id).instance.store().expect("a native replica exposes its store")
    }

    fn checkpoint(&mut self, id: SimNodeId) -> Vec<Vec<u8>> {
        let now = self.cluster.node(id).clock(self.cluster.now);
        let saved = self.cluster.nodes[id.0].instance.save(now, 0).expect("a save");
        saved.parts.into_iter().map(|part| part.chunk).collect()
    }

    fn increment(&mut self, id: SimNodeId, by: i64) {
        operate(&mut self.cluster, id, "n", COUNTER, KeyAction::Count(by));
    }

    /// For each amount, starts a replica, adds the amount to the counter there, and kills the
    /// replica.
    fn increment_and_kill(&mut self, amounts: impl IntoIterator<Item = i64>) {
        for by in amounts {
            let id = self.start();
            self.increment(id, by);
            self.advance(1_000);
            self.cluster.kill(id);
        }
    }

    fn set(&mut self, id: SimNodeId, name: &str, number: u64) {
        operate(&mut self.cluster, id, name, DataType::LwwRegister, KeyAction::Set(number.to_string()));
    }

    fn send(&mut self, id: SimNodeId, mut request: Request, (name, text): (&str, &str)) -> Response {
        request.headers.extend((!text.is_empty()).then(|| (name.into(), text.into())));
        self.cluster.query(id, &request).expect("a response")
    }

    /// Sends `action` for the counter `n`, with one extra header unless its value is empty.
    fn write(&mut self, id: SimNodeId, action: KeyAction, header: (&str, &str)) -> Response {
        let mut request = write_request(&[SimOperation { name: "n".into(), data_type: COUNTER, action }]);
        // These tests also write with an idempotency key at a replica that is cut off.
        request.headers.push(("dayfly-broker".into(), "optional".into()));
        self.send(id, request, header)
    }

    /// Disconnects a replica from the broker, and makes it publish so that it notices the failure.
    fn disconnect(&mut self, id: SimNodeId) {
        self.cluster.disconnect(id);
        self.wake(id);
        self.advance(100);
    }

    fn leave(&mut self, id: SimNodeId) {
        self.cluster.leave(id).expect("a graceful shutdown");
        self.advance(100);
        self.cluster.kill(id);
    }

    fn folding(&mut self, id: SimNodeId, field: &str) -> Value {
        status(&mut self.cluster, id, "folding")[field].clone()
    }

    #[track_caller]
    fn assert_count(&mut self, expected: impl Into<Value>) {
        self.assert_value("n", COUNTER, expected);
    }

    /// Waits until all living replicas have converged, and asserts that each reads `expected`.
    #[track_caller]
    fn assert_value(&mut self, name: &str, data_type: DataType, expected: impl Into<Value>) {
        self.cluster.living().into_iter().for_each(|id| self.wake(id));
        converge(&mut self.cluster);
        let expected = expected.into();
        for id in self.cluster.living() {
            self.store(id).assert_invariants();
            assert_eq!(value(&mut self.cluster, id, name, data_type), expected, "{name} at r{}", id.0);
        }
    }
}

fn token(response: &Response) -> String {
    header(response, "dayfly-context")
        .unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(&response.body)))
        .to_owned()
}
