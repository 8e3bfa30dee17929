//! Tests that `dayfly up --ephemeral` keeps its data when replicas die faster than they can
//! bootstrap, or when the process is paused.

use std::process::Command;
use std::thread;
use std::time::Duration;

use serde_json::json;

use super::cluster::UpTestCluster;
use super::{VISITS, increment};

/// Enough keys that a bootstrap takes longer than most replicas live.
const KEYS: usize = 30_000;

#[test]
fn data_survives_replicas_dying_during_bootstrap() {
    let cluster = UpTestCluster::start(&["--replicas", "4", "--ephemeral", "--mean-life", "0.5", "--seed", "3"]);
    for first in (0..KEYS).step_by(1_000) {
        let set = |n| json!({ "type": "lwwregister", "key": format!("key-{n}"), "set": n });
        let batch = json!((first..first + 1_000).map(set).collect::<Vec<_>>());
        // Retry if the replica is killed during the batch. Setting a register twice is harmless.
        while cluster.send("POST", "/v1/batch", &batch).status != 200 {}
    }
    let killed = cluster.last_line()["killed"].as_u64().unwrap_or(0);
    let line = cluster.wait_for_line(|line| line["killed"].as_u64() >= Some(killed + 20));
    assert_eq!((&line["complete_losses"], &line["lost"]), (&json!(0), &json!(0)), "{line}");
    for n in (0..KEYS).step_by(97) {
        cluster.wait_for_response(&format!("/v1/data/lwwregister/key-{n}"), |response| response.json()["value"] == n);
    }
}

#[test]
fn process_pause_does_not_count_towards_lifetimes() {
    let cluster = UpTestCluster::start(&["--replicas", "3", "--ephemeral", "--mean-life", "2"]);
    assert_eq!(increment(&cluster).status, 200);
    let signal = |signal: &str| {
        let sent = Command::new("kill").args([signal, &*cluster.id().to_string()]).status();
        assert!(sent.expect("kill runs").success());
    };
    signal("-STOP");
    // Pause for longer than any replica's lifetime, which is at most three times the mean.
    thread::sleep(Duration::from_secs(8));
    signal("-CONT");
    for _ in 0..20 {
        cluster.wait_for_response(VISITS, |response| response.status == 200 && response.json()["value"] == 1);
        thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(cluster.last_line()["complete_losses"], 0);
}
