//! The request and response of `POST /v1/watch`, which watches many reads with one long poll
//! or event stream.
//!
//! The client sends the ETag that it has for each read, so any replica can serve its next request.
//! Each event of a stream is the response that the same request would get at that time.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::response::RESPONSE_MAX_BYTES;
use super::{ApiCall, ApiResponse, CallKind, body, header, routes, token};
use crate::error::{RequestError, quoted};
use crate::http::Request;
use crate::ids::dot::{Seq, WriterId};
use crate::store::Store;
use crate::time::Timestamp;
use crate::values::json;

pub const PATH: &str = "/v1/watch";
const WATCHES_MAX: usize = 1_000;
/// A new request costs about as much as this many repeated changes, and one more for each watch.
const REPEATS_PER_REQUEST: usize = 100;
/// After a larger event the client polls, which it paces by the size of the responses.
const EVENT_MAX_BYTES: usize = 16 << 10;
const CURSOR_WRITERS_MAX: usize = 64;
/// How long a cursor stays valid. If the writes that it refers to were lost, no replica can catch
/// up with it, so without a limit the watch would stall forever.
const CURSOR_VALID_MS: u64 = 2_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchList {
    pub watches: Vec<WatchedPath>,
    cursor: Option<WatchCursor>,
    is_stream: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchedPath {
    /// The path and query of a `GET`.
    pub path: String,
    /// The ETag of the response that the client has, in the form of [`bare_etag`].
    pub etag: Option<String>,
}

/// The progress of the replica that sent the previous response. Behind a load balancer, it keeps a
/// replica that lags from reporting its older values as changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchCursor {
    at: Timestamp,
    writers: BTreeMap<WriterId, Seq>,
}

/// Builds the response.
#[derive(Default)]
pub struct WatchChanges {
    items: Vec<u8>,
    count: usize,
    /// For an event, the most changes that are cheaper to repeat than a new request.
    repeats_max: Option<usize>,
    /// Whether some watches were left for the next request.
    pub is_partial: bool,
}

impl WatchList {
    pub fn parse(request: &Request) -> Result<Self, RequestError> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct WatchListBody<'b> {
            #[serde(borrow)]
            watches: Vec<&'b RawValue>,
            cursor: Option<String>,
        }
        let WatchListBody { watches, cursor } = parse_object(body::validated_json(request)?)?;
        if !(1..=WATCHES_MAX).contains(&watches.len()) {
            return Err(malformed(&format!("it has {}", watches.len())));
        }
        let mut watches: Vec<WatchedPath> = watches.into_iter().map(parse_object).collect::<Result<_, _>>()?;
        watches.iter_mut().flat_map(|watch| &mut watch.etag).for_each(|etag| *etag = bare_etag(etag).to_owned());
        // A cursor in an unknown format may come from a newer replica, so it is not an error.
        let cursor = cursor.as_deref().and_then(WatchCursor::parse);
        Ok(Self { watches, cursor, is_stream: header::accepts_events(&request.headers) })
    }

    /// Begins the response.
    pub fn changes(&self) -> WatchChanges {
        // If each event adds a change, the first `n` events repeat about n² / 2.
        let repeats_max = self.is_stream.then(|| (2 * (REPEATS_PER_REQUEST + self.watches.len())).isqrt());
        WatchChanges { repeats_max, ..WatchChanges::default() }
    }

    /// Returns whether the client has just been served by a replica with writes that `store` lacks.
    pub fn is_ahead_of(&self, store: &Store, now: Timestamp) -> bool {
        let cursor = self.cursor.iter().filter(|cursor| cursor.at.0.abs_diff(now.0) < CURSOR_VALID_MS);
        cursor.flat_map(|it| &it.writers).any(|(id, seq)| !store.is_retired(*id) && store.tail(*id) < seq.0)
    }

    /// Checks the right to each read. If any is missing, the error is a 200 response that lists
    /// only the forbidden watches. A replica thus never receives a request with a forbidden read.
    pub fn authorize(&self, check: impl Fn(&Request) -> Result<(), RequestError>) -> Result<(), ApiResponse> {
        let mut forbidden = WatchChanges::default();
        let mut is_permitted = true;
        for (index, watch) in self.watches.iter().enumerate() {
            let has_until = match watch.parse().map(|call| call.kind) {
                Ok(CallKind::Read { options, .. }) => options.until.is_some(),
                Ok(CallKind::View { until, .. }) => until.is_some(),
                Ok(_) => false,
                // The replica reports this error.
                Err(_) => continue,
            };
            // A read with `until` needs only the `read` right, as it does outside `/v1/watch`.
            if has_until && check(&Request { headers: Vec::new(), ..watch.request() }).is_ok() {
                continue;
            }
            if let Err(error) = check(&watch.request()) {
                is_permitted = false;
                forbidden.push(index, &ApiResponse::error(&error));
            }
        }
        if is_permitted { Ok(()) } else { Err(forbidden.finish(|| None)) }
    }
}

impl WatchedPath {
    /// Parses the read. An error concerns only this watch.
    pub fn parse(&self) -> Result<ApiCall, RequestError> {
        let request = self.request();
        let call = super::parse(&request)?;
        if routes::is_unwatchable(&request.path) {
            return Err(RequestError::BadRequest(format!("{} cannot be watched", quoted(&request.path))));
        }
        Ok(ApiCall { response_max_bytes: Some(RESPONSE_MAX_BYTES), ..call })
    }

    /// Returns the request for an event stream of this read, which has the same rights and bodies.
    fn request(&self) -> Request {
        let (path, query) = self.path.split_once('?').unwrap_or((&self.path, ""));
        let headers = vec![("accept".into(), "text/event-stream".into())];
        Request { method: "GET".into(), path: path.into(), query: query.into(), headers, body: Vec::new() }
    }
}

impl WatchCursor {
    /// Records the latest write of each of the newest writers.
    pub fn of(store: &Store, now: Timestamp) -> Self {
        let tails = store.context().rev().map(|(writer, _)| (writer, Seq(store.tail(writer))));
        Self { at: now, writers: tails.filter(|(_, seq)| seq.0 > 0).take(CURSOR_WRITERS_MAX).collect() }
    }

    fn parse(text: &str) -> Option<Self> {
        let (at, writers) = text.split_once('-')?;
        Some(Self { at: Timestamp(at.parse().ok()?), writers: token::decode(writers, CURSOR_WRITERS_MAX)? })
    }
}

impl WatchChanges {
    /// Adds the response of one watch, and returns whether there was room. The first always fits.
    pub fn push(&mut self, index: usize, response: &ApiResponse) -> bool {
        if !self.items.is_empty() {
            if self.items.len() + response.body.len() > RESPONSE_MAX_BYTES {
                return false;
            }
            self.items.push(b',');
        }
        self.items.extend(format!(r#"{{"index":{index},"status":{},"#, response.status).bytes());
        if let Some(etag) = response.etag().filter(|_| response.status == 200) {
            self.items.extend(format!(r#""etag":{},"#, json::text(bare_etag(etag))).bytes());
        }
        self.items.extend_from_slice(br#""body":"#);
        self.items.extend_from_slice(&response.body);
        self.items.push(b'}');
        self.count += 1;
        true
    }

    /// Without changes the body is exactly `{"changes":[]}`, which makes a host keep waiting.
    pub fn finish(self, cursor: impl FnOnce() -> Option<WatchCursor>) -> ApiResponse {
        let cursor = (!self.items.is_empty()).then(cursor).flatten();
        let cursor = cursor.map(|it| format!(r#","cursor":"{}-{}""#, it.at.0, token::encode(&it.writers)));
        // Each further event would repeat these changes, and leave out the same watches.
        let needs_request = |max| self.is_partial || self.count > max || self.items.len() > EVENT_MAX_BYTES;
        let more: &[u8] = if self.repeats_max.is_some_and(needs_request) { br#","more":true"# } else { b"" };
        let response = ApiResponse::json(200, [br#"{"changes":["#, &self.items[..], b"]", more].concat());
        // A stream sends an event when the ETag changes, so that must not cover the cursor.
        let mut response = if self.repeats_max.is_some() { response.with_etag() } else { response };
        response.body.extend(cursor.unwrap_or_default().bytes().chain(*b"}"));
        response
    }
}

/// Deserializes a struct from an object only. Serde would also accept an array.
fn parse_object<'b, T: Deserialize<'b>>(raw: &'b RawValue) -> Result<T, RequestError> {
    if !raw.get().starts_with('{') {
        return Err(malformed(&format!("{} is not an object", quoted(raw.get()))));
    }
    serde_json::from_str(raw.get()).map_err(|error| malformed(&quoted(&error.to_string())))
}

fn malformed(reason: &str) -> RequestError {
    RequestError::BadRequest(format!(
        r#"the body must be {{"watches": [{{"path", "etag"}}, …]}} with 1 to {WATCHES_MAX} watches: {reason}"#
    ))
}

/// Strips the quotes from an ETag. The result is also the id of a server-sent event.
pub fn bare_etag(etag: &str) -> &str {
    etag.trim_start_matches("W/").trim_matches('"')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    proptest! {
        #[test]
        fn only_checked_reads_pass(
            path in "(/v1/(data/gset/|data|views/|watch|batch|snapshot|status|keys))?[a%/?=&\"é]{0,4}",
            cursor in "[0-9]{0,22}-?(01)?[0-9a-fé]{0,36}",
        ) {
            let body = json!({"watches": [{"path": path}], "cursor": cursor}).to_string().into();
            let list = WatchList::parse(&Request { body, ..Request::default() }).unwrap();
            let kind = list.watches[0].parse().map(|call| call.kind);
            let is_write = matches!(kind, Ok(CallKind::Write { .. } | CallKind::Snapshot | CallKind::Watch(_)));
            prop_assert!(!is_write);
            let checked = list.authorize(|_| Err(RequestError::Forbidden(path.clone())));
            prop_assert_eq!(checked.is_err(), kind.is_ok());
            if let Err(response) = checked {
                prop_assert_eq!(&serde_json::from_slice::<Value>(&response.body).unwrap()["changes"][0]["status"], 403);
            }
        }
    }

    #[test]
    fn an_event_asks_for_a_new_request_once_its_changes_are_costly_to_repeat() {
        let has_more = |watches: usize, changes: usize, digits: usize| {
            let body = json!({"watches": vec![json!({"path": "/v1/data/gcounter/k"}); watches]}).to_string().into();
            let headers = vec![("accept".into(), "text/event-stream".into())];
            let mut event = WatchList::parse(&Request { body, headers, ..Request::default() }).unwrap().changes();
            (0..changes).for_each(|index| _ = event.push(index, &ApiResponse::json(200, vec![b'1'; digits])));
            String::from_utf8(event.finish(|| None).body).unwrap().contains("more")
        };
        assert_eq!([has_more(10, 10, 1), has_more(1_000, 40, 1)], [false; 2]);
        assert_eq!([has_more(1_000, 50, 1), has_more(10, 1, 20_000)], [true; 2]);
    }

    #[test]
    fn changes_beyond_the_response_limit_are_left_for_the_next_request() {
        let (mut changes, number) = (WatchChanges::default(), |digits| ApiResponse::json(200, vec![b'1'; digits]));
        assert!(changes.push(0, &number(RESPONSE_MAX_BYTES)));
        assert!(!changes.push(1, &number(1)));
    }
}
