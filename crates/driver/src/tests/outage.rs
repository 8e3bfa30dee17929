//! A broker that is away, or that keeps its connection but confirms nothing.

use super::*;
use crate::StoreCondition;

const LONG: Lease = Lease::Standing { lease_ms: 3_600_000 };

/// Checks every second, and returns after how many seconds the connection is given up.
fn seconds_until_given_up(rig: &mut Rig, has_alarm: bool) -> Option<u64> {
    (1..=300).find(|_| {
        rig.advance(1_000);
        rig.driver.check_confirms(has_alarm, rig.now())
    })
}

#[test]
fn connection_without_confirms_is_given_up_ever_later() {
    let mut rig = Rig::started(LONG);
    assert_eq!(seconds_until_given_up(&mut rig, false), None, "nothing is in flight");
    for (id, seconds) in (1..).zip([15, 30, 60, 120, 120]) {
        rig.write("write", id);
        assert_eq!(seconds_until_given_up(&mut rig, false), Some(seconds));
        rig.driver.unlinked(0.0, rig.now());
        rig.driver.linked(0, rig.now());
        rig.turn();
        assert!(rig.driver.stall().is_some(), "a new connection alone does not make the replica ready");
    }
    rig.write("write", 6);
    rig.settle(6, BrokerOutcome::Confirmed);
    assert_eq!(rig.driver.stall(), None);
    rig.write("write", 7);
    assert_eq!(seconds_until_given_up(&mut rig, false), Some(15));
}

#[test]
fn connection_is_given_up_only_if_rejections_recur() {
    for (interval, expected) in [(5, vec![15, 35, 55]), (20, vec![])] {
        let mut rig = Rig::started(LONG);
        let given_up = (0..60).filter(|second| {
            rig.advance(1_000);
            rig.write("write", second + 1);
            let outcome = if second % interval == 0 { BrokerOutcome::Failed } else { BrokerOutcome::Confirmed };
            rig.settle(second + 1, outcome);
            rig.driver.check_confirms(false, rig.now())
        });
        assert_eq!(given_up.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn request_for_a_snapshot_has_no_deadline_while_the_store_works_on_it() {
    let mut rig = Rig::started(LONG);
    rig.write("snapshot", 1);
    rig.driver.poll_remote_writes(None);
    rig.driver.describe_store(StoreCondition { snapshot_requests: vec![1], ..StoreCondition::default() });
    assert_eq!(seconds_until_given_up(&mut rig, false), None);
    assert_eq!((rig.driver.stall(), rig.driver.is_broker_away(rig.now())), (None, false));
    rig.driver.unlinked(0.0, rig.now());
    assert!(rig.advance(10_000).contains(&"unconfirmed snapshot".to_owned()));
}

#[test]
fn own_work_is_not_taken_for_silence_of_the_broker() {
    let mut rig = Rig::started(LONG);
    rig.write("write", 1);
    rig.advance(4_000);
    rig.driver.note_busy(Duration::from_secs(3), rig.now());
    for is_away in [false, true] {
        rig.driver.check_confirms(false, rig.now());
        assert_eq!((rig.driver.is_broker_away(rig.now()), rig.driver.has_outage(rig.now())), (is_away, is_away));
        rig.advance(1_000);
    }
}

#[test]
fn alarms_and_pauses_do_not_count_towards_the_deadline() {
    let mut rig = Rig::started(LONG);
    rig.write("write", 1);
    rig.advance(600_000);
    assert!(!rig.driver.check_confirms(false, rig.now()));
    assert_eq!(seconds_until_given_up(&mut rig, true), None);
    assert!(rig.driver.stall().is_some());
    assert_eq!(seconds_until_given_up(&mut rig, false), Some(15));
}

#[test]
fn waiting_writes_are_bounded_only_while_the_broker_is_away() {
    let mut rig = Rig::started(LONG);
    (1..=128).for_each(|id| rig.write("write", id));
    assert!(!rig.driver.has_too_many_waiting(rig.now()));
    rig.advance(2_000);
    assert!(rig.driver.has_too_many_waiting(rig.now()));
    rig.write("write", 129);
    rig.settle(1, BrokerOutcome::Confirmed);
    assert!(!rig.driver.has_too_many_waiting(rig.now()));
    rig.driver.unlinked(0.0, rig.now());
    assert!(!rig.driver.has_too_many_waiting(rig.now()), "the next attempt may connect");
    rig.driver.unlinked(0.0, rig.now());
    assert!(rig.driver.has_too_many_waiting(rig.now()));
}

#[test]
fn best_effort_write_waits_briefly_or_not_at_all() {
    let mut rig = Rig::started(LONG);
    rig.write("confirmed", 1);
    rig.driver.respond_soon(1, "first", rig.now());
    assert!(rig.advance(249).is_empty());
    assert_eq!(rig.advance(1), ["unconfirmed first"]);
    rig.advance(2_000);
    rig.driver.respond_soon(1, "second", rig.now());
    assert_eq!(rig.turn(), ["unconfirmed second"]);
}

#[test]
fn only_a_best_effort_write_is_acknowledged_at_its_echo() {
    let mut rig = Rig::started(LONG);
    rig.write("confirmed", 1);
    rig.driver.respond_soon(1, "hit", rig.now());
    rig.driver.respond_unless_outage(1, "logout", rig.now());
    rig.driver.delivered(Source::Inbox, 1, "frame two", rig.now());
    assert_eq!(rig.turn(), ["receive 1", "acknowledge [1]"]);
    rig.driver.delivered(Source::Inbox, 2, "frame one", rig.now());
    assert_eq!(rig.turn(), ["answer hit", "receive 1", "acknowledge [2]"]);
    assert_eq!(rig.settle(1, BrokerOutcome::Confirmed), ["answer confirmed", "answer logout", "settle 1"]);
}

#[test]
fn response_follows_its_resends_until_the_first_deadline() {
    for is_confirmed in [true, false] {
        let mut rig = Rig::started(LONG);
        rig.write("write", 1);
        for id in 1..=2 {
            rig.driver.unlinked(0.0, rig.now());
            rig.advance(4_000);
            rig.resent = vec![(id, id + 1)];
            rig.driver.linked(0, rig.now());
            assert_eq!(rig.turn(), ["reconnected".to_owned(), "settle 1".to_owned(), format!("publish [{}]", id + 1)]);
        }
        assert!(rig.advance(1_999).is_empty());
        match is_confirmed {
            true => assert_eq!(rig.settle(3, BrokerOutcome::Confirmed), ["answer write", "settle 1"]),
            false => assert_eq!(rig.advance(1), ["unconfirmed write"]),
        }
    }
}

#[test]
fn wait_that_ends_in_an_outage_outlasts_only_the_first_attempt_to_reconnect() {
    let mut rig = Rig::started(LONG);
    rig.write("confirmed", 1);
    rig.driver.respond_unless_outage(1, "login", rig.now());
    rig.driver.unlinked(0.0, rig.now());
    assert_eq!(rig.advance(50), ["connect"]);
    rig.driver.unlinked(0.0, rig.now());
    assert_eq!(rig.turn(), ["unconfirmed login"]);
}

#[test]
fn bootstrapping_component_learns_of_each_outage_once() {
    let mut rig = Rig::started(LONG);
    for outages in 1..=2 {
        rig.driver.unlinked(0.0, rig.now());
        rig.turn();
        assert_eq!(rig.outage_reports, outages - 1, "the first attempt to reconnect may still succeed");
        for _ in 0..3 {
            rig.advance(1_000);
            rig.driver.unlinked(0.0, rig.now());
        }
        assert_eq!(rig.outage_reports, outages);
        rig.driver.linked(0, rig.now());
        rig.turn();
        rig.driver.settled([], rig.now());
    }
}
