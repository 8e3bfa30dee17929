//! The code that runs inside Spin: an HTTP handler that wraps one replica.
//!
//! Spin sends concurrent requests to an instance as separate tasks, and drops the instance after it
//! has been idle for a while. Tasks interleave only at await points, so shared state must never be
//! borrowed across an await. One task cannot wake another, so a task that waits for another polls
//! (see [`clock::Poller`]).

mod broker;
mod clock;
mod connection;
mod cors;
mod dial;
mod drive;
mod health;
mod host;
mod invoke;
mod journal;
mod linger;
mod log;
mod long_poll;
mod policy;
mod provider;
mod replica;
mod response;
mod socket;
mod tls;
mod values;
mod webhook;
mod writes;

use std::rc::Rc;

use dayfly_common::http::wait::WaitOptions;
use spin_sdk::http::body::IncomingBodyExt;
use spin_sdk::http::{Error, IntoResponse, Request};
use spin_sdk::http_service;
use spin_sdk::wasip3::http::types::Response;

use self::bindings::dayfly::replica::api;
use self::host::{RequestGuard, SpinHost};
use self::response::error_response;

mod bindings {
    //! Bindings for the interfaces of the replica component, which Spin composes with this one,
    //! and for the part of Spin's synchronous key-value interface that lists keys.
    #![allow(missing_docs, reason = "documented in wit/")]
    spin_sdk::wit_bindgen::generate!({
        path: "../../wit",
        inline: "
            package dayfly:spin;
            world host {
                import dayfly:replica/lifecycle@0.1.0;
                import dayfly:replica/inbox@0.1.0;
                import dayfly:replica/outbox@0.1.0;
                import dayfly:replica/api@0.1.0;
                import dayfly:replica/checkpoint@0.1.0;
                import dayfly:replica/access@0.1.0;
                import dayfly:replica/folding@0.1.0;
                import dayfly:replica/leases@0.1.0;
                import dayfly:replica/calls@0.1.0;
                import dayfly:replica/log-check@0.1.0;
                import dayfly:replica/bursts@0.1.0;
                import dayfly:replica/journal@0.1.0;
                import dayfly:replica/idempotency@0.1.0;
                import dayfly:replica/identity@0.1.0;
                import fermyon:spin/key-value@2.0.0;
            }
            package fermyon:spin@2.0.0 {
                interface key-value {
                    resource store {
                        open: static func(label: string) -> result<store, error>;
                        get-keys: func() -> result<list<string>, error>;
                    }
                    variant error { store-table-full, no-such-store, access-denied, other(string) }
                }
            }
        ",
        runtime_path: "spin_sdk::wit_bindgen::rt",
        generate_all,
    });
}

/// Maximum number of body bytes that are buffered: one more than the component accepts.
const BODY_BYTES_MAX: usize = (2 << 20) + 1;

thread_local! {
    static HOST: Rc<SpinHost> = Rc::default();
}

#[http_service]
async fn handle(request: Request) -> Result<Response, Error> {
    let host = HOST.with(Rc::clone);
    let (head, body) = request.into_parts();
    let settings = match host.settings().await {
        Ok(settings) => settings,
        Err(rejection) => return rejection.into_response().map_err(Error::from),
    };
    // A probe names the pod's address as its host, and must not keep an idle replica awake.
    if head.uri.path() == health::PATH {
        return health::handle(&host, &head.method).await.into_response().map_err(Error::from);
    }
    let _busy = RequestGuard::new(&host);
    let cors_origin = match cors::admit(settings, &head.method, &head.uri, &head.headers) {
        Ok(cors_origin) => cors_origin,
        Err(response) => return response.into_response().map_err(Error::from),
    };
    let mut chunks = body.stream();
    let mut body = Vec::new();
    while let Some(chunk) = futures_util::StreamExt::next(&mut chunks).await {
        match chunk {
            // Truncate an oversized body to just over the limit, so that the component rejects it.
            Ok(chunk) => body.extend_from_slice(&chunk[..chunk.len().min(BODY_BYTES_MAX - body.len())]),
            Err(error) => {
                let text = format!("the request body was truncated: {error}");
                return error_response(400, "broken_body", &text).into_response().map_err(Error::from);
            }
        }
    }
    let header = |(name, value): (&spin_sdk::http::HeaderName, &spin_sdk::http::HeaderValue)| {
        (name.as_str().to_owned(), String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    let mut request = api::Request {
        method: head.method.as_str().to_owned(),
        path: head.uri.path().to_owned(),
        query: head.uri.query().unwrap_or_default().to_owned(),
        headers: head.headers.iter().map(header).collect(),
        body,
    };
    dayfly_driver::forget_lease(&mut request.headers);
    let mut expiry_ms = None;
    if settings.token_keys.is_some() || settings.provider.is_some() {
        match host.authorize(settings, &request).await {
            Ok(pass) => (request.query, expiry_ms) = (pass.query, pass.until),
            Err(rejection) => {
                return cors::add_cors_headers(cors_origin, rejection).into_response().map_err(Error::from);
            }
        }
    }
    if let Err(rejection) = host.ensure_awake().await {
        return cors::add_cors_headers(cors_origin, rejection).into_response().map_err(Error::from);
    }
    if [dayfly_common::http::wake::PATH, "/v1/linger"].contains(&&*request.path) {
        return linger::handle_wake(&host, &request).await.into_response().map_err(Error::from);
    }
    let headers = request.headers.iter().map(|(name, value)| (&**name, &**value));
    let waits = WaitOptions::of(&request.method, headers).until(expiry_ms, clock::now_ms);
    if waits.is_stream(&request.path) {
        let stream =
            long_poll::stream(&host, request, waits, |response| cors::add_cors_headers(cors_origin, response)).await;
        return stream.into_response().map_err(Error::from);
    }
    let response = match waits.timeout {
        Some(max_wait) => long_poll::poll(&host, &request, max_wait.min(settings.max_wait)).await,
        None => host.handle_request(&request).await,
    };
    cors::add_cors_headers(cors_origin, response).into_response().map_err(Error::from)
}
