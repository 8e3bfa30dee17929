//! Long polls and server-sent event streams (see `dayfly_host::http::wait`). One task cannot wake
//! another on Spin, so both repeat the request at an interval.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_host::http::wait::{
    COMMENT, COMMENT_EVERY, POLL_INTERVAL, RETRY, STREAM_HEADERS, Waits, ends_stream, is_not_yet, news,
};
use spin_sdk::http::{IntoResponse, Response, StatusCode, body};
use spin_sdk::wasip3::http::types;
use spin_sdk::wit_bindgen::spawn;

use super::answer::Answer;
use super::bindings::dayfly::replica::api;
use super::clock::{now_ms, pause};
use super::host::{Busy, Host};

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Repeats a request until its condition is met or the timeout expires. A request that is rejected
/// as too early was not applied, so repeating it is safe.
pub async fn answer(host: &Rc<Host>, request: &api::Request, patience: Duration) -> Answer {
    let until_ms = now_ms() + millis(patience);
    loop {
        let answer = host.answer(request).await;
        if !is_not_yet(answer.status, &answer.body) || now_ms() >= until_ms {
            return answer;
        }
        pause(millis(POLL_INTERVAL)).await;
    }
}

/// The response to an event stream request: the stream, or an error that retrying would not fix.
pub enum Stream {
    Refused(Answer),
    Begun(Result<types::Response, types::ErrorCode>),
}

/// Starts an event stream that reports each new result of a read. `add_cors` adds the CORS headers.
pub async fn stream(
    host: &Rc<Host>,
    request: api::Request,
    waits: Waits,
    show: impl FnOnce(Answer) -> Answer,
) -> Stream {
    let ends_ms = waits.valid_for.map_or(u64::MAX, |left| now_ms().saturating_add(millis(left)));
    let first = host.answer(&request).await;
    // Only a permanent error is returned as such. Transient errors are waited out in the stream,
    // because a browser never reconnects after a status other than 200.
    if ends_stream(first.status, &first.headers) {
        return Stream::Refused(show(first));
    }
    // An event that a slow client has not read yet is replaced by a newer event, but never by a
    // keep-alive comment.
    let waiting: Rc<RefCell<Vec<u8>>> = Rc::default();
    let taken = Rc::clone(&waiting);
    let (mut told, body) = body::stream_any(move |()| Bytes::from(std::mem::take(&mut *taken.borrow_mut())));
    let (busy, following) = (Busy::new(host), Rc::clone(host));
    spawn(async move {
        let _busy = busy;
        let (mut answer, mut last, mut comment_at_ms) = (first, waits.last_event, 0);
        let mut next = RETRY.to_vec();
        while !told.is_closed() && now_ms() < ends_ms && !ends_stream(answer.status, &answer.headers) {
            if let Some(event) = news(answer.status, &answer.headers, &answer.body, &mut last) {
                next.extend(event);
            } else if next.is_empty() && waiting.borrow().is_empty() && now_ms() >= comment_at_ms {
                next = COMMENT.to_vec();
            }
            if !next.is_empty() {
                comment_at_ms = now_ms() + millis(COMMENT_EVERY);
                let was_taken = std::mem::replace(&mut *waiting.borrow_mut(), std::mem::take(&mut next)).is_empty();
                // A failed send means that the client has disconnected.
                if was_taken && told.try_send(()).is_err() {
                    return;
                }
            }
            pause(millis(POLL_INTERVAL)).await;
            answer = following.answer(&request).await;
        }
    });
    let mut head = Answer { status: 200, headers: Vec::new(), body: Vec::new() };
    head = show(STREAM_HEADERS.iter().fold(head, |head, (name, value)| head.with(name, value)));
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::OK;
    for (name, value) in head.headers {
        if let (Ok(name), Ok(value)) = (name.parse::<spin_sdk::http::HeaderName>(), value.parse()) {
            response.headers_mut().append(name, value);
        }
    }
    Stream::Begun(response.into_response())
}

impl IntoResponse for Stream {
    fn into_response(self) -> Result<types::Response, types::ErrorCode> {
        match self {
            Self::Refused(answer) => answer.into_response(),
            Self::Begun(response) => response,
        }
    }
}
