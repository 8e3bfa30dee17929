//! The route table, which is used both to dispatch requests and to generate the OpenAPI document.

use super::header::{self, Return};
use super::{KeysPage, Kind, Look, MembersPage, NamesPage, UsageQuery, ValuesPage, WriteAnswer, body, key, query};
use crate::http::Request;
use crate::refusal::Refusal;
use crate::triggers::definition::Definition;
use crate::types::operation::Operation;
use crate::values::catalog::Catalog;
use crate::values::cell::DataType;
use crate::views::query::Query;

/// Path template shared by all single-key routes.
pub const KEY_PATH: &str = "/v1/data/{type}/{key}";

const VIEW_PATH: &str = "/v1/views/{name}";
const TRIGGER_PATH: &str = "/v1/triggers/{name}";

/// The undecoded type and name segments of a path. Each is empty if the path does not have it.
type Key<'r> = (&'r str, &'r str);

/// An HTTP method and path template. Parameter and schema names refer to `components.json`, and
/// `{type}` is replaced by the key's data type.
pub struct Route {
    pub method: &'static str,
    pub path: &'static str,
    pub id: &'static str,
    pub summary: &'static str,
    pub query: &'static [&'static str],
    pub headers: &'static [&'static str],
    pub body: Option<&'static str>,
    /// Schema name of the response body, or `None` if the route returns 204.
    pub answer: Option<&'static str>,
    pub can_be_watched: bool,
    parse: fn(&Request, Key<'_>) -> Result<Kind, Refusal>,
}

const OF_READS: &[&str] = &["dayfly-after", "if-none-match", "prefer"];
const OF_WRITES: &[&str] =
    &["dayfly-after", "dayfly-context", "dayfly-observed", "idempotency-key", "dayfly-retry", "prefer"];

/// The status route, which also supplies the default field values for the other routes.
const STATUS: Route = Route {
    method: "GET",
    path: "/v1/status",
    id: "status",
    summary: "Read the status of the replica that serves the request",
    query: &[],
    headers: &[],
    body: None,
    answer: Some("Status"),
    can_be_watched: false,
    parse: |_, _| Ok(Kind::Status),
};
const READ: Route = Route { headers: OF_READS, can_be_watched: true, ..STATUS };
const WRITE: Route = Route { method: "POST", headers: OF_WRITES, answer: None, ..STATUS };

const DEFINE: Route =
    Route { method: "PUT", headers: &["dayfly-after", "dayfly-context", "idempotency-key", "dayfly-retry"], ..WRITE };

pub static ROUTES: [Route; 20] = [
    Route {
        path: KEY_PATH,
        id: "read_{type}",
        summary: "Read, wait for or watch a key",
        query: &Look::QUERY,
        answer: Some("{type}.Item"),
        parse: read,
        ..READ
    },
    Route {
        path: KEY_PATH,
        id: "update_{type}",
        summary: "Apply one operation to a key",
        body: Some("{type}.Operation"),
        answer: Some("{type}.Item"),
        parse: update,
        ..WRITE
    },
    Route { method: "DELETE", path: KEY_PATH, id: "delete_{type}", summary: "Delete a key", parse: delete, ..WRITE },
    Route {
        path: "/v1/data",
        id: "list_values",
        summary: "List, count or rank keys with their values",
        query: &ValuesPage::QUERY,
        answer: Some("Listing"),
        parse: |request, _| ValuesPage::parse(&request.query).map(Kind::Values),
        ..READ
    },
    Route {
        method: "POST",
        path: "/v1/read",
        id: "read_many",
        summary: "Read several keys in one request",
        body: Some("KeyList"),
        answer: Some("Values"),
        can_be_watched: false,
        parse: |request, _| body::keys(request).map(Kind::ReadEach),
        ..READ
    },
    Route {
        path: "/v1/batch",
        id: "batch",
        summary: "Apply several operations atomically",
        body: Some("Batch"),
        answer: Some("Applied"),
        parse: batch,
        ..WRITE
    },
    Route {
        path: "/v1/keys",
        id: "list_keys",
        summary: "List keys",
        query: &KeysPage::QUERY,
        answer: Some("Keys"),
        parse: |request, _| KeysPage::parse(&request.query).map(Kind::Keys),
        ..READ
    },
    Route {
        path: "/v1/members",
        id: "list_members",
        summary: "List the members of the cluster",
        query: &MembersPage::QUERY,
        answer: Some("Members"),
        parse: |request, _| MembersPage::parse(&request.query).map(Kind::Members),
        ..READ
    },
    Route {
        path: "/v1/views",
        id: "list_views",
        summary: "List the views with their definitions",
        query: &NamesPage::QUERY,
        answer: Some("Views"),
        parse: |request, _| Ok(Kind::Definitions(Catalog::Views, NamesPage::parse(&request.query)?)),
        ..READ
    },
    Route {
        path: VIEW_PATH,
        id: "define_view",
        summary: "Define a view",
        body: Some("Query"),
        parse: define_view,
        ..DEFINE
    },
    Route {
        method: "DELETE",
        path: VIEW_PATH,
        id: "delete_view",
        summary: "Delete a view",
        parse: |_, (_, segment)| Ok(record(Catalog::Views, key::name(segment)?, None)),
        ..DEFINE
    },
    Route {
        path: VIEW_PATH,
        id: "read_view",
        summary: "Read, wait for or watch a view",
        query: &["until"],
        answer: Some("View"),
        parse: read_view,
        ..READ
    },
    Route {
        path: "/v1/triggers",
        id: "list_triggers",
        summary: "List the triggers with their definitions",
        query: &NamesPage::QUERY,
        answer: Some("Triggers"),
        parse: |request, _| Ok(Kind::Definitions(Catalog::Triggers, NamesPage::parse(&request.query)?)),
        ..READ
    },
    Route {
        path: TRIGGER_PATH,
        id: "define_trigger",
        summary: "Define a trigger",
        body: Some("TriggerDefinition"),
        parse: define_trigger,
        ..DEFINE
    },
    Route {
        method: "DELETE",
        path: TRIGGER_PATH,
        id: "delete_trigger",
        summary: "Delete a trigger",
        parse: |_, (_, segment)| Ok(record(Catalog::Triggers, key::name(segment)?, None)),
        ..DEFINE
    },
    Route {
        path: TRIGGER_PATH,
        id: "read_trigger",
        summary: "Read or watch the state of a trigger",
        answer: Some("Trigger"),
        parse: |_, (_, segment)| key::name(segment).map(Kind::Trigger),
        ..READ
    },
    STATUS,
    Route {
        path: "/v1/usage",
        id: "usage",
        summary: "List the keys and prefixes that use the most memory",
        query: &UsageQuery::QUERY,
        answer: Some("Usage"),
        parse: |request, _| UsageQuery::parse(&request.query).map(Kind::Usage),
        ..STATUS
    },
    Route {
        path: "/v1/snapshot",
        id: "snapshot",
        summary: "Write a snapshot of the database to the broker log; 400 if the cluster has no log",
        headers: &[],
        parse: |_, _| Ok(Kind::Snapshot),
        ..WRITE
    },
    Route {
        path: "/v1/openapi.json",
        id: "openapi",
        summary: "Read this OpenAPI document",
        answer: Some("Document"),
        parse: |_, _| Ok(Kind::OpenApi),
        ..STATUS
    },
];

/// Finds the route for a request and runs its parser, which validates everything except the session
/// tokens.
pub fn dispatch(request: &Request) -> Result<Kind, Refusal> {
    let (path, key) = pattern(&request.path);
    if key.1.contains('/') {
        return Err(Refusal::SlashInKey);
    }
    // `HEAD` is routed as `GET`. The response body is dropped later.
    let method = if request.is_head() { "GET" } else { &request.method };
    let Some(route) = ROUTES.iter().find(|route| route.method == method && route.path == path) else {
        let methods = ROUTES.iter().filter(|route| route.path == path).map(|route| route.method);
        let allowed = methods.collect::<Vec<_>>().join(", ").replace("GET", "GET, HEAD");
        return Err(if allowed.is_empty() { Refusal::NoSuchPath } else { Refusal::BadMethod(allowed) });
    };
    if !matches!(method, "POST" | "PUT") {
        body::refuse_any(request)?;
    }
    if route.query.is_empty() {
        query::parameters(&request.query, [])?;
    }
    (route.parse)(request, key)
}

/// Returns the route template that matches `path`, and the path's variable segments.
fn pattern(path: &str) -> (&str, Key<'_>) {
    let named = |pattern: &'static str| Some((pattern, ("", path.strip_prefix(pattern.strip_suffix("{name}")?)?)));
    let of_key = path.strip_prefix("/v1/data/").and_then(|rest| rest.split_once('/')).map(|key| (KEY_PATH, key));
    of_key.or_else(|| named(VIEW_PATH)).or_else(|| named(TRIGGER_PATH)).unwrap_or((path, ("", "")))
}

fn read(request: &Request, (type_name, segment): Key<'_>) -> Result<Kind, Refusal> {
    // Check parameter names first, since an unknown parameter is reported before an unknown type.
    // The values can be parsed only once the type is known.
    query::parameters(&request.query, Look::QUERY)?;
    let (name, data_type) = key::named(type_name, segment)?;
    let look = Look { or_empty: header::accepts_events(&request.headers), ..Look::parse(&request.query, data_type)? };
    Ok(Kind::Read { name, data_type, look })
}

fn update(request: &Request, (type_name, segment): Key<'_>) -> Result<Kind, Refusal> {
    let (name, data_type) = key::named(type_name, segment)?;
    let minimal = header::preferred_return(&request.headers) == Some(Return::Minimal);
    let answer = if minimal { WriteAnswer::Minimal } else { WriteAnswer::Value };
    Ok(Kind::Write { operations: vec![(name, data_type, body::operation(request, data_type)?)], answer })
}

fn delete(_: &Request, (type_name, segment): Key<'_>) -> Result<Kind, Refusal> {
    let (name, data_type) = key::named(type_name, segment)?;
    Ok(Kind::Write { operations: vec![(name, data_type, Operation::Delete)], answer: WriteAnswer::Minimal })
}

fn batch(request: &Request, _: Key<'_>) -> Result<Kind, Refusal> {
    let changes = header::preferred_return(&request.headers) == Some(Return::Representation);
    Ok(Kind::Write { operations: body::batch(request)?, answer: WriteAnswer::Batch { changes } })
}

fn read_view(request: &Request, (_, segment): Key<'_>) -> Result<Kind, Refusal> {
    let [until] = query::parameters(&request.query, ["until"])?;
    Ok(Kind::View { name: key::name(segment)?, until })
}

fn define_view(request: &Request, (_, segment): Key<'_>) -> Result<Kind, Refusal> {
    let (name, definition) = (key::name(segment)?, body::definition(request)?);
    Query::parse(&definition)?;
    Ok(record(Catalog::Views, name, Some(definition)))
}

fn define_trigger(request: &Request, (_, segment): Key<'_>) -> Result<Kind, Refusal> {
    let (name, definition) = (key::name(segment)?, body::definition(request)?);
    Definition::parse(&definition)?;
    Ok(record(Catalog::Triggers, name, Some(definition)))
}

fn record(within: Catalog, name: String, definition: Option<String>) -> Kind {
    Kind::Write {
        operations: vec![(name, DataType::Catalog, Operation::Record(within, definition))],
        answer: WriteAnswer::Minimal,
    }
}
