//! Builds the status, headers and JSON body of API responses. The caller adds the headers that
//! depend on the replica: `dayfly-replica`, `dayfly-complete` and `dayfly-context`.

use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;

use serde::Serialize;

use crate::api::header::{ABSENT, LEASE};
use crate::api::page::{MembersPage, NamesPage};
use crate::api::token::SessionToken;
use crate::api::view::{MemberView, StatusView};
use crate::error::RequestError;
use crate::time::Timestamp;
use crate::types::empty_value;
use crate::values::cell::DataType;
use crate::values::json;
use crate::views::View;

/// Maximum total size of the values in one response, in bytes.
pub const RESPONSE_MAX_BYTES: usize = 4 << 20;
/// The size of a key's JSON object without its name and value, at most.
const ITEM_BYTES: usize = 80;
/// WebAssembly memory never shrinks, so the buffer of a larger value is reused instead of copied.
const COPIED_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiResponse {
    pub status: u16,
    /// Header names and values. Names are lowercase.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    /// Whether the body is the result of a view that has not yet processed all existing data.
    pub is_backfilling: bool,
    /// The session token after a write, which becomes the header `dayfly-context`.
    pub token: Option<SessionToken>,
}

impl From<RequestError> for ApiResponse {
    fn from(error: RequestError) -> Self {
        Self::error(&error)
    }
}

impl ApiResponse {
    /// Builds the response for one key from its JSON `value`. If `value` is `None`, the type's
    /// empty value is used.
    pub fn value(name: &str, data_type: DataType, value: Option<String>, expires_at: Option<Timestamp>) -> Self {
        let value = value.unwrap_or_else(|| empty_value(data_type).to_owned());
        Self::json(200, item(name, data_type, Some(value), expires_at).into_bytes())
    }

    /// Adds the `locked` field to the JSON body if it is positive. It is the amount of a bounded
    /// counter that expired reservations still hold.
    pub fn with_locked(mut self, locked: i128) -> Self {
        if locked > 0 {
            self.body.pop();
            self.body.extend(format!(",\"locked\":{locked}}}").bytes());
        }
        self
    }

    /// Builds the response with a view's current result.
    pub fn view(name: &str, view: &View, is_backfilling: bool) -> Result<Self, RequestError> {
        let value = match view.value(RESPONSE_MAX_BYTES) {
            // The view is still processing existing data, and its oversized result may yet shrink.
            // Return a retryable error.
            Err(_) if is_backfilling => return Err(RequestError::NotYet),
            value => value?,
        };
        let mark = if is_backfilling { r#","filling":true"# } else { "" };
        let body = format!(r#"{{"view":{},"value":{value}{mark}}}"#, json::text(name));
        Ok(Self { is_backfilling, ..Self::json(200, body.into_bytes()) })
    }

    /// Builds one page of a list under the JSON member `kind`. `show` renders each name, or returns
    /// `None` to skip it.
    pub fn name_page<'n>(
        kind: &str,
        names: impl Iterator<Item = &'n Rc<str>>,
        show: impl Fn(&Rc<str>) -> Option<String>,
        page: &NamesPage,
    ) -> Self {
        let (mut names, mut items, mut bytes, mut next) = (names.peekable(), Vec::new(), 0, String::new());
        while let Some(name) = names.next() {
            items.extend(show(name).inspect(|item| bytes += item.len()));
            if names.peek().is_some() && (items.len() == page.limit || bytes > RESPONSE_MAX_BYTES / 2) {
                next = format!(r#","next":{}"#, json::text(name));
                break;
            }
        }
        Self::json(200, format!(r#"{{"{kind}":[{}]{next}}}"#, items.join(",")).into_bytes())
    }

    /// Builds a 204 response without a body.
    pub fn no_content() -> Self {
        Self { status: 204, headers: Vec::new(), body: Vec::new(), is_backfilling: false, token: None }
    }

    /// Builds the response to a batch: the number of operations applied and, if requested, whether
    /// each one changed the state.
    pub fn applied(operations: usize, changed: Option<&[bool]>) -> Self {
        #[derive(Serialize)]
        struct BatchBody<'c> {
            applied: usize,
            #[serde(skip_serializing_if = "Option::is_none")]
            changed: Option<&'c [bool]>,
        }
        Self::serialize(200, &BatchBody { applied: operations, changed })
    }

    /// Builds one page of the member list. `members` must be sorted by name.
    pub fn members<'m>(members: impl IntoIterator<Item = MemberView<'m>>, page: &MembersPage) -> Self {
        #[derive(Serialize)]
        struct MembersBody<'m> {
            members: Vec<MemberView<'m>>,
            #[serde(skip_serializing_if = "Option::is_none")]
            next: Option<&'m str>,
        }
        let mut rest =
            members.into_iter().filter(|member| page.after.as_deref().is_none_or(|after| member.name > after));
        let listed: Vec<MemberView<'m>> = rest.by_ref().take(page.limit).collect();
        debug_assert!(listed.is_sorted_by(|a, b| a.name < b.name), "the member list is not sorted by name");
        let next = rest.next().and(listed.last()).map(|member| member.name);
        // Leave `awake_until` and `agrees` out of the `ETag`. They change constantly and would wake
        // every client that watches the member list.
        let mut digest = DefaultHasher::new();
        for member in &listed {
            let MemberView { name, state, host, region, zone, awake_until: _, incarnation, agrees: _ } = member;
            (name, state, host, region, zone, incarnation).hash(&mut digest);
        }
        let etag = format!("W/\"{:016x}\"", digest.finish());
        let mut response = Self::serialize(200, &MembersBody { members: listed, next });
        response.headers.push(("etag".into(), etag));
        response
    }

    pub fn status(status: &StatusView<'_>) -> Self {
        Self::serialize(200, status)
    }

    /// Builds an error response, with headers such as `allow` for 405 and `retry-after` for 503.
    pub fn error(error: &RequestError) -> Self {
        #[derive(Serialize)]
        struct ErrorDetail {
            code: &'static str,
            message: String,
        }
        #[derive(Serialize)]
        struct ErrorResponseBody {
            error: ErrorDetail,
        }
        let (status, code) = error.status_and_code();
        let mut response =
            Self::serialize(status, &ErrorResponseBody { error: ErrorDetail { code, message: error.message() } });
        if let RequestError::BadMethod(allowed) = error {
            response.headers.push(("allow".to_owned(), allowed.clone()));
        }
        if let RequestError::Pending(wait) = error {
            response.headers.push((LEASE.to_owned(), wait.id().to_string()));
        }
        if matches!(
            error,
            RequestError::NoSuchKey
                | RequestError::KeyHasOtherType(_)
                | RequestError::NoSuchView
                | RequestError::NoSuchTrigger
        ) {
            response.headers.push(("etag".to_owned(), ABSENT.to_owned()));
        }
        if status == 401 {
            response.headers.push(("www-authenticate".to_owned(), "Bearer".to_owned()));
        }
        if status == 503 {
            response.headers.push(("retry-after".to_owned(), "1".to_owned()));
        }
        response
    }

    /// Adds an `ETag` computed from the body, unless the response already has one.
    pub fn with_etag(mut self) -> Self {
        if self.etag().is_none() {
            let mut digest = DefaultHasher::new();
            digest.write(&self.body);
            self.headers.push(("etag".into(), format!("\"{:016x}\"", digest.finish())));
        }
        self
    }

    /// Returns the value of the `ETag` header, if any.
    pub fn etag(&self) -> Option<&str> {
        self.headers.iter().find(|(name, _)| name == "etag").map(|(_, value)| &**value)
    }

    /// Converts the response to `304 Not Modified`, keeping only `etag` and `dayfly-fresh`.
    pub fn not_modified(mut self) -> Self {
        self.headers.retain(|(name, _)| matches!(&**name, "etag" | "dayfly-fresh"));
        Self { status: 304, body: Vec::new(), ..self }
    }

    pub fn json(status: u16, body: Vec<u8>) -> Self {
        let mut headers = Vec::with_capacity(4);
        headers.push(("content-type".to_owned(), "application/json".to_owned()));
        Self { status, headers, body, is_backfilling: false, token: None }
    }

    pub fn serialize(status: u16, body: &impl Serialize) -> Self {
        Self::json(status, to_json(body))
    }
}

/// Renders a key as a JSON object, with its value and expiry time if present.
pub fn item(name: &str, data_type: DataType, value: Option<String>, expires_at: Option<Timestamp>) -> String {
    // Avoid `format!`, since this runs for the response to every write.
    let copied_bytes = value.as_ref().map(String::len).filter(|bytes| *bytes <= COPIED_BYTES_MAX);
    let mut item = String::with_capacity(name.len() + copied_bytes.unwrap_or(0) + ITEM_BYTES);
    item.push_str("{\"key\":");
    json::push_text(&mut item, name);
    item.push_str(",\"type\":\"");
    item.push_str(data_type.name());
    item.push('"');
    if let Some(mut value) = value {
        item.push_str(",\"value\":");
        if copied_bytes.is_some() {
            item.push_str(&value);
        } else {
            value.reserve_exact(item.len() + ITEM_BYTES);
            value.insert_str(0, &item);
            item = value;
        }
    }
    if let Some(at) = expires_at {
        write!(item, ",\"expires_at\":{}", at.0).expect("writing to a String cannot fail");
    }
    item.push('}');
    item
}

fn to_json(value: &(impl Serialize + ?Sized)) -> Vec<u8> {
    serde_json::to_vec(value).expect("response bodies are serializable")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;
    use crate::api::page::KeysPage;
    use crate::api::view::{ClockView, CombiningView, DroppedView, LogView, RepairView, TrafficView};
    use crate::ids::dot::WriterId;
    use crate::store::{Store, Write};
    use crate::values::cell::Cell;

    const JSON: (&str, &str) = ("content-type", "application/json");

    fn headers(response: &ApiResponse) -> Vec<(&str, &str)> {
        response.headers.iter().map(|(name, value)| (&**name, &**value)).collect()
    }

    fn body(response: &ApiResponse) -> Value {
        assert_eq!(headers(response)[0], JSON);
        serde_json::from_slice(&response.body).expect("a body is JSON")
    }

    #[test]
    fn value_response_includes_key_and_type() {
        let response = ApiResponse::value("a/b", DataType::OrSet, Some("[1,{\"x\":null}]".into()), None);
        assert_eq!(response.status, 200);
        assert_eq!(response.body, br#"{"key":"a/b","type":"orset","value":[1,{"x":null}]}"#);
        assert_eq!(headers(&response), [JSON]);
    }

    #[test]
    fn missing_value_renders_as_empty_value() {
        for data_type in DataType::ALL {
            let expected = match data_type {
                DataType::GSet | DataType::OrSet | DataType::RwSet | DataType::TwoPSet | DataType::MvRegister => {
                    json!([])
                }
                DataType::Map | DataType::Pair => json!({}),
                _ => Value::Null,
            };
            assert_eq!(body(&ApiResponse::value("k", data_type, None, None))["value"], expected, "{data_type:?}");
        }
    }

    #[test]
    fn no_content_is_empty() {
        assert_eq!(
            ApiResponse::no_content(),
            ApiResponse { status: 204, headers: Vec::new(), body: Vec::new(), is_backfilling: false, token: None }
        );
    }

    #[test]
    fn batch_response_counts_operations() {
        let response = ApiResponse::applied(10_000, None);
        assert_eq!((response.status, &response.body[..]), (200, &br#"{"applied":10000}"#[..]));
        assert_eq!(ApiResponse::applied(2, Some(&[true, false])).body, br#"{"applied":2,"changed":[true,false]}"#);
    }

    #[test]
    fn error_response_has_status_code_and_message() {
        let inner = RequestError::BadValue("n\"o\n".into());
        for (error, status, code) in [
            (RequestError::BadJson("x".into()), 400, "bad_json"),
            (RequestError::BadRequest("x".into()), 400, "bad_request"),
            (RequestError::BadKey("x".into()), 400, "bad_key"),
            (RequestError::UnknownType("x".into()), 400, "unknown_type"),
            (RequestError::BadContext("x".into()), 400, "bad_context"),
            (RequestError::NoSuchKey, 404, "no_such_key"),
            (RequestError::NoSuchPath, 404, "no_such_path"),
            (RequestError::Overflow, 409, "overflow"),
            (RequestError::PayloadTooLarge, 413, "payload_too_large"),
            (RequestError::BatchTooLarge(crate::error::BatchLimit::Operations(1)), 413, "batch_too_large"),
            (RequestError::BodyTooLarge, 413, "body_too_large"),
            (RequestError::BadContentType, 415, "bad_content_type"),
            (RequestError::WrongOperation("x".into()), 422, "wrong_operation"),
            (inner.clone(), 422, "bad_value"),
            (RequestError::StoreFull, 507, "store_full"),
            (RequestError::InBatch(3, RequestError::Overflow.into()), 409, "overflow"),
            (RequestError::InBatch(0, inner.into()), 422, "bad_value"),
        ] {
            let response = ApiResponse::error(&error);
            assert_eq!(response.status, status, "{error:?}");
            assert_eq!(body(&response), json!({"error": {"code": code, "message": error.message()}}));
            let more = if error == RequestError::NoSuchKey { vec![("etag", ABSENT)] } else { vec![] };
            assert_eq!(headers(&response), [vec![JSON], more].concat(), "{error:?}");
            assert!(!error.message().is_empty());
        }
        let response = ApiResponse::error(&RequestError::InBatch(3, RequestError::Overflow.into()));
        assert!(body(&response)["error"]["message"].as_str().unwrap().starts_with("operation 3: "));
    }

    #[test]
    fn retryable_errors_set_retry_after() {
        for error in [RequestError::NotYet, RequestError::Busy] {
            let response = ApiResponse::error(&error);
            assert_eq!(response.status, 503);
            assert_eq!(headers(&response), [JSON, ("retry-after", "1")]);
        }
    }

    #[test]
    fn bad_method_sets_allow_header() {
        let response = ApiResponse::error(&RequestError::BadMethod("GET, HEAD".into()));
        assert_eq!(response.status, 405);
        assert_eq!(headers(&response), [JSON, ("allow", "GET, HEAD")]);
        assert_eq!(body(&response)["error"]["code"], "bad_method");
    }

    fn member(name: &str) -> MemberView<'_> {
        MemberView {
            agrees: None,
            name,
            state: "dormant",
            host: "native",
            region: "eu",
            zone: "",
            awake_until: u64::MAX,
            incarnation: 1_700_000_000_000,
        }
    }

    fn member_names(response: &ApiResponse) -> (Vec<String>, Option<String>) {
        let body = body(response);
        let names =
            body["members"].as_array().unwrap().iter().map(|member| member["name"].as_str().unwrap().to_owned());
        (names.collect(), body.get("next").map(|next| next.as_str().unwrap().to_owned()))
    }

    #[test]
    fn member_json_has_documented_fields() {
        let page = MembersPage { after: None, limit: 10 };
        assert_eq!(
            body(&ApiResponse::members([member("a")], &page)),
            json!({"members": [{
                "name": "a", "state": "dormant", "host": "native", "region": "eu", "zone": "",
                "awake_until": u64::MAX, "incarnation": 1_700_000_000_000_u64,
            }]})
        );
        assert_eq!(body(&ApiResponse::members([], &page)), json!({"members": []}));
    }

    #[test]
    fn members_are_paginated() {
        let names = ["a", "a-1", "a1", "b", "c"];
        let page = |after: Option<&str>, limit| {
            let page = MembersPage { after: after.map(str::to_owned), limit };
            member_names(&ApiResponse::members(names.map(member), &page))
        };
        let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        assert_eq!(page(None, 2), (owned(&["a", "a-1"]), Some("a-1".into())));
        assert_eq!(page(Some("a-1"), 2), (owned(&["a1", "b"]), Some("b".into())));
        assert_eq!(page(Some("b"), 2), (owned(&["c"]), None));
        assert_eq!(page(Some("c"), 2), (owned(&[]), None));
        // A full last page has no `next` cursor.
        assert_eq!(page(Some("a1"), 2), (owned(&["b", "c"]), None));
        // The cursor names a member that no longer exists.
        assert_eq!(page(Some("a0"), 1), (owned(&["a1"]), Some("a1".into())));
    }

    #[test]
    fn status_json_has_documented_fields() {
        let status = StatusView {
            name: "n",
            cluster: "c",
            root: "00ff".into(),
            entries: 1,
            writers: 2,
            members: 3,
            complete: true,
            incarnation: 4,
            host: "h",
            region: "r",
            zone: "z",
            component: "hash",
            version: "0.1.0",
            awake_until: 5,
            now: 6,
            keys: 7,
            full: false,
            caller_keys_full: false,
            store_bytes: 8,
            usage: crate::api::UsageView { limit: 64, ..Default::default() },
            unsettled: 9,
            redone: 10,
            repair: RepairView {
                sessions: 12,
                pending_ranges: 13,
                expected_entries: 31,
                received_bytes: 14,
                asked: 15,
                answered: 16,
                bootstrapping_peers: 49,
                complete_peers: 50,
                sharing: true,
            },
            dropped: DroppedView {
                broken: 17,
                other_cluster: 18,
                other_version: 19,
                other_key: 41,
                forged: 42,
                own: 20,
            },
            combining: CombiningView { active: true, shares: 25, sent: 26 },
            log: LogView {
                bound_bytes: 27,
                new_bytes: 28,
                snapshot: 29,
                written: 30,
                replaying: false,
                checking: true,
            },
            folding: crate::api::FoldingView {
                folded: 43,
                until: 44,
                waits_for: Some("member"),
                member: Some("m"),
                entries: 48,
                offline: 47,
                rescued: 45,
                inherited: 46,
            },
            views: crate::views::ViewsStatus::default(),
            triggers: crate::api::TriggersView { waiting: 50, due: 51, unchecked: 57, fired: 52, failed: 53 },
            leases: crate::api::LeasesView { open: 54, granted: 55, refused: 56 },
            sent: TrafficView { frames: 21, bytes: 22 },
            received: TrafficView { frames: 23, bytes: 24 },
            clocks_off: vec![ClockView { name: "m", ahead_ms: -32 }],
        };
        let response = ApiResponse::status(&status);
        assert_eq!(response.status, 200);
        assert_eq!(
            body(&response),
            json!({
                "name": "n", "cluster": "c", "root": "00ff", "entries": 1, "writers": 2, "members": 3, "complete": true,
                "incarnation": 4, "host": "h", "region": "r", "zone": "z", "component": "hash", "version": "0.1.0",
                "awake_until": 5, "now": 6, "keys": 7, "store_bytes": 8, "full": false, "unsettled": 9,
                "caller_keys_full": false,
                "redone": 10,
                "usage": {
                    "data": 0, "sequenced_keys": 0, "caller_keys": 0, "writers": 0, "views": 0, "limit": 64,
                    "caller_keys_limit": 0,
                },
                "repair": {"sessions": 12, "pending_ranges": 13, "expected_entries": 31, "received_bytes": 14, "asked": 15, "answered": 16, "bootstrapping_peers": 49, "complete_peers": 50, "sharing": true},
                "dropped": {"broken": 17, "other_cluster": 18, "other_version": 19, "other_key": 41, "forged": 42, "own": 20},
                "folding": {"folded": 43, "until": 44, "waits_for": "member", "member": "m", "entries": 48, "offline": 47, "rescued": 45, "inherited": 46},
                "combining": {"active": true, "shares": 25, "sent": 26},
                "log": {"bound_bytes": 27, "new_bytes": 28, "snapshot": 29, "written": 30, "replaying": false, "checking": true},
                "views": {"count": 0, "bytes": 0, "filling": 0}, "leases": {"open": 54, "granted": 55, "refused": 56},
                "triggers": {"waiting": 50, "due": 51, "unchecked": 57, "fired": 52, "failed": 53},
                "sent": {"frames": 21, "bytes": 22}, "received": {"frames": 23, "bytes": 24},
                "clocks_off": [{"name": "m", "ahead_ms": -32}],
            })
        );
    }

    /// Builds a store that contains `keys`. Each map gets several fields.
    fn store_of(keys: &BTreeSet<(String, DataType)>) -> Store {
        let mut store = Store::new();
        let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
        for (name, data_type) in keys {
            let cell = Cell::of_key(name, *data_type);
            if data_type.has_fields() {
                for (field, leaf) in [("a", DataType::GSet), ("a", DataType::OrSet), ("b", DataType::GSet)] {
                    write.put(&Cell { path: vec![field.into()], leaf, ..cell.clone() }, b"1").unwrap();
                }
                write.put(&Cell { path: vec!["b".into(), "c".into()], leaf: DataType::GSet, ..cell }, b"1").unwrap();
            } else {
                // The store parses counter payloads, so they must be well-formed.
                let payload: &[u8] =
                    if data_type.is_counter() && *data_type != DataType::GCounter { &[1, 0] } else { &[1] };
                write.put(&cell, payload).unwrap();
            }
        }
        write.commit();
        store
    }

    /// Returns the keys on a page and its `next` cursor.
    fn listed(store: &Store, page: &KeysPage) -> (Vec<(String, DataType)>, Option<String>) {
        let body = body(&ApiResponse::keys(store, page));
        let keys = body["keys"].as_array().unwrap().iter().map(|key| {
            assert_eq!(key.as_object().unwrap().len(), 2);
            let data_type = DataType::from_name(key["type"].as_str().unwrap()).unwrap();
            (key["key"].as_str().unwrap().to_owned(), data_type)
        });
        (keys.collect(), body.get("next").map(|next| next.as_str().unwrap().to_owned()))
    }

    fn first_page(prefix: &str, limit: usize) -> KeysPage {
        KeysPage { prefix: prefix.to_owned(), after: None, limit, data_type: None, details: false }
    }

    #[test]
    fn keys_of_all_types_are_listed_once_each() {
        let keys: BTreeSet<_> = DataType::ALL.map(|data_type| ("k".to_owned(), data_type)).into_iter().collect();
        let (listed, next) = listed(&store_of(&keys), &first_page("", DataType::ALL.len()));
        assert_eq!((listed.into_iter().collect::<BTreeSet<_>>(), next), (keys, None));
        assert_eq!(ApiResponse::keys(&Store::new(), &first_page("", 1)).body, br#"{"keys":[]}"#);
    }

    #[test]
    fn cursor_stays_valid_after_key_is_deleted() {
        let key = |name: &str| (name.to_owned(), DataType::GSet);
        let mut store = store_of(&["a", "b", "d"].map(key).into_iter().collect());
        let (first, next) = listed(&store, &first_page("", 2));
        assert_eq!(first, [key("a"), key("b")]);
        let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
        let gone = write.store().find(&Cell::of_key("b", DataType::GSet)).unwrap();
        let gone = write.store().entries(gone).next().unwrap();
        write.drop_entry(gone);
        write.put(&Cell::of_key("a2", DataType::GSet), b"1").unwrap();
        write.put(&Cell::of_key("c", DataType::GSet), b"1").unwrap();
        write.commit();
        let page = KeysPage::parse(&format!("limit=2&after={}", next.unwrap())).unwrap();
        assert_eq!(listed(&store, &page), (vec![key("c"), key("d")], None));
    }

    #[test]
    fn key_listing_skips_map_fields() {
        // If the key listing visited every map field, this test would scan 20,000 fields a thousand
        // times.
        let mut store = Store::new();
        let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
        for field in 0..20_000 {
            let path = vec![format!("{field}").as_str().into()];
            let leaf = Cell { path, leaf: DataType::GSet, ..Cell::of_key("m", DataType::Map) };
            write.put(&leaf, b"1").unwrap();
        }
        write.put(&Cell::of_key("n", DataType::GSet), b"1").unwrap();
        write.commit();
        let expected = vec![("m".to_owned(), DataType::Map), ("n".to_owned(), DataType::GSet)];
        for _ in 0..1000 {
            assert_eq!(listed(&store, &first_page("", 2)), (expected.clone(), None));
        }
    }

    fn key() -> impl Strategy<Value = (String, DataType)> {
        let name =
            prop_oneof!["[ab\0\u{10ffff}]{1,3}", any::<String>().prop_filter("not empty", |name| !name.is_empty())];
        (name, prop::sample::select(DataType::ALL.to_vec()))
    }

    proptest! {
        #[test]
        fn any_key_and_value_render_as_valid_json(name in any::<String>(), text in any::<String>()) {
            let response = ApiResponse::value(&name, DataType::LwwRegister, Some(Value::from(&*text).to_string()), None);
            prop_assert_eq!(body(&response), json!({"key": name, "type": "lwwregister", "value": text}));
        }

        #[test]
        fn any_error_message_renders_as_valid_json(message in any::<String>()) {
            let response = ApiResponse::error(&RequestError::BadKey(message.clone()));
            prop_assert_eq!(body(&response), json!({"error": {"code": "bad_key", "message": message}}));
        }

        #[test]
        fn pages_list_every_key_once_in_order(
            keys in prop::collection::btree_set(key(), 0..30),
            prefix in "[ab]{0,2}",
            limit in 1..8_usize,
        ) {
            let store = store_of(&keys);
            let mut seen = Vec::new();
            let mut page = first_page(&prefix, limit);
            loop {
                let (listed, next) = listed(&store, &page);
                prop_assert!(listed.len() <= limit);
                prop_assert!(next.is_none() || listed.len() == limit, "a page is full or the last");
                seen.extend(listed);
                let Some(next) = next else { break };
                // Parse the cursor from a query string, as if a client had sent it.
                page = KeysPage::parse(&format!("limit={limit}&after={next}")).unwrap();
                page.prefix = prefix.clone();
            }
            let expected: Vec<_> = keys.into_iter().filter(|(name, _)| name.starts_with(&prefix)).collect();
            prop_assert_eq!(seen, expected);
        }
    }
}
