//! Serves long polls and event streams, using the protocol in `dayfly_common::http::wait`.

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::http::wait::{
    COMMENT, COMMENT_EVERY, EVENT_END, RETRY, STREAM_HEADERS, WaitOptions, ends_stream, event_prefix_if_changed,
};
use dayfly_engine::contract::{self, Request};
use dayfly_engine::{PlainResponse, Watched};
use hyper::body::Bytes;
use hyper::http::{HeaderName, HeaderValue, Response};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use super::body::response_of;
use super::budget::{Budget, FREE_BYTES};
use super::connection::ConnectionSlot;
use super::{HttpServerError, ReplicaBackend, ServerBody};

/// The delay before watching another replica after the previous one froze or stopped.
const REWATCH_DELAY: Duration = Duration::from_millis(100);
/// The number of consecutive failures to find a replica after which a stream ends, leaving the
/// client to reconnect.
const TRIES_MAX: u32 = 300;

/// Serves a read, responding once there is a result or the wait that `options` allow has passed.
pub async fn long_poll<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    request: Request,
    options: &WaitOptions,
    slot: &Arc<ConnectionSlot>,
) -> Result<contract::Response, HttpServerError> {
    let timeout = options.limit(slot.bootstrap_wait);
    let until = Instant::now() + timeout;
    let response = backend.invoke(name, request.clone()).await?;
    if !options.awaits_better(response.status, &response.headers, &response.body) || timeout.is_zero() {
        return Ok(response);
    }
    // Box the large retry future so that it costs memory only when used. Clients send `prefer:
    // wait` with every request, but few requests need to wait.
    Box::pin(retry(backend, name, (request, options), response, until, slot)).await
}

/// Repeats a read whose response was 304 or `not_yet`, until it succeeds or the deadline passes.
async fn retry<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    (request, options): (Request, &WaitOptions),
    mut response: contract::Response,
    until: Instant,
    slot: &Arc<ConnectionSlot>,
) -> Result<contract::Response, HttpServerError> {
    let _permit = slot.wait()?;
    while Instant::now() < until && !slot.is_shutting_down() {
        let mut watched = match backend.watch(name, request.clone()).await {
            Ok(watched) => watched,
            Err(error) if name.is_some() => return Err(error),
            Err(_) => {
                sleep(REWATCH_DELAY).await;
                continue;
            }
        };
        while let Some(update) = next(&mut watched, until, slot).await {
            let is_result = !options.awaits_better(update.status, &update.headers, &update.body);
            if is_result && update.body.len() > FREE_BYTES {
                // Each long poll gets its own copy of the body, so check that the memory budget for
                // responses is not exhausted.
                slot.budget.check()?;
            }
            // The session's writes may have arrived, so that a timeout is no longer an error.
            response = (*update).clone().into();
            if is_result {
                return Ok(response);
            }
        }
        if Instant::now() < until {
            sleep(REWATCH_DELAY).await;
        }
    }
    Ok(response)
}

/// Waits for the watch's next response. Returns `None` if the deadline passes, the watch ends or
/// the server shuts down.
async fn next(watched: &mut Watched, until: Instant, slot: &ConnectionSlot) -> Option<Arc<PlainResponse>> {
    tokio::select! {
        update = timeout_at(until, watched.next()) => update.ok().flatten(),
        () = slot.shutdown() => None,
    }
}

/// Starts an event stream for a read.
///
/// Permanent errors are returned as ordinary responses. Temporary ones still open the stream,
/// because a browser never reconnects after a status other than 200.
pub async fn stream<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    request: Request,
    options: WaitOptions,
    slot: &Arc<ConnectionSlot>,
) -> Result<Response<ServerBody>, HttpServerError> {
    let permit = slot.wait()?;
    let watched = match backend.watch(name, request.clone()).await {
        Err(HttpServerError::NoReplica(_)) if name.is_none() => None,
        watched => Some(watched?),
    };
    let begun = match watched {
        Some(mut watched) => watched.next().await.map(|first| (first, watched)),
        None => None,
    };
    if let Some((first, _)) = begun.as_ref().filter(|(first, _)| ends_stream(first.status, &first.headers)) {
        return Ok(response_of((**first).clone().into()));
    }
    // Buffer one event for a slow client. Changes in the meantime are coalesced into the latest.
    let (events, body) = mpsc::channel(1);
    let (name, budget) = (name.map(str::to_owned), Arc::clone(&slot.budget));
    let mut stream = ClientEventStream {
        backend: backend.clone(),
        name,
        request,
        events,
        last: options.last_event,
        budget,
        held: None,
    };
    if let Some((first, _)) = &begun {
        stream.hold(first)?;
    }
    let first_headers = begun.as_ref().map(|(first, _)| first.headers.clone()).unwrap_or_default();
    let slot = Arc::clone(slot);
    tokio::spawn(async move {
        tokio::select! {
            () = stream.run(begun) => {}
            () = slot.shutdown() => {}
            () = sleep(options.valid_for.unwrap_or_default()), if options.valid_for.is_some() => {}
        }
        drop(permit);
    });
    let mut response = Response::new(ServerBody::Events(body));
    let headers = response.headers_mut();
    for (name, value) in STREAM_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // Copy two headers from the initial response: which replica served it, and whether that replica
    // had finished bootstrapping.
    for (name, value) in
        first_headers.iter().filter(|(name, _)| matches!(&**name, "dayfly-replica" | "dayfly-complete"))
    {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
            headers.insert(name, value);
        }
    }
    Ok(response)
}

/// The state of one client's event stream.
struct ClientEventStream<H> {
    backend: H,
    name: Option<String>,
    request: Request,
    events: mpsc::Sender<Bytes>,
    /// The id of the last event that the client received.
    last: Option<String>,
    budget: Arc<Budget>,
    /// The body of the latest response, if it is large. The replica keeps that response in memory
    /// while the watch runs, and this handle makes it count against the server's memory budget.
    held: Option<Bytes>,
}

impl<H: ReplicaBackend> ClientEventStream<H> {
    fn hold(&mut self, response: &Arc<PlainResponse>) -> Result<(), HttpServerError> {
        self.held = None;
        self.held = (response.body.len() > FREE_BYTES).then(|| self.budget.share(response)).transpose()?;
        Ok(())
    }

    /// Sends events until the client disconnects or no replica can serve the watch.
    async fn run(mut self, begun: Option<(Arc<PlainResponse>, Watched)>) {
        if self.events.send(Bytes::from_static(RETRY)).await.is_err() {
            return;
        }
        let mut watched = match begun {
            Some((first, watched)) if self.send_event(&first).await => watched,
            Some(_) => return,
            None => match Box::pin(self.watch_another()).await {
                Some(watched) => watched,
                None => return,
            },
        };
        loop {
            let is_open = tokio::select! {
                update = watched.next() => match update {
                    Some(update) => self.send_event(&update).await,
                    None => match Box::pin(self.watch_another()).await {
                        Some(another) => {
                            watched = another;
                            true
                        }
                        None => false,
                    },
                },
                () = sleep(COMMENT_EVERY) => self.events.send(Bytes::from_static(COMMENT)).await.is_ok(),
                () = self.events.closed() => false,
            };
            if !is_open {
                return;
            }
        }
    }

    /// Sends a response as an event, unless the client already has it. Returns whether the stream
    /// continues.
    async fn send_event(&mut self, response: &Arc<PlainResponse>) -> bool {
        if self.hold(response).is_err() {
            return false;
        }
        let Some(start) = event_prefix_if_changed(response.status, &response.headers, &mut self.last) else {
            // End the stream on a permanent error, such as a deleted view. The client sees the
            // error when it reconnects.
            return !ends_stream(response.status, &response.headers);
        };
        let parts = match self.held.clone() {
            Some(body) => vec![start.into(), body, Bytes::from_static(EVENT_END)],
            None => vec![[&start, &response.body[..], EVENT_END].concat().into()],
        };
        for part in parts {
            if self.events.send(part).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Restarts the watch after its replica froze or stopped. Returns `None` if all attempts fail.
    async fn watch_another(&self) -> Option<Watched> {
        for _ in 0..TRIES_MAX {
            sleep(REWATCH_DELAY).await;
            if let Ok(watched) = self.backend.watch(self.name.as_deref(), self.request.clone()).await {
                return Some(watched);
            }
        }
        None
    }
}
