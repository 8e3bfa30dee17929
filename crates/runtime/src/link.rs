//! The replica's link to its cluster: RabbitMQ, a bucket, or an in-memory broker if it runs alone.

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_amqp::session::{SessionDelivery, SessionEvent, SessionFrame};
use dayfly_amqp::{Birth, Route, Source};
use dayfly_bucket_log::{BucketLink, BucketLog, LogLimits, ObjectRequest, S3Location};
use dayfly_common::memory_broker::{MemoryBroker, MemoryBrokerLimits, MemoryDelivery, QueuedMessage};
use dayfly_common::settings::table;

use crate::broker::BrokerLink;
use crate::clock::{random, steady, steady_ms, wall_ms};
use crate::credentials::{CredentialSource, RoleCredentials};
use crate::replica::types::{self, Frame};
use crate::settings::RuntimeSettings;

pub enum ClusterLink {
    Remote(Box<BrokerLink>),
    Bucket(Box<BucketAccess>),
    Solo(Box<SoloLink>),
}

/// The link to a bucket, and the state for signing its requests.
pub struct BucketAccess {
    pub link: BucketLink,
    pub location: S3Location,
    pub credentials: CredentialSource,
    pub role: RoleCredentials,
    /// The requests that wait for credentials.
    pub unsigned: Vec<(u64, ObjectRequest)>,
    /// Whether the replica has been started.
    pub has_started: bool,
}

/// A broker for a single replica, which needs its own messages back to lease bounded counters.
pub struct SoloLink {
    broker: MemoryBroker<String, Vec<u8>>,
    name: String,
    events: VecDeque<SessionEvent>,
}

impl ClusterLink {
    pub fn new(settings: &RuntimeSettings, name: String) -> Result<Self, String> {
        let RuntimeSettings { values, shared, .. } = settings;
        let Some(url) = values.text_given(&table::BROKER) else {
            let broker = MemoryBroker::new(MemoryBrokerLimits::default());
            return Ok(Self::Solo(Box::new(SoloLink { broker, name, events: VecDeque::new() })));
        };
        if let Some(bucket) = &shared.bucket_only {
            let credentials = match (&bucket.store.credentials, &settings.platform.credentials) {
                (Some(own), _) => CredentialSource::Fixed(Ok(own.clone())),
                (None, CredentialSource::Fixed(Err(reason))) => return Err(reason.clone()),
                (None, source) => source.clone(),
            };
            let variable = |name: &str| settings.platform.bucket_variables.get(name).cloned();
            return Ok(Self::Bucket(Box::new(BucketAccess {
                link: BucketLink::new(BucketLog::new(LogLimits::default(), None, random())),
                location: S3Location::new(bucket, &shared.cluster, variable)?,
                credentials,
                role: RoleCredentials::default(),
                unsigned: Vec::new(),
                has_started: false,
            })));
        }
        let link = settings.new_link(url, name)?;
        Ok(Self::Remote(Box::new(BrokerLink::new(link, settings.platform.transport))))
    }

    pub fn remote(&mut self) -> Option<&mut BrokerLink> {
        match self {
            Self::Remote(link) => Some(link),
            Self::Bucket(_) | Self::Solo(_) => None,
        }
    }

    pub fn bucket(&mut self) -> Option<&mut BucketAccess> {
        match self {
            Self::Bucket(access) => Some(access),
            Self::Remote(_) | Self::Solo(_) => None,
        }
    }

    pub fn connect(&mut self) {
        match self {
            Self::Remote(link) => link.connect(Birth { ms: wall_ms(), random: random() }, steady_ms()),
            Self::Bucket(access) => access.link.connect(),
            Self::Solo(solo) => {
                solo.broker.attach(&solo.name, Duration::MAX, steady());
                solo.broker.serve(&solo.name, Source::Combiner, true, steady());
                solo.events.push_back(SessionEvent::Ready { backlog: 0, servers: 0 });
            }
        }
    }

    /// Stops consuming, but keeps the inbox.
    pub fn disconnect(&mut self) {
        match self {
            Self::Remote(link) => link.suspend(steady_ms()),
            Self::Bucket(access) => access.link.disconnect(),
            Self::Solo(solo) => {
                solo.events.clear();
                solo.broker.detach(&solo.name, steady());
            }
        }
    }

    pub fn next_event(&mut self, now: Duration) -> Option<SessionEvent> {
        match self {
            Self::Remote(link) => link.next_event(),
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

    pub fn publish(&mut self, Frame { id, route, body, ttl_ms }: Frame, stored_with: Option<&str>) {
        match self {
            Self::Remote(link) => {
                link.publish(SessionFrame { id, route: broker_route(&route), body, ttl_ms, stored_with })
            }
            Self::Bucket(access) => access.link.log.publish::<&str>(id, &broker_route(&route), body),
            Self::Solo(solo) => {
                let now = steady();
                let message = QueuedMessage::new(body, ttl_ms.map(|ms| now + Duration::from_millis(ms.into())));
                let outcome = solo.broker.publish(&broker_route(&route), &message, now, |_| 1);
                solo.events.push_back(SessionEvent::Settled(vec![(id, outcome)]));
            }
        }
    }

    pub fn acknowledge(&mut self, tags: &[u64]) {
        match self {
            Self::Remote(link) => link.acknowledge(tags),
            Self::Bucket(_) => {}
            Self::Solo(solo) => solo.broker.acknowledge(&solo.name, tags, steady()),
        }
    }

    pub fn serve_anyone(&mut self, serves: bool) {
        match self {
            Self::Remote(link) => link.serve_anyone(serves),
            Self::Bucket(_) => {}
            Self::Solo(solo) => solo.broker.serve(&solo.name, Source::Anyone, serves, steady()),
        }
    }

    /// Returns the broker's reason for not accepting messages.
    pub fn blocked(&self) -> Option<&str> {
        match self {
            Self::Remote(link) => link.blocked(),
            Self::Bucket(access) => access.link.blocked(),
            Self::Solo(_) => None,
        }
    }

    pub fn is_closing(&self) -> bool {
        matches!(self, Self::Remote(link) if link.is_closing())
    }
}

pub fn broker_route<'a, N: From<&'a str>>(route: &'a types::Route) -> Route<N> {
    match route {
        types::Route::Everyone => Route::Everyone,
        types::Route::One(name) => Route::One(name.as_str().into()),
        types::Route::Anyone => Route::Anyone,
        types::Route::Combiner => Route::Combiner,
        types::Route::Log => Route::Log,
    }
}
