//! Counts the requests that reach the store.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::bucket_only::{BucketCluster, BucketHost};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::function::{FunctionCode, SimulatedFunction};
use serde_json::json;

use super::{read, read_fresh};
use crate::bucket::{VISITS, expect, increment_times};

/// Longer than the default staleness bound.
const STALE: Duration = Duration::from_millis(1_100);
const NEVER_STALE: (&str, &str) = ("DAYFLY_MAX_STALENESS_MS", "600000");

/// The bucket received other requests than the test expected.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct WrongRequestCount(String);

fn expect_requests(cluster: &BucketCluster, expected: &[&str]) -> Result<()> {
    let requests = cluster.proxy.take_requests();
    ensure!(requests == expected, WrongRequestCount(format!("{requests:?}, not {expected:?}")));
    Ok(())
}

/// A request that times out on a busy machine is sent again, so a wrong count is repeated once.
fn count_twice_at_most(count: fn() -> Result<()>) -> Result<()> {
    match count() {
        Err(error) if error.is::<WrongRequestCount>() => {
            eprintln!("counting again: {error:#}");
            count()
        }
        outcome => outcome,
    }
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn idle_hosts_make_no_request() -> Result<()> {
    let cluster = &BucketCluster::new()?;
    let hosts = BucketHost::all().into_iter().map(|host| cluster.start(host, &[])).collect::<Result<Vec<_>>>()?;
    for host in &hosts {
        // The value expires while the cluster is idle.
        expect(&RawHttpClient::new(&host.url)?.post("/v1/data/orset/s", br#"{"add":["a"],"expires_in":5}"#)?, 200, "")?;
    }
    cluster.proxy.take_requests();
    thread::sleep(Duration::from_secs(12));
    expect_requests(cluster, &[])
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn reads_and_writes_of_a_server() -> Result<()> {
    count_twice_at_most(count_at_servers)
}

fn count_at_servers() -> Result<()> {
    for host in [BucketHost::Node, BucketHost::Embedded] {
        let cluster = &BucketCluster::new()?;
        let (default, tolerant) = (cluster.start(host, &[])?, cluster.start(host, &[NEVER_STALE])?);
        [&default, &tolerant].into_iter().try_for_each(|it| increment_times(&it.url, 1))?;
        cluster.proxy.take_requests();
        increment_times(&tolerant.url, 1)?;
        expect_requests(cluster, &["GET head", "PUT head"])?;
        thread::sleep(STALE);
        expect(&read(&tolerant.url, VISITS)?, 200, "\"value\":3")?;
        expect_requests(cluster, &[])?;
        expect(&read(&default.url, VISITS)?, 200, "\"value\":3")?;
        expect_requests(cluster, &["GET head"])?;
        expect(&read_fresh(&tolerant.url, VISITS)?, 200, "\"value\":3")?;
        expect_requests(cluster, &["GET head"])?;
    }
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn reads_and_writes_of_a_function_that_freezes() -> Result<()> {
    count_twice_at_most(count_at_functions)
}

fn count_at_functions() -> Result<()> {
    for code in [FunctionCode::default(), FunctionCode::layer_test_handler()?] {
        let cluster = &BucketCluster::new()?;
        increment_times(&cluster.start(BucketHost::Node, &[])?.url, 1)?;
        for (settings, of_later_read) in [(&[][..], &["GET head"][..]), (&[NEVER_STALE], &[])] {
            let function =
                SimulatedFunction::start_code(&code, &cluster.name, &[&cluster.variables(), settings].concat())?;
            let frozen_after = |response| expect(&response, 200, "").and_then(|()| function.await_frozen());
            frozen_after(function.get(VISITS)?)?;
            cluster.proxy.take_requests();
            for of_write in [&["GET head", "PUT check", "PUT head"][..], &["GET head", "PUT head"]] {
                frozen_after(function.post(VISITS, &json!({"increment": 1}))?)?;
                expect_requests(cluster, of_write)?;
            }
            thread::sleep(STALE);
            frozen_after(function.get(VISITS)?)?;
            expect_requests(cluster, of_later_read)?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn concurrent_writes_share_a_put() -> Result<()> {
    let cluster = &BucketCluster::new()?;
    let node = cluster.start(BucketHost::Node, &[])?;
    increment_times(&node.url, 1)?;
    cluster.proxy.set_latency(Duration::from_millis(300));
    cluster.proxy.take_requests();
    thread::scope(|scope| {
        let clients = [(); 40].map(|()| scope.spawn(|| increment_times(&node.url, 1)));
        clients.into_iter().try_for_each(|client| client.join().expect("a client thread panicked"))
    })?;
    let requests = cluster.proxy.take_requests();
    ensure!(requests.len() <= 10, "{requests:?}");
    expect(&read(&node.url, VISITS)?, 200, "\"value\":41")
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn watch_reads_the_head_only_while_it_is_open() -> Result<()> {
    let cluster = &BucketCluster::new()?;
    let writer = cluster.start(BucketHost::Node, &[])?;
    increment_times(&writer.url, 1)?;
    let mut hosts = Vec::new();
    for (host, until) in BucketHost::all().into_iter().zip(2..) {
        let watcher = cluster.start(host, &[])?;
        expect(&read(&watcher.url, VISITS)?, 200, "")?;
        cluster.proxy.take_requests();
        thread::scope(|scope| {
            let (target, wait) = (format!("{VISITS}?until={until}"), [("prefer".to_owned(), b"wait=20".to_vec())]);
            let url = &watcher.url;
            let watching = scope.spawn(move || RawHttpClient::new(url)?.send("GET", &target, &wait, b""));
            for _ in 0..2 {
                await_that("the watch reads the head", || Ok(!cluster.proxy.take_requests().is_empty()))?;
            }
            increment_times(&writer.url, 1)?;
            expect(&watching.join().expect("the watching thread panicked")?, 200, "")
        })?;
        hosts.push(watcher);
    }
    thread::sleep(STALE);
    cluster.proxy.take_requests();
    thread::sleep(3 * STALE);
    expect_requests(cluster, &[])
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn woken_replica_reads_the_head() -> Result<()> {
    BucketHost::on_each(|host, cluster| {
        let deployment = cluster.start(host, &[("DAYFLY_MAX_STALENESS_MS", "250")])?;
        increment_times(&deployment.url, 1)?;
        let mut keeper = RawHttpClient::new(&deployment.url)?;
        // Spin responds with a stream that lasts for the whole period.
        let accept = [("accept".to_owned(), b"application/x-ndjson".to_vec())];
        thread::spawn(move || keeper.send("POST", "/v1/wake", &accept, br#"{"seconds":30}"#));
        (0..8).try_for_each(|_| await_that("the replica polls", || Ok(!cluster.proxy.take_requests().is_empty())))
    })
}
