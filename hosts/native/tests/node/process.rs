//! Helpers that run `dayfly` as a child process against the shared test broker.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::throttle::OutageProxy;
use serde_json::Value;

use super::http::{RawHttpConnection, RawHttpResponse};

/// Returns the URL of the test broker from `DAYFLY_TEST_BROKER`.
pub fn broker() -> String {
    std::env::var("DAYFLY_TEST_BROKER").unwrap_or_else(|_| {
        panic!("DAYFLY_TEST_BROKER must name a RabbitMQ for the tests: `cargo xtask test` starts one")
    })
}

/// Starts a TCP proxy to the broker, so that a test can cut off one process without affecting
/// others.
pub fn broker_proxy() -> OutageProxy {
    let broker = broker();
    let address = broker.trim_end_matches('/').rsplit_once('@').expect("it has a user").1;
    OutageProxy::to(address.parse().expect("it is an address")).expect("a port is free")
}

/// Returns a cluster name with the prefix `what` that is unique across tests and runs.
pub fn fresh_cluster(what: &str) -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    format!("{what}-{}-{:x}-{number}", std::process::id(), since.as_millis())
}

/// Runs `dayfly` with `args` and returns its output. Panics if it does not exit within `TIMEOUT`.
pub fn run(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    command.args(args).stdin(Stdio::null());
    let (sender, output) = mpsc::channel();
    // Sending fails only if the test has already timed out, so the error is ignored.
    thread::spawn(move || drop(sender.send(command.output())));
    let output = output.recv_timeout(TIMEOUT).unwrap_or_else(|_| panic!("{args:?} does not end"));
    output.expect("the program can be started")
}

/// A running `dayfly` process that serves HTTP. It is killed on drop.
pub struct ServingProcess {
    child: Child,
    address: SocketAddr,
    /// The JSON startup message, which is the first line on stdout.
    pub hello: Value,
    log: Arc<Mutex<String>>,
    readers: Vec<thread::JoinHandle<()>>,
}

/// The exit code and stderr of a finished process. `code` is `None` if a signal killed it.
pub struct ServingProcessExit {
    pub code: Option<i32>,
    pub log: String,
}

impl ServingProcess {
    /// Starts `dayfly` with `args` on a free port, and waits until it is listening.
    pub fn start(args: &[&str]) -> Self {
        Self::start_with(args, &[])
    }

    /// Starts `dayfly` on a free port with the extra environment `variables`, and waits until it is
    /// listening.
    pub fn start_with(args: &[&str], variables: &[(&str, &str)]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_dayfly"))
            .args(args)
            .envs(variables.iter().copied())
            .args(["--listen", "127.0.0.1:0"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program runs");
        let log = Arc::new(Mutex::new(String::new()));
        let err = BufReader::new(child.stderr.take().expect("it is piped"));
        let logging = thread::spawn({
            let log = Arc::clone(&log);
            move || {
                for line in err.lines() {
                    let line = line.expect("it is text");
                    let mut log = log.lock().expect("the lock is not poisoned");
                    log.push_str(&line);
                    log.push('\n');
                }
            }
        });
        let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, receiver) = mpsc::channel();
        let draining = thread::spawn(move || {
            let mut first = String::new();
            let _ = sender.send(out.read_line(&mut first).map(|_| first));
            // Discard further output, so that the process never blocks on a full pipe.
            let _ = out.read_to_end(&mut Vec::new());
        });
        let Ok(first) = receiver.recv_timeout(TIMEOUT) else {
            let _ = child.kill();
            panic!("{args:?} does not say that it listens; it said {}", log.lock().expect("the lock is not poisoned"))
        };
        let first = first.expect("it is text");
        let hello: Value = serde_json::from_str(&first).unwrap_or_else(|error| {
            let log = log.lock().expect("the lock is not poisoned");
            panic!("{error}: {first:?}, and said {log}")
        });
        let url = hello["listening"].as_str().expect("a URL");
        let address = url.trim_start_matches("http://").parse().expect("an address");
        Self { child, address, hello, log, readers: vec![logging, draining] }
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

    /// Returns everything that the process has written to stderr so far.
    pub fn log(&self) -> String {
        self.log.lock().expect("the lock is not poisoned").clone()
    }

    pub fn signal(&self, signal: &str) {
        let sent = Command::new("kill").args([&format!("-{signal}"), &self.child.id().to_string()]).status();
        assert!(sent.expect("kill runs").success());
    }

    /// Sends `signal` to the process and waits for it to exit.
    pub fn stop(self, signal: &str) -> ServingProcessExit {
        self.signal(signal);
        self.wait_for_exit()
    }

    /// Waits for the process to exit, and panics after `TIMEOUT`.
    pub fn wait_for_exit(mut self) -> ServingProcessExit {
        let began = Instant::now();
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("the test owns it") {
                break status;
            }
            assert!(began.elapsed() < TIMEOUT, "it does not end: {}", self.log());
            thread::sleep(Duration::from_millis(20));
        };
        self.readers.drain(..).for_each(|reader| reader.join().expect("it reads to the end"));
        ServingProcessExit { code: status.code(), log: self.log() }
    }
}

impl Drop for ServingProcess {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
