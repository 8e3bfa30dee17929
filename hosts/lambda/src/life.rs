//! Manages the replica of this execution environment.
//!
//! The replica is started by the first event, because Lambda may clone state that is initialised
//! earlier. It stays awake for as long as invocations allow, and is replaced if it stops.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{
    AmqpBroker, Broker, BrokerError, Ended, Grant, InvokeError, Lease, Objects, Phase, Replica, ReplicaOptions, Report,
    Runtime, SystemWorld,
};
use serde_json::Value;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use crate::environment::Environment;

/// How long before Lambda's deadline the replica must be frozen, to leave time for detaching from
/// the broker and reporting to Lambda.
pub const DEADLINE_MARGIN_MS: u64 = 500;
/// How long before the end of its awake period the replica starts to freeze. This is enough for a
/// broker on another continent to confirm the last frames.
const FREEZE_MARGIN_MS: u64 = 250;
/// Time allowed for detaching from the broker at the end of a freeze.
const DETACH_MAX: Duration = Duration::from_millis(FREEZE_MARGIN_MS);
/// How long a freeze waits for a stalled broker when the freeze is delaying a response.
const FREEZE_PATIENCE: Duration = Duration::from_secs(2);
/// How long pending triggers can extend an awake period: enough for one webhook call and the broker
/// round trips around it.
const TRIGGERS_MAX: Duration = Duration::from_secs(15);
/// Interval for polling whether pending triggers have finished.
const TRIGGERS_LOOK: Duration = Duration::from_millis(50);
const CONFIRM_MS: u64 = 10_000;

pub struct Life {
    runtime: Runtime,
    broker: Arc<dyn Broker>,
    environment: Environment,
    /// The running replica, if any. The lock is held during a start, so that only one replica
    /// starts.
    present: Mutex<Option<Present>>,
}

#[derive(Clone)]
pub struct Present {
    pub replica: Replica,
    started: Instant,
    filled_ms: Arc<OnceLock<u64>>,
}

impl Present {
    pub fn filled_ms(&self) -> Option<u64> {
        self.filled_ms.get().copied()
    }

    fn note_filled(&self) {
        self.filled_ms.get_or_init(|| u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX));
    }

    /// Waits until the replica is frozen or has stopped. Returns `false` if `until` passes first.
    pub async fn frozen(&self, until: Instant) -> bool {
        let mut report = self.replica.watch();
        let frozen = report.wait_for(|report| !matches!(report.phase, Phase::Awake { .. }));
        // A closed channel means that the replica has stopped, which counts as frozen.
        timeout_at(until, frozen).await.is_ok()
    }

    /// Freezes the replica once all accepted writes are sent, the broker has made no progress for
    /// the given timeout, or `deadline` passes. Unsent writes stay in memory and are sent after the
    /// thaw.
    pub async fn freeze(&self, patience: Duration, deadline: Instant) {
        let patience = patience.min(deadline.saturating_duration_since(Instant::now()).saturating_sub(DETACH_MAX));
        // If the deadline passes, Lambda freezes the process mid-suspend, and the suspend continues
        // after the thaw.
        let _ = timeout_at(deadline, self.replica.suspend_within(patience)).await;
    }

    /// Keeps the replica awake while a trigger is due or its webhook call is in progress. This
    /// extends the awake period, so the caller must freeze the replica afterwards.
    pub async fn finish_triggers(&self, deadline: Instant) {
        let last = deadline.checked_sub(Duration::from_millis(DEADLINE_MARGIN_MS)).unwrap_or(deadline);
        let left = TRIGGERS_MAX.min(last.saturating_duration_since(Instant::now()));
        let mut is_prolonged = false;
        let finished = async {
            while self.status().await["triggers"]["due"].as_u64() > Some(0) && !self.replica.report().quiet {
                if !std::mem::replace(&mut is_prolonged, true) {
                    self.replica.grant(Grant { until_ms: now_ms() + left.as_millis() as u64, quiet_ms: None }).await;
                }
                sleep(TRIGGERS_LOOK).await;
            }
        };
        // A trigger that does not finish in time is left to the next replica that is awake.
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

    pub fn tell_unsent(&self) {
        let unsent = self.replica.report().unsent_writes;
        if unsent > 0 {
            warn!(
                replica = self.replica.name(),
                "frozen with {unsent} writes that the broker has not accepted: they will be sent after the next \
                 event, and are lost if Lambda shuts this environment down first"
            );
        }
    }

    /// Waits up to `within` for the bootstrap to finish, and returns whether it did.
    pub async fn complete(&self, within: Duration) -> bool {
        let mut report = self.replica.watch();
        let complete = matches!(timeout(within, report.wait_for(|report| report.complete)).await, Ok(Ok(_)));
        if complete {
            // The background task that records the bootstrap time may not have run yet.
            self.note_filled();
        }
        complete
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoAnswer {
    /// No replica is available, so the request was not applied.
    #[error("{0}; nothing was applied: retry the request")]
    NoReplica(String),
    /// The replica accepted the request, but stopped or timed out before responding.
    #[error("the replica did not respond: a write may or may not have been applied")]
    InDoubt,
}

impl Life {
    pub fn new(runtime: Runtime, environment: Environment) -> Result<Self, BrokerError> {
        let broker = Arc::new(AmqpBroker::new(environment.broker.clone())?);
        Ok(Self { runtime, broker, environment, present: Mutex::new(None) })
    }

    pub async fn present(&self) -> Option<Present> {
        self.present.lock().await.clone()
    }

    /// Returns the replica after waking it with `grant`. Starts a new replica if none is running.
    ///
    /// # Errors
    /// [`NoAnswer::NoReplica`] if no replica is available by `deadline`, for example because the
    /// broker is unreachable. The next event tries again.
    pub async fn awake(&self, grant: Grant, deadline: Instant) -> Result<Present, NoAnswer> {
        let too_late = |_| NoAnswer::NoReplica("timed out waiting for a broker connection and a replica".to_owned());
        let mut present = timeout_at(deadline, self.present.lock()).await.map_err(too_late)?;
        if let Some(known) = present.clone() {
            // `grant` waits a bounded time for the broker. If the deadline passes first, it
            // continues after the next thaw.
            if timeout_at(deadline, known.replica.grant(grant)).await.map_err(too_late)? {
                return Ok(known);
            }
            match known.replica.ended().await {
                Ended::Lost(lost) => warn!(replica = known.replica.name(), "{lost}"),
                ended => warn!(replica = known.replica.name(), "{ended}"),
            }
            *present = None;
        }
        let started = timeout_at(deadline, self.start(grant)).await.map_err(too_late)??;
        *present = Some(started.clone());
        Ok(started)
    }

    async fn start(&self, grant: Grant) -> Result<Present, NoAnswer> {
        let options = ReplicaOptions {
            confirm: self.environment.confirm,
            confirm_ms: CONFIRM_MS,
            objects: self.environment.bucket.clone().map(|bucket| bucket as Arc<dyn Objects>),
            save_every_ms: self.environment.save_every.as_millis() as u64,
            hold_folding: self.environment.hold_folding,
            calls: self.environment.trigger_hosts.clone().map(dayfly_engine::webhook::calls),
            prompt: self.environment.prompt,
            lease: Lease::Granted { first: grant, margin_ms: FREEZE_MARGIN_MS },
            ..ReplicaOptions::standing(self.environment.config.clone())
        };
        let started = Instant::now();
        let broker = Arc::clone(&self.broker);
        let replica = Replica::start(&self.runtime, broker, SystemWorld, options)
            .await
            .map_err(|error| NoAnswer::NoReplica(format!("no replica could be started: {error}")))?;
        info!(replica = replica.name(), "started");
        tokio::spawn(log_storing(replica.name().to_owned(), replica.news()));
        let present = Present { replica, started, filled_ms: Arc::new(OnceLock::new()) };
        let (mut report, filled) = (present.replica.watch(), Arc::downgrade(&present.filled_ms));
        tokio::spawn(async move {
            // This task exits when the replica stops, and holds no reference that keeps it alive.
            if report.wait_for(|report| report.complete).await.is_ok()
                && let Some(filled) = filled.upgrade()
            {
                filled.get_or_init(|| u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX));
            }
        });
        // The first awake period starts with the replica. Repeating the grant waits until it has
        // begun.
        if !present.replica.grant(grant).await {
            return Err(NoAnswer::NoReplica(present.replica.ended().await.to_string()));
        }
        Ok(present)
    }

    /// Wakes the replica with `grant` and runs a request on it. A new replica first gets some time
    /// to bootstrap.
    pub async fn invoke(&self, request: &Request, grant: Grant, deadline: Instant) -> Result<Response, NoAnswer> {
        // The replica may stop or go idle between the grant and the request, so retry once.
        for _ in 0..2 {
            let present = self.awake(grant, deadline).await?;
            // Wait for the bootstrap, so that the response includes the peers' data. After the
            // timeout, the replica responds from partial state and marks the response as
            // incomplete.
            let rest = deadline.saturating_duration_since(Instant::now());
            present.complete(self.environment.fill.min(rest / 2)).await;
            match timeout_at(deadline, present.replica.invoke(request.clone())).await {
                Ok(Ok(response)) => return Ok(response),
                // The awake period ended while the request waited for a counter lease. A retry
                // would be cut off with an unknown outcome.
                Ok(Err(InvokeError::NotTaken)) if now_ms() + 2 * FREEZE_MARGIN_MS >= grant.until_ms => break,
                Ok(Err(InvokeError::NotTaken)) => {}
                Ok(Err(InvokeError::InDoubt)) | Err(_) => return Err(NoAnswer::InDoubt),
            }
        }
        Err(NoAnswer::NoReplica("the replica did not accept the request".to_owned()))
    }

    pub async fn leave(&self, deadline: Instant) {
        if let Ok(Some(present)) = timeout_at(deadline, self.present()).await {
            // If the graceful shutdown times out, peers treat the replica as killed.
            let _ = timeout_at(deadline, present.replica.leave()).await;
        }
    }

    /// Freezes the replica, if any, with [`Present::freeze`]. Uses a short timeout, because a
    /// client is waiting for its response.
    pub async fn freeze(&self, deadline: Instant) {
        if let Ok(Some(present)) = timeout_at(deadline, self.present()).await {
            present.finish_triggers(deadline).await;
            present.freeze(FREEZE_PATIENCE, deadline).await;
            present.tell_unsent();
        }
    }
}

/// Logs checkpoint store errors until the replica stops.
async fn log_storing(replica: String, mut reports: watch::Receiver<Report>) {
    let mut logged = 0;
    while let Ok(report) = reports.wait_for(|report| report.vault_errors > logged).await {
        logged = report.vault_errors;
        warn!(replica, "stored state: {}", report.vault_error.as_deref().unwrap_or_default());
    }
}

impl fmt::Debug for Present {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningReplica").field("replica", &self.replica).field("started", &self.started).finish()
    }
}

pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

pub fn instant(at_ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(at_ms.saturating_sub(now_ms()))
}
