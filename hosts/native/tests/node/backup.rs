//! Tests the backup and restore of a running node's data directory.

use std::process::Command;

use dayfly_test_support::poll::wait_for;
use serde_json::json;

use crate::node::process::{fresh_cluster, run};
use crate::node::{Cleanup, VISITS, node};

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn a_copy_after_a_save_has_the_write_of_a_session_token() {
    let (cluster, parent) = (fresh_cluster("backup"), tempfile::tempdir().expect("a temporary directory"));
    let [data, copy] = ["state", "copy"].map(|name| parent.path().join(name).display().to_string());
    {
        let _cleanup = Cleanup(cluster.clone());
        let (a, b) = (node(&cluster, "a", &["--data", &data, "--save-seconds", "0"]), node(&cluster, "b", &[]));
        let written = b.send("POST", VISITS, &json!({"increment": 3}));
        let url = a.hello["listening"].as_str().expect("a URL");
        let saved = run(&["save", "--url", url, "--after", written.header("dayfly-context").expect("a token")]);
        assert!(saved.status.success(), "{saved:?}");
        assert!(Command::new("cp").args(["-a", &data, &copy]).status().expect("cp runs").success());
    }
    // The nodes were killed and their queues purged, so the copy is the only source of data.
    let _cleanup = Cleanup(cluster.clone());
    let restored = node(&cluster, "a", &["--data", &copy]);
    wait_for(|| restored.get(VISITS).json()["value"] == 3, || restored.get(VISITS).text());
}
