//! Processes of the program, and the broker that they share.

use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::throttle::Line;
use serde_json::Value;

use super::http::{Answer, Connection};

/// The tests' broker.
pub fn broker() -> String {
    std::env::var("DAYFLY_TEST_BROKER").unwrap_or_else(|_| {
        panic!("DAYFLY_TEST_BROKER must name a RabbitMQ for the tests: `cargo xtask test` starts one")
    })
}

/// A way to the broker that can be cut for one process alone.
pub fn line() -> Line {
    let broker = broker();
    let address = broker.trim_end_matches('/').rsplit_once('@').expect("it has a user").1;
    Line::to(address.parse().expect("it is an address")).expect("a port is free")
}

/// A name that no other cluster of this broker has.
pub fn fresh_cluster(what: &str) -> String {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let since = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    format!("{what}-{}-{:x}-{number}", std::process::id(), since.as_millis())
}

/// Runs the program to its end.
pub fn run(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    command.args(args).stdin(Stdio::null());
    let (ended, output) = mpsc::channel();
    // Who gave up waiting does not listen any more.
    thread::spawn(move || drop(ended.send(command.output())));
    let output = output.recv_timeout(TIMEOUT).unwrap_or_else(|_| panic!("{args:?} does not end"));
    output.expect("the program can be started")
}

/// A process that serves HTTP. It is killed when it is dropped.
pub struct Process {
    child: Child,
    address: SocketAddr,
    /// The first line.
    pub hello: Value,
    log: Arc<Mutex<String>>,
    readers: Vec<thread::JoinHandle<()>>,
}

/// How a process ended.
pub struct EndOf {
    pub code: Option<i32>,
    pub log: String,
}

impl Process {
    /// Starts one on a free port and waits until it listens.
    pub fn start(args: &[&str]) -> Self {
        Self::start_with(args, &[])
    }

    /// The same, with these variables.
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
                    let mut log = log.lock().expect("nobody panics with it");
                    log.push_str(&line);
                    log.push('\n');
                }
            }
        });
        let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
        let (say, said) = mpsc::channel();
        let draining = thread::spawn(move || {
            let mut first = String::new();
            let _ = say.send(out.read_line(&mut first).map(|_| first));
            // Read on, or it would wait for a reader.
            let _ = out.read_to_end(&mut Vec::new());
        });
        let Ok(first) = said.recv_timeout(TIMEOUT) else {
            let _ = child.kill();
            panic!("{args:?} does not say that it listens; it said {}", log.lock().expect("nobody panics with it"))
        };
        let first = first.expect("it is text");
        let hello: Value = serde_json::from_str(&first).unwrap_or_else(|error| {
            let log = log.lock().expect("nobody panics with it");
            panic!("{error}: {first:?}, and said {log}")
        });
        let url = hello["listening"].as_str().expect("a URL");
        let address = url.trim_start_matches("http://").parse().expect("an address");
        Self { child, address, hello, log, readers: vec![logging, draining] }
    }

    pub fn connect(&self) -> Connection {
        Connection::open(self.address)
    }

    pub fn get(&self, path: &str) -> Answer {
        Connection::ask(self.address, "GET", path, None)
    }

    pub fn send(&self, method: &str, path: &str, body: &Value) -> Answer {
        Connection::ask(self.address, method, path, Some(body))
    }

    /// What it has logged so far.
    pub fn log(&self) -> String {
        self.log.lock().expect("nobody panics with it").clone()
    }

    pub fn signal(&self, signal: &str) {
        let sent = Command::new("kill").args([&format!("-{signal}"), &self.child.id().to_string()]).status();
        assert!(sent.expect("kill runs").success());
    }

    /// Sends a signal and waits until it has ended.
    pub fn end(self, signal: &str) -> EndOf {
        self.signal(signal);
        self.ended()
    }

    /// Waits until it has ended by itself.
    pub fn ended(mut self) -> EndOf {
        let began = Instant::now();
        let status = loop {
            if let Some(status) = self.child.try_wait().expect("it is ours") {
                break status;
            }
            assert!(began.elapsed() < TIMEOUT, "it does not end: {}", self.log());
            thread::sleep(Duration::from_millis(20));
        };
        self.readers.drain(..).for_each(|reader| reader.join().expect("it reads to the end"));
        EndOf { code: status.code(), log: self.log() }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
