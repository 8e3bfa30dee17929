//! Tests broker restarts under load, loss of the broker's disk, and memory alarms. It is a separate
//! binary, so that its broker outages affect no other test.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_tests::control::control;
use dayfly_tests::node::{NodeProcess, fresh_cluster, settle};
use serde_json::Value;

/// Maximum time for the cluster to converge, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Serializes the tests, since each one disrupts the shared broker.
static BROKER: Mutex<()> = Mutex::new(());

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn a_broker_restarted_under_load_loses_no_confirmed_write() {
    run(restart);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn live_replicas_rebuild_a_broker_that_lost_its_disk() {
    run(lost_disk);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn thawed_replica_backfills_a_recreated_log() {
    run(lost_disk_and_joiner);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn replica_with_checkpoint_backfills_a_new_log() {
    run(new_log_and_directory);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn memory_alarm_delays_writes_but_not_reads() {
    run(alarm);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn shutdown_after_outage_publishes_accepted_writes() {
    run(outage_before_shutdown);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn queued_write_survives_outage_longer_than_retention() {
    run(long_outage);
}

fn run(test: impl FnOnce() -> Result<()>) {
    let _alone = BROKER.lock().unwrap_or_else(PoisonError::into_inner);
    if let Err(error) = test() {
        panic!("{error:#}");
    }
}

/// Resets the broker, deleting all queues, exchanges and messages, including the broker log.
fn lose_disk() -> Result<()> {
    ["stop_app", "reset", "start_app"].into_iter().try_for_each(|command| control(&[command]).map(drop))
}

/// A counter that is never written after the broker loses its log, so that only a snapshot can
/// bring it into the new log. Any later increment would restore the value without a snapshot, since
/// an increment carries its writer's whole total.
const UNTOUCHED: &str = "/v1/data/gcounter/untouched";

/// Waits until the log has a snapshot, kills `nodes`, and starts a node that can bootstrap only
/// from the log.
fn restore_from_log<const N: usize>(cluster: &str, nodes: [NodeProcess; N]) -> Result<NodeProcess> {
    for node in &nodes {
        await_that("the log has a snapshot", || node.status().map(|it| it.log.snapshot > 0 && !it.log.checking))?;
    }
    nodes.into_iter().try_for_each(NodeProcess::kill)?;
    let late = NodeProcess::start(cluster, "late", &["--broker-log"])?;
    late.await_ready()?;
    Ok(late)
}

fn lost_disk() -> Result<()> {
    let cluster = fresh_cluster("disk");
    let log = ["--broker-log"];
    let nodes = [NodeProcess::start(&cluster, "a", &log)?, NodeProcess::start(&cluster, "b", &log)?];
    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    ensure!(increment(&nodes[0])? == 200);
    nodes[0].client()?.send("POST", UNTOUCHED, &[], br#"{"increment":7}"#)?.value()?;
    settle(&[&nodes[0], &nodes[1]], TIMEOUT)?;
    // Freeze the node, so that its inbox holds an unread write when the disk is lost.
    nodes[1].freeze()?;
    ensure!(increment(&nodes[0])? == 200);
    lose_disk()?;
    nodes[1].thaw()?;
    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    for node in &nodes {
        // The node may only now notice that its broker connection is dead. The write is then
        // applied, reported as unconfirmed, and resent.
        let response = post(node)?;
        let text = String::from_utf8_lossy(&response.body);
        ensure!(response.status == 200 || text.contains("unconfirmed"), "{}: {} {text}", node.name(), response.status);
    }
    settle(&[&nodes[0], &nodes[1]], TIMEOUT)?;
    let value = |node: &NodeProcess| node.client()?.get("/v1/data/gcounter/k")?.value();
    ensure!(value(&nodes[1])? == 4, "{}", value(&nodes[1])?);
    let late = restore_from_log(&cluster, nodes)?;
    ensure!(value(&late)? == 4, "the log brought {} back", value(&late)?);
    ensure!(late.client()?.get(UNTOUCHED)?.value()? == 7);
    late.leave()
}

fn lost_disk_and_joiner() -> Result<()> {
    let cluster = fresh_cluster("newlog");
    let old = NodeProcess::start(&cluster, "old", &["--broker-log"])?;
    old.await_ready()?;
    old.client()?.send("POST", UNTOUCHED, &[], br#"{"increment":7}"#)?.value()?;
    old.freeze()?;
    lose_disk()?;
    let joiner = NodeProcess::start(&cluster, "joiner", &["--broker-log"])?;
    joiner.await_ready()?;
    ensure!(increment(&joiner)? == 200);
    old.thaw()?;
    let late = restore_from_log(&cluster, [old, joiner])?;
    ensure!(late.client()?.get(UNTOUCHED)?.value()? == 7);
    ensure!(late.client()?.get("/v1/data/gcounter/k")?.value()? == 1);
    late.leave()
}

fn new_log_and_directory() -> Result<()> {
    let cluster = fresh_cluster("datadir");
    let directory = ScratchPath::new("data");
    let data = directory.to_str().context("the path is not UTF-8")?;
    let old = NodeProcess::start(&cluster, "old", &["--broker-log=false", "--data", data])?;
    old.await_ready()?;
    old.client()?.send("POST", UNTOUCHED, &[], br#"{"increment":7}"#)?.value()?;
    old.leave()?;
    let joiner = NodeProcess::start(&cluster, "joiner", &["--broker-log"])?;
    joiner.await_ready()?;
    ensure!(increment(&joiner)? == 200);
    let old = NodeProcess::start(&cluster, "old", &["--broker-log", "--data", data])?;
    settle(&[&old, &joiner], TIMEOUT)?;
    let late = restore_from_log(&cluster, [old, joiner])?;
    ensure!(late.client()?.get(UNTOUCHED)?.value()? == 7);
    ensure!(late.client()?.get("/v1/data/gcounter/k")?.value()? == 1);
    late.leave()
}

/// A broker memory alarm, which blocks publishing until this guard is dropped.
struct MemoryAlarmGuard;

impl MemoryAlarmGuard {
    fn raise() -> Result<Self> {
        let alarm = Self;
        control(&["set_vm_memory_high_watermark", "0.0001"])?;
        Ok(alarm)
    }
}

impl Drop for MemoryAlarmGuard {
    fn drop(&mut self) {
        control(&["set_vm_memory_high_watermark", "0.4"]).expect("cannot clear the memory alarm");
    }
}

fn alarm() -> Result<()> {
    let cluster = fresh_cluster("alarm");
    let nodes = [NodeProcess::start(&cluster, "a", &[])?, NodeProcess::start(&cluster, "b", &[])?];
    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    ensure!(increment(&nodes[0])? == 200);
    settle(&[&nodes[0], &nodes[1]], TIMEOUT)?;

    let alarm = MemoryAlarmGuard::raise()?;
    for _ in 0..2 {
        let began = Instant::now();
        let response = post(&nodes[0])?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        ensure!(response.status == 503 && text.contains("unconfirmed"), "{} {text}", response.status);
        ensure!(began.elapsed() < Duration::from_secs(20), "the response to a write took {:?}", began.elapsed());
    }
    ensure!(nodes[0].client()?.get("/v1/data/gcounter/k")?.value()? == 3);
    let ready = nodes[0].client()?.get("/readyz")?;
    let text = String::from_utf8_lossy(&ready.body).into_owned();
    ensure!(ready.status == 503 && text.contains("blocked") && text.contains("memory"), "{} {text}", ready.status);
    // A node that starts during the memory alarm cannot ask its peers for the database. It must not
    // conclude that it is the cluster's first replica.
    let late = NodeProcess::start(&cluster, "late", &[])?;
    drop(alarm);

    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    ensure!(increment(&nodes[0])? == 200);
    late.await_ready()?;
    settle(&[&nodes[0], &nodes[1], &late], TIMEOUT)?;
    for node in [&nodes[0], &nodes[1], &late] {
        let value = node.client()?.get("/v1/data/gcounter/k")?.value()?;
        ensure!(value == 4, "{} reads {value}", node.name());
    }
    nodes.into_iter().try_for_each(NodeProcess::leave)?;
    late.leave()
}

fn outage_before_shutdown() -> Result<()> {
    for confirm in ["broker", "local"] {
        let cluster = fresh_cluster("outage");
        let arguments = ["--confirm", confirm];
        let (first, other) =
            (NodeProcess::start(&cluster, "a", &arguments)?, NodeProcess::start(&cluster, "b", &arguments)?);
        first.await_ready()?;
        other.await_ready()?;
        control(&["stop_app"])?;
        let response = post(&first)?;
        ensure!(response.status == if confirm == "local" { 200 } else { 503 }, "{}", response.status);
        // Wait until the reconnection backoff has grown long.
        thread::sleep(Duration::from_secs(8));
        control(&["start_app"])?;
        first.leave()?;
        other.await_ready()?;
        let until = Instant::now() + TIMEOUT;
        while other.client()?.get("/v1/data/gcounter/k")?.status != 200 {
            ensure!(Instant::now() < until, "the write with --confirm {confirm} was never published");
            thread::sleep(Duration::from_millis(50));
        }
        other.leave()?;
    }
    Ok(())
}

/// Checks that a write survives a broker outage during which it exists only in the `combiner`
/// queue, where deltas wait to be merged and broadcast.
fn long_outage() -> Result<()> {
    let cluster = fresh_cluster("long-outage");
    let start = |name| {
        let node = NodeProcess::start(&cluster, name, &["--combine-above", "2", "--retention", "5"])?;
        node.await_ready().map(|()| node)
    };
    // The first node becomes the combiner, which merges all deltas into one broadcast, because the
    // broker delivers the deltas to the first subscriber.
    let (combiner, writer, reader) = (start("a")?, start("b")?, start("c")?);
    ensure!(increment(&writer)? == 200);
    settle(&[&combiner, &writer, &reader], TIMEOUT)?;
    let shares = combiner.status()?.combining.shares;
    ensure!(increment(&writer)? == 200);
    settle(&[&combiner, &writer, &reader], TIMEOUT)?;
    ensure!(combiner.status()?.combining.shares > shares, "writes do not go through the first node");

    combiner.freeze()?;
    ensure!(increment(&writer)? == 200);
    writer.kill()?;
    control(&["stop_app"])?;
    combiner.kill()?;
    thread::sleep(Duration::from_secs(6));
    control(&["start_app"])?;
    let until = Instant::now() + TIMEOUT;
    while reader.client()?.get("/v1/data/gcounter/k")?.value()? != 3 {
        ensure!(Instant::now() < until, "a confirmed write is lost");
        thread::sleep(Duration::from_millis(50));
    }
    reader.leave()
}

fn restart() -> Result<()> {
    let cluster = fresh_cluster("restart");
    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        nodes.push(NodeProcess::start(&cluster, name, &[])?);
        nodes[0].await_ready()?;
    }
    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    let total = || -> Result<u64> {
        let body: Value = serde_json::from_slice(&nodes[0].client()?.get("/v1/data/gcounter/k")?.body)?;
        Ok(body["value"].as_u64().unwrap_or(0))
    };
    let await_more_writes = || {
        let before = total()?;
        await_that("the writers make progress", || Ok(total()? > before + 200))
    };
    let outage = || {
        await_more_writes()?;
        control(&["stop_app"])?;
        thread::sleep(Duration::from_secs(3));
        // Reads must succeed while the broker is down.
        let response = nodes[0].client()?.get("/v1/data/gcounter/k")?;
        ensure!(response.status == 200, "a read without a broker: {}", response.status);
        control(&["start_app"])?;
        nodes.iter().try_for_each(NodeProcess::await_ready)?;
        await_more_writes()
    };
    let stop = AtomicBool::new(false);
    let counts = thread::scope(|scope| -> Result<Vec<(u64, u64)>> {
        let stop = &stop;
        let writers: Vec<_> = nodes.iter().map(|node| scope.spawn(move || increments(node, stop))).collect();
        let outcome = outage();
        stop.store(true, Ordering::Relaxed);
        outcome?;
        writers.into_iter().map(|writer| writer.join().expect("no writer panics")).collect()
    });
    let counts = counts?;
    let confirmed: u64 = counts.iter().map(|(confirmed, _)| confirmed).sum();
    let unconfirmed: u64 = counts.iter().map(|(_, unconfirmed)| unconfirmed).sum();
    settle(&nodes.iter().collect::<Vec<_>>(), TIMEOUT)?;
    for node in &nodes {
        let body: Value = serde_json::from_slice(&node.client()?.get("/v1/data/gcounter/k")?.body)?;
        // No replica was killed, so every unconfirmed write has been resent.
        ensure!(body["value"] == confirmed + unconfirmed, "{body} of {confirmed} confirmed and {unconfirmed} others");
    }
    ensure!(confirmed > 100, "only {confirmed} writes were confirmed");
    nodes.into_iter().try_for_each(NodeProcess::leave)
}

/// Sends increments until `stop` is set. Returns the numbers of confirmed and of unconfirmed
/// writes.
fn increments(node: &NodeProcess, stop: &AtomicBool) -> Result<(u64, u64)> {
    let (mut confirmed, mut unconfirmed) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        let response = post(node)?;
        match response.status {
            200 => confirmed += 1,
            503 if String::from_utf8_lossy(&response.body).contains("unconfirmed") => unconfirmed += 1,
            other => ensure!(other == 503, "{other}: {}", String::from_utf8_lossy(&response.body)),
        }
        thread::sleep(Duration::from_millis(5));
    }
    Ok((confirmed, unconfirmed))
}

fn increment(node: &NodeProcess) -> Result<u16> {
    Ok(post(node)?.status)
}

fn post(node: &NodeProcess) -> Result<TestResponse> {
    let json = [("content-type".to_owned(), b"application/json".to_vec())];
    node.client()?.send("POST", "/v1/data/gcounter/k", &json, br#"{"increment":1}"#)
}
