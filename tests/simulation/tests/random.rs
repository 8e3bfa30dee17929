//! Simulates whole clusters with random workloads and faults. `DAYFLY_SEEDS` sets the number of
//! seeds (200 by default). To replay one seed with a full log:
//!
//! ```sh
//! DAYFLY_SEED=n DAYFLY_TEST_TRACE=1 \
//!     cargo test --release -p dayfly-simulation one_seed -- --ignored --nocapture
//! ```

use std::ops::Range;
use std::sync::atomic::Ordering;

use dayfly_simulation::instance::RecyclingFactory;
use dayfly_simulation::run::{run_all, run_twice};

fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("the variable holds a number"))
}

/// Returns the seeds that `DAYFLY_FIRST_SEED` and `DAYFLY_SEEDS` select.
pub fn seeds(default_count: u64) -> Range<u64> {
    let first = env_number("DAYFLY_FIRST_SEED").unwrap_or(0);
    first..first + env_number("DAYFLY_SEEDS").unwrap_or(default_count)
}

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
    assert!(moves > 0, "no instance was recycled");
    assert!(count < 200 || sum(|v| v.baselines) > 0, "no deleted total came back without its writer noticing");
    assert!(count < 200 || sum(|v| v.own_baselines) > 0, "no counter was deleted concurrently with an increment");
    // Compact counter deltas abbreviate writer ids, and on rare occasions the receiver does not
    // know the full id. Check that the runs still hit this case, so that a change to the workload
    // or the faults cannot silently stop testing it.
    assert!(count < 200 || sum(|v| v.unresolved) > 0, "no replica received packed counts of unknown writers");
}

#[test]
#[ignore = "repeats the one seed that DAYFLY_SEED names"]
fn one_seed() {
    let seed = env_number("DAYFLY_SEED").expect("DAYFLY_SEED names a seed");
    println!("{:#?}", run_twice(seed, &RecyclingFactory::default()).expect("the seed holds"));
}
