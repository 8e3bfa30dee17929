//! The options, frames and events that a host exchanges with an AMQP session.

pub use crate::BrokerOutcome;
use crate::{Birth, Bounds, LogCursor, Names, Route, Source};

use super::BrokerAddress;

/// The options for opening a session.
#[derive(Clone, Debug)]
pub struct SessionOptions {
    /// The broker's address and the credentials.
    pub address: BrokerAddress,
    /// The names of the cluster's exchange and queues.
    pub names: Names,
    /// The size limits and type of the queues.
    pub bounds: Bounds,
    /// The replica's name, which determines the name of its inbox.
    pub name: String,
    /// The time without a consumer after which the broker deletes the inbox, in milliseconds. Must
    /// be at least 1.
    pub inbox_expires_ms: u64,
    /// The proposed heartbeat interval in seconds, unless the URL overrides it. The broker may
    /// negotiate a shorter one. 0 accepts the broker's proposal.
    pub heartbeat_s: u16,
    /// The timeout for the session to become ready, in milliseconds.
    pub connect_ms: u64,
    /// The session's creation time and a random tie-breaker. If two sessions consume the same
    /// inbox, the older session must disconnect.
    pub birth: Birth,
}

/// A frame to publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionFrame<'a> {
    /// Identifies the frame in [`SessionEvent::Settled`].
    pub id: u64,
    /// The frame's destination.
    pub route: Route<&'a str>,
    /// The encoded frame.
    pub body: Vec<u8>,
    /// The TTL in milliseconds. `None` keeps the frame for as long as the queue exists.
    pub ttl_ms: Option<u32>,
    /// The stamp of a stored delta, if the frame's writes are stored too. Only a broadcast has it.
    pub stored_with: Option<&'a str>,
}

/// A message that the broker delivered from a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionDelivery {
    /// The delivery tag to pass to [`super::AmqpSession::acknowledge`]. Only valid in this session.
    pub tag: u64,
    /// The queue that the message came from.
    pub source: Source,
    /// The frame's body.
    pub body: Vec<u8>,
    /// Whether the broker may have delivered the message before.
    pub redelivered: bool,
    /// The sender's [`SessionFrame::stored_with`].
    pub stored_with: Option<String>,
}

/// An event that a session reports to its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionEvent {
    /// All queues are declared and the consumers have started. This is the first event, unless the
    /// session ends before it is ready.
    Ready {
        /// The number of messages that were waiting in the inbox.
        backlog: u32,
        /// Number of consumers on the cluster's shared request queue (`anyone`) before we
        /// connected. If zero, there may be no peer to bootstrap from.
        servers: u32,
    },
    /// The result of [`super::SessionLink::count_servers`].
    Servers(u32),
    /// Publish outcomes by frame id. Each frame is reported once, in publish order.
    Settled(Vec<(u64, BrokerOutcome)>),
    /// A message arrived from a queue.
    Delivered(SessionDelivery),
    /// The next messages of the broker log, oldest first. A batch has at most
    /// [`LOG_BATCH_MESSAGES_MAX`] messages and, unless it has only one, [`LOG_BATCH_BYTES_MAX`]
    /// bytes. It may be empty, to report only the cursor at which a later read can continue.
    LogBatch(Vec<Vec<u8>>, LogCursor),
    /// The log has been read up to where it ended when [`super::AmqpSession::read_log`] was called.
    LogEnd(LogCursor),
    /// Final event: the broker rejected a request. Retrying will not help until the cause in the
    /// message is fixed.
    Refused(String),
    /// Final event: the connection failed or could not be established. Retry after a delay.
    Broken(String),
    /// Final event: a newer replica with the same name took over the inbox, so this replica must
    /// stop.
    TakenOver,
    /// Final event: [`super::AmqpSession::close`] has completed.
    Closed,
}

/// The maximum number of messages in a [`SessionEvent::LogBatch`]. Batching amortizes the cost of a
/// call into the component.
pub const LOG_BATCH_MESSAGES_MAX: usize = 256;

/// The maximum size of a [`SessionEvent::LogBatch`] in bytes, which keeps each call into the
/// component short and its memory small.
pub const LOG_BATCH_BYTES_MAX: usize = 128 << 10;
