//! Tests bounded counters, triggers and TTLs by what clients and webhook receivers observe. This
//! file holds the shared harness for the edge cases and the random test.

mod expiry;
mod leases;
mod random;
mod triggers;

use std::collections::BTreeMap;

use dayfly_core::http::{Request, Response};
use dayfly_core::triggers::call::{Call, Reply};
use dayfly_core::triggers::url::Hosts;
use dayfly_simulation::client::{get_request, header};
use dayfly_simulation::cluster::Cluster;
use dayfly_simulation::life::CoreMaker;
use dayfly_simulation::node::{NodeId, Phase};
use dayfly_simulation::plan::Plan;
use serde_json::{Value, json};

use crate::config;

/// The allowlist of hosts for trigger calls.
const HOSTS: &str = "hooks.example,other.example";
/// Time after which a counter lease has expired, as has the awake period of a stopped replica.
const OVER_MS: u64 = 15_000;

fn plan() -> Plan {
    let mut plan = Plan { folds: true, is_faithful: true, lease_ms: 10_000, inbox_bytes: 1 << 20, ..Plan::calm() };
    plan.config.bootstrap_ms = 30_000;
    plan
}

/// Identifies a request sent through the harness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ticket(u64);

/// A request that the host holds while it waits for a counter lease (see `wit/leases.wit`).
struct Held {
    node: NodeId,
    request: Request,
    /// The node's `timer_generation` when the request was last sent. Every call into the node
    /// changes it, which signals that the request should be sent again.
    asked: u64,
}

/// A simulated cluster whose hosts also hold requests for counter leases and collect trigger calls.
struct World {
    cluster: Cluster<'static>,
    tickets: u64,
    held: BTreeMap<Ticket, Held>,
    answers: BTreeMap<Ticket, Response>,
    /// Trigger calls that replicas have started and the test has not handled yet.
    calls: Vec<(NodeId, Call)>,
}

impl World {
    /// Creates a cluster of `N` replicas. The first one is the combiner.
    fn new<const N: usize>(seed: u64, plan: Plan) -> (Self, [NodeId; N]) {
        let cluster = Cluster::new(seed, plan, &CoreMaker);
        let mut world =
            Self { cluster, tickets: 0, held: BTreeMap::new(), answers: BTreeMap::new(), calls: Vec::new() };
        let nodes = std::array::from_fn(|_| world.start(0));
        world.pass(3_000);
        (world, nodes)
    }

    fn start(&mut self, offset_ms: i64) -> NodeId {
        let count = self.cluster.nodes.len();
        let id = self
            .cluster
            .start(config(&self.cluster.plan, &format!("r{count}"), count == 0), offset_ms)
            .expect("a start");
        self.allow(id, HOSTS);
        self.cluster.wake(id, self.cluster.plan.lease_ms).expect("a wake");
        id
    }

    fn allow(&mut self, id: NodeId, hosts: &str) {
        self.cluster.nodes[id.0].life.replica().expect("the core").allow_calls(Hosts::parse(hosts).expect("hosts"));
    }

    fn thaw(&mut self, id: NodeId) {
        self.cluster.thaw(id).expect("a thaw");
    }

    /// Runs one event, then resends held requests and collects trigger calls as a host would.
    /// Returns `false` if no event was due by `until`.
    fn step(&mut self, until: u64) -> bool {
        let has_happened = self.cluster.step(until).expect("an event");
        let is_due = |_: &Ticket, held: &mut Held| {
            let node = self.cluster.node(held.node);
            node.phase == Phase::Awake && node.tick_order != held.asked
        };
        for (ticket, held) in self.held.extract_if(.., is_due).collect::<Vec<_>>() {
            self.ask(ticket, held.node, held.request);
        }
        // Resending one held request must not cause another to be resent.
        for held in self.held.values_mut().filter(|held| self.cluster.node(held.node).phase == Phase::Awake) {
            held.asked = self.cluster.node(held.node).tick_order;
        }
        for (at, node) in self.cluster.nodes.iter_mut().enumerate().filter(|(_, node)| node.phase == Phase::Awake) {
            let calls = node.life.replica().expect("the core").take_calls();
            self.calls.extend(calls.into_iter().map(|call| (NodeId(at), call)));
        }
        has_happened
    }

    fn pass(&mut self, ms: u64) {
        let until = self.cluster.now + ms;
        while self.step(until) {}
    }

    /// Runs events until `is_true` holds, stopping right after the event that made it true. `what`
    /// describes the condition for the timeout message.
    #[track_caller]
    fn until(&mut self, what: &str, is_true: impl Fn(&Self) -> bool) {
        let end = self.cluster.now + 600_000;
        while !is_true(self) {
            assert!(self.step(end), "timed out waiting until {what}");
        }
    }

    fn send(&mut self, node: NodeId, request: Request) -> Ticket {
        self.tickets += 1;
        self.ask(Ticket(self.tickets), node, request);
        Ticket(self.tickets)
    }

    fn ask(&mut self, ticket: Ticket, node: NodeId, mut request: Request) {
        let response = self.cluster.ask(node, &request).expect("a response");
        request.headers.retain(|(name, _)| name != "dayfly-lease");
        if let Some(lease) = header(&response, "dayfly-lease") {
            request.headers.push(("dayfly-lease".into(), lease.into()));
            let asked = self.cluster.node(node).tick_order;
            self.held.insert(ticket, Held { node, request, asked });
        } else {
            let (sent, answer) = (String::from_utf8_lossy(&request.body), String::from_utf8_lossy(&response.body));
            self.cluster.tell(|| {
                format!("r{} responds to {} {sent:.200} {:?} with {answer:.200}", node.0, request.path, request.headers)
            });
            self.answers.insert(ticket, response);
        }
    }

    /// Waits for the response to a request and returns its HTTP status.
    #[track_caller]
    fn status_of(&mut self, ticket: Ticket) -> u16 {
        self.until("a response arrives", |world| world.answers.contains_key(&ticket));
        self.answers.remove(&ticket).expect("it is there").status
    }

    #[track_caller]
    fn write(&mut self, node: NodeId, request: Request) {
        let ticket = self.send(node, request);
        let status = self.status_of(ticket);
        assert!(status < 300, "r{} responds with {status}", node.0);
    }

    fn read(&mut self, node: NodeId, path: &str) -> Value {
        serde_json::from_slice(&self.cluster.ask(node, &get_request(path)).expect("a response").body).expect("JSON")
    }

    /// Returns the value of a bounded counter and the amount that is locked by counter leases.
    fn stock(&mut self, node: NodeId, name: &str) -> [i64; 2] {
        let body = self.read(node, &format!("/v1/data/bcounter/{name}"));
        ["value", "locked"].map(|member| body[member].as_i64().unwrap_or(0))
    }

    /// Returns the value of a `gcounter`, or 0 if it does not exist.
    fn count(&mut self, node: NodeId, name: &str) -> u64 {
        self.read(node, &format!("/v1/data/gcounter/{name}"))["value"].as_u64().unwrap_or(0)
    }

    fn reply(&mut self, node: NodeId, call: &Call, outcome: Result<Reply, String>) {
        self.cluster.call_core(node, |replica, turn| replica.settle_call(call.id, outcome, turn)).expect("an outcome");
    }

    /// Writes enough data to overflow the inbox of any replica that is not consuming it.
    fn flood(&mut self, node: NodeId) {
        for _ in 0..24 {
            self.write(node, request("POST", "/v1/data/lwwregister/large", &json!({ "set": "x".repeat(50_000) })));
            self.pass(60);
        }
    }
}

fn request(method: &str, path: &str, body: &Value) -> Request {
    Request { method: method.into(), path: path.into(), body: body.to_string().into_bytes(), ..Request::default() }
}

/// Builds a batch operation that adds `by` to a counter. A negative amount is a decrement.
fn change(data_type: &str, name: &str, by: i64) -> Value {
    json!({ "type": data_type, "key": name, if by < 0 { "decrement" } else { "increment" }: by.abs() })
}

fn batch(operations: impl IntoIterator<Item = Value>) -> Request {
    request("POST", "/v1/batch", &operations.into_iter().collect())
}

fn keyed(mut request: Request, key: &str) -> Request {
    request.headers.push(("idempotency-key".into(), key.into()));
    request
}

/// Builds the request that defines a trigger, which fires when the `gcounter` `n` reaches `until`.
fn define(name: &str, until: u64, (kind, action): (&str, Value)) -> Request {
    let definition = json!({ "when": { "type": "gcounter", "key": "n", "until": until }, kind: action });
    request("PUT", &format!("/v1/triggers/{name}"), &definition)
}

fn reply(status: u16, location: &str) -> Reply {
    Reply { status, location: (!location.is_empty()).then(|| location.into()) }
}

fn header_of<'c>(call: &'c Call, name: &str) -> Option<&'c str> {
    call.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

/// A fault that can hit a replica at any step of a protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The replica is paused, but its broker connection stays open.
    Stall,
    /// The replica is paused, and its broker connection closes.
    Freeze,
    /// The replica is suspended gracefully, and then paused.
    Suspend,
    /// The replica shuts down gracefully, and its inbox is deleted.
    Leave,
    /// The replica keeps running without a broker connection.
    CutOff,
    Kill,
}

impl Fault {
    const ALL: [Self; 6] = [Self::Stall, Self::Freeze, Self::Suspend, Self::Leave, Self::CutOff, Self::Kill];

    fn begin(self, world: &mut World, id: NodeId) {
        match self {
            Self::Stall => world.cluster.stall(id),
            Self::Freeze => world.cluster.freeze(id),
            Self::CutOff => world.cluster.disconnect(id),
            Self::Kill => world.cluster.kill(id),
            Self::Suspend | Self::Leave => {
                if self == Self::Leave { world.cluster.leave(id) } else { world.cluster.suspend(id) }.expect("an end");
                world.until("its last frames are out", |world| world.cluster.node(id).outgoing.is_empty());
                world.cluster.freeze(id);
                if self == Self::Leave {
                    world.cluster.broker.delete(&world.cluster.node(id).name.clone(), world.cluster.time());
                }
            }
        }
    }

    fn end(self, world: &mut World, id: NodeId) {
        match self {
            Self::Stall | Self::Freeze => world.thaw(id),
            Self::Suspend | Self::Leave => {
                world.cluster.nodes[id.0].leaves = false;
                world.thaw(id);
                world.cluster.wake(id, world.cluster.plan.lease_ms).expect("a wake");
            }
            Self::CutOff => world.cluster.reconnect(id),
            Self::Kill => {}
        }
    }
}
