//! The HTTP protocol for watches, shared by all hosts: long polls and event streams.
//!
//! `prefer: wait=SECONDS` (RFC 7240) delays the response until there is a change to report.
//! `accept: text/event-stream` requests server-sent events, each of which carries the full response
//! of the read. `last-event-id` resumes a stream after a reconnect.

use std::time::Duration;

/// The maximum duration of a long poll.
pub const WAIT_MAX: Duration = Duration::from_secs(600);
/// The keep-alive interval of an idle event stream. Keep-alives stop proxies from closing the
/// connection, and reveal disconnected clients.
pub const COMMENT_EVERY: Duration = Duration::from_secs(15);
/// An empty server-sent-events comment, used as a keep-alive.
pub const COMMENT: &[u8] = b":\n\n";
/// The preamble of an event stream, which sets the browser's reconnect delay to 1000 ms.
pub const RETRY: &[u8] = b"retry: 1000\n\n";
/// The content type of an event stream.
pub const TYPE: &str = "text/event-stream";
/// The response header that makes nginx forward a stream immediately instead of buffering it.
pub const UNBUFFERED: (&str, &str) = ("x-accel-buffering", "no");
/// The response headers of an event stream.
pub const STREAM_HEADERS: [(&str, &str); 3] = [("content-type", TYPE), ("cache-control", "no-store"), UNBUFFERED];

/// The maximum number of writes that a server holds and repeats after `not_yet`. In a broker
/// outage, repeating them all would leave no time for reads. Further writes get that error at once.
pub const HELD_WRITES_MAX: usize = 256;

/// Returns the pauses between the attempts of a write that gets `not_yet`. It waits for a peer's
/// data, the bootstrap or the broker, and not all of these cause a change notification.
pub fn write_retry_pauses() -> impl Iterator<Item = Duration> {
    let longer = |pause: &Duration| Some((*pause * 3 / 2).min(Duration::from_millis(200)));
    std::iter::successors(Some(Duration::from_millis(2)), longer)
}

/// The long-poll and streaming options in a request's headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WaitOptions {
    /// Whether the response is an event stream.
    pub stream: bool,
    /// The long-poll timeout from `prefer: wait`, or `None` to respond immediately.
    pub timeout: Option<Duration>,
    /// Whether the request is a fresh read. The replica holds it, so it is never a long poll.
    pub is_fresh: bool,
    /// The id of the last event that the client received, from `last-event-id`.
    pub last_event: Option<String>,
    /// The time until the client's access token expires, which also ends a stream.
    pub valid_for: Option<Duration>,
}

impl WaitOptions {
    /// Parses the options of a request. Header names must be in lower case.
    pub fn of<'h>((method, path): (&str, &str), headers: impl IntoIterator<Item = (&'h str, &'h str)>) -> Self {
        let can_stream = if path == "/v1/watch" { method == "POST" } else { method == "GET" && path != "/v1/status" };
        let mut waits = Self::default();
        for (name, value) in headers {
            match name {
                "accept" => waits.stream |= can_stream && value.contains(TYPE),
                "last-event-id" => waits.last_event = Some(value.trim().to_owned()),
                "prefer" => waits.timeout = waits.timeout.or(timeout(value)),
                "dayfly-fresh" => waits.is_fresh = true,
                _ => {}
            }
        }
        Self { timeout: waits.timeout.filter(|_| !waits.is_fresh), ..waits }
    }

    /// Returns whether the request waits for a better response than this one. Without a timeout of
    /// its own, it waits only for the replica's bootstrap.
    pub fn awaits_better(&self, status: u16, headers: &[(String, String)], body: &[u8]) -> bool {
        let is_bootstrapping = || status == 503 && headers.iter().any(|(name, _)| name == "dayfly-complete");
        !self.is_fresh && (self.timeout.is_some() || is_bootstrapping()) && is_not_yet(status, body)
    }

    /// Returns how long the request may wait, given the setting `fill-ms`.
    pub fn limit(&self, bootstrap_wait: Duration) -> Duration {
        self.timeout.unwrap_or(bootstrap_wait.min(self.valid_for.unwrap_or(Duration::MAX)))
    }

    /// Caps the wait at the access token's expiry, if any, so that a client receives no data after
    /// its token has expired. Times are Unix milliseconds.
    pub fn until(self, expiry_ms: Option<u64>, now_ms: impl FnOnce() -> u64) -> Self {
        let Some(expiry_ms) = expiry_ms else { return self };
        let left = Duration::from_millis(expiry_ms.saturating_sub(now_ms()));
        Self { timeout: self.timeout.map(|timeout| timeout.min(left)), valid_for: Some(left), ..self }
    }
}

/// Parses the first `wait` preference of a `prefer` header, capped at `WAIT_MAX`.
fn timeout(preferences: &str) -> Option<Duration> {
    let seconds: u64 = super::preference(preferences, "wait")?.parse().ok()?;
    Some(Duration::from_secs(seconds).min(WAIT_MAX))
}

/// Returns whether a request is read-only, and therefore safe to evaluate repeatedly.
pub fn is_read(method: &str, path: &str) -> bool {
    matches!(method, "GET" | "HEAD") || method == "POST" && matches!(path, "/v1/read" | "/v1/watch" | "/v1/group/reads")
}

/// Returns whether a long poll should keep waiting after this response: the value is unchanged
/// (304), `/v1/watch` has no changes, or the awaited condition is not met (503 `not_yet`).
pub fn is_not_yet(status: u16, body: &[u8]) -> bool {
    let code = br#""code":"not_yet""#;
    status == 304
        || status == 200 && body == br#"{"changes":[]}"#
        || status == 503 && body.windows(code.len()).any(|part| part == code)
}

/// Returns whether a response is a permanent error, which ends an event stream.
///
/// Temporary errors keep the stream open, because a browser never reconnects after a status other
/// than 200. These are a 503 and any error from a bootstrapping replica (marked by
/// `dayfly-complete`), which may not have received the requested data yet.
pub fn ends_stream(status: u16, headers: &[(String, String)]) -> bool {
    !matches!(status, 200 | 503) && headers.iter().all(|(name, _)| name != "dayfly-complete")
}

/// Returns the `etag` header of a response.
pub fn tag_of(headers: &[(String, String)]) -> Option<&str> {
    headers.iter().find(|(name, _)| name == "etag").map(|(_, tag)| &**tag)
}

/// Converts an entity tag to an event id.
fn id_of(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

/// The terminator of a server-sent event.
pub const EVENT_END: &[u8] = b"\n\n";

fn event_start(etag: &str) -> Vec<u8> {
    [b"id: ", id_of(etag).as_bytes(), b"\ndata: "].concat()
}

/// Encodes a response as a server-sent event. `body` must be single-line JSON.
pub fn event(etag: &str, body: &[u8]) -> Vec<u8> {
    [&event_start(etag), body, EVENT_END].concat()
}

/// Encodes a response as an event if the client has not seen it, and updates `last`, the id of the
/// client's latest event.
///
/// Responses from a bootstrapping replica are skipped, because they may lack data and an event has
/// no header to indicate that.
pub fn event_if_changed(
    status: u16,
    headers: &[(String, String)],
    body: &[u8],
    last: &mut Option<String>,
) -> Option<Vec<u8>> {
    event_prefix_if_changed(status, headers, last).map(|start| [&start, body, EVENT_END].concat())
}

/// Like [`event_if_changed`], but returns only the prefix before the body, so that the host need
/// not copy the body.
pub fn event_prefix_if_changed(
    status: u16,
    headers: &[(String, String)],
    last: &mut Option<String>,
) -> Option<Vec<u8>> {
    let tag = tag_of(headers).unwrap_or_default();
    let id = id_of(tag);
    let is_incomplete = headers.iter().any(|(name, value)| name == "dayfly-complete" && value == "false");
    if status != 200 || is_incomplete || last.as_deref() == Some(id) {
        return None;
    }
    *last = Some(id.to_owned());
    Some(event_start(tag))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(method: &str, headers: &[(&str, &str)]) -> WaitOptions {
        WaitOptions::of((method, "/v1/data/gset/k"), headers.iter().copied())
    }

    #[test]
    fn wait_options_are_parsed_from_headers() {
        assert_eq!(waits("GET", &[("accept", "*/*"), ("prefer", "return=minimal")]), WaitOptions::default());
        let all =
            [("accept", "text/event-stream"), ("last-event-id", " a1 "), ("prefer", "return=minimal, Wait=\"7\"")];
        assert_eq!(
            waits("GET", &all),
            WaitOptions {
                stream: true,
                timeout: Some(Duration::from_secs(7)),
                is_fresh: false,
                last_event: Some("a1".into()),
                valid_for: None
            }
        );
        assert!(!waits("POST", &all).stream);
        assert!(WaitOptions::of(("POST", "/v1/watch"), all).stream);
        assert!(!WaitOptions::of(("GET", "/v1/status"), all).stream);
        for value in ["wait", "wait=", "wait=-1", "wait=soon", "x=1; wait=3"] {
            assert_eq!(waits("GET", &[("prefer", value)]).timeout, None, "{value}");
        }
        assert_eq!(waits("GET", &[("prefer", "wait=99999999")]).timeout, Some(WAIT_MAX));
    }

    #[test]
    fn not_yet_responses_are_recognized() {
        assert!(is_not_yet(304, b"") && is_not_yet(503, br#"{"error":{"code":"not_yet","message":"x"}}"#));
        assert!(!is_not_yet(503, br#"{"error":{"code":"busy"}}"#) && !is_not_yet(200, br#"{"code":"not_yet"}"#));
    }

    #[test]
    fn event_has_etag_as_id() {
        assert_eq!(event("W/\"a1\"", br#"{"value":1}"#), b"id: a1\ndata: {\"value\":1}\n\n");
    }

    #[test]
    fn unchanged_response_yields_no_event() {
        let tagged = |tag: &str| vec![("etag".to_owned(), tag.to_owned())];
        let mut last = Some("a1".to_owned());
        assert_eq!(event_if_changed(200, &tagged("\"a1\""), b"1", &mut last), None);
        assert_eq!(event_if_changed(503, &tagged("\"a2\""), b"1", &mut last), None);
        assert_eq!(
            event_if_changed(200, &tagged("\"a2\""), b"2", &mut last).as_deref(),
            Some(&b"id: a2\ndata: 2\n\n"[..])
        );
        assert_eq!(last.as_deref(), Some("a2"));
    }
}
