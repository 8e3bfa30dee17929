//! An in-memory model of the RabbitMQ features that a cluster uses.
//!
//! It is a deterministic state machine without I/O, locks or randomness, and takes the time as an
//! argument. The engine's in-process broker, the experiments and the simulation wrap it with their
//! own clocks and fault injection.
//!
//! | route | delivery |
//! |---|---|
//! | `everyone` | a copy goes to each inbox and to the log |
//! | `one(NAME)` | goes to that inbox; unroutable if the inbox does not exist |
//! | `anyone` | distributed round-robin among the queue's consumers |
//! | `combiner` | goes to the first consumer; the others are standbys |
//! | `log` | retained for replay; unroutable if the log is disabled |
//!
//! An inbox outlives its replica's connection, and expires after the retention period without a
//! consumer. A full inbox drops its oldest messages, while `anyone` and `combiner` reject new ones.
//! When a connection ends, its unacknowledged messages return to their original queue positions.
//!
//! ```
//! use std::time::Duration;
//! use dayfly_common::memory_broker::{MemoryBroker, MemoryBrokerLimits, QueuedMessage, Route};
//!
//! let now = Duration::ZERO;
//! let mut broker = MemoryBroker::new(MemoryBrokerLimits::default());
//! broker.attach(&"a", Duration::from_secs(60), now);
//! broker.publish(&Route::One("a"), &QueuedMessage::new(b"hello", None), now, |_| 1);
//! assert_eq!(broker.ready(), ["a"]);
//! let delivery = broker.take(&"a", usize::MAX, now).expect("a message waits");
//! broker.acknowledge(&"a", &[delivery.tag], now);
//! ```

mod broker;
mod limits;
mod log;
mod queue;

pub use broker::{MemoryBroker, MemoryDelivery, MessageCounts};
pub use dayfly_amqp::{BrokerOutcome, Route, Source};
pub use limits::MemoryBrokerLimits;
pub use log::{ENTRY_OVERHEAD_BYTES, MemoryLog};
pub use queue::{MESSAGE_OVERHEAD_BYTES, QueuedMessage};
