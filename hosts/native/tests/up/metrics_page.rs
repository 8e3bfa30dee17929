//! Checks that the table in `docs/reference/metrics.md` matches the metrics that `dayfly up`
//! exports.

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
