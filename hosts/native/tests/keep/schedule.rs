//! Tests the exact output of `dayfly keep --dry-run`, since users plan their costs with it.

use crate::keep::process::program;

fn dry_run(args: &[&str]) -> String {
    let output = program(args).arg("--dry-run").output().expect("the program runs");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn dry_run_prints_schedule_and_cost() {
    let text = dry_run(&["lambda:dayfly@eu-west-1=2", "lambda:dayfly@us-east-1=1", "http://127.0.0.1:8080=1"]);
    assert_eq!(text, include_str!("schedule.txt"));
}

#[test]
fn custom_prices_are_used() {
    let args = ["lambda:f@r=1", "--price-gb-s", "1", "--price-requests", "0", "--memory-mb", "1024", "--json"];
    let schedule: serde_json::Value = serde_json::from_str(&dry_run(&args)).expect("JSON");
    assert_eq!(schedule["total"]["month_usd"], schedule["total"]["month_gb_s"]);
    // One 1 GB replica runs at all times. A 30 s invocation starts every 28 s, so the billed time
    // is 30/28 of the elapsed time.
    let day_usd = schedule["total"]["day_usd"].as_f64().expect("a number");
    assert!((day_usd - 86_400.0 * 30.0 / 28.0).abs() < 1.0, "{day_usd}");
}
