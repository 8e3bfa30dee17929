//! Tests replicas that run as separate processes and share only a real RabbitMQ. Covers freezes
//! (SIGSTOP), kills (SIGKILL), inbox overflow and the broker log.

mod broker_log;
mod failover;
mod federation;
mod local_cluster;

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::throttle;
use dayfly_tests::control::{control, queues};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster, settle};
use dayfly_tests::process::program_file;
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};
use lapin::uri::AMQPUri;
use lapin::{Connection, ConnectionProperties};
use serde_json::Value;

/// Maximum time for the cluster to converge, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

fn run(test: impl FnOnce() -> Result<()>) {
    if let Err(error) = test() {
        panic!("{error:#}");
    }
}

fn start(cluster: &str, count: usize, arguments: &[&str]) -> Result<Vec<NodeProcess>> {
    let mut nodes = Vec::new();
    for number in 0..count {
        nodes.push(NodeProcess::start(cluster, &format!("n{number}"), arguments)?);
        if number == 0 {
            nodes[0].await_ready()?;
        }
    }
    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    Ok(nodes)
}

fn post(node: &NodeProcess, path: &str, body: &str) -> Result<TestResponse> {
    let json = [("content-type".to_owned(), b"application/json".to_vec())];
    node.client()?.send("POST", path, &json, body.as_bytes())
}

/// Sends a write, retrying while the node rejects it as `busy` because the broker or its log is
/// behind.
fn write(node: &NodeProcess, path: &str, body: &str) -> Result<()> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let response = post(node, path, body)?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        if response.status == 200 {
            return Ok(());
        }
        let is_busy = response.status == 503 && text.contains("\"busy\"");
        ensure!(is_busy && Instant::now() < until, "POST {path} at {}: {} {text}", node.name(), response.status);
        thread::sleep(Duration::from_millis(50));
    }
}

fn read(node: &NodeProcess, path: &str) -> Result<Value> {
    let response = node.client()?.get(path)?;
    ensure!(response.status == 200, "GET {path} at {}: {}", node.name(), response.status);
    let body: Value = serde_json::from_slice(&response.body)?;
    Ok(body["value"].clone())
}

fn all(nodes: &[NodeProcess]) -> Vec<&NodeProcess> {
    nodes.iter().collect()
}

/// Sets `count` registers, each to a value of `bytes` bytes.
fn write_registers(node: &NodeProcess, prefix: &str, count: usize, bytes: usize) -> Result<()> {
    for number in 0..count {
        let value = format!("{number:08}").repeat(bytes / 8);
        write(node, &format!("/v1/data/lwwregister/{prefix}{number}"), &format!("{{\"set\":\"{value}\"}}"))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn replica_resumes_after_freeze_longer_than_heartbeat() {
    run(|| {
        let cluster = fresh_cluster("heartbeat");
        // The broker closes a connection after two or three missed heartbeats. With a shorter
        // interval, a busy machine would lose connections even without a freeze.
        let broker = format!("{}?heartbeat=4", broker_url()?);
        let mut nodes = Vec::new();
        for name in ["a", "b", "c"] {
            nodes.push(NodeProcess::start_at(&broker, &cluster, name, &[])?);
            nodes[0].await_ready()?;
        }
        nodes.iter().try_for_each(NodeProcess::await_ready)?;
        write(&nodes[2], "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
        nodes[2].freeze()?;
        (0..50).try_for_each(|_| write(&nodes[0], "/v1/data/gcounter/k", r#"{"increment":1}"#))?;
        thread::sleep(Duration::from_secs(20));
        nodes[2].thaw()?;
        settle(&all(&nodes), TIMEOUT)?;
        ensure!(read(&nodes[2], "/v1/data/gcounter/k")? == 51);
        write(&nodes[2], "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
        settle(&all(&nodes), TIMEOUT)?;
        ensure!(read(&nodes[0], "/v1/data/gcounter/k")? == 52);
        let metrics = String::from_utf8(nodes[2].client()?.get("/metrics")?.body)?;
        let has_reconnected = |line: &str| line.starts_with("dayfly_reconnections_total") && !line.ends_with(" 0");
        ensure!(metrics.lines().any(has_reconnected), "the broker has kept the connection: {metrics}");
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn bootstrap_survives_kills_of_peer_and_joiner() {
    run(|| {
        let cluster = fresh_cluster("midrepair");
        let mut nodes = start(&cluster, 2, &[])?;
        write_registers(&nodes[0], "k", 300, 60_000)?;
        settle(&all(&nodes), TIMEOUT)?;
        let is_under_way = |node: &NodeProcess| -> Result<bool> {
            let until = Instant::now() + TIMEOUT;
            loop {
                let status = node.status()?;
                if status.complete {
                    return Ok(false);
                }
                if status.entries > 0 {
                    return Ok(true);
                }
                ensure!(Instant::now() < until, "the bootstrap never started");
            }
        };
        let joiner = NodeProcess::start(&cluster, "new", &["--repair-kib", "64"])?;
        let killed_server = is_under_way(&joiner)?;
        nodes.remove(0).kill()?;
        let killed_itself = is_under_way(&joiner)?;
        joiner.kill()?;
        ensure!(killed_server || killed_itself, "the repair was over before any node was killed");
        let joiner = NodeProcess::start(&cluster, "new", &["--repair-kib", "64"])?;
        joiner.await_ready()?;
        settle(&[&nodes[0], &joiner], TIMEOUT)?;
        ensure!(joiner.status()?.entries == 300);
        joiner.leave()?;
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn bootstrap_resumes_across_freezes_and_peers() {
    run(|| {
        const ENTRIES: usize = 200;
        const ENTRY_BYTES: usize = 60_000;
        const FRAME_BYTES: u64 = 64 << 10;
        let cluster = fresh_cluster("budget");
        let mut nodes = start(&cluster, 3, &[])?;
        write_registers(&nodes[0], "k", ENTRIES, ENTRY_BYTES)?;
        settle(&all(&nodes), TIMEOUT)?;
        let broker = broker_url()?;
        let address = broker.rsplit('@').next().and_then(|rest| rest.split('/').next()).context("no address")?;
        let throttled = throttle(address.parse()?, 1 << 20)?;
        let joiner = NodeProcess::start_at(
            &broker.replace(address, &throttled.to_string()),
            &cluster,
            "new",
            &["--repair-kib", "256"],
        )?;
        let (mut interruptions, mut seen) = (0, vec![0]);
        while !joiner.status()?.complete {
            thread::sleep(Duration::from_secs(2));
            let status = joiner.status()?;
            ensure!(status.repair.expected_entries as usize <= ENTRIES, "{status:?}");
            seen.push(status.entries);
            // Freeze the replica for two seconds in the middle of its bootstrap, as a serverless
            // platform would between invocations.
            joiner.freeze()?;
            if interruptions == 1 {
                nodes.remove(0).kill()?;
            }
            thread::sleep(Duration::from_secs(2));
            joiner.thaw()?;
            interruptions += 1;
            ensure!(interruptions < 60, "the bootstrap does not finish: {seen:?}");
        }
        settle(&[&nodes[0], &nodes[1], &joiner], TIMEOUT)?;
        ensure!(interruptions >= 3 && seen.is_sorted(), "{interruptions} cuts: {seen:?}");
        let (received, needed) = (joiner.status()?.repair.received_bytes, (ENTRIES * ENTRY_BYTES) as u64);
        // Allow one repeated frame per interruption, plus 2 % of framing overhead.
        let allowed = needed + needed / 50 + (interruptions + 1) * FRAME_BYTES;
        ensure!(received <= allowed, "{received} bytes came for {needed}, with {interruptions} cuts");
        joiner.leave()?;
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn inbox_overflow_is_repaired() {
    run(|| {
        let cluster = fresh_cluster("overflow");
        let nodes = start(&cluster, 3, &["--inbox-mib", "1"])?;
        nodes[2].freeze()?;
        write_registers(&nodes[0], "k", 80, 60_000)?;
        write(&nodes[1], "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
        nodes[2].thaw()?;
        settle(&all(&nodes), TIMEOUT)?;
        ensure!(nodes[2].status()?.entries == 81);
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn confirmed_writes_survive_killing_two_thirds_of_nodes() {
    run(|| {
        let cluster = fresh_cluster("twothirds");
        let mut nodes = start(&cluster, 6, &[])?;
        thread::scope(|scope| -> Result<()> {
            let writers: Vec<_> = nodes
                .iter()
                .enumerate()
                .map(|(writer, node)| {
                    scope.spawn(move || -> Result<()> {
                        for number in (0..2_000).filter(|number| number % 6 == writer) {
                            write(node, "/v1/data/gset/k", &format!("{{\"add\":[\"{number}\"]}}"))?;
                            write(node, "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
                        }
                        Ok(())
                    })
                })
                .collect();
            writers.into_iter().try_for_each(|writer| writer.join().expect("no writer panics"))
        })?;
        // Kill four of the six nodes at once, right after they acknowledged their last writes.
        let dead: Vec<NodeProcess> = nodes.drain(2..).collect();
        thread::scope(|scope| {
            let killers: Vec<_> = dead.into_iter().map(|node| scope.spawn(move || node.kill())).collect();
            killers.into_iter().try_for_each(|killer| killer.join().expect("no killer panics"))
        })?;
        settle(&all(&nodes), TIMEOUT)?;
        for node in &nodes {
            ensure!(read(node, "/v1/data/gcounter/k")? == 2_000, "{}", read(node, "/v1/data/gcounter/k")?);
            let set = read(node, "/v1/data/gset/k")?;
            ensure!(set.as_array().context("no set")?.len() == 2_000);
        }
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn killing_the_combiner_loses_no_writes() {
    run(|| {
        let cluster = fresh_cluster("combining");
        let mut nodes = start(&cluster, 5, &["--combine-above", "2", "--combine-ms", "200"])?;
        let shares =
            |nodes: &[NodeProcess]| nodes.iter().map(|node| Ok(node.status()?.combining.shares)).sum::<Result<u64>>();
        dayfly_test_support::poll::await_that("a combiner receives writes", || {
            write(&nodes[4], "/v1/data/gcounter/probe", r#"{"increment":1}"#)?;
            Ok(shares(&nodes)? > 0)
        })?;
        let probe_shares = shares(&nodes[2..])?;
        for number in 0..300 {
            let youngest = nodes.len() - 1 - number % 2;
            write(&nodes[youngest], "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
            if number == 100 || number == 200 {
                // Kill the combiner. It is the oldest node, because the broker delivers the deltas
                // to the first subscriber.
                nodes.remove(0).kill()?;
            }
        }
        settle(&all(&nodes), TIMEOUT)?;
        for node in &nodes {
            ensure!(
                read(node, "/v1/data/gcounter/k")? == 300,
                "{}: {}",
                node.name(),
                read(node, "/v1/data/gcounter/k")?
            );
        }
        ensure!(shares(&nodes)? > probe_shares, "nothing was combined");
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn broker_log_restores_state_after_all_nodes_die() {
    run(|| {
        let cluster = fresh_cluster("log");
        let nodes = start(&cluster, 3, &["--broker-log-mib", "16"])?;
        write(&nodes[0], "/v1/data/gcounter/early", r#"{"increment":7}"#)?;
        for number in 0..500 {
            write(&nodes[number % 3], "/v1/data/orset/set", &format!("{{\"add\":[\"{number}\"]}}"))?;
        }
        // Write three times the log's capacity, so that the earliest writes survive only in a
        // snapshot.
        for round in 0..32 {
            write_registers(&nodes[round % 3], "k", 25, 60_000)?;
            write(&nodes[round % 3], "/v1/data/orset/set", &format!("{{\"remove\":[\"{round}\"]}}"))?;
        }
        let root = settle(&all(&nodes), TIMEOUT)?;
        let written: u64 = nodes.iter().map(|node| Ok(node.status()?.log.written)).sum::<Result<u64>>()?;
        ensure!(written > 0, "no snapshot was written");
        nodes.into_iter().try_for_each(NodeProcess::kill)?;
        let back = NodeProcess::start(&cluster, "back", &["--broker-log-mib", "16"])?;
        back.await_ready()?;
        ensure!(read(&back, "/v1/data/gcounter/early")? == 7);
        ensure!(read(&back, "/v1/data/orset/set")?.as_array().context("no set")?.len() == 468);
        ensure!(back.status()?.root == root, "the restored state differs");
        back.leave()
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn checkpoint_directory_restores_state() {
    run(|| {
        let cluster = fresh_cluster("data");
        let directory = ScratchPath::new("data");
        let data = directory.to_str().context("the path is not UTF-8")?.to_owned();
        let node = NodeProcess::start(&cluster, "a", &["--data", &data])?;
        node.await_ready()?;
        write_registers(&node, "k", 100, 1_000)?;
        // A graceful shutdown saves the complete state.
        let root = node.status()?.root;
        node.leave()?;
        let node = NodeProcess::start(&cluster, "b", &["--data", &data])?;
        node.await_ready()?;
        ensure!(node.status()?.root == root);
        node.leave()?;
        Ok(())
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn replica_thawed_after_retention_restarts() {
    run(|| {
        let cluster = fresh_cluster("stale");
        let nodes = start(&cluster, 3, &["--retention", "5"])?;
        (0..3).try_for_each(|nth| write(&nodes[nth], "/v1/data/gcounter/k", r#"{"increment":1}"#))?;
        settle(&all(&nodes), TIMEOUT)?;
        let before = nodes[2].status()?.incarnation;
        nodes[2].freeze()?;
        thread::sleep(Duration::from_secs(7));
        write(&nodes[0], "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
        nodes[2].thaw()?;
        settle(&all(&nodes), TIMEOUT)?;
        ensure!(nodes[2].status()?.incarnation > before, "the replica did not restart");
        write(&nodes[2], "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
        settle(&all(&nodes), TIMEOUT)?;
        for node in &nodes {
            ensure!(read(node, "/v1/data/gcounter/k")? == 5);
        }
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn no_queue_of_a_dead_replica_outlives_its_expiry() {
    run(|| {
        let cluster = fresh_cluster("hygiene");
        let mut nodes = start(&cluster, 4, &["--retention", "5"])?;
        let own = |queues: Vec<String>| queues.into_iter().filter(|name| name.contains(&cluster)).collect::<Vec<_>>();
        let inboxes = |queues: &[String]| queues.iter().filter(|name| name.contains(".node.")).count();
        ensure!(inboxes(&own(queues()?)) == 4, "{:?}", own(queues()?));
        nodes.pop().context("one of four")?.leave()?;
        ensure!(inboxes(&own(queues()?)) == 3, "a replica that leaves takes its inbox with it");
        nodes.drain(1..).try_for_each(NodeProcess::kill)?;
        let until = Instant::now() + TIMEOUT;
        while inboxes(&own(queues()?)) > 1 {
            ensure!(Instant::now() < until, "{:?}", own(queues()?));
            thread::sleep(Duration::from_millis(500));
        }
        nodes.into_iter().try_for_each(NodeProcess::leave)
    });
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn quorum_queues_keep_writes_when_writer_and_combiner_die() -> Result<()> {
    let cluster = fresh_cluster("quorum");
    // The first node to start becomes the combiner, which merges all deltas into one broadcast,
    // because the broker delivers the deltas to the first subscriber.
    let mut nodes = start(&cluster, 3, &["--queue-type", "quorum", "--combine-above", "0"])?;
    let (combiner, writer, survivor) = (nodes.remove(0), nodes.remove(0), nodes.remove(0));
    write(&writer, "/v1/data/gcounter/k", r#"{"increment":1}"#)?;
    settle(&[&combiner, &writer, &survivor], TIMEOUT)?;
    combiner.freeze()?;
    (0..5).try_for_each(|_| write(&writer, "/v1/data/gcounter/k", r#"{"increment":1}"#))?;
    writer.kill()?;
    combiner.kill()?;
    await_that("the survivor has all writes", || Ok(read(&survivor, "/v1/data/gcounter/k")? == 6))?;
    survivor.leave()
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn doctor_advice_fixes_finite_delivery_limit() -> Result<()> {
    let cluster = fresh_cluster("quorum");
    let queue = format!("dayfly.{cluster}.anyone");
    let check = |text: &str| -> Result<Value> {
        let mut doctor = Command::new(program_file()?);
        doctor.args(["doctor", "--json", "--broker", &broker_url()?, "--cluster", &cluster, "--queue-type", "quorum"]);
        let report: Value = serde_json::from_slice(&doctor.output()?.stdout)?;
        let mut checks = report["checks"].as_array().into_iter().flatten();
        let found = checks.find(|check| check["what"].as_str().is_some_and(|what| what.starts_with(text)));
        found.cloned().with_context(|| format!("no {text:?} in {report}"))
    };
    let is_version_3 = check("version ")?["what"].as_str().is_some_and(|what| what.starts_with("version 3."));
    declare_anyone_queue(&queue, is_version_3.then_some(-1))?;
    let nodes = start(&cluster, 1, &["--queue-type", "quorum"])?;

    let flagged = check(&queue)?;
    ensure!(flagged["verdict"] == if is_version_3 { "fail" } else { "warn" }, "{flagged}");
    let command = flagged["advice"].as_str().and_then(|advice| advice.split('`').nth(1)?.strip_prefix("rabbitmqctl "));
    control(&command.with_context(|| format!("no command in {flagged}"))?.split(' ').collect::<Vec<_>>())?;
    await_that("the replica declares the queue again", || Ok(queues()?.contains(&queue)))?;
    let fixed = check(&queue)?;
    ensure!(fixed["verdict"] == "ok", "{fixed}");
    nodes.into_iter().try_for_each(NodeProcess::leave)
}

/// Declares the queue that all of a cluster's replicas share (`anyone`) as a quorum queue with the
/// given delivery limit.
fn declare_anyone_queue(name: &str, delivery_limit: Option<i64>) -> Result<()> {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    arguments.insert("x-max-length-bytes".into(), AMQPValue::LongLongInt(4 << 20));
    arguments.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
    if let Some(limit) = delivery_limit {
        arguments.insert("x-delivery-limit".into(), AMQPValue::LongLongInt(limit));
    }
    let uri = AMQPUri { vhost: "/".to_owned(), ..broker_url()?.parse().map_err(anyhow::Error::msg)? };
    tokio::runtime::Runtime::new()?.block_on(async {
        let connection = Connection::connect_uri(uri, ConnectionProperties::default()).await?;
        let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
        connection.create_channel().await?.queue_declare(name.into(), durable, arguments).await?;
        Ok(())
    })
}
