//! The client side of long polls and server-sent event streams.

use std::io::{BufRead, Read};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::expectation::check_form;
use crate::http::{TestRequest, TestResponse};

const EVENT_STREAM: &str = "text/event-stream";
/// The maximum size of an event, or of the response to a long poll.
const BYTES_MAX: u64 = 8 << 20;
/// The delay before reopening a stream that has ended.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// A response body that can be read while the server is still sending it.
pub type StreamedBody = Box<dyn BufRead + Send>;

/// A client for one replica, which can wait on another thread while the scenario continues.
pub trait StreamingClient: Send {
    /// Sends a request. Returns the response with an empty `body`, and a reader for the body. Both
    /// this call and the reader must time out if the server stays silent.
    fn open(&mut self, request: &TestRequest) -> Result<(TestResponse, StreamedBody)>;

    /// Restores the scenario's key names in a body or event, if `open` changed them.
    fn restore_names(&self, response: TestResponse) -> TestResponse {
        response
    }
}

/// Sends a request and reads the whole response.
pub(crate) fn fetch(client: &mut dyn StreamingClient, request: &TestRequest) -> Result<TestResponse> {
    let (head, body) = client.open(request)?;
    read_whole(head, body)
}

fn read_whole(mut response: TestResponse, body: StreamedBody) -> Result<TestResponse> {
    body.take(BYTES_MAX).read_to_end(&mut response.body).context("cannot read the response body")?;
    check_form(&response, None).with_context(|| format!("in a response with status {}", response.status))?;
    Ok(response)
}

/// An event stream that reconnects when it ends, like a browser's `EventSource`.
#[derive(Default)]
pub(crate) struct ScenarioStream {
    body: Option<StreamedBody>,
    last_id: Option<String>,
}

impl ScenarioStream {
    /// Returns the next event as a 200 response with an `id` header, or the error response with
    /// which the server rejected the stream.
    pub fn next_event(
        &mut self,
        client: &mut dyn StreamingClient,
        request: &TestRequest,
        deadline: Instant,
    ) -> Result<TestResponse> {
        loop {
            let mut body = match self.body.take() {
                Some(body) => body,
                None => {
                    let (head, body) = client.open(&self.with_stream_headers(request))?;
                    if head.status != 200 {
                        return read_whole(head, body);
                    }
                    let kind = head.header("content-type").unwrap_or_default();
                    ensure!(kind.starts_with(EVENT_STREAM), "content-type is {kind:?} instead of {EVENT_STREAM}");
                    body
                }
            };
            if let Some((id, data)) = read_event(&mut body, deadline)? {
                (self.body, self.last_id) = (Some(body), Some(id.clone()));
                let headers = vec![("id".into(), id), ("content-type".into(), "application/json".into())];
                return Ok(TestResponse { status: 200, headers, body: data.into_bytes() });
            }
            thread::sleep(RECONNECT_DELAY);
        }
    }

    fn with_stream_headers(&self, request: &TestRequest) -> TestRequest {
        let mut request = request.clone();
        request.headers.push(("accept".into(), EVENT_STREAM.into()));
        if let Some(id) = &self.last_id {
            request.headers.retain(|(name, _)| name != "last-event-id");
            request.headers.push(("last-event-id".into(), id.clone()));
        }
        request
    }
}

/// Returns the id and data of the next complete event, or `None` at the end of the stream.
fn read_event(body: &mut dyn BufRead, deadline: Instant) -> Result<Option<(String, String)>> {
    let (mut id, mut data) = (None, Vec::new());
    let mut lines = body.take(BYTES_MAX).lines();
    loop {
        ensure!(Instant::now() < deadline, "the stream sent no event in time");
        let Some(line) = lines.next() else { return Ok(None) };
        let line = line.context("cannot read the next event")?;
        if line.is_empty() && !data.is_empty() {
            return Ok(Some((id.context("an event has no id")?, data.join("\n"))));
        }
        let (field, value) = line.split_once(':').unwrap_or((&line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value).to_owned();
        match field {
            "id" => id = Some(value),
            "data" => data.push(value),
            "event" => ensure!(value == "message", "an event has the type {value:?}, which clients ignore"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_event(text: &str) -> Result<Option<(String, String)>> {
        read_event(&mut text.as_bytes(), Instant::now() + Duration::from_secs(600))
    }

    #[test]
    fn only_complete_events_are_returned() {
        let text = "retry: 1000\n\n:\n\nid:a\r\ndata: [1,\ndata: 2]\n\n";
        assert_eq!(first_event(text).expect("valid"), Some(("a".into(), "[1,\n2]".into())));
        for end in 0..text.len() {
            assert_eq!(first_event(&text[..end]).expect("valid"), None, "{end}");
        }
    }

    #[test]
    fn events_that_clients_cannot_use_are_rejected() {
        assert!(first_event("data: 1\n\n").is_err());
        assert!(first_event("event: change\nid: a\ndata: 1\n\n").is_err());
    }
}
