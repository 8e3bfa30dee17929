//! The HTTP server: which path goes to whom.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use dayfly_engine::{Gate, SystemWorld, Watched, World, contract};
use dayfly_host::http::origin::Strangers;
use dayfly_host::http::wait::{TYPE, Waits, is_read};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use hyper::http::request::Parts;
use hyper::http::{HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use tracing::{debug, info};

use super::body::{BODY_BYTES_MAX, response_of};
use super::budget::{Charge, FREE_BYTES};
use super::connection::Seat;
use super::refusal::Refusal;
use super::wake::{self, Woken};
use super::{Body, page, request_id, strangers, waiting};

/// How long a client may take to send a body.
const BODY_MAX: Duration = Duration::from_secs(30);
/// Of a path, so many characters are logged.
const LOGGED_PATH_CHARS: usize = 200;
/// The type of what `/metrics` gives: version 0.0.4 of Prometheus' text format.
const METRICS_TYPE: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

/// Whoever has replicas to answer requests.
pub trait House: Clone + Send + Sync + 'static {
    /// Has the replica of this name answer, or any.
    fn invoke(
        &self,
        name: Option<&str>,
        request: contract::Request,
    ) -> impl Future<Output = Result<contract::Response, Refusal>> + Send;

    /// Has the replica of this name, or any, answer a read whenever the answer changes.
    fn watch(
        &self,
        name: Option<&str>,
        request: contract::Request,
    ) -> impl Future<Output = Result<Watched, Refusal>> + Send;

    /// Wakes the replica of this name, or one that no other keeper's wake keeps awake, for so long; or starts one.
    fn wake(&self, name: Option<&str>, period: Duration) -> impl Future<Output = Result<Woken, Refusal>> + Send;

    /// Whether a replica lives.
    fn lives(&self) -> bool;

    /// Whether what is asked is answered from a whole database that is linked to the others.
    fn readiness(&self) -> Readiness;

    /// What `/metrics` tells.
    fn metrics(&self) -> impl Future<Output = String> + Send;

    /// Counts an answer, whoever gave it, by its status.
    fn count(&self, status: u16);
}

/// Whether requests may be sent here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// They may.
    Ready,
    /// They had better go elsewhere, for this reason.
    NotReady {
        /// A word for programs.
        code: &'static str,
        /// A sentence for people.
        message: String,
    },
}

/// The server of a house.
#[derive(Clone, Debug)]
pub struct Server<H> {
    house: H,
    strangers: Arc<Strangers>,
    gate: Option<Arc<Gate>>,
}

impl<H: House> Server<H> {
    /// A server that keeps these strangers out, and with a gate all who have no token.
    pub fn new(house: H, strangers: Strangers, gate: Option<Gate>) -> Self {
        Self { house, strangers: Arc::new(strangers), gate: gate.map(Arc::new) }
    }

    /// Answers one request.
    pub async fn answer(&self, request: Request<Incoming>, seat: &Arc<Seat>) -> Response<Body> {
        let began = Instant::now();
        let (parts, body) = request.into_parts();
        let id = request_id::of(&parts.headers);
        let mut response = match strangers::admit(&self.strangers, &parts) {
            Ok(page) => {
                let mut response = match strangers::permission(&parts, &page) {
                    Some(permission) => permission,
                    None => route(&self.house, self.gate.as_deref(), &parts, body, seat).await,
                };
                strangers::show(page, response.headers_mut());
                response
            }
            Err(refusal) => refusal.into_response(),
        };
        self.house.count(response.status().as_u16());
        log(&parts, &id, &response, began);
        response.headers_mut().insert(&request_id::HEADER, id);
        response
    }
}

async fn route<H: House>(
    house: &H,
    gate: Option<&Gate>,
    parts: &Parts,
    body: Incoming,
    seat: &Arc<Seat>,
) -> Response<Body> {
    let path = parts.uri.path();
    match path {
        "/healthz" | "/readyz" | "/metrics" if !matches!(parts.method, Method::GET | Method::HEAD) => {
            return Refusal::OnlyGet.into_response();
        }
        "/healthz" => return health(house.lives()),
        "/readyz" => return ready(house.readiness()),
        "/metrics" => {
            if let Err(refused) = authorize(gate, parts, &mut request_of(parts, path.to_owned(), Vec::new())) {
                return *refused;
            }
            let mut response = Response::new(Body::from(Box::pin(house.metrics()).await));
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
        return match page::file(parts.uri.path()) {
            Some(file) if matches!(parts.method, Method::GET | Method::HEAD) => file,
            Some(_) => Refusal::OnlyGet.into_response(),
            None => Refusal::NoSuchPath.into_response(),
        };
    }
    if path == "/v1/wake" && parts.method != Method::POST {
        return Refusal::OnlyPost.into_response();
    }
    let mut charge = seat.budget.charge(0);
    let body = match read(body, &mut charge).await {
        Ok(body) => body,
        Err(refusal) => return refusal.into_response(),
    };
    let mut request = request_of(parts, path, body);
    let waits = match authorize(gate, parts, &mut request) {
        Ok(expiry_ms) => waits_of(parts).until(expiry_ms, || SystemWorld.now_ms()),
        Err(refused) => return *refused,
    };
    if request.path == "/v1/wake" {
        return Box::pin(wake_one(house, name, &request.body)).await.unwrap_or_else(Refusal::into_response);
    }
    if waits.is_stream(&request.path) {
        return Box::pin(waiting::stream(house, name, request, waits, seat))
            .await
            .unwrap_or_else(Refusal::into_response);
    }
    let only_reads = is_read(&request.method, &request.path);
    let answer = match waits.patience {
        Some(patience) => Box::pin(waiting::answer(house, name, request, patience, seat)).await,
        None => house.invoke(name, request).await,
    };
    drop(charge);
    let respond = |mut answer: contract::Response| {
        // A write has been applied by now, so its response is sent whatever it takes.
        if only_reads && answer.body.len() > FREE_BYTES {
            seat.budget.check()?;
        }
        let body = seat.budget.hold(std::mem::take(&mut answer.body));
        Ok(response_of(answer).map(|_| Body::from(body)))
    };
    answer.and_then(respond).unwrap_or_else(Refusal::into_response)
}

/// Has the gate check a request, and gives when its token expires. The request goes on without its token, so that watches of the same
/// key are shared.
fn authorize(
    gate: Option<&Gate>,
    parts: &Parts,
    request: &mut contract::Request,
) -> Result<Option<u64>, Box<Response<Body>>> {
    let Some(gate) = gate else { return Ok(None) };
    let for_the_api = request.headers.len();
    for name in ["authorization", "dayfly-authorization", "origin"] {
        let values = parts.headers.get_all(name).iter();
        request.headers.extend(values.map(|value| (name.to_owned(), String::from_utf8_lossy(value.as_bytes()).into())));
    }
    let unchecked = |lost| Refusal::NoReplica(format!("the token could not be checked: {lost}")).into_response();
    let pass = gate.check(request).map_err(unchecked)?.map_err(response_of)?;
    request.headers.truncate(for_the_api);
    request.query = pass.query;
    Ok(pass.until)
}

/// What the headers say of waiting.
fn waits_of(parts: &Parts) -> Waits {
    let names = ["accept", "prefer", "last-event-id"].into_iter();
    let headers = names.filter_map(|name| Some((name, parts.headers.get(name)?.to_str().ok()?)));
    Waits::of(parts.method.as_str(), headers)
}

async fn wake_one<H: House>(house: &H, name: Option<&str>, body: &[u8]) -> Result<Response<Body>, Refusal> {
    let period = wake::period(body)?;
    wake::answer(house.wake(name, period).await?, period).await
}

/// Each request at `debug`; one that the host or the broker failed at `info`.
fn log(parts: &Parts, id: &HeaderValue, response: &Response<Body>, began: Instant) {
    let status = response.status().as_u16();
    let text = |value: &HeaderValue| value.to_str().unwrap_or_default().to_owned();
    let path = || dayfly_cli::text::excerpt(parts.uri.path(), LOGGED_PATH_CHARS);
    let replica = || response.headers().get("dayfly-replica").map(text).unwrap_or_default();
    let ms = || began.elapsed().as_millis() as u64;
    // Whoever probes asks all the time, and is answered.
    let probes = || !parts.uri.path().contains("/v1/");
    // The level of an event is fixed where it stands.
    if status >= 500 && !probes() {
        info!(replica = replica(), request = text(id), method = %parts.method, path = path(), status, ms = ms(), "request");
    } else {
        debug!(replica = replica(), request = text(id), method = %parts.method, path = path(), status, ms = ms(), "request");
    }
}

fn health(lives: bool) -> Response<Body> {
    let mut response = Response::new(Body::from(if lives { "ok\n" } else { "no replica\n" }));
    *response.status_mut() = if lives { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    response
}

fn ready(readiness: Readiness) -> Response<Body> {
    match readiness {
        Readiness::Ready => Response::new(Body::from("ready\n")),
        Readiness::NotReady { code, message } => Refusal::NotReady { code, message }.into_response(),
    }
}

/// Reads a body to its end, within its limits of size, time and memory.
async fn read(mut body: Incoming, charge: &mut Charge) -> Result<Vec<u8>, Refusal> {
    if body.is_end_stream() {
        return Ok(Vec::new());
    }
    // One that is announced as too large is not waited for.
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(Refusal::BodyTooLarge);
    }
    let mut collecting = pin!(async {
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let data = frame.map_err(|_| Refusal::BodyBroken)?.into_data().unwrap_or_default();
            if bytes.len() + data.len() > BODY_BYTES_MAX {
                return Err(Refusal::BodyTooLarge);
            }
            // As it arrives: a client that only announces a large body takes nothing from others.
            charge.grow_to(bytes.len() + data.len())?;
            bytes.extend_from_slice(&data);
        }
        Ok(bytes)
    });
    // Most bodies come with their head, and need no timer.
    match poll_fn(|cx| Poll::Ready(collecting.as_mut().poll(cx))).await {
        Poll::Ready(collected) => collected,
        Poll::Pending => {
            Box::pin(tokio::time::timeout(BODY_MAX, collecting)).await.map_err(|_| Refusal::BodyTooSlow)?
        }
    }
}

/// Whether the API may look at this header (docs/reference/http-api.md). Browsers send a dozen others, and each would be copied into the
/// component.
fn is_for_the_api(name: &HeaderName, value: &HeaderValue) -> bool {
    match name.as_str() {
        // A body is JSON unless it is said to be something else.
        "content-type" => value != "application/json",
        "prefer" | "if-none-match" | "idempotency-key" => true,
        // What else clients accept makes no difference.
        "accept" => value.as_bytes().windows(TYPE.len()).any(|part| part == TYPE.as_bytes()),
        name => name.starts_with("dayfly-") && name != "dayfly-authorization",
    }
}

fn request_of(parts: &Parts, path: String, body: Vec<u8>) -> contract::Request {
    // A value that is no text must not get lost: the API refuses it, where it means something.
    let headers = parts
        .headers
        .iter()
        .filter(|(name, value)| is_for_the_api(name, value))
        .map(|(name, value)| (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned()));
    contract::Request {
        method: parts.method.as_str().to_owned(),
        path,
        query: parts.uri.query().unwrap_or_default().to_owned(),
        headers: headers.collect(),
        body,
    }
}
