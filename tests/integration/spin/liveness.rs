//! Tests that nothing waits forever on Spin, and that `/healthz` reports what Spin's own health
//! route cannot.

use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::node::fresh_cluster;
use serde_json::json;

use super::{add, add_once, start};

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn health_needs_no_token_broker_or_allowed_origin() -> Result<()> {
    SpinRuntime::on_each(|runtime| {
        let state = SpinStateDirectory::new()?;
        let (proxy, key) = (super::broker_proxy()?, format!("a:hs256:{}", "0123456789abcdef".repeat(4)));
        proxy.cut();
        let broker = super::proxy_variables(&proxy)?;
        let mut variables = vec![("token_keys", &*key)];
        variables.extend(broker.iter().map(|(name, value)| (*name, &**value)));
        let application = SpinApplication::start_with(runtime, &state, &variables, &[])?;
        let get = |path| application.client()?.send("GET", path, &[("origin".into(), "https://a.example".into())], b"");
        let health = get("/healthz")?;
        ensure!(health.status == 200 && health.body == b"ok\n", "{health:?}");
        ensure!(application.post("/healthz", &json!({}))?.status == 405);
        ensure!(get("/v1/status")?.status == 403);
        if runtime == SpinRuntime::Emulator {
            ensure!(application.stats()?["outbound"]["connections"] == 0, "a probe started a replica");
        }
        application.kill()
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn unresponsive_store_fails_requests_and_the_health_check() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let states = [SpinStateDirectory::new()?, SpinStateDirectory::new()?];
    let (running, starting) = (start(&cluster, &states[0], &[])?, start(&cluster, &states[1], &[])?);
    running.begin_linger(120)?;
    add(&running, "before")?.value()?;
    ensure!(running.get("/healthz")?.status == 200);
    let applications = [&running, &starting];
    applications.iter().try_for_each(|application| application.stall_store(true))?;
    thread::scope(|scope| {
        // The first application is stuck in a write, and the second while it starts.
        let writes = applications.map(|application| scope.spawn(move || add_once(application, "during")));
        for application in applications {
            ensure!(application.get("/healthz")?.status == 503);
            ensure!(application.get("/.well-known/spin/health")?.status == 200);
        }
        for write in writes {
            let response = write.join().expect("writing does not panic")?;
            let text = String::from_utf8_lossy(&response.body);
            ensure!(response.status == 503 && text.contains("did not respond"), "{} {text}", response.status);
        }
        Ok(())
    })?;
    for application in applications {
        application.stall_store(false)?;
        await_that("a write succeeds", || Ok(add(application, "after")?.status == 200))?;
        await_that("the application is healthy", || Ok(application.get("/healthz")?.status == 200))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn connection_that_drops_during_the_start_is_replaced() -> Result<()> {
    const ATTEMPTS: usize = 10;
    for _ in 0..ATTEMPTS {
        let state = SpinStateDirectory::new()?;
        let Some(application) = start_with_dropped_connection(&state)? else { continue };
        await_that("a write is confirmed", || Ok(add(&application, "x")?.status == 200))?;
        ensure!(application.stats()?["outbound"]["connections"].as_u64() > Some(1), "the connection was not replaced");
        return application.kill();
    }
    bail!("in {ATTEMPTS} attempts, the start timed out before its connection could be cut")
}

/// Starts an application, and cuts its broker connection while its replica is starting. Returns
/// `None` if the replica gave up on its store first, which can happen on a busy machine.
fn start_with_dropped_connection(state: &SpinStateDirectory) -> Result<Option<SpinApplication>> {
    let (cluster, proxy) = (fresh_cluster("spin"), super::broker_proxy()?);
    let broker = super::proxy_variables(&proxy)?;
    let mut variables = vec![("cluster", &*cluster)];
    variables.extend(broker.iter().map(|(name, value)| (*name, &**value)));
    let application = SpinApplication::start_with(SpinRuntime::Emulator, state, &variables, &[])?;
    // The replica connects before it loads the store, so this holds it between the two steps.
    application.stall_store(true)?;
    let response = thread::scope(|scope| {
        let read = scope.spawn(|| application.get("/v1/status"));
        await_that("the replica has its inbox", || Ok(read.is_finished() || !super::inboxes(&cluster)?.is_empty()))?;
        proxy.cut();
        proxy.restore();
        let was_starting = !read.is_finished();
        application.stall_store(false)?;
        let response = read.join().expect("reading does not panic")?;
        ensure!(was_starting || response.status == 503, "the start did not wait for the store: {response:?}");
        Ok(response)
    })?;
    if response.status == 503 && String::from_utf8_lossy(&response.body).contains("did not respond") {
        application.kill()?;
        return Ok(None);
    }
    // Spin responds with 500 if the instance traps.
    ensure!(response.status == 200, "{response:?}");
    Ok(Some(application))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn first_write_is_confirmed_although_the_connection_died_during_the_load() -> Result<()> {
    let (cluster, state, proxy) = (fresh_cluster("spin"), SpinStateDirectory::new()?, super::broker_proxy()?);
    let broker = super::proxy_variables(&proxy)?;
    let mut variables = vec![("cluster", &*cluster)];
    variables.extend(broker.iter().map(|(name, value)| (*name, &**value)));
    let application = SpinApplication::start_with(SpinRuntime::Emulator, &state, &variables, &[])?;
    application.stall_store(true)?;
    thread::scope(|scope| {
        let write = scope.spawn(|| add(&application, "x"));
        await_that("the instance has connected", || Ok(application.stats()?["outbound"]["connections"] != 0))?;
        thread::sleep(Duration::from_secs(1));
        proxy.silence();
        application.stall_store(false)?;
        write.join().expect("writing does not panic")?.value().map(drop)
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn abandoned_long_poll_releases_its_instance() -> Result<()> {
    const POLL: &str = "/v1/data/gcounter/votes?until=100";
    let state = SpinStateDirectory::new()?;
    let application = start(&fresh_cluster("spin"), &state, &[("max_wait_seconds", "2")])?;
    let address = application.url().trim_start_matches("http://");
    let mut client = TcpStream::connect(address)?;
    write!(client, "GET {POLL} HTTP/1.1\r\nhost: {address}\r\nprefer: wait=600\r\n\r\n")?;
    await_that("the replica has connected", || Ok(application.stats()?["outbound"]["connections"] != 0))?;
    drop(client);
    await_that("the instance is dropped", || Ok(application.stats()?["instances"] == 0))?;
    // A client that stays gets the response to a poll that timed out.
    let response = application.client()?.send("GET", POLL, &[("prefer".into(), "wait=600".into())], b"")?;
    ensure!(response.status == 503 && response.code()? == "not_yet", "{response:?}");
    application.kill()
}
