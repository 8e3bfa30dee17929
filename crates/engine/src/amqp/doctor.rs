//! Broker diagnostics: inspects a cluster's queues, checks the user's permissions, and purges the
//! cluster from the broker.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_amqp::{Argument, Arguments, Bounds, DeliveryLimit, Names, Queue, QueueType, Refusal};
use futures_util::StreamExt;
use lapin::options::{
    BasicConsumeOptions, BasicPublishOptions, ConfirmSelectOptions, ExchangeDeclareOptions, ExchangeDeleteOptions,
    QueueDeleteOptions,
};
use lapin::types::FieldTable;
use lapin::{BasicProperties, Channel, Connection, ExchangeKind};
use tokio::time::timeout;

use super::AmqpConfig;
use super::endpoint::Endpoint;
use super::error::{BrokerContext, describe, existing_number, is_node_down, is_type_mismatch};
use super::pool::{BlockedMonitor, until_blocked};
use super::rehearsal::rehearse;
use super::topology::{bind, declare, declare_passive, table, try_declare};
use crate::broker::BrokerError;

/// Timeout for closing a connection.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// The result of [`inspect`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The broker's product name.
    pub product: String,
    /// The broker's version.
    pub version: String,
    /// Maximum AMQP frame size in bytes. Larger bodies are split, so this does not limit message
    /// size.
    pub frame_max: u32,
    /// Maximum channels per connection, or 0 for no limit. A replica uses one channel on each of
    /// its two connections, and briefly a second one.
    pub channel_max: u16,
    /// Negotiated heartbeat interval in seconds, or 0 if heartbeats are disabled.
    pub heartbeat_s: u16,
    /// The state of the cluster's exchange, then of its shared queues (`anyone`, `combiner` and the
    /// log), then of the requested inboxes. If the exchange or a shared queue is missing, the first
    /// replica to connect creates it.
    pub found: Vec<Found>,
    /// The broker operations that a replica needs, and whether this user can perform each.
    pub permissions: Vec<Permission>,
}

/// The state of one of the cluster's exchanges or queues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The name on the broker.
    pub name: String,
    /// Whether the exchange or queue exists.
    pub exists: bool,
    /// Number of queued messages, or `None` for an exchange or a missing queue.
    pub messages: Option<u32>,
    /// Number of consumers, or `None` for an exchange or a missing queue.
    pub consumers: Option<u32>,
    /// The problem detected with the queue, if any.
    pub flaw: Option<Flaw>,
}

/// A problem with an existing queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The broker node that hosts the queue is down. Holds the broker's error message.
    Down(String),
    /// The queue works, but its type differs from the configured one.
    OtherType,
}

/// The quorum queues whose delivery limit is finite on this broker version, by name. They can drop
/// confirmed writes. This is not a [`Flaw`], because existing hosts match that enum exhaustively.
pub type FiniteLimits = BTreeMap<String, DeliveryLimit>;

/// A broker operation that replicas need, and the result of trying it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// A description of the operation, such as "declare a queue".
    pub what: &'static str,
    /// The reason why the operation failed, or `None` if it succeeded.
    pub refused: Option<String>,
}

impl Permission {
    /// The description of the operation that a broker without streams rejects.
    pub const STREAM: &str = "declare a stream for the broker log";
    /// The description of all requests of a starting replica.
    pub const REPLICA: &str = "connect a replica";

    fn new(what: &'static str, outcome: Result<(), BrokerError>) -> Self {
        let refused = match outcome {
            Ok(()) => None,
            Err(BrokerError::Refused(reason) | BrokerError::Unreachable(reason)) => Some(reason),
            Err(error @ BrokerError::TakenOver) => Some(error.to_string()),
        };
        Self { what, refused }
    }
}

/// The result of [`purge`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Purged {
    /// The exchanges and queues that existed and were deleted, with their message counts.
    pub removed: Vec<Found>,
}

/// Inspects the broker, and tests on temporary queues each operation that replicas need. Streams
/// are tested only if a broker log is configured, since not every provider supports them.
///
/// # Errors
/// Fails if the broker cannot be reached. Failures of individual operations are reported in the
/// [`Inspection`].
pub async fn inspect(config: &AmqpConfig) -> Result<Inspection, BrokerError> {
    inspect_with_inboxes(config, &[]).await.map(|(inspection, _)| inspection)
}

/// Like [`inspect`], but also checks the inboxes of the named replicas. They must be named because
/// AMQP cannot list queues. Additionally returns the quorum queues that drop a message after a
/// limited number of redeliveries.
///
/// # Errors
/// Fails if the broker cannot be reached.
pub async fn inspect_with_inboxes(
    config: &AmqpConfig,
    replicas: &[String],
) -> Result<(Inspection, FiniteLimits), BrokerError> {
    let endpoint = Endpoint::new(config)?;
    let greeting = endpoint.greeting().await?;
    let connection = endpoint.connect().await?;
    // Check that a second connection is allowed, since a replica publishes and consumes on separate
    // ones.
    close(endpoint.connect().await?).await;
    let names = endpoint.names();
    let check = async {
        let mut found = vec![exchange(&connection, &names.everyone).await?];
        for queue in [&names.anyone, &names.combiner, &names.log] {
            found.push(inspect_queue(&connection, queue).await?);
        }
        let mut queues = Queue::shared(names, &config.bounds());
        for replica in replicas {
            let inbox = Queue::inbox(names, replica, &config.bounds(), TEMPORARY_MS);
            found.push(inspect_queue(&connection, &inbox.name).await?);
            queues.push(inbox);
        }
        let (finite, mut limits) = (greeting.unlimited().other(), FiniteLimits::new());
        for found in found.iter_mut().filter(|found| found.exists && found.flaw.is_none()) {
            let Some(queue) = queues.iter().find(|queue| queue.name == found.name) else { continue };
            if has_delivery_limit(&connection, queue, finite).await? {
                limits.insert(found.name.clone(), finite);
            } else {
                found.flaw = flaw_of(&connection, queue, greeting.unlimited()).await?;
            }
        }
        let mut permissions = permissions(&connection, names, config.log_bytes > 0).await?;
        // A broker policy can override a quorum queue's overflow setting, so that a full inbox
        // rejects writes. Classic queues need no check, because their `overflow` argument wins over
        // any policy.
        if config.queue_type == QueueType::Quorum {
            permissions.push(overflow(&connection, names, greeting.unlimited()).await?);
        }
        Ok((found, permissions, limits))
    };
    let mut alarm = BlockedMonitor::of(&connection);
    let (found, mut permissions, limits) = tokio::select! {
        outcome = with_timeout(&endpoint, check) => outcome?,
        reason = until_blocked(|| alarm.reason(&connection)) => return Err(Refusal::blocked(&reason).into()),
    };
    permissions.push(run_replica(config, &permissions).await?);
    let negotiated = connection.configuration();
    let inspection = Inspection {
        product: greeting.product,
        version: greeting.version,
        frame_max: negotiated.frame_max(),
        channel_max: negotiated.channel_max(),
        heartbeat_s: negotiated.heartbeat(),
        found,
        permissions,
    };
    close(connection).await;
    Ok((inspection, limits))
}

/// Deletes the cluster's exchange and shared queues, and the inboxes of the named replicas. Running
/// replicas recreate what they need.
///
/// # Errors
/// Fails if the broker cannot be reached or the user lacks permission. Earlier deletions are not
/// undone.
pub async fn purge(config: &AmqpConfig, inboxes: &[String]) -> Result<Purged, BrokerError> {
    let endpoint = Endpoint::new(config)?;
    let connection = endpoint.connect().await?;
    let names = endpoint.names();
    let mut purged = Purged::default();
    // Delete the exchange first, so that no more broadcasts reach the queues.
    let removed = with_timeout(&endpoint, remove_exchange(&connection, &names.everyone)).await?;
    purged.removed.extend(removed);
    let inboxes = inboxes.iter().map(|name| names.inbox(name));
    for queue in inboxes.chain([names.anyone.clone(), names.combiner.clone(), names.log.clone()]) {
        purged.removed.extend(with_timeout(&endpoint, remove_queue(&connection, &queue)).await?);
    }
    close(connection).await;
    Ok(purged)
}

/// Runs a broker operation with the endpoint's timeout.
pub(super) async fn with_timeout<T>(
    endpoint: &Endpoint,
    operation: impl Future<Output = Result<T, BrokerError>>,
) -> Result<T, BrokerError> {
    timeout(endpoint.limit(), operation).await.unwrap_or_else(|_| Err(endpoint.timeout_error()))
}

/// Deletes an exchange and returns its previous state, or `None` if it did not exist.
async fn remove_exchange(connection: &Connection, name: &str) -> Result<Option<Found>, BrokerError> {
    let found = exchange(connection, name).await?;
    if !found.exists {
        return Ok(None);
    }
    let delete = async |channel: &Channel| channel.exchange_delete(name.into(), ExchangeDeleteOptions::default()).await;
    with_channel(connection, delete).await?.broker_context(|| format!("deleting {name}"))?;
    Ok(Some(found))
}

/// Deletes a queue and returns its previous state, or `None` if it did not exist.
pub(super) async fn remove_queue(connection: &Connection, name: &str) -> Result<Option<Found>, BrokerError> {
    let found = inspect_queue(connection, name).await?;
    if !found.exists {
        return Ok(None);
    }
    let delete = async |channel: &Channel| channel.queue_delete(name.into(), QueueDeleteOptions::default()).await;
    match with_channel(connection, delete).await? {
        Err(error) if is_exclusive(&error) => Ok(None),
        deleted => deleted.broker_context(|| format!("deleting {name}")).map(|_| Some(found)),
    }
}

/// Runs `work` on a fresh channel, since any broker error closes the channel. The channel is closed
/// afterwards, because the user's channel limit may be low.
pub(super) async fn with_channel<T>(
    connection: &Connection,
    work: impl AsyncFnOnce(&Channel) -> T,
) -> Result<T, BrokerError> {
    let channel = connection.create_channel().await.broker_context(|| "opening a channel".to_owned())?;
    let outcome = work(&channel).await;
    // Closing fails harmlessly if a broker error has already closed the channel.
    let _ = channel.close(lapin::protocol::constants::REPLY_SUCCESS, "done".into()).await;
    Ok(outcome)
}

pub(super) async fn close(connection: Connection) {
    // Ignore failures: dropping the last handle closes the connection anyway.
    let _ = timeout(CLOSE_MAX, connection.close(lapin::protocol::constants::REPLY_SUCCESS, "done".into())).await;
}

pub(super) async fn exchange(connection: &Connection, name: &str) -> Result<Found, BrokerError> {
    let passive = ExchangeDeclareOptions { passive: true, durable: true, ..ExchangeDeclareOptions::default() };
    let check = async |channel: &Channel| {
        channel.exchange_declare(name.into(), ExchangeKind::Fanout, passive, FieldTable::default()).await
    };
    let exists = or_absent(with_channel(connection, check).await?, name)?.is_some();
    Ok(Found { name: name.to_owned(), exists, messages: None, consumers: None, flaw: None })
}

/// Returns whether an existing queue is a quorum queue with this delivery limit. AMQP cannot read a
/// queue's arguments, so this redeclares the queue, which succeeds only if they match.
async fn has_delivery_limit(connection: &Connection, queue: &Queue, limit: DeliveryLimit) -> Result<bool, BrokerError> {
    for arguments in queue.quorum_ways(limit).into_iter().filter(|_| queue.queue_type.is_some()) {
        if redeclare(connection, &queue.name, arguments).await?.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Checks the type of an existing queue by redeclaring it.
async fn flaw_of(
    connection: &Connection,
    queue: &Queue,
    unlimited: DeliveryLimit,
) -> Result<Option<Flaw>, BrokerError> {
    if queue.queue_type == Some(QueueType::Quorum) && has_delivery_limit(connection, queue, unlimited).await? {
        return Ok(None);
    }
    let declared = redeclare(connection, &queue.name, queue.ways(unlimited).swap_remove(0)).await?;
    // Report only a type mismatch. The permission checks cover missing permissions, and a starting
    // replica reports any other mismatched argument.
    Ok(declared.is_err_and(|error| is_type_mismatch(&error)).then_some(Flaw::OtherType))
}

/// Redeclares an existing queue. If its size limit or expiry differs from `arguments`, retries with
/// the queue's own values. The broker reports only the first mismatch, so those differences would
/// otherwise hide a wrong queue type or delivery limit.
async fn redeclare(
    connection: &Connection,
    name: &str,
    mut arguments: Arguments,
) -> Result<Result<(), lapin::Error>, BrokerError> {
    let mut adoptions_left = arguments.len();
    loop {
        let declare = async |channel: &Channel| try_declare(channel, name, table(&arguments)).await.map(drop);
        let declared = with_channel(connection, declare).await?;
        let mismatch = declared
            .as_ref()
            .err()
            .and_then(existing_number)
            .and_then(|(key, existing)| Some((arguments.iter_mut().find(|(other, _)| *other == key)?, existing)));
        match mismatch {
            Some(((_, Argument::Number(number)), existing)) if adoptions_left > 0 => *number = existing,
            Some(_) | None => return Ok(declared),
        }
        adoptions_left -= 1;
    }
}

pub(super) async fn inspect_queue(connection: &Connection, name: &str) -> Result<Found, BrokerError> {
    let result = with_channel(connection, async |channel: &Channel| declare_passive(channel, name).await).await?;
    if result.as_ref().is_err_and(is_exclusive) {
        return Ok(Found { name: name.to_owned(), exists: true, messages: None, consumers: None, flaw: None });
    }
    let down = result.as_ref().err().filter(|error| is_node_down(error)).map(describe);
    let queue = or_absent(result, name)?;
    Ok(Found {
        name: name.to_owned(),
        exists: queue.is_some() || down.is_some(),
        messages: queue.as_ref().map(|queue| queue.messages),
        consumers: queue.as_ref().map(|queue| queue.consumers),
        flaw: down.map(Flaw::Down),
    })
}

/// Returns whether a queue is the inbox of a Spin instance, which the broker deletes by itself.
fn is_exclusive(error: &lapin::Error) -> bool {
    use lapin::protocol::{AMQPErrorKind, AMQPSoftError};
    let locked = AMQPErrorKind::Soft(AMQPSoftError::RESOURCELOCKED);
    matches!(error.kind(), lapin::ErrorKind::ProtocolError(error) if *error.kind() == locked)
}

fn or_absent<T>(result: Result<T, lapin::Error>, name: &str) -> Result<Option<T>, BrokerError> {
    use lapin::protocol::{AMQPErrorKind, AMQPSoftError};
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => match error.kind() {
            lapin::ErrorKind::ProtocolError(protocol_error)
                if *protocol_error.kind() == AMQPErrorKind::Soft(AMQPSoftError::NOTFOUND) =>
            {
                Ok(None)
            }
            _ => Err(error).broker_context(|| format!("inspecting {name}")),
        },
    }
}

/// Expiry of temporary queues, in case deleting them fails.
pub(super) const TEMPORARY_MS: u64 = 60_000;

/// Tries each broker operation that replicas need, using a temporary queue and exchange.
async fn permissions(connection: &Connection, names: &Names, logs: bool) -> Result<Vec<Permission>, BrokerError> {
    let random =
        getrandom::u64().map_err(|error| BrokerError::Refused(format!("cannot generate a random number: {error}")))?;
    let name = names.doctor(random);
    let mut tried = Vec::new();
    let mut note = |what, outcome| tried.push(Permission::new(what, outcome));
    let expires = [("x-expires", Argument::Number(TEMPORARY_MS))];
    let declared =
        with_channel(connection, async |channel: &Channel| declare(channel, &name, table(&expires)).await.map(drop));
    note("declare a queue", declared.await?);
    let bound = with_channel(connection, async |channel: &Channel| fan_out(channel, &name).await);
    note("declare an exchange and bind a queue to it", bound.await?);
    let consumed = with_channel(connection, async |channel: &Channel| round_trip(channel, &name).await);
    note("broadcast with publisher confirms, and consume", consumed.await?);
    let sent = with_channel(connection, async |channel: &Channel| publish(channel, "", &name).await);
    note("publish to a queue", sent.await?);
    let stream = format!("{name}.log");
    if logs {
        let options = [("x-queue-type", Argument::Word("stream")), ("x-max-age", Argument::Word("1m"))];
        let declared = with_channel(connection, async |channel: &Channel| {
            declare(channel, &stream, table(&options)).await.map(drop)
        });
        note(Permission::STREAM, declared.await?);
    }
    // The test stream exists only if `logs` is set. Deleting it regardless is safe, because
    // deleting a missing queue succeeds.
    for queue in [&stream, &name] {
        let delete =
            async |channel: &Channel| channel.queue_delete(queue.as_str().into(), QueueDeleteOptions::default()).await;
        let deleted = with_channel(connection, delete).await?;
        note("delete a queue", deleted.map(drop).broker_context(|| format!("deleting {queue}")));
    }
    let delete =
        async |channel: &Channel| channel.exchange_delete(name.as_str().into(), ExchangeDeleteOptions::default()).await;
    let deleted = with_channel(connection, delete).await?;
    note("delete an exchange", deleted.broker_context(|| format!("deleting {name}")));
    tried.dedup();
    Ok(tried)
}

/// Rehearses the start of a replica, without a log if `tried` shows that there cannot be one.
async fn run_replica(config: &AmqpConfig, tried: &[Permission]) -> Result<Permission, BrokerError> {
    let random =
        getrandom::u32().map_err(|error| BrokerError::Refused(format!("cannot generate a random number: {error}")))?;
    let has_streams = tried.iter().any(|it| it.what == Permission::STREAM && it.refused.is_none());
    let config = AmqpConfig { log_bytes: if has_streams { config.log_bytes } else { 0 }, ..config.clone() };
    Ok(Permission::new(Permission::REPLICA, rehearse(&config, random).await))
}

/// Number of messages published to overfill a quorum queue, which enforces its limit a few messages
/// late.
const OVERFLOW_MESSAGES: usize = 32;

/// Overfills a temporary inbox to check whether a broker policy overrides its `drop-head` overflow
/// setting.
async fn overflow(connection: &Connection, names: &Names, limit: DeliveryLimit) -> Result<Permission, BrokerError> {
    let random =
        getrandom::u64().map_err(|error| BrokerError::Refused(format!("cannot generate a random number: {error}")))?;
    let bounds = Bounds { inbox_bytes: 1, ..Bounds::default() };
    let inbox = Queue::inbox(names, &format!("doctor-{random:016x}"), &bounds, TEMPORARY_MS);
    let name = inbox.name.as_str();
    let is_rejected = async |channel: &Channel| {
        try_declare(channel, name, table(&inbox.quorum_ways(limit)[0])).await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        let mut is_rejected = false;
        for _ in 0..OVERFLOW_MESSAGES {
            let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
            is_rejected |=
                channel.basic_publish("".into(), name.into(), options, b"doctor", properties).await?.await?.is_nack();
        }
        channel.queue_delete(name.into(), QueueDeleteOptions::default()).await?;
        Ok::<_, lapin::Error>(is_rejected)
    };
    let refused = match with_channel(connection, is_rejected).await? {
        Ok(false) => None,
        Ok(true) => {
            Some("a policy sets overflow: reject-publish, so a dead replica's full inbox blocks all writes".to_owned())
        }
        Err(error) => Some(describe(&error)),
    };
    Ok(Permission { what: "overfill an inbox", refused })
}

async fn fan_out(channel: &Channel, name: &str) -> Result<(), BrokerError> {
    let options = ExchangeDeclareOptions { auto_delete: true, ..ExchangeDeclareOptions::default() };
    let declared = channel.exchange_declare(name.into(), ExchangeKind::Fanout, options, FieldTable::default()).await;
    declared.broker_context(|| format!("declaring the exchange {name}"))?;
    bind(channel, name, name).await
}

pub(super) async fn publish(channel: &Channel, exchange: &str, key: &str) -> Result<(), BrokerError> {
    let operation =
        || if exchange.is_empty() { format!("publishing to {key}") } else { format!("publishing to {exchange}") };
    channel.confirm_select(ConfirmSelectOptions::default()).await.broker_context(operation)?;
    let (options, properties) = (BasicPublishOptions::default(), BasicProperties::default());
    let sent = channel.basic_publish(exchange.into(), key.into(), options, b"doctor", properties).await;
    sent.broker_context(operation)?.await.broker_context(operation).map(drop)
}

async fn round_trip(channel: &Channel, name: &str) -> Result<(), BrokerError> {
    publish(channel, name, "").await?;
    let operation = || format!("consuming {name}");
    let options = BasicConsumeOptions { no_ack: true, ..BasicConsumeOptions::default() };
    let consumer = channel.basic_consume(name.into(), "".into(), options, FieldTable::default()).await;
    match consumer.broker_context(operation)?.next().await {
        Some(delivery) => delivery.broker_context(operation).map(drop),
        None => Err(BrokerError::Unreachable(format!("{}: the broker cancelled the consumer", operation()))),
    }
}
