//! Runs the simulation of all features (`tests/simulation/src/features.rs`) through a rolling
//! upgrade from an earlier component. It uses a tenth of `DAYFLY_SEEDS` seeds, starting at
//! `DAYFLY_FIRST_SEED`.

use std::path::Path;

use anyhow::{Result, ensure};
use dayfly_core::config::Config;
use dayfly_tests::component::ComponentFactory;
use dayfly_tests::instance::{CoreFactory, InstanceFactory};
use dayfly_tests::simulation::client::{get_request, json_request};
use dayfly_tests::simulation::cluster::SimCluster;
use dayfly_tests::simulation::features::{Situation, run_seeds};
use dayfly_tests::simulation::node::SimNodeId;
use dayfly_tests::simulation::plan::SimPlan;
use dayfly_tests::simulation::seeds::{fraction, occurred, require_coverage, seeds};
use serde_json::json;

use crate::cluster::Side;
use crate::earlier::EarlierComponent;

const AWAKE_MS: u64 = 10_000;

/// Runs random clusters that are upgraded from `earlier`, and checks them against the model.
pub fn all_features(earlier: &EarlierComponent) -> Result<()> {
    let factory = ComponentFactory(earlier.runtime(Side::Earlier)?);
    let report = run_seeds(fraction(seeds(200), 10), Some(&factory));
    let histories = Path::new(env!("CARGO_TARGET_TMPDIR")).join("features-upgraded");
    report.save_histories(&histories)?;
    ensure!(report.violations.is_empty(), "{report}");
    Ok(())
}

/// Checks that the runs of [`all_features`] include a TTL that outlasts the upgrade.
pub fn coverage(earlier: &EarlierComponent) -> Result<()> {
    const PINNED: &[u64] = &[1];
    let factory = ComponentFactory(earlier.runtime(Side::Earlier)?);
    require_coverage(PINNED, [Situation::ReadOfTtlFromMixedCluster], |seed| {
        let report = run_seeds(seed..seed + 1, Some(&factory));
        ensure!(report.violations.is_empty(), "{report}");
        Ok(occurred(report.situations))
    })
}

/// Checks that a replica still writes TTLs in a format that the earlier version can read, even
/// after being disconnected for so long that it has forgotten the other members.
pub fn long_outage(earlier: &EarlierComponent) -> Result<()> {
    let factory = ComponentFactory(earlier.runtime(Side::Earlier)?);
    let (mut cluster, [older, newer]) = mixed_pair(&factory, |config| config.retention_ms = 30_000)?;
    cluster.disconnect(newer);
    cluster.run_for(60_000)?;
    let path = "/v1/data/gcounter/k";
    cluster.query(newer, &json_request("POST", path, &json!({"increment": 1, "expires_in": 600})))?;
    cluster.reconnect(newer);
    cluster.run_for(20_000)?;
    let response = cluster.query(older, &get_request(path))?;
    ensure!(response.status == 200, "the older replica responds with {}", String::from_utf8_lossy(&response.body));
    Ok(())
}

/// Starts a replica of `earlier` and then a current one, and lets them meet.
pub fn mixed_pair(earlier: &ComponentFactory, adjust: fn(&mut Config)) -> Result<(SimCluster<'_>, [SimNodeId; 2])> {
    let mut plan = SimPlan { folds: true, is_broker_ordered: true, awake_ms: AWAKE_MS, ..SimPlan::fault_free() };
    adjust(&mut plan.config);
    let founder = Config { bootstrap_ms: 0, ..plan.config.clone() };
    let mut cluster = SimCluster::new(0, plan, earlier);
    let older = cluster.start(founder, 0)?;
    cluster.keep_awake(older, AWAKE_MS)?;
    let newer = join(&mut cluster, &CoreFactory)?;
    Ok((cluster, [older, newer]))
}

/// Starts a further replica, and lets it bootstrap.
pub fn join<'f>(cluster: &mut SimCluster<'f>, factory: &'f dyn InstanceFactory) -> Result<SimNodeId> {
    cluster.factory = factory;
    let id = cluster.start(cluster.plan.config.clone(), 0)?;
    cluster.keep_awake(id, AWAKE_MS)?;
    cluster.run_for(3_000)?;
    Ok(id)
}
