//! Prefetch counts: the maximum number of unacknowledged messages per consumer.
//!
//! A replica's total stays below 1,000, because CloudAMQP's shared plans close connections that
//! exceed that number.

/// The prefetch count for a replica's inbox and for the shared queue of deltas to merge
/// (`combiner`). With 64 KiB messages, it allows 20 MiB of unacknowledged data.
pub const PREFETCH: u16 = 320;

/// The prefetch count for the shared `anyone` request queue. It is small so that a busy replica
/// does not hold requests that another replica could serve.
pub const ANYONE_PREFETCH: u16 = 16;

/// The prefetch count for reading the broker log. It exceeds `LOG_BATCH_MESSAGES_MAX`, so that the
/// broker can keep sending while the host processes a batch of messages.
pub const LOG_PREFETCH: u16 = 320;

const _: () = assert!(2 * PREFETCH + ANYONE_PREFETCH + LOG_PREFETCH < 1_000);
