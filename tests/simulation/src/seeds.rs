//! Selects the seeds of a simulation, and checks that its workload still reaches its situations.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::ops::Range;

use anyhow::{Context, Result, bail};

/// The seeds that [`require_coverage`] tries after the pinned ones.
const SPARE_SEEDS: Range<u64> = 0..500;

/// Returns the number in an environment variable, if that is set.
///
/// # Panics
/// Panics if the variable holds anything else.
pub fn env_number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().expect("the variable holds a number"))
}

/// Returns `DAYFLY_FIRST_SEED`, which is 0 by default.
pub fn first_seed() -> u64 {
    env_number("DAYFLY_FIRST_SEED").unwrap_or(0)
}

/// Returns the seeds that `DAYFLY_FIRST_SEED` and `DAYFLY_SEEDS` select.
pub fn seeds(default_count: u64) -> Range<u64> {
    let first = first_seed();
    first..first + env_number("DAYFLY_SEEDS").unwrap_or(default_count)
}

/// Returns the first `1 / divisor` of `seeds`, rounded up, for a slow simulation.
pub fn fraction(seeds: Range<u64>, divisor: u64) -> Range<u64> {
    seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(divisor)
}

/// Checks that a simulation reaches all `situations`, whichever seeds the environment selects.
/// `run` runs one seed and returns the situations that it reached.
///
/// The `pinned` seeds should suffice. Any change to the core can alter the course of a seed,
/// however, so further seeds are tried if they do not. The check then only takes longer, and prints
/// the seeds to pin instead.
///
/// # Errors
/// Fails if a run fails, or if no seed reaches some situation.
pub fn require_coverage<S: Ord + Debug>(
    pinned: &[u64],
    situations: impl IntoIterator<Item = S>,
    mut run: impl FnMut(u64) -> Result<Vec<S>>,
) -> Result<()> {
    let mut missing: BTreeSet<S> = situations.into_iter().collect();
    let mut useful = Vec::new();
    for seed in pinned.iter().copied().chain(SPARE_SEEDS) {
        let reached = run(seed).with_context(|| format!("seed {seed} fails"))?;
        if reached.iter().any(|situation| missing.contains(situation)) {
            useful.push(seed);
        }
        missing.retain(|situation| !reached.contains(situation));
        if missing.is_empty() {
            if useful != pinned {
                println!("the pinned seeds {pinned:?} are outdated; replace them with {useful:?}");
            }
            return Ok(());
        }
    }
    bail!(
        "neither the pinned seeds {pinned:?} nor the seeds {SPARE_SEEDS:?} reach {missing:?}. Change the workload so \
         that it gets there again. Then run this test with --nocapture, and pin the seeds that it prints"
    )
}

/// Returns the situations whose count is not zero.
pub fn occurred<S>(counts: impl IntoIterator<Item = (S, u64)>) -> Vec<S> {
    counts.into_iter().filter(|(_, count)| *count > 0).map(|(situation, _)| situation).collect()
}
