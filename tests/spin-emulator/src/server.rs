//! The emulator's two HTTP servers: one for the application, and one with control routes for tests.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::uri::{Authority, Scheme};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use wasmtime_wasi_http::handler::ProxyHandler;
use wasmtime_wasi_http::{Error, WasiBody};

use super::kv_store::KeyValueStore;
use super::lifecycle::{InFlightResponse, Instances, ResponseSlot};
use super::manifest::HttpRoute;
use super::metrics::EmulatorMetrics;
use super::store_access::StoreAccess;

/// State shared by the application server and the control server.
pub struct ServerState {
    /// Queues requests and dispatches them to component instances.
    pub handler: ProxyHandler<Instances>,
    /// The request paths that are routed to the component.
    pub route: HttpRoute,
    /// The application's key-value store.
    pub kv_store: KeyValueStore,
    /// The instances' access to that store.
    pub access: StoreAccess,
    /// The counters that `GET /stats` reports.
    pub metrics: Arc<EmulatorMetrics>,
}

/// Serves the application on `address` until the runtime shuts down. Returns the bound address,
/// which has a free port if `address` has port 0.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn serve_application(state: &Arc<ServerState>, address: SocketAddr) -> Result<SocketAddr> {
    serve(Router::new().fallback(handle_request).with_state(Arc::clone(state)), address).await
}

/// Serves the control routes on `address`, and returns the bound address.
///
/// # Errors
/// Fails if the address cannot be bound.
pub async fn serve_control(state: &Arc<ServerState>, address: SocketAddr) -> Result<SocketAddr> {
    let stall =
        |is_stalled| post(async move |State(state): State<Arc<ServerState>>| state.access.set_stalled(is_stalled));
    let router = Router::new().route("/stats", get(stats)).route("/evict", post(evict));
    let router = router.route("/stall", stall(true)).route("/resume", stall(false)).fallback(handle_chained_request);
    serve(router.with_state(Arc::clone(state)), address).await
}

async fn serve(router: Router, address: SocketAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind(address).await.with_context(|| address.to_string())?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        // The server runs until the process exits, so its result is not needed.
        let _ = axum::serve(listener, router.into_make_service_with_connect_info::<SocketAddr>()).await;
    });
    Ok(address)
}

/// Handles a request as Spin does if another component of the application has sent it.
async fn handle_chained_request(state: State<Arc<ServerState>>, request: Request) -> Response {
    handle_request(state, ConnectInfo(SocketAddr::from(([0, 0, 0, 0], 0))), request).await
}

async fn handle_request(
    State(state): State<Arc<ServerState>>,
    ConnectInfo(client): ConnectInfo<SocketAddr>,
    mut request: Request,
) -> Response {
    // Spin serves this prefix itself, so its health route succeeds whatever the application does.
    match request.uri().path().strip_prefix("/.well-known/spin/") {
        Some("health") => return "OK".into_response(),
        Some(_) => return StatusCode::NOT_FOUND.into_response(),
        None => {}
    }
    let Some(Ok(rest)) = state.route.rest_of(request.uri().path()).map(HeaderValue::from_str) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    request.headers_mut().append("spin-path-info", rest);
    request.headers_mut().append("spin-client-addr", client.to_string().parse().expect("an address is ASCII"));
    match dispatch(&state, request).await {
        Ok(response) => response,
        Err(error) => {
            eprintln!("a request failed: {error:#}");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

async fn dispatch(state: &ServerState, mut request: Request) -> Result<Response> {
    *request.uri_mut() = absolute_uri(&request)?;
    let request = request.map(|body: Body| -> WasiBody {
        body.map_err(|error| Error::InternalError(Some(error.to_string()))).boxed_unsync()
    });
    let slot = ResponseSlot::default();
    let response = state.handler.handle(Arc::clone(&slot), request).await;
    let response = response.map_err(|error| anyhow::anyhow!("{error:#}"))?;
    let taken = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
    let in_flight = taken.context("no instance took the request")?;
    Ok(response.map(|body| Body::new(TrackedBody { body, in_flight })))
}

/// A response body that counts as in flight until it is fully sent or the client disconnects.
struct TrackedBody {
    body: WasiBody,
    in_flight: InFlightResponse,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = Error;

    /// Returns an error instead of end-of-stream if the instance died, so that the client does not
    /// mistake a truncated body for a complete one.
    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let frame = Pin::new(&mut self.body).poll_frame(cx);
        if matches!(frame, Poll::Ready(None)) && self.in_flight.is_broken() {
            return Poll::Ready(Some(Err(Error::InternalError(Some("the instance is gone".to_owned())))));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns the request's URI with scheme and host, which is the form that Spin passes to guests.
fn absolute_uri(request: &Request) -> Result<Uri> {
    let mut parts = request.uri().clone().into_parts();
    let host = request.headers().get(header::HOST).map(|host| Authority::try_from(host.as_bytes())).transpose()?;
    if let (Some(host), Some(authority)) = (&host, &parts.authority) {
        ensure!(host == authority, "the Host header differs from the host in the URI");
    }
    parts.authority = Some(host.or(parts.authority.take()).context("the Host header is missing")?);
    parts.scheme = Some(Scheme::HTTP);
    Ok(Uri::from_parts(parts)?)
}

async fn stats(State(state): State<Arc<ServerState>>) -> Response {
    let kv_store = state.kv_store.clone();
    let size = tokio::task::spawn_blocking(move || kv_store.size()).await;
    let size = match size.map_err(anyhow::Error::from).and_then(|size| Ok(size?)) {
        Ok(size) => size,
        Err(error) => return (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}\n")).into_response(),
    };
    let metrics = &state.metrics;
    let kv = *metrics.kv.lock().unwrap_or_else(PoisonError::into_inner);
    let body = json!({
        "instances": state.handler.state().live(),
        "started": metrics.started.load(Ordering::Relaxed),
        "ended": metrics.ended.load(Ordering::Relaxed),
        "requests": metrics.requests.load(Ordering::Relaxed),
        "kv": {
            "sets": kv.sets,
            "set_bytes": kv.set_bytes,
            "gets": kv.gets,
            "get_bytes": kv.get_bytes,
            "deletes": kv.deletes,
            "deleted_keys": kv.deleted_keys,
            "repeated_deletes": kv.repeated_deletes,
            "keys": size.keys,
            "stored_bytes": size.bytes,
        },
        "outbound": {"connections": metrics.connections.load(Ordering::Relaxed)},
    });
    as_json(&body)
}

async fn evict(State(state): State<Arc<ServerState>>) -> Response {
    as_json(&json!({"evicted": state.handler.state().evict().await}))
}

fn as_json(value: &Value) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], format!("{value}\n")).into_response()
}
