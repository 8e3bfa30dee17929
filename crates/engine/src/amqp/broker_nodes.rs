//! Checks each of a broker's addresses, for `dayfly doctor`. All must reach the same queues, which
//! the nodes' `cluster_name` cannot show, since it differs between nodes unless it is configured.

use std::time::Duration;

use dayfly_amqp::{Argument, LOG_PREFETCH, LogSeek, split_urls};
use lapin::options::{BasicConsumeOptions, BasicQosOptions};
use lapin::{Channel, Connection};

use super::AmqpConfig;
use super::doctor::{close, inspect_queue, remove_queue, with_channel, with_timeout};
use super::endpoint::Endpoint;
use super::error::BrokerContext;
use super::topology::{declare, table};
use crate::broker::BrokerError;

/// When the broker removes the temporary queue, if the check is interrupted.
const EXPIRY_MS: u64 = 60_000;
/// How long a new queue may take to become visible at another node.
const PROPAGATION: Duration = Duration::from_secs(1);

/// One of the addresses in [`AmqpConfig::url`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerNode {
    /// The node's `host:port`.
    pub address: String,
    /// Whether it has the queues of the first node that responded, or why that is unknown.
    pub shares_queues: Result<bool, BrokerError>,
}

/// Whether the broker log can be read at one of the addresses in [`AmqpConfig::url`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogAccess {
    /// The node's `host:port`.
    pub address: String,
    /// The reason if the log cannot be read there.
    pub error: Option<BrokerError>,
}

/// Starts to read the broker log at each address that responds and has one.
///
/// # Errors
/// Fails if the configuration is invalid.
pub async fn inspect_log(config: &AmqpConfig) -> Result<Vec<LogAccess>, BrokerError> {
    let mut results = Vec::new();
    for url in split_urls(&config.url).into_iter().filter(|_| config.log_bytes > 0) {
        let endpoint = Endpoint::new(&AmqpConfig { url: url.to_owned(), ..config.clone() })?;
        let Ok(connection) = endpoint.connect().await else { continue };
        let outcome = with_timeout(&endpoint, try_reading(&connection, &endpoint.names().log)).await;
        close(connection).await;
        if outcome != Ok(false) {
            results.push(LogAccess { address: endpoint.nodes[0].address.clone(), error: outcome.err() });
        }
    }
    Ok(results)
}

/// Starts and ends a consumer of the log. Returns whether there is a log.
async fn try_reading(connection: &Connection, log: &str) -> Result<bool, BrokerError> {
    if !inspect_queue(connection, log).await?.exists {
        return Ok(false);
    }
    let consume = async |channel: &Channel| {
        channel.basic_qos(LOG_PREFETCH, BasicQosOptions::default()).await?;
        let arguments = table(&LogSeek::Next.arguments());
        channel.basic_consume(log.into(), "".into(), BasicConsumeOptions::default(), arguments).await.map(|_| true)
    };
    with_channel(connection, consume).await?.broker_context(|| format!("reading {log}"))
}

/// Declares a temporary queue at one address, and looks for it at the others. Returns nothing if
/// there is only one address.
///
/// # Errors
/// Fails if the configuration is invalid.
pub async fn inspect_nodes(config: &AmqpConfig) -> Result<Vec<BrokerNode>, BrokerError> {
    let urls = split_urls(&config.url);
    let random = getrandom::u64().map_err(|error| BrokerError::Refused(format!("no random number: {error}")))?;
    let (mut first, mut nodes) = (None, Vec::new());
    for url in urls.iter().filter(|_| urls.len() > 1) {
        let endpoint = Endpoint::new(&AmqpConfig { url: (*url).to_owned(), ..config.clone() })?;
        let (address, queue) = (endpoint.nodes[0].address.clone(), endpoint.names().doctor(random));
        let shares_queues = match endpoint.connect().await {
            Ok(connection) if first.is_some() => {
                let found = with_timeout(&endpoint, has_queue(&connection, &queue)).await;
                close(connection).await;
                found
            }
            Ok(connection) => {
                let arguments = table(&[("x-expires", Argument::Number(EXPIRY_MS))]);
                let declared = with_channel(&connection, async |channel| declare(channel, &queue, arguments).await);
                let declared = with_timeout(&endpoint, declared).await.and_then(|declared| declared.map(|_| true));
                first = declared.is_ok().then_some((endpoint, connection, queue));
                declared
            }
            Err(error) => Err(error),
        };
        nodes.push(BrokerNode { address, shares_queues });
    }
    if let Some((endpoint, connection, queue)) = first {
        // After a failure, the queue expires.
        let _ = with_timeout(&endpoint, remove_queue(&connection, &queue)).await;
        close(connection).await;
    }
    Ok(nodes)
}

async fn has_queue(connection: &Connection, queue: &str) -> Result<bool, BrokerError> {
    if inspect_queue(connection, queue).await?.exists {
        return Ok(true);
    }
    tokio::time::sleep(PROPAGATION).await;
    Ok(inspect_queue(connection, queue).await?.exists)
}
