//! A local emulation of AWS Lambda with many execution environments for one function. Each
//! environment consists of real processes, which are frozen between invocations and killed at a
//! configurable age.
//!
//! An invocation reuses a frozen environment, or else cold-starts a new one. An environment handles
//! one invocation at a time. It may keep running after its response, and stays busy until it is
//! frozen again. [`LambdaUsage`] tracks what AWS would charge.

mod bill;
mod environment;
mod pid;
mod server;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use serde::Serialize;
use serde_json::{Value, json};

pub use self::bill::LambdaUsage;
use self::environment::ExecutionEnvironment;
pub use self::pid::{Pid, ProcessMemory};
pub use self::server::LambdaPlatformServer;
use crate::function::{FunctionCode, InvocationResult, read_response, url_event};

/// The interval at which frozen environments are checked for their maximum age.
const REAP_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout when waiting for all invocations to finish. It exceeds the invocation time limit.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// How long a throttled asynchronous invocation is retried. AWS retries for six hours.
const ASYNC_RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// The delay between retries of a throttled asynchronous invocation.
const ASYNC_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The configuration of the emulated Lambda platform.
#[derive(Clone, Debug)]
pub struct LambdaPlatformSettings {
    /// The function's name.
    pub function: String,
    /// The function's runtime and layer.
    pub code: FunctionCode,
    /// The cluster that the function's replicas join.
    pub cluster: String,
    /// Additional environment variables for the function, which override the defaults.
    pub variables: Vec<(String, String)>,
    /// The memory size in MiB. It is reported to the function and billed, but not enforced.
    pub memory_mib: u32,
    /// The maximum number of concurrent invocations.
    pub concurrency: usize,
    /// The age after which a frozen environment is killed, or `None` to keep it forever.
    pub reclaim_after: Option<Duration>,
}

impl LambdaPlatformSettings {
    /// Returns the defaults for `cluster`: a function `dayfly` with 256 MiB, a concurrency limit of
    /// 100, and no age limit.
    pub fn for_cluster(cluster: &str) -> Self {
        Self {
            function: "dayfly".to_owned(),
            code: FunctionCode::default(),
            cluster: cluster.to_owned(),
            variables: Vec::new(),
            memory_mib: 256,
            concurrency: 100,
            reclaim_after: None,
        }
    }
}

/// The reason why an invocation produced no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LambdaInvokeError {
    /// The concurrency limit was reached.
    #[error("the concurrency limit is reached: retry later")]
    Throttled,
    /// A new environment failed to initialize, with this error.
    #[error("a new environment failed to initialize: {0}")]
    NotStarted(String),
    /// The environment died before responding, with this error.
    #[error("the environment exited before responding: {0}")]
    Died(String),
    /// The platform is shutting down.
    #[error("the platform is shutting down")]
    Closed,
}

/// A snapshot of one execution environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EnvironmentSnapshot {
    /// The environment's log stream name, which is unique.
    pub name: String,
    /// The process of the first external extension, or else that of the runtime.
    pub pid: Pid,
    /// The time since the environment started, in milliseconds.
    pub age_ms: u64,
    /// Whether the environment is handling an invocation or is still running after its response.
    pub busy: bool,
    /// The number of invocations that the environment has started.
    pub invocations: u64,
}

/// A snapshot of the platform's environments and usage.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct LambdaPlatformStats {
    /// The function's name.
    pub function: String,
    /// The function's memory size in MiB.
    pub memory_mib: u32,
    /// The live environments, oldest first.
    pub environments: Vec<EnvironmentSnapshot>,
    /// The usage counters since the platform started.
    #[serde(flatten)]
    pub bill: LambdaUsage,
    /// The billed usage in GiB-seconds.
    pub gb_s: f64,
}

/// The emulated Lambda platform. Dropping it kills its environments.
pub struct LambdaPlatform {
    shared: Arc<LambdaPlatformShared>,
}

/// State shared by the platform handle, the invocation threads and the HTTP server.
struct LambdaPlatformShared {
    settings: LambdaPlatformSettings,
    state: Mutex<LambdaPlatformState>,
    /// Notified whenever an invocation finishes.
    finished: Condvar,
    closed: AtomicBool,
}

#[derive(Default)]
struct LambdaPlatformState {
    /// The frozen environments, least recently used first.
    idle: VecDeque<ExecutionEnvironment>,
    /// All live environments, by number.
    known: BTreeMap<u64, EnvironmentMetadata>,
    /// The number of environments that are handling an invocation or starting up for one.
    busy: usize,
    started: u64,
    bill: LambdaUsage,
}

/// Metadata of an environment, which stays available while an invocation thread owns it.
struct EnvironmentMetadata {
    name: String,
    pid: Pid,
    started_at: Instant,
    busy: bool,
    invocations: u64,
}

impl LambdaPlatform {
    /// Starts a platform with no environments. Functions use the broker at
    /// [`crate::node::broker_url`].
    pub fn start(settings: LambdaPlatformSettings) -> Self {
        let shared = LambdaPlatformShared {
            settings,
            state: Mutex::default(),
            finished: Condvar::new(),
            closed: AtomicBool::new(false),
        };
        let shared = Arc::new(shared);
        let reaped = Arc::downgrade(&shared);
        thread::spawn(move || reap(&reaped));
        Self { shared }
    }

    /// Invokes the function and waits for its response. The function may keep running afterwards.
    ///
    /// # Errors
    /// Fails if the invocation is throttled, its environment fails, or the platform shuts down.
    pub fn invoke(&self, event: Value) -> Result<InvocationResult, LambdaInvokeError> {
        self.shared.invoke(event)
    }

    /// Sends an HTTP request to the function, as a function URL event.
    ///
    /// # Errors
    /// Fails if the invocation fails or does not return an HTTP response.
    pub fn request(&self, request: &TestRequest) -> Result<TestResponse> {
        read_response(&self.invoke(url_event(request))?.response()?)
    }

    /// Makes `count` concurrent invocations, each of which keeps a separate environment running for
    /// `seconds`. Returns their responses.
    ///
    /// # Errors
    /// Fails if any of the invocations fails.
    pub fn wake_at_once(&self, count: usize, seconds: u64) -> Result<Vec<Value>> {
        thread::scope(|scope| {
            let wake = || self.invoke(json!({"wake": {"seconds": seconds}}))?.response();
            let wakes: Vec<_> = (0..count).map(|_| scope.spawn(wake)).collect();
            wakes.into_iter().map(|wake| wake.join().map_err(|_| anyhow!("a wake panicked"))?).collect()
        })
    }

    /// Returns a snapshot of the environments and the usage counters.
    pub fn stats(&self) -> LambdaPlatformStats {
        self.shared.stats()
    }

    /// Waits until all invocations have ended, including the work after their responses. They have
    /// then all been billed.
    ///
    /// # Errors
    /// Fails if an invocation outlasts its time limit.
    pub fn await_idle(&self) -> Result<()> {
        let state = self.shared.lock();
        let waited = self.shared.finished.wait_timeout_while(state, IDLE_TIMEOUT, |state| state.busy > 0);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        ensure!(state.busy == 0, "invocations are still running after the timeout");
        Ok(())
    }
}

impl Drop for LambdaPlatform {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::SeqCst);
        let idle = std::mem::take(&mut self.shared.lock().idle);
        idle.into_iter().for_each(ExecutionEnvironment::kill);
        // Busy environments see `closed` and stop themselves. A timeout cannot be reported from
        // `drop`.
        let _ = self.await_idle();
    }
}

impl LambdaPlatformShared {
    fn lock(&self) -> MutexGuard<'_, LambdaPlatformState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    fn invoke(self: &Arc<Self>, event: Value) -> Result<InvocationResult, LambdaInvokeError> {
        let (environment, init) = self.take()?;
        let (sender, receiver) = mpsc::channel();
        let shared = Arc::clone(self);
        thread::spawn(move || shared.run(environment, init, event, &sender));
        receiver.recv().unwrap_or_else(|_| Err(LambdaInvokeError::Died("its invocation was given up".to_owned())))
    }

    /// Invokes the function asynchronously, retrying while it is throttled. Unlike AWS, which
    /// retries twice, this does not retry a failed invocation, since none of Dayfly's events relies
    /// on that.
    fn invoke_async(self: &Arc<Self>, event: Value) {
        let shared = Arc::clone(self);
        thread::spawn(move || {
            let until = Instant::now() + ASYNC_RETRY_TIMEOUT;
            while shared.invoke(event.clone()) == Err(LambdaInvokeError::Throttled) && Instant::now() < until {
                thread::sleep(ASYNC_RETRY_DELAY);
            }
        });
    }

    /// Acquires an environment for an invocation. Also returns its initialization time, which is
    /// zero for a reused environment.
    ///
    /// AWS does not document which frozen environment it picks. This takes the least recently used,
    /// so that all get equal use.
    fn take(&self) -> Result<(ExecutionEnvironment, Duration), LambdaInvokeError> {
        let mut gone = Vec::new();
        let taken = self.take_idle(&mut gone);
        gone.into_iter().for_each(ExecutionEnvironment::kill);
        let Some(number) = taken? else {
            return Err(LambdaInvokeError::Closed);
        };
        let number = match number {
            AssignedEnvironment::Idle(environment) => return Ok((environment, Duration::ZERO)),
            AssignedEnvironment::Number(number) => number,
        };
        match ExecutionEnvironment::start(&self.settings, number) {
            Ok((environment, init)) => {
                let mut state = self.lock();
                state.bill.cold_starts += 1;
                let (name, pid) = (environment.name().to_owned(), environment.pid());
                let known =
                    EnvironmentMetadata { name, pid, started_at: environment.started_at(), busy: true, invocations: 1 };
                state.known.insert(number, known);
                Ok((environment, init))
            }
            Err(error) => {
                let mut state = self.lock();
                state.busy -= 1;
                state.bill.died += 1;
                state.bill.errors += 1;
                state.bill.requests += 1;
                self.finished.notify_all();
                Err(LambdaInvokeError::NotStarted(format!("{error:#}")))
            }
        }
    }

    /// Takes a frozen environment, or assigns a sequence number to a new one that the caller must
    /// start. Returns `None` during shutdown. Environments that have died or are too old are moved
    /// to `gone` for the caller to kill.
    fn take_idle(
        &self,
        gone: &mut Vec<ExecutionEnvironment>,
    ) -> Result<Option<AssignedEnvironment>, LambdaInvokeError> {
        let mut state = self.lock();
        if self.is_closed() {
            return Ok(None);
        }
        if state.busy >= self.settings.concurrency {
            state.bill.throttled += 1;
            return Err(LambdaInvokeError::Throttled);
        }
        state.busy += 1;
        while let Some(environment) = state.idle.pop_front() {
            if let Some(reason) = self.discard_reason(&environment) {
                state.forget(&environment, reason);
                gone.push(environment);
                continue;
            }
            if let Some(known) = state.known.get_mut(&environment.number()) {
                known.busy = true;
                known.invocations += 1;
            }
            return Ok(Some(AssignedEnvironment::Idle(environment)));
        }
        state.started += 1;
        Ok(Some(AssignedEnvironment::Number(state.started)))
    }

    /// Returns the reason to discard a frozen environment, or `None` if it can be reused.
    fn discard_reason(&self, environment: &ExecutionEnvironment) -> Option<DiscardReason> {
        if !environment.is_alive() {
            return Some(DiscardReason::Died);
        }
        let is_old = self.settings.reclaim_after.is_some_and(|age| environment.started_at().elapsed() >= age);
        is_old.then_some(DiscardReason::Reclaimed)
    }

    /// Runs one invocation, from delivering the event until the environment is frozen again.
    fn run(
        &self,
        environment: ExecutionEnvironment,
        init: Duration,
        event: Value,
        sender: &Sender<Result<InvocationResult, LambdaInvokeError>>,
    ) {
        let begun = Instant::now();
        let outcome = environment.invoke(event, || self.is_closed());
        let is_error = !matches!(outcome, Ok(InvocationResult::Success(_)));
        let has_responded = outcome.is_ok();
        // The caller may have stopped waiting for the result.
        let _ = sender.send(outcome);
        let frozen = has_responded && environment.await_frozen(|| self.is_closed());
        let billed = init + begun.elapsed();

        let mut state = self.lock();
        state.bill.add(init, billed);
        state.bill.errors += u64::from(is_error);
        let reason = match frozen {
            true if self.is_closed() => Some(DiscardReason::Reclaimed),
            true => self.discard_reason(&environment),
            false => Some(DiscardReason::Died),
        };
        let gone = match reason {
            Some(reason) => {
                state.forget(&environment, reason);
                Some(environment)
            }
            None => {
                if let Some(known) = state.known.get_mut(&environment.number()) {
                    known.busy = false;
                }
                state.idle.push_back(environment);
                None
            }
        };
        drop(state);
        if let Some(environment) = gone {
            environment.kill();
        }
        // Decrement after the kill, so that `await_idle` does not return while the process still
        // exists.
        self.lock().busy -= 1;
        self.finished.notify_all();
    }

    fn stats(&self) -> LambdaPlatformStats {
        let state = self.lock();
        let snapshots = state.known.values().map(|known| EnvironmentSnapshot {
            name: known.name.clone(),
            pid: known.pid,
            age_ms: u64::try_from(known.started_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            busy: known.busy,
            invocations: known.invocations,
        });
        LambdaPlatformStats {
            function: self.settings.function.clone(),
            memory_mib: self.settings.memory_mib,
            environments: snapshots.collect(),
            bill: state.bill,
            gb_s: state.bill.gb_s(self.settings.memory_mib),
        }
    }
}

impl LambdaPlatformState {
    fn forget(&mut self, environment: &ExecutionEnvironment, reason: DiscardReason) {
        self.known.remove(&environment.number());
        match reason {
            DiscardReason::Reclaimed => self.bill.reclaimed += 1,
            DiscardReason::Died => self.bill.died += 1,
        }
    }
}

/// The reason why an environment was discarded.
enum DiscardReason {
    /// The platform killed the environment.
    Reclaimed,
    /// The environment exited or failed to freeze.
    Died,
}

/// The environment assigned to an invocation.
enum AssignedEnvironment {
    /// An existing, frozen environment.
    Idle(ExecutionEnvironment),
    /// The number of a new environment, which the caller must start.
    Number(u64),
}

/// Periodically kills frozen environments that exceed the age limit, until the platform is dropped.
fn reap(platform: &Weak<LambdaPlatformShared>) {
    while let Some(shared) = platform.upgrade() {
        if shared.is_closed() {
            return;
        }
        let mut gone = Vec::new();
        {
            let mut state = shared.lock();
            for environment in std::mem::take(&mut state.idle) {
                match shared.discard_reason(&environment) {
                    Some(reason) => {
                        state.forget(&environment, reason);
                        gone.push(environment);
                    }
                    None => state.idle.push_back(environment),
                }
            }
        }
        gone.into_iter().for_each(ExecutionEnvironment::kill);
        drop(shared);
        thread::sleep(REAP_INTERVAL);
    }
}
