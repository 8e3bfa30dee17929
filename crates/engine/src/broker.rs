//! The interface between a host and a message broker, implemented by the in-process [`crate::Bus`]
//! and by the AMQP client for RabbitMQ.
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
use std::time::Duration;

use bytes::Bytes;

pub use crate::broker_error::BrokerError;
use crate::bucket_broker::BucketBroker;
use crate::contract::{Frame, Receipt};

pub use dayfly_amqp::{LogCursor, LogPosition, Source};
pub use dayfly_driver::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};

/// A boxed future, for async methods of trait objects.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The message broker of one cluster, shared by all replicas in a process.
pub trait Broker: Send + Sync {
    /// Connects a replica. Declares or reuses its inbox, and starts consuming the inbox and the
    /// `combiner` queue, which holds deltas to merge and rebroadcast. If an older link is consuming
    /// that inbox, the older link fails with [`BrokerError::TakenOver`].
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>>;

    /// Returns the bucket, if this is one. A replica then uses that instead of a [`Link`].
    fn bucket(&self) -> Option<&BucketBroker> {
        None
    }

    /// Returns the number of fully bootstrapped replicas that consume the shared `anyone` request
    /// queue, or `None` if unknown.
    fn servers(&self) -> BoxFuture<'_, Option<usize>> {
        Box::pin(std::future::ready(None))
    }

    /// Creates the broker log if it is missing. If the broker has no streams, it is used without a
    /// log from then on.
    fn try_creating_log(&self) -> BoxFuture<'_, Result<LogCreation, BrokerError>> {
        Box::pin(std::future::ready(Ok(LogCreation::Existed)))
    }

    /// Returns whether a broker log is configured but the log or the named inbox is missing.
    ///
    /// Call this before [`Broker::attach`], which creates both. A missing inbox counts because it
    /// suggests that the broker lost its data, even if another replica has since recreated the log.
    fn may_have_lost_log<'a>(&'a self, _inbox: Option<&'a str>) -> BoxFuture<'a, Result<bool, BrokerError>> {
        Box::pin(std::future::ready(Ok(false)))
    }

    /// Opens the broker log at its oldest message, or returns [`BrokerError::Refused`] if the
    /// cluster has no log or the broker rejects the read. No link is needed, and any number of
    /// readers may be open.
    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>>;

    /// Like [`Broker::read_log`], but may skip the messages before `cursor`, and those that a later
    /// snapshot covers. The default implementation skips nothing.
    fn read_log_from(&self, _cursor: LogCursor) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        self.read_log()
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
    /// most [`BATCH_BYTES_MAX`] bytes. It is empty if only the cursor has moved. After an error,
    /// the log must be opened again.
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Vec<Bytes>>, BrokerError>>;

    /// Returns where a later read can continue after the batches so far.
    fn cursor(&self) -> LogCursor {
        LogCursor::default()
    }

    /// Returns how many of the needed messages the broker had trimmed, or 0 if unknown.
    fn dropped(&self) -> u64 {
        0
    }
}

/// The parameters with which a replica connects to the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The replica's name, which also identifies its inbox.
    pub name: String,
    /// Milliseconds without a connection after which the inbox is deleted (`config.retention-ms`).
    pub retention_ms: u64,
}

/// A replica's connection to the broker. Dropping it at any time requeues its unacknowledged
/// messages and keeps the inbox.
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

    /// Returns the next event if one is ready, as a non-blocking [`Link::next`].
    fn try_next(&mut self) -> Option<LinkEvent>;

    /// Returns the number of messages that the broker reported in the inbox on connecting. A waking
    /// replica processes that many before it serves requests.
    fn backlog(&self) -> usize;

    /// Checks that the broker responds within `PROBE_MAX`. If it does not, the next event is
    /// [`LinkEvent::Broken`].
    ///
    /// Call this after the process was paused, since the connection may have died without any
    /// error. This method is cancel safe. The default implementation does nothing.
    fn probe(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Returns the reason if the broker is currently blocking publishers, for example because of a
    /// memory or disk alarm. Frames published meanwhile are settled once the block is lifted.
    fn blocked(&self) -> Option<String> {
        None
    }

    /// Returns whether the broker has announced that it reads nothing from publishers, so that a
    /// new connection would not help.
    fn has_alarm(&self) -> bool {
        self.blocked().is_some()
    }

    /// Drops a link on which the broker confirms nothing, so that the next one does not share its
    /// connection. Returns the reason to report.
    fn abandon(self: Box<Self>) -> BrokerError {
        dayfly_amqp::Refusal::unconfirmed("the broker").into()
    }

    /// Sets where the replica's last complete pass over the broker log ended. A snapshot that the
    /// replica completes lets later readers start there.
    fn set_replayed(&mut self, _position: Option<LogPosition>) {}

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

/// Timeout of [`Link::probe`].
pub(crate) const PROBE_MAX: Duration = Duration::from_secs(2);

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

    fn attach(&self, _: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(std::future::ready(Err(BrokerError::Refused(format!("{self} has no queues")))))
    }

    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        Box::pin(std::future::ready(Err(BrokerError::Refused(format!("{self} has no broker log")))))
    }
}
