//! Lets the tests use an AMQP session as they use a link to the in-process broker.

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_engine::amqp::session::{SessionDelivery, SessionEvent, SessionFrame};
use dayfly_engine::amqp::{AmqpBroker, AmqpClient};
use dayfly_engine::contract::{Frame, Receipt};
use dayfly_engine::{Attachment, BrokerError, Delivery, LinkEvent};
use tokio::time::timeout;

pub trait Attach {
    async fn attach(&self, attachment: Attachment) -> Result<TestLink, BrokerError>;
}

impl Attach for AmqpBroker {
    async fn attach(&self, attachment: Attachment) -> Result<TestLink, BrokerError> {
        Ok(TestLink { client: AmqpClient::connect(self, attachment).await?, events: VecDeque::new() })
    }
}

pub struct TestLink {
    pub client: AmqpClient,
    /// The events that arrived during a probe.
    events: VecDeque<LinkEvent>,
}

impl TestLink {
    pub fn publish(&mut self, frames: Vec<Frame>) {
        for Frame { id, route, body, ttl_ms } in frames {
            self.client.link.publish(SessionFrame { id, route: (&route).into(), body, ttl_ms, stored_with: None });
        }
    }

    pub fn serve_anyone(&mut self, serve: bool) {
        self.client.link.serve_anyone(serve);
    }

    /// Acknowledges without the session's default delay.
    pub fn acknowledge(&mut self, tags: &[u64]) {
        self.client.link.acknowledge(tags);
        self.client.link.tick(self.client.now_ms() + 2_000);
    }

    pub fn backlog(&self) -> usize {
        self.client.backlog as usize
    }

    pub fn blocked(&self) -> Option<String> {
        self.client.link.rejection().map(str::to_owned)
    }

    pub async fn next(&mut self) -> LinkEvent {
        match self.events.pop_front() {
            Some(event) => event,
            None => convert(self.client.next().await),
        }
    }

    pub async fn probe(&mut self) {
        self.client.link.probe(self.client.now_ms());
        while self.client.link.is_probing() {
            self.events.extend(timeout(Duration::from_millis(10), self.client.next()).await.map(convert));
        }
    }

    pub async fn detach(mut self) {
        self.client.link.close(self.client.now_ms());
        assert_eq!(self.client.next().await, Ok(SessionEvent::Closed));
    }

    pub async fn retire(self) {
        self.client.retire().await;
    }
}

fn convert(event: Result<SessionEvent, BrokerError>) -> LinkEvent {
    match event {
        Ok(SessionEvent::Settled(outcomes)) => {
            LinkEvent::Settled(outcomes.into_iter().map(|(id, it)| Receipt { id, verdict: it.into() }).collect())
        }
        Ok(SessionEvent::Delivered(SessionDelivery { tag, source, body, redelivered, .. })) => {
            LinkEvent::Delivered(vec![Delivery { tag, source, body: body.into(), redelivered }])
        }
        Ok(other) => panic!("unexpected {other:?}"),
        Err(error) => LinkEvent::Broken(error),
    }
}
