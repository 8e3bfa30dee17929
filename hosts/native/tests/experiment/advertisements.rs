//! Tests the advertisement counter experiment in two variants: with a view and triggers, and with
//! bounded counters.

use serde_json::Value;

use crate::experiment::{file, report, stdout_of};

/// Target number of impressions per advertisement: 15 for each of the nine replicas.
const WANTED: u64 = 135;

/// Runs a small version of the scenario `name` and returns its report. Clients are fast enough to
/// race for the last impressions and to request more than the target.
fn run_with_fast_clients(name: &str) -> Value {
    let scenario = stdout_of(&["show", name]).replace("every_ms = 10000", "every_ms = 4");
    report(&[&file(&format!("{name}.toml"), &scenario), "--replicas", "9", "--seconds", "4"])
}

fn shown(report: &Value) -> Vec<u64> {
    let advertisements = report["advertisements"].as_array().expect("an array");
    assert!(advertisements.len() == 10 && advertisements.iter().all(|it| it["wanted"] == WANTED), "{advertisements:?}");
    advertisements.iter().map(|it| it["shown"].as_u64().expect("a number")).collect()
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn triggers_withdraw_every_advertisement_at_its_bound() {
    let report = run_with_fast_clients("advertisement-lasp");
    let shown = shown(&report);
    // Triggers remove each advertisement once it reaches the target. Without them, clients would
    // show each one 800 times.
    assert!(shown.iter().all(|shown| (WANTED..2 * WANTED).contains(shown)), "{shown:?}");
    // The view lists only advertisements that have a contract, so it ends up empty even though two
    // without a contract remain in the underlying set.
    assert_eq!(report["figures"]["advertisements_left"], 0.0);
    assert!(report["figures"]["overcount"].as_f64() > Some(0.0), "the clients are too slow to compete: {shown:?}");
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn bounded_counters_show_exact_number_of_impressions() {
    let report = run_with_fast_clients("advertisement-bounded");
    assert_eq!(shown(&report), [WANTED; 10]);
    assert_eq!(report["figures"]["overcount"], 0.0);
    assert_eq!(report["figures"]["advertisements_left"], 0.0);
    let viewers = &report["requests"]["viewers"];
    assert!(viewers["refused"]["409"].as_u64() > Some(0), "the clients are too slow to compete: {viewers}");
}
