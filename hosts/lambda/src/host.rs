//! Handles Lambda events by dispatching them to the replica, and keeps the replica awake after a
//! response through the internal extension.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{Gate, Grant, LEAVE_PATIENCE};
use dayfly_host::http::wait::{COMMENT, POLL_INTERVAL, RETRY, STREAM_HEADERS, Waits, ends_stream, is_not_yet, news};
use dayfly_host::http::wake::{self, WakeStatus};
use lambda_runtime::{Diagnostic, LambdaEvent};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tracing::{debug, info, warn};

use crate::answer;
use crate::environment::Linger;
use crate::event::{self, Invocation, Messages};
use crate::life::{DEADLINE_MARGIN_MS, Life, NoAnswer, instant, now_ms};
use crate::platform::{Extension, Invoked};

/// Minimum length of an announced awake period. It leaves time to start, respond and get writes
/// confirmed even with a linger time of zero, in which case the period is ended early.
const ANSWER_MS: u64 = 5_000;
/// Time reserved before the invocation's deadline for sending the response to a long poll.
const ANSWER_TIME: Duration = Duration::from_millis(500);
/// How long an event stream waits for its next event.
const STREAM_MAX: Duration = Duration::from_secs(25);
/// SSE directive that makes a browser reconnect immediately, since each connection delivers only
/// one event.
const RETRY_AT_ONCE: &[u8] = b"retry: 10\n\n";
/// How long before the end of the linger time the host checks for pending triggers.
const TRIGGERS_AHEAD: Duration = Duration::from_millis(400);
/// Number of completed request ids that are remembered. Lambda runs one invocation at a time.
const ANSWERED_MAX: usize = 64;
/// How long before an invocation's deadline the extension stops waiting, even if the replica is not
/// frozen yet.
const EXTENSION_MARGIN_MS: u64 = 100;

pub struct Host {
    life: Life,
    gate: Option<Gate>,
    linger: Linger,
    /// Whether the extension is running. It stops Lambda from freezing the process right after a
    /// response.
    lingers: AtomicBool,
    /// Unix time in milliseconds before which the extension must not end the awake period.
    lingers_until_ms: AtomicU64,
    answered: watch::Sender<VecDeque<String>>,
}

enum NoWake {
    Malformed(String),
    NoAnswer(NoAnswer),
}

impl Host {
    pub fn new(life: Life, gate: Option<Gate>, linger: Linger) -> Self {
        let (lingers, lingers_until_ms) = (AtomicBool::new(false), AtomicU64::new(0));
        Self { life, gate, linger, lingers, lingers_until_ms, answered: watch::Sender::new(VecDeque::new()) }
    }

    /// Handles one event. If the extension is not running, freezes the replica before returning.
    ///
    /// # Errors
    /// Fails if the event is unrecognised, or if a wake or queue event cannot be processed.
    /// Failures of HTTP requests are returned as HTTP error responses instead.
    pub async fn answer(&self, event: LambdaEvent<Value>) -> Result<Value, Diagnostic> {
        let (id, began_ms) = (event.context.request_id, now_ms());
        let deadline_ms = since_1970(event.context.deadline, began_ms).saturating_sub(DEADLINE_MARGIN_MS);
        let is_http_v2 = event.payload["version"] == "2.0";
        let outcome = match Invocation::read(event.payload) {
            Ok(Invocation::Http(request)) => {
                let mut answer = self.http(&id, request, deadline_ms).await;
                if is_http_v2 {
                    // `cargo lambda watch` requires the `cookies` field, but REST APIs do not allow
                    // it.
                    answer["cookies"] = Value::Array(Vec::new());
                }
                Ok(answer)
            }
            Ok(Invocation::Wake { seconds }) => {
                self.wake(seconds, deadline_ms).await.map_err(|error| failure("Dayfly.NoReplica", &error))
            }
            Ok(Invocation::Messages(messages)) => self.messages(messages, deadline_ms).await,
            Err(unknown) => Err(failure("Dayfly.UnknownEvent", &unknown)),
        };
        if let Err(error) = &outcome {
            warn!(request_id = id, error = error.error_type, "{}", error.error_message);
        }
        if !self.lingers.load(Ordering::SeqCst) {
            self.life.freeze(instant(deadline_ms)).await;
        }
        debug!(request_id = id, ms = now_ms().saturating_sub(began_ms), "answered");
        outcome
    }

    /// Shuts the replica down gracefully, if one is running. Returns by `deadline`.
    pub async fn leave(&self, deadline: Instant) {
        self.life.leave(deadline).await;
    }

    pub fn note_answered(&self, id: String) {
        self.answered.send_modify(|answered| {
            answered.truncate(ANSWERED_MAX - 1);
            answered.push_front(id);
        });
    }

    async fn http(&self, id: &str, mut request: Request, deadline_ms: u64) -> Value {
        let mut expiry_ms = None;
        match self.gate.as_ref().map(|gate| gate.check(&request)) {
            None => {}
            Some(Ok(Ok(pass))) => (request.query, expiry_ms) = (pass.query, pass.until),
            Some(Ok(Err(refused))) => return answer::of(refused),
            Some(Err(lost)) => return refusal(&NoAnswer::NoReplica(format!("the token could not be checked: {lost}"))),
        }
        let request = &request;
        if request.path == wake::PATH {
            return self.wake_over_http(request, deadline_ms).await;
        }
        let headers = request.headers.iter().map(|(name, value)| (&**name, &**value));
        let waits = Waits::of(&request.method, headers).until(expiry_ms, now_ms);
        let answer = match waits.is_stream(&request.path) {
            true => self.event(request, &waits, deadline_ms).await,
            false => self.answer_within(request, waits.patience.unwrap_or_default(), deadline_ms).await,
        };
        match answer {
            Ok(response) => {
                if response.status >= 500 {
                    info!(request_id = id, method = request.method, status = response.status, "request");
                }
                answer::of(response)
            }
            Err(error) => {
                warn!(request_id = id, method = request.method, "{error}");
                if waits.stream { answer::empty_stream() } else { refusal(&error) }
            }
        }
    }

    /// Runs a long poll: repeats the request until its condition is met, the timeout expires, or
    /// the invocation's deadline is near.
    async fn answer_within(
        &self,
        request: &Request,
        patience: Duration,
        deadline_ms: u64,
    ) -> Result<Response, NoAnswer> {
        let deadline = instant(deadline_ms);
        let until = (Instant::now() + patience).min(deadline.checked_sub(ANSWER_TIME).unwrap_or(deadline));
        loop {
            let answer = self.life.invoke(request, self.grant(deadline_ms), deadline).await?;
            if !is_not_yet(answer.status, &answer.body) || Instant::now() >= until {
                return Ok(answer);
            }
            sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
        }
    }

    /// Serves one event of a server-sent event stream. Lambda buffers the whole response, so the
    /// stream ends after one event and the browser reconnects for the next.
    async fn event(&self, request: &Request, waits: &Waits, deadline_ms: u64) -> Result<Response, NoAnswer> {
        let mut request = request.clone();
        if let Some(last) = &waits.last_event {
            request.headers.push(("if-none-match".to_owned(), format!("\"{last}\"")));
        }
        let patience = [waits.valid_for, waits.patience].into_iter().flatten().fold(STREAM_MAX, Duration::min);
        let mut answer = self.answer_within(&request, patience, deadline_ms).await?;
        answer.body = match (answer.status, news(answer.status, &answer.headers, &answer.body, &mut None)) {
            (_, Some(event)) => [RETRY_AT_ONCE, &event].concat(),
            (304, None) => [RETRY_AT_ONCE, COMMENT].concat(),
            _ if ends_stream(answer.status, &answer.headers) => return Ok(answer),
            _ => [RETRY, COMMENT].concat(),
        };
        answer.status = 200;
        answer.headers.retain(|(name, _)| name != "content-type");
        answer.headers.extend(STREAM_HEADERS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(answer)
    }

    async fn wake_over_http(&self, request: &Request, deadline_ms: u64) -> Value {
        if request.method != "POST" {
            let message = "this path only accepts POST, with a body such as {\"seconds\":30}";
            return answer::error(405, "bad_method", message, Some(("allow", "POST")));
        }
        let seconds = match serde_json::from_slice::<Value>(&request.body) {
            Ok(body) => event::seconds_of(&body).map_err(NoWake::Malformed),
            Err(error) => Err(NoWake::Malformed(format!("the body is not JSON: {error}"))),
        };
        let outcome = match seconds {
            Ok(seconds) => self.wake(seconds, deadline_ms).await.map_err(NoWake::NoAnswer),
            Err(error) => Err(error),
        };
        match outcome {
            Ok(woken) => answer::json(200, &woken),
            Err(NoWake::Malformed(message)) => answer::error(400, "bad_request", &message, None),
            Err(NoWake::NoAnswer(error)) => refusal(&error),
        }
    }

    /// Keeps the replica awake for `seconds`. Responds once it has bootstrapped, or after half of
    /// that period at the latest.
    async fn wake(&self, seconds: f64, deadline_ms: u64) -> Result<Value, NoAnswer> {
        let began_ms = now_ms();
        let wanted = Duration::from_secs_f64(seconds);
        let until_ms = (began_ms + u64::try_from(wanted.as_millis()).unwrap_or(u64::MAX)).min(deadline_ms);
        self.lingers_until_ms.fetch_max(until_ms, Ordering::SeqCst);
        let present = self.life.awake(Grant { until_ms, quiet_ms: None }, instant(deadline_ms)).await?;
        let half = Duration::from_millis(until_ms.saturating_sub(began_ms) / 2);
        let rest = half.saturating_sub(Duration::from_millis(now_ms().saturating_sub(began_ms)));
        let complete = present.complete(rest).await;
        let status = timeout(rest.max(Duration::from_secs(1)), present.status()).await.unwrap_or_default();
        Ok(WakeStatus {
            replica: present.replica.name(),
            complete,
            awake_until: Some(until_ms),
            filled_ms: present.filled_ms(),
            root: status["root"].as_str(),
        }
        .to_json())
    }

    /// Delivers messages from a RabbitMQ event source to the replica. Succeeds only once the frames
    /// produced from them are confirmed, because the event source then acknowledges the messages.
    async fn messages(&self, messages: Messages, deadline_ms: u64) -> Result<Value, Diagnostic> {
        let (received, broken) = (messages.bodies.len(), messages.broken);
        if broken > 0 {
            warn!(broken, "dropped event source messages that are not valid base64");
        }
        let deadline = instant(deadline_ms);
        let no_replica = |error: NoAnswer| failure("Dayfly.NoReplica", &error);
        let present = self.life.awake(self.grant(deadline_ms), deadline).await.map_err(no_replica)?;
        let bodies: Vec<Bytes> = messages.bodies.into_iter().map(Bytes::from).collect();
        match timeout_at(deadline, present.replica.deliver(bodies)).await {
            Ok(true) => Ok(json!({ "received": received, "broken": broken })),
            Ok(false) | Err(_) => {
                let reason =
                    "the result of processing the messages was not confirmed in time: they must be redelivered";
                Err(failure("Dayfly.NotDone", &reason))
            }
        }
    }

    /// Returns the awake period to grant the replica for one invocation.
    fn grant(&self, deadline_ms: u64) -> Grant {
        let now_ms = now_ms();
        match self.linger {
            Linger::Quiet(quiet) => {
                let quiet_ms = u64::try_from(quiet.as_millis()).unwrap_or(u64::MAX);
                Grant { until_ms: deadline_ms, quiet_ms: Some(quiet_ms) }
            }
            Linger::For(time) => {
                let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
                self.lingers_until_ms.fetch_max(now_ms + time_ms, Ordering::SeqCst);
                Grant { until_ms: (now_ms + time_ms.max(ANSWER_MS)).min(deadline_ms), quiet_ms: None }
            }
        }
    }

    /// Records that [`Host::linger`] will freeze the replica after each response. Must be called
    /// before the first event.
    pub fn will_linger(&self) {
        self.lingers.store(true, Ordering::SeqCst);
    }

    /// Runs the extension loop, which after each invocation stops Lambda from freezing the process
    /// until the replica has suspended. Returns if the extension fails; the replica is then frozen
    /// before each response.
    pub async fn linger(&self, extension: &Extension) {
        loop {
            match extension.next().await {
                Ok(invoked) => self.linger_after(&invoked).await,
                Err(error) => {
                    warn!(
                        "the Lambda extension has stopped, so the replica is now frozen before each response: {error}"
                    );
                    self.lingers.store(false, Ordering::SeqCst);
                    return;
                }
            }
        }
    }

    async fn linger_after(&self, invoked: &Invoked) {
        let deadline_ms = since_1970(invoked.deadline_ms, now_ms());
        let deadline = instant(deadline_ms.saturating_sub(EXTENSION_MARGIN_MS));
        let mut answered = self.answered.subscribe();
        let is_answered = answered.wait_for(|answered| answered.contains(&invoked.request_id));
        if timeout_at(deadline, is_answered).await.is_err() {
            warn!(request_id = invoked.request_id, "the invocation reached its deadline without a response");
            return;
        }
        let Ok(Some(present)) = timeout_at(deadline, self.life.present()).await else { return };
        if let Linger::For(_) = self.linger {
            let until = instant(self.lingers_until_ms.load(Ordering::SeqCst)).min(deadline);
            // Check for pending triggers before the replica starts to freeze by itself.
            if !present.frozen(until.checked_sub(TRIGGERS_AHEAD).unwrap_or(until)).await {
                present.finish_triggers(deadline).await;
            }
            if !present.frozen(until).await {
                present.freeze(LEAVE_PATIENCE, deadline).await;
            }
        }
        if present.frozen(deadline).await {
            present.tell_unsent();
        } else {
            warn!(request_id = invoked.request_id, "the invocation reached its deadline before the replica was frozen");
        }
    }
}

/// Converts a deadline to Unix time in milliseconds. Lambda sends an absolute time, but `cargo
/// lambda watch` sends the remaining time (ten minutes). Values before the year 2001 are therefore
/// treated as relative.
fn since_1970(deadline_ms: u64, now_ms: u64) -> u64 {
    const YEAR_2001_MS: u64 = 978_307_200_000;
    if deadline_ms < YEAR_2001_MS { now_ms + deadline_ms } else { deadline_ms }
}

fn failure(kind: &str, error: &impl ToString) -> Diagnostic {
    Diagnostic { error_type: kind.to_owned(), error_message: error.to_string() }
}

fn refusal(error: &NoAnswer) -> Value {
    let header = match error {
        NoAnswer::NoReplica(_) => Some(("retry-after", "1")),
        // The write may have been applied, so do not invite an automatic retry.
        NoAnswer::InDoubt => None,
    };
    answer::error(503, "no_replica", &error.to_string(), header)
}

#[cfg(test)]
mod tests {
    use super::since_1970;

    #[test]
    fn a_deadline_that_counts_from_the_event_is_understood() {
        let now_ms = 1_800_000_000_000;
        assert_eq!(since_1970(600_000, now_ms), now_ms + 600_000);
        // An absolute deadline in the past is left unchanged.
        assert_eq!(since_1970(now_ms - 1, now_ms), now_ms - 1);
    }
}
