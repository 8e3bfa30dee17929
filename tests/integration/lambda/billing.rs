//! Tests that an invocation ends long before its deadline, whatever the function's peers do.

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::counter::while_incrementing;
use dayfly_tests::function::SimulatedFunction;
use dayfly_tests::node::{NodeProcess, fresh_cluster};

/// The default mode, and the one for a cluster without storage.
const MODES: [&[(&str, &str)]; 2] = [&[], &[("DAYFLY_LINGER", "quiet:1")]];

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_is_frozen_while_a_peer_keeps_writing() -> Result<()> {
    let cluster = fresh_cluster("billing");
    while_incrementing(&NodeProcess::start(&cluster, "peer", &[])?, || {
        MODES.iter().try_for_each(|mode| {
            let function = SimulatedFunction::start(&cluster, mode)?;
            for _ in 0..2 {
                function.get("/v1/keys")?;
                // This wait times out before the invocation's deadline.
                function.await_frozen().with_context(|| format!("{mode:?}"))?;
            }
            function.kill()
        })
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn frozen_replica_is_listed_as_dormant() -> Result<()> {
    let cluster = fresh_cluster("billing");
    let witness = NodeProcess::start(&cluster, "witness", &[])?;
    witness.await_ready()?;
    let functions =
        MODES.map(|mode| SimulatedFunction::start(&cluster, mode)).into_iter().collect::<Result<Vec<_>>>()?;
    for function in &functions {
        ensure!(function.get("/v1/keys")?.status == 200);
    }
    // This wait times out before the invocations' deadlines.
    await_that("both replicas are dormant", || {
        let listed = witness.client()?.get("/v1/members")?.json()?;
        let members = listed["members"].as_array().context("no members")?;
        Ok(members.iter().filter(|member| member["state"] == "dormant").count() == MODES.len())
    })
}
