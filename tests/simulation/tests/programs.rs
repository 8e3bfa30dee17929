//! Tests bounded counters, triggers and TTLs by what clients and webhook receivers observe. This
//! file holds the shared harness for the edge cases and the random test.

mod expiry;
mod leases;
mod random;
mod triggers;

use std::collections::BTreeMap;

use dayfly_core::http::{Request, Response};
use dayfly_core::triggers::call::{TriggerCall, TriggerCallReply};
use dayfly_core::triggers::url::TriggerHosts;
use dayfly_simulation::client::{get_request, header};
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::{SimNodeId, SimNodePhase};
use dayfly_simulation::plan::SimPlan;
use serde_json::{Value, json};

use crate::config;

/// The allowlist of hosts for trigger calls.
const HOSTS: &str = "hooks.example,other.example";
/// The time after which peers no longer consider a stopped replica to be running, and its
/// reservations on bounded counters have expired.
const LEASE_EXPIRY_MS: u64 = 15_000;

fn plan() -> SimPlan {
    let mut plan = SimPlan {
        folds: true,
        is_broker_ordered: true,
        awake_ms: 10_000,
        inbox_bytes: 1 << 20,
        ..SimPlan::fault_free()
    };
    plan.config.bootstrap_ms = 30_000;
    plan
}

/// Identifies a request sent through the harness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RequestTicket(u64);

/// A bounded counter decrement that the host holds until the replica acquires a counter lease (see
/// `wit/leases.wit`).
struct LeaseWaiter {
    node: SimNodeId,
    request: Request,
    /// The node's `timer_generation` when the request was last sent. Every call into the node
    /// increments that counter, so a different value means that the node's state may have changed
    /// and the request should be resent.
    sent_generation: u64,
}

/// A simulated cluster that also does two jobs of a real host: it resends bounded counter
/// decrements that are waiting to reserve their amount, and it collects the HTTP calls that
/// triggers make.
struct ProgramHarness {
    cluster: SimCluster<'static>,
    tickets: u64,
    held: BTreeMap<RequestTicket, LeaseWaiter>,
    responses: BTreeMap<RequestTicket, Response>,
    /// Trigger calls that replicas have started and the test has not handled yet.
    calls: Vec<(SimNodeId, TriggerCall)>,
}

impl ProgramHarness {
    /// Creates a cluster of `N` replicas. The replica at index 0 is the combiner, which fires
    /// triggers.
    fn new<const N: usize>(seed: u64, plan: SimPlan) -> (Self, [SimNodeId; N]) {
        let cluster = SimCluster::new(seed, plan, &CoreFactory);
        let mut harness =
            Self { cluster, tickets: 0, held: BTreeMap::new(), responses: BTreeMap::new(), calls: Vec::new() };
        let nodes = std::array::from_fn(|_| harness.start(0));
        harness.advance(3_000);
        (harness, nodes)
    }

    fn start(&mut self, offset_ms: i64) -> SimNodeId {
        let count = self.cluster.nodes.len();
        let id = self
            .cluster
            .start(config(&self.cluster.plan, &format!("r{count}"), count == 0), offset_ms)
            .expect("a start");
        self.allow(id, HOSTS);
        self.cluster.wake(id, self.cluster.plan.awake_ms).expect("a wake");
        id
    }

    fn allow(&mut self, id: SimNodeId, hosts: &str) {
        self.cluster.nodes[id.0]
            .instance
            .replica()
            .expect("the core")
            .allow_calls(TriggerHosts::parse(hosts).expect("hosts"));
    }

    fn thaw(&mut self, id: SimNodeId) {
        self.cluster.thaw(id).expect("a thaw");
    }

    /// Runs one simulation event. Then, as a host would, resends the bounded counter decrements
    /// that are still waiting and collects the triggers' HTTP calls. Returns `false` if no event
    /// was due by `until`.
    fn step(&mut self, until: u64) -> bool {
        let has_happened = self.cluster.step(until).expect("an event");
        let is_due = |_: &RequestTicket, held: &mut LeaseWaiter| {
            let node = self.cluster.node(held.node);
            node.phase == SimNodePhase::Awake && node.timer_generation != held.sent_generation
        };
        for (ticket, held) in self.held.extract_if(.., is_due).collect::<Vec<_>>() {
            self.dispatch(ticket, held.node, held.request);
        }
        // A waiting request is resent whenever its node's `timer_generation` changes, but each
        // resend also increments that counter. Record its current value, or two requests waiting at
        // one node would trigger each other's resends forever.
        for held in self.held.values_mut().filter(|held| self.cluster.node(held.node).phase == SimNodePhase::Awake) {
            held.sent_generation = self.cluster.node(held.node).timer_generation;
        }
        for (at, node) in
            self.cluster.nodes.iter_mut().enumerate().filter(|(_, node)| node.phase == SimNodePhase::Awake)
        {
            let calls = node.instance.replica().expect("the core").take_calls();
            self.calls.extend(calls.into_iter().map(|call| (SimNodeId(at), call)));
        }
        has_happened
    }

    fn advance(&mut self, ms: u64) {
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

    fn send(&mut self, node: SimNodeId, request: Request) -> RequestTicket {
        self.tickets += 1;
        self.dispatch(RequestTicket(self.tickets), node, request);
        RequestTicket(self.tickets)
    }

    fn dispatch(&mut self, ticket: RequestTicket, node: SimNodeId, mut request: Request) {
        let response = self.cluster.query(node, &request).expect("a response");
        request.headers.retain(|(name, _)| name != "dayfly-lease");
        if let Some(lease) = header(&response, "dayfly-lease") {
            request.headers.push(("dayfly-lease".into(), lease.into()));
            let sent_generation = self.cluster.node(node).timer_generation;
            self.held.insert(ticket, LeaseWaiter { node, request, sent_generation });
        } else {
            let (sent, body) = (String::from_utf8_lossy(&request.body), String::from_utf8_lossy(&response.body));
            self.cluster.log(|| {
                format!("r{} responds to {} {sent:.200} {:?} with {body:.200}", node.0, request.path, request.headers)
            });
            self.responses.insert(ticket, response);
        }
    }

    /// Waits for the response to a request and returns its HTTP status.
    #[track_caller]
    fn status_of(&mut self, ticket: RequestTicket) -> u16 {
        self.until("a response arrives", |harness| harness.responses.contains_key(&ticket));
        self.responses.remove(&ticket).expect("it is there").status
    }

    #[track_caller]
    fn write(&mut self, node: SimNodeId, request: Request) {
        let ticket = self.send(node, request);
        let status = self.status_of(ticket);
        assert!(status < 300, "r{} responds with {status}", node.0);
    }

    fn read(&mut self, node: SimNodeId, path: &str) -> Value {
        serde_json::from_slice(&self.cluster.query(node, &get_request(path)).expect("a response").body).expect("JSON")
    }

    /// Returns the value of a bounded counter, and the part of it that is reserved for decrements
    /// with an unknown outcome.
    fn stock(&mut self, node: SimNodeId, name: &str) -> [i64; 2] {
        let body = self.read(node, &format!("/v1/data/bcounter/{name}"));
        ["value", "locked"].map(|member| body[member].as_i64().unwrap_or(0))
    }

    /// Returns the value of a `gcounter`, or 0 if it does not exist.
    fn count(&mut self, node: SimNodeId, name: &str) -> u64 {
        self.read(node, &format!("/v1/data/gcounter/{name}"))["value"].as_u64().unwrap_or(0)
    }

    fn reply(&mut self, node: SimNodeId, call: &TriggerCall, outcome: Result<TriggerCallReply, String>) {
        self.cluster.call_core(node, |replica, turn| replica.settle_call(call.id, outcome, turn)).expect("an outcome");
    }

    /// Writes enough data to overflow the inbox of any replica that is not consuming it.
    fn flood(&mut self, node: SimNodeId) {
        for _ in 0..24 {
            self.write(node, request("POST", "/v1/data/lwwregister/large", &json!({ "set": "x".repeat(50_000) })));
            self.advance(60);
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

fn reply(status: u16, location: &str) -> TriggerCallReply {
    TriggerCallReply { status, location: (!location.is_empty()).then(|| location.into()) }
}

fn header_of<'c>(call: &'c TriggerCall, name: &str) -> Option<&'c str> {
    call.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

/// A fault that can hit a replica at any step of a protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProtocolFault {
    /// The replica is paused, but its broker connection stays open.
    Stall,
    /// The replica is paused, and its broker connection closes.
    Freeze,
    /// The replica is suspended gracefully, and then paused.
    Suspend,
    /// The replica shuts down gracefully, and its inbox is deleted.
    Leave,
    /// The replica keeps running without a broker connection.
    Disconnect,
    Kill,
}

impl ProtocolFault {
    const ALL: [Self; 6] = [Self::Stall, Self::Freeze, Self::Suspend, Self::Leave, Self::Disconnect, Self::Kill];

    fn begin(self, harness: &mut ProgramHarness, id: SimNodeId) {
        match self {
            Self::Stall => harness.cluster.stall(id),
            Self::Freeze => harness.cluster.freeze(id),
            Self::Disconnect => harness.cluster.disconnect(id),
            Self::Kill => harness.cluster.kill(id),
            Self::Suspend | Self::Leave => {
                if self == Self::Leave { harness.cluster.leave(id) } else { harness.cluster.suspend(id) }
                    .expect("an end");
                harness.until("its last frames are out", |harness| harness.cluster.node(id).outgoing.is_empty());
                harness.cluster.freeze(id);
                if self == Self::Leave {
                    harness.cluster.broker.delete(&harness.cluster.node(id).name.clone(), harness.cluster.time());
                }
            }
        }
    }

    fn end(self, harness: &mut ProgramHarness, id: SimNodeId) {
        match self {
            Self::Stall | Self::Freeze => harness.thaw(id),
            Self::Suspend | Self::Leave => {
                harness.cluster.nodes[id.0].is_leaving = false;
                harness.thaw(id);
                harness.cluster.wake(id, harness.cluster.plan.awake_ms).expect("a wake");
            }
            Self::Disconnect => harness.cluster.reconnect(id),
            Self::Kill => {}
        }
    }
}
