//! Compacts a shared store between requests, as `dayfly_common::storage::shared` decides.

use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::storage::shared::{CompactionSource, ScannedParts, StepOutput, StepStart};

use crate::clock::{random, steady, wall_ms};
use crate::replica::{folding, shared_store};
use crate::runtime::HostRuntime;
use crate::state::compaction::CompactionJobResult;
use crate::state::storage::{HeldOutput, SharedCheckpoints, bundle_parts, poll_job};

/// The wait for another instance's step, for each instance that may be waiting too, in
/// milliseconds. Jitter adds up to as much again.
const BUSY_MS: u64 = 50;
/// How long a new instance leaves the store to its first requests.
const FIRST_REQUESTS_PAUSE: Duration = Duration::from_millis(50);

struct ReplicaSource {
    state_bytes: usize,
}

impl CompactionSource for ReplicaSource {
    fn merge(&mut self, chunks: &[Vec<u8>]) -> Result<Vec<u8>, String> {
        shared_store::merge(chunks)
    }

    fn state_bytes(&self) -> usize {
        self.state_bytes
    }

    fn scan(&mut self, cursor: Option<&str>, max_bytes: usize) -> ScannedParts {
        let scanned = shared_store::scan(cursor, u32::try_from(max_bytes).unwrap_or(u32::MAX));
        ScannedParts { parts: bundle_parts(scanned.parts), next: scanned.next }
    }
}

impl HostRuntime {
    /// Starts or continues a step. Returns whether a part of it has finished.
    pub(crate) fn advance_compaction(&mut self) -> bool {
        let Some(checkpoints) = self.storage.checkpoints.clone().filter(|_| self.storage.is_shared) else {
            return false;
        };
        let was_overdue = self.storage.compaction.is_overdue;
        if self.storage.compaction.due().is_some_and(|at| at <= steady()) && self.is_serving() {
            self.begin_compaction_step(&checkpoints);
        }
        let result = poll_job(&mut self.storage.compaction.job);
        self.send_store_commands();
        let has_progressed = result.is_some() || was_overdue != self.storage.compaction.is_overdue;
        if let Some(Err(reason)) = result.map(|result| self.continue_compaction_step(&checkpoints, result?)) {
            self.fail_compaction(&reason);
        }
        if !self.storage.compaction.is_active() {
            self.finish_saves(None);
        }
        has_progressed
    }

    pub(crate) fn fail_compaction(&mut self, reason: &str) {
        self.log("warn", format!("cannot compact the key-value store: {reason}"));
        self.storage.compaction.abandon();
        self.finish_saves(Some(reason));
    }

    fn finish_saves(&mut self, error: Option<&str>) {
        take(&mut self.storage.compaction.saves).into_iter().for_each(|id| self.emit(HeldOutput::Saved(id), error));
    }

    fn begin_compaction_step(&mut self, checkpoints: &SharedCheckpoints) {
        if self.requests.bootstrap_deadline.is_some() && !self.storage.compaction.is_overdue {
            self.storage.compaction.next_at = Some(steady() + FIRST_REQUESTS_PAUSE);
            return;
        }
        if take(&mut self.storage.compaction.wants_check) {
            checkpoints.check_outdated(self.state_bytes(), folding::retired);
        }
        let (progress, checkpoints) = (&mut self.storage.compaction, Rc::clone(checkpoints));
        (progress.next_at, progress.is_stepping) = (None, checkpoints.wants_step());
        progress.is_overdue &= progress.is_stepping;
        if progress.is_stepping {
            let started = async move { checkpoints.begin_step(wall_ms()).await.map(CompactionJobResult::Started) };
            progress.job = Some(Box::pin(started));
        }
    }

    fn continue_compaction_step(
        &mut self,
        checkpoints: &SharedCheckpoints,
        result: CompactionJobResult,
    ) -> Result<(), String> {
        let progress = &mut self.storage.compaction;
        match result {
            CompactionJobResult::Started(StepStart::Locked(step)) => {
                let mut source = ReplicaSource { state_bytes: self.state_bytes() };
                self.emit_after_save(HeldOutput::Step(checkpoints.build_step(step, &mut source)?));
            }
            CompactionJobResult::Started(StepStart::Behind) => {
                let checkpoints = Rc::clone(checkpoints);
                progress.job =
                    Some(Box::pin(async move { checkpoints.load_new().await.map(CompactionJobResult::Loaded) }));
            }
            CompactionJobResult::Started(StepStart::Busy) => {
                progress.abandon();
                let wait_ms = BUSY_MS * (2 + u64::from(self.storage.siblings.writing().count));
                progress.next_at = Some(steady() + Duration::from_millis(wait_ms + random() % wait_ms));
            }
            CompactionJobResult::Started(StepStart::Idle) => progress.abandon(),
            CompactionJobResult::Loaded(loaded) => {
                // Take the step at once, or another instance could finish a pass first, every time.
                (progress.is_stepping, progress.next_at) = (false, Some(steady()));
                self.merge_reread(checkpoints, loaded);
            }
            CompactionJobResult::Committed => {
                progress.is_stepping = false;
                progress.is_overdue &= checkpoints.wants_step();
                progress.request_step(checkpoints);
            }
        }
        Ok(())
    }

    fn state_bytes(&mut self) -> usize {
        self.status()["store_bytes"].as_u64().and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Stores a step's output, now that the store has every change that went into it.
    pub(crate) fn commit_compaction_step(&mut self, output: StepOutput) {
        let Some(checkpoints) = self.storage.checkpoints.clone().filter(|_| self.storage.compaction.is_stepping) else {
            return;
        };
        let committed = async move { checkpoints.commit_step(output).await.map(|()| CompactionJobResult::Committed) };
        self.storage.compaction.job = Some(Box::pin(committed));
    }
}
