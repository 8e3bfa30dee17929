//! Tests the status lines of `dayfly up`, and what commands print on success and on errors.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::commands::binary;
use crate::up::cluster::UpTestCluster;

#[test]
fn an_idle_cluster_repeats_its_status_only_as_json() {
    let mut up = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    let mut child = up
        .args(["up", "--data", ":memory:", "--replicas", "1", "--listen", "127.0.0.1:0"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("dayfly starts");
    let mut lines = BufReader::new(child.stdout.take().expect("stdout is piped")).lines().map_while(Result::ok);
    let first = lines.find(|line| line.contains("1 awake"));
    let json = UpTestCluster::start(&["--replicas", "1"]);
    for _ in 0..3 {
        json.wait_for_line(|line| line["operations"] == 0);
    }
    child.kill().expect("it can be killed");
    child.wait().expect("it exits");
    let without_uptime = |line: String| line.split_once("s  ").expect("a status line").1.to_owned();
    let statuses: Vec<String> = first.into_iter().chain(lines).map(without_uptime).collect();
    assert!(!statuses.is_empty() && statuses.windows(2).all(|pair| pair[0] != pair[1]), "{statuses:?}");
}

#[test]
fn errors_are_json_with_the_json_flag() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    assert_eq!(crate::up::increment(&cluster).status, 200);
    for (command, exit_code, code, status, part) in [
        ("get gcounter visits --json", 4, "no_such_key", Some(404), "exists as pncounter"),
        ("view get top --json", 4, "no_such_view", Some(404), "does not exist"),
        ("save --json", 1, "no_storage", Some(409), "--data"),
        ("update gcounter n increment x --json", 2, "usage", None, "whole number"),
        ("get gcounter --json", 2, "usage", None, "<KEY>"),
        ("up --json --replicas 0", 2, "usage", None, "replicas"),
    ] {
        let (exited, stdout, stderr) = cluster.run(&Vec::from_iter(command.split(' ')));
        let error = serde_json::from_str::<Value>(&stderr).expect(&stderr)["error"].take();
        assert_eq!((exited, &*stdout, &error["code"], error["status"].as_u64()), (exit_code, "", &json!(code), status));
        assert!(error["message"].as_str().is_some_and(|message| message.contains(part)), "{error}");
    }
    assert!(cluster.run(&["get", "gset", "--", "--json"]).2.starts_with("dayfly: "), "here --json is a key");
}

#[test]
fn minimal_update_prints_no_value() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let url = format!("http://{}", cluster.address);
    let update = |args: &[&str]| binary::run(&url, &[&["update", "--minimal", "orset"], args].concat());
    assert_eq!(update(&["tags", "add", "red"]).ok(), "");
    assert_eq!(
        update(&["tags", "add", "blue", "--json"]).json(),
        json!({"key": "tags", "type": "orset", "updated": true})
    );
    assert_eq!(update(&["tags", "expire", "--expires-in", "600"]).ok(), "");
    assert_eq!(binary::run(&url, &["get", "orset", "tags"]).ok(), "blue\nred\n");
    update(&["missing", "expire", "--expires-in", "600"]).assert_exit(4, &["no TTL was set"]);
}
