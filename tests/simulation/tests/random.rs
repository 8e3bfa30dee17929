//! Simulates whole clusters with random workloads and faults. `DAYFLY_SEEDS` sets the number of
//! seeds (200 by default) and `DAYFLY_FIRST_SEED` the first. To replay one seed with a full log:
//!
//! ```sh
//! DAYFLY_SEED=n DAYFLY_TEST_TRACE=1 \
//!     cargo test --release -p dayfly-simulation one_seed -- --ignored --nocapture
//! ```

use std::sync::atomic::Ordering;

use anyhow::Result;
use dayfly_core::http::Request;
use dayfly_simulation::client::get_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::instance::RecyclingFactory;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::run::{run, run_all, run_twice};
use dayfly_simulation::seeds::{env_number, occurred, require_coverage, seeds};

#[test]
fn random_clusters_are_safe_and_converge() {
    let count = seeds(200).count();
    let factory = RecyclingFactory::default();
    let (outcomes, failures) = run_all(seeds(200), &factory);
    for (seed, error) in &failures {
        println!("seed {seed}: {error}");
    }
    let sum = |of: fn(&dayfly_simulation::finish::RunStats) -> u64| -> u64 {
        outcomes.iter().map(|(_, outcome)| of(&outcome.stats)).sum()
    };
    let moves = factory.recycle_count.load(Ordering::Relaxed);
    println!(
        "{} runs: {moves} recycles, {} writes, {} dots, {} lost, {} torn, {} holes, {} reapplied, {} own baselines; {} combined frames, {} unresolved, {} overlay frames, {} snapshot frames, {} times all killed; dayfly-after {} served, {} rejected, {} torn; \
         converged within {} ms",
        outcomes.len(),
        sum(|v| v.writes as u64),
        sum(|v| v.dots as u64),
        sum(|v| v.lost as u64),
        sum(|v| v.torn as u64),
        sum(|v| v.holes),
        sum(|v| v.reapplied),
        sum(|v| v.own_baselines),
        sum(|v| v.combined),
        sum(|v| v.unresolved),
        sum(|v| v.overlay_frames),
        sum(|v| v.snapshots),
        sum(|v| v.outages),
        sum(|v| v.after[0]),
        sum(|v| v.after[1]),
        sum(|v| v.after[2]),
        outcomes.iter().map(|(_, outcome)| outcome.stats.convergence_ms).max().unwrap_or(0),
    );
    assert!(failures.is_empty(), "{} of {count} seeds fail", failures.len());
}

#[test]
fn workload_reaches_every_situation() -> Result<()> {
    const PINNED: &[u64] = &[0, 1, 3, 120];
    const SITUATIONS: [&str; 4] = [
        "an instance is recycled",
        "a deleted total comes back without its writer noticing",
        "a counter is deleted concurrently with an increment",
        // Packed counter deltas abbreviate writer ids, and on rare occasions the receiver does not
        // know the full id.
        "a replica receives packed counts of unknown writers",
    ];
    require_coverage(PINNED, SITUATIONS, |seed| {
        let factory = RecyclingFactory::default();
        let stats = run(seed, &factory, true)?.stats;
        let recycles = factory.recycle_count.load(Ordering::Relaxed);
        let counts = [recycles, stats.baselines, stats.own_baselines, stats.unresolved];
        Ok(occurred(SITUATIONS.into_iter().zip(counts)))
    })
}

#[test]
#[ignore = "repeats the one seed that DAYFLY_SEED names"]
fn one_seed() {
    let seed = env_number("DAYFLY_SEED").expect("DAYFLY_SEED names a seed");
    println!("{:#?}", run_twice(seed, &RecyclingFactory::default()).expect("the seed holds"));
}

fn single_replica(dots_max: Option<u64>) -> Result<(SimCluster<'static>, SimNodeId)> {
    let mut cluster = crate::cluster(SimPlan { folds: true, dots_max, ..SimPlan::fault_free() });
    let node = crate::join(&mut cluster, "a", true);
    cluster.run_for(500)?;
    Ok((cluster, node))
}

fn increment(cluster: &mut SimCluster<'_>, node: SimNodeId) -> Result<()> {
    let body = br#"{"increment":1}"#.to_vec();
    cluster.query(node, &Request { method: "POST".into(), body, ..get_request("/v1/data/gcounter/k3") })?;
    cluster.run_for(500)
}

#[test]
fn idle_check_notices_a_write() -> Result<()> {
    let (mut cluster, node) = single_replica(None)?;
    increment(&mut cluster, node)?;
    let written = cluster.written_dots();
    cluster.run_for(5_000)?;
    assert!(cluster.write_since(&written).is_none());
    increment(&mut cluster, node)?;
    assert_eq!(cluster.write_since(&written).and_then(|write| write.key_index()), Some(3));
    Ok(())
}

#[test]
fn run_fails_when_a_replica_exceeds_the_limit_on_dots() -> Result<()> {
    let (mut cluster, node) = single_replica(Some(5))?;
    increment(&mut cluster, node)?;
    let error = (0..5).try_for_each(|_| increment(&mut cluster, node)).unwrap_err();
    assert!(error.to_string().contains("dots"), "{error}");
    Ok(())
}
