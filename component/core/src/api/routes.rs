//! The route table, which is used both to dispatch requests and to generate the OpenAPI document.

use super::group::{self, Group};
use super::header::{self, ReturnPreference};
use super::watch::{self, WatchList};
use super::{
    CallKind, ExportQuery, ImportBatch, KeysPage, MembersPage, NamesPage, ReadOptions, UsageQuery, ValuesPage,
    WriteResponseKind, body, key, query,
};
use crate::error::RequestError;
use crate::http::Request;
use crate::triggers::definition::TriggerDefinition;
use crate::types::operation::Operation;
use crate::values::catalog::SystemCatalog;
use crate::values::cell::DataType;
use crate::views::query::Query;

/// Path template shared by all single-key routes.
pub const KEY_PATH: &str = "/v1/data/{type}/{key}";
pub const GRANTS_PATH: &str = "/v1/grants";

const VIEW_PATH: &str = "/v1/views/{name}";
const TRIGGER_PATH: &str = "/v1/triggers/{name}";

/// The undecoded type and name segments of a path. Each is empty if the path does not have it.
type PathSegments<'r> = (&'r str, &'r str);

/// An HTTP method and path template. Parameter and schema names refer to `components.json`, and
/// `{type}` is replaced by the key's data type.
pub struct ApiRoute {
    pub method: &'static str,
    pub path: &'static str,
    pub id: &'static str,
    pub summary: &'static str,
    pub query: &'static [&'static str],
    pub headers: &'static [&'static str],
    pub body: Option<&'static str>,
    /// Schema name of the response body, or `None` if the route returns 204.
    pub response: Option<&'static str>,
    pub can_be_watched: bool,
    parse: fn(&Request, PathSegments<'_>) -> Result<CallKind, RequestError>,
}

const READ_HEADERS: &[&str] = &["dayfly-after", "dayfly-fresh", "if-none-match", "prefer"];
const WRITE_HEADERS: &[&str] =
    &["dayfly-after", "dayfly-context", "dayfly-observed", "idempotency-key", "dayfly-retry", "prefer"];

/// The status route, which also supplies the default field values for the other routes.
const STATUS: ApiRoute = ApiRoute {
    method: "GET",
    path: "/v1/status",
    id: "status",
    summary: "Read the status of the replica that serves the request",
    query: &[],
    headers: &[],
    body: None,
    response: Some("Status"),
    can_be_watched: false,
    parse: |_, _| Ok(CallKind::Status),
};
const READ: ApiRoute = ApiRoute { headers: READ_HEADERS, can_be_watched: true, ..STATUS };
const WRITE: ApiRoute = ApiRoute { method: "POST", headers: WRITE_HEADERS, response: None, ..STATUS };

const DEFINE: ApiRoute = ApiRoute {
    method: "PUT",
    headers: &["dayfly-after", "dayfly-context", "idempotency-key", "dayfly-retry"],
    ..WRITE
};

const GROUP: ApiRoute = ApiRoute {
    body: Some("Group"),
    response: Some("GroupResults"),
    parse: |request, _| Group::parse(request).map(CallKind::Group),
    ..WRITE
};

pub static ROUTES: [ApiRoute; 27] = [
    ApiRoute {
        path: KEY_PATH,
        id: "read_{type}",
        summary: "Read, wait for or watch a key",
        query: &ReadOptions::QUERY,
        response: Some("{type}.Item"),
        parse: read,
        ..READ
    },
    ApiRoute {
        path: KEY_PATH,
        id: "update_{type}",
        summary: "Apply one operation to a key",
        body: Some("{type}.Operation"),
        response: Some("{type}.Item"),
        headers: &[
            "dayfly-after",
            "dayfly-context",
            "dayfly-observed",
            "idempotency-key",
            "dayfly-retry",
            "dayfly-fresh",
            "prefer",
        ],
        parse: update,
        ..WRITE
    },
    ApiRoute { method: "DELETE", path: KEY_PATH, id: "delete_{type}", summary: "Delete a key", parse: delete, ..WRITE },
    ApiRoute {
        path: "/v1/data",
        id: "list_values",
        summary: "List, count or rank keys with their values",
        query: &ValuesPage::QUERY,
        response: Some("Listing"),
        parse: |request, _| ValuesPage::parse(&request.query).map(CallKind::Values),
        ..READ
    },
    ApiRoute {
        method: "POST",
        path: "/v1/read",
        id: "read_many",
        summary: "Read several keys in one request",
        body: Some("KeyList"),
        response: Some("Values"),
        can_be_watched: false,
        parse: |request, _| body::keys(request).map(CallKind::ReadMany),
        ..READ
    },
    ApiRoute {
        method: "POST",
        path: watch::PATH,
        id: "watch_many",
        summary: "Wait for a change in any of several reads",
        headers: &["dayfly-after", "prefer"],
        body: Some("WatchList"),
        response: Some("WatchChanges"),
        parse: |request, _| WatchList::parse(request).map(CallKind::Watch),
        ..STATUS
    },
    ApiRoute {
        path: "/v1/batch",
        id: "batch",
        summary: "Apply several operations atomically",
        body: Some("Batch"),
        response: Some("Applied"),
        parse: batch,
        ..WRITE
    },
    ApiRoute {
        path: group::READS_PATH,
        id: "group_reads",
        summary: "Run many independent reads",
        headers: &["dayfly-after", "dayfly-fresh", "prefer"],
        ..GROUP
    },
    ApiRoute {
        path: group::WRITES_PATH,
        id: "group_writes",
        summary: "Run many independent writes",
        headers: &["dayfly-after", "dayfly-context", "dayfly-fresh", "prefer"],
        ..GROUP
    },
    ApiRoute {
        path: group::MIXED_PATH,
        id: "group_mixed",
        summary: "Run many independent reads and writes",
        headers: &["dayfly-after", "dayfly-context", "dayfly-fresh", "prefer"],
        ..GROUP
    },
    ApiRoute {
        path: "/v1/keys",
        id: "list_keys",
        summary: "List keys",
        query: &KeysPage::QUERY,
        response: Some("Keys"),
        parse: |request, _| KeysPage::parse(&request.query).map(CallKind::Keys),
        ..READ
    },
    ApiRoute {
        path: "/v1/members",
        id: "list_members",
        summary: "List the members of the cluster",
        query: &MembersPage::QUERY,
        response: Some("Members"),
        parse: |request, _| MembersPage::parse(&request.query).map(CallKind::Members),
        ..READ
    },
    ApiRoute {
        path: "/v1/views",
        id: "list_views",
        summary: "List the views with their definitions",
        query: &NamesPage::QUERY,
        response: Some("Views"),
        parse: |request, _| Ok(CallKind::Definitions(SystemCatalog::Views, NamesPage::parse(&request.query)?)),
        ..READ
    },
    ApiRoute {
        path: VIEW_PATH,
        id: "define_view",
        summary: "Define a view",
        body: Some("Query"),
        parse: define_view,
        ..DEFINE
    },
    ApiRoute {
        method: "DELETE",
        path: VIEW_PATH,
        id: "delete_view",
        summary: "Delete a view",
        parse: |_, (_, segment)| Ok(record(SystemCatalog::Views, key::parse_name(segment)?, None)),
        ..DEFINE
    },
    ApiRoute {
        path: VIEW_PATH,
        id: "read_view",
        summary: "Read, wait for or watch a view",
        query: &["until"],
        response: Some("View"),
        parse: read_view,
        ..READ
    },
    ApiRoute {
        path: "/v1/triggers",
        id: "list_triggers",
        summary: "List the triggers with their definitions",
        query: &NamesPage::QUERY,
        response: Some("Triggers"),
        parse: |request, _| Ok(CallKind::Definitions(SystemCatalog::Triggers, NamesPage::parse(&request.query)?)),
        ..READ
    },
    ApiRoute {
        path: TRIGGER_PATH,
        id: "define_trigger",
        summary: "Define a trigger",
        body: Some("TriggerDefinition"),
        parse: define_trigger,
        ..DEFINE
    },
    ApiRoute {
        method: "DELETE",
        path: TRIGGER_PATH,
        id: "delete_trigger",
        summary: "Delete a trigger",
        parse: |_, (_, segment)| Ok(record(SystemCatalog::Triggers, key::parse_name(segment)?, None)),
        ..DEFINE
    },
    ApiRoute {
        path: TRIGGER_PATH,
        id: "read_trigger",
        summary: "Read or watch the state of a trigger",
        response: Some("Trigger"),
        parse: |_, (_, segment)| key::parse_name(segment).map(CallKind::Trigger),
        ..READ
    },
    ApiRoute {
        path: "/v1/export",
        id: "export_lines",
        summary: "Read one page of an export",
        query: &ExportQuery::QUERY,
        headers: &["dayfly-after", "dayfly-fresh", "prefer"],
        response: Some("ExportPage"),
        parse: |request, _| ExportQuery::parse(&request.query).map(CallKind::Export),
        ..STATUS
    },
    ApiRoute {
        path: "/v1/import",
        id: "import_lines",
        summary: "Restore some lines of an export; safe to repeat",
        query: &ImportBatch::QUERY,
        headers: &["dayfly-after", "dayfly-context", "prefer"],
        body: Some("ExportLines"),
        response: Some("Imported"),
        parse: |request, _| ImportBatch::parse(request).map(CallKind::Import),
        ..WRITE
    },
    STATUS,
    ApiRoute {
        path: GRANTS_PATH,
        id: "grants",
        summary: "List the grants of the request's access token",
        response: Some("Grants"),
        parse: |_, _| Ok(CallKind::Grants),
        ..STATUS
    },
    ApiRoute {
        path: "/v1/usage",
        id: "usage",
        summary: "List the keys and prefixes that use the most memory",
        query: &UsageQuery::QUERY,
        response: Some("Usage"),
        parse: |request, _| UsageQuery::parse(&request.query).map(CallKind::Usage),
        ..STATUS
    },
    ApiRoute {
        path: "/v1/snapshot",
        id: "snapshot",
        summary: "Write a snapshot of the database to the broker log; 400 if the cluster has no log",
        headers: &[],
        parse: |_, _| Ok(CallKind::Snapshot),
        ..WRITE
    },
    ApiRoute {
        path: "/v1/openapi.json",
        id: "openapi",
        summary: "Read this OpenAPI document",
        response: Some("Document"),
        parse: |_, _| Ok(CallKind::OpenApi),
        ..STATUS
    },
];

/// Finds the route for a request and runs its parser, which validates everything except the session
/// tokens.
pub fn dispatch(request: &Request) -> Result<CallKind, RequestError> {
    let (path, key) = pattern(&request.path);
    if key.1.contains('/') {
        return Err(RequestError::SlashInKey);
    }
    // `HEAD` is routed as `GET`. The response body is dropped later.
    let method = if request.is_head() { "GET" } else { &request.method };
    let Some(route) = ROUTES.iter().find(|route| route.method == method && route.path == path) else {
        if path == "/v1/save" {
            return Err(RequestError::SaveUnsupported);
        }
        let methods = ROUTES.iter().filter(|route| route.path == path).map(|route| route.method);
        let allowed = methods.collect::<Vec<_>>().join(", ").replace("GET", "GET, HEAD");
        return Err(if allowed.is_empty() { RequestError::NoSuchPath } else { RequestError::BadMethod(allowed) });
    };
    if !matches!(method, "POST" | "PUT") {
        body::require_empty(request)?;
    }
    if route.query.is_empty() {
        query::parameters(&request.query, [])?;
    }
    (route.parse)(request, key)
}

/// Returns whether `path` is a read that cannot be watched.
pub fn is_unwatchable(path: &str) -> bool {
    ROUTES.iter().any(|route| route.method == "GET" && !route.can_be_watched && route.path == path)
}

/// Returns the route template that matches `path`, and the path's variable segments.
fn pattern(path: &str) -> (&str, PathSegments<'_>) {
    let named = |pattern: &'static str| Some((pattern, ("", path.strip_prefix(pattern.strip_suffix("{name}")?)?)));
    let of_key = path.strip_prefix("/v1/data/").and_then(|rest| rest.split_once('/')).map(|key| (KEY_PATH, key));
    of_key.or_else(|| named(VIEW_PATH)).or_else(|| named(TRIGGER_PATH)).unwrap_or((path, ("", "")))
}

fn read(request: &Request, (type_name, segment): PathSegments<'_>) -> Result<CallKind, RequestError> {
    // Check parameter names first, since an unknown parameter is reported before an unknown type.
    // The values can be parsed only once the type is known.
    query::parameters(&request.query, ReadOptions::QUERY)?;
    let (name, data_type) = key::parse(type_name, segment)?;
    let options = ReadOptions {
        or_empty: header::accepts_events(&request.headers),
        ..ReadOptions::parse(&request.query, data_type)?
    };
    Ok(CallKind::Read { name, data_type, options })
}

fn update(request: &Request, (type_name, segment): PathSegments<'_>) -> Result<CallKind, RequestError> {
    let (name, data_type) = key::parse(type_name, segment)?;
    let response = match header::preferred_return(&request.headers) {
        Some(ReturnPreference::Minimal) => WriteResponseKind::Minimal,
        Some(ReturnPreference::Exists) => WriteResponseKind::Exists,
        _ => WriteResponseKind::Value,
    };
    Ok(CallKind::Write { operations: vec![(name, data_type, body::operation(request, data_type)?)], response })
}

fn delete(_: &Request, (type_name, segment): PathSegments<'_>) -> Result<CallKind, RequestError> {
    let (name, data_type) = key::parse(type_name, segment)?;
    Ok(CallKind::Write { operations: vec![(name, data_type, Operation::Delete)], response: WriteResponseKind::Minimal })
}

fn batch(request: &Request, _: PathSegments<'_>) -> Result<CallKind, RequestError> {
    let response = WriteResponseKind::Batch(header::preferred_return(&request.headers));
    Ok(CallKind::Write { operations: body::batch(request)?, response })
}

fn read_view(request: &Request, (_, segment): PathSegments<'_>) -> Result<CallKind, RequestError> {
    let [until] = query::parameters(&request.query, ["until"])?;
    Ok(CallKind::View { name: key::parse_name(segment)?, until })
}

fn define_view(request: &Request, (_, segment): PathSegments<'_>) -> Result<CallKind, RequestError> {
    let (name, definition) = (key::parse_name(segment)?, body::definition(request)?);
    Query::parse(&definition)?;
    Ok(record(SystemCatalog::Views, name, Some(definition)))
}

fn define_trigger(request: &Request, (_, segment): PathSegments<'_>) -> Result<CallKind, RequestError> {
    let (name, definition) = (key::parse_name(segment)?, body::definition(request)?);
    TriggerDefinition::parse(&definition)?;
    Ok(record(SystemCatalog::Triggers, name, Some(definition)))
}

fn record(catalog: SystemCatalog, name: String, definition: Option<String>) -> CallKind {
    CallKind::Write {
        operations: vec![(name, DataType::Catalog, Operation::Record(catalog, definition))],
        response: WriteResponseKind::Minimal,
    }
}
