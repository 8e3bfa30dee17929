//! A retry reads its replica's inbox before it is applied.

use dayfly_simulation::client::header;

use super::*;

const KEY: (&str, &str) = ("idempotency-key", "dayfly-seq:0123456789abcdef:1");
const RETRY: (&str, &str) = ("dayfly-retry", "true");

impl Pair {
    /// Repeats a held request as a host does. Returns its status, and how long it was held.
    pub(super) fn retry(&mut self, data_type: &str, operation: Value, broker: &str) -> (u16, u64) {
        let mut request = batch(data_type, &[operation], &[KEY, RETRY, ("dayfly-broker", broker)]);
        for waited_ms in (0..5_000).step_by(10) {
            let response = self.cluster.query(self.other, &request).expect("a call");
            let Some(id) = header(&response, "dayfly-lease") else { return (response.status, waited_ms) };
            request.headers.truncate(3);
            request.headers.push(("dayfly-lease".into(), id.into()));
            self.run(10);
        }
        panic!("the retry is held for too long");
    }

    /// Sends a request to the active replica, and lets its frame reach only the other's inbox.
    fn send_unread(&mut self, data_type: &str, operation: Value, headers: &[(&str, &str)]) {
        (self.cluster.plan.is_broker_ordered, self.cluster.plan.latency_ms) = (true, 50..51);
        let response = self.cluster.query(self.active, &batch(data_type, &[operation], headers)).expect("a call");
        assert_eq!(response.status, 200);
        self.run(10);
        assert_eq!(self.read(self.other, data_type), Value::Null);
    }
}

#[test]
fn increment_never_counts_twice_if_its_first_attempt_is_in_the_inbox() {
    for broker in ["required", "preferred"] {
        let mut pair = Pair::new();
        pair.send_unread("gcounter", json!({"increment": 1}), &[KEY]);
        assert_eq!(pair.retry("gcounter", json!({"increment": 1}), broker).0, 200);
        for _ in 0..100 {
            assert_eq!(pair.read(pair.other, "gcounter"), 1, "{broker}");
            pair.run(10);
        }
    }
}

#[test]
fn retried_login_does_not_undo_a_logout_in_the_inbox() {
    let (mut pair, login) = (Pair::new(), json!({"set": "anna", "expires_in": 60}));
    pair.send_unread("lwwregister", login.clone(), &[KEY]);
    pair.send_unread("lwwregister", json!({"delete": true}), &[]);
    assert_eq!(pair.retry("lwwregister", login, "required").0, 200);
    pair.run(20);
    assert_eq!(pair.read(pair.other, "lwwregister"), Value::Null);
}

#[test]
fn retry_without_a_first_attempt_is_applied_or_rejected_after_the_wait() {
    let mut pair = Pair::new();
    assert_eq!(pair.retry("bcounter", json!({"decrement": 1}), "required").0, 409);
    pair.write(pair.active, "bcounter", &[json!({"increment": 3})]);
    assert_eq!(pair.retry("bcounter", json!({"decrement": 1}), "required").0, 200);
    assert_eq!(pair.read(pair.other, "bcounter"), 2);
}

#[test]
fn values_that_expired_under_a_retry_stay_expired_when_its_first_attempt_is_collected() {
    let mut pair = Pair::new();
    let (active, other, third) = (pair.active, pair.other, join(&mut pair.cluster, "third", false));
    pair.run(2_000);
    let add = |element: u64, seconds: u64| [json!({"add": [element]}), json!({"expire": true, "expires_in": seconds})];
    pair.cluster.disconnect(other);
    assert_eq!(pair.send(other, "orset", &add(0, 12), &[KEY]), Value::Null);
    pair.write(active, "orset", &add(1, 200));
    pair.run(6_000);
    assert_eq!(pair.send(third, "orset", &add(0, 12), &[KEY]), Value::Null);
    pair.end_outage();
    pair.run(13_000);
    for seconds in 0..60 {
        assert_eq!(pair.read_both("orset"), [Value::Null, Value::Null], "after {seconds} s");
        pair.run(1_000);
    }
}

#[test]
fn retry_waits_only_briefly_for_a_silent_broker() {
    let mut pair = Pair::new();
    pair.cluster.plan.loss = 1_000;
    assert_eq!(pair.retry("gcounter", json!({"increment": 1}), "preferred"), (200, 750));
    assert_eq!(pair.read(pair.other, "gcounter"), 1);
}

/// The history that `tests/model/retries.rs` finds. No result keeps all rules, and the store keeps
/// a value rather than none.
#[test]
fn retry_that_overwrites_a_later_login_counts_as_a_new_write() {
    let (mut pair, headers) = (Pair::new(), [KEY, RETRY, ("dayfly-broker", "optional")]);
    let (active, other, login) = (pair.active, pair.other, [json!({"set": "first"})]);
    pair.cluster.disconnect(other);
    assert_eq!(pair.send(active, "lwwregister", &login, &headers[..1]), Value::Null);
    pair.write(active, "lwwregister", &[json!({"delete": true})]);
    pair.write(other, "lwwregister", &[json!({"set": "second"})]);
    assert_eq!(pair.send(other, "lwwregister", &login, &headers[..2]), "not_yet");
    assert_eq!(pair.send(other, "lwwregister", &login, &headers), Value::Null);
    pair.cluster.reconnect(other);
    pair.run(10_000);
    assert_eq!([active, other].map(|node| pair.read(node, "lwwregister")), ["first"; 2]);
}
