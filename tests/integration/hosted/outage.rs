//! Tests every host through a broker outage and the failure of a broker node.

use anyhow::{Result, ensure};
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::embedded;
use dayfly_tests::failover::{BrokerNodes, NodeFault};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};
use serde_json::json;

use crate::{json_of, send_request};

/// One replica on each host, all with the same settings.
struct AllHosts {
    node: NodeProcess,
    embedded: NodeProcess,
    function: LambdaPlatformServer,
    spin: SpinApplication,
    _owners: (LambdaPlatform, SpinStateDirectory),
}

impl AllHosts {
    /// Starts the hosts with a broker and with one switch turned on.
    fn start(broker: &str, switch: &str) -> Result<Self> {
        let (cluster, flag, name) = (fresh_cluster("outage"), format!("--{switch}"), switch.replace('-', "_"));
        let node = NodeProcess::start_at(broker, &cluster, "node", &[&flag])?;
        node.await_ready()?;
        let embedded = embedded::start(&cluster, "embedded", &["--broker", broker, &flag, "true"])?;
        embedded.await_ready()?;
        let variables =
            vec![("DAYFLY_BROKER".into(), broker.into()), (format!("DAYFLY_{}", name.to_uppercase()), "true".into())];
        let platform = LambdaPlatform::start(LambdaPlatformSettings {
            variables,
            ..LambdaPlatformSettings::for_cluster(&cluster)
        });
        let function = LambdaPlatformServer::listen(&platform, "127.0.0.1:0".parse()?)?;
        let state = SpinStateDirectory::new()?;
        let variables = [("broker", broker), ("broker_address", "127.0.0.1:*"), ("cluster", &cluster), (&name, "true")];
        let spin = SpinApplication::start_with(SpinRuntime::Emulator, &state, &variables, &[])?;
        spin.begin_linger(900)?;
        spin.await_bootstrap()?;
        Ok(Self { node, embedded, function, spin, _owners: (platform, state) })
    }

    fn urls(&self) -> [String; 4] {
        [self.node.url().into(), self.embedded.url().into(), self.function.url(), self.spin.url().into()]
    }
}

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
