//! Tests the warnings about a cluster whose exchange is federated between two virtual hosts.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_tests::control::{control, enable_plugin};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::process::program_file;
use serde_json::{Value, json};

use crate::rabbitmq::write;

/// Returns the verdict of the federation check of `dayfly doctor`.
fn verdict(cluster: &str) -> Result<Value> {
    let mut doctor = Command::new(program_file()?);
    doctor.args(["doctor", "--json", "--broker", &broker_url()?, "--cluster", cluster]);
    let report: Value = serde_json::from_slice(&doctor.output()?.stdout)?;
    let mut checks = report["checks"].as_array().into_iter().flatten();
    let check = checks.find(|check| check.to_string().contains("one logical broker"));
    let check = check.with_context(|| format!("no federation check in {report}"))?;
    ensure!(!check.to_string().contains("cannot check"), "{check}");
    Ok(check["verdict"].clone())
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn log_and_doctor_warn_about_a_federated_exchange() -> Result<()> {
    // The other virtual host, the upstream and the policy are all named after the cluster.
    let cluster = fresh_cluster("federated");
    let upstream = format!("{}{cluster}", broker_url()?);
    enable_plugin("rabbitmq_federation")?;
    control(&["add_vhost", &cluster])?;
    control(&["set_permissions", "-p", &cluster, "guest", ".*", ".*", ".*"])?;
    let remote = NodeProcess::start_at(&upstream, &cluster, "remote", &[])?;
    remote.await_ready()?;

    let log = ScratchPath::new("federation-log");
    let warnings = || anyhow::Ok(fs::read_to_string(&log)?.matches("one logical broker").count());
    let start_local = || {
        let mut command = Command::new(program_file()?);
        command.stderr(File::create(&log)?);
        NodeProcess::start_in_process_group(command, &cluster, "local", &["--log-level", "warn"])
    };
    let local = start_local()?;
    local.await_ready()?;
    ensure!(verdict(&cluster)? == "ok" && warnings()? == 0, "a warning without federation");
    local.leave()?;

    control(&["set_parameter", "federation-upstream", &cluster, &json!({"uri": upstream}).to_string()])?;
    let (pattern, policy) = (format!(r"^dayfly\.{cluster}\."), json!({"federation-upstream": cluster}));
    control(&["set_policy", "--apply-to", "exchanges", &cluster, &pattern, &policy.to_string()])?;
    let increment = || write(&remote, "/v1/data/gcounter/n", r#"{"increment":1}"#);
    await_that("doctor sees a forwarded write without a local replica", || {
        std::thread::scope(|scope| {
            let doctor = scope.spawn(|| verdict(&cluster));
            await_that("doctor exits", || increment().map(|()| doctor.is_finished()))?;
            Ok(doctor.join().expect("the thread does not panic")? == "warn")
        })
    })?;

    let local = start_local()?;
    await_that("the replica warns", || increment().and_then(|()| Ok(warnings()? > 0)))?;
    remote.leave()?;
    control(&["clear_parameter", "federation-upstream", &cluster])?;
    await_that("doctor finds the replica's record without any traffic", || Ok(verdict(&cluster)? == "warn"))?;
    ensure!(warnings()? == 1, "the warning is repeated for each message");
    local.kill()
}
