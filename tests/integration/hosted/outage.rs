//! Tests every host through a broker outage and the failure of a broker node.

use anyhow::{Result, ensure};
use dayfly_tests::failover::{BrokerNodes, NodeFault};
use dayfly_tests::node::broker_url;
use serde_json::json;

use crate::hosted::all_hosts::AllHosts;
use crate::hosted::{json_of, send_request};

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn every_host_survives_the_kill_of_its_broker_node() -> Result<()> {
    let broker = BrokerNodes::lock()?;
    let hosts = AllHosts::start(broker.setting(), "broker-log")?;
    broker.check(&hosts.urls().each_ref().map(String::as_str), &[NodeFault::Kill; 3])
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn every_host_can_forbid_a_weaker_confirmation() -> Result<()> {
    let hosts = AllHosts::start(&broker_url()?, "strict-confirm")?;
    for (number, url) in hosts.urls().iter().enumerate() {
        let path = format!("/v1/data/gcounter/{number}");
        for (prefer, status) in
            [("confirm=best-effort", 403), ("confirm=local", 403), ("confirm=x", 400), ("wait=9", 200)]
        {
            let response = send_request(url, "POST", &path, &[("prefer", prefer)], &json!({"increment": 1}))?;
            let body = json_of(&response);
            ensure!(response.status == status && (status != 200 || body["value"] == 1), "{url} {prefer}: {body}");
        }
    }
    Ok(())
}
