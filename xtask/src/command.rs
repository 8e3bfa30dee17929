//! Helpers for running subprocesses, with time limits and readable errors.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread::{self, ScopedJoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};

/// The command prefix for the lowest CPU priority.
const NICE: [&str; 3] = ["nice", "-n", "19"];

/// Returns whether `program` is on the `PATH`.
pub fn is_installed(program: &str) -> bool {
    find(program).is_some()
}

/// Returns the path of `program` on the `PATH`.
pub fn find(program: &str) -> Option<PathBuf> {
    which::which(program).ok()
}

/// Runs a command with inherited stdio, and fails if it exits unsuccessfully.
pub fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {}", name(command)))?;
    expect_success(command, status)
}

/// Returns a copy of `command` that runs under `nice` at the lowest CPU priority.
pub fn low_priority(command: &Command) -> Command {
    let prefix = if cfg!(unix) { &NICE[..] } else { &[] };
    let mut words = prefix.iter().map(OsStr::new).chain([command.get_program()]).chain(command.get_args());
    let mut nice = Command::new(words.next().unwrap_or_default());
    nice.args(words);
    copy_environment(&mut nice, command);
    if let Some(directory) = command.get_current_dir() {
        nice.current_dir(directory);
    }
    nice
}

/// Copies another command's environment changes, including removals, to `command`.
pub fn copy_environment(command: &mut Command, source: &Command) {
    for (name, value) in source.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
}

/// Runs a command and returns its stdout.
pub fn capture(command: &mut Command) -> Result<String> {
    let output = command.stderr(Stdio::inherit()).output().with_context(|| format!("cannot run {}", name(command)))?;
    expect_success(command, output.status)?;
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a command, killing it and returning an error if it exceeds `limit`.
pub fn run_within(command: &mut Command, limit: Duration) -> Result<()> {
    match status_within(command, limit, || false)? {
        Some(status) => expect_success(command, status),
        None => bail!("{} timed out after {} s", name(command), limit.as_secs()),
    }
}

/// Runs a program until it exits, `limit` passes or `stop` returns true. In the last two cases it
/// kills the program and returns `None`.
pub fn status_within(command: &mut Command, limit: Duration, stop: impl Fn() -> bool) -> Result<Option<ExitStatus>> {
    let mut child = command.stdin(Stdio::null()).spawn().with_context(|| format!("cannot run {}", name(command)))?;
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline && !stop() {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        thread::sleep(Duration::from_millis(20));
    }
    // Kill the direct children first, since they would outlive their parent. This is best effort,
    // as `pkill` may be missing.
    let _ = Command::new("pkill").args(["-KILL", "-P", &child.id().to_string()]).status();
    child.kill()?;
    child.wait()?;
    Ok(None)
}

/// Waits for a background step and returns its result.
pub fn joined<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().unwrap_or_else(|_| Err(anyhow!("a thread of xtask panicked")))
}

fn expect_success(command: &Command, status: ExitStatus) -> Result<()> {
    ensure!(status.success(), "{} failed ({status})", name(command));
    Ok(())
}

/// Formats a command for messages, without its options and [`NICE`], such as `cargo build`.
fn name(command: &Command) -> String {
    let prefix = if command.get_program() == NICE[0] { NICE.len() } else { 0 };
    let mut words = std::iter::once(command.get_program()).chain(command.get_args()).skip(prefix);
    let program = words.next().and_then(|program| Path::new(program).file_name()).unwrap_or_default();
    let words = words.take_while(|word| !word.to_string_lossy().starts_with('-'));
    let words: Vec<_> = std::iter::once(program).chain(words).map(|word| word.to_string_lossy()).collect();
    format!("`{}`", words.join(" "))
}
