//! A short soak test of one cluster with replicas of every host, under load and with faults in the
//! replicas and the broker.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;

use anyhow::{Result, ensure};
use dayfly_tests::soak::run::run;
use dayfly_tests::soak::settings::SoakSettings;
use dayfly_tests::soak::write::SoakHost;

/// Seed of the fault schedule, chosen to produce a broad mix of faults.
const SEED: u64 = 6;
/// The faults that every run must include. The platform freezes functions after each invocation.
const AWAITED_FAULTS: &[&str] = &["embedded-freeze", "embedded-kill", "layer-kill"];

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn replicas_on_all_hosts_converge_to_the_oracle() -> Result<()> {
    let settings = SoakSettings { awaited_faults: AWAITED_FAULTS, ..SoakSettings::short(SEED) };
    let report = run(&settings, &AtomicBool::new(false), &mut |_| {})?;
    eprintln!("{report}");
    ensure!(report.findings.is_empty(), "{:#?}", report.findings);
    ensure!(report.checkpoints == 1, "{} checkpoints", report.checkpoints);
    ensure!(report.replicas >= 16, "{} replicas agreed", report.replicas);
    ensure!(report.is_one_component() && report.components.len() == 5, "{:?}", report.components);
    let reporting_replicas: usize = report.components.values().flat_map(|hashes| hashes.values()).sum();
    ensure!(reporting_replicas == 16, "{:?}", report.components);

    // Check that the run did enough work for the assertions above to be meaningful.
    ensure!(report.writes_with_outcome("confirmed") >= 200, "{:?}", report.writes_by_host);
    let bought: u64 = report.purchases.values().filter_map(|ended| ended.get("confirmed")).sum();
    ensure!(bought > 0, "{:?}", report.purchases);
    for what in ["triggers that wrote", "triggers that called", "calls that the server failed", "views compared"] {
        ensure!(report.programs.of(what) > 0, "no {what}: {:?}", report.programs);
    }
    for (target, kinds) in [("replicas", 4), ("broker", 1)] {
        let injected = report.faults.get(target).map_or(0, BTreeMap::len);
        ensure!(
            injected >= kinds,
            "only {injected} kinds of faults were injected into the {target}: {:?}",
            report.faults
        );
    }
    for fault in AWAITED_FAULTS {
        ensure!(report.faults["replicas"].contains_key(*fault), "no {fault}: {:?}", report.faults);
    }
    for host in ["lambda", "layer"] {
        ensure!(report.faults[host]["freeze by the platform"] > 20, "{:?}", report.faults);
    }
    for host in SoakHost::ALL.map(SoakHost::name) {
        ensure!(report.writes_by_host[host]["confirmed"] > 20, "{:?}", report.writes_by_host);
    }
    Ok(())
}
