//! Connects the HTTP server to the replica, and ensures that the replica is suspended whenever
//! Lambda may freeze the process.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{Replica, Watched, error_response};
use dayfly_server::metrics::{self, Exposition, ResponseCounts};
use dayfly_server::{HttpServerError, Readiness, ReplicaBackend, Woken, lifecycle};
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::host::LambdaHost;
use crate::lifecycle::{DEADLINE_MARGIN_MS, ReplicaUnavailable, instant, now_ms};
use crate::platform::InvokeEvent;

/// How long a request between invocations waits for the `INVOKE` event, which the handler's first
/// request can overtake. It must leave time for requests from a SIGTERM handler, which has 300 ms.
const IDLE_WAIT: Duration = Duration::from_millis(100);
/// How long a request that cannot be served outside an invocation waits for the `INVOKE` event.
const INVOKE_WAIT: Duration = Duration::from_secs(2);
/// The time limit of a request outside a tracked invocation. It exceeds the timeout for a confirm.
const UNTRACKED_REQUEST_MS: u64 = 15_000;
/// The awake period for a watch outside a tracked invocation. The server renews the watch when it
/// ends. It is short, because Lambda may freeze the process meanwhile.
const UNTRACKED_WATCH_MS: u64 = 2_000;
/// How long before the function's timeout a request is abandoned, so that the handler can react.
const LAST_RESPONSE_MS: u64 = 150;
/// Limits a client's retries to the time that the invocation has left.
const TIME_LEFT_HEADER: &str = "dayfly-time-left-ms";
/// The timeout for querying the replica's status for `/metrics`.
const STATUS_MAX: Duration = Duration::from_millis(500);

/// The state of the execution environment, as far as the extension knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvironmentPhase {
    /// SnapStart will clone this process, and clones of a replica would share one writer id.
    Snapshot,
    /// The function is running, but the extension cannot delay the freeze that follows. This is the
    /// case during initialization, without telemetry, and just before the invocation's deadline.
    Untracked,
    /// The handler is running, and the replica may stay awake until `deadline_ms`.
    Invocation { deadline_ms: u64 },
    /// The handler is done.
    Idle,
    /// The replica is leaving the cluster, and must not be restarted.
    Shutdown,
}

impl EnvironmentPhase {
    fn deadline_ms(self) -> Option<u64> {
        if let Self::Invocation { deadline_ms } = self { Some(deadline_ms) } else { None }
    }
}

#[derive(Clone)]
pub struct LayerBackend(Arc<LayerBackendState>);

struct LayerBackendState {
    host: LambdaHost,
    phase: watch::Sender<EnvironmentPhase>,
    /// Shared by requests and held exclusively while suspending, so that neither interrupts the
    /// other.
    requests: RwLock<()>,
    /// The replica that served the latest request.
    replica: Mutex<Option<Replica>>,
    responses: ResponseCounts,
    /// Whether a watch has kept the replica awake at a time when Lambda could freeze the process.
    was_left_awake: AtomicBool,
    /// When Lambda will end the handler that is known to be running.
    timeout_at_ms: watch::Sender<Option<u64>>,
}

impl LayerBackend {
    pub fn new(host: LambdaHost, phase: EnvironmentPhase) -> Self {
        let (requests, replica, responses, was_left_awake, timeout_at_ms) = Default::default();
        let phase = watch::Sender::new(phase);
        Self(Arc::new(LayerBackendState { host, phase, requests, replica, responses, was_left_awake, timeout_at_ms }))
    }

    pub fn enter(&self, phase: EnvironmentPhase) {
        self.0.phase.send_replace(phase);
    }

    /// Sets when Lambda will end the running handler, or that none is known to be running.
    pub fn set_timeout(&self, at_ms: Option<u64>) {
        self.0.timeout_at_ms.send_replace(at_ms);
    }

    fn timeout_at_ms(&self) -> Option<u64> {
        self.0.timeout_at_ms.borrow().filter(|at| *at > now_ms())
    }

    /// Waits until the handler is about to time out. Its first request can overtake the `INVOKE`
    /// event, so that time may become known only during the wait.
    async fn await_last_response(&self) {
        let mut timeouts = self.0.timeout_at_ms.subscribe();
        let known = timeouts.wait_for(|at| *at > Some(now_ms() + LAST_RESPONSE_MS)).await.map(|at| *at);
        if let Ok(Some(at)) = known {
            sleep_until(instant(at - LAST_RESPONSE_MS)).await;
        }
    }

    /// Waits for the requests in progress until `deadline`, and then for the replica to suspend as
    /// the `linger` setting demands.
    pub async fn finish_invocation(&self, invoked: &InvokeEvent, deadline: Instant) {
        let _exclusive = timeout_at(deadline, self.0.requests.write()).await;
        self.0.host.finish_invocation(invoked).await;
    }

    /// Suspends the replica after the requests in progress, unless the end of an invocation will.
    pub async fn suspend_outside_invocation(&self, deadline: Instant) {
        let _exclusive = timeout_at(deadline, self.0.requests.write()).await;
        if self.phase().deadline_ms().is_none() {
            self.0.host.manager().freeze(deadline).await;
        }
    }

    /// Suspends a replica that may have been frozen while awake. It would otherwise serve reads
    /// before the writes that arrived during the freeze, since it drains its inbox only on waking.
    async fn suspend_if_left_awake(&self) {
        if !self.0.was_left_awake.load(Ordering::SeqCst) {
            return;
        }
        let _exclusive = self.0.requests.write().await;
        if self.0.was_left_awake.swap(false, Ordering::SeqCst) {
            self.0.host.manager().freeze(instant(now_ms() + UNTRACKED_WATCH_MS)).await;
        }
    }

    /// Rejects further requests, and makes the replica leave the cluster by `deadline`.
    pub async fn shut_down(&self, deadline: Instant) {
        self.enter(EnvironmentPhase::Shutdown);
        self.0.host.leave(deadline).await;
    }

    fn phase(&self) -> EnvironmentPhase {
        *self.0.phase.borrow()
    }

    async fn await_phase(&self, is_wanted: impl FnMut(&EnvironmentPhase) -> bool) {
        // Waiting cannot fail, because `self` keeps the channel open.
        let _ = self.0.phase.subscribe().wait_for(is_wanted).await;
    }

    /// Admits a request for the replica `name`, or for any. Returns a guard that keeps the replica
    /// from being suspended, and the invocation's deadline if one is being tracked.
    async fn admit(&self, name: Option<&str>) -> Result<(RwLockReadGuard<'_, ()>, Option<u64>), HttpServerError> {
        if name.is_some_and(|name| self.replicas().iter().all(|replica| replica.name() != name)) {
            return Err(no_replica("this function has no replica with that name"));
        }
        let mut guard = self.0.requests.read().await;
        if let phase @ (EnvironmentPhase::Idle | EnvironmentPhase::Snapshot) = self.phase() {
            drop(guard);
            let limit = if phase == EnvironmentPhase::Idle { IDLE_WAIT } else { INVOKE_WAIT };
            let _ = timeout(limit, self.await_phase(|next| *next != phase)).await;
            guard = self.0.requests.read().await;
        }
        match self.phase() {
            EnvironmentPhase::Snapshot => Err(no_replica(
                "with SnapStart, only the handler can use Dayfly, because a snapshot would clone the replica",
            )),
            EnvironmentPhase::Shutdown => Err(no_replica("Lambda is shutting this environment down")),
            EnvironmentPhase::Invocation { deadline_ms } => Ok((guard, Some(deadline_ms))),
            EnvironmentPhase::Untracked | EnvironmentPhase::Idle => Ok((guard, None)),
        }
    }

    async fn serve(&self, name: Option<&str>, request: Request) -> Result<Response, HttpServerError> {
        self.suspend_if_left_awake().await;
        let (guard, tracked) = self.admit(name).await?;
        let (host, deadline_ms) = (&self.0.host, tracked.unwrap_or_else(|| now_ms() + UNTRACKED_REQUEST_MS));
        let response = host.manager().invoke(&request, host.grant(deadline_ms), instant(deadline_ms)).await;
        if let Some(running) = host.manager().running().await {
            self.remember(&running.replica);
        }
        drop(guard);
        if tracked.is_none() {
            // Only the wait for this response stops Lambda from freezing the process.
            self.suspend_outside_invocation(instant(deadline_ms)).await;
        }
        Ok(response?)
    }

    fn remember(&self, replica: &Replica) {
        *self.0.replica.lock().unwrap_or_else(PoisonError::into_inner) = Some(replica.clone());
    }
}

impl ReplicaBackend for LayerBackend {
    async fn invoke(&self, name: Option<&str>, request: Request) -> Result<Response, HttpServerError> {
        let result = tokio::select! {
            biased;
            result = self.serve(name, request) => result,
            () = self.await_last_response() => Err(HttpServerError::InDoubt),
        };
        let Some(at) = self.timeout_at_ms() else { return result };
        let replica = || self.replicas().pop().map(|it| it.name().to_owned()).unwrap_or_default();
        let mut response = result.unwrap_or_else(|error| error_response(&replica(), error.into()));
        if response.status == 503 {
            let left_ms = at.saturating_sub(now_ms() + DEADLINE_MARGIN_MS);
            response.headers.push((TIME_LEFT_HEADER.to_owned(), left_ms.to_string()));
        }
        Ok(response)
    }

    async fn watch(&self, name: Option<&str>, request: Request) -> Result<Watched, HttpServerError> {
        // A stream that outlives its invocation continues in the next one.
        self.await_phase(|phase| *phase != EnvironmentPhase::Idle).await;
        // Outside an invocation, two streams would suspend the replica for each other forever.
        if self.phase().deadline_ms().is_some() {
            self.suspend_if_left_awake().await;
        }
        let (_guard, tracked) = self.admit(name).await?;
        self.0.was_left_awake.fetch_or(tracked.is_none(), Ordering::SeqCst);
        let (host, deadline_ms) = (&self.0.host, tracked.unwrap_or_else(|| now_ms() + UNTRACKED_WATCH_MS));
        let running = host.manager().ensure_awake(host.grant(deadline_ms), instant(deadline_ms)).await?;
        self.remember(&running.replica);
        running.replica.watch_read(request).await.map_err(|_| no_replica("the replica did not accept the watch"))
    }

    async fn wake(&self, name: Option<&str>, period: Duration) -> Result<Woken, HttpServerError> {
        let _ = timeout(INVOKE_WAIT, self.await_phase(|phase| phase.deadline_ms().is_some())).await;
        self.suspend_if_left_awake().await;
        let (_guard, tracked) = self.admit(name).await?;
        let deadline_ms =
            tracked.ok_or_else(|| no_replica("the replica can only be kept awake during an invocation"))?;
        let started = self.replicas().is_empty().then(std::time::Instant::now);
        let until_ms = (now_ms() + period.as_millis() as u64).min(deadline_ms);
        let replica = self.0.host.keep_awake(until_ms, deadline_ms).await?.replica;
        self.remember(&replica);
        Ok(Woken { replica, started, always_awake: false })
    }

    fn replicas(&self) -> Vec<Replica> {
        self.0.replica.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    /// A missing or failed replica does not count, because the next request starts a new one.
    fn is_alive(&self) -> bool {
        self.phase() != EnvironmentPhase::Shutdown
    }

    fn readiness(&self) -> Readiness {
        let Some(reports) = self.replicas().pop().map(|replica| [replica.report()]) else { return Readiness::Ready };
        lifecycle::blocked(&reports).or_else(|| lifecycle::unstored(&reports)).unwrap_or(Readiness::Ready)
    }

    async fn metrics(&self) -> String {
        let mut page = Exposition::default();
        if let Some(replica) = self.replicas().pop() {
            let status = metrics::status_within(&replica, STATUS_MAX).await;
            metrics::write_replicas(&mut page, &[metrics::observe(&replica, status)]);
        }
        metrics::write_process(&mut page, &self.0.responses);
        page.into_text()
    }

    fn count(&self, response: metrics::ResponseSample) {
        self.0.responses.count(response);
    }
}

impl From<ReplicaUnavailable> for HttpServerError {
    fn from(error: ReplicaUnavailable) -> Self {
        match error {
            ReplicaUnavailable::NoReplica(reason) => Self::NoReplica(reason),
            ReplicaUnavailable::InDoubt => Self::InDoubt,
        }
    }
}

fn no_replica(reason: &str) -> HttpServerError {
    HttpServerError::NoReplica(reason.to_owned())
}
