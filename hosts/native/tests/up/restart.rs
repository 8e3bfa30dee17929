//! Tests how `dayfly up --data` loads checkpoints at startup and saves them at shutdown, including
//! on a disk that hangs.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::TIMEOUT;
use serde_json::json;

use super::cluster::UpTestCluster;
use super::http::{RawHttpConnection, RawHttpResponse};
use super::{VISITS, increment};

/// A temporary data directory, removed on drop.
struct RestartDataDirectory(tempfile::TempDir);

impl RestartDataDirectory {
    fn new(name: &str) -> Self {
        let directory = tempfile::TempDir::with_prefix(name).expect("a temporary directory");
        Self(directory)
    }

    fn path_str(&self) -> &str {
        self.0.path().to_str().expect("UTF-8")
    }
}

/// A `dayfly up --json` process with captured stderr. Unlike `UpTestCluster`, it does not wait for
/// the startup message, so tests can observe the loading phase.
struct UpProcessWithStderr {
    child: Child,
    stderr: Arc<Mutex<String>>,
}

impl UpProcessWithStderr {
    fn start(args: &[&str]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_dayfly"))
            .args(["up", "--json", "--listen", "127.0.0.1:0"])
            .args(args)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program runs");
        let stderr = Arc::new(Mutex::new(String::new()));
        let errors = BufReader::new(child.stderr.take().expect("it is piped"));
        let buffer = Arc::clone(&stderr);
        thread::spawn(move || {
            for line in errors.lines().map_while(Result::ok) {
                *buffer.lock().expect("the lock is not poisoned") += &(line + "\n");
            }
        });
        Self { child, stderr }
    }

    fn stderr(&self) -> String {
        self.stderr.lock().expect("the lock is not poisoned").clone()
    }

    /// Waits for a line on stderr that contains `what`, and returns it.
    fn wait_for_stderr(&self, what: &str) -> String {
        let began = Instant::now();
        loop {
            if let Some(line) = self.stderr().lines().find(|line| line.contains(what)) {
                return line.to_owned();
            }
            assert!(began.elapsed() < TIMEOUT, "it does not say {what:?}: {}", self.stderr());
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits for the startup message on stdout, and returns the address that the process listens
    /// on.
    fn address(&mut self) -> std::net::SocketAddr {
        let mut line = String::new();
        let mut out = BufReader::new(self.child.stdout.take().expect("it was not taken before"));
        out.read_line(&mut line).expect("it says that it listens");
        thread::spawn(move || out.read_to_end(&mut Vec::new()));
        let hello: serde_json::Value = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line}: {error}"));
        address(hello["listening"].as_str().expect("a URL"))
    }

    fn signal(&self, signal: &str) {
        let sent = Command::new("kill").args([&format!("-{signal}"), &self.child.id().to_string()]).status();
        assert!(sent.expect("kill runs").success());
    }

    fn wait_for_exit(&mut self) -> ExitStatus {
        let began = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().expect("the test owns it") {
                return status;
            }
            assert!(began.elapsed() < TIMEOUT, "it does not end: {}", self.stderr());
            thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for UpProcessWithStderr {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn address(url: &str) -> std::net::SocketAddr {
    url.trim_start_matches("http://").parse().expect("an address")
}

fn send_request(address: std::net::SocketAddr, method: &str, path: &str, body: &str) -> RawHttpResponse {
    let mut connection = RawHttpConnection::open(address);
    let length = body.len();
    let head =
        format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n");
    connection.write((head + body).as_bytes());
    connection.read_response()
}

#[test]
fn stored_keys_are_readable_right_after_restart() {
    const KEYS: usize = 20_000;
    const BATCH: usize = 1_000;
    let directory = RestartDataDirectory::new("denied");
    let arguments = ["--replicas", "3", "--data", directory.path_str()];
    let cluster = UpTestCluster::start(&arguments);
    for first in (0..KEYS).step_by(BATCH) {
        let set = |n| json!({ "type": "lwwregister", "key": format!("key-{n}"), "set": format!("value {n}") });
        let batch: Vec<_> = (first..first + BATCH).map(set).collect();
        let response = cluster.send("POST", "/v1/batch", &json!(batch));
        assert_eq!(response.status, 200, "{response:?}");
    }
    cluster.stop("INT");

    let cluster = UpTestCluster::start(&arguments);
    // Use concurrent clients, so that the requests are spread over several replicas.
    thread::scope(|scope| {
        for client in 0..4 {
            let cluster = &cluster;
            scope.spawn(move || {
                for n in (client..KEYS).step_by(79) {
                    let response = cluster.get(&format!("/v1/data/lwwregister/key-{n}"));
                    assert_eq!(
                        (response.status, response.header("dayfly-complete")),
                        (200, None),
                        "key-{n}: {response:?}"
                    );
                }
            });
        }
    });
    cluster.stop("INT");
}

#[test]
fn clients_and_log_report_checkpoint_loading() {
    let directory = RestartDataDirectory::new("loading");
    let earlier = UpTestCluster::start(&["--replicas", "1", "--data", directory.path_str()]);
    assert_eq!(earlier.send("POST", "/v1/data/gset/old", &serde_json::json!({"add": [1]})).status, 200);
    earlier.stop("INT");
    let part = wait_for_journal(directory.0.path());
    let contents = fs::read(&part).expect("it is there");
    fs::remove_file(&part).expect("it is there");
    make_pipe(&part);
    let mut cluster = UpProcessWithStderr::start(&["--replicas", "2", "--data", directory.path_str()]);
    let line = cluster.wait_for_stderr("still being loaded");
    let url = line.split_whitespace().find(|word| word.starts_with("http://")).expect("it names its URL");
    let listening = address(url);
    assert_eq!(send_request(listening, "GET", "/healthz", "").status, 200);
    for path in ["/readyz", "/v1/status", VISITS] {
        let response = send_request(listening, "GET", path, "");
        assert!(response.status == 503 && response.text().contains("still being loaded"), "{path}: {response:?}");
        assert_eq!(response.header("retry-after"), Some("1"));
    }
    // An event stream must get 200 while loading, because a browser's `EventSource` never
    // reconnects after a 503.
    let mut page = RawHttpConnection::open(listening);
    page.write(format!("GET {VISITS} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n").as_bytes());
    let mut lines = BufReader::new(page.stream).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("HTTP/1.1 200 OK"));
    // The blocked read gets the contents through the FIFO, and later reads find an ordinary file.
    let mut writer = File::options().write(true).open(&part).expect("the FIFO has a reader");
    fs::remove_file(&part).expect("it is there");
    fs::write(&part, &contents).expect("it can be written");
    std::io::Write::write_all(&mut writer, &contents).expect("the FIFO has a reader");
    drop(writer);
    let address = cluster.address();
    assert_eq!(address, listening);
    assert_eq!(send_request(address, "POST", VISITS, r#"{"increment":1}"#).status, 200);
    assert!(
        lines.any(|line| line.starts_with("data: ") && line.contains("\"value\":1")),
        "the stream delivers the value after loading"
    );
    assert_eq!(send_request(address, "GET", "/readyz", "").status, 200);
    cluster.signal("INT");
    assert_eq!(cluster.wait_for_exit().code(), Some(0), "{}", cluster.stderr());
}

/// Creates a FIFO at `path` to simulate a disk that hangs. Opening it blocks until its other end is
/// opened.
fn make_pipe(path: &Path) {
    assert!(Command::new("mkfifo").arg(path).status().expect("mkfifo runs").success());
}

/// Waits until `directory` has a journal, and returns its path.
fn wait_for_journal(directory: &Path) -> PathBuf {
    let began = Instant::now();
    loop {
        let mut paths = fs::read_dir(directory).expect("it is there").filter_map(Result::ok).map(|entry| entry.path());
        if let Some(journal) = paths.find(|path| !path.ends_with("lock") && path.extension().is_none()) {
            return journal;
        }
        assert!(began.elapsed() < TIMEOUT, "nothing is stored in {}", directory.display());
        thread::sleep(Duration::from_millis(20));
    }
}

/// Simulates a disk that hangs while a replica saves a write, and whose flush then fails. The
/// journal is moved aside and replaced by a FIFO, which blocks when opened.
struct HangingDisk {
    place: PathBuf,
    aside: PathBuf,
}

impl HangingDisk {
    fn new(directory: &RestartDataDirectory) -> (UpProcessWithStderr, Self) {
        let arguments = ["--replicas", "1", "--data", directory.path_str(), "--confirm=broker", "--save-seconds=0.2"];
        let mut cluster = UpProcessWithStderr::start(&arguments);
        let address = cluster.address();
        let add = |amount: u32| {
            assert_eq!(send_request(address, "POST", VISITS, &format!(r#"{{"increment":{amount}}}"#)).status, 200);
        };
        add(1);
        let hanging = Self { place: wait_for_journal(directory.0.path()), aside: directory.0.path().join("aside") };
        fs::rename(&hanging.place, &hanging.aside).expect("it is there");
        make_pipe(&hanging.place);
        add(10);
        (cluster, hanging)
    }

    /// Restores the journal and unblocks the pending save.
    fn restore(self) {
        let pipe = self.place.with_extension("pipe");
        fs::rename(&self.place, &pipe).expect("it is there");
        fs::rename(&self.aside, &self.place).expect("it is there");
        fs::read(&pipe).expect("the FIFO has a writer");
        fs::remove_file(&pipe).expect("it is there");
    }
}

#[test]
fn shutdown_waits_for_slow_save() {
    let directory = RestartDataDirectory::new("slow");
    let (mut cluster, hanging) = HangingDisk::new(&directory);
    cluster.signal("INT");
    cluster.wait_for_stderr("to save state");
    thread::sleep(Duration::from_secs(3));
    assert!(cluster.child.try_wait().expect("the test owns it").is_none(), "it ended: {}", cluster.stderr());
    hanging.restore();
    assert_eq!(cluster.wait_for_exit().code(), Some(0), "{}", cluster.stderr());
    let cluster = UpTestCluster::start(&["--replicas", "1", "--data", directory.path_str()]);
    assert_eq!(cluster.get(VISITS).json()["value"], 11);
}

#[test]
fn second_signal_reports_unsaved_state() {
    let directory = RestartDataDirectory::new("given-up");
    let (mut cluster, _) = HangingDisk::new(&directory);
    cluster.signal("INT");
    cluster.wait_for_stderr("to save state");
    cluster.signal("INT");
    assert_eq!(cluster.wait_for_exit().code(), Some(130));
    let stderr = cluster.wait_for_stderr("shutdown interrupted");
    assert!(stderr.contains("not saved"), "{stderr}");
}

#[test]
fn failed_save_sets_exit_code() {
    let directory = RestartDataDirectory::new("gone");
    let mut cluster =
        UpProcessWithStderr::start(&["--data", directory.path_str(), "--confirm=broker", "--save-seconds=0"]);
    let address = cluster.address();
    assert_eq!(send_request(address, "POST", VISITS, r#"{"increment":1}"#).status, 200);
    fs::remove_dir_all(directory.0.path()).expect("it is there");
    cluster.signal("INT");
    assert_eq!(cluster.wait_for_exit().code(), Some(1), "{}", cluster.stderr());
    let stderr = cluster.wait_for_stderr("some replicas did not shut down cleanly");
    assert!(stderr.contains(&format!("{} cannot be written", directory.path_str())), "{stderr}");
}

#[test]
fn restart_with_fewer_replicas_loads_the_writes_of_all() {
    let directory = RestartDataDirectory::new("data");
    for run in 0..3 {
        let replicas = (4 - run).to_string();
        let cluster =
            UpTestCluster::start(&["--replicas", &replicas, "--data", directory.path_str(), "--save-seconds", "0.2"]);
        let response = cluster.get(VISITS);
        assert!(if run == 0 { response.status == 404 } else { response.json()["value"] == run }, "{response:?}");
        assert_eq!(increment(&cluster).status, 200);
        for number in 1..=4 - run {
            let path = format!("/replicas/local-{number}{VISITS}");
            cluster.wait_for_response(&path, |response| response.json()["value"] == run + 1);
        }
        cluster.stop("INT");
    }
}
