//! Tests `dayfly load` with TTLs and spreadsheet files against real replicas.

use std::fs;

use dayfly_test_support::ScratchPath;
use serde_json::{Value, json};

use crate::up::cluster::UpTestCluster;

const PAST: u64 = 1_600_000_000_000;

/// Loads `content` from a file, and returns the exit code, the summary and stderr.
fn load(cluster: &UpTestCluster, content: &str, args: &[&str]) -> (i32, Value, String) {
    let file = ScratchPath::new("input");
    fs::write(&file, content).expect("it can be written");
    let (code, stdout, stderr) =
        cluster.run(&[&["load", file.to_str().expect("UTF-8"), "--json", "--quiet"], args].concat());
    (code, serde_json::from_str(&stdout).expect("a summary"), stderr)
}

#[test]
fn expired_entries_are_skipped_and_counted() {
    let lines = [
        json!({"type": "gcounter", "key": "n", "increment": 1}),
        json!({"type": "gset", "key": "gone", "add": [1], "expires_at": PAST}),
        json!({"type": "map", "key": "m", "update": {
            "old": {"type": "ivar", "set": 1, "expires_at": PAST},
            "new": {"type": "ivar", "set": 2, "expires_at": 3 * PAST},
        }}),
        json!({"type": "gcounter", "key": "n", "increment": 2}),
    ];
    let content = lines.map(|line| line.to_string()).join("\n");
    for args in [&[][..], &["--batch", "1", "--mark", "progress", "--settle", "0.1"], &["--skip-bad"]] {
        let cluster = UpTestCluster::start(&["--replicas", "1"]);
        let (code, summary, stderr) = load(&cluster, &content, args);
        assert_eq!((code, &summary["applied"], &summary["expired"]), (0, &json!(3), &json!(2)), "{stderr}");
        assert_eq!(cluster.get("/v1/data/gcounter/n").json()["value"], 3);
        assert_eq!(cluster.get("/v1/data/map/m").json()["value"], json!({"new": {"ivar": 2}}));
        assert_eq!(cluster.get("/v1/data/gset/gone").status, 404);
    }
}

#[test]
fn a_spreadsheet_loads_once_its_number_format_is_known() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let table = "\u{feff}sep=;\r\nType;Key;Operation;Value;TTL;Notes;\r\norset;tags;ADD;Red;;;\r\n\
        lwwregister;price;SET;1.200;3600;net;\r\norset;tags;EXPIRE;;3600;;\r\n";
    let (code, _, stderr) = load(&cluster, table, &["--csv"]);
    let errors: Vec<Value> = stderr.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!((code, &errors[0]["error"]["line"], &errors[1]["error"]["code"]), (1, &json!(3), &json!("bad_file")));
    assert_eq!(cluster.get("/v1/keys").json()["keys"], json!([]));

    let (code, _, stderr) = load(&cluster, table, &["--csv", "--decimal", "comma"]);
    assert_eq!((code, &*stderr), (0, "dayfly: note: ignoring the column \"Notes\"\n"));
    for (key, value) in [("lwwregister/price", json!(1200)), ("orset/tags", json!(["Red"]))] {
        let read = cluster.get(&format!("/v1/data/{key}")).json();
        assert!(read["value"] == value && read["expires_at"].is_u64(), "{read}");
    }
}
