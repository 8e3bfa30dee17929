//! Decides when an instance must read its store, because it may have missed a sibling's write.
//!
//! Normally a sibling's writes arrive as frames. A write that is acknowledged without the broker is
//! only in the store. A request may therefore run in two cases: the broker has just been heard
//! from, or a read of the store began after the request arrived.

use std::mem::take;
use std::time::Duration;

use dayfly_common::storage::{LoadedValues, ReceivedStamps};
use dayfly_driver::BEST_EFFORT_WAIT;

use crate::storage::job::{Checkpoints, Job, job, poll_job};

/// How long a message from the broker shows that there is no outage. A sibling waits longer than
/// this for a silent broker before it acknowledges a write.
const CONTACT_LASTS: Duration = BEST_EFFORT_WAIT.saturating_sub(Duration::from_millis(50));
/// How long a request waits for the broker to reply to a probe before the store is read.
const PROBE_WAIT: Duration = Duration::from_millis(100);
/// Siblings reconnect at different times. An outage therefore counts for as long again as it
/// lasted, up to the time in which a sibling's connection attempt can hang.
const RECOVERY_MAX: Duration = Duration::from_millis(2_500);

#[derive(Default)]
pub struct MissedWrites {
    /// The requests that may not run yet.
    waiting: Vec<WaitingRequest>,
    /// The read in progress.
    job: Option<Job<Result<LoadedValues, String>>>,
    /// When that read began.
    job_began: Duration,
    /// When the latest finished read began.
    read_at: Duration,
    /// When the broker last sent anything.
    heard_at: Duration,
    /// Lasts until the store has been read after the recovery.
    outage: Option<Outage>,
}

struct WaitingRequest {
    id: u32,
    arrived: Duration,
}

struct Outage {
    began: Duration,
    /// When all siblings have recovered. `None` while this instance has not.
    ends_at: Option<Duration>,
}

impl MissedWrites {
    pub fn note_heard(&mut self, now: Duration) {
        self.heard_at = now;
    }

    pub fn heard_at(&self) -> Duration {
        self.heard_at
    }

    pub fn note_away(&mut self, now: Duration) {
        self.outage.get_or_insert(Outage { began: now, ends_at: None }).ends_at = None;
    }

    pub fn note_recovered(&mut self, now: Duration) {
        if let Some(Outage { began, ends_at }) = &mut self.outage {
            ends_at.get_or_insert(now + RECOVERY_MAX.min(now - *began));
        }
    }

    /// Returns whether frames may have been lost since the store was last read.
    pub fn has_outage(&self) -> bool {
        self.outage.is_some()
    }

    /// Returns whether the instance has every write that a sibling acknowledged without the broker
    /// before `arrived`.
    fn is_current(&self, arrived: Duration) -> bool {
        arrived < self.read_at || (self.outage.is_none() && arrived < self.heard_at + CONTACT_LASTS)
    }

    /// Sets a request aside, and returns true, unless it may run now.
    pub fn postpones(&mut self, id: u32, arrived: Duration) -> bool {
        let must_wait = !self.is_current(arrived);
        self.waiting.extend(must_wait.then_some(WaitingRequest { id, arrived }));
        must_wait
    }

    /// Returns whether to probe the broker. Doing so early spares steady requests any wait.
    pub fn wants_probe(&self, now: Duration) -> bool {
        self.outage.is_none() && now >= self.heard_at + CONTACT_LASTS / 2
    }

    /// Removes and returns the ids of the waiting requests that may run now.
    pub fn take_current(&mut self) -> Vec<u32> {
        let (current, others): (Vec<_>, _) =
            take(&mut self.waiting).into_iter().partition(|it| self.is_current(it.arrived));
        self.waiting = others;
        current.into_iter().map(|request| request.id).collect()
    }

    /// Returns when the next read must begin.
    pub fn read_due(&self) -> Option<Duration> {
        let wait = if self.outage.is_some() { Duration::ZERO } else { PROBE_WAIT };
        let for_request = self.waiting.iter().map(|request| request.arrived + wait).min();
        let after_outage = self.outage.as_ref().and_then(|outage| outage.ends_at);
        for_request.into_iter().chain(after_outage).min().filter(|_| self.job.is_none())
    }

    /// Begins to read the deltas that have not been `received` as frames, if that is due.
    pub(super) fn begin_due_read(&mut self, checkpoints: &Checkpoints, received: &ReceivedStamps, now: Duration) {
        if self.read_due().is_some_and(|at| at <= now) {
            let received = received.clone();
            self.job = Some(job(checkpoints, async move |it| it.load_missed(&received).await));
            self.job_began = now;
        }
    }

    /// Returns the result of the read if it has finished.
    pub fn poll(&mut self) -> Option<Result<LoadedValues, String>> {
        let result = poll_job(&mut self.job)?;
        self.read_at = self.job_began;
        self.outage.take_if(|outage| outage.ends_at.is_some_and(|at| at <= self.job_began));
        Some(result)
    }

    /// Counts a load of the whole store as a read. No request runs before it has finished.
    pub fn note_load(&mut self, now: Duration) {
        (self.job, self.read_at) = (None, now);
    }
}
