//! Detects that a cluster's exchange is federated.
//!
//! AMQP cannot read a broker's policies, so the only evidence is a forwarded message. An idle
//! cluster sends few of those. A replica that receives one therefore leaves an expiring record on
//! the broker, which `dayfly doctor` can find at any time.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dayfly_amqp::{Argument, FORWARDING_HEADERS, Names};
use futures_util::StreamExt;
use lapin::Channel;
use lapin::message::Delivery;
use lapin::options::{BasicConsumeOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use tokio::time::timeout;
use tracing::debug;

use super::doctor::{close, exchange, inspect_queue, publish, with_channel, with_timeout};
use super::endpoint::Endpoint;
use super::error::BrokerContext;
use super::topology::{bind, declare, table};
use super::{AmqpConfig, AmqpContext};
use crate::broker::BrokerError;
use crate::world::system_now_ms;

/// The minimum interval between two reports of one process.
const REPORT_EVERY_MS: u64 = 5 * 60_000;
/// How long the broker keeps the record of a report.
const RECORD_MS: u64 = 2 * REPORT_EVERY_MS;
/// How long [`is_federated`] listens to the cluster's broadcasts.
const LISTEN: Duration = Duration::from_secs(1);

/// Returns whether a replica has recorded a message from another broker in the last ten minutes,
/// or such a message arrives within a second. `false` does not rule out federation.
///
/// # Errors
/// Fails if the broker cannot be reached or the user lacks permission.
pub async fn is_federated(config: &AmqpConfig) -> Result<bool, BrokerError> {
    let endpoint = Endpoint::new(config)?;
    let (connection, names) = (endpoint.connect().await?, endpoint.names());
    let check = async {
        let is_recorded = inspect_queue(&connection, &names.federated()).await?.messages > Some(0);
        if is_recorded || !exchange(&connection, &names.everyone).await?.exists {
            return Ok(is_recorded);
        }
        with_channel(&connection, async |channel: &Channel| listen(channel, names).await).await?
    };
    let outcome = with_timeout(&endpoint, check).await;
    close(connection).await;
    outcome
}

/// Listens for a forwarded broadcast, since Spin replicas and earlier versions leave no record.
async fn listen(channel: &Channel, names: &Names) -> Result<bool, BrokerError> {
    let random =
        getrandom::u64().map_err(|error| BrokerError::Refused(format!("cannot generate a random number: {error}")))?;
    let (queue, operation) = (names.doctor(random), || format!("listening to {}", names.everyone));
    // The broker deletes an exclusive queue when its connection closes.
    let exclusive = QueueDeclareOptions { exclusive: true, ..QueueDeclareOptions::default() };
    channel.queue_declare(queue.as_str().into(), exclusive, FieldTable::default()).await.broker_context(operation)?;
    bind(channel, &queue, &names.everyone).await?;
    let options = BasicConsumeOptions { no_ack: true, ..BasicConsumeOptions::default() };
    let consumer = channel.basic_consume(queue.as_str().into(), "".into(), options, FieldTable::default()).await;
    let found =
        consumer.broker_context(operation)?.any(|item| std::future::ready(item.as_ref().is_ok_and(is_forwarded)));
    Ok(timeout(LISTEN, found).await.unwrap_or(false))
}

/// Leaves a record on the broker if `delivery` came from another broker.
pub(super) fn record_if_forwarded(shared: &Arc<AmqpContext>, delivery: &Delivery) {
    let now_if_due = |last: u64| Some(system_now_ms()).filter(|now| now.abs_diff(last) >= REPORT_EVERY_MS);
    let reported_ms = &shared.federation_reported_ms;
    if !is_forwarded(delivery) || reported_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, now_if_due).is_err() {
        return;
    }
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        if let Err(error) = with_timeout(&shared.endpoint, record(&shared)).await {
            debug!("cannot record the federation for `dayfly doctor`: {error}");
        }
    });
}

/// The record is a message rather than the queue itself, because inspecting a queue delays its
/// expiry.
async fn record(shared: &AmqpContext) -> Result<(), BrokerError> {
    let (mut connection, queue) = (shared.publishing.take().await?, shared.names.federated());
    let channel = connection.channel().await.broker_context(|| "opening a channel".to_owned())?;
    let limits = [("x-max-length", 1), ("x-message-ttl", RECORD_MS), ("x-expires", RECORD_MS)];
    let arguments = table(&limits.map(|(name, limit)| (name, Argument::Number(limit))));
    declare(&channel, &queue, arguments).await?;
    publish(&channel, "", &queue).await
}

fn is_forwarded(delivery: &Delivery) -> bool {
    let headers = delivery.properties.headers().as_ref();
    headers.is_some_and(|headers| headers.inner().keys().any(|name| FORWARDING_HEADERS.contains(&name.as_str())))
}
