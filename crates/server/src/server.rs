//! Routes HTTP requests to replicas, health checks, metrics and the web console, after checking
//! their origin and access token.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use dayfly_common::http::origin::OriginPolicy;
use dayfly_common::http::wait::{WaitOptions, is_read};
use dayfly_common::http::wake::{SECONDS, period};
use dayfly_common::http::{HostError, is_api_header};
use dayfly_engine::{Gate, Replica, SystemWorld, Watched, World, contract};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::http::request::Parts;
use hyper::http::{HeaderValue, Method, Request, Response, StatusCode, header};
use tracing::{debug, info};

use super::body::{BODY_BYTES_MAX, response_of};
use super::budget::{Charge, FREE_BYTES};
use super::connection::ConnectionSlot;
use super::error::HttpServerError;
use super::metrics::ResponseSample;
use super::wake::{self, Woken};
use super::{ServerBody, console, cors, request_id, save, watch, write};

/// The timeout for reading a request body.
const BODY_MAX: Duration = Duration::from_secs(30);
/// The maximum number of characters of a path that are logged.
const LOGGED_PATH_CHARS: usize = 200;
const METRICS_TYPE: HeaderValue = HeaderValue::from_static(dayfly_common::metrics::CONTENT_TYPE);

/// The source of replicas behind the HTTP server: a single node or a local cluster.
pub trait ReplicaBackend: Clone + Send + Sync + 'static {
    /// Sends a request to the named replica, or to any replica if `name` is `None`.
    fn invoke(
        &self,
        name: Option<&str>,
        request: contract::Request,
    ) -> impl Future<Output = Result<contract::Response, HttpServerError>> + Send;

    /// Subscribes to a read request, yielding a new response whenever its result changes.
    fn watch(
        &self,
        name: Option<&str>,
        request: contract::Request,
    ) -> impl Future<Output = Result<Watched, HttpServerError>> + Send;

    /// Keeps the named replica awake for `period`. Without a name, chooses a replica that no other
    /// wake request is keeping awake, or starts a new one.
    fn wake(&self, name: Option<&str>, period: Duration)
    -> impl Future<Output = Result<Woken, HttpServerError>> + Send;

    /// Returns the replicas that serve requests, whether they are awake or frozen.
    fn replicas(&self) -> Vec<Replica>;

    /// Returns whether any replica is alive, for `/healthz`.
    fn is_alive(&self) -> bool;

    /// Returns whether a bootstrapped replica with a broker connection can serve requests, for
    /// `/readyz`.
    fn readiness(&self) -> Readiness;

    /// Renders the body of `/metrics`.
    fn metrics(&self) -> impl Future<Output = String> + Send;

    /// Counts a response, whether it came from a replica or from the server.
    fn count(&self, response: ResponseSample);
}

/// The result of the readiness check at `/readyz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The server can handle requests.
    Ready,
    /// Requests should be routed to another server.
    NotReady {
        /// A machine-readable error code.
        code: &'static str,
        /// A human-readable explanation.
        message: String,
    },
}

/// The HTTP request handler for a backend of replicas.
#[derive(Clone, Debug)]
pub struct HttpServer<H> {
    backend: H,
    origin_policy: Arc<OriginPolicy>,
    gate: Option<Arc<Gate>>,
    pub(super) has_idle_timeout: bool,
}

impl<H: ReplicaBackend> HttpServer<H> {
    /// Creates a server with an origin policy. If a `gate` is set, requests need an access token.
    pub fn new(backend: H, origin_policy: OriginPolicy, gate: Option<Gate>) -> Self {
        Self { backend, origin_policy: Arc::new(origin_policy), gate: gate.map(Arc::new), has_idle_timeout: true }
    }

    /// Keeps idle connections open. If the server is frozen together with its client, the timeout
    /// would expire on resuming, just as the client reuses the connection.
    #[must_use]
    pub fn without_idle_timeout(self) -> Self {
        Self { has_idle_timeout: false, ..self }
    }

    /// Handles one request and returns its response.
    pub async fn handle_request(&self, request: Request<Incoming>, slot: &Arc<ConnectionSlot>) -> Response<ServerBody> {
        let began = Instant::now();
        let (parts, body) = request.into_parts();
        let id = request_id::of(&parts.headers);
        let mut response = match cors::admit(&self.origin_policy, &parts) {
            Ok(origin) => {
                let mut response = match cors::preflight(&parts, &origin) {
                    Some(preflight) => preflight,
                    None => route(&self.backend, self.gate.as_deref(), &parts, body, slot).await,
                };
                cors::add_cors_headers(origin, response.headers_mut());
                response
            }
            Err(error) => error.into_response(),
        };
        self.backend.count(ResponseSample::new(&parts, &response, began.elapsed()));
        log(&parts, &id, &response, began);
        response.headers_mut().insert(&request_id::HEADER, id);
        response
    }
}

async fn route<H: ReplicaBackend>(
    backend: &H,
    gate: Option<&Gate>,
    parts: &Parts,
    body: Incoming,
    slot: &Arc<ConnectionSlot>,
) -> Response<ServerBody> {
    let path = parts.uri.path();
    match path {
        "/healthz" | "/readyz" | "/metrics" if !matches!(parts.method, Method::GET | Method::HEAD) => {
            return HttpServerError::OnlyGet.into_response();
        }
        "/healthz" => return health(backend.is_alive()),
        "/readyz" => return ready(backend.readiness()),
        "/metrics" => {
            if let Err(rejection) = authorize(gate, parts, &mut request_of(parts, path.to_owned(), Vec::new())).await {
                return *rejection;
            }
            let mut response = Response::new(ServerBody::from(Box::pin(backend.metrics()).await));
            response.headers_mut().insert(header::CONTENT_TYPE, METRICS_TYPE);
            return response;
        }
        _ => {}
    }
    let (name, path) = match path.strip_prefix("/replicas/").and_then(|rest| rest.split_once('/')) {
        Some((name, path)) => (Some(name), format!("/{path}")),
        None => (None, path.to_owned()),
    };
    if !path.starts_with("/v1/") {
        return match console::file(parts.uri.path()) {
            Some(file) if matches!(parts.method, Method::GET | Method::HEAD) => file,
            Some(_) => HttpServerError::OnlyGet.into_response(),
            None => HttpServerError::NoSuchPath.into_response(),
        };
    }
    if matches!(&*path, "/v1/wake" | save::PATH) && parts.method != Method::POST {
        return HttpServerError::OnlyPost.into_response();
    }
    let mut charge = slot.budget.charge(0);
    let body = match read(body, &mut charge).await {
        Ok(body) => body,
        Err(error) => return error.into_response(),
    };
    let mut request = request_of(parts, path, body);
    let wait_options = match authorize(gate, parts, &mut request).await {
        Ok(expiry_ms) => wait_options_of(parts, &request.path).until(expiry_ms, || SystemWorld.now_ms()),
        Err(rejection) => return *rejection,
    };
    if request.path == save::PATH {
        return Box::pin(save::respond(backend, name, request)).await.unwrap_or_else(HttpServerError::into_response);
    }
    if request.path == "/v1/wake" {
        return Box::pin(wake_one(backend, name, &request.body)).await.unwrap_or_else(HttpServerError::into_response);
    }
    if wait_options.stream {
        return Box::pin(watch::stream(backend, name, request, wait_options, slot))
            .await
            .unwrap_or_else(HttpServerError::into_response);
    }
    let only_reads = is_read(&request.method, &request.path);
    let reply = if only_reads {
        Box::pin(watch::long_poll(backend, name, request, &wait_options, slot)).await
    } else {
        Box::pin(write::send(backend, name, request, &wait_options, slot)).await
    };
    drop(charge);
    let respond = |mut reply: contract::Response| {
        // If the memory budget for responses is exhausted, reject a large response only if it is
        // for a read. A write has already been applied, so its response is always sent.
        if only_reads && reply.body.len() > FREE_BYTES {
            slot.budget.check()?;
        }
        let body = slot.budget.hold(std::mem::take(&mut reply.body));
        Ok(response_of(reply).map(|_| ServerBody::from(body)))
    };
    reply.and_then(respond).unwrap_or_else(HttpServerError::into_response)
}

/// Checks a request's access token, and returns the token's expiry time.
///
/// The token is removed from the request, so that clients that subscribe to the same key have
/// identical requests and can share one subscription.
async fn authorize(
    gate: Option<&Gate>,
    parts: &Parts,
    request: &mut contract::Request,
) -> Result<Option<u64>, Box<Response<ServerBody>>> {
    let Some(gate) = gate else { return Ok(None) };
    let api_header_count = request.headers.len();
    for name in ["authorization", "dayfly-authorization", "origin"] {
        let values = parts.headers.get_all(name).iter();
        request.headers.extend(values.map(|value| (name.to_owned(), String::from_utf8_lossy(value.as_bytes()).into())));
    }
    let unchecked = |reason: String| HttpServerError::Other(HostError::unchecked_token(&reason)).into_response();
    let pass = gate.authorize(request).await.map_err(unchecked)?.map_err(response_of)?;
    request.headers.truncate(api_header_count);
    request.query = pass.query;
    Ok(pass.until)
}

/// The longest poll over HTTP/1.0, which in practice comes from an nginx with default settings.
/// After 60 s, nginx would respond with 504 and count this server as failed.
const HTTP_10_WAIT_MAX: std::time::Duration = std::time::Duration::from_secs(55);

/// Parses the long-poll and streaming options from the request headers.
fn wait_options_of(parts: &Parts, path: &str) -> WaitOptions {
    let names = ["accept", "prefer", "last-event-id", "dayfly-fresh"].into_iter();
    let values = |name| parts.headers.get_all(name).iter().filter_map(move |value| Some((name, value.to_str().ok()?)));
    let headers = names.flat_map(values);
    let mut options = WaitOptions::of((parts.method.as_str(), path), headers);
    if parts.version == hyper::Version::HTTP_10 {
        options.timeout = options.timeout.map(|timeout| timeout.min(HTTP_10_WAIT_MAX));
    }
    options
}

async fn wake_one<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    body: &[u8],
) -> Result<Response<ServerBody>, HttpServerError> {
    let period = period(body, SECONDS).map_err(HttpServerError::Other)?;
    wake::respond(backend.wake(name, period).await?, period).await
}

/// Logs a request at `debug` level, or at `info` if an API request failed with a 5xx status.
fn log(parts: &Parts, id: &HeaderValue, response: &Response<ServerBody>, began: Instant) {
    let status = response.status().as_u16();
    let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_owned();
    let path = || logged_path(parts.uri.path());
    let replica = || response.headers().get("dayfly-replica").map(text).unwrap_or_default();
    let ms = || began.elapsed().as_millis() as u64;
    // Health checks are frequent, so their failures stay at `debug` level.
    let is_health_check = || !parts.uri.path().contains("/v1/");
    // `tracing` needs a constant level at each call site, hence the two calls.
    if status >= 500 && !is_health_check() {
        info!(replica = replica(), request = text(id), method = %parts.method, path = path(), status, ms = ms(), "request");
    } else {
        debug!(replica = replica(), request = text(id), method = %parts.method, path = path(), status, ms = ms(), "request");
    }
}

/// Truncates a path and escapes its unprintable characters.
fn logged_path(path: &str) -> String {
    match path.char_indices().nth(LOGGED_PATH_CHARS) {
        Some((cut, _)) => format!("{}…", path[..cut].escape_debug()),
        None => path.escape_debug().to_string(),
    }
}

fn health(is_alive: bool) -> Response<ServerBody> {
    let mut response = Response::new(ServerBody::from(if is_alive { "ok\n" } else { "no replica\n" }));
    *response.status_mut() = if is_alive { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    response
}

fn ready(readiness: Readiness) -> Response<ServerBody> {
    match readiness {
        Readiness::Ready => Response::new(ServerBody::from("ready\n")),
        Readiness::NotReady { code, message } => HttpServerError::NotReady { code, message }.into_response(),
    }
}

/// Reads a request body, enforcing the size limit, the timeout and the buffer budget.
async fn read(mut body: Incoming, charge: &mut Charge) -> Result<Vec<u8>, HttpServerError> {
    if body.is_end_stream() {
        return Ok(Vec::new());
    }
    // Reject an oversized `Content-Length` without reading the body.
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(HttpServerError::BodyTooLarge);
    }
    let mut collecting = pin!(async {
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|_| HttpServerError::BodyBroken)?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > BODY_BYTES_MAX {
                return Err(HttpServerError::BodyTooLarge);
            }
            // Count bytes against the memory budget as they arrive, so that merely declaring a
            // large body reserves no memory.
            charge.grow_to(bytes.len() + data.len())?;
            bytes.extend_from_slice(&data);
        }
        Ok(bytes)
    });
    // Most bodies arrive together with the head, so poll once before setting up a timer.
    match poll_fn(|cx| Poll::Ready(collecting.as_mut().poll(cx))).await {
        Poll::Ready(collected) => collected,
        Poll::Pending => {
            Box::pin(tokio::time::timeout(BODY_MAX, collecting)).await.map_err(|_| HttpServerError::BodyTooSlow)?
        }
    }
}

fn request_of(parts: &Parts, path: String, body: Vec<u8>) -> contract::Request {
    // Convert non-UTF-8 values lossily instead of dropping them, so that the API can reject them.
    let headers = parts
        .headers
        .iter()
        .filter(|(name, value)| is_api_header(name.as_str(), value.as_bytes()))
        .map(|(name, value)| (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
    contract::Request {
        method: parts.method.as_str().to_owned(),
        path,
        query: parts.uri.query().unwrap_or_default().to_owned(),
        headers: headers.collect(),
        body,
    }
}
