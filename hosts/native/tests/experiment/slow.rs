//! Tests bootstrap over connections so slow that transferring one part of the database exceeds the
//! default request timeout.

use crate::experiment::{file, report};

const SCENARIO: &str = r#"
title = "Slow connections"
warmup_s = 20
seconds = 240
places = [
  { region = "eu", replicas = 2 },
  { region = "eu", replicas = 1, start_s = 21, mbit = 1 },
  { region = "eu", replicas = 1, start_s = 21, mbit = 0.4 },
]
platform = { kind = "functions", awake_s = 30, wake_every_s = 1, shares = true }

[[clients]]
name = "filler"
at = "first"
every_ms = 100
start_s = -18
for_s = 15
does.fill = { entries = 50000, bytes = 64, batch = 400 }
"#;

#[test]
#[ignore = "slow: cargo xtask test --all"]
fn slow_bootstrap_completes_with_few_retransmissions() {
    let report = report(&[&file("slow.toml", SCENARIO)]);
    let figure = |name: &str| report["figures"][name].as_f64().unwrap_or_else(|| panic!("{name} is missing"));
    assert_eq!([figure("replicas_complete"), figure("replicas_roots")], [4.0, 1.0]);
    let needed = 2.0 * figure("replica_entries_max");
    let delivered = figure("repair_delivered_elements");
    assert!((needed..1.5 * needed).contains(&delivered), "{delivered} entries were delivered, and {needed} needed");
}
