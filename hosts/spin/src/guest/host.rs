//! The state that the tasks of a Spin instance share, and the handling of API requests.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

use dayfly_amqp::session::BrokerAddresses;
use dayfly_amqp::{Names, Refusal};
use dayfly_common::http::confirm::{self, BrokerWait, Confirmation};
use dayfly_common::http::wait::is_read;
use dayfly_common::storage::{Backlog, KeyValueCheckpoints};
use dayfly_driver::{BEST_EFFORT_WAIT, Disclosure, Driver};

use super::bindings::dayfly::replica::outbox::Verdict;
use super::bindings::dayfly::replica::{api, bursts};
use super::clock::{Poller, now, now_ms};
use super::connection::BrokerConnection;
use super::log::log_line;
use super::policy::{SpinDriverTypes, driver};
use super::provider::RemoteJwks;
use super::response::{SpinResponse, check_cluster_keys, error_response, no_replica, not_stored, unconfirmed};
use super::values::SpinValues;
use super::writes::{FrameProgress, PendingFrames};
use crate::settings::SpinSettings;

/// Time limit for storing a write and getting it confirmed by the broker, in milliseconds.
pub const CONFIRM_MS: u64 = 10_000;
/// The maximum number of writes that wait in one instance for a broker that is away. Spin gives an
/// instance 16 requests at a time, and the rest must stay free for reads.
const WAITING_MAX: usize = 8;

/// One Spin instance. Its replica is started by the first request.
#[derive(Default)]
pub struct SpinHost {
    pub state: RefCell<HostState>,
    /// The settings, which the first request reads from Spin's variables.
    pub settings: OnceCell<SpinSettings>,
    /// The result of configuring the identity provider, which the first token check does.
    pub remote_jwks: OnceCell<Result<Option<RemoteJwks>, String>>,
}

/// The replica's identity, settings and checkpoint store, which are fixed once it has started.
pub struct ReplicaInfo {
    pub name: String,
    pub settings: SpinSettings,
    pub addresses: RefCell<BrokerAddresses>,
    pub names: Names,
    pub checkpoints: KeyValueCheckpoints<SpinValues>,
    pub started_ms: u64,
}

/// Mutable state shared by the tasks of an instance.
pub struct HostState {
    pub driver: Driver<SpinDriverTypes>,
    pub replica: Option<Rc<ReplicaInfo>>,
    /// Whether the component has been started and has loaded the stored state.
    pub is_started: bool,
    /// Whether a task is starting the replica.
    pub is_starting: bool,
    /// Whether the background task that services timers is running.
    pub has_timer_task: bool,
    /// Whether a task that must not overlap with others, such as loading the stored state, is
    /// running. `driver` is not asked for further tasks until that one finishes.
    pub in_exclusive_task: bool,
    /// Whether a task is writing a checkpoint.
    pub is_checkpointing: bool,
    /// Number of requests in progress, including `/v1/wake` requests whose response is still
    /// streaming.
    pub active_requests: usize,
    /// Unix time in milliseconds at which the most recent request finished.
    pub idle_since_ms: u64,
    /// Number of webhook calls in progress.
    pub calls: usize,
    /// Duration of the bootstrap in milliseconds, or `None` until it has finished.
    pub bootstrap_ms: Option<u64>,
    pub writes: PendingFrames,
    pub backlog: Backlog,
    /// Whether a task is writing queued deltas to the key-value store. Only one task may do so at a
    /// time, or a crash could leave a later delta stored without an earlier one.
    pub is_storing: bool,
    /// Number of failed writes to the key-value store, and the most recent error.
    pub store_failures: (u64, String),
    /// Whether the component has discarded its state as too stale after a long pause, and has not
    /// reloaded it from the key-value store yet.
    pub awaits_reload: bool,
    pub connection: Option<BrokerConnection>,
    pub is_connecting: bool,
    /// Why the last attempt to connect to the broker failed, or `None` if it succeeded.
    pub connect_failure: Option<String>,
    /// Whether the broker is blocking publishes. Used to log each change only once.
    pub is_blocked: bool,
    /// Whether the broker was unreachable or blocked since the key-value store was last read.
    pub had_outage: bool,
    /// Number of broker connections opened so far, used to give each an id.
    pub connection_count: u64,
    /// The error that ended the last broker connection.
    pub connection_error: Option<Refusal>,
    /// Whether the state may contain changes from peers that the last checkpoint lacks.
    pub needs_checkpoint: bool,
}

impl Default for HostState {
    fn default() -> Self {
        Self {
            driver: driver(),
            replica: None,
            is_started: false,
            is_starting: false,
            has_timer_task: false,
            in_exclusive_task: false,
            is_checkpointing: false,
            active_requests: 0,
            idle_since_ms: 0,
            calls: 0,
            bootstrap_ms: None,
            writes: PendingFrames::default(),
            backlog: Backlog::default(),
            is_storing: false,
            store_failures: Default::default(),
            awaits_reload: false,
            connection: None,
            is_connecting: false,
            connect_failure: None,
            is_blocked: false,
            had_outage: false,
            connection_count: 0,
            connection_error: None,
            needs_checkpoint: false,
        }
    }
}

impl HostState {
    /// Records a key-value store failure, which makes all tasks that wait for the store return
    /// `reason`. Storing the changes is retried later.
    pub fn fail_storing(&mut self, reason: String) {
        if reason != self.store_failures.1 {
            log_line(&reason);
        }
        self.store_failures = (self.store_failures.0 + 1, reason);
    }

    /// Returns whether the replica is awake and can serve requests.
    pub fn is_ready(&self) -> bool {
        self.driver.is_awake() && !self.driver.is_waking() && !self.in_exclusive_task
    }
}

impl SpinHost {
    /// Returns the replica's fixed properties. Panics if it has not been started.
    pub fn replica(&self) -> Rc<ReplicaInfo> {
        Rc::clone(self.state.borrow().replica.as_ref().expect("the replica has been started"))
    }

    /// Polls until the condition holds, running the driver's timers in the meantime.
    pub async fn wait_until(self: &Rc<Self>, condition: impl Fn(&HostState) -> bool) {
        self.wait_until_timeout(u64::MAX, condition).await;
    }

    /// Polls until the condition holds or `ms` milliseconds have passed.
    pub async fn wait_until_timeout(self: &Rc<Self>, ms: u64, condition: impl Fn(&HostState) -> bool) {
        let (until_ms, poller) = (now_ms().saturating_add(ms), Poller::start());
        while !condition(&self.state.borrow()) && now_ms() < until_ms {
            poller.pause().await;
            self.tick();
        }
    }

    /// Handles a request to the HTTP API, and delays the response until the data that it depends on
    /// is durable.
    pub async fn handle_request(self: &Rc<Self>, request: &api::Request) -> SpinResponse {
        let _busy = RequestGuard::new(self);
        if let Err(rejection) = self.ensure_awake().await {
            return rejection;
        }
        let replica = self.replica();
        // Wait for the bootstrap, so that the response includes the peers' data. After the timeout,
        // the replica responds from partial state and marks the response as incomplete.
        let bootstrap_wait_ms = (replica.started_ms + replica.settings.bootstrap_wait_ms).saturating_sub(now_ms());
        self.wait_until_timeout(bootstrap_wait_ms, |state| state.driver.is_complete()).await;
        if let Err(rejection) = check_cluster_keys() {
            return rejection;
        }
        let confirmation = match self.admit(request) {
            Ok(confirmation) => confirmation,
            Err(rejection) => return rejection.with_header("dayfly-replica", &replica.name),
        };
        let Some((mut response, write)) = self.invoke(request, confirmation.broker == BrokerWait::Fully).await else {
            return no_replica("the replica abandoned the request while waiting for a counter lease");
        };
        let Some(disclosure) = Disclosure::of(&request.method, &request.path, response.status) else {
            return response.into();
        };
        match self.await_durability(disclosure, write.as_deref(), confirmation).await {
            Ok(()) => {
                let is_unconfirmed = write.is_some_and(|write| write.outcome.get() != Some(Verdict::Confirmed));
                if is_unconfirmed && confirmation.broker == BrokerWait::Briefly {
                    confirm::drop_session_token(&mut response.headers);
                }
                response.into()
            }
            Err(error) => error.with_header("dayfly-replica", &replica.name),
        }
    }

    /// Returns what the response to a request waits for, or the error that rejects the request.
    fn admit(&self, request: &api::Request) -> Result<Confirmation, SpinResponse> {
        let rules = self.replica().settings.confirm_rules();
        if is_read(&request.method, &request.path) {
            return Ok(rules.default);
        }
        let confirmation = rules.for_write(&request.headers);
        let confirmation = confirmation.map_err(|it| error_response(it.status, it.code, &it.message))?;
        let state = self.state.borrow();
        let is_crowded = || state.driver.is_broker_away(now()) && state.writes.waiting() >= WAITING_MAX;
        if confirmation.broker == BrokerWait::Fully && is_crowded() {
            return Err(error_response(503, "busy", confirm::TOO_MANY_WAITING).with_header("retry-after", "1"));
        }
        Ok(confirmation)
    }

    /// Waits until the state that a response depends on is as durable as `confirm` requires.
    async fn await_durability(
        self: &Rc<Self>,
        disclosure: Disclosure,
        write: Option<&FrameProgress>,
        confirm: Confirmation,
    ) -> Result<(), SpinResponse> {
        if write.is_none() && !confirm.is_stored {
            return Ok(());
        }
        let until_ms = now_ms() + CONFIRM_MS;
        self.record_changes();
        if confirm == Confirmation::new(false, false) {
            return Ok(());
        }
        self.send_unawaited_writes();
        if let Err(reason) = self.store_backlog().await
            && confirm.is_stored
        {
            return Err(not_stored(disclosure, &reason));
        }
        match write {
            Some(write) => self.await_frame(write, confirm.broker, until_ms).await,
            None => Ok(()),
        }
    }

    /// Publishes the pending writes that no request is waiting for. Call this before a response
    /// reveals their data, because Spin may drop this instance right after responding. Running
    /// peers do not read the key-value store, so they would miss any unpublished writes.
    fn send_unawaited_writes(&self) {
        let is_needed =
            Some(self.state.borrow()).is_some_and(|it| !it.backlog.is_empty() && !it.writes.is_batch_open());
        if is_needed {
            self.apply_effects(bursts::send());
            self.flush();
        }
    }

    /// Waits until the message that carries a write is sent to the broker and, as far as `wait`
    /// requires, confirmed.
    async fn await_frame(
        self: &Rc<Self>,
        write: &FrameProgress,
        wait: BrokerWait,
        until_ms: u64,
    ) -> Result<(), SpinResponse> {
        let (poller, brief_until) = (Poller::start(), now().steady + BEST_EFFORT_WAIT);
        loop {
            self.tick();
            let is_optional = match wait {
                BrokerWait::Never => true,
                BrokerWait::Briefly => {
                    let is_away = self.state.borrow().driver.is_broker_away(now());
                    is_away || write.outcome.get().is_some() || now().steady >= brief_until
                }
                BrokerWait::Fully => false,
            };
            match write.outcome.get() {
                _ if is_optional && (wait == BrokerWait::Briefly || write.is_sent.get()) => return Ok(()),
                _ if wait != BrokerWait::Fully && now_ms() >= until_ms => return Ok(()),
                Some(Verdict::Confirmed) => return Ok(()),
                None if now_ms() < until_ms => poller.pause().await,
                None | Some(Verdict::Failed | Verdict::Unroutable) => {
                    return Err(unconfirmed(&self.unconfirmed()));
                }
            }
        }
    }
}

/// Guard that keeps the replica awake while a request is in progress. It is also released if Spin
/// cancels the task.
pub struct RequestGuard(Rc<SpinHost>);

impl RequestGuard {
    pub fn new(host: &Rc<SpinHost>) -> Self {
        host.state.borrow_mut().active_requests += 1;
        Self(Rc::clone(host))
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.borrow_mut();
        state.active_requests -= 1;
        state.idle_since_ms = now_ms();
    }
}
