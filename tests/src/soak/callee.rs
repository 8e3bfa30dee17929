//! The server on loopback that triggers call. It fails the first calls of most, and keeps all.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use serde_json::Value;

use crate::gateway::{self, Gateway, respond};

/// A call that has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// The event's `id`.
    pub id: Value,
    /// The header `idempotency-key`.
    pub key: Option<String>,
    /// [`Log::ceiling`] at its arrival.
    pub ceiling: u64,
    /// Whether it was answered with 200.
    pub was_accepted: bool,
}

/// What has happened since the last checkpoint.
#[derive(Clone, Debug, Default)]
pub struct Log {
    /// The most that any replica can have seen of the counter that triggers wait for: all increments that were sent and not
    /// refused.
    pub ceiling: u64,
    /// Calls by the name of their trigger.
    pub calls: BTreeMap<String, Vec<Call>>,
}

/// The server. Dropping it ends it.
pub struct Callee {
    gateway: Gateway,
    log: Arc<Mutex<Log>>,
}

impl Callee {
    /// Listens at a free port.
    ///
    /// # Errors
    /// There is none.
    pub fn listen() -> Result<Self> {
        let log = Arc::default();
        let router = Router::new().fallback(answer).with_state(Arc::clone(&log));
        Ok(Self { gateway: Gateway::listen(router, (Ipv4Addr::LOCALHOST, 0).into())?, log })
    }

    /// Where it listens, as the setting `trigger-hosts` takes it.
    pub fn address(&self) -> String {
        self.gateway.url().trim_start_matches("http://").to_owned()
    }

    /// The URL for a trigger whose first calls are to fail, so many of them.
    pub fn url(&self, failures: u64) -> String {
        format!("{}/{failures}", self.gateway.url())
    }

    /// What has happened.
    pub fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn answer(State(log): State<Arc<Mutex<Log>>>, request: Request) -> Response {
    // The caller may be killed in the midst of its body.
    let Some(request) = gateway::read(request).await else { return respond(400, &[], "") };
    let event: Value = serde_json::from_slice(&request.body).unwrap_or_default();
    let key = request.headers.into_iter().find(|(name, _)| name == "idempotency-key").map(|(_, key)| key);
    let failures: usize = request.path.trim_start_matches('/').parse().unwrap_or(0);
    let mut log = log.lock().unwrap_or_else(PoisonError::into_inner);
    let ceiling = log.ceiling;
    let calls = log.calls.entry(event["trigger"].as_str().unwrap_or_default().to_owned()).or_default();
    let was_accepted = calls.len() >= failures;
    calls.push(Call { id: event["id"].clone(), key, ceiling, was_accepted });
    respond(if was_accepted { 200 } else { 500 }, &[], "{}")
}
