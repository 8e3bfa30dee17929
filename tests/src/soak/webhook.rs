//! The loopback HTTP server that the soak test's triggers call. It records every call, and fails a
//! configurable number of each trigger's first calls.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use serde_json::Value;

use crate::gateway::{self, Gateway, respond};

/// A call that the server received from a trigger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookCall {
    /// The `id` field of the trigger event.
    pub id: Value,
    /// The value of the `idempotency-key` header.
    pub key: Option<String>,
    /// An upper bound on the value of the counter that the triggers watch, at the time the call
    /// arrived (see [`WebhookLog::ceiling`]).
    pub ceiling: u64,
    /// Whether the server responded with 200.
    pub was_accepted: bool,
}

/// The HTTP calls that triggers made in the current test round, and the data needed to verify them.
#[derive(Clone, Debug, Default)]
pub struct WebhookLog {
    /// An upper bound on the value of the counter that the triggers watch, at any replica. It is
    /// the sum of all increments that were sent and not rejected.
    pub ceiling: u64,
    /// The calls received, by trigger name.
    pub calls: BTreeMap<String, Vec<WebhookCall>>,
}

/// The server that triggers call. Dropping it stops the server.
pub struct WebhookServer {
    gateway: Gateway,
    log: Arc<Mutex<WebhookLog>>,
}

impl WebhookServer {
    /// Starts the server on a free loopback port.
    ///
    /// # Errors
    /// Fails if no port can be bound.
    pub fn listen() -> Result<Self> {
        let log = Arc::default();
        let router = Router::new().fallback(handle_call).with_state(Arc::clone(&log));
        Ok(Self { gateway: Gateway::listen(router, (Ipv4Addr::LOCALHOST, 0).into())?, log })
    }

    /// Returns the server's `HOST:PORT`, for use in the `trigger-hosts` setting.
    pub fn address(&self) -> String {
        self.gateway.url().trim_start_matches("http://").to_owned()
    }

    /// Returns a trigger URL at which the first `failures` calls get status 500.
    pub fn url(&self, failures: u64) -> String {
        format!("{}/{failures}", self.gateway.url())
    }

    /// Locks and returns the record of calls.
    pub fn log(&self) -> MutexGuard<'_, WebhookLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn handle_call(State(log): State<Arc<Mutex<WebhookLog>>>, request: Request) -> Response {
    // The calling replica may be killed while it is sending the body.
    let Some(request) = gateway::read(request).await else { return respond(400, &[], "") };
    let event: Value = serde_json::from_slice(&request.body).unwrap_or_default();
    let key = request.headers.into_iter().find(|(name, _)| name == "idempotency-key").map(|(_, key)| key);
    let failures: usize = request.path.trim_start_matches('/').parse().unwrap_or(0);
    let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
    let ceiling = log.ceiling;
    let calls = log.calls.entry(event["trigger"].as_str().unwrap_or_default().to_owned()).or_default();
    let was_accepted = calls.len() >= failures;
    calls.push(WebhookCall { id: event["id"].clone(), key, ceiling, was_accepted });
    respond(if was_accepted { 200 } else { 500 }, &[], "{}")
}
