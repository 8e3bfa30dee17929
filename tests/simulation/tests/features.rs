//! Tests all features together against the reference model in `src/features`. `DAYFLY_SEEDS` sets
//! the number of seeds and `DAYFLY_FIRST_SEED` the first one. `DAYFLY_TEST_TRACE=1` prints every
//! frame.

use std::path::Path;

use anyhow::{Result, ensure};
use dayfly_core::cell::DataType;
use dayfly_simulation::features::{Situation, run_seeds};
use dayfly_simulation::seeds::{require_coverage, seeds};

#[test]
fn combined_features_match_the_reference_model() {
    let report = run_seeds(seeds(200), None);
    println!("{report}");
    let histories = Path::new(env!("CARGO_TARGET_TMPDIR")).join("features");
    report.save_histories(&histories).unwrap();
    assert!(report.violations.is_empty(), "broken rules: {:?}; see {}", report.violations.keys(), histories.display());
}

/// Something that at least one seed must reach.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CoverageTarget {
    Situation(Situation),
    /// The model predicts a read of the type with this name exactly.
    ExactReadOf(&'static str),
}

#[test]
fn workload_reaches_every_situation() -> Result<()> {
    const PINNED: &[u64] = &[0, 1, 2, 3, 5, 7];
    let situations = Situation::ALL.map(CoverageTarget::Situation);
    let reads = DataType::ALL.map(|data_type| CoverageTarget::ExactReadOf(data_type.name()));
    require_coverage(PINNED, situations.into_iter().chain(reads), |seed| {
        let report = run_seeds(seed..seed + 1, None);
        ensure!(report.violations.is_empty(), "{report}");
        let situations = report.situations.into_keys().map(CoverageTarget::Situation);
        Ok(situations.chain(report.exact_reads.into_keys().map(CoverageTarget::ExactReadOf)).collect())
    })
}

#[test]
fn model_predicts_most_reads_exactly() {
    let report = run_seeds(0..20, None);
    let [exact, all] = [Situation::ExactRead, Situation::Read].map(|situation| report.situations[&situation]);
    println!("the model predicts {exact} of {all} reads exactly");
    assert!(2 * exact > all);
}
