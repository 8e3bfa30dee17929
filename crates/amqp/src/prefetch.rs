//! How much a consumer holds unacknowledged, in messages. A replica that reads all its queues and the log holds less than a
//! thousand: beyond, CloudAMQP's shared plans cut a connection off.

/// Of an inbox, and of `combiner`: at 64 KiB each, 20 MiB.
pub const PREFETCH: u16 = 320;

/// Of `anyone`: few, so that a busy replica does not keep them from others.
pub const ANYONE_PREFETCH: u16 = 16;

/// Of the log, which the broker sends ahead of its reader: two batches.
pub const LOG_PREFETCH: u16 = 320;

const _: () = assert!(2 * PREFETCH + ANYONE_PREFETCH + LOG_PREFETCH < 1_000);
