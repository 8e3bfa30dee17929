//! Tests `dayfly save`, and the ways to copy a data directory in `docs/guides/backup.md`.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::thread;

use dayfly_test_support::poll::wait_for;
use serde_json::json;
use tempfile::TempDir;

use crate::up::cluster::UpTestCluster;
use crate::up::{VISITS, increment};

/// Starts a cluster that never saves periodically.
fn start(data: &Path, args: &[&str]) -> UpTestCluster {
    UpTestCluster::start(&[&["--data", data.to_str().expect("UTF-8"), "--save-seconds", "0"], args].concat())
}

/// Runs the guide's command that copies `state` to `state-copy`, until it succeeds.
fn copy_state(parent: &Path) {
    let guide = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/backup.md"))
        .expect("the guide exists");
    let command = guide.lines().find(|line| line.contains("diff -r state")).expect("the guide has the command");
    let copy = || Command::new("sh").args(["-c", command]).current_dir(parent).output().expect("sh runs");
    wait_for(|| copy().status.success(), || format!("{:?}", copy()));
}

#[test]
fn a_copy_after_a_save_has_the_writes_of_every_replica() {
    // With a long batching delay, the replicas save before they have exchanged their writes.
    for args in [
        ["--confirm", "local", "--burst-ms", "500"],
        ["--ephemeral", "--mean-life=0", "--idle=600", "--retention=3600"],
    ] {
        let parent = TempDir::new().expect("a temporary directory");
        let cluster = start(&parent.path().join("state"), &args);
        for replica in 1..=3 {
            let path = format!("/replicas/local-{replica}{VISITS}");
            assert_eq!(cluster.send("POST", &path, &json!({"increment": replica})).status, 200);
        }
        let (code, stdout, stderr) = cluster.run(&["save"]);
        assert!(code == 0 && stdout.starts_with("saved "), "{stdout}{stderr}");
        copy_state(parent.path());
        assert_eq!(start(&parent.path().join("state-copy"), &[]).get(VISITS).json()["value"], 6, "{args:?}");
    }
}

#[test]
fn a_verified_copy_during_saves_has_whole_batches() {
    let parent = TempDir::new().expect("a temporary directory");
    let cluster = start(&parent.path().join("state"), &[]);
    let write_and_save = |round: u64| {
        let batch = json!([
            {"type": "maxregister", "key": "first", "set": round},
            {"type": "maxregister", "key": "second", "set": round},
        ]);
        assert_eq!(cluster.send("POST", &format!("/replicas/local-{}/v1/batch", round % 3 + 1), &batch).status, 200);
        assert_eq!(cluster.run(&["save"]).0, 0);
    };
    write_and_save(1);
    thread::scope(|scope| {
        scope.spawn(|| (2..20).for_each(write_and_save));
        for _ in 0..3 {
            copy_state(parent.path());
            let values = start(&parent.path().join("state-copy"), &[]).get("/v1/data").json()["values"].take();
            assert!(values[0]["value"].is_u64() && values[0]["value"] == values[1]["value"], "{values}");
        }
    });
}

#[test]
fn a_failed_save_is_reported_and_the_next_one_is_complete() {
    let parent = TempDir::new().expect("a temporary directory");
    let data = parent.path().join("state");
    let earlier = start(&data, &["--replicas", "1"]);
    assert_eq!(earlier.send("POST", "/v1/data/gset/old", &json!({"add": [1]})).status, 200);
    assert_eq!(earlier.run(&["save"]).1, "saved 1 replica\n");
    drop(earlier);
    let cluster = start(&data, &["--replicas", "1", "--confirm", "broker"]);
    assert_eq!(cluster.run(&["save"]).0, 0);
    fs::remove_dir_all(&data).expect("it can be removed");
    assert_eq!(increment(&cluster).status, 200);
    let (code, _, stderr) = cluster.run(&["save"]);
    assert!(code == 1 && stderr.contains("cannot be written") && stderr.contains("not_stored"), "{stderr}");
    fs::create_dir(&data).expect("it can be created");
    assert_eq!(cluster.run(&["save", "--json"]).1, "{\"saved\":[\"local-1\"]}\n");
    drop(cluster);
    assert_eq!(start(&data, &[]).get("/v1/data?count=true").json()["count"], 2);
}

#[test]
fn impossible_saves_are_rejected() {
    let (cluster, other) = (UpTestCluster::start(&[]), UpTestCluster::start(&[]));
    let unknown_write = increment(&other);
    let after = unknown_write.header("dayfly-context").expect("a session token");
    for (args, reason) in [
        (&["save"][..], "without --data"),
        (&["save", "--replica", "nobody"], "no replica named nobody"),
        (&["save", "--after", after, "--timeout", "3"], "not_yet"),
    ] {
        let (code, _, stderr) = cluster.run(args);
        assert!(code == 1 && stderr.contains(reason), "{stderr}");
    }
    assert_eq!(cluster.get("/v1/save").status, 405);
}
