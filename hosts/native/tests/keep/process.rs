//! Runs `dayfly keep --json` as a child process and collects the events that it prints.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

/// Timeout for expected events, generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(90);
/// An awake period in seconds that outlasts any test, so that no replica is replaced.
pub const LONG_PERIOD: &str = "840";

/// A running `dayfly keep` process, which is killed on drop.
pub struct KeeperProcess {
    child: Child,
    input: Option<ChildStdin>,
    events: Receiver<Value>,
    /// All events received so far, in order.
    pub received: Vec<Value>,
}

/// Builds a `dayfly keep` command with a temporary `HOME` and without AWS credential variables, so
/// that it finds only the credentials that a test supplies.
pub fn program(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    command.arg("keep").args(args).env("HOME", env!("CARGO_TARGET_TMPDIR")).stdin(Stdio::null());
    for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_PROFILE"] {
        command.env_remove(name);
    }
    command.env_remove("AWS_SHARED_CREDENTIALS_FILE");
    command
}

impl KeeperProcess {
    pub fn start(args: &[&str], environment: &[(&str, &str)]) -> Self {
        let mut command = program(&[args, &["--json", "--every", "0.5"]].concat());
        command.envs(environment.iter().copied()).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program runs");
        let out = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, events) = channel();
        thread::spawn(move || {
            for line in out.lines().map_while(Result::ok) {
                let event = serde_json::from_str(&line).unwrap_or_else(|error| panic!("{line}: {error}"));
                if sender.send(event).is_err() {
                    return;
                }
            }
        });
        let input = child.stdin.take();
        Self { child, input, events, received: Vec::new() }
    }

    /// Waits for the next event that satisfies `predicate` and returns it. On timeout, panics with
    /// a message that includes `what`.
    #[track_caller]
    pub fn wait_for_event(&mut self, what: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            let left = TIMEOUT.saturating_sub(began.elapsed());
            let Ok(event) = self.events.recv_timeout(left) else {
                panic!("timed out waiting for the event \"{what}\": {:#?}", self.received);
            };
            self.received.push(event.clone());
            if predicate(&event) {
                return event;
            }
        }
    }

    /// Returns the events received so far whose type is `name`.
    pub fn events_named(&self, name: &str) -> Vec<&Value> {
        self.received.iter().filter(|event| event["event"] == name).collect()
    }

    pub fn write_line(&mut self, line: &str) {
        writeln!(self.input.as_mut().expect("it is piped"), "{line}").expect("it reads");
    }

    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([&format!("-{name}"), &self.child.id().to_string()]).status();
        assert!(sent.expect("`kill` can be started").success());
    }

    /// Waits for the process to exit, collects its remaining events, and returns its exit status
    /// and stderr.
    pub fn wait_for_exit(&mut self) -> (ExitStatus, String) {
        let status = self.child.wait().expect("it ends");
        let mut errors = String::new();
        let stderr = self.child.stderr.as_mut().expect("it is piped");
        stderr.read_to_string(&mut errors).expect("UTF-8");
        while let Ok(event) = self.events.recv_timeout(TIMEOUT) {
            self.received.push(event);
        }
        (status, errors)
    }
}

impl Drop for KeeperProcess {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
