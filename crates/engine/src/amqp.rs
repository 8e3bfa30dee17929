//! The AMQP 0-9-1 implementation of the broker, for RabbitMQ 3.10 and later.
//!
//! The `dayfly-amqp` crate defines the exchanges, queues and routing, and is shared with hosts that
//! do not use this engine. The topology is declared when a replica attaches.
//!
//! Each link (a replica's attachment to the broker) publishes on one connection and consumes on
//! another, and up to `LINKS_MAX` links share both. During a memory or disk alarm, RabbitMQ stops
//! reading from connections that publish. Acknowledgements must still get through, because they
//! free the space that clears the alarm.
//!
//! This module never reconnects by itself. A broken link reports the failure once, and its replica
//! attaches again.
//!
//! If two links consume the same inbox, the newer one takes over, as ordered by
//! [`dayfly_amqp::Birth`]. If the older link is frozen, it finds out when it resumes reading.

mod broker_nodes;
mod config;
mod confirms;
mod doctor;
mod endpoint;
mod error;
mod federation;
mod greeting;
mod link;
mod log_reader;
mod pool;
mod rehearsal;
mod topology;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dayfly_amqp::{Bounds, Names, Refusal};
use lapin::Channel;
use lapin::options::ConfirmSelectOptions;
use tokio::time::timeout;

use crate::broker::{Attachment, BoxFuture, Broker, BrokerError, Link, LogCreation, LogCursor, LogReader};

pub use broker_nodes::{BrokerNode, LogAccess, inspect_log, inspect_nodes};
pub use config::AmqpConfig;
pub use dayfly_amqp::{DeliveryLimit, QueueType, masked, split_urls};
pub use doctor::{FiniteLimits, Flaw, Found, Inspection, Permission, Purged, inspect, inspect_with_inboxes, purge};
use endpoint::Endpoint;
use error::BrokerContext;
pub use federation::is_federated;
use pool::{ConnectionHandle, Pool};

/// Maximum number of links that share a connection. The broker's channel limit may lower it.
const LINKS_MAX: usize = 100;

/// An AMQP broker client for one cluster. It connects when the first replica attaches.
pub struct AmqpBroker {
    shared: Arc<AmqpContext>,
}

/// Configuration and connection pools shared by all links and log readers.
struct AmqpContext {
    config: AmqpConfig,
    names: Names,
    endpoint: Arc<Endpoint>,
    /// Connections that only consume. During a memory or disk alarm, RabbitMQ stops reading from
    /// connections that publish, but acknowledgements on these still get through.
    consuming: Pool,
    publishing: Pool,
    /// When a message from another broker was last reported, in Unix milliseconds.
    federation_reported_ms: AtomicU64,
    /// Whether the configured log is not used, because the broker has no streams.
    lacks_streams: AtomicBool,
}

impl fmt::Debug for AmqpBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AmqpBroker").field("config", &self.shared.config).finish_non_exhaustive()
    }
}

impl AmqpBroker {
    /// Creates a broker client without connecting. The only I/O is reading the CA file.
    ///
    /// # Errors
    /// Returns [`BrokerError::Refused`] if the configuration is invalid.
    pub fn new(config: AmqpConfig) -> Result<Self, BrokerError> {
        let endpoint = Arc::new(Endpoint::new(&config)?);
        let names = endpoint.names().clone();
        let [consuming, publishing] = [(); 2].map(|()| Pool::new(Arc::clone(&endpoint)));
        let (federation_reported_ms, lacks_streams) = (AtomicU64::new(0), AtomicBool::new(false));
        let shared =
            AmqpContext { config, names, endpoint, consuming, publishing, federation_reported_ms, lacks_streams };
        Ok(Self { shared: Arc::new(shared) })
    }
}

impl Broker for AmqpBroker {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move {
            let shared = &self.shared;
            let ((connection, probed), publisher) =
                tokio::try_join!(shared.consuming.take_probed(), shared.publisher())?;
            let link = link::open(shared, connection.clone(), probed, publisher, &attachment);
            let link = shared.with_timeout(&connection, link).await.inspect_err(|_| connection.leave_node())?;
            Ok(Box::new(link) as Box<dyn Link>)
        })
    }

    fn servers(&self) -> BoxFuture<'_, Option<usize>> {
        Box::pin(async move {
            // Ignore connection errors here. The `attach` call that follows reports them.
            let connection = self.shared.consuming.take().await.ok()?;
            let count = async {
                let channel = connection.channel().await?;
                // If the queue is missing, the cluster does not exist yet. The broker then closes
                // the channel.
                let found = topology::declare_passive(&channel, &self.shared.names.anyone).await;
                Ok(found.map_or(0, |found| found.consumers as usize))
            };
            self.shared.with_timeout(&connection, count).await.ok()
        })
    }

    fn try_creating_log(&self) -> BoxFuture<'_, Result<LogCreation, BrokerError>> {
        Box::pin(async move {
            let shared = &self.shared;
            let (connection, probed) = shared.consuming.take_probed().await?;
            let creation = shared.with_timeout(&connection, topology::create_log(&connection, probed, shared)).await?;
            shared.lacks_streams.fetch_or(creation == LogCreation::Unsupported, Ordering::Relaxed);
            Ok(creation)
        })
    }

    fn may_have_lost_log<'a>(&'a self, inbox: Option<&'a str>) -> BoxFuture<'a, Result<bool, BrokerError>> {
        Box::pin(async move {
            let AmqpContext { names, consuming, .. } = &*self.shared;
            if !self.shared.has_log() {
                return Ok(false);
            }
            let (connection, probed) = consuming.take_probed().await?;
            let check = async {
                let channel = connection.channel_or(probed).await?;
                for queue in inbox.map(|name| names.inbox(name)).iter().chain([&names.log]) {
                    if topology::is_absent(&channel, queue).await? {
                        connection.note_declared(false);
                        return Ok(true);
                    }
                }
                Ok(false)
            };
            self.shared.with_timeout(&connection, check).await
        })
    }

    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        self.read_log_from(LogCursor::OLDEST)
    }

    fn read_log_from(&self, cursor: LogCursor) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        Box::pin(async move {
            let shared = &self.shared;
            if !shared.has_log() {
                return Err(BrokerError::Refused("this cluster has no broker log".to_owned()));
            }
            // A log reader starts by publishing a marker that shows where to stop reading. Fail
            // early if a resource alarm makes the broker block publishing.
            if let Some(reason) = shared.publishing.blocked().await {
                return Err(Refusal::blocked(&reason).into());
            }
            let (connection, publisher) = tokio::try_join!(shared.consuming.take(), shared.publisher())?;
            let reader = log_reader::open(shared, connection.clone(), publisher, cursor);
            Ok(Box::new(shared.with_timeout(&connection, reader).await?) as Box<dyn LogReader>)
        })
    }
}

/// A publishing channel with confirms enabled, and the handle of its pooled connection.
struct PublishChannel {
    connection: ConnectionHandle,
    channel: Channel,
}

impl AmqpContext {
    fn has_log(&self) -> bool {
        self.config.log_bytes > 0 && !self.lacks_streams.load(Ordering::Relaxed)
    }

    /// Returns the limits with which the queues are declared.
    fn bounds(&self) -> Bounds {
        Bounds { log_bytes: if self.has_log() { self.config.log_bytes } else { 0 }, ..self.config.bounds() }
    }

    async fn publisher(&self) -> Result<PublishChannel, BrokerError> {
        loop {
            let (connection, probed) = self.publishing.take_probed().await?;
            let open = self.with_timeout(&connection, async {
                let channel = connection.channel_or(probed).await?;
                let confirms = ConfirmSelectOptions { nowait: false };
                channel.confirm_select(confirms).await.broker_context(|| "enabling publisher confirms".to_owned())?;
                Ok(channel)
            });
            tokio::select! {
                biased;
                channel = open => return Ok(PublishChannel { channel: channel?, connection }),
                // Another replica published on this shared connection during a memory or disk
                // alarm, so the broker stopped reading from it. Retry with another connection.
                _ = connection.until_blocked() => {}
            }
        }
    }

    /// Runs a broker operation with a timeout, and marks the connection as dead if it expires.
    async fn with_timeout<T>(
        &self,
        connection: &ConnectionHandle,
        operation: impl Future<Output = Result<T, BrokerError>>,
    ) -> Result<T, BrokerError> {
        let ms = self.config.connect_ms;
        timeout(Duration::from_millis(ms), operation).await.unwrap_or_else(|_| {
            connection.mark_dead();
            let reason = format!("{} took longer than {ms} ms to respond", connection.address());
            Err(BrokerError::Unreachable(reason))
        })
    }
}
