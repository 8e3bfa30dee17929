//! Runs the current version beside 0.2.0, which deletes values that a later release has renewed.

use anyhow::{Result, ensure};
use dayfly_core::config::Config;
use dayfly_core::http::Request;
use dayfly_tests::component::ComponentFactory;
use dayfly_tests::instance::CoreFactory;
use dayfly_tests::simulation::client::get_request;
use dayfly_tests::simulation::cluster::SimCluster;
use dayfly_tests::simulation::plan::SimPlan;

use crate::cluster::Side;
use crate::earlier::EarlierComponent;

const RELEASE_0_2_0: &str = "34170a2852c3fd271bffa2caec259e391dd51a6d";
const AWAKE_MS: u64 = 10_000;
const CART: &str = "/v1/data/orset/cart";

fn post(path: &str, body: &str) -> Request {
    Request { method: "POST".into(), body: body.into(), ..get_request(path) }
}

/// Checks that a renewal is rejected while 0.2.0 runs, and takes effect once that has stopped.
pub fn writes_wait_until_it_stops() -> Result<()> {
    let factory = ComponentFactory(EarlierComponent::stored(RELEASE_0_2_0)?.runtime(Side::Earlier)?);
    let plan = SimPlan { folds: true, is_broker_ordered: true, awake_ms: AWAKE_MS, ..SimPlan::fault_free() };
    let config = plan.config.clone();
    let mut cluster = SimCluster::new(0, plan, &factory);
    let older = cluster.start(Config { bootstrap_ms: 0, ..config.clone() }, 0)?;
    cluster.keep_awake(older, AWAKE_MS)?;
    cluster.factory = &CoreFactory;
    let newer = cluster.start(config, 0)?;
    cluster.keep_awake(newer, AWAKE_MS)?;
    cluster.run_for(3_000)?;

    let batch = r#"[{"type":"orset","key":"cart","add":["pears"]},
        {"type":"orset","key":"cart","expire":true,"expires_in":300}]"#;
    ensure!(cluster.query(older, &post("/v1/batch", batch))?.status == 200, "0.2.0 rejects the cart");
    cluster.run_for(3_000)?;
    let renewal = post(CART, r#"{"expire":true,"expires_in":3600}"#);
    let rejection = String::from_utf8(cluster.query(newer, &renewal)?.body)?;
    ensure!(rejection.contains("needs_upgrade"), "the renewal beside 0.2.0 got {rejection}");

    cluster.kill(older);
    cluster.run_for(120_000)?;
    ensure!(cluster.query(newer, &renewal)?.status == 200, "the renewal fails although 0.2.0 has stopped");
    cluster.run_for(600_000)?;
    let cart = String::from_utf8(cluster.query(newer, &get_request(CART))?.body)?;
    ensure!(cart.contains("pears"), "after its first deadline, the cart is {cart}");
    Ok(())
}
