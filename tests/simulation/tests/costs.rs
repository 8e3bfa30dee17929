//! Measures the cost of repair, and compares it with fixed limits and with the golden file
//! `tests/fixtures/golden/counts.toml`.
//!
//! `DAYFLY_BLESS=1 cargo test --release -p dayfly-simulation costs` regenerates the file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dayfly_simulation::plan::Plan;
use dayfly_simulation::stock::{Kind, Stock, reconcile};
use dayfly_simulation::tap::Repairs;

use crate::{LEASE_MS, agree, cluster};

/// A set of 100,000 entries from 100 writers.
const STOCK: Stock = Stock { writers: 100, each: 1_000 };

/// Returns the bytes sent, and the repair traffic, when two identical replicas compare their
/// states.
fn compare_equal() -> (u64, Repairs) {
    // Keep folding enabled, as by default. Disabling it would add a flag to every frame.
    let mut cluster = cluster(Plan { folds: true, ..Plan::calm() });
    let none = BTreeSet::new();
    let ids = ["a", "b"].map(|name| cluster.start_stocked(name, STOCK, &none, &none).expect("a start"));
    ids.iter().for_each(|id| drop(cluster.wake(*id, LEASE_MS).expect("a wake")));
    agree(&mut cluster);
    cluster.tap();
    cluster.wake(ids[0], LEASE_MS).expect("a wake");
    agree(&mut cluster);
    cluster.run_for(30_000).expect("a run");
    let frames = cluster.published.iter().flatten();
    (frames.map(|frame| frame.body.len() as u64).sum(), cluster.repairs(None))
}

fn compare(counts: &BTreeMap<String, u64>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fixtures/golden/counts.toml");
    if std::env::var_os("DAYFLY_BLESS").is_some() {
        let lines = counts.iter().map(|(name, count)| format!("{name} = {count}\n"));
        let text: String =
            std::iter::once("# Made by the simulation `costs`, which says how to write it anew.\n".to_owned())
                .chain(lines)
                .collect();
        std::fs::write(&path, text).expect("the file can be written");
    }
    let text = std::fs::read_to_string(&path).expect("the file is there; DAYFLY_BLESS=1 makes it");
    let expected: BTreeMap<String, u64> = toml::from_str(&text).expect("the file holds numbers");
    assert_eq!(
        *counts, expected,
        "the counts differ from tests/fixtures/golden/counts.toml; if that is meant, bless them"
    );
}

#[test]
fn costs_of_repair_are_those_that_were_counted() {
    let mut counts = BTreeMap::new();
    for (kind, kind_name) in [(Kind::Missed, "missed"), (Kind::Removed, "removed"), (Kind::Both, "both")] {
        for differences in [20, 2_000] {
            let repairs = reconcile(STOCK, kind, differences).expect("the replicas converge");
            assert!(repairs.beyond() <= 24 * differences, "{kind:?}: {repairs:?}");
            let name = |what: &str| format!("reconcile_100000_entries_{differences}_{kind_name}_{what}");
            counts.insert(name("round_trips"), repairs.rounds);
            counts.insert(name("requests"), repairs.asks);
            counts.insert(name("request_bytes"), repairs.ask_bytes);
            counts.insert(name("answer_frames"), repairs.answers);
            counts.insert(name("answer_bytes"), repairs.answer_bytes);
            counts.insert(name("bytes_beyond_entries"), repairs.beyond());
        }
    }
    let (bytes, repairs) = compare_equal();
    assert!(bytes <= 64, "two equal replicas compared: {bytes} bytes");
    counts.insert("compare_equal_bytes".into(), bytes);
    counts.insert("compare_equal_requests".into(), repairs.asks);
    compare(&counts);
}
