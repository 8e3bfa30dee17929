//! Tests `dayfly experiment tables`, which writes result tables into a Markdown document, on the
//! repository's `results.md` and on a small example.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use serde_json::Value;

use crate::experiment::{file, run_experiment};

const LIST: &str = r#"
[[tables]]
name = "sizes"
figures = ["delivered_bytes", "published_messages"]
runs = [{ run = "gset --seconds 5", replicas = [3, 6], large = [4] }]
towards = { replicas = 12, from = [3, 6] }

[[tables]]
name = "beside"
figures = ["delivered_to_others_elements"]
runs = [{ run = "gset --seconds 5", replicas = [15], beside = ["enes-icde19: gset tree delta+BP+RR"] }]
"#;

const DOCUMENT: &str = "\
# Mine

<!-- Table sizes: written by a program, not by hand. -->
<!-- The end of sizes. -->
<!-- Table beside: written by a program, not by hand. -->
<!-- The end of beside. -->
<!-- Table runs: written by a program, not by hand. -->
<!-- The end of runs. -->
";

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns a temporary path for the test `name`, after removing anything that an earlier run left
/// there.
fn empty_directory(name: &str) -> String {
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("experiment-tables-{name}"));
    if path.exists() {
        fs::remove_dir_all(&path).expect("the test owns it");
    }
    path.to_str().expect("UTF-8").to_owned()
}

/// Runs `dayfly experiment tables` with the given table list, document and report directory.
#[track_caller]
fn tables(list: &str, document: &str, reports: &str, extra_args: &[&str]) -> Output {
    run_experiment(&[&["tables", list, "--document", document, "--reports", reports], extra_args].concat())
}

#[track_caller]
fn update_document(list: &str, document: &str, reports: &str, extra_args: &[&str]) -> (String, String) {
    let output = tables(list, document, reports, extra_args);
    assert!(output.status.success(), "{extra_args:?}: {output:?}");
    let stderr = String::from_utf8(output.stderr).expect("UTF-8");
    (fs::read_to_string(document).expect("it is there"), stderr)
}

/// Returns the first line of `document` that starts with `begin`.
#[track_caller]
fn row<'a>(document: &'a str, begin: &str) -> &'a str {
    let mut rows = document.lines().filter(|line| line.starts_with(begin));
    rows.next().unwrap_or_else(|| panic!("no {begin:?} in {document}"))
}

/// `crates/experiments/results.md` must have exactly the rows that `tables.toml` lists. Values that
/// need no run, such as published figures, must be up to date.
#[test]
#[ignore = "slow: cargo xtask test --all"]
fn results_document_matches_table_list() {
    let path = root().join("crates/experiments/results.md");
    let text = fs::read_to_string(&path).expect("it is there");
    let list = root().join("crates/experiments/tables.toml");
    let is_blessed = std::env::var_os("DAYFLY_BLESS").is_some();
    let document = if is_blessed { path.to_str().expect("UTF-8").to_owned() } else { file("experiments.md", &text) };
    let (found, _) = update_document(list.to_str().expect("UTF-8"), &document, &empty_directory("none"), &["--no-run"]);
    let differs = std::iter::zip(text.lines(), found.lines()).find(|(old, new)| old != new);
    let advice =
        "`cargo xtask experiments` runs the missing experiments, DAYFLY_BLESS=1 only notes that it was not run";
    assert!(
        is_blessed || text == found,
        "crates/experiments/results.md does not match tables.toml: {advice}: {differs:?}"
    );
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn only_runs_without_report_are_executed() {
    let (list, document) = (file("tables.toml", LIST), file("tables.md", DOCUMENT));
    let reports = empty_directory("reports");
    let (text, _) = update_document(&list, &document, &reports, &["--no-run"]);
    let [three, six] = ["| `gset --seconds 5 --replicas 3` |", "| `gset --seconds 5 --replicas 6` |"];
    assert_eq!(row(&text, three), format!("{three} not run | – | – | – |"));
    let beside = "| `gset --seconds 5 --replicas 15` | tree, delta+BP+RR | 21,000 |";
    assert_eq!(row(&text, beside), format!("{beside} not run | – | – | – |"));

    let only = ["--only", "gset --seconds 5 --replicas 3", "--note", "of today", "--threads", "1"];
    let (text, stderr) = update_document(&list, &document, &reports, &only);
    assert!(
        stderr.contains("dayfly: experiment run gset --seconds 5 --replicas 3\n") && !stderr.contains("replicas 6"),
        "{stderr}"
    );
    let report =
        fs::read_to_string(Path::new(&reports).join("gset_--seconds_5_--replicas_3.json")).expect("it is kept");
    let report: Value = serde_json::from_str(&report).expect("JSON");
    let wall = &report["wall"];
    // Linux measures CPU time in steps of 10 ms, so a run this short may report 0.
    assert!(wall["threads"] == 1 && wall["processor_seconds"].is_number(), "{wall}");
    let bytes = report["figures"]["delivered_bytes"].as_f64().expect("a number");
    assert!((1e3..1e6).contains(&bytes), "{bytes}");
    let row_for_three = row(&text, three).to_owned();
    let shown = row_for_three.strip_prefix(three).and_then(|cells| cells.split_once(" kB |")).map(|(number, _)| number);
    let shown: f64 = shown.and_then(|number| number.trim().parse().ok()).unwrap_or_else(|| panic!("{row_for_three}"));
    // The table rounds to three significant digits.
    assert!((shown * 1e3 / bytes - 1.0).abs() < 0.006, "{row_for_three} and {bytes}");
    assert!(row(&text, six).contains("not run") && row(&text, "| *arithmetic:* 12").contains("not run"), "{text}");
    let runs = text.split("<!-- Table runs").nth(1).expect("there is such a table");
    let trace = report["trace"].as_str().expect("a text");
    assert!(
        row(runs, three)
            .ends_with(&format!("| of today | {} | {trace} |", &report["component"].as_str().expect("a text")[..12])),
        "{runs}"
    );

    // Without `--only`, every run is executed unless it is marked `large` or already has a report.
    let (text, stderr) = update_document(&list, &document, &reports, &[]);
    assert!(
        stderr.contains("replicas 3: skipped, because a report")
            && stderr.contains("experiment run gset --seconds 5 --replicas 6\n"),
        "{stderr}"
    );
    assert_eq!(row(&text, three), row_for_three);
    let numbers = row(&text, "| *arithmetic:* 12");
    assert!(!numbers.contains("not run") && numbers.contains("kB"), "{numbers}");
    assert!(row(&text, "| `gset --seconds 5 --replicas 4`").contains("not run"), "{text}");
    assert!(!row(&text, beside).contains("not run"), "{text}");

    // With an empty report directory, the existing rows must be kept.
    assert_eq!(update_document(&list, &document, &empty_directory("others"), &["--no-run"]).0, text);
    // A report produced by a different build of the component must be ignored.
    let other = empty_directory("other");
    fs::create_dir_all(&other).expect("it can be made");
    let stale = report.to_string().replace(report["component"].as_str().expect("a text"), "0000");
    fs::write(Path::new(&other).join("gset_--seconds_5_--replicas_3.json"), stale).expect("it can be written");
    let fresh = file("tables-fresh.md", DOCUMENT);
    assert!(row(&update_document(&list, &fresh, &other, &["--no-run"]).0, three).contains("not run"));
}

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn mismatched_list_and_document_are_rejected() {
    let list = file("tables-refused.toml", LIST);
    let document = file("tables-refused.md", &DOCUMENT.replace("The end of sizes", "The end"));
    let output = tables(&list, &document, &empty_directory("refused"), &[]);
    let stderr = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(
        output.status.code() == Some(1) && stderr.contains("tables-refused.md") && stderr.contains("The end of sizes"),
        "{stderr}"
    );
    let output = tables(&list, &document, &empty_directory("refused"), &["--only", "outage"]);
    let stderr = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(output.status.code() == Some(2) && stderr.contains("unknown name \"outage\""), "{stderr}");
}
