//! Tests that the Spin host saves every write to the key-value store before a response acknowledges
//! or reveals it.
//!
//! Each test runs on the emulator, which drops instances as Spin 4.0 does, and also on real Spin if
//! `DAYFLY_SPIN` is set.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::counter::while_incrementing;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use serde_json::{Value, json};

use super::{broker_proxy, proxy_variables};

const ADS: &str = "/v1/data/orset/ads";
const SHOWN: &str = "/v1/data/gcounter/shown";

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn confirmed_write_is_stored_with_earlier_trigger_write() -> Result<()> {
    on_each_platform(|deployment| {
        let application = deployment.start("5")?;
        fire_trigger(&application)?;
        let written = application.post("/v1/data/gcounter/later", &json!({"increment": 1}))?;
        let stored = deployment.recover(application)?;
        ensure!(read_after(&stored, ADS, &written)?.value()? == json!(["lime"]));
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_trigger_write_is_stored_before_a_long_poll_reveals_it() -> Result<()> {
    on_each_platform(|deployment| {
        let application = deployment.start("4")?;
        let read = fire_trigger(&application)?;
        let stored = deployment.recover(application)?;
        ensure!(read_after(&stored, ADS, &read)?.value()? == json!(["lime"]));
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_confirmed_decrement_is_stored_with_its_lease() -> Result<()> {
    on_each_platform(|deployment| {
        const SEATS: &str = "/v1/data/bcounter/seats";
        let application = deployment.start("2")?;
        application.post(SEATS, &json!({"increment": 5}))?.value()?;
        let written = application.post(SEATS, &json!({"decrement": 1}))?;
        let stored = deployment.recover(application)?;
        ensure!(read_after(&stored, SEATS, &written)?.value()? == json!(4));
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn confirmed_write_is_stored_with_inherited_writes() -> Result<()> {
    on_each_platform(|deployment| {
        let application = deployment.start("10000")?;
        let node = deployment.node()?;
        application.begin_linger(120)?;
        await_that("the node knows the instance", || has_member(&node.client()?.get("/v1/members")?, "spin", "awake"))?;
        post(&node, ADS, &json!({"add": ["kiwi"]}))?;
        node.leave()?;
        // When the native node shuts down, the Spin instance continues writing under the node's
        // writer id. Wait for the shutdown by listing members, because that request does not make
        // the instance save its state.
        await_that("the node has left", || has_member(&application.get("/v1/members")?, "native", "gone"))?;
        let written = application.post(ADS, &json!({"add": ["lime"]}))?;
        ensure!(written.value()? == json!(["kiwi", "lime"]));
        let stored = deployment.recover(application)?;
        ensure!(read_after(&stored, ADS, &written)?.value()? == json!(["kiwi", "lime"]));
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn writes_of_peers_are_stored_before_a_read_reveals_them() -> Result<()> {
    on_each_platform(|deployment| {
        let node = deployment.node()?;
        // Write too much data to be stored as a delta, so that the Spin instance saves a full
        // checkpoint after it bootstraps from this node.
        let value = json!("x".repeat(50_000));
        let registers = (0..10).map(|number| format!("/v1/data/lwwregister/{number}"));
        registers.clone().try_for_each(|path| post(&node, &path, &json!({"set": value})).map(drop))?;
        let written = post(&node, ADS, &json!({"add": ["kiwi"]}))?;
        let application = deployment.start("10000")?;
        application.begin_linger(120)?;
        await_that("the set has arrived", || Ok(read_after(&application, ADS, &written)?.status == 200))?;
        ensure!(node.client()?.send("DELETE", ADS, &[], b"")?.status < 300);
        await_that("the deletion has arrived", || Ok(application.get(ADS)?.status == 404))?;
        let stored = deployment.recover(application)?;
        ensure!(read_after(&stored, ADS, &written)?.status == 404);
        for path in registers {
            ensure!(stored.read(&path)?.value()? == value, "{path} has another value");
        }
        node.kill()
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_write_of_a_peer_is_stored_before_a_stream_reveals_it() -> Result<()> {
    on_each_platform(|deployment| {
        let (node, application) = (deployment.node()?, deployment.start("128")?);
        let address = application.url().trim_start_matches("http://");
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(stream, "GET {SHOWN} HTTP/1.1\r\nhost: {address}\r\naccept: text/event-stream\r\n\r\n")?;
        let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
        ensure!(lines.any(|text| text.starts_with("data:")), "the stream did not begin");
        post(&node, SHOWN, &json!({"increment": 7}))?;
        ensure!(lines.any(|text| text.contains("\"value\":7")), "the stream did not report the write");
        ensure!(deployment.recover(application)?.read(SHOWN)?.value()? == json!(7));
        node.kill()
    })
}

/// Runs only on the emulator, whose store can be made to fail by moving its directory.
#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn while_the_store_fails_no_read_reveals_an_unstored_write() -> Result<()> {
    let deployment = SpinDeployment::new(SpinRuntime::Emulator)?;
    let application = SpinApplication::start_in_cluster(
        SpinRuntime::Emulator,
        &deployment.cluster,
        &deployment.state,
        &[("idle_ms", "60000")],
        &["--idle-ms", "120000"],
    )?;
    let increment = || application.post(SHOWN, &json!({"increment": 1}));
    let read = || application.read(SHOWN);
    increment()?.value()?;
    let (directory, moved) = (deployment.state.state(), deployment.state.state().with_extension("moved"));
    fs::rename(&directory, &moved)?;
    ensure!(read()?.value()? == json!(1), "stored data is readable");
    ensure!(increment()?.code()? == "unconfirmed");
    let held = read()?;
    ensure!(held.status == 503 && held.code()? == "no_replica" && held.header("retry-after").is_some(), "{held:?}");
    application.status()?;
    fs::rename(&moved, &directory)?;
    await_that("the write is stored", || Ok(application.get(SHOWN)?.value().is_ok_and(|value| value == 2)))?;
    ensure!(deployment.recover(application)?.read(SHOWN)?.value()? == json!(2));
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn idle_instance_shuts_down_while_a_peer_keeps_writing() -> Result<()> {
    on_each_platform(|deployment| {
        let (node, application) = (deployment.node()?, deployment.start("10000")?);
        while_incrementing(&node, || {
            application.post(SHOWN, &json!({"increment": 1}))?.value()?;
            // An instance that the platform has to drop stays awake or dormant in the list.
            await_that("the instance has left", || has_member(&node.client()?.get("/v1/members")?, "spin", "gone"))
        })
    })
}

/// The platform, cluster name and key-value store of one application.
pub struct SpinDeployment {
    platform: SpinRuntime,
    pub cluster: String,
    pub state: SpinStateDirectory,
}

impl SpinDeployment {
    pub fn new(platform: SpinRuntime) -> Result<Self> {
        Ok(Self { platform, cluster: fresh_cluster("spin"), state: SpinStateDirectory::new()? })
    }

    /// Starts the application, with instances that are recycled after `requests` requests.
    pub fn start(&self, requests: &str) -> Result<SpinApplication> {
        let arguments = self.platform.recycling_after(requests);
        SpinApplication::start_in_cluster(self.platform, &self.cluster, &self.state, &[], &arguments)
    }

    pub fn node(&self) -> Result<NodeProcess> {
        let node = NodeProcess::start(&self.cluster, "node", &[])?;
        node.await_ready()?;
        Ok(node)
    }

    /// Kills the application and restarts it without a broker. It then depends on the key-value
    /// store alone, since no peer can repair it and no trigger fires again.
    pub fn recover(&self, application: SpinApplication) -> Result<SpinApplication> {
        application.kill()?;
        let proxy = broker_proxy()?;
        proxy.cut();
        let broker = proxy_variables(&proxy)?;
        let mut variables: Vec<(&str, &str)> = broker.iter().map(|(name, value)| (*name, &**value)).collect();
        variables.push(("cluster", &self.cluster));
        SpinApplication::start_with(self.platform, &self.state, &variables, &[])
    }
}

fn on_each_platform(test: impl Fn(&SpinDeployment) -> Result<()>) -> Result<()> {
    SpinRuntime::on_each(|platform| test(&SpinDeployment::new(platform)?))
}

/// Makes a trigger remove `kiwi` from the set `ads`, in exactly four requests. Returns the response
/// to the read that showed the removal.
fn fire_trigger(application: &SpinApplication) -> Result<TestResponse> {
    application.post(ADS, &json!({"add": ["kiwi", "lime"]}))?.value()?;
    let trigger = json!({
        "when": {"type": "gcounter", "key": "shown", "until": 1},
        "write": [
            {"type": "orset", "key": "ads", "remove": ["kiwi"]},
            {"type": "gcounter", "key": "withdrawn", "increment": 1},
        ],
    });
    let defined = application.client()?.send("PUT", "/v1/triggers/kiwi", &[], trigger.to_string().as_bytes())?;
    ensure!(defined.status == 204, "{defined:?}");
    application.post(SHOWN, &json!({"increment": 1}))?.value()?;
    let wait = [("prefer".to_owned(), b"wait=30".to_vec())];
    let read = application.client()?.send("GET", "/v1/data/gcounter/withdrawn?until=1", &wait, b"")?;
    ensure!(read.value()? == json!(1), "{read:?}");
    Ok(read)
}

/// Reads with the session token of an earlier response.
fn read_after(application: &SpinApplication, path: &str, earlier: &TestResponse) -> Result<TestResponse> {
    let token = earlier.header("dayfly-context").with_context(|| format!("no session token: {earlier:?}"))?;
    application.client()?.send("GET", path, &[("dayfly-after".to_owned(), token.into())], b"")
}

fn has_member(members: &TestResponse, host: &str, state: &str) -> Result<bool> {
    let members = members.json()?;
    let members = members["members"].as_array().context("no members")?;
    Ok(members.iter().any(|member| member["host"] == host && member["state"] == state))
}

fn post(node: &NodeProcess, path: &str, body: &Value) -> Result<TestResponse> {
    let response = node.client()?.send("POST", path, &[], body.to_string().as_bytes())?;
    ensure!(response.status == 200, "{response:?}");
    Ok(response)
}
