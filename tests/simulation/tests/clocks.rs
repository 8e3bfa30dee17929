//! Tests that replicas with wrong clocks still bootstrap and repair, and that peers report the
//! skew.

use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use dayfly_simulation::client::get_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;

use crate::{AWAKE_MS, cluster, config, converge, join, operate, status, value};

/// The clock offsets to test, in milliseconds ahead of the true time.
const CLOCK_OFFSETS_MS: [i64; 8] = [-3_600_000, -30_000, -10_000, -1_000, 1_000, 10_000, 30_000, 3_600_000];

fn join_with_clock(cluster: &mut SimCluster<'_>, name: &str, ahead_ms: i64) -> SimNodeId {
    let id = cluster.start(config(&cluster.plan, name, false), ahead_ms).expect("a start");
    cluster.wake(id, AWAKE_MS).expect("a wake");
    id
}

#[test]
fn replica_with_wrong_clock_completes_bootstrap() {
    for ahead_ms in CLOCK_OFFSETS_MS {
        let mut cluster = cluster(SimPlan::fault_free());
        let first = join(&mut cluster, "first", true);
        operate(&mut cluster, first, "k", DataType::GCounter, KeyAction::Count(5));
        cluster.run_for(60_000).expect("a run");
        let joiner = join_with_clock(&mut cluster, "newcomer", ahead_ms);
        let until = cluster.now + 60_000;
        while status(&mut cluster, joiner, "complete") == false {
            assert!(cluster.step(until).expect("a step"), "{ahead_ms} ms ahead, it never is complete");
        }
        assert_eq!(value(&mut cluster, joiner, "k", DataType::GCounter), 5, "{ahead_ms} ms ahead");
        operate(&mut cluster, joiner, "k", DataType::GCounter, KeyAction::Count(2));
        converge(&mut cluster);
        assert_eq!(value(&mut cluster, first, "k", DataType::GCounter), 7, "{ahead_ms} ms ahead");
    }
}

#[test]
fn lost_frame_is_repaired_despite_clock_skew() {
    for ahead_ms in CLOCK_OFFSETS_MS {
        let mut cluster = cluster(SimPlan::fault_free());
        let first = join(&mut cluster, "first", true);
        let second = join_with_clock(&mut cluster, "second", ahead_ms);
        cluster.run_for(60_000).expect("a run");
        for (writer, count) in [(first, 1), (second, 2)] {
            cluster.plan.loss = 1_000;
            operate(&mut cluster, writer, "k", DataType::GCounter, KeyAction::Count(count));
            cluster.run_for(100).expect("a run");
            cluster.plan.loss = 0;
            cluster.run_for(30_000).expect("a run");
        }
        for id in [first, second] {
            assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 3, "{ahead_ms} ms ahead");
        }
    }
}

#[test]
fn status_names_members_with_excessive_skew() {
    let mut cluster = cluster(SimPlan::fault_free());
    let first = join(&mut cluster, "first", true);
    let within = cluster.plan.config.skew_ms as i64 - 100;
    join_with_clock(&mut cluster, "close", within);
    join_with_clock(&mut cluster, "behind", -10_000);
    cluster.run_for(1_000).expect("a run");
    let off = status(&mut cluster, first, "clocks_off");
    let off = off.as_array().expect("a list");
    assert_eq!(off.len(), 1, "{off:?}");
    assert_eq!(off[0]["name"], "behind");
    let ahead_ms = off[0]["ahead_ms"].as_i64().expect("a number");
    assert!((-10_100..=-10_000).contains(&ahead_ms), "{ahead_ms}");
}

#[test]
fn existing_members_report_a_clock_off_by_a_day() {
    const DAY_MS: i64 = 86_400_000;
    for wrong in [DAY_MS, -DAY_MS] {
        let mut cluster = cluster(SimPlan::fault_free());
        let first = join(&mut cluster, "first", true);
        join_with_clock(&mut cluster, "wrong", wrong);
        cluster.run_for(1_000).expect("a run");
        let off = status(&mut cluster, first, "clocks_off");
        let ahead_ms =
            off[0]["ahead_ms"].as_i64().unwrap_or_else(|| panic!("{wrong} ms off, but it is not reported: {off}"));
        assert!((ahead_ms - wrong).abs() < 1_000, "{ahead_ms}, not {wrong}");
    }
}

#[test]
fn ttl_from_a_fast_clock_lasts_as_long_as_requested() {
    for ahead_ms in [10_000, 600_000] {
        for (earlier, later) in [(0, 1), (1, 0), (2, 0), (5, 0), (2, 2)] {
            check_ttl_from_fast_clock(ahead_ms, earlier, later);
        }
    }
}

/// Writes a TTL at a fast replica, which joins after `earlier` correct ones and before `later`.
fn check_ttl_from_fast_clock(ahead_ms: i64, earlier: usize, later: usize) {
    let mut cluster = cluster(SimPlan { folds: true, ..SimPlan::fault_free() });
    let mut replicas = Vec::new();
    for index in 0..=earlier + later {
        let config = config(&cluster.plan, &format!("replica-{index}"), index == 0);
        let id = cluster.start(config, if index == earlier { ahead_ms } else { 0 }).expect("a start");
        cluster.wake(id, AWAKE_MS).expect("a wake");
        cluster.run_for(5_000).expect("a run");
        replicas.push(id);
    }
    let read = get_request("/v1/data/lwwregister/code");
    let write = Request { method: "POST".into(), body: br#"{"set": 1, "expires_in": 2}"#.into(), ..read.clone() };
    assert_eq!(cluster.query(replicas[earlier], &write).expect("a call").status, 200);
    for (ms, expected) in [(1_500, 200), (1_000, 404)] {
        cluster.run_for(ms).expect("a run");
        for id in &replicas {
            let status = cluster.query(*id, &read).expect("a call").status;
            assert_eq!(status, expected, "{ahead_ms} ms ahead, after {earlier} and before {later}, at {id:?}");
        }
    }
}

/// A replica that was paused during an invocation runs past the time that it announced.
#[test]
fn peer_that_overruns_its_awake_period_does_not_postpone_expiry() {
    let mut cluster = cluster(SimPlan { folds: true, ..SimPlan::fault_free() });
    let paused = cluster.start(config(&cluster.plan, "paused", true), 0).expect("a start");
    cluster.wake(paused, 600_000).expect("a wake");
    cluster.call_core(paused, |replica, turn| replica.wake(turn.now.plus_ms(20_000), turn)).expect("a wake");
    cluster.run_for(400_000).expect("a run");
    let joiner = join(&mut cluster, "joiner", false);
    cluster.run_for(1_000).expect("a run");

    let read = get_request("/v1/data/lwwregister/code");
    let write = Request { method: "POST".into(), body: br#"{"set": 1, "expires_in": 2}"#.into(), ..read.clone() };
    assert_eq!(cluster.query(paused, &write).expect("a call").status, 200);
    cluster.run_for(2_500).expect("a run");
    assert_eq!(cluster.query(joiner, &read).expect("a call").status, 404);
    assert_eq!(status(&mut cluster, joiner, "clocks_off"), serde_json::json!([]));
}
