//! Runs whole seeds, in parallel, and collects their results and failures.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, anyhow, ensure};

use super::cluster::SimCluster;
use super::finish::RunStats;
use super::plan::SimPlan;
use super::trace::RunTrace;
use crate::instance::InstanceFactory;

/// The result of a successful run of one seed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeedResult {
    /// The hash of all calls in the run.
    pub trace: RunTrace,
    /// The statistics of the run.
    pub stats: RunStats,
}

/// Runs one seed. `use_oracle` checks every call, and requires replicas whose store is accessible.
pub fn run(seed: u64, factory: &dyn InstanceFactory, use_oracle: bool) -> Result<SeedResult> {
    let mut cluster = SimCluster::new(seed, SimPlan::draw(seed), factory);
    if !use_oracle {
        cluster.oracle = None;
    }
    cluster.log(|| format!("{:?}", cluster.plan));
    cluster.begin()?;
    cluster.run_for(cluster.plan.fault_phase_ms)?;
    let stats = cluster.finish()?;
    Ok(SeedResult { trace: cluster.trace, stats })
}

/// Runs a seed twice and checks that both runs pass with identical results. Converts a panic to an
/// error.
pub fn run_twice(seed: u64, factory: &dyn InstanceFactory) -> Result<SeedResult> {
    let run_once = || {
        catch_unwind(AssertUnwindSafe(|| run(seed, factory, true))).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
            Err(anyhow!("panicked: {}", text.unwrap_or_default()))
        })
    };
    let first = run_once()?;
    let second = run_once()?;
    ensure!(first == second, "two runs differ: {first:?}, {second:?}");
    Ok(first)
}

/// A list of values, each paired with its seed.
pub type BySeed<T> = Vec<(u64, T)>;

/// Runs the seeds on all CPU cores. Returns the results and the failure messages, sorted by seed.
pub fn run_all(seeds: Range<u64>, factory: &dyn InstanceFactory) -> (BySeed<SeedResult>, BySeed<String>) {
    let mut results = in_parallel(seeds, |seed| (seed, run_twice(seed, factory)));
    results.sort_unstable_by_key(|(seed, _)| *seed);
    let (mut outcomes, mut failures) = (Vec::new(), Vec::new());
    for (seed, result) in results {
        match result {
            Ok(outcome) => outcomes.push((seed, outcome)),
            Err(error) => failures.push((seed, format!("{error:#}"))),
        }
    }
    (outcomes, failures)
}

/// Runs `run` for each seed, on all CPU cores. The results are in no particular order.
pub fn in_parallel<T: Send>(seeds: Range<u64>, run: impl Fn(u64) -> T + Sync) -> Vec<T> {
    let next = AtomicU64::new(seeds.start);
    let taken = || std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|it| seeds.contains(it));
    std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(|| taken().map(&run).collect::<Vec<T>>())).collect();
        threads.into_iter().flat_map(|it| it.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}
