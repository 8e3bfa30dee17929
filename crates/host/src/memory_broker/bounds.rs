//! How much a broker keeps, and gives out at once.

use dayfly_amqp::ANYONE_PREFETCH;

/// The bounds of a broker. A message counts its body and [`crate::memory_broker::MESSAGE_OVERHEAD_BYTES`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// How much an inbox holds, in bytes; at it, the oldest is dropped. What is dropped is healed by repair, which costs more
    /// than a larger inbox.
    pub inbox_bytes: usize,
    /// How much the queue `anyone` holds, in bytes; at it, publishing fails, or is unroutable while nobody serves it.
    pub anyone_bytes: usize,
    /// How much the queue `combiner` holds, in bytes; at it, publishing fails.
    pub combiner_bytes: usize,
    /// How many messages of `anyone` a consumer holds unacknowledged: few, so that a busy one does not keep them from others.
    pub anyone_prefetch: usize,
    /// How many messages of its inbox, and how many of `combiner`, a replica holds unacknowledged.
    pub prefetch: usize,
    /// How much of what was sent to `everyone`, and to the log itself, is kept to be read again, in bytes; at it, the oldest goes.
    /// A message counts its body and [`crate::memory_broker::ENTRY_OVERHEAD_BYTES`]. 0, the default: there is no log, and what is sent to it is
    /// unroutable.
    pub log_bytes: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        let dayfly_amqp::Bounds { inbox_bytes, anyone_bytes, combiner_bytes, .. } = dayfly_amqp::Bounds::default();
        Self {
            inbox_bytes: inbox_bytes as usize,
            anyone_bytes: anyone_bytes as usize,
            combiner_bytes: combiner_bytes as usize,
            anyone_prefetch: ANYONE_PREFETCH.into(),
            // More than over AMQP: what is held is in memory in either case.
            prefetch: 4_096,
            log_bytes: 0,
        }
    }
}
