//! The HTTP API described in `docs/reference/http-api.md`. `parse` validates a request and turns it
//! into an `ApiCall`, and `ApiResponse` builds the response. `replica.rs` executes the call in
//! between.
//!
//! If a request has several errors, the first in this order is reported: path, method, unexpected
//! body, query parameters, type and key, body (size, content type, JSON, operations), session
//! tokens.

mod body;
mod cursor;
mod export;
mod export_line;
mod gate;
pub(crate) mod group;
mod group_body;
mod header;
mod hex;
mod import;
mod import_position;
mod key;
mod listing;
mod missing_key;
pub(crate) mod observed;
pub(crate) mod openapi;
mod page;
mod percent;
mod query;
mod query_name;
mod read_options;
mod response;
mod routes;
mod scope;
mod summary;
mod token;
mod usage;
mod value;
mod view;
pub(crate) mod watch;

use std::rc::Rc;

use crate::error::RequestError;
use crate::http::Request;
use crate::ids::dot::{Seq, WriterId};
use crate::ids::observed::ObservedContext;
use crate::types::ceiling::Ceiling;
use crate::types::idempotency::IdempotencyKey;
use crate::types::operation::Operation;
use crate::values::catalog::SystemCatalog;
use crate::values::cell::DataType;

pub(crate) use export::ExportQuery;
pub(crate) use export_line::ExportLine;
pub use gate::{AuthGate, Authorized};
pub(crate) use header::{BrokerNeed, Freshness, ReturnPreference, claim, if_none_match};
pub(crate) use import::ImportBatch;
pub(crate) use import_position::ImportPosition;
pub(crate) use missing_key::explain_missing_key;
pub(crate) use page::{KeysPage, MembersPage, NamesPage, ValuesPage};
pub(crate) use read_options::{ReadExtent, ReadOptions, ReadSelection};
pub(crate) use response::ApiResponse;
pub(crate) use response::RESPONSE_MAX_BYTES;
pub use token::{SessionToken, TOKEN_MAX_WRITERS};
pub(crate) use usage::UsageQuery;
pub(crate) use view::{
    ClockView, CombiningView, DroppedView, FoldingView, LeasesView, LogView, MemberView, RepairView, StatusView,
    TrafficView, TriggersView, UsageView,
};

/// A parsed and validated API request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiCall {
    /// Session token from `dayfly-after`: the writes that the replica must have before it responds.
    pub after: Option<SessionToken>,
    /// The writes that an earlier read observed, if the `dayfly-after` token came from a read.
    pub after_read: Option<ObservedContext>,
    /// Session token from `dayfly-context`, to which a write adds its own dot. Empty if the header
    /// is absent.
    pub context: SessionToken,
    /// The writes named by `dayfly-observed`. If present, removals affect only these writes.
    pub observed: Option<Rc<ObservedContext>>,
    /// The `idempotency-key` header. Always `None` for reads.
    pub idempotency_key: Option<IdempotencyKey>,
    /// Namespace of the idempotency key, set if the access token has a subject. For a read, a
    /// scope means that the response must not mention keys of other types.
    pub scope: Option<String>,
    /// For a write, the access token's grants to write, if any of them has a quota. For
    /// [`CallKind::Grants`], all of its grants.
    pub grants: Vec<dayfly_crypto::AccessGrant>,
    /// Id of the write's pending request for the right to decrement a bounded counter, from the
    /// `dayfly-lease` header. The host sets the header when it retries the write.
    pub claim: Option<u64>,
    pub broker: BrokerNeed,
    /// The `dayfly-fresh` header. With it, `claim` identifies the probes that the read waits for.
    pub freshness: Option<Freshness>,
    /// The size of the largest value that the response may hold, if less than the store's size.
    pub response_max_bytes: Option<usize>,
    /// How full the store may be for a write to be applied.
    pub store_percent: Option<u8>,
    /// How high the key's count may be for a write to be applied.
    pub ceiling: Option<Ceiling>,
    /// Whether a bootstrapping replica may serve the request from the data that it has.
    pub accepts_incomplete: bool,
    pub kind: CallKind,
}

impl ApiCall {
    /// Returns whether the request carries a token that the replica may have to wait for.
    pub fn has_token(&self) -> bool {
        self.after.is_some() || self.observed.is_some()
    }

    /// Returns the writes that the replica must have before it responds. These include the writes
    /// in `dayfly-observed`, because a removal cannot remove entries that have not arrived yet.
    pub fn required_writes(&self) -> impl Iterator<Item = (WriterId, Seq)> + '_ {
        let read = self.after_read.iter().chain(self.observed.as_deref()).flat_map(|read| &read.writers);
        self.after.iter().flat_map(SessionToken::iter).chain(read.map(|(writer, seq)| (*writer, *seq)))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallKind {
    Read {
        name: String,
        data_type: DataType,
        options: ReadOptions,
    },
    /// Reads several keys in one request.
    ReadMany(Vec<(String, DataType)>),
    /// Returns those of several reads whose responses have changed.
    Watch(watch::WatchList),
    /// Runs many independent calls.
    Group(group::Group),
    /// Lists keys with their values.
    Values(ValuesPage),
    /// Applies a single operation or a batch, in order and atomically.
    Write {
        /// Key name, data type and operation. Has 1 to [`body::BATCH_MAX_OPERATIONS`] items.
        operations: Vec<(String, DataType, Operation)>,
        response: WriteResponseKind,
    },
    Keys(KeysPage),
    Usage(UsageQuery),
    Export(ExportQuery),
    Import(ImportBatch),
    Members(MembersPage),
    View {
        name: String,
        /// The value to wait for, as unparsed JSON, because its meaning depends on the view's
        /// result type.
        until: Option<String>,
    },
    Trigger(String),
    /// Lists view or trigger definitions.
    Definitions(SystemCatalog, NamesPage),
    Status,
    /// Returns what the request's access token permits.
    Grants,
    /// Requests that a snapshot be written to the broker log.
    Snapshot,
    OpenApi,
}

impl CallKind {
    /// Returns whether the result depends on the data.
    pub fn uses_data(&self) -> bool {
        !matches!(self, Self::Status | Self::Members(_) | Self::Grants | Self::OpenApi | Self::Snapshot)
    }

    /// Returns whether the call writes data.
    pub fn is_write(&self) -> bool {
        match self {
            Self::Group(group) => group.kind.has_writes(),
            kind => matches!(kind, Self::Write { .. } | Self::Import(_)),
        }
    }
}

/// Selects the body of the response to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteResponseKind {
    /// The key and its new value. Used only for single operations.
    Value,
    /// No body, for `DELETE` and `prefer: return=minimal`. Used only for single operations.
    Minimal,
    /// Whether the key exists, for `prefer: return=exists`. Used only for single operations.
    Exists,
    /// The number of operations applied, and what the client prefers to get too. Errors carry the
    /// index of the failed operation in [`RequestError::InBatch`].
    Batch(Option<ReturnPreference>),
}

impl WriteResponseKind {
    fn reveals_values(self) -> bool {
        use ReturnPreference::{Exists, Minimal};
        !matches!(self, Self::Minimal | Self::Batch(None | Some(Minimal | Exists)))
    }
}

/// Parses a request and performs all validation that needs no replica state. Never panics, and uses
/// time and memory proportional to the size of the request.
///
/// A body on a `GET` or `DELETE` is rejected rather than ignored: a client that sends `{"remove":
/// ["x"]}` with a `DELETE` does not intend to delete the whole key.
pub(crate) fn parse(request: &Request) -> Result<ApiCall, RequestError> {
    if let (query, Some(scope)) = scope::split(&request.query) {
        let call = parse_unscoped(&Request { query: query.to_owned(), ..request.clone() })?;
        return Ok(ApiCall { scope: scope.namespace, grants: scope.grants, ..call });
    }
    parse_unscoped(request)
}

fn parse_unscoped(request: &Request) -> Result<ApiCall, RequestError> {
    let path_form = query_name::to_path_form(request)?;
    let request = path_form.as_ref().unwrap_or(request);
    let kind = routes::dispatch(request)?;
    let (after, after_read) = header::token(&request.headers, "dayfly-after")?.unzip();
    let (context, _) = header::token(&request.headers, "dayfly-context")?.unwrap_or_default();
    let observed = header::observed(&request.headers)?.map(Rc::new);
    let freshness = header::freshness(&request.headers)?;
    let ceiling = if kind.is_write() { parse_ceiling(request, &kind)? } else { None };
    let may_be_fresh = match &kind {
        CallKind::Group(_) => true,
        CallKind::Snapshot | CallKind::Watch(_) => false,
        other => !other.is_write() || ceiling.is_some(),
    };
    if freshness.is_some() && (!may_be_fresh || header::accepts_events(&request.headers)) {
        let reason = "dayfly-fresh is for reads and if-at-most, and not for other writes or watches";
        return Err(RequestError::BadRequest(reason.into()));
    }
    let (idempotency_key, claim) = match kind {
        CallKind::Write { .. } => (header::idempotency_key(request)?, header::claim(&request.headers)),
        // An import derives its idempotency key from its lines.
        CallKind::Import(_) => (None, header::claim(&request.headers)),
        CallKind::Group(_) if kind.is_write() => (None, header::claim(&request.headers)),
        _ => (None, freshness.and_then(|_| header::claim(&request.headers))),
    };
    let needs_broker = matches!(kind, CallKind::Write { .. } | CallKind::Group(_)) || freshness.is_some();
    let broker = if needs_broker { header::broker_need(&request.headers) } else { BrokerNeed::default() };
    Ok(ApiCall {
        after,
        after_read: after_read.flatten(),
        context,
        observed,
        idempotency_key,
        scope: None,
        grants: Vec::new(),
        claim,
        broker,
        freshness,
        response_max_bytes: header::response_max_bytes(&request.headers),
        store_percent: header::store_percent(&request.headers),
        ceiling,
        accepts_incomplete: header::accepts_incomplete(&request.headers),
        kind,
    })
}

/// Whether a write was skipped reveals the count, so only a write that returns its value may have a
/// ceiling.
fn parse_ceiling(request: &Request, kind: &CallKind) -> Result<Option<Ceiling>, RequestError> {
    let Some(ceiling) = header::ceiling(&request.headers)? else { return Ok(None) };
    if let CallKind::Write { operations, response: WriteResponseKind::Value } = kind
        && let [(_, data_type, _)] = operations[..]
        && (data_type.is_counter() || data_type == DataType::Map)
    {
        return Ok(Some(ceiling));
    }
    Err(RequestError::BadRequest("if-at-most is for the POST of one counter or map that returns its value".into()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::api::body::{BATCH_MAX_OPERATIONS, BODY_MAX_BYTES};
    use crate::values::cell::NAME_MAX_BYTES;

    fn request(method: &str, path: &str) -> Request {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        Request { method: method.into(), path: path.into(), query: query.into(), ..Request::default() }
    }

    fn get(path: &str) -> Result<CallKind, RequestError> {
        parse(&request("GET", path)).map(|call| call.kind)
    }

    fn post(path: &str, body: &str) -> Result<CallKind, RequestError> {
        parse(&Request { body: body.into(), ..request("POST", path) }).map(|call| call.kind)
    }

    fn code<T>(result: Result<T, RequestError>) -> &'static str {
        result.map_or_else(|error| error.status_and_code().1, |_| "ok")
    }

    #[test]
    fn parses_documented_requests() {
        assert_eq!(
            get("/v1/data/orset/tags"),
            Ok(CallKind::Read { name: "tags".into(), data_type: DataType::OrSet, options: ReadOptions::default() })
        );
        let increment = |response| CallKind::Write {
            operations: vec![("visits".into(), DataType::GCounter, Operation::Increment(3))],
            response,
        };
        assert_eq!(post("/v1/data/gcounter/visits", r#"{"increment":3}"#), Ok(increment(WriteResponseKind::Value)));
        let delete = parse(&request("DELETE", "/v1/data/gcounter/visits")).map(|call| call.kind);
        assert_eq!(
            delete,
            Ok(CallKind::Write {
                operations: vec![("visits".into(), DataType::GCounter, Operation::Delete)],
                response: WriteResponseKind::Minimal,
            })
        );
        let batch = r#"[{"type":"gcounter","key":"visits","increment":3}]"#;
        assert_eq!(post("/v1/batch", batch), Ok(increment(WriteResponseKind::Batch(None))));
        let page = KeysPage { prefix: "a/".into(), after: None, limit: 7, data_type: None, details: false };
        assert_eq!(get("/v1/keys?prefix=a%2F&limit=7"), Ok(CallKind::Keys(page)));
        let page = MembersPage { after: Some("eu-1".into()), limit: 1000 };
        assert_eq!(get("/v1/members?after=eu-1"), Ok(CallKind::Members(page)));
        assert_eq!(get("/v1/status"), Ok(CallKind::Status));
    }

    #[test]
    fn return_minimal_is_ignored_for_batches() {
        let preferring = |path: &str, body: &str| {
            let headers = vec![("Prefer".into(), "return=minimal".into())];
            match parse(&Request { headers, body: body.into(), ..request("POST", path) }).map(|call| call.kind) {
                Ok(CallKind::Write { response, .. }) => response,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(preferring("/v1/data/gset/k", r#"{"add":[]}"#), WriteResponseKind::Minimal);
        assert_eq!(
            preferring("/v1/batch", r#"[{"type":"gset","key":"k","add":[]}]"#),
            WriteResponseKind::Batch(Some(ReturnPreference::Minimal))
        );
    }

    #[test]
    fn unknown_paths_are_rejected() {
        for path in [
            "",
            "/",
            "/v1",
            "/v1/",
            "v1/status",
            "/V1/status",
            "/v2/status",
            "//v1/status",
            "/v1//status",
            "/v1/status/",
            "/v1/Status",
            "/v1/batch/x",
            "/v1/keys/",
            "/v1/data/",
            "/v1/read/",
            "/v1/data/gset",
            "/v1/linger",
        ] {
            for method in ["GET", "POST", "DELETE", "PATCH"] {
                assert_eq!(parse(&request(method, path)), Err(RequestError::NoSuchPath), "{method} {path}");
            }
        }
        for path in ["/v1/data/gset/a/b", "/v1/data/gset/a/", "/v1/data/gset//a", "/v1/data/gset/a/b%"] {
            assert_eq!(parse(&request("GET", path)), Err(RequestError::SlashInKey), "{path}");
        }
    }

    #[test]
    fn head_is_parsed_like_get() {
        for path in ["/v1/data/gset/k", "/v1/keys", "/v1/members", "/v1/status", "/v1/data/gset/", "/v1/keys?x=1"] {
            assert_eq!(parse(&request("HEAD", path)), parse(&request("GET", path)), "{path}");
        }
    }

    #[test]
    fn wrong_method_error_lists_allowed_methods() {
        for (path, allowed) in [
            ("/v1/data/gset/k", "GET, HEAD, POST, DELETE"),
            ("/v1/data/nonsense/%", "GET, HEAD, POST, DELETE"),
            ("/v1/batch", "POST"),
            ("/v1/read", "POST"),
            ("/v1/keys", "GET, HEAD"),
            ("/v1/data", "GET, HEAD"),
            ("/v1/members", "GET, HEAD"),
            ("/v1/status?x=1", "GET, HEAD"),
        ] {
            for method in ["GET", "POST", "DELETE", "HEAD", "PUT", "PATCH", "OPTIONS", "get", "Post", "", "G\0"] {
                let rejected = parse(&request(method, path)) == Err(RequestError::BadMethod(allowed.into()));
                assert_eq!(rejected, !allowed.split(", ").any(|good| good == method), "{method} {path}");
            }
        }
    }

    #[test]
    fn key_is_percent_decoded_and_length_checked() {
        let name = |segment: &str| match get(&format!("/v1/data/gset/{segment}")) {
            Ok(CallKind::Read { name, .. }) => Ok(name),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.status_and_code().1),
        };
        for (segment, decoded) in [
            ("a", "a"),
            ("a%2Fb%2f", "a/b/"),
            ("a+b", "a+b"),
            ("%25", "%"),
            ("%3F%23", "?#"),
            ("%00", "\0"),
            (".", "."),
            ("%2E%2E", ".."),
            ("%e2%82%ac€", "€€"),
        ] {
            assert_eq!(name(segment).as_deref(), Ok(decoded));
        }
        for segment in ["", "%", "%2", "%zz", "a%", "%ff", "%C3", "%ED%A0%80"] {
            assert_eq!(name(segment), Err("bad_key"), "{segment:?}");
        }
        for (segment, fits) in [
            ("x".repeat(1024), true),
            ("x".repeat(1025), false),
            ("%78".repeat(1024), true),
            ("%78".repeat(1025), false),
            ("%C3%A9".repeat(512), true),
            ("é".repeat(512) + "x", false),
        ] {
            assert_eq!(name(&segment).is_ok(), fits, "{} characters", segment.len());
        }
        assert!(matches!(get("/v1/data/gset/"), Err(RequestError::BadKey(text)) if text.contains("not 0")));
    }

    #[test]
    fn unknown_types_are_rejected() {
        for data_type in DataType::ALL {
            assert_eq!(code(get(&format!("/v1/data/{}/k", data_type.name()))), "ok");
        }
        for name in ["", "GSet", "set", "g%73et", "gset "] {
            assert_eq!(code(get(&format!("/v1/data/{name}/k"))), "unknown_type", "{name:?}");
        }
    }

    #[test]
    fn unexpected_query_parameters_are_rejected() {
        for path in ["/v1/data/gset/k", "/v1/status", "/v1/keys", "/v1/members"] {
            assert_eq!(code(get(&format!("{path}?x=1"))), "bad_request", "{path}");
            assert_eq!(code(get(&format!("{path}?"))), "ok", "{path}");
        }
        assert_eq!(code(get("/v1/members?prefix=a")), "bad_request");
        assert_eq!(code(get("/v1/data/gcounter/k?limit=1")), "bad_request");
        assert_eq!(code(post("/v1/data/gset/k?x=1", r#"{"add":[]}"#)), "bad_request");
        assert_eq!(code(post("/v1/batch?x=1", r#"[{"type":"gset","key":"k","add":[]}]"#)), "bad_request");
        assert_eq!(code(parse(&request("DELETE", "/v1/data/gset/k?x=1"))), "bad_request");
    }

    #[test]
    fn get_and_delete_reject_a_body() {
        for (method, path) in [
            ("GET", "/v1/data/gset/k"),
            ("DELETE", "/v1/data/gset/k"),
            ("GET", "/v1/keys"),
            ("GET", "/v1/members"),
            ("GET", "/v1/status"),
        ] {
            let with_body = Request { body: b"{}".to_vec(), ..request(method, path) };
            assert_eq!(code(parse(&with_body)), "bad_request", "{method} {path}");
            // The content type is ignored if the request has no body.
            let headers = vec![("content-type".into(), "text/plain".into())];
            assert_eq!(code(parse(&Request { headers, ..request(method, path) })), "ok", "{method} {path}");
        }
    }

    #[test]
    fn session_tokens_are_parsed_from_headers() {
        let mut token = SessionToken::default();
        token.insert(WriterId(7), Seq(3));
        let with = |name: &str, value: &str| {
            parse(&Request { headers: vec![(name.into(), value.into())], ..request("GET", "/v1/status") })
        };
        let plain = ApiCall {
            after: None,
            after_read: None,
            context: SessionToken::default(),
            observed: None,
            claim: None,
            freshness: None,
            broker: BrokerNeed::Required,
            response_max_bytes: None,
            store_percent: None,
            ceiling: None,
            accepts_incomplete: false,
            idempotency_key: None,
            scope: None,
            grants: Vec::new(),
            kind: CallKind::Status,
        };
        assert_eq!(parse(&request("GET", "/v1/status")), Ok(plain.clone()));
        assert_eq!(with("Dayfly-After", &token.to_text()), Ok(ApiCall { after: Some(token.clone()), ..plain.clone() }));
        assert_eq!(with("DAYFLY-CONTEXT", &token.to_text()), Ok(ApiCall { context: token, ..plain }));
        for name in ["dayfly-after", "dayfly-context"] {
            for value in ["", "00", "nonsense"] {
                assert_eq!(code(with(name, value)), "bad_context", "{name}: {value:?}");
            }
        }
    }

    #[test]
    fn errors_are_reported_in_documented_order() {
        let mut broken = Request {
            method: "PUT".into(),
            path: "/v0/data/nonsense/%".into(),
            query: "x=1".into(),
            headers: vec![("content-type".into(), "text/csv".into()), ("dayfly-after".into(), "x".into())],
            body: vec![b'['; BODY_MAX_BYTES + 1],
        };
        let mut first_error = |fix: &dyn Fn(&mut Request)| {
            let first_error = code(parse(&broken));
            fix(&mut broken);
            first_error
        };
        assert_eq!(first_error(&|request| request.path = "/v1/data/nonsense/%".into()), "no_such_path");
        assert_eq!(first_error(&|request| request.method = "POST".into()), "bad_method");
        assert_eq!(first_error(&|request| request.query.clear()), "bad_request");
        assert_eq!(first_error(&|request| request.path = "/v1/data/gset/%".into()), "unknown_type");
        assert_eq!(first_error(&|request| request.path = "/v1/data/gset/k".into()), "bad_key");
        assert_eq!(first_error(&|request| request.body = vec![b'['; 65]), "body_too_large");
        assert_eq!(first_error(&|request| request.headers[0].1 = "application/json".into()), "bad_content_type");
        assert_eq!(first_error(&|request| request.body = b"{".to_vec()), "bad_json");
        assert_eq!(first_error(&|request| request.body = b"{}".to_vec()), "bad_json");
        assert_eq!(first_error(&|request| request.body = br#"{"set":1}"#.to_vec()), "bad_request");
        assert_eq!(first_error(&|request| request.body = br#"{"add":1}"#.to_vec()), "wrong_operation");
        assert_eq!(first_error(&|request| request.body = br#"{"add":[1]}"#.to_vec()), "bad_value");
        assert_eq!(first_error(&|request| request.headers[1].1 = "01".into()), "bad_context");
        assert_eq!(first_error(&|_| {}), "ok");
    }

    fn path() -> impl Strategy<Value = String> {
        prop_oneof![
            any::<String>(),
            any::<String>().prop_map(|rest| format!("/v1/{rest}")),
            any::<String>().prop_map(|rest| format!("/v1/data/gset/{rest}")),
            "/v1/data/[a-z]{0,3}(gset|orset|map|gcounter|lwwregister)/[%0-9a-f/]{0,8}",
            prop::sample::select(vec!["/v1/batch", "/v1/keys", "/v1/members", "/v1/status", "/v1/data/map/k"])
                .prop_map(str::to_owned),
        ]
    }

    fn query() -> impl Strategy<Value = String> {
        prop_oneof![
            3 => Just(String::new()),
            1 => any::<String>(),
            1 => "((prefix|after|limit)=[%0-9a-f]{0,6}&?){0,3}",
        ]
    }

    fn headers() -> impl Strategy<Value = Vec<(String, String)>> {
        let name = prop_oneof![
            prop::sample::select(vec!["content-type", "prefer", "dayfly-after", "Dayfly-Context"])
                .prop_map(str::to_owned),
            any::<String>(),
        ];
        let value = prop_oneof![any::<String>(), "(01)?[0-9a-f]{0,60}", Just("application/json".to_owned())];
        prop::collection::vec((name, value), 0..3)
    }

    fn body() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            Just(Vec::new()),
            any::<Vec<u8>>(),
            r#"(\[|\{|"|type|key|add|update|:|,|1|\]|\}|gset|map| ){0,30}"#.prop_map(String::into_bytes),
            r#"\{"(add|set|update|remove|increment)":(1|-1|\[1\]|\["a"\]|\{"f":\{"type":"gset","add":\[\]\}\})\}"#
                .prop_map(String::into_bytes),
            r#"\[(\{"type":"(gset|map|x)","key":"k?","(add|set|delete)":(true|\[1\])\},?){0,3}\]"#
                .prop_map(String::into_bytes),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        /// Parsing never panics, and every error produces a well-formed JSON response.
        #[test]
        fn arbitrary_requests_never_panic(
            method in prop_oneof![
                4 => prop::sample::select(vec!["GET", "POST", "DELETE"]).prop_map(str::to_owned),
                1 => any::<String>(),
            ],
            path in path(),
            query in query(),
            headers in headers(),
            body in body(),
        ) {
            match parse(&Request { method, path, query, headers, body }) {
                Ok(ApiCall { kind: CallKind::Write { operations, response }, .. }) => {
                    prop_assert!((1..=BATCH_MAX_OPERATIONS).contains(&operations.len()));
                    let is_batch = matches!(response, WriteResponseKind::Batch(_));
                    prop_assert!(is_batch || operations.len() == 1);
                    for (name, _, _) in operations {
                        prop_assert!(crate::types::operation::check_name(&name).is_ok());
                    }
                }
                Ok(_) => {}
                Err(error) => {
                    let response = ApiResponse::error(&error);
                    prop_assert!((400..600).contains(&response.status));
                    prop_assert!(response.body.len() < 2000, "error messages truncate quoted input");
                    prop_assert!(serde_json::from_slice::<serde_json::Value>(&response.body).is_ok());
                }
            }
        }

        #[test]
        fn percent_encoded_key_names_round_trip(name in any::<String>()) {
            let expected = match name.len() {
                1..=NAME_MAX_BYTES => Ok(CallKind::Read { name: name.clone(), data_type: DataType::GSet, options: ReadOptions::default() }),
                _ => Err("bad_key"),
            };
            let parsed = get(&format!("/v1/data/gset/{}", percent::tests::encode(&name)));
            prop_assert_eq!(parsed.map_err(|error| error.status_and_code().1), expected);
        }
    }
}
