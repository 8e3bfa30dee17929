//! Tests replicas that are frozen for longer than their peers wait for them (the retention). Such a
//! replica must discard its state and bootstrap again.

use dayfly_core::cell::DataType;
use dayfly_core::effect::{FrameId, PublishOutcome, Receipt};
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;

use crate::{AWAKE_MS, cluster, converge, join, operate, status, value};

const RETENTION_MS: u64 = 10_000;

fn pair() -> (SimCluster<'static>, SimNodeId, SimNodeId) {
    let mut plan = SimPlan::fault_free();
    plan.config.retention_ms = RETENTION_MS;
    let mut cluster = cluster(plan);
    let peer = join(&mut cluster, "stayer", true);
    let sleeper = join(&mut cluster, "sleeper", false);
    converge(&mut cluster);
    (cluster, peer, sleeper)
}

fn freeze_beyond_retention(cluster: &mut SimCluster<'_>, id: SimNodeId) {
    cluster.freeze(id);
    cluster.run_for(RETENTION_MS + 1).expect("a run");
    let before = cluster.node(id).instance.incarnation();
    let effects = cluster.wake(id, AWAKE_MS).expect("a wake");
    assert!(effects.started_anew);
    assert!(cluster.node(id).instance.incarnation() > before);
}

#[test]
fn unpublished_write_is_reapplied_once() {
    let (mut cluster, peer, sleeper) = pair();
    operate(&mut cluster, sleeper, "k", DataType::GCounter, KeyAction::Count(5));
    cluster.run_for(100).expect("a run");
    // The replica is frozen before its host publishes this write.
    operate(&mut cluster, sleeper, "k", DataType::GCounter, KeyAction::Count(7));
    freeze_beyond_retention(&mut cluster, sleeper);
    converge(&mut cluster);
    for id in [peer, sleeper] {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 12);
    }
    assert_eq!(status(&mut cluster, sleeper, "redone"), 1);
}

#[test]
fn delivered_write_is_not_reapplied() {
    let mut plan = SimPlan::fault_free();
    plan.config.retention_ms = RETENTION_MS;
    // Confirm quickly during setup. The delay is raised below, so that the write is delivered but
    // not confirmed before the freeze.
    plan.confirm_ms = 1;
    let mut cluster = cluster(plan);
    let peer = join(&mut cluster, "stayer", true);
    let sleeper = join(&mut cluster, "sleeper", false);
    converge(&mut cluster);
    cluster.plan.confirm_ms = 5 * RETENTION_MS;
    operate(&mut cluster, sleeper, "k", DataType::GCounter, KeyAction::Count(7));
    cluster.run_for(50).expect("a run");
    assert_eq!(value(&mut cluster, peer, "k", DataType::GCounter), 7);
    assert_eq!(status(&mut cluster, sleeper, "unsettled"), 1);
    cluster.plan.confirm_ms = 1;
    freeze_beyond_retention(&mut cluster, sleeper);
    converge(&mut cluster);
    for id in [peer, sleeper] {
        assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 7);
    }
    assert_eq!(status(&mut cluster, sleeper, "redone"), 0);
}

#[test]
fn replaced_value_does_not_return_if_peers_know_only_the_later_deletion() {
    let (mut cluster, peer, sleeper) = pair();
    let write = |cluster: &mut SimCluster<'_>, action| {
        operate(cluster, sleeper, "k", DataType::LwwRegister, action);
        cluster.run_for(20).expect("a run");
    };
    write(&mut cluster, KeyAction::Set("1".into()));
    converge(&mut cluster);
    cluster.publish_filter = Some(Box::new(|_, _| false));
    write(&mut cluster, KeyAction::Set("2".into()));
    cluster.plan.confirm_ms = 5 * RETENTION_MS;
    cluster.publish_filter = None;
    write(&mut cluster, KeyAction::Delete);
    cluster.plan.confirm_ms = 1;
    assert_eq!(value(&mut cluster, peer, "k", DataType::LwwRegister), 1, "the second write did not arrive");
    freeze_beyond_retention(&mut cluster, sleeper);
    converge(&mut cluster);
    for id in [peer, sleeper] {
        assert_eq!(value(&mut cluster, id, "k", DataType::LwwRegister), serde_json::Value::Null);
    }
}

#[test]
fn stale_receipts_do_not_confirm_new_frames() {
    let (mut cluster, peer, sleeper) = pair();
    for _ in 0..60 {
        operate(&mut cluster, sleeper, "k", DataType::GCounter, KeyAction::Count(1));
        cluster.run_for(10).expect("a run");
    }
    converge(&mut cluster);
    let last = operate(&mut cluster, sleeper, "k", DataType::GCounter, KeyAction::Count(1)).after.expect("it wrote");
    cluster.run_for(100).expect("a run");
    freeze_beyond_retention(&mut cluster, sleeper);
    converge(&mut cluster);
    // Reject the new incarnation's write, then deliver confirmations for all frames of the previous
    // incarnation.
    cluster.publish_filter = Some(Box::new(move |from, _| from != sleeper));
    operate(&mut cluster, sleeper, "k", DataType::GCounter, KeyAction::Count(1));
    let stale = (1..=last.0).map(|id| Receipt { id: FrameId(id), verdict: PublishOutcome::Confirmed });
    cluster.settle(sleeper, &stale.collect::<Vec<_>>()).expect("a settle");
    assert_eq!(status(&mut cluster, sleeper, "unsettled"), 1, "an old outcome confirmed a new write");
    cluster.run_for(1_000).expect("a run");
    cluster.publish_filter = None;
    converge(&mut cluster);
    assert_eq!(value(&mut cluster, peer, "k", DataType::GCounter), 62);
}

#[test]
fn awake_replica_never_discards_its_state() {
    let (mut cluster, peer, sleeper) = pair();
    operate(&mut cluster, sleeper, "k", DataType::GCounter, KeyAction::Count(1));
    let (first, second) = (cluster.node(peer).instance.incarnation(), cluster.node(sleeper).instance.incarnation());
    cluster.run_for(10 * RETENTION_MS).expect("a run");
    assert_eq!(cluster.node(peer).instance.incarnation(), first);
    assert_eq!(cluster.node(sleeper).instance.incarnation(), second);
}

#[test]
fn writer_id_is_rotated_after_an_hour() {
    let mut cluster = cluster(SimPlan::fault_free());
    let id = join(&mut cluster, "one", true);
    operate(&mut cluster, id, "k", DataType::GCounter, KeyAction::Count(1));
    for _ in 0..6 {
        cluster.run_for(1_000_000).expect("a run");
        cluster.wake(id, AWAKE_MS).expect("a wake");
        operate(&mut cluster, id, "k", DataType::GCounter, KeyAction::Count(1));
    }
    assert_eq!(value(&mut cluster, id, "k", DataType::GCounter), 7);
    // A replica switches to a new writer id every hour. The test ran for 100 minutes, so it must
    // have used two.
    assert_eq!(status(&mut cluster, id, "writers"), 2);
}
