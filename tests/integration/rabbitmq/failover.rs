//! Tests `dayfly node` on a three-node RabbitMQ of which one node fails.

use anyhow::Result;
use dayfly_tests::failover::{BrokerNodes, NodeFault};
use dayfly_tests::node::{NodeProcess, fresh_cluster};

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
