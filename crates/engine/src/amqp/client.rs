//! A session without a replica, for `dayfly doctor` and for tests.

use std::time::Duration;

use dayfly_amqp::session::{LinkTransport, SessionEvent, SessionLink};
use dayfly_amqp::{Birth, LogCursor};
use futures_util::future::OptionFuture;
use tokio::time::{Instant, sleep_until};

use super::AmqpBroker;
use crate::broker::{Attachment, Broker, BrokerError, Transport};
use crate::world::{SystemWorld, World, system_now_ms};

/// Uses the broker as a replica does. It makes progress only in its async methods.
pub struct AmqpClient {
    /// The session, whose commands [`Self::next`] performs.
    pub link: SessionLink,
    /// The number of messages that were in the inbox.
    pub backlog: u32,
    transport: Box<dyn Transport>,
    began: Instant,
}

impl AmqpClient {
    /// Declares the queues, and starts consuming.
    pub async fn connect(broker: &AmqpBroker, attachment: Attachment) -> Result<Self, BrokerError> {
        let (settings, transport) = broker.session(attachment).expect("RabbitMQ has sessions");
        let link = SessionLink::new(settings, LinkTransport::Library);
        let mut client = Self { link, backlog: 0, transport, began: Instant::now() };
        client.link.connect(Birth { ms: system_now_ms(), random: SystemWorld.random_u64() }, 0);
        if let SessionEvent::Ready { backlog, .. } = client.next().await? {
            client.backlog = backlog;
        }
        Ok(client)
    }

    /// Returns the time on the session's clock.
    pub fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Waits for the next event, or for the session to fail. This method is cancel safe.
    pub async fn next(&mut self) -> Result<SessionEvent, BrokerError> {
        loop {
            let event = self.link.next_event();
            self.link.take_commands().into_iter().for_each(|command| self.transport.perform(command));
            match event {
                Some(SessionEvent::Broken(reason)) => return Err(BrokerError::Unreachable(reason)),
                Some(SessionEvent::Refused(reason)) => return Err(BrokerError::Refused(reason)),
                Some(SessionEvent::TakenOver) => return Err(BrokerError::TakenOver),
                Some(event) => return Ok(event),
                None => {}
            }
            let timer = self.link.next_tick_ms().map(|ms| sleep_until(self.began + Duration::from_millis(ms)));
            let input = tokio::select! {
                input = self.transport.next() => Some(input),
                Some(()) = OptionFuture::from(timer) => None,
            };
            let now_ms = self.now_ms();
            input.into_iter().for_each(|input| input.report(&mut self.link, now_ms));
            self.link.tick(now_ms);
        }
    }

    /// Returns the messages in the broker log, and discards other events meanwhile.
    pub async fn read_log(&mut self) -> Result<Vec<Vec<u8>>, BrokerError> {
        self.link.read_log(LogCursor::OLDEST, SystemWorld.random_u64());
        let mut messages = Vec::new();
        loop {
            match self.next().await? {
                SessionEvent::LogBatch(bodies, _) => messages.extend(bodies),
                SessionEvent::LogEnd(_) => return Ok(messages),
                _ => {}
            }
        }
    }

    /// Deletes the inbox, and closes the session.
    pub async fn retire(mut self) {
        self.link.retire(self.now_ms());
        drop(self.next().await);
    }
}
