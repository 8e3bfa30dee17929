//! Tests that many short-lived replicas reuse writer ids, and that session tokens stay short.

use dayfly_simulation::client::read_request;
use dayfly_simulation::plan::Plan;
use dayfly_simulation::types::Deed;

use super::{COUNTER, World, plan, token};

#[test]
fn replicas_that_leave_in_good_order_share_their_writer_ids() {
    // Duplicate every frame, and let two new replicas compete for each released writer id.
    let (mut world, first) = World::new(1, Plan { duplication: 1_000, ..plan() });
    for round in 0..20 {
        let ids: Vec<_> = (0..if round == 0 { 1 } else { 2 }).map(|_| world.start()).collect();
        ids.iter().for_each(|id| world.count(*id, 1));
        world.pass(100);
        ids.into_iter().for_each(|id| world.leave(id));
    }
    world.assert_count(39);
    assert!(world.store(first).writer_count() <= 3, "{}", world.store(first).writer_count());
}

#[test]
fn a_successor_that_lacks_the_last_write_takes_a_fresh_id() {
    let (mut world, heir) = World::new(1, plan());
    let id = world.start();
    world.count(id, 1);
    world.pass(100);
    (world.cluster.plan.lateness, world.cluster.plan.late_ms) = (1_000, 60_000);
    world.count(id, 2);
    world.pass(10);
    (world.cluster.plan.lateness, world.cluster.plan.late_ms) = (1_000, 1);
    world.leave(id);
    world.count(heir, 4);
    world.pass(60_000);
    world.assert_count(7);
    assert_eq!(world.folding(heir, "inherited"), 0);
}

#[test]
fn a_token_stays_short_and_covers_all_writes_of_its_client() {
    let (mut world, first) = World::new(1, plan());
    let reader = world.start();
    // The reader misses the first write, and cannot repair because its publishes fail.
    world.cluster.gate = Some(Box::new(move |id, _| id != reader));
    world.cluster.filter = Some(Box::new(|it| it.to != Some("r1")));
    let mut context = token(&world.write(first, Deed::Count(1), ("", "")));
    world.pass(100);
    world.cluster.filter = None;
    for nth in 2..=300 {
        let id = world.start();
        context = token(&world.write(id, Deed::Count(1), ("dayfly-context", &context)));
        assert!(context.len() < 400, "{context}");
        world.pass(1_000);
        world.cluster.kill(id);
        let mut read = |id| world.send(id, read_request("n", COUNTER), ("dayfly-after", &context)).status;
        assert_eq!(read(first), 200);
        match nth {
            ..30 => assert_eq!(read(reader), 503, "after {nth} writes"),
            30 => world.cluster.gate = None,
            60.. => assert_eq!(read(reader), 200),
            _ => {}
        }
    }
    world.assert_count(300);
}
