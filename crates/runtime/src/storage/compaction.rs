//! Compacts a directory or a key-value store between requests, as
//! `dayfly_common::storage::shared` decides.

use std::mem::take;
use std::time::Duration;

use dayfly_common::storage::LoadedValues;
use dayfly_common::storage::shared::{CompactionSource, ScannedParts, StepOutput, StepStart};

use super::job::{Checkpoints, Job, bundle_parts, job, poll_job};
use super::layout::CompactionProgress;
use crate::context::Context;
use crate::replica::Replica;

/// The pause before each step, in which responses leave the instance and new requests are served.
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// The wait for another instance's step, for each instance that may be waiting too, in
/// milliseconds. Jitter adds up to as much again.
const BUSY_MS: u64 = 50;
/// How long a new instance leaves the store to its first requests.
const FIRST_REQUESTS_PAUSE: Duration = Duration::from_millis(50);

enum JobResult {
    Started(StepStart),
    Loaded(LoadedValues),
    Committed,
}

pub struct Compaction {
    checkpoints: Checkpoints,
    job: Option<Job<Result<JobResult, String>>>,
    /// The output of a step, until every change that went into it is saved.
    output: Option<StepOutput>,
    /// How many other instances write to the store.
    pub siblings: u32,
    /// Whether a step has begun and not ended.
    pub is_stepping: bool,
    /// When to begin the next step.
    next_at: Option<Duration>,
    /// Whether to look for folded writers and deleted data before the next step.
    wants_check: bool,
    /// Whether the instance's first requests wait for the compaction.
    pub is_overdue: bool,
}

impl Compaction {
    pub fn new(checkpoints: Checkpoints) -> Self {
        Self {
            checkpoints,
            job: None,
            output: None,
            siblings: 0,
            is_stepping: false,
            next_at: None,
            wants_check: false,
            is_overdue: false,
        }
    }

    pub fn note_loaded(&mut self, now: Duration) {
        self.is_overdue = self.checkpoints.is_overdue();
        self.request_check(now);
    }

    pub fn note_saved(&mut self, now: Duration) {
        if self.next_at.is_none() && self.checkpoints.wants_step_after_save() {
            self.schedule(now);
        }
    }

    pub fn request_check(&mut self, now: Duration) {
        self.wants_check = true;
        self.schedule(now);
    }

    /// Begins the next step without a pause, because something waits for the compaction.
    pub fn hurry(&mut self, now: Duration) {
        self.next_at = self.next_at.map(|_| now);
    }

    /// Ends the current step, which has stored nothing. The next delta or check requests another.
    pub fn abandon(&mut self) {
        (self.job, self.output, self.is_stepping, self.is_overdue) = (None, None, false, false);
    }

    pub fn is_active(&self) -> bool {
        self.is_stepping || self.next_at.is_some()
    }

    pub fn due(&self) -> Option<Duration> {
        self.next_at.filter(|_| !self.is_stepping)
    }

    fn schedule(&mut self, now: Duration) {
        self.next_at.get_or_insert(now + STEP_PAUSE);
    }

    pub fn advance(&mut self, cx: &mut Context, may_begin: bool, is_awaited: bool) -> CompactionProgress {
        let (now, was_overdue) = (cx.clock.steady(), self.is_overdue);
        if may_begin && self.due().is_some_and(|at| at <= now) {
            let is_starting = cx.settings.shares_store() && cx.state.bootstrap_deadline.is_some();
            if is_starting && !was_overdue {
                self.next_at = Some(now + FIRST_REQUESTS_PAUSE)
            } else {
                self.begin_step(cx)
            }
        }
        match poll_job(&mut self.job) {
            Some(result) => {
                result.and_then(|it| self.continue_step(cx, it, is_awaited)).unwrap_or_else(CompactionProgress::Failed)
            }
            None if was_overdue != self.is_overdue => CompactionProgress::Advanced,
            None => CompactionProgress::Waits,
        }
    }

    fn begin_step(&mut self, cx: &mut Context) {
        if take(&mut self.wants_check) {
            self.checkpoints.check_outdated(state_bytes(cx), |writers| cx.replica.retired(writers));
        }
        (self.next_at, self.is_stepping) = (None, self.checkpoints.wants_step());
        self.is_overdue &= self.is_stepping;
        if self.is_stepping {
            let now_ms = cx.clock.wall_ms();
            self.job =
                Some(job(&self.checkpoints, async move |it| it.begin_step(now_ms).await.map(JobResult::Started)));
        }
    }

    fn continue_step(
        &mut self,
        cx: &mut Context,
        result: JobResult,
        is_awaited: bool,
    ) -> Result<CompactionProgress, String> {
        let now = cx.clock.steady();
        match result {
            JobResult::Started(StepStart::Locked(step)) => {
                let mut source = ReplicaSource { state_bytes: state_bytes(cx), replica: &mut *cx.replica };
                self.output = Some(self.checkpoints.build_step(step, &mut source)?);
                return Ok(CompactionProgress::NeedsSave);
            }
            JobResult::Started(StepStart::Behind) => {
                self.job = Some(job(&self.checkpoints, async |it| it.load_new().await.map(JobResult::Loaded)));
            }
            JobResult::Started(StepStart::Busy) => {
                self.abandon();
                let wait_ms = BUSY_MS * (2 + u64::from(self.siblings));
                self.next_at = Some(now + Duration::from_millis(wait_ms + cx.clock.random() % wait_ms));
            }
            JobResult::Started(StepStart::Idle) => self.abandon(),
            JobResult::Loaded(loaded) => {
                // Take the step at once, or another instance could finish a pass first, every time.
                (self.is_stepping, self.next_at) = (false, Some(now));
                return Ok(CompactionProgress::NeedsMerge(loaded));
            }
            JobResult::Committed => self.finish_step(is_awaited, now),
        }
        Ok(CompactionProgress::Advanced)
    }

    fn finish_step(&mut self, is_awaited: bool, now: Duration) {
        self.is_stepping = false;
        if self.checkpoints.wants_step() {
            self.schedule(now);
        } else {
            self.is_overdue = false;
        }
        if is_awaited {
            self.hurry(now);
        }
    }

    /// Stores a step's output, unless the step has been abandoned.
    pub fn commit(&mut self) {
        if let Some(output) = self.output.take() {
            self.job =
                Some(job(&self.checkpoints, async |it| it.commit_step(output).await.map(|()| JobResult::Committed)));
        }
    }
}

fn state_bytes(cx: &mut Context) -> usize {
    cx.status()["store_bytes"].as_u64().and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
}

/// Supplies a compaction with the state of a replica.
pub struct ReplicaSource<'a> {
    /// The replica, which must have the whole database.
    pub replica: &'a mut dyn Replica,
    /// The size of its store.
    pub state_bytes: usize,
}

impl CompactionSource for ReplicaSource<'_> {
    fn merge(&mut self, chunks: &[Vec<u8>]) -> Result<Vec<u8>, String> {
        self.replica.merge_chunks(chunks)
    }

    fn state_bytes(&self) -> usize {
        self.state_bytes
    }

    fn scan(&mut self, cursor: Option<&str>, max_bytes: usize) -> ScannedParts {
        let scanned = self.replica.scan(cursor, u32::try_from(max_bytes).unwrap_or(u32::MAX));
        ScannedParts { parts: bundle_parts(scanned.parts), next: scanned.next }
    }
}
