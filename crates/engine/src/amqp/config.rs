//! Configuration of the AMQP connection and of the cluster's queues.

use std::fmt;
use std::path::PathBuf;

use dayfly_amqp::{Bounds, QueueType, masked};

/// Connection settings and queue size limits. All replicas of a cluster must use the same limits,
/// because the broker rejects redeclaring a queue with different arguments.
#[derive(Clone, PartialEq, Eq)]
pub struct AmqpConfig {
    /// `amqp://user:password@host:port/vhost`, or `amqps://` for TLS. The parts default to `guest`,
    /// `guest`, `localhost`, 5672 (5671 for TLS) and `/`. User, password and vhost must be
    /// percent-encoded. For a broker with several nodes, this may be a comma-separated list.
    pub url: String,
    /// The cluster name, which is part of every exchange and queue name.
    pub cluster: String,
    /// Capacity of an inbox in bytes of message bodies. A full inbox drops its oldest message,
    /// which repair must then recover.
    pub inbox_bytes: u64,
    /// Capacity in bytes of the `anyone` queue, which holds requests that any replica may serve.
    /// Publishing fails while the queue is full.
    pub anyone_bytes: u64,
    /// Capacity in bytes of the `combiner` queue, which holds deltas for one replica to merge into
    /// a single broadcast. Publishing fails while the queue is full.
    pub combiner_bytes: u64,
    /// Capacity of the broker log in bytes, or 0 to disable it. Must match the replicas'
    /// `config.log-bytes`. The broker drops old data in segments of one sixteenth of this size.
    pub log_bytes: u64,
    /// The type of newly created queues, except the log. Existing queues keep their type.
    pub queue_type: QueueType,
    /// A PEM file of TLS certificates to trust in addition to the well-known roots.
    pub ca_file: Option<PathBuf>,
    /// Timeout in milliseconds for connecting, and for attaching a replica to a connection.
    pub connect_ms: u64,
    /// Heartbeat interval in seconds, or 0 to accept the broker's proposal. After two missed
    /// intervals, the broker closes the connection and requeues its unacknowledged messages.
    pub heartbeat_s: u16,
}

impl AmqpConfig {
    /// Creates a configuration with the default queue limits and no broker log.
    pub fn new(url: impl Into<String>, cluster: impl Into<String>) -> Self {
        let Bounds { inbox_bytes, anyone_bytes, combiner_bytes, log_bytes, queue_type } = Bounds::default();
        Self {
            url: url.into(),
            cluster: cluster.into(),
            inbox_bytes,
            anyone_bytes,
            combiner_bytes,
            log_bytes,
            queue_type,
            ca_file: None,
            connect_ms: 10_000,
            heartbeat_s: 20,
        }
    }

    /// Returns the limits used to declare the queues.
    pub(super) fn bounds(&self) -> Bounds {
        let Self { inbox_bytes, anyone_bytes, combiner_bytes, log_bytes, queue_type, .. } = *self;
        Bounds { inbox_bytes, anyone_bytes, combiner_bytes, log_bytes, queue_type }
    }
}

// Implemented manually to mask the password in the URL.
impl fmt::Debug for AmqpConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AmqpConfig")
            .field("url", &masked(&self.url))
            .field("cluster", &self.cluster)
            .field("inbox_bytes", &self.inbox_bytes)
            .field("anyone_bytes", &self.anyone_bytes)
            .field("combiner_bytes", &self.combiner_bytes)
            .field("log_bytes", &self.log_bytes)
            .field("queue_type", &self.queue_type)
            .field("ca_file", &self.ca_file)
            .field("connect_ms", &self.connect_ms)
            .field("heartbeat_s", &self.heartbeat_s)
            .finish()
    }
}
