//! Tests that transient object-store failures are retried on every code path. Each test queues a
//! fixed number of faults, then checks that all were injected and that no data was lost.

use std::iter::repeat_n;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::client::Client;
use dayfly_tests::node::{Node, fresh_cluster};
use dayfly_tests::process::Process;
use serde_json::json;

use crate::garage::Garage;
use crate::proxy::{Fault, Proxy};
use crate::{ONLY_CONFIRMED, VISITS, count, expect, expect_visits, function, increment, program, refuses, up};

const SLOW_DOWN: Fault = Fault::Status(503, "SlowDown");

/// Faults of every kind that fails immediately. Retrying all of them takes 2 to 4 seconds.
const FAULTS: [Fault; 10] = [
    SLOW_DOWN,
    Fault::Status(500, "InternalError"),
    Fault::Status(429, "TooManyRequests"),
    Fault::Status(400, "RequestTimeout"),
    Fault::Status(200, "InternalError"),
    Fault::Reset,
    Fault::LostResponse,
    Fault::Truncated,
    Fault::Status(502, ""),
    SLOW_DOWN,
];

/// A Garage server behind a fault-injecting proxy.
struct FlakyStore {
    garage: Garage,
    proxy: Proxy,
}

impl FlakyStore {
    fn start() -> Result<Self> {
        let garage = Garage::start()?;
        Ok(Self { proxy: Proxy::start(garage.address())?, garage })
    }

    fn program(&self) -> Result<Command> {
        let mut command = program(&self.garage)?;
        command.env("AWS_ENDPOINT_URL_S3", &self.proxy.endpoint);
        Ok(command)
    }

    fn up(&self, arguments: &[&str]) -> Result<Process> {
        let common = ["up", "--json", "--listen", "127.0.0.1:0", "--replicas", "1"];
        Process::listening_apart(self.program()?, &[&common, arguments].concat())
    }

    fn expect_all_faults_met(&self) -> Result<()> {
        let left = self.proxy.clear();
        ensure!(left == 0, "the replica gave up with {left} faults left");
        Ok(())
    }

    /// Checks that all faults were injected, and that a new cluster loads `visits` directly from
    /// the store.
    fn expect_stored(&self, cluster: &str, visits: u64) -> Result<()> {
        self.expect_all_faults_met()?;
        expect_visits(&up(&self.garage, &["--cluster", cluster])?, visits)
    }
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_start_retries() -> Result<()> {
    let store = FlakyStore::start()?;
    count(store.up(&ONLY_CONFIRMED)?.url(), 3)?;
    // Fail the first listing, the deletion of the write-probe object, and the listing for the load.
    store.proxy.inject("GET", FAULTS.into_iter().chain([Fault::Hang]));
    store.proxy.inject("DELETE", repeat_n(SLOW_DOWN, 5));
    store.proxy.inject("GET", FAULTS);
    expect_visits(&store.up(&[])?, 3)?;
    store.expect_all_faults_met()
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_start_waits_for_listings_that_take_longer_than_other_requests_may() -> Result<()> {
    let store = FlakyStore::start()?;
    count(store.up(&ONLY_CONFIRMED)?.url(), 3)?;
    // Four timeouts of 5 s would use up the time for retries.
    store.proxy.inject("GET /state?", repeat_n(Fault::Delay(Duration::from_secs(6)), 4));
    expect_visits(&store.up(&[])?, 3)?;
    store.expect_all_faults_met()
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_stored_write_retries() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&ONLY_CONFIRMED)?;
    store.proxy.inject("PUT", FAULTS);
    count(cluster.url(), 1)?;
    store.proxy.inject("PUT", [Fault::Hang]);
    count(cluster.url(), 1)?;
    drop(cluster);
    store.expect_stored("local", 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_periodic_save_retries_while_the_replica_stays_ready() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&["--save-seconds", "0.1"])?;
    let mut client = Client::new(cluster.url())?;
    await_that("the replica is ready", || Ok(client.get("/readyz")?.status == 200))?;
    // Exclude `LostResponse`, so that the bucket stays empty until the last attempt.
    store.proxy.inject("PUT", FAULTS.into_iter().filter(|fault| !matches!(fault, Fault::LostResponse)));
    count(cluster.url(), 1)?;
    await_that("the write is saved", || {
        expect(&client.get("/readyz")?, 200, "")?;
        Ok(store.garage.bytes()? > 0)
    })?;
    drop(cluster);
    store.expect_stored("local", 1)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_shutdown_retries() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&["--save-seconds", "0"])?;
    count(cluster.url(), 5)?;
    store.proxy.inject("PUT", FAULTS.into_iter().chain([Fault::Hang; 2]));
    cluster.end()?;
    store.expect_stored("local", 5)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_node_that_keeps_its_inbox_retries_for_longer_than_a_freeze() -> Result<()> {
    let (store, cluster) = (FlakyStore::start()?, fresh_cluster("bucket"));
    let node = Node::start_apart(store.program()?, &cluster, "a", &["--keep", "--save-seconds", "0"])?;
    node.await_ready()?;
    count(node.url(), 5)?;
    store.proxy.inject("PUT", [Fault::Hang, SLOW_DOWN, Fault::Hang]);
    let status = node.end()?;
    ensure!(status.success(), "{status}");
    store.expect_stored(&cluster, 5)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_function_retries_its_start_a_stored_write_and_the_save_before_a_freeze() -> Result<()> {
    let (store, cluster) = (FlakyStore::start()?, fresh_cluster("bucket"));
    for (visits, confirm) in [(1, "stored"), (2, "broker")] {
        let settings = [
            ("AWS_ENDPOINT_URL_S3", &*store.proxy.endpoint),
            ("DAYFLY_CONFIRM", confirm),
            ("DAYFLY_FILL_SECONDS", "0"),
        ];
        store.proxy.inject("GET", FAULTS.into_iter().take(6));
        store.proxy.inject("PUT", FAULTS.into_iter().take(6));
        let function = function(&store.garage, &cluster, &settings)?;
        expect(&function.post(VISITS, &json!({"increment": 1}))?, 200, "")?;
        function.await_frozen()?;
        function.kill()?;
        store.expect_stored(&cluster, visits)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn an_outage_that_outlasts_the_deadline_is_reported_with_its_cause() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&ONLY_CONFIRMED)?;
    count(cluster.url(), 1)?;
    store.proxy.inject("", repeat_n(SLOW_DOWN, 1_000));
    expect(&increment(cluster.url())?, 503, "cannot be written: SlowDown")?;
    refuses(&mut store.program()?, 1, "cannot be listed: SlowDown")?;
    store.proxy.clear();
    cluster.end()?;
    store.expect_stored("local", 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --all"]
fn a_permanent_failure_is_not_retried() -> Result<()> {
    let store = FlakyStore::start()?;
    store.proxy.inject("", [Fault::Status(403, "AccessDenied")]);
    refuses(&mut store.program()?, 1, "cannot be listed: AccessDenied")
}
