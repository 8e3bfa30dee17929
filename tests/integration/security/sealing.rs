//! Tests cluster keys: encryption of the broker log and checkpoints, key rotation, and replicas
//! that lack a key.

use std::path::Path;
use std::{env, fs};

use anyhow::{Result, ensure};
use dayfly_engine::amqp::AmqpClient;
use dayfly_engine::{AmqpBroker, AmqpConfig, Attachment};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory, broker_address};
use dayfly_tests::function::{SimulatedFunction, tokio};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use serde_json::json;

use crate::security::{expect, send_request, stderr_of_failure};

const OLD: &str = "old-0123456789abcdef0123456789abcdef";
const NEW: &str = "new-0123456789abcdef0123456789abcdef";
const NAME: &str = "confidential";
const READ: &str = "GET /v1/data/gcounter/confidential";
const WRITE: &str = r#"POST /v1/data/gcounter/confidential {"increment":1}"#;

fn contains_key_name(bytes: &[u8]) -> bool {
    String::from_utf8_lossy(bytes).contains(NAME)
}

fn contents(path: &Path) -> Result<Vec<u8>> {
    if path.is_file() {
        return Ok(fs::read(path)?);
    }
    Ok(fs::read_dir(path)?.map(|entry| contents(&entry?.path())).collect::<Result<Vec<_>>>()?.concat())
}

fn log_of(cluster: &str) -> Result<Vec<u8>> {
    tokio().block_on(async {
        let broker = AmqpBroker::new(AmqpConfig { log_bytes: 16 << 20, ..AmqpConfig::new(broker_url()?, cluster) })?;
        let attachment = Attachment { name: "reader".to_owned(), retention_ms: 60_000 };
        let mut reader = AmqpClient::connect(&broker, attachment).await?;
        let log = reader.read_log().await?.concat();
        reader.retire().await;
        Ok(log)
    })
}

fn node(cluster: &str, name: &str, keys: &str, arguments: &[&str]) -> Result<NodeProcess> {
    let node = NodeProcess::start(cluster, name, &[&["--cluster-keys", keys], arguments].concat())?;
    node.await_ready().map(|()| node)
}

fn await_value(url: &str, value: u64) -> Result<()> {
    await_that("the writes arrive", || Ok(send_request(url, READ, &[])?.json()?["value"] == value))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn all_hosts_form_a_sealed_cluster_whose_log_shows_no_data() -> Result<()> {
    let (cluster, state) = (fresh_cluster("sealed"), SpinStateDirectory::new()?);
    let node = node(&cluster, "a", OLD, &["--broker-log-mib", "16"])?;
    let function =
        SimulatedFunction::start(&cluster, &[("DAYFLY_CLUSTER_KEYS", OLD), ("DAYFLY_BROKER_LOG_MIB", "16")])?;
    let application = SpinApplication::start(
        SpinRuntime::Emulator,
        &cluster,
        &state,
        &[("cluster_keys", OLD), ("broker_log_mib", "16")],
    )?;
    let path = format!("/v1/data/gcounter/{NAME}");
    ensure!(function.post(&path, &json!({"increment": 1}))?.status == 200);
    for url in [node.url(), application.url()] {
        expect(url, WRITE, &[], 200, NAME)?;
    }
    [node.url(), application.url()].into_iter().try_for_each(|url| await_value(url, 3))?;
    await_that("the function has all writes", || Ok(function.get(&path)?.value()? == 3))?;
    let log = log_of(&cluster)?;
    ensure!(!log.is_empty() && !contains_key_name(&log));
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn keys_are_introduced_and_rotated_without_downtime() -> Result<()> {
    let (cluster, logged) = (fresh_cluster("rotation"), ["--broker-log-mib", "16"]);
    let (mut running, mut writes) = (node(&cluster, "first", "none", &logged)?, 0);
    for [from, to] in [["none", OLD], [OLD, NEW]] {
        for keys in [format!("{from},{to}"), format!("{to},{from}"), to.to_owned()] {
            if keys == to {
                let written = running.status()?.log.written;
                expect(running.url(), "POST /v1/snapshot", &[], 204, "")?;
                await_that("a snapshot is written", || Ok(running.status()?.log.written > written))?;
            }
            let next = node(&cluster, &format!("n{writes}"), &keys, &logged)?;
            for [writer, reader] in [[&running, &next], [&next, &running]] {
                expect(writer.url(), WRITE, &[], 200, NAME)?;
                writes += 1;
                await_value(reader.url(), writes)?;
            }
            std::mem::replace(&mut running, next).leave()?;
        }
    }
    running.kill()?;
    ensure!(
        contains_key_name(&log_of(&cluster)?),
        "data written without a key should remain until the broker drops it"
    );
    let node_command =
        format!("node --listen 127.0.0.1:0 --broker {} --cluster {cluster} --broker-log-mib 16", broker_url()?);
    let stderr = stderr_of_failure(&format!("{node_command} --cluster-keys {NEW}x"))?;
    ensure!(stderr.contains("the broker log is encrypted with a key"), "{stderr}");
    let last = node(&cluster, "last", NEW, &logged)?;
    expect(last.url(), READ, &[], 200, &format!(r#""value":{writes}}}"#)).map(drop)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn joiner_with_wrong_key_rejects_writes() -> Result<()> {
    for [theirs, own] in [[OLD, NEW], [OLD, "none"], ["none", OLD]] {
        let cluster = fresh_cluster("other_key");
        let _member = node(&cluster, "member", theirs, &[])?;
        let joiner = NodeProcess::start(&cluster, "joiner", &["--cluster-keys", own])?;
        await_that("the new replica detects the key mismatch", || {
            Ok(send_request(joiner.url(), READ, &[])?.status == 503)
        })?;
        expect(joiner.url(), WRITE, &[], 503, "wrong_key")?;
        expect(joiner.url(), "GET /readyz", &[], 503, "not_complete")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn data_directory_is_resealed_and_requires_its_key() -> Result<()> {
    let directory = SpinStateDirectory::new()?;
    let up = format!("up --json --listen 127.0.0.1:0 --data {} --cluster-keys", directory.state().display());
    let steps = [
        ("none".to_owned(), OLD),
        (format!("{OLD},none"), "none"),
        (format!("{NEW},{OLD}"), OLD),
        (NEW.to_owned(), OLD),
    ];
    for (value, (keys, lacking)) in (1..).zip(steps) {
        let cluster =
            dayfly_tests::process::DayflyProcess::listening(&up.split(' ').chain([&*keys]).collect::<Vec<_>>())?;
        expect(&format!("{}/replicas/local-1", cluster.url()), WRITE, &[], 200, &format!(r#""value":{value}}}"#))?;
        cluster.shut_down()?;
        ensure!(contains_key_name(&contents(&directory.state())?) == (keys == "none"));
        let stderr = stderr_of_failure(&format!("{up} {lacking}"))?;
        ensure!(stderr.contains("the stored state is") && stderr.contains("cluster-keys"), "{stderr}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_store_is_resealed_and_requires_its_key() -> Result<()> {
    let (cluster, state) = (fresh_cluster("sealed_store"), SpinStateDirectory::new()?);
    let start = |keys: &str| SpinApplication::start(SpinRuntime::Emulator, &cluster, &state, &[("cluster_keys", keys)]);
    expect(start("")?.url(), WRITE, &[], 200, NAME)?;
    ensure!(contains_key_name(&contents(&state.state())?));
    let sealing = start(&format!("{NEW},none"))?;
    await_value(sealing.url(), 1)?;
    // Ignore read errors, since the application creates and deletes files concurrently.
    await_that("the store is sealed", || Ok(contents(&state.state()).is_ok_and(|all| !contains_key_name(&all))))?;
    expect(sealing.url(), WRITE, &[], 200, NAME)?;
    let snapshot = || anyhow::Ok(send_request(sealing.url(), "GET /v1/status", &[])?.json()?["log"]["snapshot"].take());
    let unsealed = snapshot()?;
    expect(sealing.url(), "POST /v1/snapshot", &[], 204, "")?;
    await_that("the log has a sealed snapshot", || Ok(snapshot()? != unsealed))?;
    sealing.kill()?;
    let lacking = start(OLD)?;
    for request in [READ, WRITE] {
        expect(lacking.url(), request, &[], 503, "not in cluster-keys")?;
    }
    lacking.kill()?;
    expect(start(NEW)?.url(), READ, &[], 200, r#""value":2}"#).map(drop)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_connects_over_tls_with_a_trusted_certificate() -> Result<()> {
    let (cluster, state) = (fresh_cluster("tls"), SpinStateDirectory::new()?);
    let (url, authority) =
        (env::var("DAYFLY_TEST_BROKER_TLS")?, fs::read_to_string(env::var("DAYFLY_TEST_BROKER_CA")?)?);
    let address = broker_address(&url.replace("localhost", "127.0.0.1"))?;
    let start = |authority: &str| {
        let variables =
            [("broker", &*url), ("broker_address", &address), ("cluster", &cluster), ("broker_ca", authority)];
        SpinApplication::start_with(SpinRuntime::Emulator, &state, &variables, &[])
    };
    expect(start("")?.url(), READ, &[], 503, "UnknownIssuer")?;
    let (node, application) = (node(&cluster, "a", "none", &[])?, start(&authority)?);
    // Send a value that spans several TLS records, in both directions.
    for (letter, writer, reader) in [("a", node.url(), application.url()), ("b", application.url(), node.url())] {
        let (path, value) = (format!("/v1/data/lwwregister/{letter}"), letter.repeat(60_000));
        expect(writer, &format!("POST {path} {}", json!({"set": value})), &[], 200, "")?;
        await_that("the value arrives", || {
            Ok(send_request(reader, &format!("GET {path}"), &[])?.json()?["value"] == value)
        })?;
    }
    Ok(())
}
