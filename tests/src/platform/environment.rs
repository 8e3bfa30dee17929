//! One execution environment of the emulated Lambda platform, backed by real processes.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::Value;

use super::pid::Pid;
use super::{LambdaInvokeError, LambdaPlatformSettings};
use crate::function::{InvocationResult, SimulatedFunction};

/// The variable in which AWS passes an environment's unique log stream name.
const STREAM_VARIABLE: &str = "AWS_LAMBDA_LOG_STREAM_NAME";
/// The polling interval while waiting for a freeze. On average, polling adds half this interval to
/// the billed time.
const FREEZE_POLL: Duration = Duration::from_millis(2);
/// The interval at which an environment is checked for having died without responding.
const LIVENESS_POLL: Duration = Duration::from_millis(50);
/// The timeout for the freeze after a response. It exceeds the invocation time limit, so an
/// environment that is still running by then will never freeze.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(150);

/// A running Lambda execution environment.
pub struct ExecutionEnvironment {
    number: u64,
    name: String,
    function: Arc<SimulatedFunction>,
    pid: Pid,
    started_at: Instant,
}

impl ExecutionEnvironment {
    /// Starts an environment and waits until it polls for an event. Also returns the initialization
    /// time. Unless the function is packaged, the first start includes compiling the component.
    ///
    /// # Errors
    /// Fails if the function does not initialize.
    pub fn start(settings: &LambdaPlatformSettings, number: u64) -> Result<(Self, Duration)> {
        let name = format!("[$LATEST]{:x}-{:x}-{number}", std::process::id(), dayfly_engine::world::system_now_ms());
        let memory = settings.memory_mib.to_string();
        let mut variables = vec![
            (STREAM_VARIABLE, name.as_str()),
            ("AWS_LAMBDA_FUNCTION_NAME", &settings.function),
            ("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", &memory),
        ];
        variables.extend(settings.variables.iter().map(|(name, value)| (name.as_str(), value.as_str())));
        let started_at = Instant::now();
        let function = Arc::new(SimulatedFunction::start_code(&settings.code, &settings.cluster, &variables)?);
        let init = started_at.elapsed();
        let pid = function.pids()[0];
        Ok((Self { number, name, function, pid, started_at }, init))
    }

    /// Returns the environment's sequence number.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns the environment's log stream name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the id of the first external extension's process, or else that of the runtime.
    pub fn pid(&self) -> Pid {
        self.pid
    }

    /// Returns the time at which the environment was started.
    pub fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Returns whether none of the environment's processes has exited.
    pub fn is_alive(&self) -> bool {
        !self.function.has_exited()
    }

    /// Delivers an event and waits for the result, unless `is_cancelled` returns true first.
    ///
    /// # Errors
    /// Fails if the process dies, the wait times out, or the invocation is cancelled.
    pub fn invoke(&self, event: Value, is_cancelled: impl Fn() -> bool) -> Result<InvocationResult, LambdaInvokeError> {
        let died = |reason: &dyn std::fmt::Display| LambdaInvokeError::Died(reason.to_string());
        let id = self.function.begin(event).map_err(|error| died(&error))?;
        let (sender, receiver) = mpsc::channel();
        let (function, awaited) = (Arc::clone(&self.function), id.clone());
        // `outcome` blocks for a minute even if the process has died, so call it on another thread.
        thread::spawn(move || sender.send(function.outcome(&awaited)));
        loop {
            match receiver.recv_timeout(LIVENESS_POLL) {
                Ok(outcome) => return outcome.map_err(|error| died(&error)),
                Err(RecvTimeoutError::Disconnected) => return Err(died(&"the waiting thread exited")),
                // The function is frozen, so it has already responded. The simulator's blocking
                // wait occasionally misses a response, so query the result again.
                Err(RecvTimeoutError::Timeout) if self.function.is_frozen() => {
                    return self.function.outcome(&id).map_err(|error| died(&error));
                }
                Err(RecvTimeoutError::Timeout) if is_cancelled() => return Err(LambdaInvokeError::Closed),
                Err(RecvTimeoutError::Timeout) if !self.is_alive() => return Err(died(&"its process has ended")),
                Err(RecvTimeoutError::Timeout) => {}
            }
        }
    }

    /// Waits until the environment is frozen. Returns false if it exits, times out or is cancelled.
    pub fn await_frozen(&self, is_cancelled: impl Fn() -> bool) -> bool {
        let until = Instant::now() + FREEZE_TIMEOUT;
        let mut last_check = Instant::now();
        loop {
            // The simulator reports a freeze just before it stops the process, so check the process
            // too.
            if self.function.is_frozen() && self.function.is_stopped() {
                return true;
            }
            if last_check.elapsed() > LIVENESS_POLL {
                last_check = Instant::now();
                if is_cancelled() || !self.is_alive() || last_check > until {
                    return false;
                }
            }
            thread::sleep(FREEZE_POLL);
        }
    }

    /// Kills the environment without warning, whether or not it is frozen.
    pub fn kill(self) {
        let pids = self.function.pids();
        match Arc::into_inner(self.function) {
            // Ignore errors, since the process may have exited already. `kill` also reaps it, so
            // that no zombie remains.
            Some(function) => drop(function.kill()),
            // Another thread still holds the function while waiting for a response. It would kill
            // the process only on drop, so send the signal now.
            None => pids.into_iter().for_each(Pid::kill),
        }
    }
}
