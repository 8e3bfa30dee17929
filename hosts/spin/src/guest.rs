//! The code that runs inside Spin: the I/O of one [`dayfly_runtime::HostRuntime`].
//!
//! Spin sends concurrent requests to an instance as separate tasks, and drops the instance after it
//! has been idle for a while. Tasks interleave only at await points, so shared state must never be
//! borrowed across an await.

mod availability;
mod blocking_store;
mod clock;
mod connection;
mod dial;
mod event_loop;
mod fetch;
mod health;
mod instance;
mod log;
mod response;
mod signal;
mod socket;
mod tls;
mod values;

use std::rc::Rc;

use dayfly_common::http::HostError;
use dayfly_runtime::replica;
use dayfly_runtime::wit::Caller;
use futures_util::StreamExt;
use spin_sdk::http::body::IncomingBodyExt;
use spin_sdk::http::{Error, HeaderMap, Request, Uri};
use spin_sdk::http_service;
use spin_sdk::wasip3::http::types::{ErrorCode, Response};
use spin_sdk::wit_bindgen::spawn;

use self::instance::{PendingResponse, SpinInstance};

/// Maximum number of body bytes that are buffered: one more than the component accepts.
const BODY_BYTES_MAX: usize = (2 << 20) + 1;
/// The client address that Spin reports for a request from another component of the application.
const COMPONENT_ADDRESS: &str = "0.0.0.0:0";

#[http_service]
async fn handle(request: Request) -> Result<Response, Error> {
    respond(request).await.map_err(Error::from)
}

async fn respond(request: Request) -> Result<Response, ErrorCode> {
    availability::note_arrival();
    let instance = match SpinInstance::get().await {
        Ok(instance) => instance,
        Err(reason) => {
            log::write([&reason]).await;
            return response::error(HostError::no_replica(&reason));
        }
    };
    // A probe names the pod's address as its host, and must not keep an idle replica awake.
    if own_path(request.uri(), request.headers()) == health::PATH {
        return health::respond(&instance, request.method()).await;
    }
    let is_internal = spin_header(request.headers(), "spin-client-addr") == Some(COMPONENT_ADDRESS);
    let caller = if is_internal { Caller::Internal } else { Caller::Network };
    let Some(request) = read(request).await else { return response::error(HostError::truncated_body()) };
    let pending = PendingResponse::submit(Rc::clone(&instance), caller, request);
    if instance.claim_event_loop() {
        spawn(event_loop::run(instance));
    }
    match pending.head().await {
        (head, false) => response::buffered(head),
        (head, true) => response::streamed(head, pending),
    }
}

/// Returns the path without the prefix of a route such as `/db/...`.
fn own_path<'r>(uri: &'r Uri, headers: &'r HeaderMap) -> &'r str {
    // A route such as `/v1/data/...` exposes only a part of the API, so its prefix must stay.
    if uri.path().starts_with("/v1/") {
        return uri.path();
    }
    let below_route = spin_header(headers, "spin-path-info");
    below_route.filter(|path| !path.is_empty() && uri.path().ends_with(path)).unwrap_or(uri.path())
}

/// Spin appends its headers to any that the client has sent, so only the last value counts.
fn spin_header<'r>(headers: &'r HeaderMap, name: &str) -> Option<&'r str> {
    headers.get_all(name).iter().next_back()?.to_str().ok()
}

/// Reads a whole request. Returns `None` if the client stopped sending its body.
async fn read(request: Request) -> Option<replica::Request> {
    let (head, body) = request.into_parts();
    let (mut chunks, mut body) = (body.stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.ok()?;
        // Truncate an oversized body to just over the limit, so that the component rejects it.
        body.extend_from_slice(&chunk[..chunk.len().min(BODY_BYTES_MAX - body.len())]);
    }
    let host = head.uri.authority().map(|authority| ("host", authority.as_str().as_bytes()));
    let headers = head.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let headers = host.into_iter().chain(headers);
    Some(replica::Request {
        method: head.method.as_str().to_owned(),
        path: own_path(&head.uri, &head.headers).to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        headers: headers.map(|(name, value)| (name.to_owned(), String::from_utf8_lossy(value).into_owned())).collect(),
        body,
    })
}
