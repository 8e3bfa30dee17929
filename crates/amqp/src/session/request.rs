//! Pending requests to the broker: matches replies to them and describes them in error messages.

use crate::Names;
use amq_protocol::protocol::{AMQPClass, basic, channel, confirm, exchange, queue};

/// The consumer tag for the inbox. Tags identify consumers within a channel.
pub(super) const INBOX_TAG: &str = "inbox";
pub(super) const COMBINER_TAG: &str = "combiner";
pub(super) const ANYONE_TAG: &str = "anyone";
pub(super) const LOG_TAG: &str = "log";

/// A request that awaits a reply from the broker.
///
/// The broker processes a channel's requests in order, but its replies can be reordered. For
/// example, `consume-ok` waits for the queue to register the consumer, so it may arrive after the
/// replies to later requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AmqpRequest {
    OpenChannel,
    DeclareExchange,
    /// Declares the named queue.
    Declare(String),
    /// Binds the named queue to the exchange.
    Bind(String),
    Confirms,
    Prefetch,
    /// Checks whether the broker log exists.
    FindLog,
    /// Checks whether the inbox of an earlier session still exists.
    FindInbox,
    /// Checks that the broker still responds.
    Probe,
    /// Closes the consuming channel before a freeze.
    Suspend,
    /// Polls the inbox's consumer count, to detect when an older session has stopped consuming it.
    PollInbox,
    /// Reads the consumer count of the queue `anyone`.
    CountServers,
    /// Starts the consumer with this tag.
    Consume(&'static str),
    Cancel(&'static str),
    DeleteInbox,
    CloseChannel,
}

impl AmqpRequest {
    /// Describes the request for an error message, such as "declaring the queue x".
    pub(super) fn describe(&self, names: &Names, inbox: &str) -> String {
        match self {
            Self::OpenChannel => "opening a channel".to_owned(),
            Self::DeclareExchange => format!("declaring the exchange {}", names.everyone),
            Self::Declare(queue) => format!("declaring the queue {queue}"),
            Self::Bind(queue) => format!("binding {queue} to {}", names.everyone),
            Self::Confirms => "enabling publisher confirms".to_owned(),
            Self::Prefetch => "setting the prefetch count".to_owned(),
            Self::FindLog => format!("looking up the queue {}", names.log),
            Self::FindInbox => format!("looking up the queue {inbox}"),
            Self::CountServers => format!("looking up the queue {}", names.anyone),
            Self::Probe => "checking the connection".to_owned(),
            Self::PollInbox => format!("taking over {inbox}"),
            Self::Consume(tag) | Self::Cancel(tag) => format!("consuming {}", queue_of(tag, names, inbox)),
            Self::DeleteInbox => format!("deleting {inbox}"),
            Self::CloseChannel | Self::Suspend => "closing a channel".to_owned(),
        }
    }

    /// Returns whether `reply` is the reply to this request.
    pub(super) fn matches_reply(&self, reply: &AMQPClass) -> bool {
        match (self, reply) {
            (Self::OpenChannel, AMQPClass::Channel(channel::AMQPMethod::OpenOk(_)))
            | (Self::DeclareExchange, AMQPClass::Exchange(exchange::AMQPMethod::DeclareOk(_)))
            | (Self::Bind(_), AMQPClass::Queue(queue::AMQPMethod::BindOk(_)))
            | (Self::Confirms, AMQPClass::Confirm(confirm::AMQPMethod::SelectOk(_)))
            | (Self::Prefetch | Self::Probe, AMQPClass::Basic(basic::AMQPMethod::QosOk(_)))
            | (
                Self::PollInbox | Self::CountServers | Self::FindLog | Self::FindInbox,
                AMQPClass::Queue(queue::AMQPMethod::DeclareOk(_)),
            )
            | (Self::DeleteInbox, AMQPClass::Queue(queue::AMQPMethod::DeleteOk(_)))
            | (Self::CloseChannel | Self::Suspend, AMQPClass::Channel(channel::AMQPMethod::CloseOk(_))) => true,
            (Self::Declare(queue), AMQPClass::Queue(queue::AMQPMethod::DeclareOk(ok))) => ok.queue.as_str() == queue,
            (Self::Consume(tag), AMQPClass::Basic(basic::AMQPMethod::ConsumeOk(ok))) => {
                ok.consumer_tag.as_str() == *tag
            }
            (Self::Cancel(tag), AMQPClass::Basic(basic::AMQPMethod::CancelOk(ok))) => ok.consumer_tag.as_str() == *tag,
            _ => false,
        }
    }
}

/// Returns the name of the queue that the consumer with this tag reads.
pub(super) fn queue_of<'a>(tag: &str, names: &'a Names, inbox: &'a str) -> &'a str {
    match tag {
        COMBINER_TAG => &names.combiner,
        ANYONE_TAG => &names.anyone,
        LOG_TAG => &names.log,
        _ => inbox,
    }
}
