//! Starts the application on a key-value store with a damaged value.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime};
use serde_json::json;

use super::durability::SpinDeployment;

const PRICE: &str = "/v1/data/lwwregister/price";

fn start(deployment: &SpinDeployment, has_log: bool) -> Result<SpinApplication> {
    let variables = [("broker_log", if has_log { "true" } else { "false" })];
    SpinApplication::start_in_cluster(SpinRuntime::Emulator, &deployment.cluster, &deployment.state, &variables, &[])
}

/// Stores "costs 100", and turns it into "costs 900". Returns the value's file.
fn store_damaged_price(deployment: &SpinDeployment, has_log: bool) -> Result<PathBuf> {
    let application = start(deployment, has_log)?;
    application.post(PRICE, &json!({"set": "costs 100"}))?.value()?;
    application.kill()?;
    let path = fs::read_dir(deployment.state.state())?.next().context("nothing is stored")??.path();
    let mut bytes = fs::read(&path)?;
    let at = bytes.windows(9).position(|it| it == b"costs 100").context("the price is not stored")?;
    bytes[at + 6] ^= 8;
    fs::write(&path, bytes)?;
    Ok(path)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn damaged_value_without_another_source_is_not_served() -> Result<()> {
    let deployment = SpinDeployment::new(SpinRuntime::Emulator)?;
    let path = store_damaged_price(&deployment, false)?;
    let application = start(&deployment, false)?;
    for _ in 0..2 {
        let read = application.get(PRICE)?;
        ensure!(read.status == 503 && String::from_utf8_lossy(&read.body).contains("is corrupt"), "{read:?}");
    }
    ensure!(path.exists());
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn damaged_value_is_replaced_with_the_data_of_the_broker_log() -> Result<()> {
    let deployment = SpinDeployment::new(SpinRuntime::Emulator)?;
    let path = store_damaged_price(&deployment, true)?;
    let application = start(&deployment, true)?;
    ensure!(application.read(PRICE)?.value()? == json!("costs 100"));
    await_that("the damaged value is deleted", || Ok(!path.exists()))?;
    ensure!(deployment.recover(application)?.read(PRICE)?.value()? == json!("costs 100"));
    Ok(())
}
