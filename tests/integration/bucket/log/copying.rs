//! Tests the copy in slices, which compacts the log when no whole snapshot can be uploaded.

use anyhow::{Result, bail, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_tests::bucket_only::{BucketCluster, BucketHost};
use dayfly_tests::client::RawHttpClient;
use serde_json::json;

use super::{dayfly, read};
use crate::bucket::expect;

const VALUE_BYTES: usize = 30_000;
const WRITES_MAX: usize = 400;

fn path(key: usize) -> String {
    format!("/v1/data/lwwregister/{key}")
}

fn write(url: &str, key: usize, version: usize) -> Result<TestResponse> {
    let body = json!({"set": format!("<{version}>{}", "x".repeat(VALUE_BYTES))});
    RawHttpClient::new(url)?.post(&path(key), body.to_string().as_bytes())
}

/// Writes new keys until the store is full, and returns their number.
fn fill(url: &str) -> Result<usize> {
    let mut keys = 0;
    loop {
        match write(url, keys, 0)? {
            response if response.status == 200 && keys < 100 => keys += 1,
            response => return expect(&response, 507, "").map(|()| keys),
        }
    }
}

/// Replaces values until a second copy has replaced the first, and returns each key's version.
fn replace_until_copied_twice(cluster: &BucketCluster, url: &str, keys: usize) -> Result<Vec<usize>> {
    let mut versions = vec![0; keys];
    for version in 1..=WRITES_MAX {
        let key = version % (keys / 2);
        expect(&RawHttpClient::new(url)?.send("DELETE", &path(key), &[], b"")?, 204, "")?;
        expect(&write(url, key, version)?, 200, "")?;
        versions[key] = version;
        if cluster.proxy.take_requests().iter().any(|request| request.starts_with("DELETE snapshot-")) {
            return Ok(versions);
        }
    }
    bail!("no snapshot was replaced in {WRITES_MAX} writes")
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn full_and_sealed_store_is_compacted_in_slices() -> Result<()> {
    let key = dayfly(&["token", "key"])?;
    let settings = [("DAYFLY_STORE_MIB", "1"), ("DAYFLY_CLUSTER_KEYS", key.trim())];
    BucketHost::on_each(|host, cluster| {
        cluster.proxy.limit_snapshots(VALUE_BYTES);
        let writer = cluster.start(host, &settings)?;
        let versions = replace_until_copied_twice(cluster, &writer.url, fill(&writer.url)?)?;
        drop(writer);

        // Half of the keys were written only once, so only the slices still have them.
        let listing = cluster.store.request("GET", &format!("?list-type=2&prefix=log%2F{}%2F", cluster.name), &[])?;
        let listing = String::from_utf8(listing)?;
        ensure!(listing.contains("/segment-") && !listing.contains("/segment-0000000000000000-"), "{listing}");
        let reader = cluster.start(BucketHost::Node, &settings)?;
        let mut versions = versions.iter().enumerate();
        versions.try_for_each(|(key, version)| expect(&read(&reader.url, &path(key))?, 200, &format!("<{version}>")))
    })
}
