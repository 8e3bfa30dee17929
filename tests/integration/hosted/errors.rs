//! Tests that a request that a host rejects gets the same error on every host.

use anyhow::{Result, ensure};
use dayfly_tests::node::broker_url;
use serde_json::{Value, json};

use crate::hosted::all_hosts::AllHosts;
use crate::hosted::{json_of, send_request};

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn every_host_returns_the_same_error_code() -> Result<()> {
    let hosts = AllHosts::start(&broker_url()?, "strict-confirm")?;
    let (counter, increment) = ("/v1/data/gcounter/hits", json!({"increment": 1}));
    let stream = ("accept", "application/x-ndjson");
    let cases = [
        ("GET", "/v1/wake", stream, Value::Null, 405, "bad_method"),
        ("POST", "/v1/wake", stream, json!({}), 400, "bad_request"),
        ("POST", "/v1/wake", stream, json!({"seconds": 100_000}), 400, "bad_request"),
        ("GET", "/nothing", stream, Value::Null, 404, "no_such_path"),
        ("GET", "/v1/nothing", stream, Value::Null, 404, "no_such_path"),
        ("PATCH", counter, stream, increment.clone(), 405, "bad_method"),
        ("POST", counter, ("prefer", "confirm=x"), increment.clone(), 400, "bad_request"),
        ("POST", counter, ("prefer", "confirm=local"), increment, 403, "confirm_forbidden"),
        ("POST", counter, stream, "x".repeat(2 << 20).into(), 413, "body_too_large"),
    ];
    let mut differences = Vec::new();
    for url in hosts.urls() {
        for (method, path, header, body, status, code) in &cases {
            let response = send_request(&url, method, path, &[*header], body)?;
            let error = &json_of(&response)["error"];
            if response.status != *status || error["code"] != *code {
                differences.push(format!("{method} {url}{path}: {} {error}, not {status} {code}", response.status));
            }
        }
    }
    ensure!(differences.is_empty(), "{differences:#?}");
    Ok(())
}
