//! Tests folding (garbage collection of dead writers) by checking the values that clients read.
//! This file holds the shared harness for the edge cases, the writer id tests and the random test.

mod cases;
mod random;
mod successors;

use dayfly_core::cell::DataType;
use dayfly_core::http::{Request, Response};
use dayfly_core::store::Store;
use dayfly_simulation::client::{header, write_request};
use dayfly_simulation::cluster::Cluster;
use dayfly_simulation::life::CoreMaker;
use dayfly_simulation::node::NodeId;
use dayfly_simulation::plan::Plan;
use dayfly_simulation::types::{Deed, Operation};
use serde_json::Value;

use crate::{agree, config, operate, status, value};

const RETENTION_MS: u64 = 120_000;
const COUNTER: DataType = DataType::PnCounter;

fn plan() -> Plan {
    let mut plan = Plan { folds: true, lease_ms: 10_000, ..Plan::calm() };
    plan.config.retention_ms = RETENTION_MS;
    plan
}

struct World {
    cluster: Cluster<'static>,
}

impl World {
    /// Creates a cluster with one replica, and returns that replica's id too.
    fn new(seed: u64, plan: Plan) -> (Self, NodeId) {
        let mut world = Self { cluster: Cluster::new(seed, plan, &CoreMaker) };
        let first = world.start();
        (world, first)
    }

    fn start(&mut self) -> NodeId {
        self.start_with(&[], 0)
    }

    /// Starts a replica that loads the checkpoint `parts` and whose clock is `offset_ms` ahead.
    /// Waits until it has bootstrapped.
    fn start_with(&mut self, parts: &[Vec<u8>], offset_ms: i64) -> NodeId {
        let config = config(&self.cluster.plan, &format!("r{}", self.cluster.nodes.len()), false);
        let id = self.cluster.start(config, offset_ms).expect("a start");
        parts.iter().for_each(|part| self.cluster.load(id, part).expect("a part"));
        self.beat(id);
        self.until("the new replica has bootstrapped", |world| world.cluster.node(id).serve_anyone);
        id
    }

    fn beat(&mut self, id: NodeId) {
        self.cluster.wake(id, self.cluster.plan.lease_ms).expect("a wake");
    }

    fn pass(&mut self, ms: u64) {
        self.cluster.run_for(ms).expect("time passes");
    }

    /// Runs events until `is_true` holds, stopping right after the event that made it true. `what`
    /// describes the condition for the timeout message.
    #[track_caller]
    fn until(&mut self, what: &str, is_true: impl Fn(&Self) -> bool) {
        let end = self.cluster.now + 20 * RETENTION_MS;
        while !is_true(self) {
            assert!(self.cluster.step(end).expect("an event"), "timed out waiting until {what}");
        }
    }

    fn store(&self, id: NodeId) -> &Store {
        self.cluster.node(id).life.store().expect("a native replica exposes its store")
    }

    fn checkpoint(&mut self, id: NodeId) -> Vec<Vec<u8>> {
        let now = self.cluster.node(id).clock(self.cluster.now);
        let saved = self.cluster.nodes[id.0].life.save(now, 0).expect("a save");
        saved.parts.into_iter().map(|part| part.chunk).collect()
    }

    fn count(&mut self, id: NodeId, by: i64) {
        operate(&mut self.cluster, id, "n", COUNTER, Deed::Count(by));
    }

    /// For each amount, starts a replica, adds the amount to the counter there, and kills the
    /// replica.
    fn count_and_die(&mut self, amounts: impl IntoIterator<Item = i64>) {
        for by in amounts {
            let id = self.start();
            self.count(id, by);
            self.pass(1_000);
            self.cluster.kill(id);
        }
    }

    fn set(&mut self, id: NodeId, name: &str, number: u64) {
        operate(&mut self.cluster, id, name, DataType::LwwRegister, Deed::Set(number.to_string()));
    }

    fn send(&mut self, id: NodeId, mut request: Request, (name, text): (&str, &str)) -> Response {
        request.headers.extend((!text.is_empty()).then(|| (name.into(), text.into())));
        self.cluster.ask(id, &request).expect("a response")
    }

    /// Sends `action` for the counter `n`, with one extra header unless its value is empty.
    fn write(&mut self, id: NodeId, deed: Deed, header: (&str, &str)) -> Response {
        self.send(id, write_request(&[Operation { name: "n".into(), data_type: COUNTER, deed }]), header)
    }

    /// Disconnects a replica from the broker, and makes it publish so that it notices the failure.
    fn cut_off(&mut self, id: NodeId) {
        self.cluster.disconnect(id);
        self.beat(id);
        self.pass(100);
    }

    fn leave(&mut self, id: NodeId) {
        self.cluster.leave(id).expect("a graceful shutdown");
        self.pass(100);
        self.cluster.kill(id);
    }

    fn folding(&mut self, id: NodeId, field: &str) -> Value {
        status(&mut self.cluster, id, "folding")[field].clone()
    }

    #[track_caller]
    fn assert_count(&mut self, expected: impl Into<Value>) {
        self.assert_value("n", COUNTER, expected);
    }

    /// Waits until all living replicas have converged, and asserts that each reads `expected`.
    #[track_caller]
    fn assert_value(&mut self, name: &str, data_type: DataType, expected: impl Into<Value>) {
        self.cluster.living().into_iter().for_each(|id| self.beat(id));
        agree(&mut self.cluster);
        let expected = expected.into();
        for id in self.cluster.living() {
            self.store(id).assert_sound();
            assert_eq!(value(&mut self.cluster, id, name, data_type), expected, "{name} at r{}", id.0);
        }
    }
}

fn token(answer: &Response) -> String {
    header(answer, "dayfly-context").unwrap_or_else(|| panic!("{}", String::from_utf8_lossy(&answer.body))).to_owned()
}
