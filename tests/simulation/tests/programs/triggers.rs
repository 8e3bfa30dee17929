//! Edge cases of triggers: combiner faults, redefinitions, retried calls and redirects.

use dayfly_core::http::Request;
use dayfly_core::triggers::call::Call;
use dayfly_simulation::node::NodeId;
use serde_json::{Value, json};

use super::{Fault, World, batch, change, define, header_of, keyed, plan, reply};

/// Longer than the longest interval at which a replica repeats its request to fire a trigger.
const LONG_MS: u64 = 60_000;

fn writing(by: i64) -> Request {
    define("t", 1, ("write", json!([change("gcounter", "fired", by)])))
}

fn calling() -> Request {
    define("t", 1, ("call", json!({ "url": "https://hooks.example/a", "headers": { "Authorization": "secret" } })))
}

fn reach() -> Request {
    batch([change("gcounter", "n", 1)])
}

/// Creates a cluster in which every replica has the given trigger definition.
fn with<const N: usize>(seed: u64, trigger: Request) -> (World, [NodeId; N]) {
    let (mut world, nodes) = World::new(seed, plan());
    world.write(nodes[0], trigger);
    world.pass(1_000);
    (world, nodes)
}

impl World {
    #[track_caller]
    fn next_call(&mut self) -> (NodeId, Call) {
        self.until("a call is made", |world| !world.calls.is_empty());
        self.calls.remove(0)
    }

    /// Returns the total number of times that the living replicas have fired a trigger.
    fn acts(&mut self) -> u64 {
        let living = self.cluster.living().into_iter();
        living.filter_map(|node| self.read(node, "/v1/status")["triggers"]["fired"].as_u64()).sum()
    }

    fn has_written(&self, node: NodeId) -> bool {
        let store = self.cluster.node(node).life.store().expect("the core");
        store.cells_of_key("fired", dayfly_core::cell::DataType::GCounter).next().is_some()
    }
}

#[test]
fn whatever_befalls_the_combiner_at_any_step_the_write_counts_once() {
    for (fault, events) in Fault::ALL.into_iter().flat_map(|fault| (0..30).map(move |events| (fault, events))) {
        let (mut world, [combiner, a, b]) = with(events, writing(1));
        world.write(a, reach());
        (0..events).for_each(|_| _ = world.step(u64::MAX));
        fault.begin(&mut world, combiner);
        world.pass(LONG_MS);
        assert_eq!(world.count(b, "fired"), 1, "during {fault:?} after {events} events");
        fault.end(&mut world, combiner);
        world.pass(5_000);
        assert_eq!(world.count(b, "fired"), 1, "{fault:?} after {events} events");
    }
}

#[test]
fn a_combiner_that_was_stalled_reads_its_inbox_before_it_acts() {
    for seed in 0..10 {
        let (mut world, [combiner, a]) = with(seed, writing(1));
        world.cluster.plan.batch = 1;
        world.cluster.stall(combiner);
        world.write(a, reach());
        world.until("another has acted", |world| world.has_written(a));
        world.pass(1_000);
        world.thaw(combiner);
        world.pass(LONG_MS);
        assert_eq!(world.acts(), 1, "seed {seed}");
    }
}

#[test]
fn the_write_of_a_combiner_that_stalled_before_it_sent_it_is_undone() {
    let (mut world, [combiner, a]) = with(1, writing(1));
    world.write(a, reach());
    world.until("the combiner has acted", |world| world.has_written(combiner));
    world.cluster.stall(combiner);
    world.pass(LONG_MS);
    world.thaw(combiner);
    world.pass(5_000);
    assert_eq!([world.acts(), world.count(a, "fired"), world.count(combiner, "fired")], [2, 1, 1]);
}

#[test]
fn the_same_definition_at_two_replicas_is_one_trigger() {
    for seed in 0..20 {
        let (mut world, nodes) = World::new::<3>(seed, plan());
        world.write(nodes[0], reach());
        world.pass(1_000);
        nodes.into_iter().for_each(|node| world.write(node, writing(1)));
        world.pass(LONG_MS);
        assert_eq!([world.acts(), world.count(nodes[1], "fired")], [1, 1], "seed {seed}");
    }
}

#[test]
fn so_it_is_if_the_first_has_fired_at_a_combiner_that_stalled() {
    let (mut world, [combiner, late]) = World::new(1, plan());
    world.write(combiner, reach());
    world.pass(1_000);
    world.cluster.stall(late);
    world.write(combiner, writing(1));
    world.until("the combiner has acted", |world| world.has_written(combiner));
    world.cluster.stall(combiner);
    world.thaw(late);
    world.write(late, writing(1));
    world.pass(LONG_MS);
    world.thaw(combiner);
    world.pass(5_000);
    assert_eq!([world.acts(), world.count(late, "fired")], [2, 1]);
}

#[test]
fn a_request_to_fire_does_not_fire_a_later_definition() {
    let (mut world, [combiner, a]) = with(1, writing(1));
    world.cluster.stall(combiner);
    world.write(a, reach());
    world.until("the combiner is asked", |world| world.cluster.mail_of_combiner().next().is_some());
    world.write(a, define("t", 2, ("write", json!([change("gcounter", "fired", 10)]))));
    world.pass(100);
    world.thaw(combiner);
    world.pass(LONG_MS);
    assert_eq!(world.count(a, "fired"), 0);
    world.write(a, reach());
    world.pass(LONG_MS);
    assert_eq!(world.count(a, "fired"), 10);
}

#[test]
fn a_trigger_fires_again_when_it_was_deleted_and_not_when_it_is_only_sent_again() {
    let (mut world, [a, b]) = with(1, writing(1));
    let delete = Request { method: "DELETE".into(), body: Vec::new(), ..writing(1) };
    for (requests, fired) in [(vec![reach()], 1), (vec![writing(1), reach()], 1), (vec![delete, writing(1)], 2)] {
        requests.into_iter().for_each(|request| world.write(b, request));
        world.pass(LONG_MS);
        assert_eq!(world.count(a, "fired"), fired);
    }
}

#[test]
fn a_repeated_increment_does_not_reach_a_bound() {
    let (mut world, [a, b, c]) = with(1, define("t", 2, ("write", json!([change("gcounter", "fired", 1)]))));
    [b, c].into_iter().for_each(|node| world.write(node, keyed(reach(), "once")));
    world.pass(LONG_MS);
    assert_eq!([world.count(a, "n"), world.count(a, "fired")], [1, 0]);
}

#[test]
fn a_call_is_repeated_with_its_id_until_it_succeeds() {
    let (mut world, [a, _, last]) = with(1, calling());
    world.write(a, reach());
    let (node, first) = world.next_call();
    let id = world.read(last, "/v1/triggers/t")["id"].clone();
    let event = json!({ "id": id, "trigger": "t", "when": { "type": "gcounter", "key": "n", "until": 1 } });
    assert_eq!(serde_json::from_slice::<Value>(&first.body).expect("JSON"), event);
    assert_eq!((header_of(&first, "idempotency-key"), &first.aws_region), (id.as_str(), &None));
    world.pass(100);
    world.cluster.kill(node);
    for (outcome, pause_ms) in
        [(Ok(reply(500, "")), 14_000), (Err("no route".into()), 2_000), (Ok(reply(204, "")), 4_000)]
    {
        let since = world.cluster.now;
        let (node, call) = world.next_call();
        assert!(world.cluster.now >= since + pause_ms, "after {} ms", world.cluster.now - since);
        assert_eq!((&call.url, &call.headers, &call.body), (&first.url, &first.headers, &first.body));
        world.reply(node, &call, outcome);
    }
    world.pass(10 * LONG_MS);
    let trigger = world.read(last, "/v1/triggers/t");
    assert_eq!((&trigger["state"], &trigger["attempts"], world.calls.len()), (&json!("done"), &json!(4), 0));
}

#[test]
fn redirects_stay_within_the_hosts_that_are_allowed() {
    let (mut world, [a]) = with(1, calling());
    world.write(a, reach());
    let (_, mut call) = world.next_call();
    let mut follow = |location: &str| {
        world.reply(a, &call, Ok(reply(307, location)));
        (_, call) = world.next_call();
        (call.url.clone(), header_of(&call, "authorization").is_some())
    };
    let again = ("https://hooks.example/a".to_owned(), true);
    assert_eq!(follow("b"), ("https://hooks.example/b".into(), true));
    assert_eq!(follow("//other.example/c"), ("https://other.example/c".into(), false));
    for refused in ["https://unlisted.example/", "https://hooks.example:8443/", "http://hooks.example/"] {
        assert_eq!(follow(refused), again, "{refused}");
    }
    (0..5).for_each(|_| assert_ne!(follow("/round"), again));
    assert_eq!(follow("/round"), again);
}

#[test]
fn a_replica_that_may_not_call_leaves_it_to_another() {
    let (mut world, [combiner, other]) = with(1, calling());
    world.allow(combiner, "");
    world.write(combiner, reach());
    assert_eq!(world.next_call().0, other);
}

#[test]
fn an_invocation_is_signed_for_its_region() {
    let function = "arn:aws:lambda:eu-west-1:123456789012:function:f";
    let invoke = json!({ "function": function, "endpoint": "https://hooks.example", "data": 7 });
    let (mut world, [a]) = with(1, define("t", 1, ("invoke", invoke)));
    world.write(a, reach());
    let (_, call) = world.next_call();
    assert_eq!(
        call.url,
        format!("https://hooks.example/2015-03-31/functions/{}/invocations", function.replace(':', "%3A"))
    );
    assert_eq!(
        (call.aws_region.as_deref(), header_of(&call, "x-amz-invocation-type")),
        (Some("eu-west-1"), Some("Event"))
    );
    assert_eq!(serde_json::from_slice::<Value>(&call.body).expect("JSON")["data"], 7);
    world.reply(a, &call, Ok(reply(307, "/elsewhere")));
    assert_eq!(world.next_call().1.url, call.url, "a signed request has followed a redirect");
}

#[test]
fn a_write_that_was_applied_before_its_deadline_is_done_although_a_later_attempt_is_rejected() {
    let (mut world, [combiner, a]) = World::new(1, plan());
    let write = json!({ "type": "gcounter", "key": "fired", "increment": 1, "expires_at": world.cluster.now + 3_000 });
    world.write(a, define("t", 1, ("write", json!([write, change("gcounter", "permanent", 1)]))));
    world.pass(1_000);
    world.write(a, reach());
    world.until("the combiner has acted", |world| world.has_written(combiner));
    world.cluster.stall(combiner);
    world.pass(LONG_MS);
    assert_eq!(world.read(a, "/v1/triggers/t")["state"], "retrying");
    world.thaw(combiner);
    world.pass(LONG_MS);
    for node in [combiner, a] {
        assert_eq!(world.read(node, "/v1/triggers/t")["state"], "done");
        assert_eq!(world.count(node, "permanent"), 1);
    }
}
