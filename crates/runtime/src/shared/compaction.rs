//! Compacts a shared store between requests, as `dayfly_common::storage::shared` decides.

use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::storage::shared::{CompactionSource, ScannedParts, StepOutput, StepStart};

use crate::clock::{random, steady, wall_ms};
use crate::replica::{folding, shared_store};
use crate::runtime::HostRuntime;
use crate::state::saves::{HeldOutput, SharedOutput, bundle_parts, poll_job};
use crate::state::shared::compaction::CompactionJobResult;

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
    pub(super) fn advance_compaction(&mut self) -> bool {
        let was_overdue = self.storage.delays_first_requests();
        let step_at = self.storage.shared().and_then(|store| store.compaction.due());
        if step_at.is_some_and(|at| at <= steady()) && self.is_serving() {
            self.begin_compaction_step();
        }
        let result = self.storage.shared().and_then(|store| poll_job(&mut store.compaction.job));
        let has_progressed = result.is_some() || was_overdue != self.storage.delays_first_requests();
        if let Some(Err(reason)) = result.map(|result| self.continue_compaction_step(result?)) {
            self.fail_compaction(&reason);
        }
        if self.storage.shared().is_some_and(|store| !store.compaction.is_active()) {
            self.finish_forced_saves(None);
        }
        has_progressed
    }

    pub(super) fn fail_compaction(&mut self, reason: &str) {
        self.log("warn", format!("cannot compact the key-value store: {reason}"));
        self.storage.shared().into_iter().for_each(|store| store.compaction.abandon());
        self.finish_forced_saves(Some(reason));
    }

    fn finish_forced_saves(&mut self, error: Option<&str>) {
        let Some(store) = self.storage.shared() else { return };
        take(&mut store.compaction.saves).into_iter().for_each(|id| self.emit(HeldOutput::Saved(id), error));
    }

    fn begin_compaction_step(&mut self) {
        let Some(store) = self.storage.shared() else { return };
        let delays_requests = self.requests.bootstrap_deadline.is_some() && !store.compaction.is_overdue;
        if delays_requests || store.saves.recovering.is_some() {
            store.compaction.next_at = Some(steady() + FIRST_REQUESTS_PAUSE);
            return;
        }
        let checkpoints = Rc::clone(&store.saves.checkpoints);
        if take(&mut store.compaction.wants_check) {
            checkpoints.check_outdated(self.state_bytes(), folding::retired);
        }
        let Some(progress) = self.storage.shared().map(|store| &mut store.compaction) else { return };
        (progress.next_at, progress.is_stepping) = (None, checkpoints.wants_step());
        progress.is_overdue &= progress.is_stepping;
        if progress.is_stepping {
            let started = async move { checkpoints.begin_step(wall_ms()).await.map(CompactionJobResult::Started) };
            progress.job = Some(Box::pin(started));
        }
    }

    fn continue_compaction_step(&mut self, result: CompactionJobResult) -> Result<(), String> {
        let Some(store) = self.storage.shared() else { return Ok(()) };
        let (progress, checkpoints) = (&mut store.compaction, Rc::clone(&store.saves.checkpoints));
        match result {
            CompactionJobResult::Started(StepStart::Locked(step)) => {
                let mut source = ReplicaSource { state_bytes: self.state_bytes() };
                let output = checkpoints.build_step(step, &mut source)?;
                self.emit_after_save(HeldOutput::Shared(SharedOutput::Step(output)));
            }
            CompactionJobResult::Started(StepStart::Behind) => {
                progress.job =
                    Some(Box::pin(async move { checkpoints.load_new().await.map(CompactionJobResult::Loaded) }));
            }
            CompactionJobResult::Started(StepStart::Busy) => {
                progress.abandon();
                let wait_ms = BUSY_MS * (2 + u64::from(store.siblings.writing().count));
                progress.next_at = Some(steady() + Duration::from_millis(wait_ms + random() % wait_ms));
            }
            CompactionJobResult::Started(StepStart::Idle) => progress.abandon(),
            CompactionJobResult::Loaded(loaded) => {
                // Take the step at once, or another instance could finish a pass first, every time.
                (progress.is_stepping, progress.next_at) = (false, Some(steady()));
                self.merge_reread(loaded);
            }
            CompactionJobResult::Committed => {
                progress.is_stepping = false;
                progress.is_overdue &= checkpoints.wants_step();
                progress.request_step(&checkpoints);
            }
        }
        Ok(())
    }

    fn state_bytes(&mut self) -> usize {
        self.status()["store_bytes"].as_u64().and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Stores a step's output, now that the store has every change that went into it.
    pub(super) fn commit_compaction_step(&mut self, output: StepOutput) {
        let Some(store) = self.storage.shared().filter(|store| store.compaction.is_stepping) else { return };
        let checkpoints = Rc::clone(&store.saves.checkpoints);
        let committed = async move { checkpoints.commit_step(output).await.map(|()| CompactionJobResult::Committed) };
        store.compaction.job = Some(Box::pin(committed));
    }
}
