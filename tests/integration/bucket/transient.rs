//! Tests that transient object-store failures are retried on every code path. Each test queues a
//! fixed number of faults, then checks that all were injected and that no data was lost.

use std::iter::repeat_n;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::process::DayflyProcess;
use dayfly_tests::s3_proxy::{S3Fault, S3FaultProxy};
use serde_json::json;

use crate::bucket::garage::Garage;
use crate::bucket::{
    SAVE_ON_WRITE_ONLY, VISITS, expect, expect_startup_failure, expect_visits, function, increment, increment_times,
    program, up,
};

const SLOW_DOWN: S3Fault = S3Fault::Status(503, "SlowDown");

/// One fault of each kind that makes a request fail immediately. Retrying through all of them takes
/// 2 to 4 seconds.
const FAULTS: [S3Fault; 10] = [
    SLOW_DOWN,
    S3Fault::Status(500, "InternalError"),
    S3Fault::Status(429, "TooManyRequests"),
    S3Fault::Status(400, "RequestTimeout"),
    S3Fault::Status(200, "InternalError"),
    S3Fault::Reset,
    S3Fault::LostResponse,
    S3Fault::Truncated,
    S3Fault::Status(502, ""),
    SLOW_DOWN,
];

/// A Garage server behind a fault-injecting proxy.
struct FlakyStore {
    garage: Garage,
    proxy: S3FaultProxy,
}

impl FlakyStore {
    fn start() -> Result<Self> {
        let garage = Garage::start()?;
        Ok(Self { proxy: S3FaultProxy::start(garage.address())?, garage })
    }

    fn program(&self) -> Result<Command> {
        let mut command = program(&self.garage)?;
        command.env("AWS_ENDPOINT_URL_S3", &self.proxy.endpoint);
        Ok(command)
    }

    fn up(&self, arguments: &[&str]) -> Result<DayflyProcess> {
        let common = ["up", "--json", "--listen", "127.0.0.1:0", "--replicas", "1"];
        DayflyProcess::listening_in_process_group(self.program()?, &[&common, arguments].concat())
    }

    fn expect_all_faults_injected(&self) -> Result<()> {
        let left = self.proxy.clear();
        ensure!(left == 0, "the replica gave up with {left} faults left");
        Ok(())
    }

    /// Checks that all faults were injected, and that a new cluster loads `visits` directly from
    /// the store.
    fn expect_stored(&self, cluster: &str, visits: u64) -> Result<()> {
        self.expect_all_faults_injected()?;
        expect_visits(&up(&self.garage, &["--cluster", cluster])?, visits)
    }
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn startup_retries() -> Result<()> {
    let store = FlakyStore::start()?;
    increment_times(store.up(&SAVE_ON_WRITE_ONLY)?.url(), 3)?;
    // Inject faults into three startup requests: the first listing, the deletion of the object that
    // tests write access, and the listing that loads the checkpoint.
    store.proxy.inject("GET", FAULTS.into_iter().chain([S3Fault::Hang]));
    store.proxy.inject("DELETE", repeat_n(SLOW_DOWN, 5));
    store.proxy.inject("GET", FAULTS);
    expect_visits(&store.up(&[])?, 3)?;
    store.expect_all_faults_injected()
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn startup_waits_for_slow_listings() -> Result<()> {
    let store = FlakyStore::start()?;
    increment_times(store.up(&SAVE_ON_WRITE_ONLY)?.url(), 3)?;
    // Delay four listings beyond the initial timeout of 5 s. The host must raise its timeout, since
    // four timed-out attempts would use up the time allowed for retries.
    store.proxy.inject("GET /state?", repeat_n(S3Fault::Delay(Duration::from_secs(6)), 4));
    expect_visits(&store.up(&[])?, 3)?;
    store.expect_all_faults_injected()
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn a_stored_write_retries() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&SAVE_ON_WRITE_ONLY)?;
    store.proxy.inject("PUT", FAULTS);
    increment_times(cluster.url(), 1)?;
    store.proxy.inject("PUT", [S3Fault::Hang]);
    increment_times(cluster.url(), 1)?;
    drop(cluster);
    store.expect_stored("local", 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn a_periodic_save_retries_while_the_replica_stays_ready() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&["--save-seconds", "0.1"])?;
    let mut client = RawHttpClient::new(cluster.url())?;
    await_that("the replica is ready", || Ok(client.get("/readyz")?.status == 200))?;
    // Exclude the `LostResponse` fault, which lets the upload reach the bucket. The bucket then
    // stays empty until the final, successful attempt.
    store.proxy.inject("PUT", FAULTS.into_iter().filter(|fault| !matches!(fault, S3Fault::LostResponse)));
    increment_times(cluster.url(), 1)?;
    await_that("the write is saved", || {
        expect(&client.get("/readyz")?, 200, "")?;
        Ok(store.garage.bytes()? > 0)
    })?;
    drop(cluster);
    store.expect_stored("local", 1)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn a_shutdown_retries() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&["--confirm", "broker", "--save-seconds", "0"])?;
    increment_times(cluster.url(), 5)?;
    store.proxy.inject("PUT", FAULTS.into_iter().chain([S3Fault::Hang; 2]));
    cluster.shut_down()?;
    store.expect_stored("local", 5)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn node_with_keep_retries_final_save_past_freeze_timeout() -> Result<()> {
    let (store, cluster) = (FlakyStore::start()?, fresh_cluster("bucket"));
    let node = NodeProcess::start_in_process_group(
        store.program()?,
        &cluster,
        "a",
        &["--freeze-on-exit", "--save-seconds", "0"],
    )?;
    node.await_ready()?;
    increment_times(node.url(), 5)?;
    store.proxy.inject("PUT", [S3Fault::Hang, SLOW_DOWN, S3Fault::Hang]);
    let status = node.shut_down()?;
    ensure!(status.success(), "{status}");
    store.expect_stored(&cluster, 5)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn function_retries_startup_writes_and_save_before_freeze() -> Result<()> {
    let (store, cluster) = (FlakyStore::start()?, fresh_cluster("bucket"));
    for (visits, confirm) in [(1, "stored"), (2, "broker")] {
        let settings = [("AWS_ENDPOINT_URL_S3", &*store.proxy.endpoint), ("DAYFLY_CONFIRM", confirm)];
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
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn long_outage_is_reported_with_its_cause() -> Result<()> {
    let store = FlakyStore::start()?;
    let cluster = store.up(&SAVE_ON_WRITE_ONLY)?;
    increment_times(cluster.url(), 1)?;
    store.proxy.inject("", repeat_n(SLOW_DOWN, 1_000));
    expect(&increment(cluster.url())?, 503, "cannot be written: SlowDown")?;
    expect_startup_failure(&mut store.program()?, 1, "cannot be listed: SlowDown")?;
    store.proxy.clear();
    cluster.shut_down()?;
    store.expect_stored("local", 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn a_permanent_failure_is_not_retried() -> Result<()> {
    let store = FlakyStore::start()?;
    store.proxy.inject("", [S3Fault::Status(403, "AccessDenied")]);
    expect_startup_failure(&mut store.program()?, 1, "cannot be listed: AccessDenied")
}
