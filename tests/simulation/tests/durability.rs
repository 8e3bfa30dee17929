//! Checks the invariants in `src/durability`. `DAYFLY_SEEDS` sets the number of seeds and
//! `DAYFLY_FIRST_SEED` the first one.

mod cases;

use anyhow::{Result, ensure};
use dayfly_simulation::durability::{DurabilitySituation, run_seeds, run_seeds_with_long_ttls};
use dayfly_simulation::instance::CoreFactory;
use dayfly_simulation::seeds::{occurred, require_coverage, seeds};

#[test]
fn acknowledged_writes_are_never_lost() {
    let report = run_seeds(seeds(200), &CoreFactory);
    println!("{report}");
    assert!(report.violations.is_empty(), "broken invariants: {:?}", report.violations.keys());
}

#[test]
fn workload_reaches_every_situation() -> Result<()> {
    const PINNED: &[u64] = &[0, 1, 3, 5];
    require_coverage(PINNED, DurabilitySituation::ALL, |seed| {
        let report = run_seeds(seed..seed + 1, &CoreFactory);
        ensure!(report.violations.is_empty(), "{report}");
        Ok(occurred(report.situations))
    })
}

#[test]
fn invariants_hold_with_ttls_that_outlast_folding() {
    let report = run_seeds_with_long_ttls(seeds(200));
    assert!(report.violations.is_empty(), "{report}");
}
