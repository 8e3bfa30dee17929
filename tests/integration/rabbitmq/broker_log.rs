//! Tests that a cluster gains its broker log, and what happens on brokers that cannot serve one.

use std::fs::{self, File};
use std::process::{Command, Output};

use anyhow::{Result, ensure};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_tests::control::queues;
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::process::program_file;
use dayfly_tests::rejecting_proxy::Rejection;

use super::{read, write};

const COUNTER: &str = "/v1/data/gcounter/n";
const INCREMENT: &str = r#"{"increment":1}"#;

fn dayfly(command: &str, broker: &str, cluster: &str) -> Result<Output> {
    let arguments = [command, "--broker", broker, "--cluster", cluster, "--listen", "127.0.0.1:0"];
    Ok(Command::new("timeout").arg("60").arg(program_file()?).args(arguments).output()?)
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn running_cluster_gains_its_log_while_the_combiner_has_none() -> Result<()> {
    let cluster = fresh_cluster("gain");
    let old = NodeProcess::start(&cluster, "old", &["--broker-log=false"])?;
    old.await_ready()?;
    write(&old, COUNTER, INCREMENT)?;
    let new = NodeProcess::start(&cluster, "new", &[])?;
    await_that("the log has a snapshot", || Ok(new.status()?.log.written > 0))?;
    write(&old, COUNTER, INCREMENT)?;
    [old, new].into_iter().try_for_each(NodeProcess::kill)?;
    let restored = NodeProcess::start(&cluster, "restored", &[])?;
    restored.await_ready()?;
    ensure!(read(&restored, COUNTER)? == 2);
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn replica_that_cannot_read_the_log_names_the_cause_and_serves_nothing() -> Result<()> {
    let (cluster, log) = (fresh_cluster("unread"), ScratchPath::new("log"));
    let mut command = Command::new(program_file()?);
    let arguments = ["--broker", &Rejection::LogConsumer.start_proxy()?, "--cluster", &cluster, "--fill-ms", "0"];
    let port = dayfly_test_support::port::free_port()?;
    command.arg("node").args(arguments).args(["--listen", &format!("127.0.0.1:{port}")]).stderr(File::create(&*log)?);
    let mut node = command.stdout(File::create("/dev/null")?).spawn()?;
    let named = await_that("the log names the cause", || Ok(fs::read_to_string(&*log)?.contains("add_replica")));
    let response = dayfly_tests::client::RawHttpClient::new(&format!("http://127.0.0.1:{port}"))?.get(COUNTER);
    node.kill().and_then(|()| node.wait())?;
    named?;
    ensure!(response?.code()? == "not_yet");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn doctor_reads_the_log_at_every_address() -> Result<()> {
    let (cluster, added) = (fresh_cluster("doctor"), Rejection::LogConsumer.start_proxy()?);
    NodeProcess::start(&cluster, "a", &[])?.await_ready()?;
    let healthy = dayfly("doctor", &broker_url()?, &cluster)?;
    ensure!(healthy.status.success(), "{healthy:?}");
    let output = dayfly("doctor", &format!("{},{added}", broker_url()?), &cluster)?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.code() == Some(1) && text.contains("log can be read at"), "{text}");
    ensure!(text.contains("log cannot be read at") && text.contains("add_replica"), "{text}");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn doctor_rejects_a_broker_that_cannot_run_a_replica() -> Result<()> {
    for (rejection, reason) in [(Rejection::Priority, "x-priority"), (Rejection::Stream, "has no streams")] {
        let cluster = fresh_cluster("doctor");
        let output = dayfly("doctor", &rejection.start_proxy()?, &cluster)?;
        let text = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.code() == Some(1) && text.contains(reason), "{text}");
        ensure!(queues()?.iter().all(|queue| !queue.contains(&cluster)), "doctor left queues behind");
    }
    Ok(())
}
