//! Handles Lambda events by dispatching them to the replica, and keeps the replica awake after a
//! response through the internal extension.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dayfly_common::http::HostError;
use dayfly_common::http::wait::{
    COMMENT, RETRY, STREAM_HEADERS, WaitOptions, ends_stream, event_if_changed, is_not_yet, is_read, write_retry_pauses,
};
use dayfly_common::http::wake::{self, WakeStatus};
use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{Gate, Grant, LEAVE_TIMEOUT};
use lambda_runtime::{Diagnostic, LambdaEvent};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{debug, info, warn};

use crate::environment::Linger;
use crate::event::{self, InvocationEvent, MessageBatch};
use crate::lifecycle::{
    DEADLINE_MARGIN_MS, ReplicaManager, ReplicaUnavailable, RunningReplica, instant, now_ms, with_response_limit,
};
use crate::metrics::MetricsLog;
use crate::platform::{Extension, InvokeEvent};
use crate::response::{self, ResponseFormat};

/// The shortest time for which the replica promises its peers to stay awake: enough to start,
/// respond and have the broker confirm its writes. The replica still freezes earlier if the
/// `linger` setting (how long to stay awake after a response) is shorter.
const MIN_AWAKE_MS: u64 = 5_000;
/// Time reserved before the invocation's deadline for sending the response to a long poll.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);
/// How long an event stream waits for its next event.
const STREAM_MAX: Duration = Duration::from_secs(25);
/// SSE directive that makes a browser reconnect immediately, since each connection delivers only
/// one event.
const RETRY_AT_ONCE: &[u8] = b"retry: 10\n\n";
/// How long before the replica's scheduled freeze the host checks whether any triggers still have
/// to run.
const TRIGGERS_AHEAD: Duration = Duration::from_millis(400);
/// Every message of a peer ends a replica's idle time. In a busy cluster, it is therefore frozen
/// this long after it could have been idle for long enough.
const BUSY_LINGER: Duration = Duration::from_secs(1);
/// How long a bootstrap delays the freeze of a replica that lingers until it is idle.
const BOOTSTRAP_LINGER: Duration = Duration::from_secs(15);
/// How many request ids of completed invocations are remembered. A short history suffices, because
/// Lambda runs one invocation at a time.
const COMPLETED_IDS_MAX: usize = 64;
/// The Lambda extension waits for the replica to freeze, but gives up this long before the
/// invocation's deadline.
const EXTENSION_MARGIN_MS: u64 = 100;

pub struct LambdaHost {
    manager: ReplicaManager,
    gate: Option<Gate>,
    /// The response to callers that IAM has not identified, unless they are served.
    closed: Option<HostError>,
    linger: Linger,
    metrics: Option<MetricsLog>,
    /// Whether the Lambda extension is running, which stops Lambda from freezing the process right
    /// after a response.
    lingers: AtomicBool,
    /// Unix time in milliseconds before which the Lambda extension must not freeze the replica.
    lingers_until_ms: AtomicU64,
    completed_ids: watch::Sender<VecDeque<String>>,
}

impl LambdaHost {
    pub fn new(manager: ReplicaManager, gate: Option<Gate>, linger: Linger) -> Self {
        let (lingers, lingers_until_ms) = (AtomicBool::new(false), AtomicU64::new(0));
        let completed_ids = watch::Sender::new(VecDeque::new());
        let metrics = MetricsLog::new(manager.settings());
        Self { manager, gate, closed: None, linger, metrics, lingers, lingers_until_ms, completed_ids }
    }

    /// Sets the response to callers that IAM has not identified.
    pub fn rejecting_anonymous(self, closed: Option<HostError>) -> Self {
        Self { closed, ..self }
    }

    pub fn manager(&self) -> &ReplicaManager {
        &self.manager
    }

    /// Handles one event. If the extension is not running, freezes the replica before returning.
    ///
    /// # Errors
    /// Fails if the event is unrecognised, or if a wake or queue event cannot be processed.
    /// Failures of HTTP requests are returned as HTTP error responses instead.
    pub async fn handle_event(&self, event: LambdaEvent<Value>) -> Result<Value, Diagnostic> {
        let (id, began_ms) = (event.context.request_id, now_ms());
        let deadline_ms = absolute_deadline_ms(event.context.deadline, began_ms).saturating_sub(DEADLINE_MARGIN_MS);
        let format = ResponseFormat::of(&event.payload);
        let closed = self.closed.as_ref().filter(|_| crate::event::is_anonymous(&event.payload));
        let outcome = match InvocationEvent::read(event.payload) {
            Ok(InvocationEvent::Http(request)) => {
                let response = match closed {
                    _ if request.path == event::HEALTH_PATH => response::healthy(),
                    Some(error) => response::error(error),
                    None => self.http(&id, request, deadline_ms).await,
                };
                let response = format.apply(response);
                if let Some(metrics) = self.metrics.as_ref().filter(|_| response["statusCode"].as_u64() >= Some(500)) {
                    metrics.report_server_error();
                }
                Ok(response)
            }
            Ok(InvocationEvent::Wake { seconds }) => {
                self.wake(seconds, deadline_ms).await.map_err(|error| failure("Dayfly.NoReplica", &error))
            }
            Ok(InvocationEvent::MessageBatch(messages)) => self.messages(messages, deadline_ms).await,
            Err(unknown) => Err(failure("Dayfly.UnknownEvent", &unknown)),
        };
        if let Err(error) = &outcome {
            warn!(request_id = id, error = error.error_type, "{}", error.error_message);
        }
        if !self.lingers.load(Ordering::SeqCst) {
            self.report_state(instant(deadline_ms)).await;
            self.manager.freeze(instant(deadline_ms)).await;
        }
        debug!(request_id = id, ms = now_ms().saturating_sub(began_ms), "answered");
        outcome
    }

    /// Shuts the replica down gracefully, if one is running. Returns by `deadline`.
    pub async fn leave(&self, deadline: Instant) {
        self.manager.leave(deadline).await;
    }

    pub fn record_completed(&self, id: String) {
        self.completed_ids.send_modify(|completed_ids| {
            completed_ids.truncate(COMPLETED_IDS_MAX - 1);
            completed_ids.push_front(id);
        });
    }

    async fn http(&self, id: &str, mut request: Request, deadline_ms: u64) -> Value {
        let mut expiry_ms = None;
        if let Some(gate) = &self.gate {
            match gate.authorize(&request).await {
                Ok(Ok(pass)) => (request.query, expiry_ms) = (pass.query, pass.until),
                Ok(Err(rejection)) => return response::from_replica(rejection),
                Err(reason) => return response::error(&HostError::unchecked_token(&reason)),
            }
        }
        let request = &request;
        if request.path == wake::PATH {
            return self.wake_over_http(request, deadline_ms).await;
        }
        let headers = request.headers.iter().map(|(name, value)| (&**name, &**value));
        let waits = WaitOptions::of((&request.method, &request.path), headers).until(expiry_ms, now_ms);
        let result = match waits.stream {
            true => self.event(request, &waits, deadline_ms).await,
            false => self.long_poll(request, waits.timeout.unwrap_or_default(), deadline_ms).await,
        };
        match result {
            Ok(response) => {
                if response.status >= 500 {
                    info!(request_id = id, method = request.method, status = response.status, "request");
                }
                response::from_replica(response)
            }
            Err(error) => {
                warn!(request_id = id, method = request.method, "{error}");
                if waits.stream { response::empty_stream() } else { unavailable_response(&error) }
            }
        }
    }

    /// Runs a request, and again whenever its result may have changed, until its condition is met,
    /// the timeout expires, or the invocation's deadline is near.
    async fn long_poll(
        &self,
        request: &Request,
        max_wait: Duration,
        deadline_ms: u64,
    ) -> Result<Response, ReplicaUnavailable> {
        let deadline = instant(deadline_ms);
        let until = (Instant::now() + max_wait).min(deadline.checked_sub(RESPONSE_MARGIN).unwrap_or(deadline));
        let mut pauses = write_retry_pauses();
        loop {
            let response = self.manager.invoke(request, self.grant(deadline_ms), deadline).await?;
            if !is_not_yet(response.status, &response.body) || Instant::now() >= until {
                return Ok(response);
            }
            let waiting = async {
                if !is_read(&request.method, &request.path) || self.await_change(request, deadline_ms).await.is_none() {
                    sleep(pauses.next().unwrap_or_default()).await;
                }
            };
            let _ = timeout_at(until, waiting).await;
        }
    }

    /// Waits until a read has a result. Returns `None` if the replica freezes or stops first.
    async fn await_change(&self, request: &Request, deadline_ms: u64) -> Option<()> {
        let replica = self.manager.running().await?.replica;
        let mut watched = replica.watch_read(with_response_limit(request)).await.ok()?;
        // A watch does not keep the replica awake, so the grant is renewed before it runs out.
        let renewal = match self.linger {
            Linger::Quiet(quiet) => quiet / 2,
            Linger::Confirmed | Linger::For(_) => Duration::from_millis(MIN_AWAKE_MS / 2),
        };
        loop {
            match timeout(renewal, watched.next()).await {
                Ok(Some(response)) if is_not_yet(response.status, &response.body) => {}
                Ok(response) => return response.map(drop),
                Err(_) => replica.grant(self.grant(deadline_ms)).await.then_some(())?,
            }
        }
    }

    /// Serves one event of a server-sent event stream. Lambda buffers the whole response, so the
    /// stream ends after one event and the browser reconnects for the next.
    async fn event(
        &self,
        request: &Request,
        waits: &WaitOptions,
        deadline_ms: u64,
    ) -> Result<Response, ReplicaUnavailable> {
        let mut request = request.clone();
        if let Some(last) = &waits.last_event {
            request.headers.push(("if-none-match".to_owned(), format!("\"{last}\"")));
        }
        let max_wait = [waits.valid_for, waits.timeout].into_iter().flatten().fold(STREAM_MAX, Duration::min);
        let mut response = self.long_poll(&request, max_wait, deadline_ms).await?;
        response.body =
            match (response.status, event_if_changed(response.status, &response.headers, &response.body, &mut None)) {
                (_, Some(event)) => [RETRY_AT_ONCE, &event].concat(),
                (304, None) => [RETRY_AT_ONCE, COMMENT].concat(),
                _ if ends_stream(response.status, &response.headers) => return Ok(response),
                _ => [RETRY, COMMENT].concat(),
            };
        response.status = 200;
        response.headers.retain(|(name, _)| name != "content-type");
        response.headers.extend(STREAM_HEADERS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(response)
    }

    async fn wake_over_http(&self, request: &Request, deadline_ms: u64) -> Value {
        if request.method != "POST" {
            return response::error(&HostError::bad_method("POST"));
        }
        let body = serde_json::from_slice(&request.body).map_err(|error| format!("the body is not JSON: {error}"));
        let seconds = match body.and_then(|body| event::wake_seconds(&body)) {
            Ok(seconds) => seconds,
            Err(message) => return response::error(&HostError::new(400, "bad_request", message)),
        };
        match self.wake(seconds, deadline_ms).await {
            Ok(woken) => response::json(200, &woken),
            Err(error) => unavailable_response(&error),
        }
    }

    /// Keeps the replica awake for `seconds`. Responds once the replica has bootstrapped, or when
    /// half of `seconds` has passed.
    async fn wake(&self, seconds: f64, deadline_ms: u64) -> Result<Value, ReplicaUnavailable> {
        let began_ms = now_ms();
        let wanted = Duration::from_secs_f64(seconds);
        let until_ms = (began_ms + u64::try_from(wanted.as_millis()).unwrap_or(u64::MAX)).min(deadline_ms);
        let running = self.keep_awake(until_ms, deadline_ms).await?;
        let half = Duration::from_millis(until_ms.saturating_sub(began_ms) / 2);
        let rest = half.saturating_sub(Duration::from_millis(now_ms().saturating_sub(began_ms)));
        let complete = running.wait_complete(rest).await;
        let status = timeout(rest.max(Duration::from_secs(1)), running.status()).await.unwrap_or_default();
        Ok(WakeStatus {
            replica: running.replica.name(),
            complete,
            awake_until: Some(until_ms),
            filled_ms: running.bootstrap_ms(),
            root: status["root"].as_str(),
        }
        .to_json())
    }

    /// Wakes the replica, and keeps it awake until `until_ms` even if the handler is done earlier.
    pub async fn keep_awake(&self, until_ms: u64, deadline_ms: u64) -> Result<RunningReplica, ReplicaUnavailable> {
        self.lingers_until_ms.fetch_max(until_ms, Ordering::SeqCst);
        let running = self.manager.ensure_awake(Grant { until_ms, quiet_ms: None }, instant(deadline_ms)).await?;
        let period = Duration::from_millis(until_ms.saturating_sub(now_ms()));
        let _ = timeout_at(instant(deadline_ms), running.replica.keep_polling(period)).await;
        Ok(running)
    }

    /// Delivers messages from Lambda's RabbitMQ event source to the replica. On success, the event
    /// source removes the messages from their queue, so this first waits until the broker has
    /// confirmed everything that the replica published in response.
    async fn messages(&self, messages: MessageBatch, deadline_ms: u64) -> Result<Value, Diagnostic> {
        let (received, broken) = (messages.bodies.len(), messages.broken);
        if broken > 0 {
            warn!(broken, "dropped event source messages that are not valid base64");
        }
        let deadline = instant(deadline_ms);
        let no_replica = |error: ReplicaUnavailable| failure("Dayfly.NoReplica", &error);
        let running = self.manager.ensure_awake(self.grant(deadline_ms), deadline).await.map_err(no_replica)?;
        if running.is_frozen() {
            // A replica within its staleness bound stays frozen, and would drop the messages.
            let _ = timeout_at(deadline, running.replica.wake(deadline_ms)).await;
        }
        let bodies: Vec<Bytes> = messages.bodies.into_iter().map(Bytes::from).collect();
        match timeout_at(deadline, running.replica.deliver(bodies)).await {
            Ok(true) => Ok(json!({ "received": received, "broken": broken })),
            Ok(false) | Err(_) => {
                let reason = "the replica did not finish processing the messages from the \
                              RabbitMQ event source in time, so they must be redelivered";
                Err(failure("Dayfly.NotDone", &reason))
            }
        }
    }

    /// Returns how long the replica may stay awake for an invocation that ends at `deadline_ms`.
    pub fn grant(&self, deadline_ms: u64) -> Grant {
        let now_ms = now_ms();
        match self.linger {
            Linger::Confirmed => Grant { until_ms: deadline_ms, quiet_ms: Some(0) },
            Linger::Quiet(quiet) => {
                let quiet_ms = u64::try_from(quiet.as_millis()).unwrap_or(u64::MAX);
                Grant { until_ms: deadline_ms, quiet_ms: Some(quiet_ms) }
            }
            Linger::For(time) => {
                let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
                self.lingers_until_ms.fetch_max(now_ms + time_ms, Ordering::SeqCst);
                Grant { until_ms: (now_ms + time_ms.max(MIN_AWAKE_MS)).min(deadline_ms), quiet_ms: None }
            }
        }
    }

    /// Records that the Lambda extension task ([`LambdaHost::linger`]) freezes the replica after
    /// each response, so the event handler need not. Must be called before the first event.
    pub fn enable_linger(&self) {
        self.lingers.store(true, Ordering::SeqCst);
    }

    /// Runs the Lambda extension's loop. After each invocation, it stops Lambda from freezing the
    /// process until the replica has suspended. Returns if the extension fails, after which the
    /// event handler suspends the replica before each response.
    pub async fn linger(&self, extension: &Extension) {
        loop {
            match extension.next().await {
                Ok(invoked) => self.linger_after(&invoked).await,
                Err(error) => {
                    warn!(
                        "the Lambda extension has stopped, so the replica can no longer run \
                         after a response is sent; each response will wait until the replica is \
                         suspended: {error}"
                    );
                    self.lingers.store(false, Ordering::SeqCst);
                    return;
                }
            }
        }
    }

    async fn linger_after(&self, invoked: &InvokeEvent) {
        let deadline = extension_deadline(invoked);
        let mut completed_ids = self.completed_ids.subscribe();
        let is_completed = completed_ids.wait_for(|completed_ids| completed_ids.contains(&invoked.request_id));
        if timeout_at(deadline, is_completed).await.is_err() {
            warn!(request_id = invoked.request_id, "the invocation reached its deadline without a response");
            return;
        }
        // Lambda retries an asynchronous event under the same id.
        self.completed_ids.send_modify(|completed_ids| completed_ids.retain(|id| *id != invoked.request_id));
        self.finish_invocation(invoked).await;
    }

    /// Logs the replica's metrics, before it is frozen.
    async fn report_state(&self, deadline: Instant) {
        let report = async {
            if let Some(metrics) = &self.metrics
                && let Some(running) = self.manager.running().await
            {
                metrics.report_state(&running).await;
            }
        };
        let _ = timeout_at(deadline, report).await;
    }

    /// Waits until the replica has suspended, after the invocation's response was sent.
    pub async fn finish_invocation(&self, invoked: &InvokeEvent) {
        let deadline = extension_deadline(invoked);
        self.report_state(deadline).await;
        let Ok(Some(running)) = timeout_at(deadline, self.manager.running()).await else { return };
        let held_until = instant(self.lingers_until_ms.load(Ordering::SeqCst));
        match self.linger {
            Linger::Confirmed => self.manager.finish_invocation(&running, deadline).await,
            Linger::For(_) => freeze_by(&running, held_until, deadline).await,
            Linger::Quiet(quiet) => {
                running.finish_bootstrap(deadline.min(Instant::now() + BOOTSTRAP_LINGER)).await;
                freeze_by(&running, held_until.max(Instant::now() + quiet + BUSY_LINGER), deadline).await;
            }
        }
        if running.wait_frozen(deadline).await {
            running.warn_about_unsent_writes();
        } else {
            warn!(request_id = invoked.request_id, "the invocation reached its deadline before the replica was frozen");
        }
    }
}

/// Freezes a replica that is still awake at `until`, or once its triggers have finished.
async fn freeze_by(running: &RunningReplica, until: Instant, deadline: Instant) {
    let until = until.min(deadline);
    // The replica may freeze by itself at `until`. Check for pending triggers shortly before then,
    // while there is still time to keep it awake to finish them.
    if !running.wait_frozen(until.checked_sub(TRIGGERS_AHEAD).unwrap_or(until)).await {
        running.finish_triggers(deadline).await;
    }
    if !running.wait_frozen(until).await {
        running.freeze(LEAVE_TIMEOUT, deadline).await;
    }
}

fn extension_deadline(invoked: &InvokeEvent) -> Instant {
    instant(absolute_deadline_ms(invoked.deadline_ms, now_ms()).saturating_sub(EXTENSION_MARGIN_MS))
}

/// Converts a deadline to Unix time in milliseconds. Lambda sends an absolute time, but `cargo
/// lambda watch` sends the remaining time (ten minutes). Values before the year 2001 are therefore
/// treated as relative.
pub fn absolute_deadline_ms(deadline_ms: u64, now_ms: u64) -> u64 {
    const YEAR_2001_MS: u64 = 978_307_200_000;
    if deadline_ms < YEAR_2001_MS { now_ms + deadline_ms } else { deadline_ms }
}

fn failure(kind: &str, error: &impl ToString) -> Diagnostic {
    Diagnostic { error_type: kind.to_owned(), error_message: error.to_string() }
}

fn unavailable_response(error: &ReplicaUnavailable) -> Value {
    response::error(&match error {
        ReplicaUnavailable::NoReplica(reason) => HostError::no_replica(reason),
        ReplicaUnavailable::InDoubt => HostError::in_doubt(),
    })
}

#[cfg(test)]
mod tests {
    use super::absolute_deadline_ms;

    #[test]
    fn relative_deadline_is_converted_to_absolute() {
        let now_ms = 1_800_000_000_000;
        assert_eq!(absolute_deadline_ms(600_000, now_ms), now_ms + 600_000);
        // An absolute deadline in the past is left unchanged.
        assert_eq!(absolute_deadline_ms(now_ms - 1, now_ms), now_ms - 1);
    }
}
