//! The client for RabbitMQ 3.10 and later. The session of `dayfly-amqp` declares the queues,
//! publishes and consumes, and this module performs its commands with lapin.
//!
//! Each replica publishes on one connection and consumes on another, and up to `LINKS_MAX` replicas
//! share both. During a memory or disk alarm, RabbitMQ stops reading from connections that publish.
//! Acknowledgements must still get through, because they free the space that clears the alarm.

mod broker_nodes;
mod channel;
mod client;
mod config;
mod doctor;
mod endpoint;
mod error;
mod federation;
mod greeting;
mod pool;
mod rehearsal;
mod topology;
mod transport;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dayfly_amqp::session::LinkSettings;
use dayfly_amqp::{Bounds, Hints, Names};
use tokio::time::timeout;

use crate::broker::{Attachment, BoxFuture, Broker, BrokerError, LogCreation, Transport};

pub use broker_nodes::{BrokerNode, LogAccess, inspect_log, inspect_nodes};
pub use client::AmqpClient;
pub use config::AmqpConfig;
pub use dayfly_amqp::{DeliveryLimit, QueueType, masked, session, split_urls};
pub use doctor::{FiniteLimits, Flaw, Found, Inspection, Permission, Purged, inspect, inspect_with_inboxes, purge};
use endpoint::Endpoint;
pub use federation::is_federated;
use pool::Pool;
use transport::LapinTransport;

/// Maximum number of links that share a connection. The broker's channel limit may lower it.
const LINKS_MAX: usize = 100;

/// An AMQP broker client for one cluster. It connects when the first replica attaches.
pub struct AmqpBroker {
    shared: Arc<AmqpContext>,
}

/// Configuration and connection pools shared by all replicas.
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
    fn session(&self, Attachment { name, retention_ms }: Attachment) -> Option<(LinkSettings, Box<dyn Transport>)> {
        let AmqpContext { endpoint, names, .. } = &*self.shared;
        let settings = LinkSettings {
            addresses: endpoint.nodes[endpoint.current()].describe().into(),
            ca: None,
            names: names.clone(),
            bounds: self.shared.bounds(),
            name,
            inbox_expires_ms: retention_ms,
            has_exclusive_inbox: false,
            hints: Hints::GENERAL,
            setup_ms: None,
        };
        Some((settings, Box::new(LapinTransport::new(Arc::clone(&self.shared)))))
    }

    fn try_creating_log(&self) -> BoxFuture<'_, Result<LogCreation, BrokerError>> {
        Box::pin(async move {
            let shared @ AmqpContext { consuming, endpoint, lacks_streams, .. } = &*self.shared;
            let mut connection = consuming.take().await?;
            let creation = timeout(endpoint.limit(), topology::create_log(&mut connection, shared)).await;
            let creation = creation.map_err(|_| endpoint.timeout_error())??;
            lacks_streams.fetch_or(creation == LogCreation::Unsupported, Ordering::Relaxed);
            Ok(creation)
        })
    }
}

impl AmqpContext {
    /// Returns the limits with which the queues are declared.
    fn bounds(&self) -> Bounds {
        let log_bytes = if self.lacks_streams.load(Ordering::Relaxed) { 0 } else { self.config.log_bytes };
        Bounds { log_bytes, ..self.config.bounds() }
    }
}
