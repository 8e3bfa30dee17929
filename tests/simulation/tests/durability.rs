//! Checks the invariants in `src/durability`. `DAYFLY_SEEDS` sets the number of seeds and
//! `DAYFLY_FIRST_SEED` the first one.

mod cases;

use dayfly_simulation::durability::{Invariant, run_seeds, run_seeds_with_long_ttls};
use dayfly_simulation::instance::CoreFactory;

use crate::random::env_number;

#[test]
fn acknowledged_writes_are_never_lost() {
    let (first, count) = (env_number("DAYFLY_FIRST_SEED").unwrap_or(0), env_number("DAYFLY_SEEDS").unwrap_or(200));
    let report = run_seeds(first..first + count, &CoreFactory);
    println!("{report}");
    assert!(report.violations.is_empty(), "broken invariants: {:?}", report.violations.keys());
    assert!(count < 200 || report.situations.values().all(|count| *count > 0), "a situation never occurred");
}

#[test]
fn values_and_windows_with_long_ttls_expire() {
    let (first, count) = (env_number("DAYFLY_FIRST_SEED").unwrap_or(0), env_number("DAYFLY_SEEDS").unwrap_or(200));
    // In this seed, a window's increments have only a fallback while the next window runs.
    for seeds in [619_078..619_079, first..first + count] {
        let report = run_seeds_with_long_ttls(seeds);
        println!("{report}");
        for invariant in [Invariant::ValueExpires, Invariant::WindowIsExact] {
            assert!(!report.violations.contains_key(&invariant), "{invariant:?} is broken");
        }
    }
}

/// Reproduces the entry under "Known faults" in the edge cases. Remove both once it is fixed.
#[test]
fn known_fault_deleted_deadline_shows_after_a_second_deletion() {
    for seed in [600_952, 613_340, 614_779] {
        let report = run_seeds_with_long_ttls(seed..seed + 1);
        assert!(report.violations.keys().eq([&Invariant::DeletionEndsTtl]), "the known fault has changed: {report}");
    }
}

#[test]
fn seeds_that_found_faults_pass() {
    for (seed, fault) in [
        (267, "removing a deleted TTL leaves the values of a whole key without a deadline"),
        (3_338, "a replica that missed a deletion applies its deadline to the next generation"),
        (7_551, "a bounded counter continues a deleted window"),
        (7_611, "an increment is written again after folding, without its deadline"),
        (103_902, "a bootstrap search ends during an outage"),
        (308_651, "a bootstrap search sends nothing, and misses an outage"),
        (300_517, "an old digest completes a bootstrap"),
        (311_135, "a replica folds alone after a freeze just beyond the retention"),
        (410_806, "a deletion is read after the deadline of its TTL"),
        (414_227, "a late retry removes a value, and is dropped itself"),
        (507_547, "the extension of a record overtakes its write"),
        (807_389, "a deleted TTL returns while a replica bootstraps"),
        (808_221, "a retry overwrites a value while its first attempt is being deleted"),
        (1_000_350, "an increment that raced with a deletion counts in a later window"),
        (1_000_448, "removing a deleted TTL leaves a map field without a deadline"),
        (1_001_402, "removing a deleted TTL leaves a retried value without a deadline"),
        (3_100_903, "a register is deleted while an earlier deadline awaits collection"),
        (3_104_372, "a counter is deleted while an overruled deadline awaits collection"),
        (3_202_575, "the check takes a concurrent TTL for a deleted one with the same deadline"),
        (3_222_787, "a retry is acknowledged, but the value that replaced it is not broadcast"),
        (8_008_055, "the TTL of a bootstrapping replica is deleted without a tombstone"),
        (11_003_466, "a retry is cancelled in favour of an attempt that folding then drops"),
        (11_012_367, "the record of a folded attempt is taken for a deletion"),
        (11_026_211, "the check overlooks the overwrite of a value that a concurrent one hid"),
        (12_009_690, "a tombstone names only the later of two concurrent first TTLs"),
    ] {
        let report = run_seeds(seed..seed + 1, &CoreFactory);
        assert!(report.violations.is_empty(), "{fault}: {report}");
    }
}
