//! Tests that a replica does not wrongly conclude that the database is empty when no peer responds.

use dayfly_core::cell::DataType;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;

use crate::{AWAKE_MS, cluster, config, converge, join, operate, status, value};

#[test]
fn blocked_broker_does_not_complete_a_bootstrap() {
    let mut cluster = cluster(SimPlan::fault_free());
    let first = join(&mut cluster, "first", true);
    operate(&mut cluster, first, "k", DataType::GCounter, KeyAction::Count(5));
    cluster.run_for(1_000).expect("a run");
    // Simulate a resource alarm: the broker neither accepts nor rejects publishes.
    cluster.block(true);
    let joiner = join(&mut cluster, "newcomer", false);
    cluster.run_for(120_000).expect("a run");
    assert_eq!(status(&mut cluster, joiner, "complete"), false, "a blocked broker was mistaken for an empty cluster");
    cluster.block(false);
    converge(&mut cluster);
    assert_eq!(status(&mut cluster, joiner, "complete"), true);
    assert_eq!(value(&mut cluster, joiner, "k", DataType::GCounter), 5);
}

#[test]
fn new_replica_waits_for_a_peer_loading_a_checkpoint() {
    let mut cluster = cluster(SimPlan::fault_free());
    let first = join(&mut cluster, "first", true);
    operate(&mut cluster, first, "k", DataType::GCounter, KeyAction::Count(5));
    cluster.run_for(1_000).expect("a run");
    cluster.save(first).expect("it is saved");
    let stored: Vec<Vec<u8>> = cluster.checkpoint.values().filter_map(|versions| versions.last().cloned()).collect();
    cluster.kill(first);
    cluster.run_for(1_000).expect("a run");

    let config = config(&cluster.plan, "loader", false);
    let loader = cluster.start(config, 0).expect("a start");
    let joiner = join(&mut cluster, "newcomer", false);
    // Simulate `loader` taking a minute to read its checkpoint. Each `replay` call, even without
    // frames, lets `loader` announce that it is still loading. `joiner` must therefore keep waiting
    // instead of concluding that the database is empty.
    for _ in 0..200 {
        cluster.replay(loader, &[], false).expect("a replay");
        cluster.run_for(300).expect("a run");
        assert_eq!(status(&mut cluster, joiner, "complete"), false);
    }
    for part in &stored {
        cluster.load(loader, part).expect("a part");
    }
    cluster.wake(loader, AWAKE_MS).expect("a wake");
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, joiner, "k", DataType::GCounter), 5);
}

#[test]
fn data_survives_if_all_freeze_beyond_the_retention() {
    let mut cluster = cluster(SimPlan::fault_free());
    let ids = ["first", "second"].map(|name| join(&mut cluster, name, name == "first"));
    converge(&mut cluster);
    operate(&mut cluster, ids[0], "k", DataType::GCounter, KeyAction::Count(5));
    operate(&mut cluster, ids[1], "k", DataType::GCounter, KeyAction::Count(2));
    converge(&mut cluster);
    ids.iter().for_each(|id| cluster.freeze(*id));
    cluster.run_for(cluster.plan.config.retention_ms + 3_600_000).expect("a run");
    for id in ids {
        assert!(cluster.wake(id, AWAKE_MS).expect("a wake").started_anew);
    }
    converge(&mut cluster);
    for id in ids {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 7);
    }
}
