//! Checks each of a broker's addresses, for `dayfly doctor`.

use super::endpoint::Endpoint;
use super::{AmqpConfig, greeting};
use crate::broker::BrokerError;

/// One of the addresses in [`AmqpConfig::url`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerNode {
    /// The node's `host:port`.
    pub address: String,
    /// The name of the RabbitMQ cluster to which the node belongs, or why it did not respond.
    pub cluster_name: Result<String, BrokerError>,
}

/// Contacts each address in the configuration, without logging in.
///
/// # Errors
/// Fails if the configuration is invalid.
pub async fn inspect_nodes(config: &AmqpConfig) -> Result<Vec<BrokerNode>, BrokerError> {
    let (endpoint, mut nodes) = (Endpoint::new(config)?, Vec::new());
    for node in &endpoint.nodes {
        let greeting = endpoint.with_node_timeout(node, greeting::handshake(&endpoint, node)).await;
        nodes.push(BrokerNode { address: node.address.clone(), cluster_name: greeting.map(|it| it.cluster_name) });
    }
    Ok(nodes)
}
