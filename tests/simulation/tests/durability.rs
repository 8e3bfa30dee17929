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

#[test]
fn seeds_with_long_ttls_that_found_faults_pass() {
    for (seed, fault) in [
        (600_952, "a whole key keeps the deadline of a fallback whose values are gone"),
        (613_340, "a register reports the fallback deadline of a value that has lost"),
        (614_779, "a counter reports the older of two deleted windows"),
        (619_078, "the next window extends increments that have only a fallback"),
        (13_014_378, "a deleted TTL applies to a later value"),
        (13_016_685, "a deleted TTL extends a new one"),
        (14_002_078, "a deleted TTL applies to a later value"),
        (27_062_401, "the first TTL of a renewed key captures a write after its deletion"),
    ] {
        let report = run_seeds_with_long_ttls(seed..seed + 1);
        assert!(report.violations.is_empty(), "{fault}: {report}");
    }
}

#[test]
fn seeds_that_found_faults_pass() {
    for (seed, fault) in [
        (267, "removing a deleted TTL leaves the values of a whole key without a deadline"),
        (3_338, "a replica that missed a deletion applies its deadline to the next generation"),
        (7_551, "a bounded counter continues a deleted window"),
        (7_611, "an increment is written again after folding, without its deadline"),
        (27_054_654, "an item is written again after folding, without the cover of its key"),
        (103_902, "a bootstrap search ends during an outage"),
        (308_651, "a bootstrap search sends nothing, and misses an outage"),
        (300_517, "an old digest completes a bootstrap"),
        (311_135, "a replica folds alone after a freeze just beyond the retention"),
        (410_806, "a deletion is read after the deadline of its TTL"),
        (414_227, "a late retry removes a value, and is dropped itself"),
        (507_547, "the extension of a record overtakes its write"),
        (707_138, "the fallbacks of a whole key share the deadline of a deleted TTL"),
        (807_389, "a deleted TTL returns while a replica bootstraps"),
        (808_221, "a retry overwrites a value while its first attempt is being deleted"),
        (905_840, "a counter reports a window that was deleted before another one"),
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
        (13_008_947, "a register keeps the deadline of another deleted TTL than its own"),
        (13_012_130, "a whole key keeps the deadline of another deleted TTL than its own"),
    ] {
        let report = run_seeds(seed..seed + 1, &CoreFactory);
        assert!(report.violations.is_empty(), "{fault}: {report}");
    }
}
