//! Runs the conformance suite and the features that depend on the store.

use std::path::Path;
use std::{env, fs};

use anyhow::{Result, ensure};
use dayfly_test_support::ScratchPath;
use dayfly_tests::bucket_only::{BucketCluster, BucketHost};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::function::{FunctionCode, SimulatedFunction, layer_directory};
use dayfly_tests::program::UpProcess;
use dayfly_tests::sample;
use serde_json::{Value, json};

use super::{dayfly, read, read_fresh};
use crate::bucket::{VISITS, expect, expect_startup_failure, increment_times};

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn conformance_passes_on_every_host() -> Result<()> {
    BucketHost::on_each(|host, cluster| {
        let deployment = cluster.start(host, &[])?;
        // One host of the engine and one of the runtime always run every scenario.
        let is_sampled =
            env::var_os(sample::VARIABLE).is_some() && !matches!(host, BucketHost::Node | BucketHost::Spin(_));
        let (filter, least) = if is_sampled { (&["--filter", "host_"][..], 9) } else { (&[][..], 100) };
        let report = dayfly(&[&["conformance", "--json", "--url", &deployment.url], filter].concat())?;
        let report: Value = serde_json::from_str(&report)?;
        println!("{host:?}: {} passed", report["passed"]);
        ensure!(report["passed"].as_u64() >= Some(least) && report["left"].is_null(), "{report}");
        Ok(())
    })
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn export_and_import_move_data_between_the_modes() -> Result<()> {
    let (cluster, path) = (BucketCluster::new()?, ScratchPath::new("export.jsonl"));
    let line = |number| format!("{{\"type\":\"gcounter\",\"key\":\"{number}\",\"value\":{number}}}\n");
    let file = format!("{{\"dayfly_export\":1}}\n{}{{\"end\":true}}\n", (1_000..6_000).map(line).collect::<String>());
    let import = |url: &str, file: &str| {
        fs::write(&path, file)?;
        dayfly(&["import", &path.to_string_lossy(), "--url", url])
    };
    let export = |url: &str| dayfly(&["export", "--url", url]);
    let with_broker = UpProcess::up(&["--replicas", "1"])?;
    import(with_broker.url(), &file)?;
    import(&cluster.start(BucketHost::Node, &[])?.url, &export(with_broker.url())?)?;
    for host in BucketHost::all() {
        ensure!(export(&cluster.start(host, &[])?.url)? == file, "the export of {host:?} differs");
    }
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn log_is_sealed_and_its_key_can_be_rotated() -> Result<()> {
    const KEYS: &str = "DAYFLY_CLUSTER_KEYS";
    let cluster = BucketCluster::new()?;
    let (old, new) = (dayfly(&["token", "key"])?, dayfly(&["token", "key"])?);
    let (old, new) = (old.trim(), new.trim());
    increment_times(&cluster.start(BucketHost::Node, &[(KEYS, old)])?.url, 2)?;
    let head = cluster.store.request("GET", &cluster.object("head"), &[])?;
    ensure!(!String::from_utf8_lossy(&head).contains("visits"), "the head shows the key's name");
    expect_startup_failure(cluster.program()?.env(KEYS, new), 1, "key")?;
    expect_startup_failure(&mut cluster.program()?, 1, "key")?;

    let both = cluster.start(BucketHost::Node, &[(KEYS, &format!("{new},{old}"))])?;
    ensure!(RawHttpClient::new(&both.url)?.post("/v1/snapshot", b"")?.status < 300);
    drop(both);
    for host in BucketHost::all() {
        expect(&read(&cluster.start(host, &[(KEYS, new)])?.url, VISITS)?, 200, "\"value\":2")?;
    }
    Ok(())
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn full_store_opens_whole_and_accepts_deletions() -> Result<()> {
    let cluster = BucketCluster::new()?;
    let start = || cluster.start(BucketHost::Node, &[("DAYFLY_STORE_MIB", "1")]);
    let (path, body) =
        (|number| format!("/v1/data/lwwregister/{number}"), json!({"set": "x".repeat(30_000)}).to_string());
    let (node, mut stored) = (start()?, 0);
    let refusal = loop {
        match RawHttpClient::new(&node.url)?.post(&path(stored), body.as_bytes())? {
            response if response.status == 200 && stored < 100 => stored += 1,
            response => break response,
        }
    };
    expect(&refusal, 507, "")?;
    let other = start()?;
    for number in 0..stored {
        expect(&read(&other.url, &path(number))?, 200, "xxx")?;
        expect(&RawHttpClient::new(&other.url)?.send("DELETE", &path(number), &[], b"")?, 204, "")?;
    }
    expect(&read_fresh(&node.url, &path(0))?, 404, "")?;
    expect(&RawHttpClient::new(&node.url)?.post(&path(0), body.as_bytes())?, 200, "")
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn handler_of_the_template_counts_across_kills() -> Result<()> {
    let handler = Path::new(env!("CARGO_MANIFEST_DIR")).join("../hosts/lambda/templates/layer/function/app.handler");
    let (code, cluster) = (FunctionCode::python(&handler)?.with_layer(layer_directory()?), BucketCluster::new()?);
    for total in 1..=3 {
        let function = SimulatedFunction::start_code(&code, &cluster.name, &cluster.variables())?;
        assert_eq!(function.invoke(json!({"page": "home"}))?.response()?, json!({"visits": total}));
        function.kill()?;
    }
    Ok(())
}
