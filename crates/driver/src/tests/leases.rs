//! Tests of requests that wait for exclusive access to a bounded counter, and of how reconnections
//! are reported to the component.

use dayfly_amqp::Source;

use super::{EPOCH_MS, Rig, STANDING};
use crate::{BrokerOutcome, Grant, Lease, awaits_lease, forget_lease};

const INVOKED: Lease = Lease::Invoked { awake_ms: 1_000, quiet_ms: Some(100) };

impl Rig {
    fn park(&mut self, request: &'static str) {
        self.awaiting_lease.push(request);
        self.driver.ask(request);
        assert_eq!(self.turn().last(), Some(&format!("park {request}")));
    }

    /// Reports a new connection and returns the resulting tasks and actions.
    fn link(&mut self) -> Vec<String> {
        self.driver.linked(0, self.now());
        self.turn()
    }
}

#[test]
fn request_carries_only_the_latest_lease_header() {
    let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let mut request = vec![header("prefer", "x"), header("Dayfly-Lease", "1")];
    assert!(!awaits_lease(&[header("etag", "2")], &mut request));
    assert!(awaits_lease(&[header("etag", "2"), header("dayfly-lease", "3")], &mut request));
    assert_eq!(request, [header("prefer", "x"), header("dayfly-lease", "3")]);
    forget_lease(&mut request);
    assert_eq!(request, [header("prefer", "x")]);
}

#[test]
fn parked_requests_are_retried_in_order_before_new_ones() {
    let mut rig = Rig::started(STANDING);
    rig.write("write", 1);
    rig.park("one");
    rig.park("two");
    assert_eq!(rig.settle(1, BrokerOutcome::Confirmed), ["answer write", "settle 1", "park one", "park two"]);
    rig.effects.next_tick = Some(EPOCH_MS + 20);
    rig.driver.ask("read");
    rig.driver.delivered(Source::Inbox, 1, "probe", rig.now());
    assert_eq!(rig.turn(), ["receive 1", "acknowledge [1]", "park one", "park two", "invoke"]);
    assert!(rig.advance(19).is_empty());
    (rig.effects.next_tick, rig.awaiting_lease) = (None, vec!["two"]);
    assert_eq!(rig.advance(1), ["tick", "invoke", "park two"]);
    assert_eq!(rig.driver.unanswered(), 1);
}

#[test]
fn parked_requests_time_out() {
    let mut rig = Rig::started(Lease::Standing { lease_ms: 3_600_000 });
    rig.park("one");
    for _ in 0..299 {
        assert_eq!(rig.advance(1_000), ["park one"]);
    }
    rig.park("two");
    assert_eq!(rig.advance(1_000), ["park one", "park two"]);
    assert_eq!(rig.advance(1_000), ["park two"]);
}

#[test]
fn parked_request_or_webhook_keeps_replica_awake() {
    for parks in [true, false] {
        let mut rig = Rig::started(INVOKED);
        rig.effects.quiet = true;
        rig.driver.wake(None, rig.now());
        rig.link();
        if parks {
            rig.park("one")
        } else {
            rig.driver.calling(true)
        }
        assert!(rig.advance(949).iter().all(|task| task == "park one"));
        assert_eq!(rig.advance(1), ["wake 1001950"]);
        rig.awaiting_lease.clear();
        rig.driver.calling(false);
        rig.advance(250);
        rig.advance(100);
        assert!(rig.driver.is_frozen());
    }
}

#[test]
fn invoked_replica_freezes_within_its_announced_period() {
    let mut rig = Rig::started(Lease::Invoked { awake_ms: 1_000, quiet_ms: None });
    rig.driver.wake(None, rig.now());
    rig.link();
    assert_eq!(rig.driver.awake_until_ms(), Some(EPOCH_MS + 1_000));
    assert!(rig.advance(949).is_empty());
    assert_eq!(rig.advance(1)[0], "suspend");
    assert!(rig.driver.is_frozen());
}

#[test]
fn end_of_awake_period_drops_parked_requests() {
    let first = Grant { until_ms: EPOCH_MS + 500, quiet_ms: None };
    let mut granted = Rig::started(Lease::Granted { first, margin_ms: 100 });
    granted.park("one");
    assert_eq!(granted.advance(400)[..2], ["park one", "suspend"]);
    let mut leaving = Rig::started(STANDING);
    leaving.park("one");
    leaving.driver.leave(std::time::Duration::ZERO, leaving.now());
    assert_eq!(leaving.turn()[0], "leave");
    for mut rig in [granted, leaving] {
        assert_eq!(rig.driver.unanswered(), 0);
        rig.driver.wake(Some(EPOCH_MS + 60_000), rig.now());
        rig.link();
        assert!(rig.advance(1_000).is_empty());
    }
}

#[test]
fn reconnect_is_reported_once_before_new_messages() {
    let mut rig = Rig::started(STANDING);
    rig.driver.unlinked(0.0, rig.now());
    assert_eq!(rig.advance(1_000), ["connect"]);
    rig.driver.delivered(Source::Inbox, 1, "frame", rig.now());
    assert_eq!(rig.link()[..2], ["reconnected", "receive 1"]);
    assert!(rig.advance(1).is_empty());
}

#[test]
fn thaw_reports_reconnect_only_after_lost_connection() {
    let is_reported = |before: fn(&mut Rig), after: fn(&mut Rig)| {
        let mut rig = Rig::started(STANDING);
        before(&mut rig);
        rig.driver.suspend(std::time::Duration::ZERO, rig.now());
        rig.turn();
        assert!(rig.driver.is_frozen());
        rig.driver.wake(None, rig.now());
        after(&mut rig);
        rig.link().contains(&"reconnected".to_owned())
    };
    let unlink = |rig: &mut Rig| rig.driver.unlinked(0.0, rig.now());
    assert!(!is_reported(|_| {}, |_| {}));
    assert!(!is_reported(|_| {}, unlink), "a failed attempt is not a lost connection");
    assert!(is_reported(unlink, |_| {}));
    assert!(is_reported(|_| {}, |rig| rig.driver.abandoned_link()));
}

#[test]
fn thaw_reports_reconnect_before_the_frames_that_a_freeze_left_unconfirmed() {
    let mut rig = super::suspended(1);
    rig.turn();
    rig.advance(60_000);
    assert!(rig.driver.is_frozen());
    rig.driver.wake(None, rig.now());
    assert!(rig.link().ends_with(&["reconnected", "settle 1"].map(String::from)));
}
