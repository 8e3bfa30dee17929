//! Tests the exit codes and messages of `doctor`, `purge`, `node` and `up` when the broker is
//! unreachable or there is no terminal to prompt on.

use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// A broker URL that refuses connections, since nothing listens on the reserved port 1.
const UNREACHABLE_BROKER: &str = "amqp://me:secret@127.0.0.1:1/";

fn run(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    command.args(args).env_remove("DAYFLY_BROKER").stdin(Stdio::null());
    command.output().expect("the program can be started")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

#[test]
fn doctor_reports_unreachable_broker_with_advice() {
    let output = run(&["doctor", "--broker", UNREACHABLE_BROKER]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let stdout = text(&output.stdout);
    assert!(stdout.starts_with("fail") && stdout.contains("127.0.0.1:1") && stdout.contains("→"), "{stdout}");
    let output = run(&["doctor", "--broker", UNREACHABLE_BROKER, "--json"]);
    let stdout: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((output.status.code(), &stdout["healthy"]), (Some(1), &Value::Bool(false)));
    assert_eq!(stdout["checks"][0]["verdict"], "fail");
    assert!(stdout["checks"][0]["advice"].is_string(), "{stdout}");
}

#[test]
fn purge_without_terminal_requires_yes() {
    let output = run(&["purge", "--broker", UNREACHABLE_BROKER, "--cluster", "c"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(text(&output.stderr).contains("--yes"), "{output:?}");
    let output = run(&["purge", "--broker", UNREACHABLE_BROKER, "--cluster", "c", "--yes"]);
    assert_eq!(output.status.code(), Some(3), "the broker is unreachable: {output:?}");
}

#[test]
fn node_exits_if_broker_is_unreachable() {
    let output = run(&["node", "--broker", UNREACHABLE_BROKER, "--listen", "127.0.0.1:0"]);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let stderr = text(&output.stderr);
    assert!(stderr.contains("127.0.0.1:1") && stderr.contains("dayfly doctor"), "{stderr}");
    let output = run(&["node", "--listen", "127.0.0.1:0"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let output = run(&["up", "--broker", UNREACHABLE_BROKER, "--listen", "127.0.0.1:0"]);
    assert!(!output.status.success() && text(&output.stderr).contains("127.0.0.1:1"), "{output:?}");
}
