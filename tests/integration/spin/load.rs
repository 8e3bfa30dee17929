//! Runs many writers and watchers against a Spin application whose broker connections keep
//! dropping. After each drop, instances list the key-value store while they write to it.
//!
//! `DAYFLY_SPIN_LOAD_SECONDS` selects the full load, and sets the length of its run.

use std::collections::BTreeSet;
use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestRequest;
use dayfly_conformance::stream::StreamingClient;
use dayfly_test_support::poll::{TIMEOUT, await_that};
use dayfly_tests::application::{SpinApplication, SpinRuntime};
use dayfly_tests::client::RawHttpClient;
use serde_json::{Value, json};

use super::durability::SpinDeployment;
use super::{broker_proxy, proxy_variables};

/// The writers and seconds of the default run, which leaves the broker usable for other tests.
const SHORT_RUN: (usize, u64) = (4, 12);
const FULL_LOAD_WRITERS: usize = 32;
const TOTAL: &str = "/v1/data/gcounter/total";
/// The longest interval between dropped connections. A short run has five drops.
const DROP_EVERY: Duration = Duration::from_secs(20);

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn no_request_hangs_and_no_write_is_lost_while_connections_drop() -> Result<()> {
    let seconds = env::var("DAYFLY_SPIN_LOAD_SECONDS").ok().map(|text| text.parse()).transpose()?;
    SpinRuntime::on_each(|runtime| {
        // The full load is for the real Spin, if there is one.
        let is_last = runtime == SpinRuntime::Real || SpinRuntime::Real.unavailable_reason().is_some();
        let (writers, seconds) = seconds.filter(|_| is_last).map_or(SHORT_RUN, |seconds| (FULL_LOAD_WRITERS, seconds));
        run(runtime, writers, Duration::from_secs(seconds))
    })
}

/// The last chunk of a body without a length can wait 40 ms for a TCP acknowledgement.
#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn responses_state_their_length() -> Result<()> {
    SpinRuntime::on_each(|runtime| {
        let deployment = SpinDeployment::new(runtime)?;
        let application = SpinApplication::start(runtime, &deployment.cluster, &deployment.state, &[])?;
        let mut client = application.client()?;
        for response in [client.post(TOTAL, br#"{"increment":1}"#)?, client.get(TOTAL)?, client.get("/unknown")?] {
            ensure!(response.header("content-length") == Some(&response.body.len().to_string()), "{response:?}");
        }
        let head = client.send("HEAD", TOTAL, &[], b"")?;
        ensure!(head.status == 200 && head.header("content-length") != Some("0"), "{head:?}");
        Ok(())
    })
}

fn run(runtime: SpinRuntime, writers: usize, length: Duration) -> Result<()> {
    let (deployment, proxy) = (SpinDeployment::new(runtime)?, broker_proxy()?);
    let (node, broker) = (deployment.node()?, proxy_variables(&proxy)?);
    let mut variables: Vec<(&str, &str)> = broker.iter().map(|(name, value)| (*name, &**value)).collect();
    variables.push(("cluster", &deployment.cluster));
    let application = SpinApplication::start_with(runtime, &deployment.state, &variables, &[])?;
    let streams = [follow_stream(&application)?, follow_stream(&application)?];
    let (url, until) = (application.url(), Instant::now() + length);
    let (step, mut drops) = (writers as u64, 0);
    let (writers, polled) = thread::scope(|scope| -> Result<_> {
        let writers: Vec<_> = (0..writers).map(|writer| scope.spawn(move || write(url, writer, until))).collect();
        let poller = scope.spawn(move || long_poll(url, step, until));
        let interval = DROP_EVERY.min(length / 6);
        while Instant::now() + interval < until {
            thread::sleep(interval);
            proxy.cut();
            proxy.restore();
            drops += 1;
        }
        let writers = writers.into_iter().map(|writer| writer.join().expect("no writer panics"));
        Ok((writers.collect::<Result<Vec<_>>>()?, poller.join().expect("the poller does not panic")?))
    })?;
    let acknowledged: usize = writers.iter().map(|writer| writer.acknowledged.len()).sum();
    let rejected: usize = writers.iter().map(|writer| writer.rejected).sum();
    let slowest = writers.iter().map(|writer| writer.slowest).max().unwrap_or_default();
    println!(
        "{runtime:?}: {acknowledged} writes acknowledged and {rejected} not, {drops} drops, {polled} long polls, \
         slowest write {slowest:.1?}"
    );
    ensure!(polled > 0 && writers.iter().all(|writer| !writer.acknowledged.is_empty()), "a client made no progress");

    let total = await_writes(node.url(), &writers).context("at the node")?;
    await_writes(url, &writers).context("at the application")?;
    await_that("the streams show the total", || Ok(streams.iter().all(|it| it.load(Ordering::Relaxed) >= total)))?;
    ensure!(application.get("/healthz")?.status == 200);
    node.kill()?;
    await_writes(deployment.recover(application)?.url(), &writers).context("in the key-value store alone").map(drop)
}

#[derive(Default)]
struct WriterOutcome {
    acknowledged: Vec<u64>,
    rejected: usize,
    slowest: Duration,
}

/// Adds consecutive numbers to the writer's set, and counts each in `total` in the same batch. A
/// request without a response fails after the client's timeout.
fn write(url: &str, writer: usize, until: Instant) -> Result<WriterOutcome> {
    let mut outcome = WriterOutcome::default();
    for number in 0.. {
        if is_finished(until, !outcome.acknowledged.is_empty()) {
            break;
        }
        let batch = json!([
            {"type": "gset", "key": writer.to_string(), "add": [number]},
            {"type": "gcounter", "key": "total", "increment": 1},
        ]);
        let started = Instant::now();
        let response = RawHttpClient::new(url)?.send("POST", "/v1/batch", &[], batch.to_string().as_bytes());
        let response = response.with_context(|| format!("write {number} of writer {writer} got no response"))?;
        outcome.slowest = outcome.slowest.max(started.elapsed());
        ensure!(matches!(response.status, 200 | 503), "{response:?}");
        match response.status {
            200 => outcome.acknowledged.push(number),
            _ => outcome.rejected += 1,
        }
    }
    Ok(outcome)
}

/// Returns whether a client should stop. On a slow machine, it may succeed only after the drops.
fn is_finished(until: Instant, has_succeeded: bool) -> bool {
    Instant::now() >= if has_succeeded { until } else { until + TIMEOUT }
}

/// Repeatedly waits for the total to grow by the number of writers, and returns how often it did.
fn long_poll(url: &str, writers: u64, until: Instant) -> Result<usize> {
    let (mut seen, mut count) = (0, 0);
    while !is_finished(until, count > 0) {
        let (path, wait) = (format!("{TOTAL}?until={}", seen + writers), [("prefer".into(), "wait=2".into())]);
        let response = RawHttpClient::new(url)?.send("GET", &path, &wait, b"").context("a poll got no response")?;
        if response.status != 503 {
            (seen, count) = (response.value()?.as_u64().context("a count")?, count + 1);
        }
    }
    Ok(count)
}

/// Opens an event stream of the total. A thread keeps the result up to date until the stream ends.
fn follow_stream(application: &SpinApplication) -> Result<Arc<AtomicU64>> {
    let headers = vec![("accept".to_owned(), "text/event-stream".to_owned())];
    let request =
        TestRequest { method: "GET".into(), path: TOTAL.into(), query: String::new(), headers, body: Vec::new() };
    let (head, body) = application.client()?.open(&request)?;
    ensure!(head.status == 200, "{head:?}");
    let latest = Arc::new(AtomicU64::new(0));
    let shared = Arc::clone(&latest);
    thread::spawn(move || {
        let total = |line: String| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok()?["value"].as_u64();
        body.lines().map_while(Result::ok).filter_map(total).for_each(|total| shared.store(total, Ordering::Relaxed));
    });
    Ok(latest)
}

/// Waits until `url` has every acknowledged write and counts each applied write once. Returns that
/// count.
fn await_writes(url: &str, writers: &[WriterOutcome]) -> Result<u64> {
    let read = |path: &str| -> Result<Value> { Ok(RawHttpClient::new(url)?.get(path)?.json()?["value"].take()) };
    let (mut missing, mut applied, mut total) = (0, 0, None);
    let outcome = await_that("all writes are present", || {
        (missing, applied) = (0, 0);
        for (writer, outcome) in writers.iter().enumerate() {
            let set: BTreeSet<u64> =
                serde_json::from_value(read(&format!("/v1/data/gset/{writer}"))?).unwrap_or_default();
            missing += outcome.acknowledged.iter().filter(|number| !set.contains(number)).count();
            applied += set.len() as u64;
        }
        total = read(TOTAL)?.as_u64();
        Ok(missing == 0 && total == Some(applied))
    });
    outcome.with_context(|| format!("{missing} are missing, {applied} are present, and the total is {total:?}"))?;
    Ok(applied)
}
