//! Tests that `load --mark` applies each operation exactly once on a real cluster whose replicas
//! are killed at random.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Child;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::commands::binary::{TemporaryFile, program, run, signal, wait_for_exit};

/// Number of operations in the generated input file.
const OPERATIONS: u64 = 20_000;

/// A `dayfly up` process and its URL. The process is killed on drop.
struct EphemeralUpProcess(Child, String);

impl EphemeralUpProcess {
    fn start(args: &[&str]) -> Self {
        let args = [&["up", "--data", ":memory:", "--json", "--listen", "127.0.0.1:0"], args].concat();
        let mut child = program("", &args).stderr(std::process::Stdio::null()).spawn().expect("it can be started");
        let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut first = String::new();
        out.read_line(&mut first).expect("it says that it listens");
        let url = serde_json::from_str::<Value>(&first).expect("JSON")["listening"].as_str().expect("a URL").to_owned();
        // Discard further output, so that the process never blocks on a full pipe.
        std::thread::spawn(move || out.lines().map_while(Result::ok).for_each(drop));
        Self(child, url)
    }

    /// Returns the value of a key, or `Value::Null` if it does not exist. Retries until a fully
    /// bootstrapped replica responds.
    fn value(&self, type_name: &str, key: &str) -> Value {
        let begun = Instant::now();
        loop {
            let output = run(&self.1, &["get", type_name, key, "--json"]);
            if output.code == 0 && output.stderr.is_empty() {
                return output.json()["value"].clone();
            }
            if output.code == 4 && !output.stderr.contains("still bootstrapping") {
                return Value::Null;
            }
            assert!(begun.elapsed() < Duration::from_secs(60), "{output:?}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

impl Drop for EphemeralUpProcess {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn load_is_exactly_once_despite_replica_and_loader_kills() {
    let mut lines = String::new();
    let mut expected: BTreeMap<(&str, String), i64> = BTreeMap::new();
    for number in 0..OPERATIONS {
        let key = format!("k{}", number * 7919 % 11);
        let by = i64::try_from(number % 9).expect("it is small");
        let (type_name, verb, sign) = match number % 3 {
            0 => ("gcounter", "increment", 1),
            1 => ("pncounter", "increment", 1),
            _ => ("pncounter", "decrement", -1),
        };
        lines.push_str(&format!("{{\"type\":\"{type_name}\",\"key\":\"{key}\",\"{verb}\":{by}}}\n"));
        *expected.entry((type_name, key)).or_insert(0) += sign * by;
    }
    let file = TemporaryFile::with("ephemeral", &lines);
    let up = EphemeralUpProcess::start(&["--replicas", "8", "--ephemeral", "--mean-life", "2"]);
    let initial_members: Value = run(&up.1, &["members", "--json"]).json();
    let initial_members = initial_members["members"].as_array().expect("a list");
    // A replica may have been replaced already.
    assert!(initial_members.len() >= 8, "{initial_members:?}");
    // Use small batches, so that replicas are often killed while a batch is in flight.
    let args = ["load", file.path(), "--batch", "20", "--mark", "loaded", "--settle", "2", "--json"];
    let child = program(&up.1, &args).spawn().expect("the program can be started");
    let begun = Instant::now();
    while up.value("maxregister", "loaded").as_u64().unwrap_or(0) < OPERATIONS / 4 {
        assert!(begun.elapsed() < Duration::from_secs(120), "the load makes no progress");
    }
    signal(child.id(), "KILL");
    drop(child.wait_with_output().expect("it can be waited for"));
    let output = wait_for_exit(program(&up.1, &args).spawn().expect("the program can be started"));
    output.assert_exit(0, &["mark loaded: lines up to ", "are done, resuming after them"]);
    assert_eq!(output.json()["next_line"], json!(OPERATIONS + 1));
    for ((type_name, key), value) in expected {
        assert_eq!(up.value(type_name, &key), json!(value), "{type_name} {key}: {output:?}");
    }
    assert_eq!(up.value("maxregister", "loaded"), json!(OPERATIONS));
}
