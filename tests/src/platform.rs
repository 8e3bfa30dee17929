//! A local emulation of AWS Lambda with many execution environments for one function. Each
//! environment is a real `bootstrap` process, which is frozen between invocations and killed at a
//! configurable age.
//!
//! An invocation reuses a frozen environment, or else cold-starts a new one. An environment handles
//! one invocation at a time, and stays busy while it lingers, until it is frozen again. [`Bill`]
//! tracks what AWS would charge.

mod bill;
mod environment;
mod front;
mod pid;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dayfly_conformance::http::{Answer, Request};
use serde::Serialize;
use serde_json::{Value, json};

pub use self::bill::Bill;
use self::environment::Environment;
pub use self::front::Front;
pub use self::pid::{Memory, Pid};
use crate::function::{Outcome, read_answer, url_event};

/// The interval at which frozen environments are checked for their maximum age.
const REAP: Duration = Duration::from_millis(100);
/// The timeout when waiting for all invocations to finish. It exceeds the invocation time limit.
const PATIENCE: Duration = Duration::from_secs(180);
/// How long a throttled asynchronous invocation is retried. AWS retries for six hours.
const LATER: Duration = Duration::from_secs(300);
/// The delay between retries of a throttled asynchronous invocation.
const LATER_PAUSE: Duration = Duration::from_secs(1);

/// The configuration of the emulated Lambda platform.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The function's name.
    pub function: String,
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

impl Settings {
    /// Returns the defaults for `cluster`: a function `dayfly` with 256 MiB, a concurrency limit of
    /// 100, and no age limit.
    pub fn of(cluster: &str) -> Self {
        Self {
            function: "dayfly".to_owned(),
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
pub enum Refused {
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
pub struct Shown {
    /// The environment's log stream name, which is unique.
    pub name: String,
    /// The environment's process.
    pub pid: Pid,
    /// The time since the environment started, in milliseconds.
    pub age_ms: u64,
    /// Whether the environment is handling an invocation or lingering after one.
    pub busy: bool,
    /// The number of invocations that the environment has started.
    pub invocations: u64,
}

/// A snapshot of the platform's environments and usage.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Standing {
    /// The function's name.
    pub function: String,
    /// The function's memory size in MiB.
    pub memory_mib: u32,
    /// The live environments, oldest first.
    pub environments: Vec<Shown>,
    /// The usage counters since the platform started.
    #[serde(flatten)]
    pub bill: Bill,
    /// The billed usage in GiB-seconds.
    pub gb_s: f64,
}

/// The emulated Lambda platform. Dropping it kills its environments.
pub struct Platform {
    shared: Arc<Shared>,
}

/// State shared by the platform handle, the invocation threads and the HTTP server.
struct Shared {
    settings: Settings,
    state: Mutex<State>,
    /// Notified whenever an invocation finishes.
    over: Condvar,
    closed: AtomicBool,
}

#[derive(Default)]
struct State {
    /// The frozen environments, least recently used first.
    idle: VecDeque<Environment>,
    /// All live environments, by number.
    known: BTreeMap<u64, Known>,
    /// The number of environments that are handling an invocation or starting up for one.
    busy: usize,
    started: u64,
    bill: Bill,
}

/// Metadata of an environment, which stays available while an invocation thread owns it.
struct Known {
    name: String,
    pid: Pid,
    born: Instant,
    busy: bool,
    invocations: u64,
}

impl Platform {
    /// Starts a platform with no environments. Functions use the broker at
    /// [`crate::node::broker_url`].
    pub fn start(settings: Settings) -> Self {
        let shared = Shared { settings, state: Mutex::default(), over: Condvar::new(), closed: AtomicBool::new(false) };
        let shared = Arc::new(shared);
        let reaped = Arc::downgrade(&shared);
        thread::spawn(move || reap(&reaped));
        Self { shared }
    }

    /// Invokes the function and waits for its response, but not for the lingering that follows.
    ///
    /// # Errors
    /// Fails if the invocation is throttled, its environment fails, or the platform shuts down.
    pub fn invoke(&self, event: Value) -> Result<Outcome, Refused> {
        self.shared.invoke(event)
    }

    /// Sends an HTTP request to the function, as a function URL event.
    ///
    /// # Errors
    /// Fails if the invocation fails or does not return an HTTP response.
    pub fn ask(&self, request: &Request) -> Result<Answer> {
        read_answer(&self.invoke(url_event(request))?.answer()?)
    }

    /// Sends `count` concurrent wake events, so that each keeps a separate environment awake for
    /// `seconds`. Returns their responses.
    ///
    /// # Errors
    /// Fails if any of the invocations fails.
    pub fn wake_at_once(&self, count: usize, seconds: u64) -> Result<Vec<Value>> {
        thread::scope(|scope| {
            let wake = || self.invoke(json!({"wake": {"seconds": seconds}}))?.answer();
            let wakes: Vec<_> = (0..count).map(|_| scope.spawn(wake)).collect();
            wakes.into_iter().map(|wake| wake.join().map_err(|_| anyhow!("a wake panicked"))?).collect()
        })
    }

    /// Returns a snapshot of the environments and the usage counters.
    pub fn standing(&self) -> Standing {
        self.shared.standing()
    }

    /// Waits until all invocations have finished lingering, at which point they have all been
    /// billed.
    ///
    /// # Errors
    /// Fails if an invocation outlasts its time limit.
    pub fn await_idle(&self) -> Result<()> {
        let state = self.shared.lock();
        let waited = self.shared.over.wait_timeout_while(state, PATIENCE, |state| state.busy > 0);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        ensure!(state.busy == 0, "invocations are still running after the timeout");
        Ok(())
    }
}

impl Drop for Platform {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::SeqCst);
        let idle = std::mem::take(&mut self.shared.lock().idle);
        idle.into_iter().for_each(Environment::kill);
        // Busy environments see `closed` and stop themselves. A timeout cannot be reported from
        // `drop`.
        let _ = self.await_idle();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    fn invoke(self: &Arc<Self>, event: Value) -> Result<Outcome, Refused> {
        let (environment, init) = self.take()?;
        let (tell, told) = mpsc::channel();
        let shared = Arc::clone(self);
        thread::spawn(move || shared.run(environment, init, event, &tell));
        told.recv().unwrap_or_else(|_| Err(Refused::Died("its invocation was given up".to_owned())))
    }

    /// Invokes the function asynchronously, retrying while it is throttled. Unlike AWS, which
    /// retries twice, this does not retry a failed invocation, since none of Dayfly's events relies
    /// on that.
    fn invoke_later(self: &Arc<Self>, event: Value) {
        let shared = Arc::clone(self);
        thread::spawn(move || {
            let until = Instant::now() + LATER;
            while shared.invoke(event.clone()) == Err(Refused::Throttled) && Instant::now() < until {
                thread::sleep(LATER_PAUSE);
            }
        });
    }

    /// Acquires an environment for an invocation. Also returns its initialization time, which is
    /// zero for a reused environment.
    ///
    /// AWS does not document which frozen environment it picks. This takes the least recently used,
    /// so that all get equal use.
    fn take(&self) -> Result<(Environment, Duration), Refused> {
        let mut gone = Vec::new();
        let taken = self.take_idle(&mut gone);
        gone.into_iter().for_each(Environment::kill);
        let Some(number) = taken? else {
            return Err(Refused::Closed);
        };
        let number = match number {
            Taken::Idle(environment) => return Ok((environment, Duration::ZERO)),
            Taken::Number(number) => number,
        };
        match Environment::start(&self.settings, number) {
            Ok((environment, init)) => {
                let mut state = self.lock();
                state.bill.cold_starts += 1;
                let (name, pid) = (environment.name().to_owned(), environment.pid());
                let known = Known { name, pid, born: environment.born(), busy: true, invocations: 1 };
                state.known.insert(number, known);
                Ok((environment, init))
            }
            Err(error) => {
                let mut state = self.lock();
                state.busy -= 1;
                state.bill.died += 1;
                state.bill.errors += 1;
                state.bill.requests += 1;
                self.over.notify_all();
                Err(Refused::NotStarted(format!("{error:#}")))
            }
        }
    }

    /// Takes a frozen environment, or reserves the number for a new one. Returns `None` during
    /// shutdown. Dead and expired environments are moved to `gone` for the caller to kill.
    fn take_idle(&self, gone: &mut Vec<Environment>) -> Result<Option<Taken>, Refused> {
        let mut state = self.lock();
        if self.is_closed() {
            return Ok(None);
        }
        if state.busy >= self.settings.concurrency {
            state.bill.throttled += 1;
            return Err(Refused::Throttled);
        }
        state.busy += 1;
        while let Some(environment) = state.idle.pop_front() {
            if let Some(end) = self.end_of(&environment) {
                state.forget(&environment, end);
                gone.push(environment);
                continue;
            }
            if let Some(known) = state.known.get_mut(&environment.number()) {
                known.busy = true;
                known.invocations += 1;
            }
            return Ok(Some(Taken::Idle(environment)));
        }
        state.started += 1;
        Ok(Some(Taken::Number(state.started)))
    }

    /// Returns the reason to discard a frozen environment, or `None` if it can be reused.
    fn end_of(&self, environment: &Environment) -> Option<End> {
        if !environment.is_alive() {
            return Some(End::Died);
        }
        let is_old = self.settings.reclaim_after.is_some_and(|age| environment.born().elapsed() >= age);
        is_old.then_some(End::Reclaimed)
    }

    /// Runs one invocation, from delivering the event until the environment is frozen again.
    fn run(&self, environment: Environment, init: Duration, event: Value, tell: &Sender<Result<Outcome, Refused>>) {
        let begun = Instant::now();
        let outcome = environment.answer(event, || self.is_closed());
        let is_error = !matches!(outcome, Ok(Outcome::Answer(_)));
        let has_answered = outcome.is_ok();
        // The caller may have stopped waiting for the result.
        let _ = tell.send(outcome);
        let frozen = has_answered && environment.await_frozen(|| self.is_closed());
        let billed = init + begun.elapsed();

        let mut state = self.lock();
        state.bill.add(init, billed);
        state.bill.errors += u64::from(is_error);
        let end = match frozen {
            true if self.is_closed() => Some(End::Reclaimed),
            true => self.end_of(&environment),
            false => Some(End::Died),
        };
        let gone = match end {
            Some(end) => {
                state.forget(&environment, end);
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
        self.over.notify_all();
    }

    fn standing(&self) -> Standing {
        let state = self.lock();
        let shown = state.known.values().map(|known| Shown {
            name: known.name.clone(),
            pid: known.pid,
            age_ms: u64::try_from(known.born.elapsed().as_millis()).unwrap_or(u64::MAX),
            busy: known.busy,
            invocations: known.invocations,
        });
        Standing {
            function: self.settings.function.clone(),
            memory_mib: self.settings.memory_mib,
            environments: shown.collect(),
            bill: state.bill,
            gb_s: state.bill.gb_s(self.settings.memory_mib),
        }
    }
}

impl State {
    fn forget(&mut self, environment: &Environment, end: End) {
        self.known.remove(&environment.number());
        match end {
            End::Reclaimed => self.bill.reclaimed += 1,
            End::Died => self.bill.died += 1,
        }
    }
}

/// The reason why an environment was discarded.
enum End {
    /// The platform killed the environment.
    Reclaimed,
    /// The environment exited or failed to freeze.
    Died,
}

/// The environment assigned to an invocation.
enum Taken {
    /// An existing, frozen environment.
    Idle(Environment),
    /// The number of a new environment, which the caller must start.
    Number(u64),
}

/// Periodically kills frozen environments that exceed the age limit, until the platform is dropped.
fn reap(platform: &Weak<Shared>) {
    while let Some(shared) = platform.upgrade() {
        if shared.is_closed() {
            return;
        }
        let mut gone = Vec::new();
        {
            let mut state = shared.lock();
            for environment in std::mem::take(&mut state.idle) {
                match shared.end_of(&environment) {
                    Some(end) => {
                        state.forget(&environment, end);
                        gone.push(environment);
                    }
                    None => state.idle.push_back(environment),
                }
            }
        }
        gone.into_iter().for_each(Environment::kill);
        drop(shared);
        thread::sleep(REAP);
    }
}
