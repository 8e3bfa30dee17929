//! Tests that a replica does not wrongly conclude that the database is empty when no peer responds.

use dayfly_core::cell::DataType;
use dayfly_simulation::plan::Plan;
use dayfly_simulation::types::Deed;

use crate::{LEASE_MS, agree, cluster, config, join, operate, status, value};

#[test]
fn a_broker_that_takes_no_question_does_not_make_a_newcomer_the_first() {
    let mut cluster = cluster(Plan::calm());
    let first = join(&mut cluster, "first", true);
    operate(&mut cluster, first, "k", DataType::GCounter, Deed::Count(5));
    cluster.run_for(1_000).expect("a run");
    // Simulate a resource alarm: the broker neither accepts nor rejects publishes.
    cluster.block(true);
    let newcomer = join(&mut cluster, "newcomer", false);
    cluster.run_for(120_000).expect("a run");
    assert_eq!(status(&mut cluster, newcomer, "complete"), false, "a blocked broker was mistaken for an empty cluster");
    cluster.block(false);
    agree(&mut cluster);
    assert_eq!(status(&mut cluster, newcomer, "complete"), true);
    assert_eq!(value(&mut cluster, newcomer, "k", DataType::GCounter), 5);
}

#[test]
fn a_newcomer_waits_for_one_that_loads_what_it_had_stored() {
    let mut cluster = cluster(Plan::calm());
    let first = join(&mut cluster, "first", true);
    operate(&mut cluster, first, "k", DataType::GCounter, Deed::Count(5));
    cluster.run_for(1_000).expect("a run");
    cluster.save(first).expect("it is saved");
    let stored: Vec<Vec<u8>> = cluster.checkpoint.values().filter_map(|versions| versions.last().cloned()).collect();
    cluster.kill(first);
    cluster.run_for(1_000).expect("a run");

    let config = config(&cluster.plan, "loader", false);
    let loader = cluster.start(config, 0).expect("a start");
    let newcomer = join(&mut cluster, "newcomer", false);
    // The loader takes a minute to read its checkpoint, and reports that it is loading meanwhile.
    for _ in 0..200 {
        cluster.replay(loader, &[], false).expect("a replay");
        cluster.run_for(300).expect("a run");
        assert_eq!(status(&mut cluster, newcomer, "complete"), false);
    }
    for part in &stored {
        cluster.load(loader, part).expect("a part");
    }
    cluster.wake(loader, LEASE_MS).expect("a wake");
    agree(&mut cluster);
    assert_eq!(value(&mut cluster, newcomer, "k", DataType::GCounter), 5);
}

#[test]
fn replicas_that_all_slept_too_long_keep_what_they_had() {
    let mut cluster = cluster(Plan::calm());
    let ids = ["first", "second"].map(|name| join(&mut cluster, name, name == "first"));
    agree(&mut cluster);
    operate(&mut cluster, ids[0], "k", DataType::GCounter, Deed::Count(5));
    operate(&mut cluster, ids[1], "k", DataType::GCounter, Deed::Count(2));
    agree(&mut cluster);
    ids.iter().for_each(|id| cluster.freeze(*id));
    cluster.run_for(cluster.plan.config.retention_ms + 3_600_000).expect("a run");
    for id in ids {
        assert!(cluster.wake(id, LEASE_MS).expect("a wake").started_anew);
    }
    agree(&mut cluster);
    for id in ids {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 7);
    }
}
