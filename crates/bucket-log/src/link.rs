//! Presents the log to a driver as its broker connection.

use std::time::Duration;

use dayfly_amqp::Source;
use dayfly_common::driving::OVERLOADED;
use dayfly_driver::{Driver, Host, Now};

use crate::copy::{SliceRequest, SnapshotKind};
use crate::log::{BucketLog, LogBatch, LogEvent, LogFailure};
use crate::object::ObjectRequest;

/// The shortest interval at which the log is read for watches.
const WATCH_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// What the host must do next.
#[derive(Debug)]
pub enum LinkTask {
    /// See [`LogEvent::Request`].
    Request(u64, ObjectRequest),
    /// See [`LogEvent::Merge`].
    Merge(LogBatch),
    /// See [`LogEvent::Snapshot`].
    Snapshot(SnapshotKind),
    /// See [`LogEvent::Copy`].
    Copy(SliceRequest),
    /// See [`LogEvent::Discard`].
    Discard,
    /// Call `Driver::linked`.
    Linked,
    /// Call `Driver::unlinked`, or stop the replica if the failure is fatal.
    Failed(LogFailure),
    /// Log this warning.
    Warning(String),
}

/// A replica's connection to its bucket. It makes no request until the replica needs one.
#[derive(Debug)]
pub struct BucketLink {
    /// The log, which takes the published frames and the replies.
    pub log: BucketLog,
    is_connecting: bool,
    /// When the latest read began, unless the bucket has failed since.
    synced_at: Option<Duration>,
    /// When to read the log for the open watches.
    watch_at: Option<Duration>,
}

impl BucketLink {
    /// Creates a link that is not connected.
    pub fn new(log: BucketLog) -> Self {
        Self { log, is_connecting: false, synced_at: None, watch_at: None }
    }

    /// Runs `Task::Connect`.
    pub fn connect(&mut self) {
        self.is_connecting = true;
    }

    /// Runs `Task::Disconnect` and `Task::Retire`.
    pub fn disconnect(&mut self) {
        (self.is_connecting, self.watch_at) = (false, None);
        self.log.pause();
    }

    /// Returns why writes are not being confirmed.
    pub fn blocked(&self) -> Option<&'static str> {
        self.log.is_overloaded().then_some(OVERLOADED)
    }

    /// Returns the next task. Call this until it returns `None` after each turn of the driver, so
    /// that the turn's writes share a commit.
    pub fn next<H: Host>(&mut self, driver: &mut Driver<H>, has_watches: bool, now: Now) -> Option<LinkTask>
    where
        H::Body: From<Vec<u8>>,
    {
        if driver.take_reset() {
            self.log.reset();
            self.synced_at = None;
        }
        if !self.is_connecting && !driver.is_linked() {
            return None;
        }
        loop {
            self.ask_for_reads(driver, has_watches, now);
            let task = match self.log.next(now) {
                Some(LogEvent::Request(id, request)) => LinkTask::Request(id, request),
                Some(LogEvent::Merge(batch)) => LinkTask::Merge(batch),
                // Frames that the replica produces while it is not linked are not published.
                Some(LogEvent::Snapshot(_) | LogEvent::Copy(_)) if !driver.is_linked() || driver.has_unpublished() => {
                    self.log.snapshot(None);
                    continue;
                }
                Some(LogEvent::Snapshot(kind)) => LinkTask::Snapshot(kind),
                Some(LogEvent::Copy(request)) => LinkTask::Copy(request),
                Some(LogEvent::Discard) => LinkTask::Discard,
                Some(LogEvent::Warning(text)) => LinkTask::Warning(text),
                Some(LogEvent::Failed(failure)) => {
                    self.disconnect();
                    self.synced_at = None;
                    driver.describe_log(self.log.is_compacting(), None, Duration::ZERO);
                    driver.describe_store(self.log.condition());
                    LinkTask::Failed(failure)
                }
                Some(LogEvent::Synced(began)) => {
                    self.synced_at = Some(began.steady);
                    driver.polled(began);
                    continue;
                }
                Some(LogEvent::Settled(outcomes)) => {
                    driver.settled(outcomes, now);
                    continue;
                }
                Some(LogEvent::Returned(body)) => {
                    driver.delivered(Source::Inbox, 0, body.into(), now);
                    continue;
                }
                None => break,
            };
            return Some(task);
        }
        driver.describe_log(self.log.is_compacting(), self.blocked(), self.log.contended_until());
        driver.describe_store(self.log.condition());
        (self.synced_at.is_some() && std::mem::take(&mut self.is_connecting)).then_some(LinkTask::Linked)
    }

    fn ask_for_reads<H: Host>(&mut self, driver: &mut Driver<H>, has_watches: bool, now: Now) {
        let interval = driver.staleness_bound().max(WATCH_INTERVAL_MIN);
        let is_watched = driver.is_awake() && (has_watches || driver.keeps_polling(now));
        self.watch_at = self.synced_at.filter(|_| is_watched).map(|at| at + interval);
        let for_watches = self.watch_at.take_if(|at| *at <= now.steady);
        let for_connecting = (self.is_connecting && self.synced_at.is_none()).then_some(Duration::ZERO);
        if let Some(since) = driver.take_wanted_poll().max(for_watches).max(for_connecting) {
            self.log.read(since);
        }
        if driver.take_wanted_check() {
            self.log.check_writes();
        }
    }

    /// Returns when to call [`Self::next`] again, on the monotonic clock.
    pub fn due<H: Host>(&self, driver: &Driver<H>) -> Option<Duration> {
        self.log.due().into_iter().chain(self.watch_at).min().filter(|_| self.is_connecting || driver.is_linked())
    }
}
