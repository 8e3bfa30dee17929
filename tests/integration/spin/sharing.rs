//! Tests that data which only a key-value store has reaches the other replicas, without a keeper.

use anyhow::{Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::node::fresh_cluster;
use serde_json::json;

use super::durability::SpinDeployment;
use super::inboxes;

const VISITS: &str = "/v1/data/gcounter/visits";

fn await_no_instance(cluster: &str) -> Result<()> {
    await_that("the instances have gone", || Ok(inboxes(cluster)?.iter().all(|name| !name.contains(".node.spin-"))))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn later_node_gets_the_stored_data_with_the_next_request() -> Result<()> {
    SpinRuntime::on_each(|runtime| {
        let deployment = SpinDeployment::new(runtime)?;
        let application = deployment.start("128")?;
        application.post(VISITS, &json!({"increment": 3}))?.value()?;
        await_no_instance(&deployment.cluster)?;
        let node = deployment.node()?;
        ensure!(application.read(VISITS)?.value()? == json!(3));
        await_no_instance(&deployment.cluster)?;
        let read = node.client()?.send("GET", VISITS, &[("dayfly-fresh".into(), "true".into())], b"")?;
        ensure!(read.value()? == json!(3) && node.status()?.complete, "{read:?}");
        node.leave()
    })
}

/// The pods of `spinapp.yaml` have separate stores, and need never run at the same time.
#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn pods_converge_through_the_broker_log() -> Result<()> {
    SpinRuntime::on_each(|runtime| {
        let (cluster, states) = (fresh_cluster("spin"), [SpinStateDirectory::new()?, SpinStateDirectory::new()?]);
        let start = |state| SpinApplication::start(runtime, &cluster, state, &[("fill_ms", "30000")]);
        let pods = [start(&states[0])?, start(&states[1])?];
        for (pod, count) in pods.iter().cycle().zip(1..=4) {
            let written = pod.post(VISITS, &json!({"increment": 1}))?;
            ensure!(written.value()? == json!(count), "{written:?}");
            await_no_instance(&cluster)?;
        }
        Ok(())
    })
}
