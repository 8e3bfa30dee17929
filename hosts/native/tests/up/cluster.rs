//! Runs `dayfly up` as a child process, sends it HTTP requests and collects its JSON status lines.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::TIMEOUT;
use serde_json::Value;

use super::http::{RawHttpConnection, RawHttpResponse};

/// A running `dayfly up --json` process, which is killed on drop.
pub struct UpTestCluster {
    child: Child,
    pub address: SocketAddr,
    /// The JSON startup message, which is the first line on stdout.
    pub hello: Value,
    lines: Arc<Mutex<Vec<Value>>>,
    reader: Option<thread::JoinHandle<()>>,
}

impl UpTestCluster {
    /// Starts `dayfly up` with `args` on a free port, and waits until it is listening. The data is
    /// in memory unless `args` has `--data`.
    pub fn start(args: &[&str]) -> Self {
        Self::start_as(in_memory(), args)
    }

    /// Starts a cluster like [`UpTestCluster::start`], but from a prepared command, such as one
    /// with another user or stderr.
    pub fn start_as(mut program: Command, args: &[&str]) -> Self {
        let mut child = program
            .args(["up", "--json", "--listen", "127.0.0.1:0"])
            .args(args)
            .stdout(Stdio::piped())
            .spawn()
            .expect("the program runs");
        let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut first = String::new();
        out.read_line(&mut first).expect("it says that it listens");
        let hello: Value = serde_json::from_str(&first).unwrap_or_else(|error| panic!("{first}: {error}"));
        let url = hello["listening"].as_str().expect("a URL");
        let address = url.trim_start_matches("http://").parse().expect("an address");
        let lines = Arc::new(Mutex::new(Vec::new()));
        let reader = thread::spawn({
            let lines = Arc::clone(&lines);
            move || {
                for line in out.lines() {
                    let line = line.expect("it is text");
                    let line = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line}: {error}"));
                    lines.lock().expect("the lock is not poisoned").push(line);
                }
            }
        });
        Self { child, address, hello, lines, reader: Some(reader) }
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Runs a client command against the cluster, and returns its exit code, stdout and stderr.
    pub fn run(&self, args: &[&str]) -> (i32, String, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
        let output = command
            .args(args)
            .env("DAYFLY_URL", format!("http://{}", self.address))
            .output()
            .expect("the program runs");
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        (output.status.code().expect("it was not killed"), text(output.stdout), text(output.stderr))
    }

    pub fn connect(&self) -> RawHttpConnection {
        RawHttpConnection::open(self.address)
    }

    pub fn get(&self, path: &str) -> RawHttpResponse {
        RawHttpConnection::request(self.address, "GET", path, None)
    }

    pub fn send(&self, method: &str, path: &str, body: &Value) -> RawHttpResponse {
        RawHttpConnection::request(self.address, method, path, Some(body))
    }

    /// Returns the names of all members that are not `gone`, according to whichever replica handles
    /// the request.
    pub fn members(&self) -> Vec<String> {
        let response = self.get("/v1/members?limit=10000");
        let members = response.json();
        let members = members["members"].as_array().unwrap_or_else(|| panic!("{response:?}"));
        let present = members.iter().filter(|member| member["state"] != "gone");
        present.map(|member| member["name"].as_str().expect("a name").to_owned()).collect()
    }

    /// Polls `GET path` until the response satisfies `wanted`, and panics after `TIMEOUT`.
    pub fn wait_for_response(&self, path: &str, wanted: impl Fn(&RawHttpResponse) -> bool) {
        let began = Instant::now();
        loop {
            let response = self.get(path);
            if wanted(&response) {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "{path}: {response:?}");
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Returns the latest status line, or `Value::Null` if none has been printed yet.
    pub fn last_line(&self) -> Value {
        self.lines.lock().expect("the lock is not poisoned").last().cloned().unwrap_or_default()
    }

    /// Waits for a status line that is printed after this call and satisfies `wanted`.
    pub fn wait_for_line(&self, wanted: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        let seen = self.lines.lock().expect("the lock is not poisoned").len();
        loop {
            let lines = self.lines.lock().expect("the lock is not poisoned").clone();
            if let Some(line) = lines[seen..].iter().find(|line| wanted(line)) {
                return line.clone();
            }
            assert!(began.elapsed() < TIMEOUT, "{:?}", lines.last());
            thread::sleep(Duration::from_millis(50));
        }
    }

    /// Sends `signal`, asserts that the process exits with code 0, and returns its last status
    /// line.
    pub fn stop(mut self, signal: &str) -> Value {
        let sent = Command::new("kill").args([&format!("-{signal}"), &self.child.id().to_string()]).status();
        assert!(sent.expect("kill runs").success());
        let status = self.child.wait().expect("it ends");
        assert_eq!(status.code(), Some(0), "{status}");
        self.reader.take().expect("it was not taken before").join().expect("it reads to the end");
        self.last_line()
    }
}

impl Drop for UpTestCluster {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns a `dayfly` command that creates no data directory unless a flag names one.
pub fn in_memory() -> Command {
    let mut program = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    program.env("DAYFLY_DATA", ":memory:");
    program
}
