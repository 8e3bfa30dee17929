//! The queue sizes and prefetch counts of the in-memory broker.

use dayfly_amqp::ANYONE_PREFETCH;

/// The limits of the in-memory broker. A message's size is its body plus
/// [`crate::memory_broker::MESSAGE_OVERHEAD_BYTES`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemoryBrokerLimits {
    /// The capacity of a replica's inbox queue in bytes. A full inbox drops its oldest messages,
    /// and recovering them through anti-entropy costs more than a larger inbox would.
    pub inbox_bytes: usize,
    /// The capacity in bytes of the `anyone` queue, which delivers each message to one arbitrary
    /// replica. When the queue is full, a publish fails, or is unroutable if there is no consumer.
    pub anyone_bytes: usize,
    /// The capacity in bytes of the queue for the combiner. Publishing fails while the queue is
    /// full.
    pub combiner_bytes: usize,
    /// The maximum number of unacknowledged messages per consumer of the shared `anyone` queue,
    /// whose requests any one replica may serve. It is small so that a busy replica does not hold
    /// requests that another could serve.
    pub anyone_prefetch: usize,
    /// The maximum number of unacknowledged messages per replica. The limit applies separately to
    /// the replica's own queue and to the shared queue of deltas that are waiting to be merged into
    /// one broadcast.
    pub prefetch: usize,
    /// The capacity of the log in bytes, beyond which the oldest entries are dropped. An entry's
    /// size is its body plus [`crate::memory_broker::ENTRY_OVERHEAD_BYTES`]. The default of 0
    /// disables the log.
    pub log_bytes: usize,
}

impl Default for MemoryBrokerLimits {
    fn default() -> Self {
        let dayfly_amqp::Bounds { inbox_bytes, anyone_bytes, combiner_bytes, .. } = dayfly_amqp::Bounds::default();
        Self {
            inbox_bytes: inbox_bytes as usize,
            anyone_bytes: anyone_bytes as usize,
            combiner_bytes: combiner_bytes as usize,
            anyone_prefetch: ANYONE_PREFETCH.into(),
            // Larger than the prefetch used with RabbitMQ. Here a low limit would save no memory,
            // because undelivered messages are held in the same process.
            prefetch: 4_096,
            log_bytes: 0,
        }
    }
}
