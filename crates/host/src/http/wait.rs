//! Clients that wait for changes: which requests do, and what they are answered. It is the same on every host.
//!
//! A client waits in one of two ways. `prefer: wait=SECONDS` (RFC 7240) holds one answer back until there is something to say. And
//! `accept: text/event-stream` asks for a stream of server-sent events (the HTML standard), each with the whole answer as a read
//! would give it; `last-event-id` has it begin where another one ended.

use std::time::Duration;

/// No answer is held back for longer.
pub const WAIT_MAX: Duration = Duration::from_secs(600);
/// A stream without news gets a comment this often: proxies close those that seem dead, and so a client that is gone is noticed.
pub const COMMENT_EVERY: Duration = Duration::from_secs(15);
/// Such a comment.
pub const COMMENT: &[u8] = b":\n\n";
/// How a stream begins: how long a browser waits, in milliseconds, before it connects again.
pub const RETRY: &[u8] = b"retry: 1000\n\n";
/// The type of a stream.
pub const TYPE: &str = "text/event-stream";
/// The response headers of a stream.
pub const STREAM_HEADERS: [(&str, &str); 2] = [("content-type", TYPE), ("cache-control", "no-store")];
/// How often a host without change notifications repeats a waiting request.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What a request says of waiting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    /// It asks for a stream.
    pub stream: bool,
    /// For so long its answer may be held back.
    pub patience: Option<Duration>,
    /// The event that its client had last.
    pub last_event: Option<String>,
    /// After so long its token expires, and a stream ends.
    pub valid_for: Option<Duration>,
}

impl Waits {
    /// Reads a request's method and headers, whose names are in lower case.
    pub fn of<'h>(method: &str, headers: impl IntoIterator<Item = (&'h str, &'h str)>) -> Self {
        let mut waits = Self::default();
        for (name, value) in headers {
            match name {
                "accept" => waits.stream |= method == "GET" && value.contains(TYPE),
                "last-event-id" => waits.last_event = Some(value.trim().to_owned()),
                "prefer" => waits.patience = waits.patience.or(patience(value)),
                _ => {}
            }
        }
        waits
    }

    /// Whether the response for this path is a stream. The status is never streamed.
    pub fn is_stream(&self, path: &str) -> bool {
        self.stream && path != "/v1/status"
    }

    /// Has it wait no longer than until its token expires, if it has one. Times are in milliseconds since 1970.
    pub fn until(self, expiry_ms: Option<u64>, now_ms: impl FnOnce() -> u64) -> Self {
        let Some(expiry_ms) = expiry_ms else { return self };
        let left = Duration::from_millis(expiry_ms.saturating_sub(now_ms()));
        Self { patience: self.patience.map(|patience| patience.min(left)), valid_for: Some(left), ..self }
    }
}

/// The first `wait` among preferences.
fn patience(preferences: &str) -> Option<Duration> {
    let mut pairs = preferences.split(',').filter_map(|preference| preference.split(';').next()?.split_once('='));
    let (_, seconds) = pairs.find(|(name, _)| name.trim().eq_ignore_ascii_case("wait"))?;
    let seconds: u64 = seconds.trim().trim_matches('"').parse().ok()?;
    Some(Duration::from_secs(seconds).min(WAIT_MAX))
}

/// Whether a request only reads, and so may be asked again and again.
pub fn is_read(method: &str, path: &str) -> bool {
    matches!(method, "GET" | "HEAD") || method == "POST" && path == "/v1/read"
}

/// Whether an answer says that there is nothing to say yet: the client has it already, or what it waits for has not come.
pub fn is_not_yet(status: u16, body: &[u8]) -> bool {
    let code = br#""code":"not_yet""#;
    status == 304 || status == 503 && body.windows(code.len()).any(|part| part == code)
}

/// Whether a response ends a stream. Temporary errors do not, since a browser never reconnects
/// after a status other than 200, and a bootstrapping replica may yet receive a missing view.
pub fn ends_stream(status: u16, headers: &[(String, String)]) -> bool {
    !matches!(status, 200 | 503) && headers.iter().all(|(name, _)| name != "dayfly-complete")
}

/// The tag among the headers of an answer.
pub fn tag_of(headers: &[(String, String)]) -> Option<&str> {
    headers.iter().find(|(name, _)| name == "etag").map(|(_, tag)| &**tag)
}

/// The id of the event that has the answer with this tag.
fn id_of(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

/// What follows the body of an event.
pub const EVENT_END: &[u8] = b"\n\n";

fn event_start(etag: &str) -> Vec<u8> {
    [b"id: ", id_of(etag).as_bytes(), b"\ndata: "].concat()
}

/// An event that has this answer, whose body is JSON in one line.
pub fn event(etag: &str, body: &[u8]) -> Vec<u8> {
    [&event_start(etag), body, EVENT_END].concat()
}

/// The event with an answer that its client does not have. `last` is the id of the event that it had last. An answer without a tag, as
/// earlier components give it, is news each time; that of a replica that is still being filled is none, since a page cannot tell.
pub fn news(status: u16, headers: &[(String, String)], body: &[u8], last: &mut Option<String>) -> Option<Vec<u8>> {
    start_of_news(status, headers, last).map(|start| [&start, body, EVENT_END].concat())
}

/// What precedes the body in [`news`], for a host that sends the body without copying it.
pub fn start_of_news(status: u16, headers: &[(String, String)], last: &mut Option<String>) -> Option<Vec<u8>> {
    let tag = tag_of(headers).unwrap_or_default();
    let id = id_of(tag);
    let is_incomplete = headers.iter().any(|(name, value)| name == "dayfly-complete" && value == "false");
    if status != 200 || is_incomplete || !id.is_empty() && last.as_deref() == Some(id) {
        return None;
    }
    *last = Some(id.to_owned());
    Some(event_start(tag))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(method: &str, headers: &[(&str, &str)]) -> Waits {
        Waits::of(method, headers.iter().copied())
    }

    #[test]
    fn a_request_says_how_it_waits() {
        assert_eq!(waits("GET", &[("accept", "*/*"), ("prefer", "return=minimal")]), Waits::default());
        let all =
            [("accept", "text/event-stream"), ("last-event-id", " a1 "), ("prefer", "return=minimal, Wait=\"7\"")];
        assert_eq!(
            waits("GET", &all),
            Waits {
                stream: true,
                patience: Some(Duration::from_secs(7)),
                last_event: Some("a1".into()),
                valid_for: None
            }
        );
        assert!(!waits("POST", &all).stream);
        for value in ["wait", "wait=", "wait=-1", "wait=soon", "x=1; wait=3"] {
            assert_eq!(waits("GET", &[("prefer", value)]).patience, None, "{value}");
        }
        assert_eq!(waits("GET", &[("prefer", "wait=99999999")]).patience, Some(WAIT_MAX));
    }

    #[test]
    fn an_answer_without_news_is_told_from_others() {
        assert!(is_not_yet(304, b"") && is_not_yet(503, br#"{"error":{"code":"not_yet","message":"x"}}"#));
        assert!(!is_not_yet(503, br#"{"error":{"code":"busy"}}"#) && !is_not_yet(200, br#"{"code":"not_yet"}"#));
    }

    #[test]
    fn an_event_is_an_answer_with_its_tag() {
        assert_eq!(event("W/\"a1\"", br#"{"value":1}"#), b"id: a1\ndata: {\"value\":1}\n\n");
    }

    #[test]
    fn an_answer_that_the_client_has_is_no_news() {
        let tagged = |tag: &str| vec![("etag".to_owned(), tag.to_owned())];
        let mut last = Some("a1".to_owned());
        assert_eq!(news(200, &tagged("\"a1\""), b"1", &mut last), None);
        assert_eq!(news(503, &tagged("\"a2\""), b"1", &mut last), None);
        assert_eq!(news(200, &tagged("\"a2\""), b"2", &mut last).as_deref(), Some(&b"id: a2\ndata: 2\n\n"[..]));
        assert_eq!(last.as_deref(), Some("a2"));
        assert!((0..2).all(|_| news(200, &[], b"2", &mut last).is_some()), "without a tag nobody can tell");
    }
}
