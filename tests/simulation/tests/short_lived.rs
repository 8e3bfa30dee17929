//! Tests that no confirmed write is lost when replicas live for only a second or two on an
//! overloaded machine. The last replica with the complete database is never killed.

use anyhow::{Result, ensure};
use dayfly_simulation::cluster::{SimCluster, SimEvent};
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::node::{SimNodeId, SimNodePhase};
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::seeds::first_seed;

const SEEDS: u64 = 16;
const REPLICAS: usize = 6;
/// Duration of the phase in which clients write and replicas are killed.
const CHURN_MS: u64 = 10_000;
/// Interval at which a random replica may be killed.
const STEP_MS: u64 = 100;

fn plan() -> SimPlan {
    let mut plan = SimPlan::fault_free();
    plan.request_ms = 5;
    plan.deletes = true;
    plan.poll_ms = 400;
    // Use small frames, so that bootstrapping a few hundred entries takes many of them.
    plan.config.frame_bytes = 4_096;
    plan.config.repair_bytes = 8_192;
    plan
}

/// Returns the awake replicas that report having finished bootstrapping.
fn complete(cluster: &SimCluster<'_>) -> Vec<SimNodeId> {
    cluster.in_phase(SimNodePhase::Awake).into_iter().filter(|id| cluster.node(*id).serve_anyone).collect()
}

/// Runs one seed, then kills all replicas except one that has finished bootstrapping, and checks
/// that it has every confirmed write. Returns the numbers of started replicas and of confirmed
/// writes.
fn run_seed(seed: u64) -> Result<(usize, usize)> {
    let mut cluster = SimCluster::new(seed, plan(), &CoreFactory);
    cluster.spawn_node(true)?;
    (1..REPLICAS).try_for_each(|_| cluster.spawn_node(false).map(drop))?;
    cluster.is_workload_running = true;
    cluster.schedule(0, SimEvent::Client);
    for _ in 0..CHURN_MS / STEP_MS {
        cluster.run_for(STEP_MS)?;
        let living = cluster.living();
        let victim = living[cluster.rng.below(living.len() as u64) as usize];
        if cluster.happens(250) && complete(&cluster).iter().any(|id| *id != victim) {
            cluster.kill(victim);
            cluster.spawn_node(false)?;
        }
    }
    cluster.is_workload_running = false;
    let survivor = complete(&cluster)[0];
    cluster.living().into_iter().filter(|id| *id != survivor).for_each(|id| cluster.kill(id));
    // Let the surviving replica drain its inbox.
    cluster.run_for(10_000)?;
    let oracle = cluster.oracle.as_ref().expect("the oracle is enabled");
    let confirmed: Vec<_> = oracle.history.writes.iter().filter(|write| write.confirmed).collect();
    let lost = confirmed.iter().filter(|write| !write.is_known_to(oracle.view(survivor.0))).count();
    ensure!(lost == 0, "of {} confirmed writes {lost} are lost", confirmed.len());
    Ok((cluster.nodes.len(), confirmed.len()))
}

#[test]
fn complete_replica_has_every_confirmed_write() {
    let mut failures = Vec::new();
    for seed in first_seed()..first_seed() + SEEDS {
        match run_seed(seed) {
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
