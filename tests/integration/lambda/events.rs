//! Tests the function behind an Application Load Balancer, with events as AWS documents them.

use anyhow::{Context, Result, ensure};
use dayfly_tests::function::SimulatedFunction;
use dayfly_tests::node::fresh_cluster;
use serde_json::{Value, json};

/// Builds the event of a target group, with or without its attribute for multi-value headers.
fn event(has_multi_values: bool, method: &str, target: &str, body: &str) -> Value {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let field =
        |(name, value): (&str, &str)| (name.to_owned(), if has_multi_values { json!([value]) } else { json!(value) });
    let parameters = Value::from_iter(query.split('&').filter_map(|pair| pair.split_once('=')).map(field));
    let [headers_name, parameters_name] = match has_multi_values {
        true => ["multiValueHeaders", "multiValueQueryStringParameters"],
        false => ["headers", "queryStringParameters"],
    };
    json!({
        "requestContext": {"elb": {"targetGroupArn": "arn:aws:elasticloadbalancing:us-east-1:123456789012:targetgroup/db/1"}},
        "httpMethod": method,
        "path": path,
        parameters_name: parameters,
        headers_name: Value::from_iter([field(("content-type", "application/json"))]),
        "body": body,
        "isBase64Encoded": false,
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn load_balancer_changes_no_key() -> Result<()> {
    let function = SimulatedFunction::start(&fresh_cluster("balancer"), &[("DAYFLY_ALLOW_ANONYMOUS", "true")])?;
    let name = "visits%2Fa%20%26%25%C3%A9%2B";
    let mut count = 0;
    for has_multi_values in [false, true] {
        for target in [format!("/v1/data/gcounter?key={name}"), format!("/db/v1/data/gcounter/{name}")] {
            count += 1;
            let response =
                function.invoke(event(has_multi_values, "POST", &target, r#"{"increment":1}"#))?.response()?;
            let body: Value = serde_json::from_str(response["body"].as_str().context("no body")?)?;
            ensure!(body == json!({"key": "visits/a &%é+", "type": "gcounter", "value": count}), "{response}");
            let token =
                if has_multi_values { "/multiValueHeaders/dayfly-context/0" } else { "/headers/dayfly-context" };
            ensure!(response.pointer(token).is_some_and(Value::is_string), "{response}");
        }
    }
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn health_check_needs_no_token() -> Result<()> {
    let function = SimulatedFunction::start(&fresh_cluster("balancer"), &[])?;
    for (path, status) in [("/healthz", 200), ("/v1/status", 403)] {
        let response = function.invoke(event(false, "GET", path, ""))?.response()?;
        ensure!(response["statusCode"] == status, "{response}");
    }
    function.kill()
}
