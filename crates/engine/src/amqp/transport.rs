//! Gives a session its channels on two pooled connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use dayfly_amqp::QueueType;
use dayfly_amqp::session::{ChannelCall, ChannelReport, TransportCommand, TransportEvent};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use tokio::task::JoinSet;

use super::AmqpContext;
use super::channel::ChannelTask;
use super::greeting::Greeting;
use super::pool::ConnectionHandle;
use crate::broker::{BATCH_MESSAGES_MAX, BoxFuture, BrokerError, Transport, TransportInput};

pub(super) struct LapinTransport {
    shared: Arc<AmqpContext>,
    connecting: Option<BoxFuture<'static, Result<(Channels, Greeting), BrokerError>>>,
    channels: Option<Channels>,
}

/// Dropping them closes the channels, so that the broker requeues their messages.
struct Channels {
    consuming: ConnectionHandle,
    publishing: ConnectionHandle,
    tasks: JoinSet<()>,
    calls: BTreeMap<u16, UnboundedSender<ChannelCall>>,
    /// `None` once the session is closing.
    sender: Option<UnboundedSender<TransportEvent>>,
    events: UnboundedReceiver<TransportEvent>,
    /// The alarm that the session knows of.
    blocked: Option<String>,
    /// Whether the latest events had an error from the broker or from lapin.
    has_failed: bool,
}

impl LapinTransport {
    pub(super) fn new(shared: Arc<AmqpContext>) -> Self {
        Self { shared, connecting: None, channels: None }
    }
}

impl Transport for LapinTransport {
    fn perform(&mut self, command: TransportCommand) {
        match (command, &mut self.channels) {
            (TransportCommand::Connect, _) => self.connecting = Some(Box::pin(connect(Arc::clone(&self.shared)))),
            (TransportCommand::Call(number, ChannelCall::Open { confirms }), Some(channels)) => {
                channels.open(number, confirms, &self.shared);
            }
            // After an error, a channel ignores its calls.
            (TransportCommand::Call(number, call), Some(channels)) => {
                if let Some(calls) = channels.calls.get(&number) {
                    _ = calls.send(call);
                }
            }
            (TransportCommand::Close, Some(channels)) => (channels.calls, channels.sender) = Default::default(),
            (TransportCommand::Disconnect, channels) => {
                self.connecting = None;
                channels.take().into_iter().for_each(Channels::abandon);
            }
            (TransportCommand::Write(_), _) | (_, None) => {}
        }
    }

    fn next(&mut self) -> BoxFuture<'_, TransportInput> {
        Box::pin(async move {
            let connected = match (&mut self.connecting, &mut self.channels) {
                (Some(connecting), _) => connecting.await,
                (None, Some(channels)) => return TransportInput::Events(channels.next().await),
                (None, None) => std::future::pending().await,
            };
            self.connecting = None;
            TransportInput::Connected(connected.map_err(Into::into).map(|(channels, Greeting { product, version })| {
                let address = self.channels.insert(channels).publishing.address();
                (Box::new(address), TransportEvent::Opened { product, version })
            }))
        })
    }
}

async fn connect(shared: Arc<AmqpContext>) -> Result<(Channels, Greeting), BrokerError> {
    let (consuming, publishing) = tokio::try_join!(shared.consuming.take(), shared.publishing.take())?;
    // Only the arguments of quorum queues depend on the broker's version.
    let is_quorum = shared.config.queue_type == QueueType::Quorum;
    let greeting = if is_quorum { consuming.greeting().await? } else { Greeting::default() };
    let ((sender, events), (tasks, calls, blocked, has_failed)) = (mpsc::unbounded_channel(), Default::default());
    Ok((Channels { consuming, publishing, tasks, calls, sender: Some(sender), events, blocked, has_failed }, greeting))
}

impl Channels {
    fn open(&mut self, number: u16, publishes: bool, shared: &Arc<AmqpContext>) {
        let (Some(events), (calls, receiver)) = (self.sender.clone(), mpsc::unbounded_channel()) else { return };
        let connection = if publishes { &mut self.publishing } else { &mut self.consuming };
        let task = ChannelTask::new(number, events, Arc::clone(shared));
        while self.tasks.try_join_next().is_some() {}
        self.tasks.spawn(task.run(connection.channel(), publishes, receiver));
        self.calls.insert(number, calls);
    }

    async fn next(&mut self) -> Vec<TransportEvent> {
        let blocked = self.publishing.blocked();
        if self.blocked != blocked {
            self.blocked.clone_from(&blocked);
            return vec![TransportEvent::Blocked(blocked)];
        }
        let mut events = Vec::new();
        if self.events.recv_many(&mut events, BATCH_MESSAGES_MAX).await == 0 {
            events.push(TransportEvent::Closed);
        }
        self.has_failed = events.iter().any(is_error);
        events
    }

    /// After a failure, later sessions try the broker's next node. If no error explains it, the
    /// broker has stopped responding, so they do not get these connections either.
    fn abandon(self) {
        if self.sender.is_none() || self.blocked.is_some() {
            return;
        }
        for connection in [self.consuming, self.publishing] {
            if self.has_failed { connection.leave_node() } else { connection.mark_dead() }
        }
    }
}

fn is_error(event: &TransportEvent) -> bool {
    use TransportEvent::{Channel, Ended, Rejected};
    matches!(event, Channel(_, ChannelReport::Rejected(..) | ChannelReport::Cancelled(_)) | Rejected(..) | Ended(..))
}
