//! The layout of a Dayfly cluster on an AMQP 0-9-1 broker (RabbitMQ 3.10 or later), without I/O.
//!
//! Hosts use different AMQP clients, but must agree on queue names and arguments to form one
//! cluster. This crate holds those shared definitions.
//!
//! | route | broker object for cluster `C` |
//! |---|---|
//! | `everyone` | durable fan-out exchange `dayfly.C.everyone` |
//! | `one(NAME)` | durable inbox queue `dayfly.C.node.NAME`, bound to the exchange |
//! | `anyone` | durable queue `dayfly.C.anyone` with competing consumers |
//! | `combiner` | durable queue `dayfly.C.combiner` with a single active consumer |
//! | `log` | stream `dayfly.C.log`, bound to the exchange |
//!
//! All queues are bounded in bytes. A full inbox drops its oldest messages, while `anyone` and
//! `combiner` reject new ones. An inbox expires after being unused for the retention period.
//!
//! Everything is declared on each connection, so a cluster needs no setup and recovers from a
//! purge. New queues are classic or quorum queues, depending on [`QueueType`]; existing queues keep
//! their type. Publisher confirms are enabled. Frames are persistent unless they have a TTL and go
//! to a single inbox or to `anyone`.
//!
//! The caller supplies time and randomness, so the crate compiles for every target.

mod ack_tracker;
mod bounds;
mod delivery_limit;
mod error;
mod federation;
mod log_cursor;
mod log_mark;
mod log_pass;
mod names;
mod prefetch;
#[cfg(test)]
mod protocol_page;
mod publication;
mod queue;
mod secret;
#[cfg(feature = "session")]
pub mod session;
mod source;
mod takeover;
mod url;

pub use ack_tracker::{Ack, AckTracker};
pub use bounds::{Bounds, QueueType};
pub use delivery_limit::DeliveryLimit;
pub use error::{Hints, Refusal, existing_number, is_of_no_queue, is_of_node_down, is_of_other_type, lacks_streams};
pub use federation::{FEDERATION_WARNING, FORWARDING_HEADERS};
pub use log_cursor::{LogCursor, LogPosition};
pub use log_mark::{LOG_MARK, LOG_MARK_BODY, LogMark, Logged};
pub use log_pass::{LOG_OFFSET, LogMessage, LogPass, LogSeek, LogStep};
pub use names::Names;
pub use prefetch::{ANYONE_PREFETCH, LOG_PREFETCH, PREFETCH};
pub use publication::{BrokerOutcome, Publication, Route};
pub use queue::{Argument, Arguments, Queue};
pub use secret::Secret;
pub use source::Source;
pub use takeover::{Birth, TAKE_OVER, TAKE_OVER_BODY, TAKE_OVER_MAX, TAKE_OVER_TTL_MS};
pub use url::{DIFFERENT_VHOSTS, NODE_CONNECT_MS, has_bare_separator, is_amazon_mq, masked, split_urls};
