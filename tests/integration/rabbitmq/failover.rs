//! Tests `dayfly node` on a three-node RabbitMQ of which one node fails.

use std::process::Command;

use anyhow::{Result, ensure};
use dayfly_tests::failover::{BrokerNodes, NodeFault};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::process::program_file;

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn nodes_on_quorum_queues_survive_each_failure_of_a_broker_node() -> Result<()> {
    let (broker, cluster) = (BrokerNodes::lock()?, fresh_cluster("failover"));
    let start = |number| {
        let node = NodeProcess::start_at(broker.setting(), &cluster, &format!("n{number}"), &["--broker-log"])?;
        node.await_ready().map(|()| node)
    };
    let nodes = (0..3).map(start).collect::<Result<Vec<_>>>()?;
    let urls: Vec<&str> = nodes.iter().map(NodeProcess::url).collect();
    broker.check(&urls, &[NodeFault::Kill, NodeFault::Pause, NodeFault::Stop])
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn doctor_accepts_the_nodes_of_one_broker_and_rejects_two_brokers() -> Result<()> {
    let broker = BrokerNodes::lock()?;
    for (setting, is_one) in
        [(broker.setting().to_owned(), true), (format!("{},{}", broker.setting(), broker_url()?), false)]
    {
        let arguments = ["doctor", "--broker", &setting, "--cluster", &fresh_cluster("doctor")];
        let output = Command::new(program_file()?).args(arguments).output()?;
        let report = String::from_utf8_lossy(&output.stdout);
        ensure!(report.matches("is a node of this broker").count() == 3, "{report}");
        ensure!(
            report.contains("belongs to another broker") != is_one && output.status.success() == is_one,
            "{report}"
        );
    }
    Ok(())
}
