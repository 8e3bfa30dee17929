//! Manages a replica's broker connection: connects in the background, forwards events to the
//! driver, and checks the connection after a process pause.

use std::sync::Arc;
use std::time::Duration;

use dayfly_amqp::Route;
use dayfly_bucket_log::ObjectReply;
use dayfly_common::driving::bucket_error;
use dayfly_common::http::{HostError, confirm};
use dayfly_driver::{Action, Driver, Watch};
use tokio::time::timeout;

use super::LoopExit;
use super::bucket_connection::BucketConnection;
use super::counters::Counters;
use super::native::{ConfirmWaiter, DriverClock, Native};
use super::responses::error_response;
use crate::broker::{Attachment, BoxFuture, Broker, BrokerError, Link, LinkEvent, PROBE_MAX};
use crate::contract::Response;
use crate::report::{Ended, Report};
use crate::world::Rng;

/// A connection attempt in progress.
type Attaching = BoxFuture<'static, AttachOutcome>;

/// The result of a connection attempt.
pub(super) struct AttachOutcome {
    link: Result<Box<dyn Link>, BrokerError>,
    /// Whether the broker may have lost its log. This is reported even if the connection attempt
    /// failed. That attempt may have recreated the missing queues, in which case the next attempt
    /// would not notice the loss.
    log_may_be_lost: bool,
}

/// Timeout of a connection attempt, in case the broker accepts the socket but never responds.
const ATTACH_MAX: Duration = Duration::from_secs(20);

pub(super) enum ConnectionEvent {
    Link(LinkEvent),
    Attached(AttachOutcome),
    Bucket((u64, ObjectReply)),
}

pub(super) struct ConnectionManager {
    broker: Arc<dyn Broker>,
    attachment: Attachment,
    /// The open connection, or `None` while the replica is frozen or the broker is unreachable.
    link: Option<Box<dyn Link>>,
    /// Takes the place of `link` in a bucket-only cluster.
    pub(super) bucket: Option<Box<BucketConnection>>,
    /// The connection attempt in progress, if any.
    attaching: Option<Attaching>,
    /// The error from the last broken connection or failed attempt, cleared on reconnecting.
    last_error: Option<String>,
    /// Whether the last connection broke, as opposed to being closed for a freeze.
    broke: bool,
    stall_detector: Watch,
    /// Number of process pauses detected, and the longest one in milliseconds.
    stalls: (u64, u64),
    clock: DriverClock,
    rng: Rng,
    counters: Counters,
}

impl ConnectionManager {
    pub(super) fn new(
        broker: Arc<dyn Broker>,
        attachment: Attachment,
        link: Option<Box<dyn Link>>,
        clock: DriverClock,
        mut rng: Rng,
        counters: Counters,
    ) -> Self {
        link.iter().for_each(|link| counters.lock().note_connected(link.backlog(), false));
        Self {
            bucket: broker.bucket().map(|bucket| Box::new(BucketConnection::new(bucket, rng.next_u64()))),
            broker,
            attachment,
            link,
            attaching: None,
            last_error: None,
            broke: false,
            stall_detector: Watch::new(clock.now()),
            stalls: (0, 0),
            clock,
            rng,
            counters,
        }
    }

    /// Returns the name of the replica.
    pub(super) fn name(&self) -> &str {
        &self.attachment.name
    }

    pub(super) fn describe(&self, driver: &Driver<Native>, report: &mut Report) {
        let state = self.state(driver);
        report.connected = state.is_some();
        report.unlinked.clone_from(&self.last_error);
        report.blocked = state.and_then(|blocked| blocked.or_else(|| driver.stall().map(str::to_owned)));
        report.confirm_wait_s = driver.confirm_wait().as_secs();
        (report.freeze_gaps, report.freeze_gap_ms_max) = self.stalls;
    }

    /// Returns `None` if the replica is not connected, and otherwise why its writes are blocked.
    fn state(&self, driver: &Driver<Native>) -> Option<Option<String>> {
        match &self.bucket {
            Some(_) => driver.is_linked().then(|| driver.overload().map(str::to_owned)),
            None => self.link.as_ref().map(|link| link.blocked()),
        }
    }

    /// Waits for a broker event or for the connection attempt to finish. This method is cancel
    /// safe.
    pub(super) async fn next(&mut self) -> ConnectionEvent {
        if let Some(bucket) = &mut self.bucket {
            return ConnectionEvent::Bucket(bucket.next().await);
        }
        match (&mut self.link, &mut self.attaching) {
            (_, Some(attaching)) => ConnectionEvent::Attached(attaching.await),
            (Some(link), None) => ConnectionEvent::Link(link.next().await),
            (None, None) => std::future::pending().await,
        }
    }

    pub(super) fn handle(&mut self, driver: &mut Driver<Native>, event: ConnectionEvent) -> Result<(), LoopExit> {
        match event {
            ConnectionEvent::Link(event) => self.handle_link_event(driver, event),
            ConnectionEvent::Attached(attempt) => self.finish_attaching(driver, attempt),
            ConnectionEvent::Bucket((id, reply)) => {
                if let Some(bucket) = &mut self.bucket {
                    bucket.link.log.complete(id, reply, self.clock.now());
                }
                Ok(())
            }
        }
    }

    /// Stops connecting, and returns the link for the caller to close.
    pub(super) fn take_link(&mut self) -> Option<Box<dyn Link>> {
        self.attaching = None;
        self.bucket.iter_mut().for_each(|bucket| bucket.link.disconnect());
        self.link.take()
    }

    /// Performs the driver's actions that do not block. Returns whether a response was sent.
    pub(super) fn run_actions(&mut self, driver: &mut Driver<Native>) -> bool {
        let mut has_responded = false;
        while let Some(action) = driver.next_action() {
            has_responded |= matches!(action, Action::Answer(_));
            match (action, &mut self.link) {
                (Action::ServeAnyone(serve), Some(link)) => link.serve_anyone(serve),
                (Action::Publish(frames), Some(link)) => {
                    self.counters.sent(&frames);
                    link.set_replayed(driver.replayed());
                    link.publish(frames);
                }
                (Action::Publish(frames), None) if let Some(bucket) = &mut self.bucket => {
                    self.counters.sent(&frames);
                    frames.into_iter().for_each(|it| bucket.link.log.publish(it.id, &Route::from(&it.route), it.body));
                }
                (Action::Acknowledge(tags), Some(link)) => link.acknowledge(&tags),
                (Action::ServeAnyone(_) | Action::Publish(_) | Action::Acknowledge(_), None) => {}
                // Send errors are ignored here and below, because the caller may have dropped its
                // receiver.
                (Action::Answer(ConfirmWaiter::Client { reply, response, .. }), _) => drop(reply.send(response)),
                (Action::Answer(ConfirmWaiter::Delivery(done)), _) => drop(done.send(())),
                (Action::Unconfirmed(ConfirmWaiter::Client { reply, mut response, wait }), _) => {
                    let succeeds = wait.succeeds_unconfirmed(driver.has_outage(self.clock.now()));
                    confirm::drop_session_token(&mut response.headers);
                    drop(reply.send(if succeeds { response } else { self.unconfirmed(driver) }))
                }
                (Action::Unconfirmed(ConfirmWaiter::Delivery(_)), _) => {}
            }
        }
        has_responded
    }

    /// Builds the 503 response for a write that the broker did not confirm.
    fn unconfirmed(&self, driver: &Driver<Native>) -> Response {
        let of_bucket = bucket_error(driver, self.clock.now());
        error_response(&self.attachment.name, &of_bucket.unwrap_or_else(|| HostError::unconfirmed(self.state(driver))))
    }

    pub(super) fn note_bucket_linked(&mut self, driver: &mut Driver<Native>) {
        self.counters.lock().note_connected(0, self.last_error.take().is_some());
        driver.linked(0, self.clock.now());
    }

    pub(super) fn begin_attaching(&mut self) {
        if let Some(bucket) = &mut self.bucket {
            return bucket.link.connect();
        }
        let (broker, attachment) = (Arc::clone(&self.broker), self.attachment.clone());
        self.attaching = Some(Box::pin(async move {
            let mut log_may_be_lost = false;
            let attach = async {
                log_may_be_lost = broker.may_have_lost_log(Some(&attachment.name)).await?;
                broker.attach(attachment).await
            };
            let link = match timeout(ATTACH_MAX, attach).await {
                Ok(link) => link,
                Err(_) => Err(BrokerError::Unreachable(format!("no response within {} s", ATTACH_MAX.as_secs()))),
            };
            AttachOutcome { link, log_may_be_lost }
        }));
    }

    /// Counts the peers that can serve a bootstrap.
    pub(super) fn count_servers(&self) -> BoxFuture<'static, Option<usize>> {
        let broker = Arc::clone(&self.broker);
        // An unpolled future could hold the lock of a shared connection pool.
        let count = tokio::spawn(async move { broker.servers().await });
        Box::pin(async move { count.await.ok().flatten() })
    }

    /// Handles the result of a connection attempt.
    fn finish_attaching(
        &mut self,
        driver: &mut Driver<Native>,
        AttachOutcome { link, log_may_be_lost }: AttachOutcome,
    ) -> Result<(), LoopExit> {
        self.attaching = None;
        if log_may_be_lost {
            driver.doubt_log();
        }
        match link {
            Ok(link) => {
                self.counters.lock().note_connected(link.backlog(), std::mem::take(&mut self.broke));
                // A replica waking from a freeze processes its inbox backlog before serving
                // requests. One that merely reconnected has been serving all along, so report no
                // backlog for it, unless its reads must not be stale.
                let backlog = if driver.is_waking() || driver.is_short() { link.backlog() } else { 0 };
                self.link = Some(link);
                self.last_error = None;
                driver.linked(backlog, self.clock.now());
                self.run_actions(driver);
                Ok(())
            }
            Err(error) => self.note_unlinked(driver, error),
        }
    }

    fn handle_link_event(&mut self, driver: &mut Driver<Native>, event: LinkEvent) -> Result<(), LoopExit> {
        let now = self.clock.now();
        match event {
            LinkEvent::Settled(receipts) => {
                driver.settled(receipts.into_iter().map(|receipt| (receipt.id, receipt.verdict.into())), now);
            }
            LinkEvent::Delivered(deliveries) => {
                if driver.takes_messages() {
                    self.counters.received(&deliveries);
                }
                for delivery in deliveries {
                    driver.delivered(delivery.source, delivery.tag, delivery.body, now);
                }
            }
            LinkEvent::Broken(error) => {
                self.broke = true;
                self.note_unlinked(driver, error)?;
            }
        }
        Ok(())
    }

    pub(super) fn note_unlinked(&mut self, driver: &mut Driver<Native>, error: BrokerError) -> Result<(), LoopExit> {
        self.link = None;
        match error {
            BrokerError::TakenOver => return Err(LoopExit(Ended::Refused(error))),
            BrokerError::Unreachable(reason) | BrokerError::Refused(reason) => self.last_error = Some(reason),
        }
        driver.unlinked(self.rng.next_f64(), self.clock.now());
        Ok(())
    }

    /// Drops the connection, if there is one, and reports `reason` until the next is established.
    pub(super) fn abandon_link(&mut self, driver: &mut Driver<Native>, reason: String) {
        let Some(link) = self.link.take() else { return };
        link.abandon();
        (self.broke, self.last_error) = (true, Some(reason));
        driver.unlinked(self.rng.next_f64(), self.clock.now());
    }

    /// Abandons the connection if the broker has confirmed nothing for too long.
    pub(super) fn check_confirms(&mut self, driver: &mut Driver<Native>) -> Result<(), LoopExit> {
        let Some(link) = self.link.take_if(|link| driver.check_confirms(link.has_alarm(), self.clock.now())) else {
            return Ok(());
        };
        self.handle_link_event(driver, LinkEvent::Broken(link.abandon()))
    }

    /// Checks whether the process was paused, and if so probes the broker connection. A failed
    /// probe makes the connection report itself as broken.
    pub(super) async fn check_for_stall(&mut self, driver: &mut Driver<Native>) {
        if let Some(gap) = self.stall_detector.gap(self.clock.now()) {
            self.stalls.0 += 1;
            self.stalls.1 = self.stalls.1.max(u64::try_from(gap.as_millis()).unwrap_or(u64::MAX));
            if let Some(link) = &mut self.link
                && timeout(2 * PROBE_MAX, link.probe()).await.is_err()
            {
                // Drop the unresponsive connection. The broker redelivers its unacknowledged
                // messages.
                (self.link, self.broke) = (None, true);
                driver.unlinked(self.rng.next_f64(), self.clock.now());
            }
        }
        self.expect_wait(Duration::ZERO);
    }

    /// Declares that the loop may now block for up to `within` without this counting as a stall.
    pub(super) fn expect_wait(&mut self, within: Duration) {
        self.stall_detector.expect(within, self.clock.now());
    }
}
