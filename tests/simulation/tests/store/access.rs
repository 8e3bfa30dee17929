//! Checks that no response depends on data outside the rights of the access token. Two clusters
//! differ only in such data, and get the same random requests for every route of the OpenAPI
//! document.

use std::collections::BTreeSet;

use dayfly_common::Rng;
use dayfly_core::api::AuthGate;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use dayfly_core::time::Timestamp;
use dayfly_crypto::{AccessClaims, TokenKeys};
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

const SEEDS: u64 = 16;
const REQUESTS_PER_ROUTE: usize = 20;
const TOKEN_KEYS: &str = "a:hs256:made-up-secret-for-the-access-test-0123";
const PREFIX: &str = "m/";
/// Names within the prefix, and names that sort just before and after it.
const NAMES: [&str; 10] = ["m/", "m/a", "m/a/b", "m/b", "l", "l/a", "m", "m.", "m0", "n"];
/// The other types share their routes with one of these.
const TYPES: [DataType; 3] = [DataType::GCounter, DataType::OrSet, DataType::Map];
/// The routes that a token without the admin right can use.
const PERMITTED: [&str; 11] = [
    "GET /v1/data/map/{key}",
    "POST /v1/data/orset/{key}",
    "DELETE /v1/data/gcounter/{key}",
    "GET /v1/data",
    "GET /v1/keys",
    "GET /v1/usage",
    "GET /v1/export",
    "POST /v1/import",
    "POST /v1/read",
    "POST /v1/watch",
    "POST /v1/batch",
];

struct Generator(Rng);

impl Generator {
    fn pick<T: Clone>(&mut self, options: &[T]) -> T {
        options[(self.0.next_u64() % options.len() as u64) as usize].clone()
    }

    fn key(&mut self) -> (&'static str, DataType) {
        (self.pick(&NAMES), self.pick(&TYPES))
    }

    fn operation(&mut self, data_type: DataType) -> Value {
        let (item, amount) = (self.pick(&["a", "b"]), self.pick(&[1, 2, 3]));
        match data_type {
            DataType::OrSet => json!({"add": [item]}),
            DataType::Map => json!({"update": {item: {"type": "gcounter", "increment": amount}}}),
            _ => json!({"increment": amount}),
        }
    }

    /// Returns a cursor of any kind, as a client could forge it.
    fn cursor(&mut self, path: &str) -> String {
        let (name, data_type) = self.key();
        let name: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
        let key = format!("01{:02x}{name}", data_type as u8);
        let position = match data_type {
            DataType::OrSet => self.pick(&["orset--", "orset--226122", "orset-0000000000000001-22"]),
            DataType::Map => self.pick(&["gcounter---61", "gcounter---62"]),
            _ => "gcounter--",
        };
        match path {
            "/v1/export" => format!("{key}-{position}"),
            "/v1/import" => format!("1-1-{key}"),
            "/v1/keys" | "/v1/data" => key,
            _ => position.to_owned(),
        }
    }

    fn parameter(&mut self, name: &str, path: &str) -> String {
        let options: &[&str] = match name {
            "after" => return self.cursor(path),
            "prefix" => &["m/", "m/", "m/a", "m", ""],
            "key" | "name" => &NAMES,
            "rank" | "fields" => &["a", "b", "m/a", "m", "n"],
            "type" => &["gcounter", "orset", "map"],
            "earlier_bytes" | "limit" | "top" | "until" => &["1", "2"],
            "order" => &["asc", "desc"],
            "contains" => &["[%22a%22]"],
            "count" | "definitions" | "details" | "dry_run" | "replace" | "size" | "ttls" | "whole" => {
                &["true", "false"]
            }
            other => panic!("the parameter {other} of {path} needs a generator"),
        };
        self.pick(options).to_owned()
    }

    fn body(&mut self, path: &str) -> Value {
        let (name, data_type) = self.key();
        let mut item = json!({"key": name, "type": data_type.name()});
        match path {
            "/v1/read" => json!([item]),
            "/v1/batch" => {
                item.as_object_mut().unwrap().append(self.operation(data_type).as_object_mut().unwrap());
                json!([item])
            }
            "/v1/import" => json!([json!({"key": name, "type": "gcounter", "value": 5}).to_string()]),
            "/v1/watch" => {
                let listing =
                    format!("/v1/data?prefix={name}&type={}&after={}", data_type.name(), self.cursor("/v1/data"));
                json!({"watches": [{"path": data_path(name, data_type)}, {"path": listing}]})
            }
            _ => self.operation(TYPES.into_iter().find(|it| path.contains(it.name())).unwrap_or(data_type)),
        }
    }

    fn request(&mut self, route: &Route) -> Request {
        let (name, data_type) = self.key();
        let mut target = route.path.replace("{type}", data_type.name()) + "?";
        for placeholder in ["{key}", "{name}"] {
            target = target.replace(placeholder, &name.replace('/', "%2F"));
        }
        for parameter in &route.query {
            // Most parameters exclude each other, and a limited token needs these.
            let is_needed = ["prefix", "key", "name"].contains(&&**parameter);
            if is_needed || self.0.next_u64().is_multiple_of(route.query.len() as u64 / 2 + 1) {
                target += &format!("{parameter}={}&", self.parameter(parameter, &route.path));
            }
        }
        let body = if route.has_body { self.body(&route.path) } else { Value::Null };
        request(&route.method, target.trim_end_matches(['?', '&']), &body, &[])
    }
}

fn data_path(name: &str, data_type: DataType) -> String {
    format!("/v1/data/{}/{}", data_type.name(), name.replace('/', "%2F"))
}

struct Route {
    method: String,
    path: String,
    query: Vec<String>,
    has_body: bool,
}

fn routes() -> Vec<Route> {
    let document = StoreHarness::new(1, &config()).get("/v1/openapi.json");
    let is_of_other_type = |path: &str| {
        DataType::ALL.iter().any(|it| !TYPES.contains(it) && path.starts_with(&format!("/v1/data/{}/", it.name())))
    };
    let query_name = |parameter: &Value| {
        let parameter = parameter["$ref"].as_str().map_or(parameter, |path| document.pointer(&path[1..]).unwrap());
        (parameter["in"] == "query").then(|| parameter["name"].as_str().unwrap().to_owned())
    };
    let mut routes = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap().iter().filter(|(path, _)| !is_of_other_type(path)) {
        for (method, operation) in methods.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let (query, has_body) = (parameters.filter_map(query_name).collect(), operation["requestBody"].is_object());
            routes.push(Route { method: method.to_uppercase(), path: path.clone(), query, has_body });
        }
    }
    routes
}

/// Returns what the client sees. Session tokens and the cursor of `/v1/watch` are left out: they
/// count the writes of the whole cluster, but name no key.
fn observe(cluster: &mut StoreHarness, request: &Request) -> (u16, Option<String>, Value) {
    let response = cluster.send(0, request);
    let mut body = json_of(&response);
    if let Some(members) = body.as_object_mut() {
        members.remove("cursor");
    }
    let etag = response.headers.into_iter().find(|(name, _)| name == "etag");
    (response.status, etag.map(|(_, value)| value), body)
}

#[test]
fn responses_do_not_depend_on_data_outside_the_rights_of_the_token() {
    let (routes, mut served) = (routes(), BTreeSet::new());
    let keys = || TokenKeys::parse(TOKEN_KEYS).unwrap();
    for seed in 0..SEEDS {
        let mut generator = Generator(Rng::new(seed));
        let only_type = (seed % 2 == 1).then(|| generator.pick(&TYPES));
        let grant = json!({
            "may": ["read", "write", "delete", "watch"],
            "prefix": PREFIX,
            "types": only_type.map(|it| [it.name()]),
        });
        let claims: AccessClaims =
            serde_json::from_value(json!({"exp": 4_000_000_000_u64, "dayfly": [grant]})).unwrap();
        let authorization = format!("Bearer {}", keys().sign(&claims).unwrap());
        let mut gate = AuthGate::new(config().cluster, keys());

        let mut clusters = [(); 2].map(|()| StoreHarness::new(2, &config()));
        for _ in 0..30 {
            let (name, data_type) = generator.key();
            let write = request("POST", &data_path(name, data_type), &generator.operation(data_type), &[]);
            let is_granted = name.starts_with(PREFIX) && only_type.is_none_or(|it| it == data_type);
            for cluster in &mut clusters[..if is_granted { 2 } else { 1 }] {
                assert_eq!(cluster.send(usize::from(!is_granted), &write).status, 200);
            }
        }
        for _ in 0..REQUESTS_PER_ROUTE {
            for route in &routes {
                let mut request = generator.request(route);
                request.headers.push(("authorization".into(), authorization.clone()));
                // The gate sees no data.
                let Ok(authorized) = gate.check(request.clone(), Timestamp(clusters[0].now())) else { continue };
                request.query = authorized.query;
                let [with, without] = clusters.each_mut().map(|cluster| observe(cluster, &request));
                assert_eq!(with, without, "seed {seed}: {} {}?{}", request.method, request.path, request.query);
                served.extend((with.0 < 300).then(|| format!("{} {}", route.method, route.path)));
            }
        }
    }
    let missing: Vec<_> = PERMITTED.into_iter().filter(|route| !served.contains(*route)).collect();
    assert!(missing.is_empty(), "no request succeeded for {missing:?}");
}
