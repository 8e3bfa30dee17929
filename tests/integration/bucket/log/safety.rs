//! Kills replicas, and runs them on stores that fail or cannot be trusted.

use std::iter::repeat_n;
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::bucket_only::{BucketCluster, BucketHost};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::function::{FunctionCode, SimulatedFunction};
use dayfly_tests::process::DayflyProcess;
use dayfly_tests::s3_proxy::S3Fault;
use serde_json::json;

use super::{read, read_fresh};
use crate::bucket::garage::Garage;
use crate::bucket::{VISITS, expect, expect_startup_failure, increment, increment_times};

fn expect_doctor(program: &mut Command, is_healthy: bool, text: &str) -> Result<()> {
    let output = program.arg("doctor").output()?;
    let has_text = String::from_utf8_lossy(&output.stdout).contains(text);
    ensure!(output.status.success() == is_healthy && has_text, "{output:?}");
    Ok(())
}

/// Writes new keys until the host is gone, and returns the paths of those that it acknowledged.
fn write_until_killed(url: &str, prefix: &str) -> Vec<String> {
    let body = json!({"set": "x".repeat(6_000)}).to_string();
    let write = |path: String| Some((RawHttpClient::new(url).ok()?.post(&path, body.as_bytes()).ok()?.status, path));
    let written = (0..).map_while(|number| write(format!("/v1/data/lwwregister/{prefix}-{number}")));
    written.filter(|(status, _)| *status == 200).map(|(_, path)| path).collect()
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn killing_all_replicas_during_compaction_loses_no_acknowledged_write() -> Result<()> {
    let (cluster, mut acknowledged) = (&BucketCluster::new()?, Vec::new());
    for (round, step) in ["PUT segment", "PUT snapshot", "DELETE"].into_iter().enumerate() {
        let hosts = BucketHost::all().into_iter().map(|host| cluster.start(host, &[])).collect::<Result<Vec<_>>>()?;
        hosts.iter().try_for_each(|host| increment_times(&host.url, 1))?;
        cluster.proxy.take_requests();
        let write = |(number, url): (usize, String)| {
            thread::spawn(move || write_until_killed(&url, &format!("{round}-{number}")))
        };
        let writers: Vec<_> = hosts.iter().map(|host| host.url.clone()).enumerate().map(write).collect();
        await_that(step, || Ok(cluster.proxy.take_requests().iter().any(|it| it.starts_with(step))))?;
        thread::scope(|scope| hosts.into_iter().for_each(|host| drop(scope.spawn(|| drop(host)))));
        acknowledged.extend(writers.into_iter().flat_map(|writer| writer.join().expect("a writer panicked")));
    }
    let node = cluster.start(BucketHost::Node, &[])?;
    println!("{} acknowledged writes", acknowledged.len());
    ensure!(acknowledged.len() >= 20, "{acknowledged:?}");
    acknowledged.iter().try_for_each(|path| expect(&read(&node.url, path)?, 200, "xxx").context(path.clone()))?;
    expect(&read(&node.url, VISITS)?, 200, &format!("\"value\":{}", 3 * BucketHost::all().len()))
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn faults_are_retried_and_an_outage_refuses_writes_and_exports() -> Result<()> {
    BucketHost::on_each(|host, cluster| {
        let deployment = cluster.start(host, &[])?;
        let url = &deployment.url;
        increment_times(url, 3)?;
        cluster.proxy.inject("GET", [S3Fault::Truncated]);
        cluster.proxy.inject("PUT", [S3Fault::LostResponse, S3Fault::Status(409, "ConditionalRequestConflict")]);
        increment_times(url, 2)?;
        ensure!(cluster.proxy.clear() == 0);

        cluster.proxy.inject("", repeat_n(S3Fault::Status(500, "InternalError"), 10_000));
        expect(&increment(url)?, 503, "")?;
        expect(&read(url, "/v1/export")?, 503, "no_replica")?;
        cluster.proxy.clear();
        await_that("the host recovers", || Ok(read_fresh(url, VISITS)?.status == 200))?;
        expect(&read_fresh(&cluster.start(BucketHost::Node, &[])?.url, VISITS)?, 200, "\"value\":5")
    })
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn no_host_writes_after_the_head_is_deleted() -> Result<()> {
    BucketHost::on_each(|host, cluster| {
        let deployment = cluster.start(host, &[])?;
        increment_times(&deployment.url, 1)?;
        cluster.store.request("DELETE", &cluster.object("head"), &[])?;
        for _ in 0..2 {
            // A server exits, and may not respond.
            let Ok(response) = increment(&deployment.url) else { continue };
            let has_exited = matches!(host, BucketHost::Node | BucketHost::Up | BucketHost::Embedded);
            expect(&response, 503, if has_exited { "" } else { "has been deleted" })?;
        }
        expect_doctor(&mut cluster.program()?, false, "has been deleted")
    })
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn replaced_head_stops_running_and_new_replicas() -> Result<()> {
    let other = BucketCluster::new()?;
    increment_times(&other.start(BucketHost::Node, &[])?.url, 1)?;
    for command in ["node", "up"] {
        let (cluster, arguments) = (BucketCluster::new()?, [command, "--json", "--listen", "127.0.0.1:0"]);
        let mut server = DayflyProcess::listening_in_process_group(cluster.program()?, &arguments)?;
        increment_times(server.url(), 1)?;
        expect_doctor(&mut cluster.program()?, true, "enforces conditional writes")?;
        let source = format!("x-amz-copy-source: /state{}", other.object("head"));
        cluster.store.request("PUT", &cluster.object("head"), &["-H", &source])?;
        ensure!(increment(server.url()).ok().is_none_or(|it| it.status >= 500));
        ensure!(server.wait()?.code() == Some(1));
        expect_startup_failure(&mut cluster.program()?, 1, "has been replaced")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn function_loads_a_slow_bucket_over_several_invocations() -> Result<()> {
    let cluster = BucketCluster::new()?;
    increment_times(&cluster.start(BucketHost::Node, &[])?.url, 1)?;
    cluster.proxy.set_latency(Duration::from_millis(900));
    let (code, timeout) = (FunctionCode::default(), Duration::from_secs(2));
    let function = SimulatedFunction::start_with_timeout(&code, &cluster.name, &cluster.variables(), timeout)?;
    expect(&function.get(VISITS)?, 503, "")?;
    await_that("the function has loaded the database", || Ok(function.get(VISITS)?.status == 200))
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn staleness_bound_refuses_reads_and_streams_in_an_outage() -> Result<()> {
    for host in [BucketHost::Node, BucketHost::Embedded] {
        let cluster = BucketCluster::new()?;
        let server = cluster.start(host, &[("DAYFLY_MAX_STALENESS_MS", "0")])?;
        increment_times(&server.url, 1)?;
        cluster.proxy.inject("", repeat_n(S3Fault::Reset, 10_000));
        expect(&read(&server.url, VISITS)?, 503, "no_replica")?;
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--max-time", "3", "-H", "accept: text/event-stream"]);
        let events = String::from_utf8(curl.arg(format!("{}{VISITS}", server.url)).output()?.stdout)?;
        ensure!(!events.is_empty() && !events.contains("value"), "{events}");
    }
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn garage_is_refused() -> Result<()> {
    const REASON: &str = "ignores conditional writes";
    let (cluster, garage) = (BucketCluster::new()?, Garage::start()?);
    expect_startup_failure(cluster.program()?.envs(garage.variables()), 1, REASON)?;
    expect_doctor(cluster.program()?.envs(garage.variables()), false, REASON)
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn overload_error_advises_a_broker() -> Result<()> {
    let overload = |host| {
        let cluster = BucketCluster::new()?;
        let deployment = cluster.start(host, &[])?;
        increment_times(&deployment.url, 1)?;
        cluster.proxy.inject("PUT head", repeat_n(S3Fault::Status(409, "ConditionalRequestConflict"), 10_000));
        expect(&increment(&deployment.url)?, 503, "use a RabbitMQ broker").with_context(|| format!("on {host:?}"))?;
        expect(&read(&deployment.url, VISITS)?, 200, "")?;
        cluster.proxy.clear();
        await_that("a write succeeds", || Ok(increment(&deployment.url)?.status == 200))
    };
    thread::scope(|scope| {
        let runs: Vec<_> = BucketHost::all().into_iter().map(|host| scope.spawn(move || overload(host))).collect();
        runs.into_iter().try_for_each(|run| run.join().expect("a client thread panicked"))
    })
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn overload_error_advises_a_broker_at_a_functions_deadline() -> Result<()> {
    let (cluster, timeout) = (BucketCluster::new()?, Duration::from_secs(6));
    let function =
        SimulatedFunction::start_with_timeout(&FunctionCode::default(), &cluster.name, &cluster.variables(), timeout)?;
    let write = || function.post(VISITS, &json!({"increment": 1}));
    await_that("a write succeeds", || Ok(write()?.status == 200))?;
    function.await_frozen()?;
    cluster.proxy.inject("PUT head", repeat_n(S3Fault::Status(409, "ConditionalRequestConflict"), 10_000));
    expect(&write()?, 503, "use a RabbitMQ broker")
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn races_that_end_in_a_reset_are_no_outage() -> Result<()> {
    let cluster = BucketCluster::new()?;
    let rival =
        cluster.start(BucketHost::Node, &[("AWS_ENDPOINT_URL_S3", &format!("http://{}", cluster.store.address))])?;
    let node = cluster.start(BucketHost::Node, &[])?;
    increment_times(&node.url, 1)?;
    cluster.proxy.set_latency(Duration::from_millis(200));
    cluster.proxy.inject("PUT head", repeat_n(S3Fault::Reset, 10_000));
    thread::scope(|scope| {
        let losing = scope.spawn(|| increment(&node.url));
        await_that("the write ends", || increment_times(&rival.url, 1).map(|()| losing.is_finished()))?;
        expect(&losing.join().expect("a client thread panicked")?, 503, "use a RabbitMQ broker")
    })
}
