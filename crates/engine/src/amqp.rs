//! The broker over AMQP 0-9-1: RabbitMQ from 3.10 on.
//!
//! What stands there, and how routes lead to it, is told by the crate `dayfly-amqp`, which hosts without this engine
//! share. It is declared whenever a link is made.
//!
//! **Links publish over one connection and consume over another**, and up to [`LINKS_MAX`] of them share both. A broker that
//! is short of memory or disk reads nothing more over a connection that publishes. Acknowledgements have to reach it all
//! the same: they are what gives it room again.
//!
//! Nothing here reconnects by itself: a link that breaks says so once, and its replica attaches again.
//!
//! **Of two links to one inbox the later has it**, as [`dayfly_amqp::Birth`] tells. An earlier one that is frozen hears
//! of it if it ever reads on.

mod config;
mod doctor;
mod endpoint;
mod greeting;
mod journal;
mod link;
mod outcomes;
mod pool;
mod refusal;
mod topology;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dayfly_amqp::{Names, Refusal};
use lapin::Channel;
use lapin::options::ConfirmSelectOptions;
use tokio::time::timeout;

use crate::broker::{Attachment, BoxFuture, Broker, BrokerError, Link, LogReader};

pub use config::AmqpConfig;
pub use dayfly_amqp::{DeliveryLimit, QueueType, masked};
pub use doctor::{FiniteLimits, Flaw, Found, Inspection, Permission, Purged, inspect, inspect_with_inboxes, purge};
use endpoint::Endpoint;
use pool::{Pool, Seat};
use refusal::Refused;

/// How many links share a connection at most. The broker may permit fewer channels.
pub const LINKS_MAX: usize = 100;

/// A cluster's broker over AMQP. It connects when the first link is made.
pub struct AmqpBroker {
    shared: Arc<Shared>,
}

/// What links and log readers need of their broker.
struct Shared {
    config: AmqpConfig,
    names: Names,
    endpoint: Arc<Endpoint>,
    /// Nothing is ever published over these, so the broker reads on over them whatever happens.
    consuming: Pool,
    publishing: Pool,
}

impl fmt::Debug for AmqpBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AmqpBroker").field("config", &self.shared.config).finish_non_exhaustive()
    }
}

impl AmqpBroker {
    /// A broker as configured. It does no I/O, but for reading the file of certificates.
    ///
    /// # Errors
    /// [`BrokerError::Refused`] names what is wrong with the configuration.
    pub fn new(config: AmqpConfig) -> Result<Self, BrokerError> {
        let endpoint = Arc::new(Endpoint::new(&config)?);
        let names = endpoint.names().clone();
        let [consuming, publishing] = [(); 2].map(|()| Pool::new(Arc::clone(&endpoint)));
        Ok(Self { shared: Arc::new(Shared { config, names, endpoint, consuming, publishing }) })
    }
}

impl Broker for AmqpBroker {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move {
            let shared = &self.shared;
            let (seat, publisher) = tokio::try_join!(shared.consuming.take(), shared.publisher())?;
            let link = link::open(shared, seat.clone(), publisher, &attachment);
            Ok(Box::new(shared.in_time(&seat, link).await?) as Box<dyn Link>)
        })
    }

    fn servers(&self) -> BoxFuture<'_, Option<usize>> {
        Box::pin(async move {
            // Why the broker cannot be asked is told to the link that comes next.
            let seat = self.shared.consuming.take().await.ok()?;
            let count = async {
                let channel = seat.channel().await?;
                // Where it is absent there is no cluster yet, and the channel is closed.
                let found = topology::look_at(&channel, &self.shared.names.anyone).await;
                Ok(found.map_or(0, |found| found.consumers as usize))
            };
            self.shared.in_time(&seat, count).await.ok()
        })
    }

    fn may_have_lost_log<'a>(&'a self, inbox: Option<&'a str>) -> BoxFuture<'a, Result<bool, BrokerError>> {
        Box::pin(async move {
            let Shared { config, names, consuming, .. } = &*self.shared;
            if config.log_bytes == 0 {
                return Ok(false);
            }
            let seat = consuming.take().await?;
            let look = async {
                let channel = seat.channel().await?;
                for queue in inbox.map(|name| names.inbox(name)).iter().chain([&names.log]) {
                    if topology::is_absent(&channel, queue).await? {
                        seat.note_declared(false);
                        return Ok(true);
                    }
                }
                Ok(false)
            };
            self.shared.in_time(&seat, look).await
        })
    }

    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        Box::pin(async move {
            let shared = &self.shared;
            if shared.config.log_bytes == 0 {
                return Err(BrokerError::Refused("this cluster has no broker log".to_owned()));
            }
            // A reader publishes its mark first.
            if let Some(reason) = shared.publishing.blocked().await {
                return Err(Refusal::blocked(&reason).into());
            }
            let (seat, publisher) = tokio::try_join!(shared.consuming.take(), shared.publisher())?;
            let reader = journal::open(shared, seat.clone(), publisher);
            Ok(Box::new(shared.in_time(&seat, reader).await?) as Box<dyn LogReader>)
        })
    }
}

/// A channel to publish over, which confirms, and its place on a connection.
struct Publisher {
    seat: Seat,
    channel: Channel,
}

impl Shared {
    async fn publisher(&self) -> Result<Publisher, BrokerError> {
        loop {
            let seat = self.publishing.take().await?;
            let open = self.in_time(&seat, async {
                let channel = seat.channel().await?;
                let confirms = ConfirmSelectOptions { nowait: false };
                channel.confirm_select(confirms).await.refused(|| "enabling publisher confirms".to_owned())?;
                Ok(channel)
            });
            tokio::select! {
                biased;
                channel = open => return Ok(Publisher { channel: channel?, seat }),
                // Another link has published over it just now.
                _ = seat.until_blocked() => {}
            }
        }
    }

    /// Does something over a connection. One that does not answer in time is taken for dead.
    async fn in_time<T>(
        &self,
        seat: &Seat,
        doing: impl Future<Output = Result<T, BrokerError>>,
    ) -> Result<T, BrokerError> {
        let ms = self.config.connect_ms;
        timeout(Duration::from_millis(ms), doing).await.unwrap_or_else(|_| {
            seat.distrust();
            let reason = format!("{} took longer than {ms} ms to respond", self.endpoint.address);
            Err(BrokerError::Unreachable(reason))
        })
    }
}
