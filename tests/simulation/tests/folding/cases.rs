//! Edge cases of folding: concurrent folds, deletions, outages, old checkpoints and wrong clocks.

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::effect::{PublishOutcome, Receipt};
use dayfly_core::frame::{Frame, FrameBody};
use dayfly_core::http::Request;
use dayfly_simulation::client::read_request;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::types::KeyAction;
use serde_json::Value;

use super::{COUNTER, FoldingHarness, RETENTION_MS, plan, token};
use crate::{operate, status, value};

/// Time after which dead writers have been folded and their ids forgotten.
const FOLDED_MS: u64 = 4 * RETENTION_MS;

/// Starts two replicas, plus three that add 1, 2 and 4 to the counter and are then killed.
fn pair() -> (FoldingHarness, SimNodeId, SimNodeId) {
    let (mut harness, a) = FoldingHarness::new(1, plan());
    let b = harness.start();
    harness.increment_and_kill([1, 2, 4]);
    (harness, a, b)
}

impl FoldingHarness {
    fn sums(&self, id: SimNodeId) -> usize {
        self.store(id).sums(&Cell::of_key("n", COUNTER)).count()
    }

    /// Drops all frames between replicas except those for which `passes` returns `true`. Frames
    /// that a replica sends to itself are always delivered.
    fn deliver_only(&mut self, passes: impl Fn(&FrameBody) -> bool + 'static) {
        self.cluster.filter = Some(Box::new(move |it| {
            let body = Frame::decode(it.body, "simulated").expect("a frame").body;
            it.to == Some(&format!("r{}", it.from.0)) || passes(&body)
        }));
    }

    fn read_token(&mut self, id: SimNodeId) -> String {
        token(&self.send(id, read_request("n", COUNTER), ("", "")))
    }
}

#[test]
fn dead_writers_are_folded_and_the_state_stabilizes() {
    let (mut harness, a, _) = pair();
    harness.set(a, "kept", 5);
    harness.increment_and_kill([-1; 200]);
    harness.advance(2 * FOLDED_MS);
    harness.start();
    harness.assert_count(-193);
    harness.assert_value("kept", DataType::LwwRegister, 5);
    assert!(harness.folding(a, "folded").as_u64() >= Some(202));
    let store = harness.store(a);
    assert!(store.writer_count() < 25 && store.entry_count() == 6, "{} {}", store.writer_count(), store.entry_count());
    let root = store.root();
    harness.advance(FOLDED_MS);
    assert_eq!(harness.store(a).root(), root);

    operate(&mut harness.cluster, a, "n", COUNTER, KeyAction::Delete);
    operate(&mut harness.cluster, a, "kept", DataType::LwwRegister, KeyAction::Delete);
    harness.advance(2 * FOLDED_MS);
    assert!(harness.store(a).writer_ids().all(|writer| writer.is_for_folding()));
}

#[test]
fn sequenced_keys_do_not_keep_dead_writers_from_being_folded() {
    let (mut harness, a) = FoldingHarness::new(1, plan());
    for client in 0..120 {
        let (id, key) = (harness.start(), format!("dayfly-seq:{client:024x}:1"));
        assert_eq!(harness.write(id, KeyAction::Count(1), ("idempotency-key", &key)).status, 200);
        harness.advance(1_000);
        harness.cluster.kill(id);
    }
    harness.advance(2 * FOLDED_MS);
    harness.assert_count(120);
    let left = harness.store(a).writer_ids().filter(|writer| !writer.is_for_folding()).count();
    // Allow one dead writer id to remain. The dead writers' counter entries are replaced by one
    // sum, which is attached to one of those entries, so the writer id of that entry must be kept.
    assert!(left <= 1, "{left} writers are left");
}

#[test]
fn concurrent_folds_count_once() {
    // Partition two replicas while each replaces the dead writers' counter entries with a sum. If
    // they reconnect at once their sums differ, and if they reconnect later the sums are equal.
    // Both cases must count each increment once.
    for apart_ms in [0, RETENTION_MS / 2] {
        let (mut harness, a, b) = pair();
        harness.deliver_only(|_| false);
        harness.run_until("both have summed", |harness| harness.sums(a) > 0 && harness.sums(b) > 0);
        harness.advance(apart_ms);
        harness.cluster.filter = None;
        harness.assert_count(7);
        assert!(harness.sums(a) > 1);
        harness.increment_and_kill([8]);
        harness.advance(FOLDED_MS);
        harness.assert_count(15);
    }
}

#[test]
fn deletion_wins_over_a_concurrent_fold() {
    let (mut harness, a, b) = pair();
    harness.run_until("one has summed", |harness| harness.sums(a) + harness.sums(b) > 0);
    let other = if harness.sums(a) == 0 { a } else { b };
    operate(&mut harness.cluster, other, "n", COUNTER, KeyAction::Delete);
    harness.assert_count(Value::Null);
    harness.increment(a, 8);
    harness.assert_count(8);
    harness.advance(FOLDED_MS);
    harness.assert_count(8);
    assert_eq!(harness.sums(a), 0);
}

#[test]
fn fold_waits_until_all_members_have_the_writes() {
    let (mut harness, a, b) = pair();
    let is_folding = |chunk: &dayfly_core::chunk::Chunk| chunk.parts.iter().any(|it| it.writer.is_for_folding());
    harness.deliver_only(move |body| matches!(body, FrameBody::Delta(chunk) if is_folding(chunk)));
    harness.increment(b, 8);
    harness.advance(1_000);
    harness.increment(a, 16);
    for _ in 0..8 {
        harness.cluster.freeze(b);
        harness.advance(RETENTION_MS * 3 / 4);
        harness.cluster.thaw(b).expect("a thaw");
        harness.advance(500);
    }
    assert_eq!(harness.folding(b, "waits_for"), "agreement");
    harness.cluster.filter = None;
    harness.assert_count(31);
    harness.advance(FOLDED_MS);
    harness.assert_count(31);
    assert!(harness.folding(a, "folded").as_u64() >= Some(4));
}

#[test]
fn partition_beyond_the_retention_loses_nothing() {
    // Vary the length of the outage, so that `b` reconnects at each stage of the garbage collection
    // of its writer id: choosing the last of its writes to keep, summing its counter entries, and
    // forgetting the id.
    for halves in 1..12 {
        let (mut harness, a, b) = pair();
        harness.set(a, "name", 1);
        harness.increment(b, 8);
        harness.advance(100);
        harness.disconnect(b);
        harness.increment(b, 16);
        harness.set(b, "name", 2);
        // In every second run, simulate a client that times out at the disconnected replica `b` and
        // retries at `a`.
        let keyed = halves % 2 == 0;
        for id in if keyed { vec![b, a] } else { vec![a] } {
            assert_eq!(harness.write(id, KeyAction::Count(64), ("idempotency-key", "retried")).status, 200);
            harness.advance(1_000);
        }
        harness.increment_and_kill([32]);
        harness.advance(halves * RETENTION_MS / 2);
        assert_eq!(harness.folding(b, "until"), 0, "it has folded alone");
        harness.increment(b, 128);
        harness.cluster.reconnect(b);
        harness.advance(20_000);
        harness.assert_count(255);
        harness.assert_value("name", DataType::LwwRegister, 2);
        harness.advance(FOLDED_MS);
        harness.assert_count(255);
    }
}

#[test]
fn replica_repairs_before_folding_after_a_long_outage() {
    for eighths in 4..24 {
        let (mut harness, a, b) = pair();
        harness.increment(a, 8);
        harness.advance(eighths * RETENTION_MS / 8);
        harness.disconnect(b);
        operate(&mut harness.cluster, a, "n", COUNTER, KeyAction::Delete);
        harness.increment(a, 16);
        harness.advance(2 * RETENTION_MS);
        let root = harness.store(b).root();
        // Block deltas, so that the replica can only learn of missed writes through its own repair
        // requests.
        harness.deliver_only(|body| {
            matches!(
                body,
                FrameBody::Probe(_)
                    | FrameBody::RepairRequest(_)
                    | FrameBody::RepairResponse(_)
                    | FrameBody::FastRepair(_)
            )
        });
        harness.cluster.reconnect(b);
        harness.run_until("it changes", |harness| harness.store(b).root() != root);
        assert_eq!(harness.sums(b), 0, "it has summed deleted totals, {eighths} eighths after the last write");
        harness.cluster.filter = None;
        harness.assert_count(16);
    }
}

#[test]
fn writes_in_flight_at_an_outage_count_once() {
    for (halves, is_frozen) in (1..12).flat_map(|halves| [(halves, false), (halves, true)]) {
        let (mut harness, a, b) = pair();
        harness.set(a, "name", 1);
        harness.advance(100);
        // Withhold confirmations, so that the broker receives the increment by 8 but never confirms
        // it. The writes after the disconnect never reach the broker. To `b`, all these writes look
        // the same: unconfirmed.
        harness.cluster.plan.confirm_ms = 1 << 40;
        harness.increment(b, 8);
        harness.advance(100);
        harness.cluster.plan.confirm_ms = 2;
        harness.cluster.disconnect(b);
        harness.increment(b, 16);
        harness.set(b, "name", 2);
        let keyed = if halves % 2 == 0 { b } else { a };
        harness.write(keyed, KeyAction::Count(64), ("idempotency-key", "retried"));
        harness.increment(b, 128);
        if is_frozen {
            harness.cluster.freeze(b);
        }
        harness.advance(2_000);
        harness.write(a, KeyAction::Count(64), ("idempotency-key", "retried"));
        harness.increment_and_kill([32]);
        harness.advance(halves * RETENTION_MS / 2);
        harness.cluster.reconnect(b);
        harness.wake(b);
        let open =
            harness.cluster.node(b).outstanding.iter().map(|id| Receipt { id: *id, verdict: PublishOutcome::Failed });
        harness.cluster.settle(b, &open.collect::<Vec<_>>()).expect("the host gives them up");
        for ms in [30_000, FOLDED_MS] {
            harness.advance(ms);
            println!("{halves} halves of the retention, frozen: {is_frozen}");
            harness.assert_count(255);
            harness.assert_value("name", DataType::LwwRegister, 2);
        }
    }
}

#[test]
fn value_in_flight_at_an_outage_keeps_the_ttl_from_expire() {
    const DEADLINE: u64 = 4_000_000_000_000;
    let writes =
        [(DataType::LwwRegister, r#"{"set":1}"#), (DataType::OrSet, r#"{"add":[1]}"#), (COUNTER, r#"{"increment":1}"#)];
    for (data_type, write) in writes {
        let (mut harness, a, b) = pair();
        let read = read_request("session", data_type);
        harness.cluster.disconnect(b);
        for body in [write, &format!(r#"{{"expire":true,"expires_at":{DEADLINE}}}"#)] {
            let request = Request { method: "POST".into(), body: body.into(), ..read.clone() };
            assert_eq!(harness.send(b, request, ("", "")).status, 200);
        }
        harness.advance(2_000);
        harness.increment_and_kill([8]);
        harness.advance(FOLDED_MS + RETENTION_MS);
        harness.cluster.reconnect(b);
        harness.wake(b);
        harness.advance(FOLDED_MS);
        harness.assert_count(15);
        assert_ne!(harness.folding(b, "rescued"), 0, "{data_type:?} was not written again");
        let body: Value = serde_json::from_slice(&harness.send(a, read, ("", "")).body).expect("JSON");
        assert_eq!(body["expires_at"], DEADLINE, "{body}");
    }
}

#[test]
fn key_ttl_in_flight_at_an_outage_spares_writes_after_its_deadline() {
    let (mut harness, _, b) = pair();
    let post = |harness: &mut FoldingHarness, body: &str| {
        let request = Request { method: "POST".into(), body: body.into(), ..read_request("cart", DataType::OrSet) };
        assert_eq!(harness.send(b, request, ("", "")).status, 200);
    };
    harness.cluster.disconnect(b);
    post(&mut harness, r#"{"add":["expired"]}"#);
    post(&mut harness, r#"{"expire":true,"expires_in":30}"#);
    harness.advance(2_000);
    harness.increment_and_kill([8]);
    harness.advance(FOLDED_MS + RETENTION_MS);
    harness.cluster.reconnect(b);
    harness.wake(b);
    let elements: Vec<u64> = (100..400).collect();
    for element in &elements {
        post(&mut harness, &format!(r#"{{"add":[{element}]}}"#));
        harness.advance(100);
    }
    harness.advance(FOLDED_MS);
    assert_ne!(harness.folding(b, "rescued"), 0, "nothing was written again");
    harness.assert_value("cart", DataType::OrSet, elements);
}

#[test]
fn checkpointed_offline_writes_count_days_later() {
    const DAY_MS: u64 = 86_400_000;
    let mut plan = plan();
    (plan.config.retention_ms, plan.awake_ms) = (7_200_000, 600_000);
    let (mut harness, a) = FoldingHarness::new(1, plan);
    harness.increment_and_kill([1]);
    let b = harness.start();
    harness.disconnect(b);
    harness.increment(b, 2);
    let checkpoint = harness.checkpoint(b);
    harness.cluster.kill(b);
    for (days, expected) in [(6, 7), (2, 11), (1, 15)] {
        harness.advance(2_000);
        harness.increment_and_kill([4]);
        harness.advance(days * DAY_MS);
        harness.start_with(&checkpoint, 0);
        harness.assert_count(expected);
    }
    assert!(harness.store(a).writer_ids().all(|writer| !writer.is_offline()));
}

#[test]
fn frozen_replica_does_not_repeat_a_delivered_write() {
    let (mut harness, a, b) = pair();
    harness.cluster.plan.confirm_ms = 5_000;
    let entries = harness.store(a).entry_count();
    harness.increment(b, 8);
    harness.run_until("the write has arrived", |harness| harness.store(a).entry_count() > entries);
    harness.cluster.freeze(b);
    harness.cluster.plan.confirm_ms = 2;
    harness.advance(2_000);
    harness.increment_and_kill([16]);
    harness.advance(FOLDED_MS);
    harness.wake(b);
    harness.assert_count(31);
    // Peers would ignore the write of a forgotten writer, so only this shows that it was not sent.
    assert_eq!(status(&mut harness.cluster, b, "redone"), 0);
}

#[test]
fn loading_old_checkpoints_changes_nothing() {
    let (mut harness, a, _) = pair();
    harness.set(a, "gone", 1);
    let mut checkpoints = vec![harness.checkpoint(a)];
    operate(&mut harness.cluster, a, "gone", DataType::LwwRegister, KeyAction::Delete);
    for _ in 0..12 {
        harness.increment_and_kill([1]);
        harness.advance(RETENTION_MS / 2);
        checkpoints.push(harness.checkpoint(a));
    }
    for parts in &checkpoints {
        let id = harness.start_with(parts, 0);
        assert_eq!(value(&mut harness.cluster, id, "n", COUNTER), 19);
        // Loading an old checkpoint into the running replica `a` must not change the count either.
        // The Spin host does this when it rereads its key-value store.
        parts.iter().for_each(|part| harness.cluster.load(a, part).expect("a part"));
        assert_eq!(value(&mut harness.cluster, a, "n", COUNTER), 19);
        harness.assert_value("gone", DataType::LwwRegister, Value::Null);
        harness.cluster.kill(id);
    }
    harness.cluster.kill_all().expect("all are killed");
    let mut all = checkpoints.concat();
    harness.cluster.rng.shuffle(&mut all);
    harness.start_with(&all, 0);
    harness.assert_count(19);
}

#[test]
fn replaying_a_log_from_before_the_fold_changes_nothing() {
    let mut plan = plan();
    plan.config.log_bytes = 16 << 20;
    let (mut harness, a) = FoldingHarness::new(1, plan);
    harness.increment_and_kill([1, 2, 4]);
    harness.advance(FOLDED_MS);
    harness.cluster.pad_log();
    harness.increment_and_kill([8]);
    harness.advance(RETENTION_MS);
    assert!(harness.cluster.log_mark.snapshot > 0 && harness.folding(a, "folded") != 0);
    harness.assert_count(15);
    harness.cluster.kill_all().expect("all are killed");
    let successor = harness.start();
    harness.assert_count(15);
    assert_eq!(harness.store(successor).writer_count(), harness.store(a).writer_count());
}

#[test]
fn fold_pauses_after_restart_from_an_old_checkpoint() {
    let (mut harness, a, _) = pair();
    harness.advance(2 * RETENTION_MS);
    let old = harness.checkpoint(a);
    harness.increment_and_kill([8, 16]);
    harness.set(a, "late", 1);
    harness.advance(FOLDED_MS);
    let later = harness.checkpoint(a);
    harness.cluster.kill_all().expect("all are killed");
    let c = harness.start_with(&old, 0);
    harness.increment_and_kill([32, 64]);
    harness.advance(2 * FOLDED_MS);
    assert_eq!(harness.folding(c, "waits_for"), "stored_state");
    harness.start_with(&later, 0);
    harness.assert_count(127);
    harness.advance(3 * FOLDED_MS);
    harness.assert_count(127);
    harness.assert_value("late", DataType::LwwRegister, 1);
    assert_eq!(harness.folding(c, "waits_for"), Value::Null);
}

#[test]
fn foreign_checkpoint_retires_no_local_writers() {
    let [(mut ours, a), (mut theirs, b)] = [1, 2].map(|seed| FoldingHarness::new(seed, plan()));
    theirs.set(b, "theirs", 1);
    ours.advance(2_000);
    ours.increment_and_kill([1, 2, 4]);
    ours.set(a, "ours", 2);
    for _ in 0..8 {
        theirs.set(b, "busy", 0);
        [&mut ours, &mut theirs].into_iter().for_each(|harness| harness.advance(RETENTION_MS));
    }
    ours.start_with(&theirs.checkpoint(b), 0);
    for _ in 0..2 {
        ours.advance(FOLDED_MS);
        ours.assert_count(7);
        ours.assert_value("ours", DataType::LwwRegister, 2);
        ours.assert_value("theirs", DataType::LwwRegister, 1);
    }
}

#[test]
fn tokens_may_name_folded_writers() {
    for is_read_again in [false, true] {
        let (mut harness, a, b) = pair();
        let outdated = harness.read_token(a);
        harness.increment_and_kill([8]);
        let mut read = harness.read_token(a);
        harness.advance(FOLDED_MS);
        if is_read_again {
            read = harness.read_token(a);
        }
        assert_eq!(harness.send(b, read_request("n", COUNTER), ("dayfly-after", &outdated)).status, 200);
        harness.increment(b, 16);
        let rejected = harness.write(b, KeyAction::Delete, ("dayfly-observed", &outdated));
        assert!(rejected.status == 400 && String::from_utf8_lossy(&rejected.body).contains("read the key again"));
        harness.assert_count(31);
        for _ in 0..2 {
            assert!(harness.write(b, KeyAction::Delete, ("dayfly-observed", &read)).status < 300);
            harness.increment_and_kill([0, 1, -1]);
            harness.assert_count(16);
            harness.advance(FOLDED_MS);
        }
    }
}

#[test]
fn deleted_and_duplicate_amounts_stay_subtracted() {
    let (mut harness, a, b) = pair();
    harness.increment(a, 8);
    let read = harness.read_token(a);
    harness.increment(a, 16);
    harness.advance(100);
    assert!(harness.write(b, KeyAction::Delete, ("dayfly-observed", &read)).status < 300);
    for id in [a, b] {
        harness.write(id, KeyAction::Count(32), ("idempotency-key", "twice"));
    }
    for round in 1..4 {
        harness.advance(2_000);
        harness.increment_and_kill([100]);
        harness.advance(FOLDED_MS);
        harness.assert_count(48 + 100 * round);
    }
    let counter = Cell::of_key("n", COUNTER);
    assert_eq!(harness.store(a).baselines(&counter).count() + harness.store(a).repeats(&counter).count(), 0);
}

#[test]
fn member_without_folding_support_blocks_folding() {
    let (mut harness, a, _) = pair();
    harness.cluster.plan.folds = false;
    let earlier = harness.start();
    harness.advance(FOLDED_MS);
    harness.cluster.freeze(earlier);
    harness.advance(RETENTION_MS - 1_000);
    assert_eq!([harness.folding(a, "waits_for"), harness.folding(a, "member")], ["member", "r5"]);
    assert_eq!(harness.store(a).fold_state().closed, 0);
    harness.cluster.kill(earlier);
    harness.advance(FOLDED_MS);
    harness.assert_count(7);
    assert_ne!(harness.folding(a, "folded"), 0);
}

#[test]
fn large_clock_skew_loses_nothing() {
    for retentions in [-5, 5] {
        let (mut harness, a, _) = pair();
        for _ in 0..16 {
            harness.increment(a, 1);
            harness.advance(RETENTION_MS / 2);
        }
        let off = harness.start_with(&[], retentions * RETENTION_MS as i64);
        for _ in 0..80 {
            harness.increment(off, 1);
            harness.increment_and_kill([1]);
            harness.advance(RETENTION_MS / 4);
        }
        harness.cluster.kill(off);
        harness.assert_count(183);
    }
}
