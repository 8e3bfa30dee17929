//! Long polls and server-sent event streams (see `dayfly_common::http::wait`). On Spin, one task
//! cannot notify another of a change, so both are implemented by repeating the request at an
//! interval.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_common::http::wait::{
    COMMENT, COMMENT_EVERY, POLL_INTERVAL, RETRY, STREAM_HEADERS, WaitOptions, ends_stream, event_if_changed,
    is_not_yet,
};
use spin_sdk::http::{IntoResponse, Response, StatusCode, body};
use spin_sdk::wasip3::http::types;
use spin_sdk::wit_bindgen::spawn;

use super::bindings::dayfly::replica::api;
use super::clock::{now_ms, sleep_ms};
use super::host::{RequestGuard, SpinHost};
use super::response::SpinResponse;

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Serves a long poll by repeating the request while its response is 304 or 503 `not_yet`, until
/// `max_wait` has passed. Those responses mean that nothing was applied, so repeating is safe.
///
/// Spin does not report that a client has disconnected before the response begins, so only
/// `max_wait` ends an abandoned poll.
pub async fn poll(host: &Rc<SpinHost>, request: &api::Request, max_wait: Duration) -> SpinResponse {
    let until_ms = now_ms() + millis(max_wait);
    loop {
        let response = host.handle_request(request).await;
        if !is_not_yet(response.status, &response.body) || now_ms() >= until_ms {
            return response;
        }
        sleep_ms(millis(POLL_INTERVAL)).await;
    }
}

/// The response to an event stream request: the stream, or an error that retrying would not fix.
pub enum EventStreamResponse {
    Rejected(SpinResponse),
    Streaming(Result<types::Response, types::ErrorCode>),
}

/// Starts an event stream that reports each new result of a read. `add_cors` adds the CORS headers.
pub async fn stream(
    host: &Rc<SpinHost>,
    request: api::Request,
    waits: WaitOptions,
    add_cors: impl FnOnce(SpinResponse) -> SpinResponse,
) -> EventStreamResponse {
    let ends_ms = waits.valid_for.map_or(u64::MAX, |left| now_ms().saturating_add(millis(left)));
    let first = host.handle_request(&request).await;
    // Return an error response only for a permanent error. For a transient error, open the stream
    // and keep retrying, because a browser never reconnects after a status other than 200.
    if ends_stream(first.status, &first.headers) {
        return EventStreamResponse::Rejected(add_cors(first));
    }
    // An event that a slow client has not read yet is replaced by a newer event, but never by a
    // keep-alive comment.
    let pending: Rc<RefCell<Vec<u8>>> = Rc::default();
    let taken = Rc::clone(&pending);
    let (mut notify, body) = body::stream_any(move |()| Bytes::from(std::mem::take(&mut *taken.borrow_mut())));
    let (busy, task_host) = (RequestGuard::new(host), Rc::clone(host));
    spawn(async move {
        let _busy = busy;
        let (mut response, mut last, mut comment_at_ms) = (first, waits.last_event, 0);
        let mut next = RETRY.to_vec();
        while !notify.is_closed() && now_ms() < ends_ms && !ends_stream(response.status, &response.headers) {
            if let Some(event) = event_if_changed(response.status, &response.headers, &response.body, &mut last) {
                next.extend(event);
            } else if next.is_empty() && pending.borrow().is_empty() && now_ms() >= comment_at_ms {
                next = COMMENT.to_vec();
            }
            if !next.is_empty() {
                comment_at_ms = now_ms() + millis(COMMENT_EVERY);
                let was_taken = std::mem::replace(&mut *pending.borrow_mut(), std::mem::take(&mut next)).is_empty();
                // A failed send means that the client has disconnected.
                if was_taken && notify.try_send(()).is_err() {
                    return;
                }
            }
            sleep_ms(millis(POLL_INTERVAL)).await;
            response = task_host.handle_request(&request).await;
        }
    });
    let mut head = SpinResponse { status: 200, headers: Vec::new(), body: Vec::new() };
    head = add_cors(STREAM_HEADERS.iter().fold(head, |head, (name, value)| head.with_header(name, value)));
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    for (name, value) in head.headers {
        if let (Ok(name), Ok(value)) = (name.parse::<spin_sdk::http::HeaderName>(), value.parse()) {
            response.headers_mut().append(name, value);
        }
    }
    EventStreamResponse::Streaming(response.into_response())
}

impl IntoResponse for EventStreamResponse {
    fn into_response(self) -> Result<types::Response, types::ErrorCode> {
        match self {
            Self::Rejected(reply) => reply.into_response(),
            Self::Streaming(response) => response,
        }
    }
}
