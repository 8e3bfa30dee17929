//! The replica's link to its cluster: RabbitMQ, a bucket, or an in-memory broker if it runs alone.

mod broker;
mod bucket;
mod native;

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_amqp::session::{LinkSettings, SessionDelivery, SessionEvent, SessionFrame};
use dayfly_amqp::{Birth, LogCursor, LogPosition, Route, Source};
use dayfly_bucket_log::StoreKind;
use dayfly_common::memory_broker::{MemoryBroker, MemoryBrokerLimits, MemoryDelivery, QueuedMessage};
use dayfly_common::settings::{bucket_url, table};

use self::broker::BrokerLink;
use self::bucket::BucketAccess;
pub use self::native::{LinkCommand, NativeLink};
use crate::clock::{Clock, millis};
use crate::mode;
use crate::replica::{self, Frame};
use crate::settings::RuntimeSettings;

pub enum ClusterLink {
    Remote(Box<BrokerLink>),
    Native(Box<NativeLink>),
    Bucket(Box<BucketAccess>),
    Solo(Box<SoloLink>),
}

/// A broker for a single replica, which needs its own messages back to lease bounded counters.
pub struct SoloLink {
    broker: MemoryBroker<String, Vec<u8>>,
    name: String,
    events: VecDeque<SessionEvent>,
}

impl ClusterLink {
    pub fn new(settings: &RuntimeSettings, name: String, clock: &mut Clock) -> Result<Self, String> {
        let RuntimeSettings { values, native, .. } = settings;
        if let Some(url) = native.as_ref().and_then(|it| it.bucket.as_deref()).or(bucket_url(values)) {
            return Ok(Self::Bucket(Box::new(BucketAccess::new(settings, url, clock.random())?)));
        }
        if let Some(clients) = native {
            return Ok(match clients.link.clone() {
                Some(link) => {
                    Self::Remote(Box::new(BrokerLink::new(LinkSettings { name, ..link }, settings.platform.transport)))
                }
                None => Self::Native(Box::default()),
            });
        }
        let Some(url) = values.text_given(&table::BROKER) else {
            let broker = MemoryBroker::new(MemoryBrokerLimits::default());
            return Ok(Self::Solo(Box::new(SoloLink { broker, name, events: VecDeque::new() })));
        };
        let link = mode::link_settings(settings, url, name, clock.random())?;
        Ok(Self::Remote(Box::new(BrokerLink::new(link, settings.platform.transport))))
    }

    pub fn remote(&mut self) -> Option<&mut BrokerLink> {
        if let Self::Remote(link) = self { Some(link) } else { None }
    }

    pub fn native(&mut self) -> Option<&mut NativeLink> {
        if let Self::Native(link) = self { Some(link) } else { None }
    }

    pub fn bucket(&mut self) -> Option<&mut BucketAccess> {
        if let Self::Bucket(access) = self { Some(access) } else { None }
    }

    pub fn connect(&mut self, clock: &mut Clock) {
        match self {
            Self::Remote(link) => {
                link.connect(Birth { ms: clock.wall_ms(), random: clock.random() }, clock.steady_ms())
            }
            Self::Native(link) => link.commands.push(LinkCommand::Connect),
            Self::Bucket(access) => access.link.connect(),
            Self::Solo(solo) => {
                solo.broker.attach(&solo.name, Duration::MAX, clock.steady());
                solo.broker.serve(&solo.name, Source::Combiner, true, clock.steady());
                solo.events.push_back(SessionEvent::Ready { backlog: 0, servers: 0 });
            }
        }
    }

    /// Stops consuming, but keeps the inbox. The process may be frozen after `timeout`.
    pub fn disconnect(&mut self, timeout: Duration, clock: &Clock) {
        match self {
            Self::Remote(link) => {
                link.suspend(clock.steady_ms());
                link.finish_closing_by(millis(clock.steady() + timeout));
            }
            Self::Native(link) => link.close(LinkCommand::Disconnect),
            Self::Bucket(access) => access.link.disconnect(),
            Self::Solo(solo) => {
                solo.events.clear();
                solo.broker.detach(&solo.name, clock.steady());
            }
        }
    }

    /// Closes the link for good, and deletes the inbox.
    pub fn retire(&mut self, clock: &Clock) {
        match self {
            Self::Remote(link) => link.retire(clock.steady_ms()),
            Self::Native(link) => link.close(LinkCommand::Retire),
            Self::Bucket(access) => access.link.disconnect(),
            Self::Solo(_) => {}
        }
    }

    pub fn next_event(&mut self, now: Duration) -> Option<SessionEvent> {
        match self {
            Self::Remote(link) => link.next_event(),
            Self::Native(link) => link.events.pop_front(),
            Self::Bucket(_) => None,
            Self::Solo(solo) => solo.events.pop_front().or_else(|| {
                // The list of replicas with new messages grows until it is taken.
                solo.broker.ready();
                let MemoryDelivery { tag, source, message } = solo.broker.take(&solo.name, usize::MAX, now)?;
                let QueuedMessage { body, redelivered, .. } = message;
                Some(SessionEvent::Delivered(SessionDelivery { tag, source, body, redelivered, stored_with: None }))
            }),
        }
    }

    pub fn publish(&mut self, Frame { id, route, body, ttl_ms }: Frame, stored_with: Option<&str>, clock: &Clock) {
        match self {
            Self::Remote(link) => {
                link.publish(SessionFrame { id, route: broker_route(&route), body, ttl_ms, stored_with })
            }
            Self::Native(link) => link.publish(Frame { id, route, body, ttl_ms }),
            Self::Bucket(access) => access.link.log.publish::<&str>(id, &broker_route(&route), body),
            Self::Solo(solo) => {
                let now = clock.steady();
                let message = QueuedMessage::new(body, ttl_ms.map(|ms| now + Duration::from_millis(ms.into())));
                let outcome = solo.broker.publish(&broker_route(&route), &message, now, |_| 1);
                solo.events.push_back(SessionEvent::Settled(vec![(id, outcome)]));
            }
        }
    }

    pub fn acknowledge(&mut self, tags: &[u64], clock: &Clock) {
        match self {
            Self::Remote(link) => link.acknowledge(tags),
            Self::Native(link) => link.commands.push(LinkCommand::Acknowledge(tags.to_vec())),
            Self::Bucket(_) => {}
            Self::Solo(solo) => solo.broker.acknowledge(&solo.name, tags, clock.steady()),
        }
    }

    pub fn serve_anyone(&mut self, serves: bool, clock: &Clock) {
        match self {
            Self::Remote(link) => link.serve_anyone(serves),
            Self::Native(link) => link.commands.push(LinkCommand::ServeAnyone(serves)),
            Self::Bucket(_) => {}
            Self::Solo(solo) => solo.broker.serve(&solo.name, Source::Anyone, serves, clock.steady()),
        }
    }

    pub fn set_replayed(&mut self, position: Option<LogPosition>) {
        self.remote().into_iter().for_each(|link| link.set_replayed(position));
    }

    /// Reads the broker log from `cursor`, or ends the read if there is none.
    pub fn read_log(&mut self, cursor: Option<LogCursor>, clock: &mut Clock) {
        match (self, cursor) {
            (Self::Remote(link), Some(cursor)) => link.read_log(cursor, clock.random()),
            (Self::Remote(link), None) => link.stop_reading_log(),
            (Self::Native(link), _) => link.read_log(cursor.is_some()),
            (Self::Bucket(_) | Self::Solo(_), _) => {}
        }
    }

    pub fn count_servers(&mut self) {
        self.remote().into_iter().for_each(|link| link.count_servers());
        self.native().into_iter().for_each(|link| link.commands.push(LinkCommand::CountServers));
    }

    /// Checks the connection after a pause of the process.
    pub fn probe(&mut self, clock: &Clock) {
        self.remote().into_iter().for_each(|link| link.probe(clock.steady_ms()));
    }

    /// Runs the link's timers. Abandons the connection if it `is_stuck`, given whether the broker
    /// has announced an alarm.
    pub fn tick(&mut self, is_stuck: impl FnOnce(bool) -> bool, clock: &Clock) {
        let Self::Remote(link) = self else { return };
        link.tick(clock.steady_ms());
        if is_stuck(link.blocked().is_some()) {
            link.fail_unconfirmed(clock.steady_ms());
        }
    }

    /// Returns whether the broker log or the inbox was found missing since the last call.
    pub fn take_log_doubt(&mut self) -> bool {
        self.remote().is_some_and(|link| link.take_log_doubt())
    }

    /// Returns whether consumers were dropped without the broker's confirmation since the last
    /// call.
    pub fn take_abandoned(&mut self) -> bool {
        self.remote().is_some_and(|link| link.take_abandoned())
    }

    /// Returns the broker's reason for not accepting messages.
    pub fn blocked(&self) -> Option<&str> {
        match self {
            Self::Remote(link) => link.rejection(),
            Self::Bucket(access) => access.link.blocked(),
            Self::Native(_) | Self::Solo(_) => None,
        }
    }

    /// Returns whether the log is stored by a home that lets no other replica write.
    pub fn is_only_writer(&self) -> bool {
        matches!(self, Self::Bucket(access) if access.link.log.store == StoreKind::ExclusiveHome)
    }

    pub fn is_closing(&self) -> bool {
        matches!(self, Self::Remote(link) if link.is_closing())
    }
}

pub fn broker_route<'a, N: From<&'a str>>(route: &'a replica::Route) -> Route<N> {
    match route {
        replica::Route::Everyone => Route::Everyone,
        replica::Route::One(name) => Route::One(name.as_str().into()),
        replica::Route::Anyone => Route::Anyone,
        replica::Route::Combiner => Route::Combiner,
        replica::Route::Log => Route::Log,
    }
}
