//! Runs the current version beside 0.2.0, which deletes values that a later release has renewed.

use anyhow::{Result, ensure};
use dayfly_tests::component::ComponentFactory;
use dayfly_tests::instance::CoreFactory;
use dayfly_tests::simulation::client::{get_request, json_request};
use serde_json::json;

use crate::cluster::Side;
use crate::earlier::EarlierComponent;
use crate::simulated::{join, mixed_pair};

const RELEASE_0_2_0: &str = "34170a2852c3fd271bffa2caec259e391dd51a6d";
const RELEASE_0_3_0: &str = "19d74d43fbeca8e5e6fab52049bf83ae58ea3190";
const CART: &str = "/v1/data/orset/cart";

/// Checks that a renewal is rejected while 0.2.0 runs, and takes effect once that has stopped.
pub fn writes_wait_until_it_stops() -> Result<()> {
    let factory = ComponentFactory(EarlierComponent::stored(RELEASE_0_2_0)?.runtime(Side::Earlier)?);
    let (mut cluster, [older, newer]) = mixed_pair(&factory, |_| {})?;
    let batch = json!([
        {"type": "orset", "key": "cart", "add": ["pears"]},
        {"type": "orset", "key": "cart", "expire": true, "expires_in": 300},
    ]);
    ensure!(cluster.query(older, &json_request("POST", "/v1/batch", &batch))?.status == 200, "0.2.0 rejects the cart");
    cluster.run_for(3_000)?;
    let renewal = json_request("POST", CART, &json!({"expire": true, "expires_in": 3600}));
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

/// Checks that 0.2.0 is recognised although 0.3.0 has written after it.
pub fn later_writes_do_not_hide_it() -> Result<()> {
    let factory_of = |commit| EarlierComponent::stored(commit)?.runtime(Side::Earlier).map(ComponentFactory);
    let (oldest, previous) = (factory_of(RELEASE_0_2_0)?, factory_of(RELEASE_0_3_0)?);
    let (mut cluster, [first, _]) = mixed_pair(&oldest, |_| {})?;
    let addition = json_request("POST", CART, &json!({"add": ["pears"]}));
    ensure!(cluster.query(first, &addition)?.status == 200, "0.2.0 rejects the cart");
    cluster.run_for(3_000)?;
    let between = join(&mut cluster, &previous)?;
    ensure!(cluster.query(between, &addition)?.status == 200, "0.3.0 rejects the cart");
    cluster.run_for(3_000)?;
    let newest = join(&mut cluster, &CoreFactory)?;
    let rejection = String::from_utf8(cluster.query(newest, &addition)?.body)?;
    ensure!(rejection.contains("needs_upgrade"), "the write beside 0.2.0 got {rejection}");

    cluster.kill(first);
    cluster.run_for(120_000)?;
    ensure!(cluster.query(newest, &addition)?.status == 200, "the write fails although only 0.3.0 remains");
    Ok(())
}
