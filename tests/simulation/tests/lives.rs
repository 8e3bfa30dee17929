//! Tests that no confirmed write is lost when replicas live for only a second or two on an
//! overloaded machine. The last replica with the complete database is never killed.

use anyhow::{Result, ensure};
use dayfly_simulation::cluster::{Cluster, Event};
use dayfly_simulation::life::CoreMaker;
use dayfly_simulation::node::{NodeId, Phase};
use dayfly_simulation::plan::Plan;

const SEEDS: u64 = 16;
const REPLICAS: usize = 6;
/// Duration of the phase in which clients write and replicas are killed.
const STORM_MS: u64 = 10_000;
/// Interval at which a random replica may be killed.
const STEP_MS: u64 = 100;

fn plan() -> Plan {
    let mut plan = Plan::calm();
    plan.request_ms = 5;
    plan.deletes = true;
    plan.poll_ms = 400;
    // Use small frames, so that bootstrapping a few hundred entries takes many of them.
    plan.config.frame_bytes = 4_096;
    plan.config.repair_bytes = 8_192;
    plan
}

/// Returns the awake replicas that report having finished bootstrapping.
fn complete(cluster: &Cluster<'_>) -> Vec<NodeId> {
    cluster.in_phase(Phase::Awake).into_iter().filter(|id| cluster.node(*id).serve_anyone).collect()
}

/// Runs one seed, then kills all replicas but a complete one and checks that it has every confirmed
/// write. Returns the numbers of started replicas and of confirmed writes.
fn live(seed: u64) -> Result<(usize, usize)> {
    let mut cluster = Cluster::new(seed, plan(), &CoreMaker);
    cluster.give_birth(true)?;
    (1..REPLICAS).try_for_each(|_| cluster.give_birth(false).map(drop))?;
    cluster.is_stormy = true;
    cluster.schedule(0, Event::Client);
    for _ in 0..STORM_MS / STEP_MS {
        cluster.run_for(STEP_MS)?;
        let living = cluster.living();
        let one = living[cluster.chance.below(living.len() as u64) as usize];
        if cluster.happens(250) && complete(&cluster).iter().any(|id| *id != one) {
            cluster.kill(one);
            cluster.give_birth(false)?;
        }
    }
    cluster.is_stormy = false;
    let left = complete(&cluster)[0];
    cluster.living().into_iter().filter(|id| *id != left).for_each(|id| cluster.kill(id));
    // Let the surviving replica drain its inbox.
    cluster.run_for(10_000)?;
    let witness = cluster.witness.as_ref().expect("the oracle is enabled");
    let confirmed: Vec<_> = witness.history.writes.iter().filter(|write| write.confirmed).collect();
    let lost = confirmed.iter().filter(|write| !write.is_known_to(witness.view(left.0))).count();
    ensure!(lost == 0, "of {} confirmed writes {lost} are lost", confirmed.len());
    Ok((cluster.nodes.len(), confirmed.len()))
}

#[test]
fn whoever_is_complete_has_all_that_was_confirmed() {
    let mut failures = Vec::new();
    for seed in 0..SEEDS {
        match live(seed) {
            Ok((started, confirmed)) => {
                assert!(
                    started > 2 * REPLICAS && confirmed > 300,
                    "seed {seed}: {started} started, {confirmed} confirmed"
                );
            }
            Err(error) => failures.push(format!("seed {seed}: {error:#}")),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
