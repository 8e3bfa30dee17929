//! Tests where `dayfly up` keeps its data, in a working directory of its own.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::json;

use super::VISITS;
use super::cluster::UpTestCluster;

fn program_in(directory: &Path) -> Command {
    let mut program = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    program.current_dir(directory);
    program
}

#[test]
fn acknowledged_write_survives_a_kill_without_any_setting() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for count in 1..=3 {
        // Dropping the cluster kills it.
        let cluster = UpTestCluster::start_as(program_in(directory.path()), &[]);
        assert_eq!(cluster.send("POST", VISITS, &json!({"increment": 1})).json()["value"], count);
        assert_eq!(cluster.hello["storage"], "./dayfly-data");
    }
}

#[test]
fn startup_message_names_the_storage() {
    for (args, storage) in [
        (&[][..], "./dayfly-data"),
        (&["--broker-log"], "./dayfly-data"),
        (&["--data", "state"], "state"),
        (&["--data", ":memory:"], "memory only"),
        (&["--ephemeral"], "memory only"),
    ] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut up = program_in(directory.path());
        up.args(["up", "--listen", "127.0.0.1:0"]).args(args).stdout(Stdio::piped());
        let mut child = up.spawn().expect("dayfly starts");
        let line = BufReader::new(child.stdout.take().expect("stdout is piped")).lines().nth(1);
        child.kill().expect("it can be killed");
        child.wait().expect("it exits");
        assert_eq!(line.expect("it prints two lines").expect("text"), format!("dayfly: data is kept in {storage}"));
        let created = directory.path().read_dir().expect("the directory exists").count();
        assert_eq!(created, usize::from(storage != "memory only"), "{args:?}");
    }
}

#[test]
fn server_for_other_machines_does_not_start_without_access_control() {
    let node = ["node", "--broker", "amqp://127.0.0.1:1/"];
    for command in [&["up", "--data", ":memory:"][..], &node] {
        // The check precedes the bind, so nothing listens on this documentation address.
        for public in [&["--listen", "192.0.2.1:0"][..], &["--listen", "127.0.0.1:0", "--allow-host", "db.example"]] {
            let output = Command::new(env!("CARGO_BIN_EXE_dayfly")).args(command).args(public).output();
            let output = output.expect("dayfly starts");
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.code() == Some(2) && error.contains("dayfly token key"), "{public:?}: {error}");
        }
    }
}
