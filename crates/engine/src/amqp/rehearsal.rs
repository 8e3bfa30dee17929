//! Makes the requests of a starting replica in a temporary cluster, for `dayfly doctor`. A broker
//! can allow each operation in general, and still reject the arguments that a replica uses.

use super::doctor::{TEMPORARY_MS, purge};
use super::{AmqpBroker, AmqpClient, AmqpConfig};
use crate::broker::{Attachment, BrokerError};

const REPLICA: &str = "doctor";
/// How much of the cluster's name starts the temporary one, so that the same permissions apply.
const PREFIX_BYTES_MAX: usize = 48;

/// Connects a replica, reads the log if `config` has one, and deletes the queues again.
pub(super) async fn rehearse(config: &AmqpConfig, random: u32) -> Result<(), BrokerError> {
    let prefix: String = config.cluster.chars().take(PREFIX_BYTES_MAX).collect();
    let config = AmqpConfig { cluster: format!("{prefix}.doctor.{random:08x}"), ..config.clone() };
    let outcome = start_and_stop(&config).await;
    let purged = purge(&config, &[REPLICA.to_owned()]).await;
    outcome.and(purged.map(drop))
}

async fn start_and_stop(config: &AmqpConfig) -> Result<(), BrokerError> {
    let broker = AmqpBroker::new(config.clone())?;
    let attachment = Attachment { name: REPLICA.to_owned(), retention_ms: TEMPORARY_MS };
    let mut client = AmqpClient::connect(&broker, attachment).await?;
    client.read_log().await?;
    client.retire().await;
    Ok(())
}
