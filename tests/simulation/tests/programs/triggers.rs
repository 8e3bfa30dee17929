//! Edge cases of triggers: faults of the replica that fires them (the combiner), redefinitions,
//! retried calls and redirects.

use dayfly_core::http::Request;
use dayfly_core::triggers::call::TriggerCall;
use dayfly_simulation::node::SimNodeId;
use serde_json::{Value, json};

use super::{ProgramHarness, ProtocolFault, batch, change, define, header_of, keyed, plan, reply};

/// A wait that exceeds a replica's longest interval between repeated requests to fire a trigger.
const LONG_MS: u64 = 60_000;

fn write_trigger(by: i64) -> Request {
    define("t", 1, ("write", json!([change("gcounter", "fired", by)])))
}

fn call_trigger() -> Request {
    define("t", 1, ("call", json!({ "url": "https://hooks.example/a", "headers": { "Authorization": "secret" } })))
}

fn increment_n() -> Request {
    batch([change("gcounter", "n", 1)])
}

/// Creates a cluster in which every replica has the given trigger definition.
fn cluster_with_trigger<const N: usize>(seed: u64, trigger: Request) -> (ProgramHarness, [SimNodeId; N]) {
    let (mut harness, nodes) = ProgramHarness::new(seed, plan());
    harness.write(nodes[0], trigger);
    harness.advance(1_000);
    (harness, nodes)
}

impl ProgramHarness {
    #[track_caller]
    fn next_call(&mut self) -> (SimNodeId, TriggerCall) {
        self.until("a call is made", |harness| !harness.calls.is_empty());
        self.calls.remove(0)
    }

    /// Returns the total number of times that the living replicas have fired a trigger.
    fn total_fired(&mut self) -> u64 {
        let living = self.cluster.living().into_iter();
        living.filter_map(|node| self.read(node, "/v1/status")["triggers"]["fired"].as_u64()).sum()
    }

    fn has_written(&self, node: SimNodeId) -> bool {
        let store = self.cluster.node(node).instance.store().expect("the core");
        store.cells_of_key("fired", dayfly_core::cell::DataType::GCounter).next().is_some()
    }
}

#[test]
fn trigger_write_counts_once_under_any_combiner_fault() {
    for (fault, events) in ProtocolFault::ALL.into_iter().flat_map(|fault| (0..30).map(move |events| (fault, events))) {
        let (mut harness, [combiner, a, b]) = cluster_with_trigger(events, write_trigger(1));
        harness.write(a, increment_n());
        (0..events).for_each(|_| _ = harness.step(u64::MAX));
        fault.begin(&mut harness, combiner);
        harness.advance(LONG_MS);
        assert_eq!(harness.count(b, "fired"), 1, "during {fault:?} after {events} events");
        fault.end(&mut harness, combiner);
        harness.advance(5_000);
        assert_eq!(harness.count(b, "fired"), 1, "{fault:?} after {events} events");
    }
}

#[test]
fn stalled_combiner_reads_its_inbox_before_firing() {
    for seed in 0..10 {
        let (mut harness, [combiner, a]) = cluster_with_trigger(seed, write_trigger(1));
        harness.cluster.plan.batch = 1;
        harness.cluster.stall(combiner);
        harness.write(a, increment_n());
        harness.until("another has acted", |harness| harness.has_written(a));
        harness.advance(1_000);
        harness.thaw(combiner);
        harness.advance(LONG_MS);
        assert_eq!(harness.total_fired(), 1, "seed {seed}");
    }
}

#[test]
fn duplicate_write_of_a_stalled_combiner_is_undone() {
    let (mut harness, [combiner, a]) = cluster_with_trigger(1, write_trigger(1));
    harness.write(a, increment_n());
    harness.until("the combiner has acted", |harness| harness.has_written(combiner));
    harness.cluster.stall(combiner);
    harness.advance(LONG_MS);
    harness.thaw(combiner);
    harness.advance(5_000);
    assert_eq!([harness.total_fired(), harness.count(a, "fired"), harness.count(combiner, "fired")], [2, 1, 1]);
}

#[test]
fn the_same_definition_at_two_replicas_is_one_trigger() {
    for seed in 0..20 {
        let (mut harness, nodes) = ProgramHarness::new::<3>(seed, plan());
        harness.write(nodes[0], increment_n());
        harness.advance(1_000);
        nodes.into_iter().for_each(|node| harness.write(node, write_trigger(1)));
        harness.advance(LONG_MS);
        assert_eq!([harness.total_fired(), harness.count(nodes[1], "fired")], [1, 1], "seed {seed}");
    }
}

#[test]
fn same_definition_counts_once_after_a_stalled_firing() {
    let (mut harness, [combiner, late]) = ProgramHarness::new(1, plan());
    harness.write(combiner, increment_n());
    harness.advance(1_000);
    harness.cluster.stall(late);
    harness.write(combiner, write_trigger(1));
    harness.until("the combiner has acted", |harness| harness.has_written(combiner));
    harness.cluster.stall(combiner);
    harness.thaw(late);
    harness.write(late, write_trigger(1));
    harness.advance(LONG_MS);
    harness.thaw(combiner);
    harness.advance(5_000);
    assert_eq!([harness.total_fired(), harness.count(late, "fired")], [2, 1]);
}

#[test]
fn a_request_to_fire_does_not_fire_a_later_definition() {
    let (mut harness, [combiner, a]) = cluster_with_trigger(1, write_trigger(1));
    harness.cluster.stall(combiner);
    harness.write(a, increment_n());
    harness.until("the combiner is asked", |harness| harness.cluster.pending_shares().next().is_some());
    harness.write(a, define("t", 2, ("write", json!([change("gcounter", "fired", 10)]))));
    harness.advance(100);
    harness.thaw(combiner);
    harness.advance(LONG_MS);
    assert_eq!(harness.count(a, "fired"), 0);
    harness.write(a, increment_n());
    harness.advance(LONG_MS);
    assert_eq!(harness.count(a, "fired"), 10);
}

#[test]
fn trigger_fires_again_only_after_deletion() {
    let (mut harness, [a, b]) = cluster_with_trigger(1, write_trigger(1));
    let delete = Request { method: "DELETE".into(), body: Vec::new(), ..write_trigger(1) };
    for (requests, fired) in
        [(vec![increment_n()], 1), (vec![write_trigger(1), increment_n()], 1), (vec![delete, write_trigger(1)], 2)]
    {
        requests.into_iter().for_each(|request| harness.write(b, request));
        harness.advance(LONG_MS);
        assert_eq!(harness.count(a, "fired"), fired);
    }
}

#[test]
fn retried_increment_does_not_fire_a_trigger() {
    let (mut harness, [a, b, c]) =
        cluster_with_trigger(1, define("t", 2, ("write", json!([change("gcounter", "fired", 1)]))));
    [b, c].into_iter().for_each(|node| harness.write(node, keyed(increment_n(), "once")));
    harness.advance(LONG_MS);
    assert_eq!([harness.count(a, "n"), harness.count(a, "fired")], [1, 0]);
}

#[test]
fn a_call_is_repeated_with_its_id_until_it_succeeds() {
    let (mut harness, [a, _, last]) = cluster_with_trigger(1, call_trigger());
    harness.write(a, increment_n());
    let (node, first) = harness.next_call();
    let id = harness.read(last, "/v1/triggers/t")["id"].clone();
    let event = json!({ "id": id, "trigger": "t", "when": { "type": "gcounter", "key": "n", "until": 1 } });
    assert_eq!(serde_json::from_slice::<Value>(&first.body).expect("JSON"), event);
    assert_eq!((header_of(&first, "idempotency-key"), &first.aws_region), (id.as_str(), &None));
    harness.advance(100);
    harness.cluster.kill(node);
    for (outcome, pause_ms) in
        [(Ok(reply(500, "")), 14_000), (Err("no route".into()), 2_000), (Ok(reply(204, "")), 4_000)]
    {
        let since = harness.cluster.now;
        let (node, call) = harness.next_call();
        assert!(harness.cluster.now >= since + pause_ms, "after {} ms", harness.cluster.now - since);
        assert_eq!((&call.url, &call.headers, &call.body), (&first.url, &first.headers, &first.body));
        harness.reply(node, &call, outcome);
    }
    harness.advance(10 * LONG_MS);
    let trigger = harness.read(last, "/v1/triggers/t");
    assert_eq!((&trigger["state"], &trigger["attempts"], harness.calls.len()), (&json!("done"), &json!(4), 0));
}

#[test]
fn redirects_stay_within_the_hosts_that_are_allowed() {
    let (mut harness, [a]) = cluster_with_trigger(1, call_trigger());
    harness.write(a, increment_n());
    let (_, mut call) = harness.next_call();
    let mut follow = |location: &str| {
        harness.reply(a, &call, Ok(reply(307, location)));
        (_, call) = harness.next_call();
        (call.url.clone(), header_of(&call, "authorization").is_some())
    };
    let again = ("https://hooks.example/a".to_owned(), true);
    assert_eq!(follow("b"), ("https://hooks.example/b".into(), true));
    assert_eq!(follow("//other.example/c"), ("https://other.example/c".into(), false));
    for rejected in ["https://unlisted.example/", "https://hooks.example:8443/", "http://hooks.example/"] {
        assert_eq!(follow(rejected), again, "{rejected}");
    }
    (0..5).for_each(|_| assert_ne!(follow("/round"), again));
    assert_eq!(follow("/round"), again);
}

#[test]
fn another_replica_calls_if_the_combiner_may_not() {
    let (mut harness, [combiner, other]) = cluster_with_trigger(1, call_trigger());
    harness.allow(combiner, "");
    harness.write(combiner, increment_n());
    assert_eq!(harness.next_call().0, other);
}

#[test]
fn an_invocation_is_signed_for_its_region() {
    let function = "arn:aws:lambda:eu-west-1:123456789012:function:f";
    let invoke = json!({ "function": function, "endpoint": "https://hooks.example", "data": 7 });
    let (mut harness, [a]) = cluster_with_trigger(1, define("t", 1, ("invoke", invoke)));
    harness.write(a, increment_n());
    let (_, call) = harness.next_call();
    assert_eq!(
        call.url,
        format!("https://hooks.example/2015-03-31/functions/{}/invocations", function.replace(':', "%3A"))
    );
    assert_eq!(
        (call.aws_region.as_deref(), header_of(&call, "x-amz-invocation-type")),
        (Some("eu-west-1"), Some("Event"))
    );
    assert_eq!(serde_json::from_slice::<Value>(&call.body).expect("JSON")["data"], 7);
    harness.reply(a, &call, Ok(reply(307, "/elsewhere")));
    assert_eq!(harness.next_call().1.url, call.url, "a signed request has followed a redirect");
}

#[test]
fn applied_trigger_write_is_done_despite_rejected_retry() {
    let (mut harness, [combiner, a]) = ProgramHarness::new(1, plan());
    let write =
        json!({ "type": "gcounter", "key": "fired", "increment": 1, "expires_at": harness.cluster.now + 3_000 });
    harness.write(a, define("t", 1, ("write", json!([write, change("gcounter", "permanent", 1)]))));
    harness.advance(1_000);
    harness.write(a, increment_n());
    harness.until("the combiner has acted", |harness| harness.has_written(combiner));
    harness.cluster.stall(combiner);
    harness.advance(LONG_MS);
    assert_eq!(harness.read(a, "/v1/triggers/t")["state"], "retrying");
    harness.thaw(combiner);
    harness.advance(LONG_MS);
    for node in [combiner, a] {
        assert_eq!(harness.read(node, "/v1/triggers/t")["state"], "done");
        assert_eq!(harness.count(node, "permanent"), 1);
    }
}
