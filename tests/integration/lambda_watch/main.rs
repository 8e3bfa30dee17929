//! Tests the packaged function against a real RabbitMQ under `cargo lambda watch`, an independent
//! emulator of Lambda's APIs. Unlike the simulator that the `lambda` tests use, it never freezes
//! processes.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dayfly_conformance::http::TestRequest;
use dayfly_test_support::poll::{TIMEOUT, await_that};
use dayfly_tests::cargo_lambda::{CargoLambdaEmulator, function, json_of};
use dayfly_tests::function::{FunctionCode, read_response, url_event};
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use serde_json::json;

const POLL: Duration = Duration::from_millis(20);

fn run(test: impl FnOnce() -> Result<()>) {
    if let Err(error) = test() {
        panic!("{error:#}");
    }
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn write_via_url_is_readable_at_another_environment() {
    run(|| {
        let emulator = CargoLambdaEmulator::start(&fresh_cluster("watch"))?;
        // Keep this environment alive: once one is killed, the emulator stops delivering events to
        // the others.
        let _first = emulator.environment(&function(1), &[])?;
        let woken = emulator.wake(&function(1))?;
        let written = emulator.request_url(&function(1), "POST", "/v1/data/gcounter/visits", r#"{"increment":3}"#)?;
        ensure!(json_of(&written)?["value"] == json!(3), "{written:?}");

        let _second = emulator.environment(&function(2), &[])?;
        let other = emulator.wake(&function(2))?;
        ensure!(other["replica"] != woken["replica"] && other["replica"].is_string(), "{woken} {other}");
        let read =
            TestRequest { method: "GET".into(), path: "/v1/data/gcounter/visits".into(), ..TestRequest::default() };
        let read = read_response(&json_of(&emulator.invoke(&function(2), &url_event(&read))?)?)?;
        ensure!(json_of(&read)?["value"] == json!(3), "{read:?}");
        let responder = read.headers.iter().find(|(name, _)| name == "dayfly-replica").map(|(_, value)| json!(value));
        ensure!(
            responder.as_ref() == Some(&other["replica"]),
            "{responder:?} responded instead of {}",
            other["replica"]
        );
        Ok(())
    });
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_packaged_function_and_a_native_replica_are_one_cluster() {
    run(|| {
        let emulator = CargoLambdaEmulator::start(&fresh_cluster("watch"))?;
        let node = NodeProcess::start(&emulator.cluster, "native", &[])?;
        node.await_ready()?;
        let _function = emulator.environment(&function(1), &[])?;
        emulator.wake(&function(1))?;
        let written = emulator.request_url(&function(1), "POST", "/v1/data/orset/tags", r#"{"add":["lambda"]}"#)?;
        json_of(&written)?;
        let until = Instant::now() + TIMEOUT;
        loop {
            let read = node.client()?.get("/v1/data/orset/tags")?;
            if read.status == 200 && json_of(&read)?["value"] == json!(["lambda"]) {
                break;
            }
            ensure!(Instant::now() < until, "the native replica lacks the write: {read:?}");
            thread::sleep(POLL);
        }
        let root = emulator.wake(&function(1))?["root"].clone();
        ensure!(root == json!(node.status()?.root), "{root} {}", node.status()?.root);
        Ok(())
    });
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn unknown_event_error_lists_accepted_events() {
    run(|| {
        let emulator = CargoLambdaEmulator::start(&fresh_cluster("watch"))?;
        let _function = emulator.environment(&function(1), &[])?;
        let response = emulator.invoke(&function(1), &json!({"weak": {"seconds": 30}}))?;
        let error = String::from_utf8_lossy(&response.body).into_owned();
        ensure!(error.contains(r#"{\"wake\":{\"seconds\":30}}"#), "{response:?}");
        Ok(())
    });
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn python_handler_writes_through_the_layer() -> Result<()> {
    const PATH: &str = "/v1/data/gcounter/visits";
    let emulator = CargoLambdaEmulator::start(&fresh_cluster("watch"))?;
    let node = NodeProcess::start(&emulator.cluster, "node", &[])?;
    node.await_ready()?;
    let mut code = FunctionCode::layer_test_handler()?;
    // Use tests/lambda/runtime.py instead of AWS's runtime client.
    code.runtime = vec![code.program()?.into(), "-Bm".into(), "runtime".into()];
    let _processes = emulator.layer_environment(&function(1), &code)?;
    let body = br#"{"increment":1}"#.to_vec();
    let event = url_event(&TestRequest { method: "POST".into(), path: PATH.into(), body, ..TestRequest::default() });
    for count in 1..=3 {
        ensure!(read_response(&json_of(&emulator.invoke(&function(1), &event)?)?)?.value()? == count);
    }
    await_that("the node has the writes", || Ok(node.client()?.get(PATH)?.value().is_ok_and(|value| value == 3)))
}
