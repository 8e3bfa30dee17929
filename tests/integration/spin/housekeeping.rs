//! Counts what the emulator's key-value store does for writes and for compaction.

use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime};
use serde_json::{Value, json};

use super::durability::SpinDeployment;

const VISITS: &str = "/v1/data/gcounter/visits";

/// Repeats an idempotent write, since the broker's confirm can time out on a busy machine.
fn post_until_confirmed(application: &SpinApplication, path: &str, body: &Value) -> Result<()> {
    await_that("the write is confirmed", || {
        let response = application.post(path, body)?;
        ensure!(response.status == 200 || response.code()? == "unconfirmed", "{response:?}");
        Ok(response.status == 200)
    })
}

fn count(application: &SpinApplication, name: &str) -> Result<u64> {
    application.stats()?["kv"][name].as_u64().with_context(|| format!("the store does not count {name}"))
}

/// Stores a counter of 1 in this many deltas.
fn store_deltas(deployment: &SpinDeployment, copies: u64) -> Result<()> {
    let application = deployment.start("1")?;
    application.post(VISITS, &json!({"increment": 1}))?.value()?;
    application.kill()?;
    let delta = fs::read_dir(deployment.state.state())?.next().context("nothing is stored")??.path();
    let name = delta.to_str().and_then(|path| path.strip_suffix("-delta")).context("the value is no delta")?;
    (1..copies).try_for_each(|number| Ok(fs::copy(&delta, format!("{name}{number}-delta")).map(drop)?))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn many_deltas_are_read_and_deleted_in_few_calls() -> Result<()> {
    let deployment = SpinDeployment::new(SpinRuntime::Emulator)?;
    store_deltas(&deployment, 1_000)?;
    let application = SpinApplication::start(SpinRuntime::Emulator, &deployment.cluster, &deployment.state, &[])?;
    ensure!(application.post(VISITS, &json!({"increment": 1}))?.value()? == json!(2));
    await_that("the deltas are compacted", || Ok(count(&application, "keys")? < 5))?;
    let calls = count(&application, "gets")? + count(&application, "deletes")?;
    ensure!(calls < 20, "{}", application.stats()?);
    ensure!(deployment.recover(application)?.read(VISITS)?.value()? == json!(2));
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn overwrite_of_another_writers_value_is_stored_as_one_part() -> Result<()> {
    let deployment = SpinDeployment::new(SpinRuntime::Emulator)?;
    for number in 0..2 {
        let application = deployment.start("1")?;
        application.post("/v1/data/lwwregister/theme", &json!({"set": number}))?.value()?;
        application.kill()?;
    }
    let mut parts = Vec::new();
    for file in fs::read_dir(deployment.state.state())? {
        parts.push(String::from_utf8_lossy(&fs::read(file?.path())?).matches("-delta").count());
    }
    ensure!(parts.len() >= 2 && parts.iter().all(|count| *count == 1), "{parts:?}");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn instance_that_serves_one_request_compacts_an_overgrown_store() -> Result<()> {
    let deployment = SpinDeployment::new(SpinRuntime::Emulator)?;
    store_deltas(&deployment, 2_100)?;
    let application = deployment.start("1")?;
    ensure!(application.read(VISITS)?.value()? == json!(1));
    ensure!(count(&application, "keys")? < 5, "{}", application.stats()?);
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn concurrent_writes_to_a_large_store_cost_about_their_own_size() -> Result<()> {
    const KEYS: usize = 20_000;
    const WRITERS: usize = 16;
    const WRITES_EACH: usize = 50;
    let deployment = SpinDeployment::new(SpinRuntime::Emulator)?;
    let application = deployment.start("128")?;
    for first in (0..KEYS).step_by(500) {
        let set = |key: usize| json!({"type": "lwwregister", "key": key.to_string(), "set": "x".repeat(40)});
        post_until_confirmed(&application, "/v1/batch", &(first..first + 500).map(set).collect())?;
    }
    await_that("the instances have gone", || Ok(application.stats()?["instances"] == 0))?;
    let (stored, written) = (count(&application, "stored_bytes")?, count(&application, "set_bytes")?);

    let path = |writer, number| format!("/v1/data/lwwregister/{}", (writer * WRITES_EACH + number) * 997 % KEYS);
    let write = |writer| {
        (0..WRITES_EACH).try_for_each(|it| post_until_confirmed(&application, &path(writer, it), &json!({"set": it})))
    };
    thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        writers.into_iter().try_for_each(|writer| writer.join().expect("no writer panics"))
    })?;
    // A delta has about 200 bytes. One pass over the state may have been due anyway.
    let (stats, allowed) = (application.stats()?, 1_000 * (WRITERS * WRITES_EACH) as u64 + stored);
    ensure!(count(&application, "set_bytes")? - written < allowed, "{written} bytes before: {stats}");
    ensure!(count(&application, "repeated_deletes")? * 10 < count(&application, "deleted_keys")?, "{stats}");

    let recovered = deployment.recover(application)?;
    ensure!(recovered.read("/v1/status")?.json()?["keys"] == KEYS);
    for writer in 0..WRITERS {
        ensure!(recovered.read(&path(writer, WRITES_EACH - 1))?.value()? == json!(WRITES_EACH - 1));
    }
    Ok(())
}
