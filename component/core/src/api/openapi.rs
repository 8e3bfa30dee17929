//! Generates the OpenAPI 3.1 document. Paths come from the route table, operation schemas from the
//! operation parser's table, and everything else from `components.json`.

use serde_json::{Value, json};

use super::body::BATCH_MAX_OPERATIONS;
use super::routes::{ApiRoute, KEY_PATH, ROUTES};
use crate::types::collection::is_collection;
use crate::types::operation::operations_of;
use crate::values::cell::DataType;

/// Returns the OpenAPI document as JSON.
pub fn document() -> Vec<u8> {
    let mut components: Value =
        serde_json::from_str(include_str!("components.json")).expect("components.json is valid");
    add_types(&mut components["schemas"]);
    for name in ["{type}.Item", "{type}.Operation"] {
        let of_each_type = DataType::ALL.map(|data_type| schema(&typed(name, Some(data_type))));
        components["schemas"][typed(name, None)] = json!({"anyOf": of_each_type[..]});
    }
    let mut paths = json!({});
    for route in &ROUTES {
        // Emit one path per data type, so that generated clients have typed values.
        let types = if route.path == KEY_PATH { &DataType::ALL.map(Some)[..] } else { &[None] };
        for data_type in types {
            let described = describe(route, *data_type, &components["parameters"]);
            paths[typed(route.path, *data_type)][route.method.to_ascii_lowercase()] = described;
        }
        if let Some((path, described)) = describe_query_form(route, &components["parameters"]) {
            paths[path][route.method.to_ascii_lowercase()] = described;
        }
    }
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {"title": "Dayfly", "version": env!("CARGO_PKG_VERSION"), "summary": "A fully replicated CRDT database"},
        // The empty security requirement marks authentication as optional, since only some clusters
        // are configured to require it.
        "security": [{}, {"token": []}, {"ticket": []}],
    });
    (document["paths"], document["components"]) = (paths, components);
    document.to_string().into_bytes()
}

fn typed(text: &str, data_type: Option<DataType>) -> String {
    text.replace("{type}", data_type.map_or("any", DataType::name))
}

fn reference(kind: &str, name: &str) -> Value {
    json!({"$ref": format!("#/components/{kind}/{name}")})
}

fn schema(name: &str) -> Value {
    reference("schemas", name)
}

fn describe(route: &ApiRoute, data_type: Option<DataType>, parameters: &Value) -> Value {
    let content = |name| json!({"application/json": {"schema": schema(&typed(name, data_type))}});
    let in_path = ["key", "name"].iter().filter(|name| route.path.ends_with(&format!("{{{name}}}")));
    let names = in_path.chain(route.query).chain(route.headers);
    let names = names.chain(route.can_be_watched.then_some(&"last-event-id"));
    let mut responses = json!({"default": reference("responses", "Error")});
    responses["431"] = json!({"description": "The URL and headers are too large. The response has no body"});
    if let Some(response) = route.response {
        responses["200"] = json!({"description": "Success", "content": content(response)});
    }
    if route.response.is_none() || (route.path, route.method) == (KEY_PATH, "POST") {
        responses["204"] = json!({"description": "Success with no body: the request returns nothing, or prefer: return=minimal was sent"});
    }
    if route.headers.contains(&"if-none-match") {
        responses["304"] = json!({"description": "Not modified: the ETag still matches if-none-match"});
    }
    if route.can_be_watched {
        responses["200"]["content"]["text/event-stream"] = json!({"schema": schema("Events")});
    }
    for header in ["dayfly-replica", "dayfly-complete", "dayfly-context", "dayfly-fresh", "etag"] {
        responses[if route.response.is_some() { "200" } else { "204" }]["headers"][header] =
            reference("headers", header);
    }
    let mut described = json!({"operationId": typed(route.id, data_type), "summary": route.summary});
    described["parameters"] = names.filter_map(|name| parameter(name, route, data_type, parameters)).collect();
    described["responses"] = responses;
    if let Some(body) = route.body {
        described["requestBody"] = json!({"required": true, "content": content(body)});
    }
    described
}

/// Returns the path and description of the route's variant that takes the name from the query, if
/// it has one. All data types share one path, which keeps the document small.
fn describe_query_form(route: &ApiRoute, all: &Value) -> Option<(&'static str, Value)> {
    let in_query = |name| json!({"name": name, "in": "query", "required": true, "schema": schema("Name")});
    let (path, mut parameters) = match route.path.strip_suffix("s/{name}") {
        Some(path) => (path, vec![in_query("name")]),
        None if route.path == KEY_PATH => {
            let types = json!({"type": "string", "enum": DataType::ALL.map(DataType::name)[..]});
            let data_type = json!({"name": "type", "in": "path", "required": true, "schema": types});
            ("/v1/data/{type}", vec![data_type, in_query("key")])
        }
        None => return None,
    };
    parameters.extend(route.headers.iter().filter_map(|name| parameter(name, route, None, all)));
    let mut described = describe(route, None, all);
    described["operationId"] = format!("{}_by_query", typed(route.id, None)).into();
    described["description"] =
        format!("For use behind a proxy that decodes paths. Also takes the query parameters of {}", route.path).into();
    described["parameters"] = parameters.into();
    Some((path, described))
}

/// Returns the OpenAPI description of a parameter, or `None` if it does not apply to `data_type`.
fn parameter(name: &str, route: &ApiRoute, data_type: Option<DataType>, all: &Value) -> Option<Value> {
    match (name, data_type) {
        ("until", Some(data_type)) => {
            let mut until = all[name].clone();
            until["content"]["application/json"]["schema"] = schema(value_and_bound(data_type).1?);
            Some(until)
        }
        ("after" | "limit" | "size" | "contains", Some(data_type)) if !is_collection(data_type) => None,
        ("limit", Some(_)) => Some(reference("parameters", "collection.limit")),
        ("contains", Some(data_type)) if data_type.has_fields() => Some(reference("parameters", "map.contains")),
        ("fields" | "top" | "rank" | "order", Some(data_type)) if data_type != DataType::Map => None,
        _ => {
            let own = format!("{}.{name}", route.id);
            Some(reference("parameters", if all.get(&own).is_some() { &own } else { name }))
        }
    }
}

/// Returns the schema names for a type's value and, if supported, its `until` parameter.
fn value_and_bound(data_type: DataType) -> (&'static str, Option<&'static str>) {
    match data_type {
        DataType::GCounter | DataType::PnCounter | DataType::BCounter | DataType::LexCounter => {
            ("Integer", Some("Number"))
        }
        DataType::MaxRegister | DataType::MinRegister => ("Number", Some("Number")),
        DataType::GSet | DataType::OrSet | DataType::RwSet | DataType::TwoPSet => ("Elements", Some("Elements")),
        DataType::MvRegister => ("Elements", Some("Value")),
        DataType::LwwRegister | DataType::IVar => ("Value", Some("Value")),
        DataType::EwFlag | DataType::DwFlag => ("Boolean", Some("Boolean")),
        DataType::Map | DataType::Pair => ("Map", None),
        DataType::Expiry | DataType::Baseline | DataType::Repeat | DataType::Fold | DataType::Catalog => {
            unreachable!("internal data types are never the type of a key")
        }
    }
}

fn add_types(schemas: &mut Value) {
    let key = ("key", schema("Name"));
    let mut in_batches = vec![object(&[("type", schema("Type")), key.clone(), ("delete", schema("True"))])];
    let mut in_maps = Vec::new();
    for data_type in DataType::ALL {
        let (name, value) = (data_type.name(), schema(value_and_bound(data_type).0));
        let of_type = ("type", json!({"const": name}));
        let mut item = schemas["Item"].clone();
        item["properties"]["type"] = of_type.1.clone();
        item["properties"]["value"] = json!({"anyOf": [value, {"type": "null"}]});
        if data_type == DataType::Map {
            item["properties"]["top"] = schema("TopFields");
            for member in ["rank", "score", "of"] {
                item["properties"][member] = schemas["Standing"]["properties"][member].clone();
            }
        }
        if is_collection(data_type) {
            item["properties"]["size"] = schema("Integer");
            item["properties"]["contains"] = json!({"type": "array", "items": schema("Boolean")});
        }
        schemas[format!("{name}.Item")] = item;
        schemas[format!("{name}.Operation")]["anyOf"] = operations(data_type, &[]).into();
        in_batches.extend(operations(data_type, &[of_type.clone(), key.clone()]));
        if data_type.can_be_field() {
            schemas["Map"]["additionalProperties"]["properties"][name] = value;
            in_maps.extend(operations(data_type, &[of_type]));
        }
    }
    schemas["Type"]["enum"] = DataType::ALL.into_iter().map(DataType::name).collect();
    schemas["Field"]["anyOf"] = in_maps.into();
    schemas["Batch"]["items"]["anyOf"] = in_batches.into();
    schemas["Batch"]["maxItems"] = BATCH_MAX_OPERATIONS.into();
}

/// Returns one schema per operation of `data_type`, each with the extra members in `extra`.
fn operations(data_type: DataType, extra: &[(&str, Value)]) -> Vec<Value> {
    let each = operations_of(data_type).iter().map(|(name, argument)| {
        let mut operation = object(&[extra, &[(name, schema(&format!("{argument:?}")))]].concat());
        if *name != "unlock" && (*name != "remove" || data_type.keeps_removals()) {
            add_ttl(&mut operation, extra.len() + 1);
        }
        operation
    });
    let argument = match data_type {
        _ if data_type.is_set() => json!({"anyOf": [schema("True"), schema("Elements")]}),
        _ if data_type.has_fields() => json!({"anyOf": [schema("True"), schema("FieldNames")]}),
        _ => schema("True"),
    };
    let mut expire = object(&[extra, &[("expire", argument)]].concat());
    add_ttl(&mut expire, extra.len() + 1);
    expire["minProperties"] = (extra.len() + 2).into();
    each.chain([expire]).collect()
}

/// Allows a TTL in the schema of an operation that has `required` other members.
fn add_ttl(operation: &mut Value, required: usize) {
    operation["properties"]["expires_in"] = schema("ExpiresIn");
    operation["properties"]["expires_at"] = schema("ExpiresAt");
    operation["properties"]["ttl_if_none"] = schema("TtlIfNone");
    operation["maxProperties"] = (required + 2).into();
    operation["not"] = json!({"required": ["expires_in", "expires_at"]});
}

/// Returns the schema of an object that requires `members` and allows no others.
fn object(members: &[(&str, Value)]) -> Value {
    let mut object = json!({"type": "object", "additionalProperties": false});
    object["required"] = members.iter().map(|(name, _)| *name).collect();
    object["properties"] = members.iter().cloned().collect();
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_references_resolve() {
        let text = String::from_utf8(document()).unwrap();
        let document: Value = serde_json::from_str(&text).unwrap();
        let references: Vec<_> = text.split(r##""$ref":"#"##).skip(1).filter_map(|it| it.split('"').next()).collect();
        assert!(references.len() > ROUTES.len());
        references.into_iter().for_each(|pointer| assert!(document.pointer(pointer).is_some(), "{pointer}"));
    }
}
