//! Edge cases of folding: concurrent folds, deletions, outages, old checkpoints and wrong clocks.

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::effect::{Receipt, Verdict};
use dayfly_core::frame::{Body, Frame};
use dayfly_simulation::client::read_request;
use dayfly_simulation::node::NodeId;
use dayfly_simulation::types::Deed;
use serde_json::Value;

use super::{COUNTER, RETENTION_MS, World, plan, token};
use crate::{operate, value};

/// Time after which earlier writes have been folded into a sum and their writers retired.
const FOLDED_MS: u64 = 4 * RETENTION_MS;

/// Starts two replicas, plus three that add 1, 2 and 4 to the counter and are then killed.
fn pair() -> (World, NodeId, NodeId) {
    let (mut world, a) = World::new(1, plan());
    let b = world.start();
    world.count_and_die([1, 2, 4]);
    (world, a, b)
}

impl World {
    fn sums(&self, id: NodeId) -> usize {
        self.store(id).sums(&Cell::of_key("n", COUNTER)).count()
    }

    /// Drops all frames between replicas except those for which `passes` returns `true`. Frames
    /// that a replica sends to itself are always delivered.
    fn let_pass(&mut self, passes: impl Fn(&Body) -> bool + 'static) {
        self.cluster.filter = Some(Box::new(move |it| {
            let body = Frame::decode(it.body, "simulated").expect("a frame").body;
            it.to == Some(&format!("r{}", it.from.0)) || passes(&body)
        }));
    }

    fn read_token(&mut self, id: NodeId) -> String {
        token(&self.send(id, read_request("n", COUNTER), ("", "")))
    }
}

#[test]
fn the_dead_are_summed_and_forgotten_and_then_the_cluster_rests() {
    let (mut world, a, _) = pair();
    world.set(a, "kept", 5);
    world.count_and_die([-1; 200]);
    world.pass(2 * FOLDED_MS);
    world.start();
    world.assert_count(-193);
    world.assert_value("kept", DataType::LwwRegister, 5);
    assert!(world.folding(a, "folded").as_u64() >= Some(202));
    let store = world.store(a);
    assert!(store.writer_count() < 25 && store.entry_count() == 6, "{} {}", store.writer_count(), store.entry_count());
    let root = store.root();
    world.pass(FOLDED_MS);
    assert_eq!(world.store(a).root(), root);

    operate(&mut world.cluster, a, "n", COUNTER, Deed::Delete);
    operate(&mut world.cluster, a, "kept", DataType::LwwRegister, Deed::Delete);
    world.pass(2 * FOLDED_MS);
    assert!(world.store(a).writer_ids().all(|writer| writer.is_for_folding()));
}

#[test]
fn sequenced_keys_do_not_keep_dead_writers_from_being_folded() {
    let (mut world, a) = World::new(1, plan());
    for client in 0..120 {
        let (id, key) = (world.start(), format!("dayfly-seq:{client:024x}:1"));
        assert_eq!(world.write(id, Deed::Count(1), ("idempotency-key", &key)).status, 200);
        world.pass(1_000);
        world.cluster.kill(id);
    }
    world.pass(2 * FOLDED_MS);
    world.assert_count(120);
    let left = world.store(a).writer_ids().filter(|writer| !writer.is_for_folding()).count();
    // One writer remains, because the sum is anchored to its total.
    assert!(left <= 1, "{left} writers are left");
}

#[test]
fn two_replicas_that_fold_at_once_count_once() {
    // With the short partition the two replicas' sums differ; with the longer one they are equal.
    for apart_ms in [0, RETENTION_MS / 2] {
        let (mut world, a, b) = pair();
        world.let_pass(|_| false);
        world.until("both have summed", |world| world.sums(a) > 0 && world.sums(b) > 0);
        world.pass(apart_ms);
        world.cluster.filter = None;
        world.assert_count(7);
        assert!(world.sums(a) > 1);
        world.count_and_die([8]);
        world.pass(FOLDED_MS);
        world.assert_count(15);
    }
}

#[test]
fn a_deletion_beside_a_fold_wins() {
    let (mut world, a, b) = pair();
    world.until("one has summed", |world| world.sums(a) + world.sums(b) > 0);
    let other = if world.sums(a) == 0 { a } else { b };
    operate(&mut world.cluster, other, "n", COUNTER, Deed::Delete);
    world.assert_count(Value::Null);
    world.count(a, 8);
    world.assert_count(8);
    world.pass(FOLDED_MS);
    world.assert_count(8);
    assert_eq!(world.sums(a), 0);
}

#[test]
fn nothing_is_folded_that_some_member_has_not_seen() {
    let (mut world, a, b) = pair();
    let is_folding = |chunk: &dayfly_core::chunk::Chunk| chunk.parts.iter().any(|it| it.writer.is_for_folding());
    world.let_pass(move |body| matches!(body, Body::Delta(chunk) if is_folding(chunk)));
    world.count(b, 8);
    world.pass(1_000);
    world.count(a, 16);
    for _ in 0..8 {
        world.cluster.freeze(b);
        world.pass(RETENTION_MS * 3 / 4);
        world.cluster.thaw(b).expect("a thaw");
        world.pass(500);
    }
    assert_eq!(world.folding(b, "waits_for"), "agreement");
    world.cluster.filter = None;
    world.assert_count(31);
    world.pass(FOLDED_MS);
    world.assert_count(31);
    assert!(world.folding(a, "folded").as_u64() >= Some(4));
}

#[test]
fn a_replica_that_is_cut_off_for_longer_than_the_retention_loses_nothing() {
    // Vary the outage, so that the replica reconnects before and after each step of folding its
    // writer: proposal, sum and retirement.
    for halves in 1..12 {
        let (mut world, a, b) = pair();
        world.set(a, "name", 1);
        world.count(b, 8);
        world.pass(100);
        world.cut_off(b);
        world.count(b, 16);
        world.set(b, "name", 2);
        // The client times out at the disconnected replica and retries at the connected one.
        let keyed = halves % 2 == 0;
        for id in if keyed { vec![b, a] } else { vec![a] } {
            assert_eq!(world.write(id, Deed::Count(64), ("idempotency-key", "retried")).status, 200);
            world.pass(1_000);
        }
        world.count_and_die([32]);
        world.pass(halves * RETENTION_MS / 2);
        assert_eq!(world.folding(b, "until"), 0, "it has folded alone");
        world.count(b, 128);
        world.cluster.reconnect(b);
        world.pass(20_000);
        world.assert_count(255);
        world.assert_value("name", DataType::LwwRegister, 2);
        world.pass(FOLDED_MS);
        world.assert_count(255);
    }
}

#[test]
fn a_replica_compares_its_state_after_a_long_outage_before_it_folds() {
    for eighths in 4..24 {
        let (mut world, a, b) = pair();
        world.count(a, 8);
        world.pass(eighths * RETENTION_MS / 8);
        world.cut_off(b);
        operate(&mut world.cluster, a, "n", COUNTER, Deed::Delete);
        world.count(a, 16);
        world.pass(2 * RETENTION_MS);
        let root = world.store(b).root();
        // Block deltas, so that the replica can only learn of missed writes through its own repair
        // requests.
        world.let_pass(|body| matches!(body, Body::Probe(_) | Body::Ask(_) | Body::Answer(_) | Body::Near(_)));
        world.cluster.reconnect(b);
        world.until("it changes", |world| world.store(b).root() != root);
        assert_eq!(world.sums(b), 0, "it has summed deleted totals, {eighths} eighths after the last write");
        world.cluster.filter = None;
        world.assert_count(16);
    }
}

#[test]
fn what_was_under_way_when_the_outage_began_counts_once() {
    for (halves, is_frozen) in (1..12).flat_map(|halves| [(halves, false), (halves, true)]) {
        let (mut world, a, b) = pair();
        world.set(a, "name", 1);
        world.pass(100);
        // The first write reaches the broker and the later ones do not. None is confirmed, so the
        // replica cannot distinguish them.
        world.cluster.plan.confirm_ms = 1 << 40;
        world.count(b, 8);
        world.pass(100);
        world.cluster.plan.confirm_ms = 2;
        world.cluster.disconnect(b);
        world.count(b, 16);
        world.set(b, "name", 2);
        let keyed = if halves % 2 == 0 { b } else { a };
        world.write(keyed, Deed::Count(64), ("idempotency-key", "retried"));
        world.count(b, 128);
        if is_frozen {
            world.cluster.freeze(b);
        }
        world.pass(2_000);
        world.write(a, Deed::Count(64), ("idempotency-key", "retried"));
        world.count_and_die([32]);
        world.pass(halves * RETENTION_MS / 2);
        world.cluster.reconnect(b);
        world.beat(b);
        let open = world.cluster.node(b).outstanding.keys().map(|id| Receipt { id: *id, verdict: Verdict::Failed });
        world.cluster.settle(b, &open.collect::<Vec<_>>()).expect("the host gives them up");
        for ms in [30_000, FOLDED_MS] {
            world.pass(ms);
            println!("{halves} halves of the retention, frozen: {is_frozen}");
            world.assert_count(255);
            world.assert_value("name", DataType::LwwRegister, 2);
        }
    }
}

#[test]
fn what_was_only_stored_during_an_outage_counts_days_later_and_is_folded_then() {
    const DAY_MS: u64 = 86_400_000;
    let mut plan = plan();
    (plan.config.retention_ms, plan.lease_ms) = (7_200_000, 600_000);
    let (mut world, a) = World::new(1, plan);
    world.count_and_die([1]);
    let b = world.start();
    world.cut_off(b);
    world.count(b, 2);
    let folder = world.checkpoint(b);
    world.cluster.kill(b);
    for (days, expected) in [(6, 7), (2, 11), (1, 15)] {
        world.pass(2_000);
        world.count_and_die([4]);
        world.pass(days * DAY_MS);
        world.start_with(&folder, 0);
        world.assert_count(expected);
    }
    assert!(world.store(a).writer_ids().all(|writer| !writer.is_offline()));
}

#[test]
fn a_sleeper_does_not_repeat_a_write_whose_confirmation_it_missed() {
    let (mut world, a, b) = pair();
    world.cluster.plan.confirm_ms = 5_000;
    let entries = world.store(a).entry_count();
    world.count(b, 8);
    world.until("the write has arrived", |world| world.store(a).entry_count() > entries);
    world.cluster.freeze(b);
    world.cluster.plan.confirm_ms = 2;
    world.pass(2_000);
    world.count_and_die([16]);
    world.pass(FOLDED_MS);
    world.beat(b);
    world.assert_count(31);
}

#[test]
fn checkpoints_of_any_age_come_back_without_effect() {
    let (mut world, a, _) = pair();
    world.set(a, "gone", 1);
    let mut checkpoints = vec![world.checkpoint(a)];
    operate(&mut world.cluster, a, "gone", DataType::LwwRegister, Deed::Delete);
    for _ in 0..12 {
        world.count_and_die([1]);
        world.pass(RETENTION_MS / 2);
        checkpoints.push(world.checkpoint(a));
    }
    for parts in &checkpoints {
        let id = world.start_with(parts, 0);
        assert_eq!(value(&mut world.cluster, id, "n", COUNTER), 19);
        // Also load the checkpoint into a running replica, as a Spin instance does when it rereads
        // its store.
        parts.iter().for_each(|part| world.cluster.load(a, part).expect("a part"));
        assert_eq!(value(&mut world.cluster, a, "n", COUNTER), 19);
        world.assert_value("gone", DataType::LwwRegister, Value::Null);
        world.cluster.kill(id);
    }
    world.cluster.fall().expect("all are killed");
    let mut all = checkpoints.concat();
    world.cluster.chance.shuffle(&mut all);
    world.start_with(&all, 0);
    world.assert_count(19);
}

#[test]
fn a_log_from_before_the_folds_is_read_again_without_effect() {
    let mut plan = plan();
    plan.config.log_bytes = 16 << 20;
    let (mut world, a) = World::new(1, plan);
    world.count_and_die([1, 2, 4]);
    world.pass(FOLDED_MS);
    world.cluster.fill_log();
    world.count_and_die([8]);
    world.pass(RETENTION_MS);
    assert!(world.cluster.log_mark.snapshot > 0 && world.folding(a, "folded") != 0);
    world.assert_count(15);
    world.cluster.fall().expect("all are killed");
    let heir = world.start();
    world.assert_count(15);
    assert_eq!(world.store(heir).writer_count(), world.store(a).writer_count());
}

#[test]
fn a_cluster_that_starts_from_an_old_checkpoint_waits_for_a_later_one() {
    let (mut world, a, _) = pair();
    world.pass(2 * RETENTION_MS);
    let old = world.checkpoint(a);
    world.count_and_die([8, 16]);
    world.set(a, "late", 1);
    world.pass(FOLDED_MS);
    let later = world.checkpoint(a);
    world.cluster.fall().expect("all are killed");
    let c = world.start_with(&old, 0);
    world.count_and_die([32, 64]);
    world.pass(2 * FOLDED_MS);
    assert_eq!(world.folding(c, "waits_for"), "stored_state");
    world.start_with(&later, 0);
    world.assert_count(127);
    world.pass(3 * FOLDED_MS);
    world.assert_count(127);
    world.assert_value("late", DataType::LwwRegister, 1);
    assert_eq!(world.folding(c, "waits_for"), Value::Null);
}

#[test]
fn the_folder_of_another_database_retires_nothing_of_this_one() {
    let [(mut ours, a), (mut theirs, b)] = [1, 2].map(|seed| World::new(seed, plan()));
    theirs.set(b, "theirs", 1);
    ours.pass(2_000);
    ours.count_and_die([1, 2, 4]);
    ours.set(a, "ours", 2);
    for _ in 0..8 {
        theirs.set(b, "busy", 0);
        [&mut ours, &mut theirs].into_iter().for_each(|world| world.pass(RETENTION_MS));
    }
    ours.start_with(&theirs.checkpoint(b), 0);
    for _ in 0..2 {
        ours.pass(FOLDED_MS);
        ours.assert_count(7);
        ours.assert_value("ours", DataType::LwwRegister, 2);
        ours.assert_value("theirs", DataType::LwwRegister, 1);
    }
}

#[test]
fn tokens_may_name_folded_writers() {
    for is_read_again in [false, true] {
        let (mut world, a, b) = pair();
        let outdated = world.read_token(a);
        world.count_and_die([8]);
        let mut read = world.read_token(a);
        world.pass(FOLDED_MS);
        if is_read_again {
            read = world.read_token(a);
        }
        assert_eq!(world.send(b, read_request("n", COUNTER), ("dayfly-after", &outdated)).status, 200);
        world.count(b, 16);
        let refused = world.write(b, Deed::Delete, ("dayfly-observed", &outdated));
        assert!(refused.status == 400 && String::from_utf8_lossy(&refused.body).contains("read the key again"));
        world.assert_count(31);
        for _ in 0..2 {
            assert!(world.write(b, Deed::Delete, ("dayfly-observed", &read)).status < 300);
            world.count_and_die([0, 1, -1]);
            world.assert_count(16);
            world.pass(FOLDED_MS);
        }
    }
}

#[test]
fn what_was_deleted_or_repeated_stays_subtracted() {
    let (mut world, a, b) = pair();
    world.count(a, 8);
    let read = world.read_token(a);
    world.count(a, 16);
    world.pass(100);
    assert!(world.write(b, Deed::Delete, ("dayfly-observed", &read)).status < 300);
    for id in [a, b] {
        world.write(id, Deed::Count(32), ("idempotency-key", "twice"));
    }
    for round in 1..4 {
        world.pass(2_000);
        world.count_and_die([100]);
        world.pass(FOLDED_MS);
        world.assert_count(48 + 100 * round);
    }
    let counter = Cell::of_key("n", COUNTER);
    assert_eq!(world.store(a).baselines(&counter).count() + world.store(a).repeats(&counter).count(), 0);
}

#[test]
fn a_member_that_knows_no_folding_holds_it_back_awake_or_frozen() {
    let (mut world, a, _) = pair();
    world.cluster.plan.folds = false;
    let earlier = world.start();
    world.pass(FOLDED_MS);
    world.cluster.freeze(earlier);
    world.pass(RETENTION_MS - 1_000);
    assert_eq!([world.folding(a, "waits_for"), world.folding(a, "member")], ["member", "r5"]);
    assert_eq!(world.store(a).ledger().closed, 0);
    world.cluster.kill(earlier);
    world.pass(FOLDED_MS);
    world.assert_count(7);
    assert_ne!(world.folding(a, "folded"), 0);
}

#[test]
fn a_clock_that_is_far_off_loses_nothing() {
    for retentions in [-5, 5] {
        let (mut world, a, _) = pair();
        for _ in 0..16 {
            world.count(a, 1);
            world.pass(RETENTION_MS / 2);
        }
        let off = world.start_with(&[], retentions * RETENTION_MS as i64);
        for _ in 0..80 {
            world.count(off, 1);
            world.count_and_die([1]);
            world.pass(RETENTION_MS / 4);
        }
        world.cluster.kill(off);
        world.assert_count(183);
    }
}
