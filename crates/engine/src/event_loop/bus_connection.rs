//! Performs the runtime's commands on an in-process broker, and reports the broker's events.

use std::mem::take;
use std::sync::Arc;

use dayfly_amqp::LogCursor;
use dayfly_amqp::session::{SessionDelivery, SessionEvent};
use dayfly_runtime::native::{LinkCommand, NativeLink};
use futures_util::future::OptionFuture;

use crate::broker::{Attachment, Broker, BrokerError, Delivery, Link, LinkEvent, LogReader};
use crate::contract::Convert;

pub(super) struct BusConnection {
    broker: Arc<dyn Broker>,
    attachment: Attachment,
    link: Option<Box<dyn Link>>,
    log: Option<Box<dyn LogReader>>,
}

impl BusConnection {
    pub(super) fn new(broker: Arc<dyn Broker>, attachment: Attachment) -> Self {
        Self { broker, attachment, link: None, log: None }
    }

    /// Performs the pending commands, none of which waits. Returns whether that has added events.
    pub(super) async fn perform_all(&mut self, state: &mut NativeLink) -> bool {
        let before = state.events.len();
        for command in take(&mut state.commands) {
            let event = self.perform(command).await;
            state.events.extend(event.unwrap_or_else(|error| Some(self.fail(error))));
        }
        state.events.len() > before
    }

    async fn perform(&mut self, command: LinkCommand) -> Result<Option<SessionEvent>, BrokerError> {
        match (command, &mut self.link) {
            (LinkCommand::Connect, link) => {
                let backlog = link.insert(self.broker.attach(self.attachment.clone()).await?).backlog() as u32;
                return Ok(Some(SessionEvent::Ready { backlog, servers: self.broker.servers() }));
            }
            (LinkCommand::Disconnect, link) => _ = OptionFuture::from(link.take().map(Link::detach)).await,
            (LinkCommand::Retire, link) => _ = OptionFuture::from(link.take().map(Link::retire)).await,
            (LinkCommand::CountServers, _) => return Ok(Some(SessionEvent::Servers(self.broker.servers()))),
            (LinkCommand::ReadLog(true), _) => self.log = Some(self.broker.read_log().await?),
            (LinkCommand::ReadLog(false), _) => self.log = None,
            (LinkCommand::Publish(frames), Some(link)) => link.publish(frames.convert()),
            (LinkCommand::Acknowledge(tags), Some(link)) => link.acknowledge(&tags),
            (LinkCommand::ServeAnyone(serves), Some(link)) => link.serve_anyone(serves),
            (_, None) => {}
        }
        Ok(None)
    }

    /// Waits for the broker's next events, and adds them to `state`. This method is cancel safe.
    pub(super) async fn receive(&mut self, state: Option<&mut NativeLink>) {
        let (Some(NativeLink { events, .. }), Some(link)) = (state, &mut self.link) else {
            return std::future::pending().await;
        };
        tokio::select! {
            event = link.next() => match event {
                LinkEvent::Settled(receipts) => {
                    events.push_back(SessionEvent::Settled(receipts.iter().map(|it| (it.id, it.verdict.into())).collect()));
                }
                LinkEvent::Delivered(deliveries) => events.extend(deliveries.into_iter().map(delivered)),
                LinkEvent::Broken(error) => events.push_back(self.fail(error)),
            },
            Some(batch) = OptionFuture::from(self.log.as_mut().map(|log| log.next())) => events.push_back(match batch {
                Ok(Some(bodies)) => SessionEvent::LogBatch(bodies.into_iter().map(Vec::from).collect(), LogCursor::default()),
                Ok(None) => {
                    self.log = None;
                    SessionEvent::LogEnd(LogCursor::default())
                }
                Err(error) => self.fail(error),
            }),
        }
    }

    fn fail(&mut self, error: BrokerError) -> SessionEvent {
        (self.link, self.log) = (None, None);
        match error {
            BrokerError::Unreachable(reason) => SessionEvent::Broken(reason),
            BrokerError::Refused(reason) => SessionEvent::Refused(reason),
            BrokerError::TakenOver => SessionEvent::TakenOver,
        }
    }
}

fn delivered(Delivery { tag, source, body, redelivered }: Delivery) -> SessionEvent {
    SessionEvent::Delivered(SessionDelivery { tag, source, body: body.into(), redelivered, stored_with: None })
}
