//! Receives events from Lambda's Telemetry API. The Extensions API announces only the start of an
//! invocation, so these events are how an external extension learns that the handler is done.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::time::Duration;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::lifecycle::now_ms;
use crate::platform::Extension;

/// The timeout for subscribing. `cargo lambda watch` never responds to the request.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for an invocation's first event before assuming that none will come.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest accepted batch. Lambda may send twice the subscription's `maxBytes`, plus metadata.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// How many events are remembered. An event may arrive before the `INVOKE` event of its invocation,
/// or be delivered late, during a later invocation.
const EVENTS_MAX: usize = 64;
/// An event that is this much older than an invocation belongs to an earlier attempt. Lambda waits
/// a minute before it retries an asynchronous event, under the same request id.
const EARLIER_ATTEMPT_MS: u64 = 30_000;
/// The delay before retrying after `accept` fails, for example with too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, PartialEq, Eq)]
struct HandlerProgress {
    request_id: String,
    is_done: bool,
    /// When the event occurred, in Unix milliseconds.
    at_ms: Option<u64>,
}

/// The most recent starts and ends of the function's handler.
#[derive(Clone, Default)]
pub struct InvocationTelemetry {
    events: watch::Sender<VecDeque<HandlerProgress>>,
    /// Notified when Lambda reports that it has dropped events.
    losses: watch::Sender<()>,
}

impl InvocationTelemetry {
    /// Starts a listener and subscribes it to the platform's events.
    pub async fn subscribe(extension: &Extension) -> Result<Self, String> {
        // Lambda connects to `sandbox.localdomain`, which need not be a loopback address.
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).await.map_err(|error| error.to_string())?;
        let port = listener.local_addr().map_err(|error| error.to_string())?.port();
        let telemetry = Self::default();
        let accepting = tokio::spawn(telemetry.clone().accept(listener));
        let subscription = json!({
            "schemaVersion": "2022-12-13",
            "types": ["platform"],
            // These are the smallest values that Lambda allows. Time in the buffer is billed.
            "buffering": { "timeoutMs": 25, "maxItems": 1_000, "maxBytes": 262_144 },
            "destination": { "protocol": "HTTP", "URI": format!("http://sandbox.localdomain:{port}") },
        });
        let subscribed = timeout(SUBSCRIBE_TIMEOUT, extension.subscribe(&subscription)).await;
        subscribed.unwrap_or_else(|_| Err("the request timed out".to_owned())).inspect_err(|_| accepting.abort())?;
        Ok(telemetry)
    }

    /// Waits until the handler of the invocation `id` has returned or failed. Returns an error as
    /// soon as the event for that may never arrive, because waiting is billed.
    pub async fn done(&self, id: &str) -> Result<(), &'static str> {
        let mut losses = self.losses.subscribe();
        let earliest_ms = now_ms().saturating_sub(EARLIER_ATTEMPT_MS);
        let started = timeout(START_TIMEOUT, self.wait_for(id, earliest_ms, false));
        started.await.map_err(|_| "Lambda sent no telemetry")?;
        tokio::select! {
            biased;
            () = self.wait_for(id, earliest_ms, true) => Ok(()),
            _ = losses.changed() => Err("Lambda dropped telemetry events"),
        }
    }

    /// Forgets the events of an invocation that has ended, because a retry would have the same id.
    pub fn forget(&self, id: &str) {
        self.events.send_modify(|events| events.retain(|event| event.request_id != id));
    }

    /// Waits for the handler's start, and with `is_done` for an end that follows the start.
    async fn wait_for(&self, id: &str, earliest_ms: u64, is_done: bool) {
        let is_current =
            |event: &&HandlerProgress| event.request_id == id && event.at_ms.is_none_or(|at| at >= earliest_ms);
        let has_occurred = |events: &VecDeque<HandlerProgress>| {
            let mut since_start = events.iter().rev().filter(is_current).skip_while(|event| event.is_done);
            since_start.any(|event| event.is_done == is_done)
        };
        // Waiting cannot fail, because `self` keeps the channel open.
        let _ = self.events.subscribe().wait_for(has_occurred).await;
    }

    async fn accept(self, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(self.clone().serve(stream))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    }

    async fn serve(self, stream: TcpStream) {
        let service = service_fn(|request| self.receive(request));
        // After a connection error, Lambda reconnects and sends the batch again.
        let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
    }

    async fn receive(&self, request: Request<Incoming>) -> Result<Response<String>, Infallible> {
        let body = Limited::new(request.into_body(), BATCH_BYTES_MAX).collect().await;
        if let Err(error) = body.and_then(|body| Ok(self.record(&body.to_bytes())?)) {
            // Report success anyway, since retries of this batch would delay later ones.
            warn!("ignoring a malformed telemetry batch: {error}");
        }
        Ok(Response::default())
    }

    fn record(&self, batch: &[u8]) -> serde_json::Result<()> {
        for event in serde_json::from_slice::<Vec<Value>>(batch)? {
            if event["type"] == "platform.logsDropped" {
                self.losses.send_replace(());
            }
            let is_done = event["type"] == "platform.runtimeDone";
            let time = event["time"].as_str().and_then(|time| OffsetDateTime::parse(time, &Rfc3339).ok());
            let at_ms = time.and_then(|time| u64::try_from(time.unix_timestamp() * 1_000).ok());
            if let Some(id) =
                event["record"]["requestId"].as_str().filter(|_| is_done || event["type"] == "platform.start")
            {
                self.events.send_modify(|events| {
                    events.truncate(EVENTS_MAX - 1);
                    events.push_front(HandlerProgress { request_id: id.to_owned(), is_done, at_ms });
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dropped_events_end_the_wait_for_the_handler() {
        let telemetry = InvocationTelemetry::default();
        let batch = json!([
            {"type": "platform.start", "record": {"requestId": "a"}},
            {"type": "platform.logsDropped", "record": {"droppedRecords": 1}},
        ]);
        let deliver = async { telemetry.record(batch.to_string().as_bytes()).expect("an array") };
        assert_eq!(tokio::join!(biased; telemetry.done("a"), deliver).0, Err("Lambda dropped telemetry events"));
    }

    #[tokio::test]
    async fn events_of_an_earlier_attempt_do_not_end_a_retry() {
        let telemetry = InvocationTelemetry::default();
        let deliver = |kind: &str, time: Option<&str>| {
            let batch = json!([{"type": kind, "time": time, "record": {"requestId": "a"}}]);
            telemetry.record(batch.to_string().as_bytes()).expect("an array");
        };
        let is_done = async || timeout(Duration::ZERO, telemetry.done("a")).await.is_ok();
        deliver("platform.start", None);
        deliver("platform.runtimeDone", None);
        assert!(is_done().await);
        telemetry.forget("a");
        deliver("platform.runtimeDone", None);
        deliver("platform.report", None);
        deliver("platform.start", None);
        deliver("platform.runtimeDone", Some("2020-01-01T00:00:00.000Z"));
        assert!(!is_done().await);
        deliver("platform.runtimeDone", None);
        assert!(is_done().await);
    }

    #[test]
    fn only_runtime_done_ends_an_invocation() {
        let telemetry = InvocationTelemetry::default();
        let batch = json!([
            {"type": "platform.runtimeDone", "record": {"requestId": "a", "status": "error"}},
            {"type": "platform.initRuntimeDone", "record": {}},
            {"type": "function", "record": "a log line"},
            7,
            {"type": "platform.start", "record": {"requestId": "b"}},
        ]);
        telemetry.record(batch.to_string().as_bytes()).expect("an array");
        assert!(telemetry.record(b"{}").is_err());
        let event = |id: &str, is_done| HandlerProgress { request_id: id.to_owned(), is_done, at_ms: None };
        assert_eq!(*telemetry.events.borrow(), [event("b", false), event("a", true)]);
    }
}
