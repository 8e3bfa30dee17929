//! The way to the broker: made in the background, and not trusted where time has passed unnoticed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{Drive, End};
use crate::broker::{BoxFuture, BrokerError, Link, LinkEvent, PROBE_MAX};
use crate::report::Ended;

/// An attempt to connect.
pub(super) type Attaching = BoxFuture<'static, Attempt>;

/// How it ended.
pub(super) struct Attempt {
    link: Result<Box<dyn Link>, BrokerError>,
    /// Also told of one that failed: it may have made the queues, and the next one finds them.
    doubts_log: bool,
}

/// How long one attempt may take: a broker that takes a connection and says nothing is away.
const ATTACH_MAX: Duration = Duration::from_secs(20);

/// Waits for an attempt; forever, without one.
pub(super) async fn attached(attaching: Option<&mut Attaching>) -> Attempt {
    match attaching {
        Some(attaching) => attaching.await,
        None => std::future::pending().await,
    }
}

/// The next event of a link; never, without one.
pub(super) async fn next_event(link: Option<&mut Box<dyn Link>>) -> LinkEvent {
    match link {
        Some(link) => link.next().await,
        None => std::future::pending().await,
    }
}

impl Drive {
    pub(super) fn begin_attaching(&mut self) {
        let (broker, attachment) = (Arc::clone(&self.broker), self.attachment.clone());
        self.attaching = Some(Box::pin(async move {
            let mut doubts_log = false;
            let attach = async {
                doubts_log = broker.may_have_lost_log(Some(&attachment.name)).await?;
                broker.attach(attachment).await
            };
            let link = match timeout(ATTACH_MAX, attach).await {
                Ok(link) => link,
                Err(_) => Err(BrokerError::Unreachable(format!("no answer within {} s", ATTACH_MAX.as_secs()))),
            };
            Attempt { link, doubts_log }
        }));
    }

    /// Takes in how an attempt ended.
    pub(super) fn adopt(&mut self, Attempt { link, doubts_log }: Attempt) -> Result<(), End> {
        self.attaching = None;
        if doubts_log {
            self.driver.doubt_log();
        }
        match link {
            Ok(link) => {
                self.counters.attached(link.backlog(), std::mem::take(&mut self.broke));
                // One that was awake all the time has answered all the time.
                let backlog = if self.driver.is_waking() { link.backlog() } else { 0 };
                self.link = Some(link);
                self.unlinked = None;
                self.driver.linked(backlog, self.clock.now());
                self.act();
                Ok(())
            }
            Err(error) => self.note_unlinked(error),
        }
    }

    pub(super) fn hear(&mut self, event: LinkEvent) -> Result<(), End> {
        let now = self.clock.now();
        match event {
            LinkEvent::Settled(receipts) => {
                self.driver.settled(receipts.into_iter().map(|receipt| (receipt.id, receipt.verdict.into())), now);
            }
            LinkEvent::Delivered(deliveries) => {
                if self.driver.takes_messages() {
                    self.counters.received(&deliveries);
                }
                for delivery in deliveries {
                    self.driver.delivered(delivery.source, delivery.tag, delivery.body, now);
                }
            }
            LinkEvent::Broken(error) => {
                self.broke = true;
                self.note_unlinked(error)?;
            }
        }
        Ok(())
    }

    fn note_unlinked(&mut self, error: BrokerError) -> Result<(), End> {
        self.link = None;
        match error {
            BrokerError::TakenOver => return Err(End(Ended::Refused(error))),
            BrokerError::Unreachable(reason) | BrokerError::Refused(reason) => self.unlinked = Some(reason),
        }
        self.driver.unlinked(self.chance.next_f64(), self.clock.now());
        Ok(())
    }

    /// Looks whether the process was stopped for a while. The link is asked for a sign of life then; if it gives none,
    /// it says that it is broken.
    pub(super) async fn notice_gap(&mut self) {
        if let Some(gap) = self.watch.gap(self.clock.now()) {
            self.gaps.0 += 1;
            self.gaps.1 = self.gaps.1.max(u64::try_from(gap.as_millis()).unwrap_or(u64::MAX));
            if let Some(link) = &mut self.link
                && timeout(2 * PROBE_MAX, link.probe()).await.is_err()
            {
                // What it delivered and was not acknowledged comes again.
                (self.link, self.broke) = (None, true);
                self.driver.unlinked(self.chance.next_f64(), self.clock.now());
            }
        }
        self.expect(Duration::ZERO);
    }

    /// Something takes so long, and nothing is wrong with that.
    pub(super) fn expect(&mut self, within: Duration) {
        self.watch.expect(within, self.clock.now());
    }
}
