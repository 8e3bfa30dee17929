//! Manages the replica of this execution environment.
//!
//! The replica is started by the first event, because Lambda may clone state that is initialised
//! earlier. It stays awake for as long as invocations allow, and is replaced if it stops.

use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dayfly_common::short::has_urgent_work;
use dayfly_driver::GRANT_MARGIN_MS;
use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{
    AmqpBroker, Broker, BrokerError, Ended, Grant, InvokeError, Lease, Objects, Phase, Replica, ReplicaOptions, Report,
    Runtime, StartError, SystemWorld,
};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::warn;

use crate::environment::LambdaSettings;

/// How long before Lambda's deadline the replica must be frozen, to leave time for detaching from
/// the broker and reporting to Lambda.
pub const DEADLINE_MARGIN_MS: u64 = 500;
/// How long after the end of its grant the replica may still respond. Only then does it stop
/// waiting for the broker, and report why a write is unconfirmed.
const LAST_RESPONSE_MAX: Duration = Duration::from_millis(DEADLINE_MARGIN_MS / 2);
/// Time allowed for detaching from the broker at the end of a freeze.
const DETACH_MAX: Duration = Duration::from_millis(GRANT_MARGIN_MS);
/// How long to wait for an unresponsive broker before freezing the replica, if a client's response
/// is held back until the replica is frozen.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the replica may stay awake beyond its scheduled freeze to finish pending triggers:
/// enough for one webhook call and the broker round trips around it.
const TRIGGERS_MAX: Duration = Duration::from_secs(15);
/// Interval for polling whether pending triggers have finished.
const TRIGGERS_POLL_INTERVAL: Duration = Duration::from_millis(50);

type Starting = Pin<Box<dyn Future<Output = Result<Replica, StartError>> + Send>>;

pub struct ReplicaManager {
    runtime: Runtime,
    broker: Arc<dyn Broker>,
    environment: LambdaSettings,
    /// The running replica, if any. The lock is held during a start, so that only one replica
    /// starts.
    running: Mutex<Option<RunningReplica>>,
    /// A start that a deadline has interrupted. Loading a bucket can take several invocations.
    loading: Mutex<Option<Starting>>,
    start_failure: std::sync::Mutex<Option<String>>,
}

#[derive(Clone, Debug)]
pub struct RunningReplica {
    pub replica: Replica,
}

impl RunningReplica {
    pub fn bootstrap_ms(&self) -> Option<u64> {
        self.replica.report().bootstrap_time.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
    }

    pub fn is_frozen(&self) -> bool {
        self.replica.report().phase == Phase::Frozen
    }

    /// Waits until the replica is frozen or has stopped. Returns `false` if `until` passes first.
    pub async fn wait_frozen(&self, until: Instant) -> bool {
        let mut report = self.replica.watch();
        let frozen_report = report.wait_for(|report| !matches!(report.phase, Phase::Awake { .. }));
        // A closed channel means that the replica has stopped, which counts as frozen.
        timeout_at(until, frozen_report).await.is_ok()
    }

    /// Waits until the replica has bootstrapped or is frozen, or `until` passes.
    pub async fn finish_bootstrap(&self, until: Instant) {
        let mut report = self.replica.watch();
        let is_over = |report: &Report| report.complete || !matches!(report.phase, Phase::Awake { .. });
        let _ = timeout_at(until, report.wait_for(is_over)).await;
    }

    /// Freezes the replica as soon as one of these happens: all accepted writes are sent, the
    /// broker makes no progress for `stall_timeout`, or `deadline` passes. Unsent writes stay in
    /// memory and are sent when the replica resumes.
    pub async fn freeze(&self, stall_timeout: Duration, deadline: Instant) {
        let stall_timeout =
            stall_timeout.min(deadline.saturating_duration_since(Instant::now()).saturating_sub(DETACH_MAX));
        // Ignore a timeout: Lambda then freezes the process while the replica is suspending, and
        // the replica finishes suspending when the process resumes.
        let _ = timeout_at(deadline, self.replica.suspend_within(stall_timeout)).await;
    }

    /// Keeps the replica awake while a trigger (an action that fires when a value reaches a
    /// threshold) is due or is calling its webhook, or a peer fetches data that only this replica
    /// has. This postpones the scheduled freeze, so the caller must freeze the replica afterwards.
    pub async fn finish_triggers(&self, deadline: Instant) {
        let last = deadline.checked_sub(Duration::from_millis(DEADLINE_MARGIN_MS)).unwrap_or(deadline);
        let left = TRIGGERS_MAX.min(last.saturating_duration_since(Instant::now()));
        let mut is_prolonged = false;
        let finished = async {
            while has_urgent_work(&self.status().await) && !self.replica.report().quiet {
                if !std::mem::replace(&mut is_prolonged, true) {
                    self.replica.grant(Grant { until_ms: now_ms() + left.as_millis() as u64, quiet_ms: None }).await;
                }
                sleep(TRIGGERS_POLL_INTERVAL).await;
            }
        };
        // If a trigger does not finish in time, the next replica that is awake runs it.
        if !left.is_zero() {
            let _ = timeout(left, finished).await;
        }
    }

    /// Returns the replica's `/v1/status` document, or JSON null while it is frozen.
    pub async fn status(&self) -> Value {
        let (method, path) = ("GET".into(), "/v1/status".into());
        let request = Request { method, path, query: String::new(), headers: vec![], body: vec![] };
        let status = self.replica.peek(request).await;
        status.and_then(|status| serde_json::from_slice(&status.body).ok()).unwrap_or_default()
    }

    pub fn warn_about_unsent_writes(&self) {
        let unsent = self.replica.report().unsent_writes;
        if unsent > 0 {
            warn!(
                replica = self.replica.name(),
                "the replica was frozen with {unsent} writes that the broker has not accepted: they will be sent after the next \
                 event, and are lost if Lambda shuts this environment down first"
            );
        }
    }

    /// Waits up to `within` for the bootstrap to finish, and returns whether it did.
    pub async fn wait_complete(&self, within: Duration) -> bool {
        let mut report = self.replica.watch();
        matches!(timeout(within, report.wait_for(|report| report.complete)).await, Ok(Ok(_)))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicaUnavailable {
    /// No replica is available, so the request was not applied.
    #[error("{0}; nothing was applied: retry the request")]
    NoReplica(String),
    /// The replica accepted the request, but stopped or timed out before responding.
    #[error("the replica did not respond: a write may or may not have been applied")]
    InDoubt,
}

impl ReplicaManager {
    pub fn new(runtime: Runtime, environment: LambdaSettings) -> Result<Self, BrokerError> {
        let broker: Arc<dyn Broker> = match &environment.bucket_broker {
            Some(bucket) => Arc::new(bucket.clone()),
            None => Arc::new(AmqpBroker::new(environment.broker.clone())?),
        };
        Ok(Self {
            runtime,
            broker,
            environment,
            running: Mutex::new(None),
            loading: Mutex::new(None),
            start_failure: None.into(),
        })
    }

    pub fn settings(&self) -> &LambdaSettings {
        &self.environment
    }

    pub async fn running(&self) -> Option<RunningReplica> {
        self.running.lock().await.clone()
    }

    /// Wakes the replica until the time set by `grant`, and returns it. Starts a new replica if
    /// none is running.
    ///
    /// # Errors
    /// [`ReplicaUnavailable::NoReplica`] if no replica is available by `deadline`, for example
    /// because the broker is unreachable. The next event tries again.
    pub async fn ensure_awake(&self, grant: Grant, deadline: Instant) -> Result<RunningReplica, ReplicaUnavailable> {
        let too_late =
            |_| ReplicaUnavailable::NoReplica("timed out waiting for a broker connection and a replica".to_owned());
        let mut running = timeout_at(deadline, self.running.lock()).await.map_err(too_late)?;
        if let Some(existing) = running.clone() {
            // Waking the replica may wait for the broker. If the invocation's deadline passes
            // first, the wake-up continues when Lambda next resumes the process.
            if timeout_at(deadline, existing.replica.grant(grant)).await.map_err(too_late)? {
                return Ok(existing);
            }
            match existing.replica.ended().await {
                Ended::Lost(lost) => warn!(replica = existing.replica.name(), "{lost}"),
                ended => warn!(replica = existing.replica.name(), "{ended}"),
            }
            *running = None;
        }
        let started = timeout_at(deadline, self.start(grant)).await.map_err(too_late).flatten();
        let started = started.inspect_err(|error| self.log_start_failure(error))?;
        *running = Some(started.clone());
        Ok(started)
    }

    /// Logs why no replica started, unless the last attempt failed for the same reason.
    fn log_start_failure(&self, error: &ReplicaUnavailable) {
        let mut last = self.start_failure.lock().unwrap_or_else(PoisonError::into_inner);
        if let ReplicaUnavailable::NoReplica(reason) = error
            && last.replace(reason.clone()).as_ref() != Some(reason)
        {
            warn!("{reason}");
        }
    }

    async fn start(&self, grant: Grant) -> Result<RunningReplica, ReplicaUnavailable> {
        let options = ReplicaOptions {
            objects: self.environment.bucket.clone().map(|bucket| bucket as Arc<dyn Objects>),
            save_every_ms: self.environment.save_every.as_millis() as u64,
            hold_folding: self.environment.hold_folding,
            calls: self.environment.trigger_hosts.clone().map(dayfly_engine::webhook::calls),
            prompt: self.environment.adaptive_batching,
            lease: Lease::Granted { first: grant, margin_ms: GRANT_MARGIN_MS },
            ..ReplicaOptions::standing(self.environment.config.clone()).with_durability(&self.environment.durability)
        };
        let replica = self
            .start_or_continue(options)
            .await
            .map_err(|error| ReplicaUnavailable::NoReplica(format!("no replica could be started: {error}")))?;
        let running = RunningReplica { replica };
        // `grant` sets how long the replica stays awake, and was already passed at startup. Send it
        // again because this call waits until the replica is awake.
        if !running.replica.grant(grant).await {
            return Err(ReplicaUnavailable::NoReplica(running.replica.ended().await.to_string()));
        }
        Ok(running)
    }

    async fn start_or_continue(&self, options: ReplicaOptions) -> Result<Replica, StartError> {
        let (runtime, broker, short) = (self.runtime.clone(), Arc::clone(&self.broker), self.environment.short);
        let start: Starting =
            Box::pin(async move { Replica::start_with(&runtime, broker, SystemWorld, options, short).await });
        if self.broker.bucket().is_none() {
            return start.await;
        }
        let mut loading = self.loading.lock().await;
        let started = loading.get_or_insert(start).await;
        *loading = None;
        started
    }

    /// Wakes the replica for the period in `grant` and runs a request on it. A new replica first
    /// gets some time to bootstrap.
    pub async fn invoke(
        &self,
        request: &Request,
        grant: Grant,
        deadline: Instant,
    ) -> Result<Response, ReplicaUnavailable> {
        let request = with_response_limit(request);
        // The replica may stop or freeze between being woken and receiving the request, so retry
        // once.
        for _ in 0..2 {
            let running = self.ensure_awake(grant, deadline).await?;
            // A replica that is still bootstrapping responds with `not_yet`, so wait for it.
            // Without a broker there is nothing to wait for.
            let rest = deadline.saturating_duration_since(Instant::now());
            if !running.is_frozen() && running.replica.report().unlinked.is_none() {
                running.wait_complete(self.environment.bootstrap_wait.min(rest / 2)).await;
            }
            match timeout_at(deadline + LAST_RESPONSE_MAX, running.replica.invoke(request.clone())).await {
                Ok(Ok(response)) => return Ok(response),
                // The request was not applied: the replica had to freeze while the request waited
                // for the right to decrement a bounded counter. Do not retry, because the deadline
                // would interrupt the retry and leave its outcome unknown.
                Ok(Err(InvokeError::NotTaken)) if now_ms() + 2 * GRANT_MARGIN_MS >= grant.until_ms => break,
                Ok(Err(InvokeError::NotTaken)) => {}
                Ok(Err(InvokeError::InDoubt)) | Err(_) => return Err(ReplicaUnavailable::InDoubt),
            }
        }
        Err(ReplicaUnavailable::NoReplica("the replica did not accept the request".to_owned()))
    }

    /// Ends a short invocation, and waits until the replica is frozen or `deadline` passes.
    pub async fn finish_invocation(&self, running: &RunningReplica, deadline: Instant) {
        // After a timeout, the replica finishes suspending when the process resumes.
        let _ = timeout_at(deadline, running.replica.finish_invocation()).await;
    }

    pub async fn leave(&self, deadline: Instant) {
        if let Ok(Some(running)) = timeout_at(deadline, self.running()).await {
            // If the graceful shutdown times out, peers treat the replica as if it had been killed.
            let _ = timeout_at(deadline, running.replica.leave()).await;
            let (replica, unsent) = (running.replica.name(), running.replica.report().unsent_writes);
            if unsent > 0 {
                warn!(replica, "the replica stopped with {unsent} writes that the broker has not accepted");
            }
        }
    }

    /// Freezes the replica, if any, with [`RunningReplica::freeze`]. Uses a short timeout, because
    /// a client is waiting for its response.
    pub async fn freeze(&self, deadline: Instant) {
        if let Ok(Some(running)) = timeout_at(deadline, self.running()).await {
            if self.environment.short.is_some() {
                self.finish_invocation(&running, deadline).await;
            } else {
                running.finish_triggers(deadline).await;
                running.freeze(FREEZE_TIMEOUT, deadline).await;
            }
            running.warn_about_unsent_writes();
        }
    }
}

/// Copies a request, and limits its response to what Lambda can return. Rendering a larger value
/// could exhaust the function's memory.
pub fn with_response_limit(request: &Request) -> Request {
    let mut request = request.clone();
    request.headers.push(("dayfly-response-max".to_owned(), crate::response::RESPONSE_BYTES_MAX.to_string()));
    request
}

pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

pub fn instant(at_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(at_ms.saturating_sub(now_ms()))
}
