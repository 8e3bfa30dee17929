//! The client side of long polls and server-sent event streams.

mod event;

use std::io::{BufRead, Read};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use self::event::{BYTES_MAX, read_event};
use crate::expectation::check_form;
use crate::http::{TestRequest, TestResponse};

const EVENT_STREAM: &str = "text/event-stream";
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
