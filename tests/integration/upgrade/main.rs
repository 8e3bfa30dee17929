//! Tests rolling upgrades, with an earlier component and the current one running under Wasmtime in
//! one in-process cluster. There is one test per commit and scenario.
//!
//! `cargo xtask test --ci` and `cargo xtask upgrade` list the earlier components in
//! `DAYFLY_TEST_EARLIER`: that of the previous release, or those of the given commits.

mod cluster;
mod earlier;
mod features;
mod load;
mod scenarios;
mod simulated;
mod storage;
mod stubs;
mod too_old;

use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Result;
use dayfly_tests::services;
use libtest_mimic::{Arguments, Failed, Trial};

use crate::cluster::Side;
use crate::earlier::EarlierComponent;
use crate::features::UpgradeOrder;

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    // The tests mostly wait, so run several at once even on a small machine.
    arguments.test_threads.get_or_insert(4);
    if !services::are_requested(&arguments) {
        return libtest_mimic::run(
            &arguments,
            vec![services::skipped("upgrade", "the component of the previous release")],
        )
        .exit_code();
    }
    let trials = match all_trials() {
        Ok(trials) => trials,
        // Report the error as a failing test, so that the suite cannot pass without the upgrade
        // tests.
        Err(error) => {
            let text = format!("{error:#}");
            vec![Trial::test("earlier_components_are_available", move || Err(Failed::from(text)))]
        }
    };
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// Returns the tests for all earlier components, and those for a release that is too old.
fn all_trials() -> Result<Vec<Trial>> {
    let trial = |name, test: fn() -> Result<()>| {
        Trial::test(name, move || test().map_err(|error| Failed::from(format!("{error:#}"))))
    };
    let too_old = [
        trial("writes_are_rejected_while_0_2_0_runs", too_old::writes_wait_until_it_stops),
        trial("writes_of_0_3_0_do_not_hide_0_2_0", too_old::later_writes_do_not_hide_it),
    ];
    let supported = EarlierComponent::from_env()?.into_iter().flat_map(|earlier| trials(&Arc::new(earlier)));
    Ok(supported.chain(too_old).collect())
}

/// Returns the tests for one earlier component.
fn trials(earlier: &Arc<EarlierComponent>) -> Vec<Trial> {
    use Side::{Current as Now, Earlier as Before};
    let trial = |name: &str, scenario: fn(&EarlierComponent) -> Result<()>| {
        let name = format!("{}::{name}", earlier.short_name());
        let earlier = Arc::clone(earlier);
        Trial::test(name, move || scenario(&earlier).map_err(|error| Failed::from(format!("{error:#}"))))
    };
    vec![
        trial("combined_features_match_the_reference_model", simulated::all_features),
        trial("simulated_ttl_outlasts_the_upgrade", simulated::coverage),
        trial("a_long_outage_does_not_split_a_mixed_cluster", simulated::long_outage),
        trial("expire_applies_to_data_of_earlier", scenarios::expire),
        trial("both_share_a_bucket_with_deltas", storage::shared_bucket),
        trial("both_fold_a_counter_with_a_ttl", features::folding),
        trial("ttls_are_extended_after_the_upgrade", |earlier| {
            features::ttls_and_retries(earlier, UpgradeOrder::UpgradeBeforeDeadline)
        }),
        trial("ttls_expire_during_the_upgrade", |earlier| {
            features::ttls_and_retries(earlier, UpgradeOrder::UpgradeAfterDeadline)
        }),
        trial("a_stale_replica_does_not_undo_an_extension", features::stale_replica),
        trial("a_write_sent_to_both_versions_counts_once", features::concurrent_retries),
        trial("component_matches_its_pin", scenarios::is_pinned),
        trial("current_bootstraps_from_earlier", |earlier| scenarios::bootstrap(earlier, Before)),
        trial("earlier_bootstraps_from_current", |earlier| scenarios::bootstrap(earlier, Now)),
        trial("losses_are_repaired_both_ways", scenarios::losses),
        trial("frozen_replicas_catch_up", scenarios::freezes),
        trial("combiners_of_both_take_turns", scenarios::combiners),
        trial("checkpoints_go_to_current_and_back", |earlier| scenarios::checkpoints(earlier, Before)),
        trial("checkpoints_go_to_earlier_and_back", |earlier| scenarios::checkpoints(earlier, Now)),
        trial("current_reads_the_log_of_earlier", |earlier| scenarios::log(earlier, Before)),
        trial("earlier_reads_the_log_of_current", |earlier| scenarios::log(earlier, Now)),
        trial("upgrade_one_by_one", |earlier| scenarios::rolling(earlier, scenarios::DIRECT)),
        trial("upgrade_one_by_one_combined", |earlier| scenarios::rolling(earlier, scenarios::COMBINED)),
    ]
}
