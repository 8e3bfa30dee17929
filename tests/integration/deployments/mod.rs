//! Runs the `dayfly conformance` command against every kind of deployment, and checks that correct
//! deployments pass and faulty ones fail.

mod backup;
mod deficient;

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Command, Output};
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result, ensure};
use axum::Router;
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{self, SpinApplication, SpinStateDirectory};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::gateway::{self, Gateway};
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};
use dayfly_tests::process::program_file;
use dayfly_tests::program::UpProcess;
use serde_json::{Value, json};

/// A loopback address on which the OS picks a free port.
const LOOPBACK_ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Lower bound on the number of scenarios that can run through the HTTP API alone.
const MIN_SCENARIOS: u64 = 88;
/// The number of scenarios that test the host instead of the replica.
const HOST_SCENARIOS: u64 = 9;

fn conformance(url: &str, arguments: &[&str]) -> Result<Output> {
    Ok(Command::new(program_file()?).args(["conformance", "--url", url]).args(arguments).output()?)
}

/// Runs `dayfly conformance`, checks that it exits with `code`, and returns its JSON report.
fn report(url: &str, arguments: &[&str], code: i32) -> Result<Value> {
    let output = conformance(url, &[&["--json"][..], arguments].concat())?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.code() == Some(code),
        "{}: {text} {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_str(&text).with_context(|| text.into_owned())
}

/// Checks that all scenarios pass on the deployment at `url`.
fn expect_pass(url: &str, arguments: &[&str]) -> Result<()> {
    expect_min_passed(MIN_SCENARIOS, url, arguments)
}

/// Checks that at least `least` scenarios pass, that none fails, and that an existing key is the
/// only one left afterwards.
fn expect_min_passed(least: u64, url: &str, arguments: &[&str]) -> Result<()> {
    let mut client = RawHttpClient::new(url)?;
    let body = json!({"add": ["kept"]}).to_string();
    ensure!(
        client.send("POST", "/v1/data/gset/theirs", &[], body.as_bytes())?.status == 200,
        "cannot write the initial key"
    );
    let report = report(url, arguments, 0)?;
    let count = |name: &str| report[name].as_u64().with_context(|| format!("no {name} in {report}"));
    ensure!(count("passed")? >= least && count("failed")? == 0 && count("no_answer")? == 0, "{report}");
    ensure!(report["left"].is_null() && report["interrupted"] == false, "{report}");
    backup::round_trip(url)?;
    let left = json!([{"key": "theirs", "type": "gset"}]);
    // Poll, because the replica that responds may not have received the last deletions yet.
    await_that("only the initial key is left", || Ok(client.get("/v1/keys?limit=1000")?.json()?["keys"] == left))
}

#[test]
fn a_local_cluster_passes() -> Result<()> {
    let program = UpProcess::up(&["--replicas", "3"])?;
    expect_pass(program.url(), &[])?;
    program.shut_down().map(|_| ())
}

#[test]
fn concurrent_and_repeated_runs_pass_on_one_deployment() -> Result<()> {
    let program = UpProcess::up(&["--replicas", "3"])?;
    let url = program.url();
    thread::scope(|scope| {
        let runs = [(); 2].map(|()| scope.spawn(|| report(url, &[], 0)));
        runs.into_iter().try_for_each(|run| run.join().expect("a run does not panic").map(drop))
    })?;
    expect_pass(url, &[])?;
    program.shut_down().map(|_| ())
}

#[test]
fn ephemeral_cluster_passes() -> Result<()> {
    let program = UpProcess::up(&["--replicas", "4", "--ephemeral", "--mean-life", "0"])?;
    let report = report(program.url(), &["--wake", program.url(), "--filter", "orset"], 0)?;
    ensure!(report["passed"].as_u64() > Some(0), "{report}");
    program.shut_down().map(|_| ())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn nodes_over_rabbitmq_pass() -> Result<()> {
    let cluster = fresh_cluster("deployment");
    let nodes = ["one", "two"].map(|name| NodeProcess::start(&cluster, name, &[]));
    let nodes: Vec<NodeProcess> = nodes.into_iter().collect::<Result<_>>()?;
    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    expect_pass(nodes[0].url(), &[])?;
    nodes.into_iter().try_for_each(NodeProcess::leave)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn functions_pass() -> Result<()> {
    // A function keeps running (lingers) after each response, and a request during that time starts
    // another Lambda environment. With a short linger, four environments are enough.
    let variables = vec![("DAYFLY_LINGER".to_owned(), "0.2".to_owned())];
    let settings = LambdaPlatformSettings {
        concurrency: 4,
        variables,
        ..LambdaPlatformSettings::for_cluster(&fresh_cluster("deployment"))
    };
    let platform = LambdaPlatform::start(settings);
    let front = LambdaPlatformServer::listen(&platform, LOOPBACK_ANY_PORT)?;
    // Run only some scenarios, because each write keeps a Lambda environment busy for a while after
    // the response.
    expect_min_passed(5, &front.url(), &["--wake", &front.url(), "--filter", "set"])?;
    let report = report(&front.url(), &["--filter", "host_"], 0)?;
    ensure!(report["passed"] == HOST_SCENARIOS, "{report}");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_application_passes() -> Result<()> {
    let state = SpinStateDirectory::new()?;
    let application =
        SpinApplication::start(application::SpinRuntime::Emulator, &fresh_cluster("deployment"), &state, &[])?;
    expect_pass(application.url(), &["--wake", application.url()])?;
    application.kill()
}

/// A proxy handler that makes a correct deployment misbehave.
type FaultyHandler = fn(&mut RawHttpClient, TestRequest) -> Result<TestResponse>;

/// Applies each increment twice.
fn double_increments(client: &mut RawHttpClient, request: TestRequest) -> Result<TestResponse> {
    if request.method == "POST" && request.path.starts_with("/v1/data/gcounter/") {
        client.request(&request)?;
    }
    client.request(&request)
}

/// Acknowledges deletions without applying them.
fn ignore_deletions(client: &mut RawHttpClient, request: TestRequest) -> Result<TestResponse> {
    let in_a_batch = request.path == "/v1/batch" && String::from_utf8_lossy(&request.body).contains("\"delete\":true");
    if request.method != "DELETE" && !in_a_batch {
        return client.request(&request);
    }
    let written = client.send("POST", "/v1/data/gcounter/none", &[], br#"{"increment":0}"#)?;
    let mut response = TestResponse { status: 204, headers: written.headers, body: Vec::new() };
    response.headers.retain(|(name, _)| name.starts_with("dayfly-"));
    if in_a_batch {
        response.status = 200;
        response.body = br#"{"applied":1}"#.to_vec();
    }
    Ok(response)
}

/// Strips the `dayfly-replica` header from responses.
fn strip_replica_header(client: &mut RawHttpClient, request: TestRequest) -> Result<TestResponse> {
    let mut response = client.request(&request)?;
    response.headers.retain(|(name, _)| name != "dayfly-replica");
    Ok(response)
}

fn faulty_proxy(url: &str, handler: FaultyHandler) -> Result<Gateway> {
    let url = url.to_owned();
    serve(move |request| handler(&mut RawHttpClient::new(&url)?, request))
}

/// Serves HTTP on loopback with a blocking handler.
fn serve(handler: impl Fn(TestRequest) -> Result<TestResponse> + Send + Sync + 'static) -> Result<Gateway> {
    let handler = Arc::new(handler);
    let handle = move |request: axum::extract::Request| {
        let handler = Arc::clone(&handler);
        async move {
            let request = gateway::read(request).await;
            let result = tokio::task::spawn_blocking(move || handler(request.context("a request that is too large")?));
            match result.await {
                Ok(Ok(response)) => gateway::write(response),
                other => gateway::respond(502, &[], format!("{other:?}")),
            }
        }
    };
    Gateway::listen(Router::new().fallback(handle), LOOPBACK_ANY_PORT)
}

#[test]
fn faulty_deployments_fail() -> Result<()> {
    let program = UpProcess::up(&["--replicas", "1"])?;
    for (handler, filter, failed) in [
        (double_increments as FaultyHandler, "gcounter", "gcounter_counts"),
        (ignore_deletions, "delete_drops_a_key", "delete_drops_a_key"),
        (strip_replica_header, "orset", "orset_adds_and_removes"),
    ] {
        let gateway = faulty_proxy(program.url(), handler)?;
        let report = report(&gateway.url(), &["--filter", filter, "--timeout", "5"], 1)?;
        let cases = report["scenarios"].as_array().context("scenarios")?;
        let case =
            cases.iter().find(|case| case["name"] == failed).with_context(|| format!("no {failed}: {report}"))?;
        ensure!(case["outcome"] == "failed" && case["reason"].is_string(), "{case}");
        ensure!(report["left"].is_null() == (filter != failed), "{report}");
    }
    program.shut_down().map(|_| ())
}

#[test]
fn the_report_is_written_as_junit_xml_too() -> Result<()> {
    let program = UpProcess::up(&["--replicas", "1"])?;
    let file = ScratchPath::new("junit.xml");
    let path = file.to_str().context("a path that is UTF-8")?;
    let output = conformance(program.url(), &["--filter", "batch", "--junit", path])?;
    let document = fs::read_to_string(&file)?;
    fs::remove_file(&file)?;
    let table = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success() && table.contains("passed") && table.contains("batch_applies_in_order"), "{table}");
    ensure!(
        document.contains(r#"<testcase name="batch_applies_in_order""#) && document.contains("<skipped"),
        "{document}"
    );
    program.shut_down().map(|_| ())
}

#[test]
fn connection_and_usage_errors_have_distinct_exit_codes() -> Result<()> {
    for (url, arguments, code, message) in [
        ("http://127.0.0.1:1", &[][..], 3, "cannot connect to"),
        ("http://127.0.0.1:1", &["--wake", "http://127.0.0.1:1"], 3, "no response from http://127.0.0.1:1"),
        ("http://127.0.0.1:1", &["--filter", "no such scenario"], 2, "no scenario name matches"),
        ("127.0.0.1", &[], 2, "expected"),
    ] {
        let output = conformance(url, arguments)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(code) && stderr.contains(message),
            "{url} {arguments:?}: {} {stderr}",
            output.status
        );
    }
    Ok(())
}
