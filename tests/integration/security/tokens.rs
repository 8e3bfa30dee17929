//! Tests that every host enforces the same access token rules.

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{self, SpinApplication, SpinStateDirectory};
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};
use dayfly_tests::process::DayflyProcess;

use crate::security::{expect, send_request, stderr_of_failure, stdout_of};

const READ: &str = "GET /v1/data/gcounter/anna-cart";
const WRITE: &str = r#"POST /v1/data/gcounter/anna-cart {"increment":1}"#;
const DELETE: &str = "DELETE /v1/data/gcounter/anna-cart";
const EVENTS: (&str, &str) = ("accept", "text/event-stream");
const SHOP: &str = "https://shop.example";

/// An HMAC key and an Ed25519 key that are both accepted, as during a rotation.
struct TestTokenKeys {
    secret: String,
    private: String,
    /// The value of `token-keys`: the HMAC secret and the Ed25519 public key.
    setting: String,
}

impl TestTokenKeys {
    fn new() -> Result<Self> {
        let (secret, pair) = (stdout_of("token key")?, stdout_of("token key ed25519")?);
        let (private, public) = pair.split_once('\n').context("two lines")?;
        Ok(Self { setting: format!("{secret},{public}"), secret, private: private.to_owned() })
    }

    fn up(&self) -> Result<DayflyProcess> {
        let arguments = ["up", "--json", "--listen", "127.0.0.1:0", "--allow-origin", SHOP, "--token-keys"];
        DayflyProcess::listening(&[&arguments[..], &[&self.setting]].concat())
    }
}

fn token(key: &str, flags: &str) -> Result<String> {
    stdout_of(&format!("token make --token-keys {key} {flags}"))
}

fn bearer(key: &str, flags: &str) -> Result<String> {
    Ok(format!("Bearer {}", token(key, flags)?))
}

fn check_token_rules(url: &str, keys: &TestTokenKeys) -> Result<()> {
    only_valid_tokens_pass(url, keys)?;
    rights_are_limited(url, keys)?;
    only_admins_define_views_and_triggers(url, keys)?;
    idempotency_keys_are_scoped_by_subject(url, keys)?;
    missing_keys_reveal_no_unreadable_types(url, keys)?;
    write_alone_cannot_expire_unseen_data(url, keys)?;
    exports_need_the_read_right(url, keys)?;
    waits_stop_when_token_expires(url, keys)
}

fn write_alone_cannot_expire_unseen_data(url: &str, keys: &TestTokenKeys) -> Result<()> {
    for rights in ["write", "write,read", "write,delete"] {
        let token = bearer(&keys.secret, &format!("--may {rights}"))?;
        let headers = [("authorization", &*token), ("prefer", "return=minimal, wait=20")];
        for (data_type, items, is_unseen) in [
            ("gset", "true", true),
            ("map", "true", true),
            ("ivar", "true", true),
            ("pair", r#"["fst"]"#, true),
            ("gset", "[1]", false),
            ("map", r#"["f"]"#, false),
            ("gcounter", "true", false),
        ] {
            let request = format!(r#"POST /v1/data/{data_type}/inbox {{"expire":{items},"expires_in":60}}"#);
            if is_unseen && rights == "write" {
                expect(url, &request, &headers, 403, "lacks the right delete")?;
            } else {
                // The response is 503 while any replica bootstraps.
                await_that(&request, || Ok(send_request(url, &request, &headers)?.status == 204))?;
            }
        }
    }
    Ok(())
}

fn exports_need_the_read_right(url: &str, keys: &TestTokenKeys) -> Result<()> {
    let watcher = bearer(&keys.secret, "--may watch")?;
    let headers = [("authorization", &*watcher), EVENTS];
    expect(url, "GET /v1/export?prefix=anna-", &headers, 403, "lacks the right read").map(drop)
}

fn idempotency_keys_are_scoped_by_subject(url: &str, keys: &TestTokenKeys) -> Result<()> {
    for subject in ["anna", "bert"] {
        let token = bearer(&keys.secret, &format!("--may read,write --subject {subject}"))?;
        let headers = [("authorization", &*token), ("idempotency-key", "order-17")];
        let write = format!(r#"POST /v1/data/gcounter/orders-of-{subject} {{"increment":1}}"#);
        expect(url, &write, &headers, 200, r#""value":1"#)?;
    }
    Ok(())
}

fn missing_keys_reveal_no_unreadable_types(url: &str, keys: &TestTokenKeys) -> Result<()> {
    let all = bearer(&keys.secret, "--may read,write --prefix hint")?;
    let sets = bearer(&keys.secret, "--may read,watch --type gset")?;
    let written = expect(url, r#"POST /v1/data/ivar/hint {"set":1}"#, &[("authorization", &all)], 200, "")?;
    let after = ("dayfly-after", written.header("dayfly-context").context("no session token")?);
    let headers = |token| [("authorization", token), after, ("prefer", "wait=20")];
    let unused = expect(url, "GET /v1/data/gset/unused", &headers(&*sets), 404, "no_such_key")?;
    for read in ["GET /v1/data/gset/hint", "GET /v1/data/gset?key=hint"] {
        expect(url, read, &headers(&*all), 404, "exists as ivar")?;
        ensure!(expect(url, read, &headers(&*sets), 404, "")?.body == unused.body, "{read}");
    }
    let watched =
        expect(url, r#"POST /v1/watch {"watches":[{"path":"/v1/data/gset/hint"}]}"#, &headers(&*sets), 200, "index")?;
    ensure!(!String::from_utf8_lossy(&watched.body).contains("ivar"), "a watch reveals the ivar");
    Ok(())
}

fn only_valid_tokens_pass(url: &str, keys: &TestTokenKeys) -> Result<()> {
    let data = bearer(&keys.secret, "--may read,write,delete,watch")?;
    let host_routes = ["GET /metrics", "POST /v1/save", r#"POST /v1/wake {"seconds":1}"#, "GET /v1/linger?seconds=1"];
    for request in host_routes.into_iter().chain(["GET /v1/status", "GET /v1/members", "POST /v1/snapshot"]) {
        expect(url, request, &[], 401, "no_token")?;
        expect(url, request, &[("authorization", &data)], 403, "lacks the right admin")?;
    }
    for request in [READ, WRITE, DELETE, "GET /v1/keys", "GET /v1/data", "POST /v1/batch []", "POST /v1/read []"] {
        ensure!(expect(url, request, &[], 401, "no_token")?.header("www-authenticate") == Some("Bearer"));
    }
    for (token, fault) in [
        ("Bearer abc".to_owned(), "not a JSON Web Token"),
        (bearer(&stdout_of("token key")?, "--may all")?, "kid"),
        (bearer(&format!("{}x", keys.secret), "--may all")?, "signature"),
        (bearer(&keys.secret, "--may all --audience elsewhere")?, "aud"),
    ] {
        expect(url, WRITE, &[("authorization", &token)], 401, fault)?;
    }
    let admin = bearer(&keys.private, "--may admin")?;
    let beside_iam = [("authorization", "AWS4-HMAC-SHA256 x"), ("dayfly-authorization", &admin)];
    expect(url, "GET /v1/status", &beside_iam, 200, r#""entries":0"#)?;
    expect(url, READ, &beside_iam, 403, "lacks the right read").map(drop)
}

fn rights_are_limited(url: &str, keys: &TestTokenKeys) -> Result<()> {
    let anna = bearer(&keys.private, "--may read,write --prefix anna- --type gcounter --origin http://localhost:1")?;
    let anna = ("authorization", &*anna);
    for request in [
        DELETE,
        "GET /v1/data/gcounter/ben-cart",
        "GET /v1/data/orset/anna-cart",
        "GET /v1/keys?prefix=anna-",
        "GET /v1/data?prefix=anna&type=gcounter",
        r#"POST /v1/read [{"type":"gcounter","key":"anna-cart"},{"type":"gcounter","key":"ben-cart"}]"#,
        r#"POST /v1/batch [{"type":"gcounter","key":"anna-cart","increment":9},{"type":"gcounter","key":"b","increment":1}]"#,
        r#"POST /v1/batch [{"type":"gcounter","key":"anna-cart","delete":true}]"#,
    ] {
        expect(url, request, &[anna], 403, "lacks the right")?;
    }
    expect(url, READ, &[anna, EVENTS], 403, "lacks the right watch")?;
    for path in ["/v1/data/gcounter/anna-cart", "/v1/data/gcounter?key=ben-cart&until=0", "/v1/members"] {
        let own = "/v1/data/gcounter/anna-cart?until=0";
        let watch = format!(r#"POST /v1/watch {{"watches":[{{"path":"{own}"}},{{"path":"{path}"}}]}}"#);
        expect(url, &watch, &[anna], 200, r#"{"changes":[{"index":1,"status":403,"#)?;
    }
    expect(url, WRITE, &[anna, ("origin", "http://localhost:2")], 403, "does not allow requests from the origin")?;
    expect(url, WRITE, &[anna, ("origin", "http://localhost:1")], 200, r#""value":1}"#)?;
    expect(url, "GET /v1/data?prefix=anna-&type=gcounter", &[anna], 200, "values")?;
    let blind = bearer(&keys.secret, "--may write,delete")?;
    let minimal = [("authorization", &*blind), ("prefer", "return=minimal")];
    expect(url, WRITE, &minimal[..1], 403, "return=minimal")?;
    expect(url, r#"POST /v1/data/map/m {"update":{"f":{"type":"ivar","set":1}}}"#, &minimal, 403, "ivar")?;
    expect(url, WRITE, &[minimal[0], ("prefer", "return=exists")], 403, "return=minimal")?;
    expect(url, WRITE, &minimal, 204, "")?;
    expect(url, DELETE, &minimal[..1], 204, "").map(drop)
}

fn only_admins_define_views_and_triggers(url: &str, keys: &TestTokenKeys) -> Result<()> {
    const VIEW: &str = "GET /v1/views/anna-carts";
    let (admin, data) = (bearer(&keys.secret, "--may admin")?, bearer(&keys.secret, "--may read,write,delete,watch")?);
    let (admin, data) = ([("authorization", &*admin)], [("authorization", &*data)]);
    let definitions = [
        r#"PUT /v1/views/anna-carts {"from":{"prefix":"ben-"},"steps":[{"count":true}]}"#,
        r#"PUT /v1/triggers/t {"when":{"type":"gcounter","key":"k","until":9},"write":[{"type":"gset","key":"s","add":[1]}]}"#,
    ];
    let others = ["GET /v1/triggers", "GET /v1/triggers/t", "DELETE /v1/triggers/t", "DELETE /v1/views/anna-carts"];
    for request in definitions.into_iter().chain(others) {
        expect(url, request, &[], 401, "no_token")?;
        expect(url, request, &data, 403, "lacks the right admin")?;
    }
    for definition in definitions {
        expect(url, definition, &admin, 204, "")?;
    }
    for flags in ["--may admin", "--may read --prefix ben-", "--may read --type gcounter", "--may write --type view"] {
        expect(url, VIEW, &[("authorization", &bearer(&keys.secret, flags)?)], 403, "lacks the right read")?;
    }
    let reader = bearer(&keys.secret, "--may read --prefix anna- --type view")?;
    let reader = ("authorization", &*reader);
    await_that("the view is read", || Ok(send_request(url, VIEW, &[reader])?.status == 200))?;
    expect(url, VIEW, &[reader, EVENTS], 403, "lacks the right watch")?;
    expect(url, READ, &[reader], 403, "lacks the right read").map(drop)
}

/// Checks that streams and long polls stop when their token expires. Otherwise the client would
/// time out long before they finish.
fn waits_stop_when_token_expires(url: &str, keys: &TestTokenKeys) -> Result<()> {
    for flags in ["--may watch --for 1h", "--may watch,write --for 1m"] {
        expect(url, &format!("{READ}?ticket={}", token(&keys.secret, flags)?), &[EVENTS], 401, "a ticket must")?;
    }
    let watch = format!("{READ}?ticket={}", token(&keys.secret, "--may watch --for 5s")?);
    expect(url, &watch, &[EVENTS], 200, "retry: ")?;
    let short_lived = bearer(&keys.secret, "--may read --for 3s")?;
    expect(
        url,
        &format!("{READ}?until=99"),
        &[("authorization", &short_lived), ("prefer", "wait=600")],
        503,
        "not_yet",
    )?;
    await_that("the ticket expires", || Ok(send_request(url, &watch, &[])?.status == 401))?;
    expect(url, &watch, &[EVENTS], 401, "expired").map(drop)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn node_requires_tokens() -> Result<()> {
    let keys = TestTokenKeys::new()?;
    let node = NodeProcess::start(&fresh_cluster("tokens"), "a", &["--token-keys", &keys.setting])?;
    node.await_ready()?;
    expect(node.url(), "GET /healthz", &[], 200, "ok")?;
    expect(node.url(), "GET /replicas/a/v1/keys", &[], 401, "no_token")?;
    expect(node.url(), "GET /metrics", &[("authorization", &bearer(&keys.secret, "--may admin")?)], 200, "dayfly_")?;
    check_token_rules(node.url(), &keys)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_requires_tokens() -> Result<()> {
    let keys = TestTokenKeys::new()?;
    // Without the log, an environment that starts while all others are frozen lacks earlier writes.
    let variables = [("DAYFLY_TOKEN_KEYS", &*keys.setting), ("DAYFLY_LINGER", "0"), ("DAYFLY_BROKER_LOG", "true")];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let platform = LambdaPlatform::start(LambdaPlatformSettings {
        concurrency: 16,
        variables,
        ..LambdaPlatformSettings::for_cluster(&fresh_cluster("tokens"))
    });
    let front = LambdaPlatformServer::listen(&platform, "127.0.0.1:0".parse()?)?;
    check_token_rules(&front.url(), &keys)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_application_requires_tokens() -> Result<()> {
    let (keys, state) = (TestTokenKeys::new()?, SpinStateDirectory::new()?);
    let variables = [("token_keys", &*keys.setting), ("allow_origin", SHOP)];
    let application =
        SpinApplication::start(application::SpinRuntime::Emulator, &fresh_cluster("tokens"), &state, &variables)?;
    allowed_origin_still_needs_token(application.url())?;
    check_token_rules(application.url(), &keys)?;
    stdout_of(&format!("keep {}=1 --for 3s --token {}", application.url(), token(&keys.secret, "--may admin")?))
        .map(drop)
}

#[test]
fn local_cluster_requires_tokens() -> Result<()> {
    let keys = TestTokenKeys::new()?;
    let cluster = keys.up()?;
    allowed_origin_still_needs_token(cluster.url())?;
    check_token_rules(cluster.url(), &keys)
}

fn allowed_origin_still_needs_token(url: &str) -> Result<()> {
    let preflight = [
        ("origin", SHOP),
        ("access-control-request-method", "POST"),
        ("access-control-request-headers", "authorization"),
    ];
    let permission = expect(url, "OPTIONS /v1/batch", &preflight, 204, "")?;
    ensure!(permission.header("access-control-allow-headers") == Some("authorization"));
    expect(url, "OPTIONS /v1/keys", &[], 405, "bad_method")?;
    let rejected = expect(url, WRITE, &preflight[..1], 401, "no_token")?;
    ensure!(rejected.header("access-control-allow-origin") == Some(SHOP), "a browser must be able to read the error");
    Ok(())
}

#[test]
fn every_command_takes_a_token() -> Result<()> {
    let keys = TestTokenKeys::new()?;
    let (cluster, all, directory) = (keys.up()?, token(&keys.secret, "--may all")?, SpinStateDirectory::new()?);
    let (url, file) = (cluster.url(), directory.state().join("operations.jsonl"));
    std::fs::write(&file, r#"{"type":"gcounter","key":"k","increment":1}"#)?;
    let load = format!("load {}", file.display());
    let key_commands =
        ["update gcounter k increment", "get gcounter k", "watch gcounter k --count 1", "delete gcounter k"];
    let commands = key_commands.into_iter().chain(["keys", "members", "status", &load]);
    let commands = commands.map(|command| format!("{command} --url {url} --replica local-1"));
    for command in
        commands.chain([format!("conformance --filter counter --url {url}"), format!("keep {url}=1 --for 3s")])
    {
        let stderr = stderr_of_failure(&command)?;
        ensure!(stderr.contains("an access token is required"), "{command}: {stderr}");
        stdout_of(&format!("{command} --token {all}"))?;
    }
    let explained = stdout_of(&format!("token explain {all} --token-keys {}", keys.setting))?;
    ensure!(explained.contains("read, write, delete, watch, admin") && explained.contains("right"), "{explained}");
    ensure!(
        stderr_of_failure(&format!("token explain {all} --token-keys {}x", keys.secret))?
            .contains("signature is invalid")
    );
    Ok(())
}
