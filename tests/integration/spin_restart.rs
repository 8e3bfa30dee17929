//! Tests a broker restart while a Spin application is running.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::control::control;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use serde_json::json;

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_restart_of_the_broker_loses_nothing() -> Result<()> {
    let cluster = fresh_cluster("spinrestart");
    let node = NodeProcess::start(&cluster, "node", &[])?;
    node.await_ready()?;
    let state = SpinStateDirectory::new()?;
    let application = SpinApplication::start(SpinRuntime::Emulator, &cluster, &state, &[])?;
    let increment = || application.post("/v1/data/gcounter/n", &json!({"increment": 1}));
    // Keep one instance alive throughout, so that it has to reconnect.
    application.begin_linger(60)?;
    increment()?.value()?;
    control(&["stop_app"])?;
    let read = application.read("/v1/data/gcounter/n")?;
    let response = increment()?;
    control(&["start_app"])?;
    ensure!(read.value()? == json!(1), "{read:?}");
    ensure!(response.status == 503 && response.code()? == "unconfirmed", "{response:?}");
    // Unconfirmed writes are still applied, so count every attempt. Reading the count from Spin
    // could reach an instance that lags behind.
    let mut attempts = 2;
    await_that("writes are confirmed again", || {
        let response = increment()?;
        attempts += 1;
        ensure!(response.status == 200 || response.code()? == "unconfirmed", "{response:?}");
        thread::sleep(Duration::from_millis(100));
        Ok(response.status == 200)
    })?;
    let count = || node.client()?.get("/v1/data/gcounter/n")?.value();
    await_that("the native replica has every write, those that were not confirmed included", || {
        Ok(count().is_ok_and(|count| count == json!(attempts)))
    })
    .with_context(|| format!("{:?} of {attempts}: {:?}", count(), node.status()))?;
    application.kill()?;
    node.leave()
}
