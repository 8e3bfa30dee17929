//! Checks the manual, the alerts and the dashboard against the metrics that `dayfly up` exports.

use super::cluster::UpTestCluster;
use dayfly_test_support::manual;

#[test]
fn manual_lists_every_metric() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let page = cluster.get("/metrics").text();
    let after = |mark: &'static str| page.lines().filter_map(move |line| line.strip_prefix(mark)?.split_once(' '));
    let rows = after("# HELP ").zip(after("# TYPE ")).map(|((name, help), (same, kind))| {
        assert_eq!(name, same, "a family has both");
        format!("| `{name}` | {kind} | {help} |\n")
    });
    let table = "| metric | type | meaning |\n|---|---|---|\n".to_owned() + &rows.collect::<String>();
    manual::assert_has_table("reference/metrics.md", &table);
}

#[test]
fn alerts_and_dashboard_use_only_exported_metrics() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let page = cluster.get("/metrics").text();
    // `node/memory.rs` checks the one metric that only `dayfly node` has.
    let page = page + "dayfly_instance_restarts_total 0\n";
    let is_exported = |name: &str| page.lines().any(|line| line.split([' ', '{']).next() == Some(name));
    for file in ["alerts.yml", "dashboard.json"] {
        let path = format!("{}/../../packaging/monitoring/{file}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(path).unwrap();
        let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
        let names: Vec<&str> = words.filter(|word| word.starts_with("dayfly_")).collect();
        assert!(names.len() > 10, "{file}");
        names.iter().for_each(|name| assert!(is_exported(name), "{file} uses {name}"));
    }
}
