//! Reads the state and memory use of a process from `/proc`.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use serde::Serialize;

/// The id of a local process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Pid(u32);

/// The memory use of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ProcessMemory {
    /// The current resident set size in KiB.
    pub resident_kib: u64,
    /// The peak resident set size in KiB.
    pub peak_kib: u64,
}

impl Pid {
    /// Wraps a process id.
    pub fn new(number: u32) -> Self {
        Self(number)
    }

    /// Returns the process state, such as `R` (running), `S` (sleeping), `T` (stopped) or `Z`
    /// (zombie). Returns `None` if the process does not exist.
    pub(crate) fn state(self) -> Option<char> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.0)).ok()?;
        // The state field follows the command name, which is in parentheses and may contain spaces.
        stat.rsplit_once(')')?.1.trim_start().chars().next()
    }

    /// Sends SIGKILL to the process, if it still exists.
    pub fn kill(self) {
        // Ignore failure, since the process may have exited already.
        let _ = Command::new("kill").args(["-KILL", &self.0.to_string()]).status();
    }

    /// Returns the current and peak memory use of the process.
    ///
    /// # Errors
    /// Fails if the process does not exist.
    pub fn memory(self) -> Result<ProcessMemory> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.0)).context("the process is gone")?;
        let kib = |name: &str| -> Result<u64> {
            let line = status.lines().find_map(|line| line.strip_prefix(name));
            let number = line.and_then(|rest| rest.trim_start_matches(':').trim().split(' ').next()?.parse().ok());
            number.with_context(|| format!("the process status has no {name}"))
        };
        Ok(ProcessMemory { resident_kib: kib("VmRSS")?, peak_kib: kib("VmHWM")? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_memory_and_state_of_this_process() {
        let own = Pid::new(std::process::id());
        let memory = own.memory().expect("this process exists");
        assert!(memory.resident_kib > 0 && memory.peak_kib >= memory.resident_kib);
        assert!(own.state().is_some_and(|state| "RSD".contains(state)));
    }
}
