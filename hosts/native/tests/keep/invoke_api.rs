//! A mock of the AWS Lambda Invoke API with a concurrency limit. Each invocation occupies an
//! execution environment for as long as it asks the replica to stay awake.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::post;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::keep::server::LoopbackServer;

/// How the mock function responds to an invocation.
#[derive(Clone, Debug)]
pub enum MockFunctionBehaviour {
    /// Reports a fully bootstrapped replica after this delay, and stays busy for the requested
    /// period.
    Wakes(Duration),
    /// Returns an unhandled function error.
    Fails,
    /// Returns `"hello"`, like a function that is not a Dayfly replica.
    SaysHello,
}

/// A record of one invocation and the status that the mock returned.
#[derive(Clone, Debug)]
pub struct RecordedInvocation {
    pub at: Instant,
    pub headers: HeaderMap,
    pub body: Value,
    pub status: u16,
}

pub struct InvokeApiState {
    pub behaviour: MockFunctionBehaviour,
    /// Maximum number of busy execution environments. Further invocations get 429.
    pub concurrency: usize,
    /// Value of the `retry-after` header on 429 responses, in seconds. `None` omits the header.
    pub retry_after: Option<u64>,
    /// If set, every invocation is rejected with this HTTP status and AWS error type.
    pub reject_with: Option<(u16, &'static str)>,
    /// While this is true, no invocation gets its response.
    pub holds_responses: watch::Sender<bool>,
    pub invocations: Vec<RecordedInvocation>,
    /// The time at which each busy execution environment becomes free.
    busy: Vec<Instant>,
    replicas_started: u64,
}

/// A running mock of the Invoke API with a single function, named `f`.
pub struct InvokeApi {
    pub state: Arc<Mutex<InvokeApiState>>,
    server: LoopbackServer,
}

impl InvokeApi {
    pub fn start(behaviour: MockFunctionBehaviour) -> Self {
        let state = Arc::new(Mutex::new(InvokeApiState {
            behaviour,
            concurrency: 100,
            retry_after: None,
            reject_with: None,
            holds_responses: watch::Sender::new(false),
            invocations: Vec::new(),
            busy: Vec::new(),
            replicas_started: 0,
        }));
        let router = Router::new()
            .route("/2015-03-31/functions/{name}/invocations", post(invoke))
            .with_state(Arc::clone(&state));
        Self { state, server: LoopbackServer::start(router) }
    }

    pub fn url(&self) -> String {
        self.server.url()
    }

    pub fn with<T>(&self, access: impl FnOnce(&mut InvokeApiState) -> T) -> T {
        access(&mut self.state.lock().expect("the lock is not poisoned"))
    }
}

fn error(status: u16, name: &'static str, reason: Option<&str>, message: &str) -> axum::response::Response {
    let status = StatusCode::from_u16(status).expect("a status");
    let body = json!({ "Type": "User", "Reason": reason, "message": message }).to_string();
    (status, [("x-amzn-errortype", name), ("content-type", "application/json")], body).into_response()
}

async fn invoke(
    State(state): State<Arc<Mutex<InvokeApiState>>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    body: Bytes,
) -> axum::response::Response {
    let (response, pause) = {
        let mut state = state.lock().expect("the lock is not poisoned");
        decide(&mut state, &name, headers, &body)
    };
    tokio::time::sleep(pause).await;
    let mut is_held = state.lock().expect("the lock is not poisoned").holds_responses.subscribe();
    is_held.wait_for(|is_held| !is_held).await.expect("the state holds the sender");
    response
}

fn decide(
    state: &mut InvokeApiState,
    name: &str,
    headers: HeaderMap,
    body: &[u8],
) -> (axum::response::Response, Duration) {
    let now = Instant::now();
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    state.busy.retain(|until| *until > now);
    let mut pause = Duration::ZERO;
    let mut response = if name != "f" {
        error(404, "ResourceNotFoundException", None, &format!("Function not found: {name}"))
    } else if let Some((status, kind)) = state.reject_with {
        error(status, kind, None, "User is not authorized to perform: lambda:InvokeFunction")
    } else if state.busy.len() >= state.concurrency {
        let reason = Some("ReservedFunctionConcurrentInvocationLimitExceeded");
        error(429, "TooManyRequestsException", reason, "Rate Exceeded.")
    } else {
        let seconds = body["wake"]["seconds"].as_u64().expect("a wake");
        state.replicas_started += 1;
        match state.behaviour {
            MockFunctionBehaviour::Wakes(after) => {
                pause = after;
                state.busy.push(now + Duration::from_secs(seconds));
                let since = std::time::SystemTime::now()
                    .duration_since(std::time::UNIX_EPOCH)
                    .expect("the clock is after 1970");
                let until = since + Duration::from_secs(seconds);
                json!({
                    "replica": format!("f-{}", state.replicas_started),
                    "complete": true,
                    "awake_until": until.as_millis() as u64,
                    "filled_ms": after.as_millis() as u64 / 2,
                    "root": "00ff",
                })
                .to_string()
                .into_response()
            }
            MockFunctionBehaviour::Fails => (
                [("x-amz-function-error", "Unhandled")],
                r#"{"errorType":"Runtime.ExitError","errorMessage":"exit status 1"}"#,
            )
                .into_response(),
            MockFunctionBehaviour::SaysHello => r#""hello""#.into_response(),
        }
    };
    if let (429, Some(seconds)) = (response.status().as_u16(), state.retry_after) {
        response.headers_mut().insert("retry-after", seconds.into());
    }
    let status = response.status().as_u16();
    state.invocations.push(RecordedInvocation { at: now, headers, body, status });
    (response, pause)
}
