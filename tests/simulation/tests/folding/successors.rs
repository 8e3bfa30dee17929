//! Tests that many short-lived replicas reuse writer ids, and that session tokens stay short.

use dayfly_simulation::client::read_request;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::types::KeyAction;

use super::{COUNTER, FoldingHarness, plan, token};

#[test]
fn graceful_shutdown_passes_on_the_writer_id() {
    // A replica that shuts down offers its writer id for reuse. Duplicate every frame and start two
    // replicas at a time, to provoke two of them taking the same id.
    let (mut harness, first) = FoldingHarness::new(1, SimPlan { duplication: 1_000, ..plan() });
    for round in 0..20 {
        let ids: Vec<_> = (0..if round == 0 { 1 } else { 2 }).map(|_| harness.start()).collect();
        ids.iter().for_each(|id| harness.increment(*id, 1));
        harness.advance(100);
        ids.into_iter().for_each(|id| harness.leave(id));
    }
    harness.assert_count(39);
    assert!(harness.store(first).writer_count() <= 3, "{}", harness.store(first).writer_count());
}

#[test]
fn a_successor_that_lacks_the_last_write_takes_a_fresh_id() {
    let (mut harness, successor) = FoldingHarness::new(1, plan());
    let id = harness.start();
    harness.increment(id, 1);
    harness.advance(100);
    (harness.cluster.plan.lateness, harness.cluster.plan.late_ms) = (1_000, 60_000);
    harness.increment(id, 2);
    harness.advance(10);
    (harness.cluster.plan.lateness, harness.cluster.plan.late_ms) = (1_000, 1);
    harness.leave(id);
    harness.increment(successor, 4);
    harness.advance(60_000);
    harness.assert_count(7);
    assert_eq!(harness.folding(successor, "inherited"), 0);
}

#[test]
fn a_token_stays_short_and_covers_all_writes_of_its_client() {
    let (mut harness, first) = FoldingHarness::new(1, plan());
    let reader = harness.start();
    // The reader misses the first write, and cannot repair because its publishes fail.
    harness.cluster.publish_filter = Some(Box::new(move |id, _| id != reader));
    harness.cluster.filter = Some(Box::new(|it| it.to != Some("r1")));
    let mut context = token(&harness.write(first, KeyAction::Count(1), ("", "")));
    harness.advance(100);
    harness.cluster.filter = None;
    for nth in 2..=300 {
        let id = harness.start();
        context = token(&harness.write(id, KeyAction::Count(1), ("dayfly-context", &context)));
        assert!(context.len() < 400, "{context}");
        harness.advance(1_000);
        harness.cluster.kill(id);
        let mut read = |id| harness.send(id, read_request("n", COUNTER), ("dayfly-after", &context)).status;
        assert_eq!(read(first), 200);
        match nth {
            ..30 => assert_eq!(read(reader), 503, "after {nth} writes"),
            30 => harness.cluster.publish_filter = None,
            60.. => assert_eq!(read(reader), 200, "after {nth} writes"),
            _ => {}
        }
    }
    harness.assert_count(300);
}
