//! Tests the quotas of access tokens, and grants for one exact key.

use dayfly_core::api::AuthGate;
use dayfly_core::config::Config;
use dayfly_core::time::Timestamp;
use dayfly_crypto::{AccessClaims, TokenKeys};
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

const TOKEN_KEYS: &str = "a:hs256:made-up-secret-for-the-quota-test-01234";
const VALUE_BYTES: usize = 10_000;

struct Holder {
    gate: AuthGate,
    authorization: String,
}

impl Holder {
    fn new(subject: Option<&str>, grants: &Value) -> Self {
        let keys = TokenKeys::parse(TOKEN_KEYS).unwrap();
        let claims = json!({"exp": 4_000_000_000_u64, "sub": subject, "dayfly": grants});
        let token = keys.sign(&serde_json::from_value::<AccessClaims>(claims).unwrap()).unwrap();
        Self { gate: AuthGate::new(config().cluster, keys), authorization: format!("Bearer {token}") }
    }

    fn user(name: &str) -> Self {
        Self::new(Some(name), &json!([{"may": ["read", "write", "delete"], "prefix": format!("{name}.")}]))
    }

    /// Returns the error code of a request or of a group's first call, or "ok".
    fn send(&mut self, cluster: &mut StoreHarness, at: usize, method: &str, target: &str, body: &Value) -> String {
        let mut request = request(method, target, body, &[("authorization", &self.authorization)]);
        let response = match self.gate.check(request.clone(), Timestamp(cluster.now())) {
            Ok(authorized) => {
                request.query = authorized.query;
                cluster.send(at, &request)
            }
            Err(response) => *response,
        };
        let body = json_of(&response);
        let code = body.pointer("/results/0/body/error/code").or(body.pointer("/error/code"));
        code.and_then(Value::as_str).unwrap_or("ok").to_owned()
    }

    fn set(&mut self, cluster: &mut StoreHarness, at: usize, name: &str, bytes: usize) -> String {
        self.send(cluster, at, "POST", &format!("/v1/data/lwwregister/{name}"), &json!({"set": "x".repeat(bytes)}))
    }

    /// Writes up to `most` values under `prefix`, and returns how many were accepted.
    fn fill(&mut self, cluster: &mut StoreHarness, prefix: &str, most: usize) -> usize {
        (0..most).take_while(|n| self.set(cluster, 0, &format!("{prefix}{n}"), VALUE_BYTES) == "ok").count()
    }
}

#[test]
fn user_is_stopped_at_the_default_quota_on_every_route_and_replica() {
    let (mut cluster, mut anna) = (StoreHarness::new(2, &config()), Holder::user("anna"));
    assert!((95..105).contains(&anna.fill(&mut cluster, "anna.", 200)));
    let value = "x".repeat(VALUE_BYTES);
    let line = json!({"key": "anna.new", "type": "lwwregister", "value": value}).to_string();
    for (path, body) in [
        ("/v1/data/lwwregister/anna.new", json!({"set": value})),
        ("/v1/batch", json!([{"key": "anna.new", "type": "orset", "add": [value]}])),
        ("/v1/group/writes", json!([{"method": "POST", "path": "/v1/data/gset/anna.new", "body": {"add": [value]}}])),
        ("/v1/group/mixed", json!([{"method": "POST", "path": "/v1/data/gset/anna.new", "body": {"add": [value]}}])),
        ("/v1/import", json!([line])),
    ] {
        for at in 0..2 {
            assert_eq!(anna.send(&mut cluster, at, "POST", path, &body), "quota_exceeded", "{path}");
        }
    }
    assert_eq!(anna.send(&mut cluster, 0, "POST", "/v1/import?replace=true", &json!([line])), "forbidden");
    assert_eq!(cluster.ok("GET", "/v1/keys?prefix=anna.new", &Value::Null)["keys"], json!([]));
    assert_eq!(Holder::user("ben").set(&mut cluster, 0, "ben.0", VALUE_BYTES), "ok");
}

#[test]
fn replica_reports_the_grants_of_a_token() {
    let (mut cluster, mut anna) = (StoreHarness::new(1, &config()), Holder::user("anna"));
    let mut asked = request("GET", "/v1/grants", &Value::Null, &[("authorization", &anna.authorization)]);
    asked.query = anna.gate.check(asked.clone(), Timestamp(cluster.now())).unwrap().query;
    let grant = json!({"may": ["read", "write", "delete"], "prefix": "anna.", "quota": 1 << 20});
    assert_eq!(json_of(&cluster.send(0, &asked)), json!({"grants": [grant]}));
    assert_eq!(Holder::new(None, &json!([])).send(&mut cluster, 0, "GET", "/v1/grants", &Value::Null), "forbidden");
}

#[test]
fn full_quota_admits_writes_that_add_nothing_and_recovers_at_once() {
    let (mut cluster, mut anna) = (StoreHarness::new(1, &config()), Holder::user("anna"));
    anna.fill(&mut cluster, "anna.", 200);
    cluster.ok("POST", "/v1/data/lwwregister/anna.gift", &json!({"set": "x".repeat(VALUE_BYTES)}));
    assert_eq!(anna.set(&mut cluster, 0, "anna.0", VALUE_BYTES), "ok");
    assert_eq!(anna.send(&mut cluster, 0, "DELETE", "/v1/data/lwwregister/anna.gift", &Value::Null), "ok");
    assert_eq!(anna.set(&mut cluster, 0, "anna.new", VALUE_BYTES), "quota_exceeded");
    cluster.ok("DELETE", "/v1/data/lwwregister/anna.1", &Value::Null);
    cluster.ok("DELETE", "/v1/data/lwwregister/anna.2", &Value::Null);
    assert_eq!(anna.set(&mut cluster, 0, "anna.new", VALUE_BYTES), "ok");
}

#[test]
fn only_tokens_of_users_have_a_default_and_any_grant_can_name_a_quota() {
    let write = |more: Value| {
        let mut grant = json!({"may": ["read", "write"], "prefix": "a."});
        grant.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        grant
    };
    for (subject, grants, expected) in [
        (None, json!([write(json!({}))]), 150),
        (Some("api"), json!([write(json!({"prefix": ""}))]), 150),
        (Some("api"), json!([write(json!({})), {"may": ["admin"]}]), 150),
        (Some("anna"), json!([write(json!({"quota": 4 << 20}))]), 150),
        (None, json!([write(json!({"quota": 35_000}))]), 3),
        (Some("anna"), json!([write(json!({"prefix": "a"})), write(json!({"quota": 35_000}))]), 3),
    ] {
        let mut cluster = StoreHarness::new(1, &config());
        assert_eq!(Holder::new(subject, &grants).fill(&mut cluster, "a.", 150), expected, "{subject:?} {grants}");
    }
}

#[test]
fn many_users_leave_room_for_servers() {
    let mut cluster = StoreHarness::new(1, &Config { store_bytes: 2 << 20, ..config() });
    let filled = ["a", "b", "c"].map(|name| Holder::user(name).fill(&mut cluster, &format!("{name}."), 200));
    assert_eq!(filled[2], 0, "{filled:?}");
    cluster.ok("POST", "/v1/data/lwwregister/session", &json!({"set": "x".repeat(5 * VALUE_BYTES)}));
}

#[test]
fn client_cannot_replace_its_quota() {
    let mut cluster = StoreHarness::new(1, &config());
    let mut anna = Holder::new(None, &json!([{"may": ["read", "write"], "quota": 100}]));
    let forged: String = r#"[{"may":["write"]}]"#.bytes().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(anna.set(&mut cluster, 0, &format!("k?dayfly-scope=.{forged}"), VALUE_BYTES), "quota_exceeded");
}

#[test]
fn grant_for_a_key_covers_no_longer_name_and_no_listing() {
    let mut cluster = StoreHarness::new(1, &config());
    cluster.ok("POST", "/v1/data/lwwregister/anna", &json!({"set": "x".repeat(VALUE_BYTES)}));
    let mut ann = Holder::new(Some("ann"), &json!([{"may": ["read", "write"], "key": "ann", "quota": 1_000}]));
    assert_eq!(ann.set(&mut cluster, 0, "ann", 100), "ok");
    assert_eq!(ann.set(&mut cluster, 0, "ann", 2_000), "quota_exceeded");
    assert_eq!(ann.set(&mut cluster, 0, "anna", 1), "forbidden");
    assert_eq!(ann.send(&mut cluster, 0, "GET", "/v1/data/lwwregister/ann", &Value::Null), "ok");
    for path in ["data/lwwregister/anna", "keys?prefix=ann", "data?prefix=ann", "usage?prefix=ann", "export?prefix=ann"]
    {
        assert_eq!(ann.send(&mut cluster, 0, "GET", &format!("/v1/{path}"), &Value::Null), "forbidden", "{path}");
    }
}
