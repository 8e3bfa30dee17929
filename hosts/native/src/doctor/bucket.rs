//! Checks the bucket of a bucket-only cluster.

use std::sync::Arc;

use dayfly_common::settings::{SettingValues, table};
use dayfly_engine::contract::Config;
use dayfly_engine::{
    BucketBroker, KeyLimits, Keys, Limits, Replica, ReplicaOptions, Runtime, SystemWorld, default_config,
};

use super::{Check, fail, ok};
use crate::{COMPONENT, replica};

const CANNOT_START: &str = "no replica can start until this is corrected";

pub(super) fn check(values: &SettingValues, bucket: &BucketBroker) -> Vec<Check> {
    let writes = match bucket.check_conditions() {
        Ok(()) => ok(format!("{bucket} enforces conditional writes")),
        Err(reason) => fail(format!("{bucket}: {reason}"), "no replica can write until this is corrected"),
    };
    let database = match bucket.check_database() {
        Ok(false) => ok("the prefix is empty, so the first replica will create a database".to_owned()),
        Ok(true) => match load(values, bucket.clone()) {
            Ok(()) => ok("a new replica can load the database".to_owned()),
            Err(error) => fail(format!("{error:#}"), CANNOT_START),
        },
        Err(reason) => fail(reason, CANNOT_START),
    };
    vec![writes, database]
}

/// Starts a replica, and kills it before it can write.
fn load(values: &SettingValues, bucket: BucketBroker) -> anyhow::Result<()> {
    let (cluster, store_bytes) = (values.text(&table::CLUSTER), values.number(&table::STORE_MIB) << 20);
    let cluster_keys = values.secret_given(&table::CLUSTER_KEYS).cloned();
    let keys = Keys { cluster: cluster.to_owned(), token_keys: None, cluster_keys };
    let limits = Limits::for_store(2, store_bytes, KeyLimits::default());
    let runtime = Runtime::with_compile_notice(COMPONENT, limits, || eprintln!("dayfly: {}", replica::COMPILING))?;
    let runtime = runtime.with_keys(keys).map_err(anyhow::Error::msg)?;
    let options = ReplicaOptions::standing(Config { store_bytes, ..default_config(cluster) });
    replica::run_on_this_thread(async |_| {
        let started = Replica::start(&runtime, Arc::new(bucket), SystemWorld, options).await;
        started.map(|replica| replica.kill()).map_err(|error| anyhow::anyhow!("{error}"))
    })
}
