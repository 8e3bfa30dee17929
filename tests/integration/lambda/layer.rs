//! Tests the layer with Python handlers in AWS's runtime client.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_test_support::poll::{TIMEOUT, await_that};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::function::{
    FunctionCode, InvocationResult, SimulatedFunction, layer_directory, read_response, url_event,
};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::process::program_file;
use serde_json::{Value, json};

use crate::lambda::consumed_queues;

const COUNTER: &str = "/v1/data/gcounter/k";

/// Starts a node, and then a function with the layer and the forwarding handler.
fn start(variables: &[(&str, &str)]) -> Result<(NodeProcess, SimulatedFunction)> {
    let cluster = fresh_cluster("layer");
    let node = NodeProcess::start(&cluster, "node", &[])?;
    node.await_ready()?;
    Ok((node, SimulatedFunction::start_code(&FunctionCode::layer_test_handler()?, &cluster, variables)?))
}

fn increment() -> TestRequest {
    let body = br#"{"increment":1}"#.to_vec();
    TestRequest { method: "POST".into(), path: COUNTER.into(), body, ..TestRequest::default() }
}

fn await_count(node: &NodeProcess, count: u64) -> Result<()> {
    await_that("the node has the writes", || Ok(node.client()?.get(COUNTER)?.value().is_ok_and(|it| it == count)))
}

/// Waits until `node` lists the layer's replica in this state.
fn await_state(node: &NodeProcess, state: &str) -> Result<()> {
    await_that(&format!("the layer's replica is {state}"), || {
        let page: Value = serde_json::from_slice(&node.client()?.get("/v1/members")?.body)?;
        let members = page["members"].as_array().context("no members")?;
        Ok(members.iter().any(|member| member["host"] == "layer" && member["state"] == state))
    })
}

fn init_response(function: &SimulatedFunction) -> Result<TestResponse> {
    read_response(&function.invoke(json!({"init_response": true}))?.response()?)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn example_handler_counts_across_freezes_and_kills() -> Result<()> {
    let handler = Path::new(env!("CARGO_MANIFEST_DIR")).join("../hosts/lambda/templates/layer/function/app.handler");
    let (code, cluster) = (FunctionCode::python(&handler)?.with_layer(layer_directory()?), fresh_cluster("layer"));
    for totals in [1..=3, 4..=6] {
        let function = SimulatedFunction::start_code(&code, &cluster, &[])?;
        for total in totals {
            let response = function.invoke(json!({"page": "a b/é"}))?.response()?;
            ensure!(response == json!({"visits": total}), "{response} instead of {total}");
        }
        function.await_frozen()?;
        ensure!(function.pids().len() == 2 && function.is_stopped());
        ensure!(consumed_queues(&cluster)?.is_empty(), "a frozen replica still consumes");
        function.kill()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn handler_keeps_its_connection_and_reads_what_was_written_during_a_freeze() -> Result<()> {
    let (node, function) = start(&[])?;
    ensure!(function.request(&increment())?.value()? == 1);
    function.await_frozen()?;
    await_state(&node, "dormant")?;
    ensure!(node.client()?.request(&increment())?.status == 200);
    // The freeze outlasts the time after which `dayfly node` closes an idle connection.
    thread::sleep(Duration::from_secs(16));
    ensure!(function.invoke(json!({"sleep_ms": 100}))?.response()?.is_null());
    ensure!(function.get(COUNTER)?.value()? == 2);
    function.await_frozen()?;
    ensure!(function.shut_down_extensions()? == [Some(0)]);
    await_state(&node, "gone")
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn unconfirmed_write_of_a_failed_handler_is_sent_before_the_freeze() -> Result<()> {
    let (node, function) = start(&[("DAYFLY_CONFIRM", "local"), ("DAYFLY_BURST_MS", "1000")])?;
    let mut event = url_event(&increment());
    event["fail"] = json!("on purpose");
    ensure!(function.invoke(event)? == InvocationResult::Error("RuntimeError".into(), "on purpose".into()));
    await_that("the function is frozen", || Ok(function.is_stopped()))?;
    function.kill()?;
    await_count(&node, 1)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn request_during_initialization_is_served_and_leaves_the_replica_suspended() -> Result<()> {
    let (node, function) = start(&[("INIT_EVENT", &url_event(&increment()).to_string())])?;
    let metrics = String::from_utf8(RawHttpClient::new(function.layer_url()?)?.get("/metrics")?.body)?;
    // Only a replica that is awake reports its entries.
    ensure!(metrics.contains("dayfly_wakes_total{") && !metrics.contains("dayfly_entries{"), "{metrics}");
    await_state(&node, "dormant")?;
    await_count(&node, 1)?;
    ensure!(init_response(&function)?.value()? == 1);
    ensure!(function.request(&increment())?.value()? == 2);
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn no_replica_starts_before_a_snapshot() -> Result<()> {
    let event = url_event(&increment()).to_string();
    let (_node, function) = start(&[("INIT_EVENT", &event), ("AWS_LAMBDA_INITIALIZATION_TYPE", "snap-start")])?;
    ensure!(function.request(&increment())?.value()? == 1);
    let rejected = init_response(&function)?;
    ensure!(rejected.status == 503 && String::from_utf8(rejected.body)?.contains("SnapStart"));
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn replica_suspends_without_telemetry() -> Result<()> {
    let (node, function) = start(&[("DAYFLY_CONFIRM", "local")])?;
    function.drop_telemetry("platform.start");
    function.drop_telemetry("platform.runtimeDone");
    for count in 1..=2 {
        ensure!(function.request(&increment())?.value()? == count);
        await_that("the function is frozen", || Ok(function.is_stopped()))?;
        await_count(&node, count)?;
        await_state(&node, "dormant")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn unreachable_broker_fails_the_request_but_not_the_function() -> Result<()> {
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let broker = format!("amqp://guest:guest@{}/", silent.local_addr()?);
    let code = FunctionCode::layer_test_handler()?;
    let function = SimulatedFunction::start_code(&code, "unreachable", &[("DAYFLY_BROKER", &broker)])?;
    let response = function.request(&increment())?;
    ensure!(response.status == 503 && String::from_utf8(response.body)?.contains("nothing was applied"));
    ensure!(function.get("/healthz")?.status == 200);
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn request_fails_before_a_short_timeout() -> Result<()> {
    let (silent, code) = (TcpListener::bind("127.0.0.1:0")?, FunctionCode::layer_test_handler()?);
    let broker = format!("amqp://guest:guest@{}/", silent.local_addr()?);
    let function =
        SimulatedFunction::start_with_timeout(&code, "short", &[("DAYFLY_BROKER", &broker)], Duration::from_secs(3))?;
    let response = function.request(&increment())?;
    ensure!(response.status == 503 && response.header("dayfly-time-left-ms").is_some(), "{response:?}");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn request_that_overtakes_the_invoke_event_fails_before_the_timeout() -> Result<()> {
    let (silent, code) = (TcpListener::bind("127.0.0.1:0")?, FunctionCode::layer_test_handler()?);
    let broker = format!("amqp://guest:guest@{}/", silent.local_addr()?);
    let function =
        SimulatedFunction::start_with_timeout(&code, "early", &[("DAYFLY_BROKER", &broker)], Duration::from_secs(3))?;
    let mut stream = TcpStream::connect(function.layer_url()?.trim_start_matches("http://"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {COUNTER} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
    function.invoke(json!({"sleep_ms": 2_900}))?;
    // On a busy machine, the function may have been frozen just before the response.
    function.begin(json!({"sleep_ms": 2_500}))?;
    let response = std::io::read_to_string(stream)?;
    // Without the function's timeout, the request would end with that of the broker connection.
    ensure!(response.starts_with("HTTP/1.1 503") && !response.contains("did not respond within"), "{response}");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn token_keys_apply_to_the_handler() -> Result<()> {
    let dayfly = |arguments: &[&str], keys: Option<&str>| -> Result<String> {
        let variables = keys.map(|keys| ("DAYFLY_TOKEN_KEYS", keys));
        let output = Command::new(program_file()?).args(arguments).envs(variables).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    };
    let (cluster, keys) = (fresh_cluster("layer"), dayfly(&["token", "key"], None)?);
    let token = dayfly(&["token", "make", "--may", "read,write"], Some(&keys))?;
    let code = FunctionCode::layer_test_handler()?;
    let function = SimulatedFunction::start_code(&code, &cluster, &[("DAYFLY_TOKEN_KEYS", &keys)])?;
    ensure!(function.request(&increment())?.status == 401);
    let headers = vec![("authorization".to_owned(), format!("Bearer {token}"))];
    ensure!(function.request(&TestRequest { headers, ..increment() })?.value()? == 1);
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_retry_under_the_same_request_id_is_served_like_the_first_attempt() -> Result<()> {
    let wake = TestRequest { path: "/v1/wake".into(), body: br#"{"seconds":1}"#.to_vec(), ..increment() };
    for code in [FunctionCode::layer_test_handler()?, FunctionCode::default()] {
        let cluster = fresh_cluster("retry");
        let function = SimulatedFunction::start_code(&code, &cluster, &[])?;
        let id = function.begin(url_event(&increment()))?;
        function.outcome(&id)?.response()?;
        for request in [&wake, &increment()] {
            let response = read_response(&function.retry(&id, url_event(request))?.response()?)?;
            ensure!(response.status == 200, "{response:?}");
            function.await_frozen()?;
            ensure!(consumed_queues(&cluster)?.is_empty(), "the replica was frozen while it was awake");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn invalid_settings_stop_the_extension() -> Result<()> {
    let (code, broker) = (FunctionCode::command(["sleep", "600"]).with_layer(layer_directory()?), broker_url()?);
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?.to_string();
    for wrong in [("DAYFLY_BROKER", ""), ("DAYFLY_LISTEN", "127.0.0.1:0"), ("DAYFLY_LISTEN", &address)] {
        let function = SimulatedFunction::spawn_code(&code, &[("DAYFLY_BROKER", &broker), wrong], TIMEOUT)?;
        await_that("the extension exits", || Ok(function.has_exited()))?;
        ensure!(function.shut_down_extensions()? == [Some(1)], "{wrong:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn open_stream_continues_in_later_invocations() -> Result<()> {
    let (node, function) = start(&[])?;
    let mut stream = TcpStream::connect(function.layer_url()?.trim_start_matches("http://"))?;
    ensure!(function.request(&increment())?.value()? == 1);
    write!(stream, "GET {COUNTER} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n")?;
    let (sender, lines) = mpsc::channel();
    thread::spawn(move || BufReader::new(stream).lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    for count in 2..=4 {
        function.await_frozen()?;
        await_state(&node, "dormant")?;
        ensure!(node.client()?.request(&increment())?.status == 200);
        await_that("the stream reports the write", || {
            function.invoke(json!({"sleep_ms": 200}))?.response()?;
            Ok(lines.try_iter().any(|line| line.contains(&format!("\"value\":{count}"))))
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn read_drains_the_inbox_although_a_stream_kept_the_replica_awake_in_a_freeze() -> Result<()> {
    let (node, function) = start(&[("DAYFLY_MAX_STALENESS_MS", "0")])?;
    function.drop_telemetry("platform.start");
    function.drop_telemetry("platform.runtimeDone");
    let mut stream = TcpStream::connect(function.layer_url()?.trim_start_matches("http://"))?;
    write!(stream, "GET {COUNTER} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n")?;
    ensure!(function.request(&increment())?.value()? == 1);
    await_count(&node, 1)?;
    let mut client = node.client()?;
    for round in 1..=4 {
        function.await_frozen()?;
        for _ in 0..100 {
            ensure!(client.request(&increment())?.status == 200);
        }
        ensure!(function.get(COUNTER)?.value()? == 1 + round * 100);
    }
    Ok(())
}
