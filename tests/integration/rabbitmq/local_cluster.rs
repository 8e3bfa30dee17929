//! Tests how `dayfly up` starts and stops on a broker that other processes share.

use anyhow::{Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::process::DayflyProcess;

fn up(cluster: &str, extra: &[&str]) -> Result<DayflyProcess> {
    let broker = broker_url()?;
    let arguments = ["up", "--json", "--listen", "127.0.0.1:0", "--cluster", cluster, "--broker", &broker];
    DayflyProcess::listening(&[&arguments, extra].concat())
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn first_write_may_have_an_idempotency_key() -> Result<()> {
    let process = up(&fresh_cluster("first-write"), &[])?;
    let key = [("idempotency-key".to_owned(), b"first".to_vec())];
    let response = RawHttpClient::new(process.url())?.send("POST", "/v1/data/gset/k", &key, br#"{"add":[1]}"#)?;
    ensure!(response.status == 200, "{}", String::from_utf8_lossy(&response.body));
    process.shut_down().map(drop)
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn shutdown_fails_if_a_peer_has_not_copied_the_data() -> Result<()> {
    let cluster = fresh_cluster("stranded");
    let mut process = up(&cluster, &["--broker-log=false"])?;
    let mut client = RawHttpClient::new(process.url())?;
    ensure!(client.send("POST", "/v1/data/gset/k", &[], br#"{"add":[1]}"#)?.status == 200);
    process.signal("STOP")?;
    let node = NodeProcess::start(&cluster, "new", &["--broker-log=false"])?;
    await_that("the new replica has repeated its request", || {
        Ok(node.client()?.get("/v1/status")?.json()?["repair"]["asked"].as_u64() > Some(1))
    })?;
    node.freeze()?;
    process.signal("CONT")?;
    await_that("the new replica is known", || {
        Ok(client.get("/v1/status")?.json()?["repair"]["bootstrapping_peers"] == 1)
    })?;
    process.signal("INT")?;
    let status = process.wait()?;
    ensure!(status.code() == Some(1), "{status}");
    node.kill()
}
