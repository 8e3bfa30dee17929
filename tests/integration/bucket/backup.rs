//! Tests `dayfly save` with a bucket, and restoring from a copy of the objects.

use std::process::{Command, Output};

use anyhow::{Result, ensure};
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::process::program_file;
use serde_json::json;

use crate::bucket::garage::Garage;
use crate::bucket::{expect, expect_visits, function, increment_times, program, up};

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn copied_objects_restore_the_state_of_a_forced_save() -> Result<()> {
    let (garage, cluster) = (&Garage::start()?, fresh_cluster("backup"));
    let node = NodeProcess::start_in_process_group(program(garage)?, &cluster, "a", &["--save-seconds", "0"])?;
    increment_times(node.url(), 3)?;
    ensure!(save(node.url())?.status.success());
    garage.copy("some/prefix/", "backup/")?;
    increment_times(node.url(), 1)?;
    ensure!(save(node.url())?.status.success());
    node.kill()?;
    expect_visits(&up(garage, &["--cluster", &cluster])?, 4)?;
    expect_visits(&up(garage, &["--cluster", &cluster, "--data", "s3://state/backup"])?, 3)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn forced_save_fails_until_the_bucket_accepts_it() -> Result<()> {
    let garage = &Garage::start()?;
    let cluster = up(garage, &["--confirm", "broker", "--save-seconds", "0"])?;
    garage.permit("deny --write")?;
    increment_times(cluster.url(), 2)?;
    let denied = save(cluster.url())?;
    ensure!(
        denied.status.code() == Some(1) && String::from_utf8_lossy(&denied.stderr).contains("AccessDenied"),
        "{denied:?}"
    );
    garage.permit("allow --write")?;
    ensure!(save(cluster.url())?.status.success());
    drop(cluster);
    expect_visits(&up(garage, &[])?, 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn function_names_the_alternative_to_a_forced_save() -> Result<()> {
    let garage = &Garage::start()?;
    expect(&function(garage, &fresh_cluster("backup"), &[])?.post("/v1/save", &json!({}))?, 404, "confirm=stored")
}

fn save(url: &str) -> Result<Output> {
    Ok(Command::new(program_file()?).args(["save", "--url", url]).output()?)
}
