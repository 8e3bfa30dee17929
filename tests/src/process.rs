//! Runs the `dayfly` binary as a child process that serves HTTP, and captures its output.

use std::env;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_test_support::poll::TIMEOUT;
use serde_json::Value;

/// The polling interval while waiting for the process to listen or exit.
const POLL: Duration = Duration::from_millis(20);

/// Returns the path of the `dayfly` binary: `DAYFLY_PROGRAM` if set, otherwise the binary that
/// cargo built.
pub fn program_file() -> Result<PathBuf> {
    env::var_os("DAYFLY_PROGRAM").map_or_else(|| built_program("dayfly"), |path| Ok(path.into()))
}

/// Returns a binary of this test's cargo profile. It is in the profile's directory, and a test is
/// some levels below that.
pub fn built_program(name: &str) -> Result<PathBuf> {
    let test_binary = env::current_exe()?;
    let file = test_binary.ancestors().map(|directory| directory.join(name)).find(|file| file.is_file());
    file.with_context(|| format!("the program `{name}` is not built: run the tests with `cargo xtask test --ci`"))
}

/// A running `dayfly` process. Dropping it kills the process.
#[derive(Debug)]
pub struct DayflyProcess {
    child: Child,
    url: String,
    output: Arc<Mutex<Vec<Value>>>,
}

impl DayflyProcess {
    /// Runs `dayfly` and waits until it prints its listen address. `arguments` must include
    /// `--json`.
    pub fn listening(arguments: &[&str]) -> Result<Self> {
        Self::run(Command::new(program_file()?), arguments)
    }

    /// Runs `command`, which is `dayfly` or a wrapper that execs it, and waits until it listens. It
    /// gets a separate process group, so that Ctrl-C does not stop it while the caller still needs
    /// it.
    pub fn listening_in_process_group(mut command: Command, arguments: &[&str]) -> Result<Self> {
        command.process_group(0);
        Self::run(command, arguments)
    }

    /// Runs `command` and waits until it prints its listen address.
    ///
    /// The tests share a working directory, so `dayfly up` keeps its data in memory unless a
    /// setting names a place.
    pub(crate) fn run(mut command: Command, arguments: &[&str]) -> Result<Self> {
        if arguments.contains(&"up") && command.get_envs().all(|(name, _)| name != "DAYFLY_DATA") {
            command.env("DAYFLY_DATA", ":memory:");
        }
        let mut child = command
            .args(arguments)
            // Log only errors, so that routine messages do not bury them.
            .env("DAYFLY_LOG_LEVEL", "error")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("{:?}", command.get_program()))?;
        let out = child.stdout.take().context("its output is piped")?;
        let output = Arc::new(Mutex::new(Vec::new()));
        let keep = Arc::clone(&output);
        thread::spawn(move || {
            let lines = BufReader::new(out).lines().map_while(Result::ok);
            for line in lines {
                let value = serde_json::from_str(&line).unwrap_or(Value::String(line));
                keep.lock().unwrap_or_else(PoisonError::into_inner).push(value);
            }
        });
        let mut process = Self { child, url: String::new(), output };
        let until = Instant::now() + TIMEOUT;
        loop {
            if let Some(exit_status) = process.child.try_wait()? {
                bail!("dayfly {} has ended: {exit_status}", arguments.join(" "));
            }
            if let Some(url) = process.output().iter().find_map(|line| line["listening"].as_str()) {
                process.url = url.to_owned();
                return Ok(process);
            }
            ensure!(Instant::now() < until, "dayfly did not print its listen address: {:?}", process.output());
            thread::sleep(POLL);
        }
    }

    /// Returns the base URL on which the process listens.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status, or `None` if the process is still running.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Returns the lines printed to stdout so far, parsed as JSON where possible.
    pub fn output(&self) -> Vec<Value> {
        self.output.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Sends the process a signal, such as `INT`, `STOP`, `CONT` or `KILL`.
    pub fn signal(&self, signal: &str) -> Result<()> {
        let sent = Command::new("kill").args([&format!("-{signal}"), &self.child.id().to_string()]).status()?;
        ensure!(sent.success(), "cannot send {signal} to the process");
        Ok(())
    }

    /// Waits for the process to exit and returns its exit status.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        let until = Instant::now() + TIMEOUT;
        loop {
            if let Some(exit_status) = self.child.try_wait()? {
                return Ok(exit_status);
            }
            ensure!(Instant::now() < until, "the process did not exit in time");
            thread::sleep(POLL);
        }
    }

    /// Stops the process with SIGINT and returns its output. Fails unless it exits successfully.
    pub fn shut_down(mut self) -> Result<Vec<Value>> {
        self.signal("INT")?;
        let exit_status = self.wait()?;
        ensure!(exit_status.success(), "the process exited with {exit_status}");
        Ok(self.output())
    }
}

impl Drop for DayflyProcess {
    fn drop(&mut self) {
        // Ignore errors, since the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
