//! The interface between a host and a message broker. The in-process [`crate::Bus`] offers a
//! [`Link`], and RabbitMQ a [`Transport`] for the host runtime's AMQP session.
//!
//! A broker serves one cluster. It has:
//!
//! - an inbox per replica, bound to the `everyone` fan-out exchange;
//! - an `anyone` queue with competing consumers, for requests that any replica may serve;
//! - a `combiner` queue with a single active consumer, which merges the queued deltas into one
//!   broadcast.
//!
//! Inboxes outlive connections, so when a frozen replica wakes, it receives the messages that it
//! missed. An inbox is deleted once it has been unused for the retention period.

use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use dayfly_amqp::Refusal;
use dayfly_amqp::session::{BrokerAddress, LinkSettings, SessionLink, TransportCommand, TransportEvent};

pub use crate::broker_error::BrokerError;
use crate::bucket_broker::BucketBroker;
use crate::contract::{Frame, Receipt};

pub use dayfly_amqp::Source;
pub use dayfly_driver::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};

const NOT_IN_PROCESS: &str = "the broker is not in this process";

/// A boxed future, for async methods of trait objects.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The message broker of one cluster, shared by all replicas in a process.
pub trait Broker: Send + Sync {
    /// Returns the settings and the transport of a replica's session, if this is RabbitMQ.
    fn session(&self, _attachment: Attachment) -> Option<(LinkSettings, Box<dyn Transport>)> {
        None
    }

    /// Returns the bucket, if this is one.
    fn bucket(&self) -> Option<&BucketBroker> {
        None
    }

    /// Creates the broker log if it is missing. If the broker has no streams, it is used without a
    /// log from then on.
    fn try_creating_log(&self) -> BoxFuture<'_, Result<LogCreation, BrokerError>> {
        Box::pin(std::future::ready(Ok(LogCreation::Existed)))
    }

    /// Connects a replica to an in-process broker. Declares or reuses its inbox, and starts
    /// consuming that and the `combiner` queue. If an older link is consuming the inbox, it fails
    /// with [`BrokerError::TakenOver`].
    fn attach(&self, _attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(std::future::ready(Err(BrokerError::Refused(NOT_IN_PROCESS.to_owned()))))
    }

    /// Returns the number of consumers of an in-process broker's `anyone` queue.
    fn servers(&self) -> u32 {
        0
    }

    /// Opens an in-process broker's log at its oldest message, unless it has none.
    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        Box::pin(std::future::ready(Err(BrokerError::Refused(NOT_IN_PROCESS.to_owned()))))
    }
}

/// Performs the commands of an AMQP session with a client library.
pub trait Transport: Send {
    /// Begins a command without waiting.
    fn perform(&mut self, command: TransportCommand);

    /// Waits for the next input for the session. This method is cancel safe.
    fn next(&mut self) -> BoxFuture<'_, TransportInput>;
}

/// What a [`Transport`] has to report.
pub enum TransportInput {
    /// The result of `connect`: the node and the event `opened`, or why there is no connection.
    Connected(Result<(Box<BrokerAddress>, TransportEvent), Refusal>),
    /// Events of the connection, in order.
    Events(Vec<TransportEvent>),
}

impl TransportInput {
    pub(crate) fn report(self, session: &mut SessionLink, now_ms: u64) {
        match self {
            Self::Connected(Ok((address, opened))) => {
                session.note_address(*address);
                session.handle([opened], now_ms);
            }
            Self::Connected(Err(refusal)) => session.fail(refusal, now_ms),
            Self::Events(events) => session.handle(events, now_ms),
        }
    }
}

/// The result of [`Broker::try_creating_log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCreation {
    /// The log was already there.
    Existed,
    /// The log is new, so it lacks any earlier writes.
    Created,
    /// The broker has no streams.
    Unsupported,
}

/// Reads the broker log once, up to the newest message at the time it was opened. The reader may be
/// dropped at any time.
pub trait LogReader: Send {
    /// Returns the next batch of messages, oldest first, or `None` from the end of the log onwards.
    ///
    /// A batch has at most [`BATCH_MESSAGES_MAX`] messages and, unless it is a single message, at
    /// most [`BATCH_BYTES_MAX`] bytes.
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Vec<Bytes>>, BrokerError>>;
}

/// The parameters with which a replica connects to the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The replica's name, which also identifies its inbox.
    pub name: String,
    /// Milliseconds without a connection after which the inbox is deleted (`config.retention-ms`).
    pub retention_ms: u64,
}

/// A replica's connection to an in-process broker. Dropping it at any time requeues its
/// unacknowledged messages and keeps the inbox.
pub trait Link: Send {
    /// Publishes frames in order without waiting. Each outcome arrives later as
    /// [`LinkEvent::Settled`]. The replica bounds the number of frames in flight by rejecting
    /// writes.
    fn publish(&mut self, frames: Vec<Frame>);

    /// Starts or stops consuming the shared `anyone` queue, which holds requests that any replica
    /// may serve. A new link does not consume it.
    fn serve_anyone(&mut self, serve: bool);

    /// Waits for the next event. This method is cancel safe. After [`LinkEvent::Broken`] it never
    /// completes.
    fn next(&mut self) -> BoxFuture<'_, LinkEvent>;

    /// Returns the number of messages that the broker reported in the inbox on connecting. A waking
    /// replica processes that many before it serves requests.
    fn backlog(&self) -> usize;

    /// Acknowledges the deliveries with these tags. Unknown tags are ignored.
    fn acknowledge(&mut self, tags: &[u64]);

    /// Closes the connection gracefully, after sending the frames already published.
    fn detach(self: Box<Self>) -> BoxFuture<'static, ()>;

    /// Like [`Link::detach`], but also deletes the inbox, because the replica is leaving the
    /// cluster.
    fn retire(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// An event on a replica's broker connection.
#[derive(Clone, Debug, PartialEq)]
pub enum LinkEvent {
    /// Outcomes of frames published on this connection. Each is reported once.
    Settled(Vec<Receipt>),
    /// A batch of at most [`BATCH_MESSAGES_MAX`] messages and, unless it is a single message, at
    /// most [`BATCH_BYTES_MAX`] bytes.
    Delivered(Vec<Delivery>),
    /// The connection has failed. Unsettled frames may or may not have reached the broker.
    Broken(BrokerError),
}

/// A message delivered by the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// The delivery tag used to acknowledge the message, unique within the connection.
    pub tag: u64,
    /// The queue that the message came from.
    pub source: Source,
    /// The encoded frame.
    pub body: Bytes,
    /// Whether the message may have been delivered before.
    pub redelivered: bool,
}

impl Broker for BucketBroker {
    fn bucket(&self) -> Option<&BucketBroker> {
        Some(self)
    }
}
