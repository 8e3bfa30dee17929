//! Tests the coverage check that the simulations share.

use anyhow::{Result, bail};
use dayfly_simulation::seeds::require_coverage;

/// Checks a simulation in which each seed reaches its last digit. Returns the seeds that ran.
fn seeds_that_run(pinned: &[u64], digits: [u64; 2]) -> Result<Vec<u64>> {
    let mut seeds = Vec::new();
    require_coverage(pinned, digits, |seed| {
        seeds.push(seed);
        Ok(vec![seed % 10])
    })?;
    Ok(seeds)
}

#[test]
fn further_seeds_run_only_if_the_pinned_ones_do_not_suffice() {
    assert_eq!(seeds_that_run(&[71, 92], [1, 2]).unwrap(), [71, 92]);
    assert_eq!(seeds_that_run(&[71, 93], [1, 2]).unwrap(), [71, 93, 0, 1, 2]);
}

#[test]
fn unreachable_situation_is_an_error() {
    let error = seeds_that_run(&[71], [1, 10]).unwrap_err();
    assert!(error.to_string().contains("reach {10}"), "{error}");
}

#[test]
fn failing_seed_is_an_error() {
    let error = require_coverage(&[7], [()], |_| bail!("a write is lost")).unwrap_err();
    assert_eq!(format!("{error:#}"), "seed 7 fails: a write is lost");
}
