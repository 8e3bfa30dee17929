//! Runs the first simulated day of the `month` experiment, which measures how the state grows with
//! and without folding.

use std::fs;

use serde_json::Value;

use super::{file, report, run_experiment, stdout_of};

/// Size metrics, each with the simulated hour by which it must stop growing. `writers` and `parts`
/// take longer, because one round of folding merges the counter contributions of dead writers, and
/// only a later one drops their ids.
const SIZES: [(&str, &str); 7] = [
    ("store_bytes", "6"),
    ("entries", "6"),
    ("fetched_bytes", "6"),
    ("snapshot_bytes", "6"),
    ("spin_bytes", "6"),
    ("writers", "12"),
    ("parts", "12"),
];

fn figure(run: &Value, hour: &str, name: &str) -> f64 {
    run["hours"][hour][name].as_f64().unwrap_or_else(|| panic!("no {name} of hour {hour} in {run}"))
}

/// Exact counter values need no assertion here, because the experiment fails if a counter differs
/// from the number of acknowledged increments.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn sizes_level_off_with_folding_and_grow_without() {
    let plot = file("month.svg", "");
    let report = report(&["month", "--seconds", "86400", "--svg", &plot]);
    let (folded, unfolded) = (&report["runs"][0], &report["runs"][1]);
    for (name, hour) in SIZES {
        let [with, without] = [folded, unfolded].map(|run| figure(run, "24", name) / figure(run, hour, name));
        assert!(with < 1.1 && without > 1.5, "{name} grows {with} times with folding, {without} times without");
    }
    assert_eq!(folded["increments"], unfolded["increments"]);
    // With folding off, every replaced replica must leave one writer id behind: five replacements
    // in each of 148 rounds.
    assert_eq!(figure(unfolded, "24", "writers"), 740.0);
    assert!(fs::read_to_string(plot).expect("it was written").contains("without folding"));
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn graceful_shutdowns_leave_fewer_writers() {
    let text = stdout_of(&["show", "month"]).replace("orderly = false", "orderly = true");
    let report = report(&[&file("orderly.toml", &text), "--seconds", "21600"]);
    // Compare the runs at simulated hour 2, before any dead writer is folded. Their only difference
    // is then whether replicas shut down gracefully or are killed.
    let [orderly, killed] = [0, 1].map(|run| figure(&report["runs"][run], "2", "writers"));
    assert!(orderly < killed / 2.0, "{orderly} writers, and {killed} if they are killed");
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn month_is_listed_and_rejects_invalid_options() {
    assert!(stdout_of(&["list"]).contains("\nmonth "));
    for (args, reason) in [
        (["run", "month", "--replicas", "1"], "month.replicas is 1"),
        (["run", "month", "--seconds", "60"], "month.hours is 0"),
        (["run", "month", "--overlay", "mesh"], "no overlays"),
        (["run", "gset", "--svg", "gset.svg"], "use --html"),
    ] {
        let output = run_experiment(&args);
        assert!(
            output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(reason),
            "{output:?}"
        );
    }
}
