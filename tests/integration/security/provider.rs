//! Tests `docs/guides/identity-providers.md` on every host, with tokens that PyJWT signs.

use std::time::Instant;

use anyhow::{Result, ensure};
use dayfly_common::clock::system_now;
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use serde_json::{Value, json};

use crate::security::provider_rig::{ProviderProcess, RelyingHost};
use crate::security::{run, send_request, stdout_of};

const ISSUER: &str = "https://id.example/";
const CLAIM: &str = "https://shop.example/grants";
const SETTINGS: [(&str, &str); 4] = [
    ("token-issuer", ISSUER),
    ("token-audience", "app-client,https://db.example,authenticated"),
    ("token-rules", "users/{sub}/,read+watch=news/"),
    ("token-claim", CLAIM),
];
const NEWS: &str = "GET /v1/keys?prefix=news/";

/// Returns valid claims with `changes` applied. A null removes a claim.
fn claims(changes: Value) -> Value {
    let now = system_now().as_secs();
    let mut claims = json!({"iss": ISSUER, "aud": "authenticated", "sub": "ann", "iat": now, "exp": now + 3_600});
    let members = claims.as_object_mut().expect("an object");
    members.extend(changes.as_object().expect("an object").clone());
    members.retain(|_, value| !value.is_null());
    claims
}

fn write(key: &str) -> String {
    let key = key.replace('%', "%25").replace('/', "%2F").replace('|', "%7C");
    format!(r#"POST /v1/data/gcounter/{key} {{"increment":1}}"#)
}

/// Sends a request, repeating it while the only Lambda environment is busy.
fn send(url: &str, request: &str, token: &str) -> Result<TestResponse> {
    let mut response = None;
    await_that("the host accepts the request", || {
        Ok(response.insert(send_request(url, request, &[("authorization", &format!("Bearer {token}"))])?).status != 429)
    })?;
    Ok(response.expect("a request was sent"))
}

fn expect(url: &str, request: &str, token: &str, status: u16, text: &str) -> Result<()> {
    let response = send(url, request, token)?;
    let body = String::from_utf8_lossy(&response.body);
    ensure!(
        response.status == status && body.contains(text),
        "{request}: {} {body}, not {status} {text}",
        response.status
    );
    ensure!(status != 503 || response.header("retry-after").is_some());
    Ok(())
}

fn await_response(url: &str, token: &str, status: u16, text: &str) -> Result<()> {
    await_that(&format!("{status} {text}"), || Ok(expect(url, NEWS, token, status, text).is_ok()))
}

fn check_host(host: RelyingHost) -> Result<()> {
    let provider = ProviderProcess::start()?;
    let (url, _running) = host.start(&[&SETTINGS[..], &[("token-jwks", &provider.url)]].concat())?;
    crate::security::expect(&url, NEWS, &[], 401, "no_token")?;
    let began = Instant::now();
    provider_shapes_are_accepted(&url, &provider)?;
    rights_come_from_rules_and_the_claim(&url, &provider)?;
    errors_name_the_cause(&url, &provider)?;
    // Each of these requests has an unknown key, until the rate limit allows a fetch.
    provider.update(json!({"keys": ["rsa", "ec", "next"]}))?;
    await_response(&url, &provider.sign("next", &claims(json!({})))?, 200, "keys")?;
    for number in 0..20 {
        let token = provider.sign_with_headers("ec", &claims(json!({})), json!({"kid": number.to_string()}))?;
        expect(&url, NEWS, &token, 401, "does not match any key in token-jwks")?;
    }
    let fetches = provider.fetches()?;
    ensure!((2..=1 + began.elapsed().as_secs() / 10).contains(&fetches), "{fetches} fetches");
    local_keys_are_used(host, &provider)?;
    outages_and_key_removal(host, &provider)
}

fn provider_shapes_are_accepted(url: &str, provider: &ProviderProcess) -> Result<()> {
    let cognito_access = json!({
        "sub": "5f0c-01", "aud": null, "client_id": "app-client", "token_use": "access", "version": 2,
        "scope": "openid email", "cognito:groups": ["staff"], "username": "ann", "auth_time": 1,
    });
    let cognito_id = json!({"sub": "5f0c-02", "aud": "app-client", "token_use": "id", "cognito:username": "ann"});
    let auth0 = json!({
        "sub": "auth0|64f1", "aud": ["https://db.example", "https://id.example/userinfo"], "azp": "spa",
        "scope": "openid profile", "permissions": [],
    });
    let supabase = json!({
        "sub": "5f0c-03", "role": "authenticated", "aal": "aal1", "is_anonymous": false, "phone": "",
        "amr": [{"method": "password", "timestamp": 1}], "app_metadata": {"provider": "email"}, "user_metadata": {},
    });
    for (key, kind, shape) in [
        ("rsa", None, cognito_access),
        ("rsa", None, cognito_id),
        ("rsa", Some("at+jwt"), auth0),
        ("ec", Some("JWT"), supabase),
    ] {
        let own_key = format!("users/{}/visits", shape["sub"].as_str().unwrap_or_default());
        let token = provider.sign_with_headers(key, &claims(shape), json!({"typ": kind}))?;
        expect(url, &write(&own_key), &token, 200, r#""value":1"#)?;
        expect(url, &write("users/ann/visits"), &token, 403, "lacks the right write")?;
    }
    let early = provider.sign("ec", &claims(json!({"nbf": system_now().as_secs_f64() + 50.5})))?;
    expect(url, NEWS, &early, 200, "keys")
}

fn rights_come_from_rules_and_the_claim(url: &str, provider: &ProviderProcess) -> Result<()> {
    let ann = provider.sign("ec", &claims(json!({"dayfly": [{"may": ["read", "write", "admin"]}]})))?;
    for request in [&*write("news/a"), &write("users/anna/a"), "GET /v1/keys?prefix=users/", "GET /v1/status"] {
        expect(url, request, &ann, 403, "lacks the right")?;
    }
    let nested = provider.sign("ec", &claims(json!({"sub": "ann/cart"})))?;
    expect(url, &write("users/ann/cart/a"), &nested, 403, "lacks the right")?;
    expect(url, &write("users/ann%2Fcart/a"), &nested, 200, "value")?;
    let grants = json!([{"may": ["write"], "prefix": "news/"}]);
    for grants in [json!(grants.to_string()), grants] {
        expect(url, &write("news/a"), &provider.sign("rsa", &claims(json!({CLAIM: grants})))?, 200, "value")?;
    }
    Ok(())
}

fn errors_name_the_cause(url: &str, provider: &ProviderProcess) -> Result<()> {
    for (changes, cause) in [
        (json!({"iss": "https://id.example"}), "but token-issuer is"),
        (json!({"iss": null}), "no iss"),
        (json!({"aud": "other", "client_id": "app-client"}), "its aud claim"),
        (json!({"aud": null, "client_id": "other"}), "its client_id claim"),
        (json!({"aud": null}), "no aud"),
        (json!({"sub": ""}), "its sub claim"),
        (json!({"exp": 1}), "expired"),
        (json!({"exp": null}), "no exp"),
        (json!({"nbf": system_now().as_secs() + 3_000}), "nbf"),
        (json!({CLAIM: "all"}), "grants claim is malformed"),
    ] {
        expect(url, NEWS, &provider.sign("rsa", &claims(changes))?, 401, cause)?;
    }
    for (key, headers, cause) in [
        ("rsa", json!({"crit": ["x"], "x": 1}), "crit header"),
        ("rsa", json!({"kid": "ec"}), "different alg"),
        ("next", json!({"kid": "ec"}), "signature is invalid"),
        ("weak", json!({}), "2048"),
        ("p384", json!({}), "ES384"),
    ] {
        expect(url, NEWS, &provider.sign_with_headers(key, &claims(json!({})), headers)?, 401, cause)?;
    }
    let own = stdout_of(&format!("token make --may all --token-keys {}", stdout_of("token key")?))?;
    expect(url, NEWS, &own, 401, "requires the setting token-keys")
}

fn local_keys_are_used(host: RelyingHost, provider: &ProviderProcess) -> Result<()> {
    let (directory, jwks) = (ScratchPath::new("jwks"), provider.jwks()?);
    std::fs::create_dir_all(directory.join(""))?;
    let file = directory.join("jwks.json").display().to_string();
    std::fs::write(&file, &jwks)?;
    let source = if host == RelyingHost::Spin { &jwks } else { &file };
    let settings = [("token-jwks", &**source), ("jwks-refresh-seconds", "1"), ("token-claim", "/app_metadata/db")];
    let (url, _running) = host.start(&[&SETTINGS[..2], &settings].concat())?;
    let token = provider.sign("ec", &claims(json!({"app_metadata": {"db": [{"may": ["read"]}]}})))?;
    expect(&url, NEWS, &token, 200, "keys")?;
    expect(&url, NEWS, &provider.sign("ec", &claims(json!({})))?, 403, "/app_metadata/db claim is missing")?;
    if host != RelyingHost::Spin {
        std::fs::write(&file, r#"{"keys":[]}"#)?;
        await_response(&url, &token, 401, "kid")?;
    }
    Ok(())
}

fn outages_and_key_removal(host: RelyingHost, provider: &ProviderProcess) -> Result<()> {
    let (key, token) = (stdout_of("token key")?, provider.sign("rsa", &claims(json!({})))?);
    let own = stdout_of(&format!("token make --may all --token-keys {key}"))?;
    let fetches = provider.update(json!({"status": 500}))?;
    let settings = [("token-jwks", &*provider.url), ("jwks-refresh-seconds", "1"), ("token-keys", &key)];
    let (url, _running) = host.start(&[&SETTINGS[..], &settings].concat())?;
    expect(&url, "GET /v1/status", &own, 200, "entries")?;
    ensure!(provider.fetches()? == fetches, "token-keys must not depend on the provider");
    expect(&url, NEWS, &token, 503, "status 500")?;
    provider.update(json!({"status": 200, "body": " ".repeat(257 << 10)}))?;
    await_response(&url, &token, 503, "larger than 256 KiB")?;
    provider.update(json!({"body": null}))?;
    await_response(&url, &token, 200, "keys")?;

    let fetches = provider.update(json!({"body": "<html>"}))?;
    await_that("the cached keys outlive two failed refreshes", || {
        expect(&url, NEWS, &token, 200, "keys")?;
        Ok(provider.fetches()? >= fetches + 2)
    })?;
    provider.update(json!({"body": null, "keys": ["next"]}))?;
    await_response(&url, &token, 401, "kid")?;
    expect(&url, NEWS, &own, 200, "keys")
}

#[test]
#[ignore = "needs PyJWT, RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn node_accepts_provider_tokens() -> Result<()> {
    check_host(RelyingHost::Node)
}

#[test]
#[ignore = "needs PyJWT, RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_accepts_provider_tokens() -> Result<()> {
    check_host(RelyingHost::Lambda)
}

#[test]
#[ignore = "needs PyJWT, RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_application_accepts_provider_tokens() -> Result<()> {
    check_host(RelyingHost::Spin)
}

#[test]
#[ignore = "needs PyJWT and RabbitMQ: cargo xtask test --ci"]
fn commands_check_the_provider_settings() -> Result<()> {
    let provider = ProviderProcess::start()?;
    let flags = SETTINGS.map(|(name, value)| format!("--{name}={value}")).join(" ");
    let (url, token) = (&provider.url, provider.sign("ec", &claims(json!({})))?);
    ensure!(stdout_of(&format!("token explain {token} {flags} --token-jwks {url}"))?.contains("users/ann/"));
    let doctor = run(&format!("doctor --broker {} {flags} --token-jwks {url}", dayfly_tests::node::broker_url()?))?;
    ensure!(String::from_utf8_lossy(&doctor.stdout).contains("usable keys in token-jwks: 2"), "{doctor:?}");
    for (jwks, cause) in
        [("", "requires token-jwks"), ("--token-jwks missing.json", "cannot open"), ("--token-jwks {}", "no \"keys\"")]
    {
        let output = run(&format!("up --listen 127.0.0.1:0 {flags} {jwks}"))?;
        ensure!(
            output.status.code() == Some(2) && String::from_utf8_lossy(&output.stderr).contains(cause),
            "{output:?}"
        );
    }
    Ok(())
}
