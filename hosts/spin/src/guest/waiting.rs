//! Answers that wait until there is something to say (`dayfly_host::http::wait`). No task can wake another, so each looks now and then.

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

/// Has a request answered, at latest after its patience. What is refused as too early was not applied, so it may be asked again.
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

/// What a request for a stream gets: one, or an answer where there is nothing to follow.
pub enum Stream {
    Refused(Answer),
    Begun(Result<types::Response, types::ErrorCode>),
}

/// Begins a stream of the answers to a read. `show` adds what lets a page see it.
pub async fn stream(
    host: &Rc<Host>,
    request: api::Request,
    waits: Waits,
    show: impl FnOnce(Answer) -> Answer,
) -> Stream {
    let ends_ms = waits.valid_for.map_or(u64::MAX, |left| now_ms().saturating_add(millis(left)));
    let first = host.answer(&request).await;
    // What passes is waited for: a browser that gets another status than 200 never asks again.
    if ends_stream(first.status, &first.headers) {
        return Stream::Refused(show(first));
    }
    // What a slow client has not taken is replaced by a newer event, but never by a comment.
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
                // The client has left, if nobody can be told.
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
