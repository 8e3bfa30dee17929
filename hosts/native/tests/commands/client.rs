//! Tests the client commands `get`, `update`, `delete`, `keys`, `members` and `status` against a
//! mock cluster.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use serde_json::json;

use crate::commands::binary::{program, run};
use crate::commands::cluster::{MockCluster, MockFault};

#[test]
fn update_get_and_delete_round_trip() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    assert_eq!(run(&url, &["update", "pncounter", "stock", "increment", "5"]).ok(), "5\n");
    assert_eq!(run(&url, &["update", "pncounter", "stock", "decrement"]).ok(), "4\n");
    assert_eq!(run(&url, &["get", "pncounter", "stock"]).ok(), "4\n");
    assert_eq!(run(&url, &["update", "orset", "tags", "add", "red", "7", "two words"]).ok(), "red\ntwo words\n7\n");
    assert_eq!(run(&url, &["update", "orset", "tags", "remove", "red"]).ok(), "two words\n7\n");
    assert_eq!(run(&url, &["update", "--text", "orset", "codes", "add", "007"]).ok(), "007\n");
    assert_eq!(run(&url, &["update", "lwwregister", "n", "set", "-5"]).ok(), "-5\n");
    assert_eq!(run(&url, &["update", "ewflag", "open", "enable"]).ok(), "true\n");
    assert_eq!(run(&url, &["update", "gset", "s", r#"{"add":["x"]}"#]).ok(), "x\n");
    assert_eq!(cluster.value("orset", "tags"), Some(json!(["two words", 7])));
    assert_eq!(cluster.value("orset", "codes"), Some(json!(["007"])));
    assert_eq!(run(&url, &["delete", "pncounter", "stock"]).ok(), "");
    assert_eq!(cluster.value("pncounter", "stock"), None);
}

#[test]
fn json_flag_prints_responses_as_json() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    let updated = run(&url, &["update", "gcounter", "n", "increment", "3", "--json", "--show-context"]);
    assert_eq!(updated.json(), json!({"key": "n", "type": "gcounter", "value": 3, "context": "w1"}));
    assert_eq!(
        run(&url, &["get", "gcounter", "n", "--json"]).json(),
        json!({"key": "n", "type": "gcounter", "value": 3})
    );
    let deleted = run(&url, &["delete", "gcounter", "n", "--json", "--show-context", "--context", "T"]);
    assert_eq!(deleted.json(), json!({"key": "n", "type": "gcounter", "deleted": true, "context": "T.w2"}));
}

#[test]
fn special_characters_in_keys_are_preserved() {
    let cluster = MockCluster::start();
    for key in ["a/b", "é?&=#%", "..", "with space", "-"] {
        assert_eq!(run(&cluster.url(), &["update", "gcounter", "--", key, "increment"]).ok(), "1\n", "{key}");
        assert_eq!(cluster.value("gcounter", key), Some(json!(1)), "{key}");
    }
}

#[test]
fn session_tokens_and_replica_are_sent() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    let args =
        ["update", "gcounter", "n", "increment", "--context", "A", "--after", "B", "--show-context", "--replica", "r1"];
    assert_eq!(run(&url, &args).ok(), "1\ndayfly-context: A.w1\n");
    assert_eq!(run(&url, &["get", "gcounter", "n", "--after", "C"]).ok(), "1\n");
    let read = &cluster.reads()[0];
    let state = cluster.state();
    assert_eq!(state.requests[0].line, "POST /replicas/r1/v1/data/gcounter/n");
    assert_eq!(
        (state.requests[0].header("dayfly-context"), state.requests[0].header("dayfly-after")),
        (Some("A"), Some("B"))
    );
    assert_eq!(state.requests[0].header("content-type"), Some("application/json"));
    assert_eq!((read.header("dayfly-context"), read.header("dayfly-after")), (None, Some("C")));
}

#[test]
fn server_error_is_printed_with_its_code() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    run(&url, &["get", "gcounter", "none"]).assert_exit(4, &["there is no none", "no_such_key"]);
    run(&url, &["update", "gcounter", "n", "decrement"])
        .assert_exit(1, &["a gcounter has no decrement", "wrong_operation"]);
    run(&url, &["update", "counter", "n", "increment"]).assert_exit(1, &["there is no type counter", "unknown_type"]);
    run(&url, &["status", "--replica", "r9"]).assert_exit(1, &["no_such_path"]);
}

#[test]
fn usage_error_sends_no_request() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    run(&url, &["update", "gcounter", "n", "increment", "-1"]).assert_exit(2, &["0 to 18446744073709551615"]);
    run(&url, &["update", "gcounter", "n", "incremnt"]).assert_exit(2, &["unknown operation `incremnt`"]);
    run(&url, &["update", "gcounter", "n"]).assert_exit(2, &["OPERATION"]);
    run(&url, &["get", "gcounter", ""]).assert_exit(2, &["1 to 1,024 bytes"]);
    run(&url, &["get", "gcounter", "n", "--timeout", "0"]).assert_exit(2, &["0.1 to 3600"]);
    run(&url, &["get", "gcounter", "n", "--after", "a\nb"]).assert_exit(2, &["expected a session token"]);
    run(&url, &["view", "define", "v", "{"]).assert_exit(2, &["not a JSON object: EOF"]);
    run(&url, &["trigger", "define", "t", "[]"]).assert_exit(2, &["not a JSON object"]);
    run(&url, &["trigger", "get", ""]).assert_exit(2, &["1 to 1,024 bytes"]);
    run("ftp://127.0.0.1:1", &["status"]).assert_exit(2, &["http:// or https://"]);
    run("127.0.0.1:8080", &["status"]).assert_exit(2, &["begins with http://"]);
    run("http://", &["status"]).assert_exit(2, &["--url http://"]);
    assert_eq!(cluster.state().requests.len(), 0);
}

#[test]
fn connection_error_suggests_a_fix() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    drop(listener);
    for args in [&["status"][..], &["get", "gcounter", "n"], &["update", "gcounter", "n", "increment"], &["load", "-"]]
    {
        run(&url, args).assert_exit(3, &["cannot connect to http://127.0.0.1:", "dayfly up", "--url"]);
    }
    run("http://no-such-host.invalid", &["status"]).assert_exit(3, &["cannot connect to", "lookup"]);
}

#[test]
fn unresponsive_cluster_times_out() {
    // This listener lets clients connect but never responds.
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    let begun = Instant::now();
    run(&url, &["get", "gcounter", "n", "--timeout", "0.5"]).assert_exit(3, &["no response", "timed out after 0.5 s"]);
    run(&url, &["update", "gcounter", "n", "increment", "--timeout", "0.5"])
        .assert_exit(5, &["may or may not have been applied"]);
    assert!(begun.elapsed() < Duration::from_secs(10));
}

#[test]
fn in_doubt_write_is_not_retried() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    let update = ["update", "gcounter", "n", "increment"];
    cluster.fail([MockFault::BreakAfter, MockFault::Unconfirmed, MockFault::Lost]);
    run(&url, &update).assert_exit(5, &["may or may not have been applied", "the connection was lost"]);
    run(&url, &update).assert_exit(5, &["do not repeat", "unconfirmed"]);
    run(&url, &update).assert_exit(5, &["may or may not have been applied", "the replica ended"]);
    assert_eq!(cluster.state().requests.len(), 3);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(3)));
}

#[test]
fn busy_response_is_retried_until_timeout() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    cluster.fail([MockFault::NotYet, MockFault::Busy]);
    assert_eq!(run(&url, &["update", "gcounter", "n", "increment"]).ok(), "1\n");
    assert_eq!(cluster.state().requests.iter().filter(|request| request.line.starts_with("POST")).count(), 3);
    cluster.fail([MockFault::Busy; 100]);
    run(&url, &["update", "gcounter", "n", "increment", "--timeout", "1"]).assert_exit(1, &["busy"]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(1)));
}

#[test]
fn decrement_retries_no_rights_but_not_insufficient() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::NoRights, MockFault::Insufficient]);
    run(&cluster.url(), &["update", "bcounter", "n", "decrement"]).assert_exit(1, &["insufficient"]);
    assert_eq!(cluster.state().requests.len(), 2);
}

#[test]
fn keys_are_paginated() {
    let cluster = MockCluster::start();
    let url = cluster.url();
    for number in 0..2345 {
        cluster.state().data.insert(("gcounter".to_owned(), format!("k{number:04}")), json!(1));
    }
    cluster.state().data.insert(("orset".to_owned(), "other\nline".to_owned()), json!([1]));
    let all = run(&url, &["keys", "--all"]).ok();
    assert_eq!(all.lines().count(), 1 + 2346);
    assert!(all.starts_with("TYPE         KEY\ngcounter     k0000\n"), "{}", &all[..200]);
    assert!(all.ends_with("\norset        \"other\\nline\"\n"), "a key cannot pass for two lines");
    let some = run(&url, &["keys", "--prefix", "k", "--limit", "1500"]);
    some.assert_exit(0, &["--from k1499/gcounter"]);
    assert_eq!(some.stdout.lines().count(), 1501);
    let rest = run(&url, &["keys", "--prefix", "k", "--from", "k1499/gcounter", "--all", "--json"]);
    assert_eq!(rest.json()["keys"].as_array().map(Vec::len), Some(845));
    let two = run(&url, &["keys", "--limit", "2", "--json"]).json();
    let expected = [("k0000", "gcounter"), ("k0001", "gcounter")].map(|(key, name)| json!({"key": key, "type": name}));
    assert_eq!(two, json!({"keys": expected, "next": "k0001/gcounter"}));
    assert_eq!(run(&url, &["keys", "--prefix", "none", "--json"]).json(), json!({"keys": []}));
    assert_eq!(run(&url, &["keys", "--prefix", "none"]).ok(), "");
}

#[test]
fn closed_stdout_is_not_an_error() {
    let cluster = MockCluster::start();
    for number in 0..20_000 {
        cluster.state().data.insert(("gcounter".to_owned(), format!("{number:05}")), json!(1));
    }
    let mut child = program(&cluster.url(), &["keys", "--all"]).spawn().expect("the program can be started");
    drop(child.stdout.take());
    let output = crate::commands::binary::wait_for_exit(child);
    assert_eq!((output.code, output.stderr.as_str()), (0, ""));
}

#[test]
fn members_are_a_table_or_json() {
    let cluster = MockCluster::start();
    let table = run(&cluster.url(), &["members"]).ok();
    let lines: Vec<Vec<&str>> = table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(lines[0], ["NAME", "STATE", "HOST", "REGION", "ZONE", "AWAKE", "UNTIL"]);
    assert_eq!(lines[1][..6], ["r1", "awake", "native", "eu", "a", "in"]);
    assert_eq!(lines[2][..5], ["r2", "gone", "native", "eu", "a"]);
    assert_eq!(lines[2][6..], ["days", "ago"]);
    let members = run(&cluster.url(), &["members", "--json"]).json();
    let names: Vec<_> = members["members"].as_array().expect("a list").iter().map(|row| &row["name"]).collect();
    assert_eq!(names, ["r1", "r2"]);
}

#[test]
fn the_status_is_a_table_or_json() {
    let cluster = MockCluster::start();
    let table = run(&cluster.url(), &["status"]).ok();
    assert!(table.starts_with("Healthy: replica r1 of cluster test"), "{table}");
    assert!(table.contains("repair.sessions  0\n") && table.contains("root             00ff\n"), "{table}");
    assert_eq!(run(&cluster.url(), &["status", "--json"]).json()["root"], "00ff");
}

#[test]
fn bootstrapping_replica_causes_warning() {
    let cluster = MockCluster::start();
    cluster.state().incomplete = true;
    let url = cluster.url();
    run(&url, &["status"]).assert_exit(0, &["r1 is still bootstrapping"]);
    run(&url, &["get", "gcounter", "n"]).assert_exit(4, &["r1 is still bootstrapping", "no_such_key"]);
}

#[test]
fn non_dayfly_server_is_reported() {
    let cluster = MockCluster::start();
    // A wrong base path reaches the mock server, but none of its routes.
    run(&format!("{}/other", cluster.url()), &["status"]).assert_exit(1, &["no_such_path"]);
    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let url = format!("http://{}", listener.local_addr().expect("it is bound"));
    std::thread::spawn(move || {
        use std::io::{Read, Write};
        for head in ["HTTP/1.1 302 Found\r\nlocation: /x\r\n", "HTTP/1.1 200 OK\r\n", "nonsense\r\n"] {
            let (mut stream, _) = listener.accept().expect("a client comes");
            let _ = stream.read(&mut [0; 4096]).expect("a request");
            write!(stream, "{head}content-length: 2\r\nconnection: close\r\n\r\nhi").expect("the client reads");
        }
    });
    run(&url, &["status"]).assert_exit(1, &["not a valid Dayfly response", "302"]);
    run(&url, &["status"]).assert_exit(1, &["not a valid Dayfly response", "200"]);
    run(&url, &["status"]).assert_exit(3, &["no response from"]);
}

#[test]
fn help_lists_exit_codes_and_examples() {
    for command in ["--help", "load", "update", "get", "keys", "view", "trigger"] {
        let help = run("http://127.0.0.1:1", &[command, "--help"]).ok();
        assert!(help.contains("Examples:") && help.contains("Exit codes:"), "{help}");
    }
}

#[test]
fn fresh_read_fails_at_a_server_that_ignores_it() {
    let cluster = MockCluster::start();
    run(&cluster.url(), &["update", "gcounter", "n", "increment"]).ok();
    run(&cluster.url(), &["get", "gcounter", "n", "--fresh"]).assert_exit(1, &["too old for --fresh"]);
    run(&cluster.url(), &["keys", "--fresh"]).assert_exit(1, &["too old for --fresh"]);
}

#[test]
fn ttl_is_an_alias() {
    let arguments = ["update", "gcounter", "n", "increment", "--expires-in", "soon"];
    run("http://127.0.0.1:1", &arguments).assert_exit(2, &["--expires-in", "a number of seconds"]);
}

#[test]
fn interrupted_export_leaves_no_file() {
    let (directory, listener) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let url = format!("http://{}", listener.local_addr().unwrap());
    for name in ["TERM", "KILL"] {
        let mut export = program(&url, &["export", "--output", "backup"]).current_dir(&directory).spawn().unwrap();
        let _request = listener.accept().unwrap();
        crate::commands::binary::signal(export.id(), name);
        assert!(!export.wait().unwrap().success());
        assert_eq!(directory.path().read_dir().unwrap().count(), 0, "{name}");
    }
}
