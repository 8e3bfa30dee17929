//! Compacts the store between requests, as `dayfly_common::storage::shared` decides.

use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::storage::shared::{CompactionSource, ScannedParts, StepOutput, StepStart};

use crate::clock::{random, steady, wall_ms};
use crate::replica::{folding, shared_store};
use crate::runtime::HostRuntime;
use crate::state::compaction::CompactionJobResult;
use crate::state::saves::{HeldOutput, SaveRequest, bundle_parts, poll_job};
use crate::state::storage::Storage;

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
        let was_overdue = self.storage.delays_first_requests();
        if self.compaction_due().is_some_and(|at| at <= steady()) {
            self.begin_compaction_step();
        }
        let result = self.storage.saves_mut().and_then(|saves| poll_job(&mut saves.compaction.job));
        let has_progressed = result.is_some() || was_overdue != self.storage.delays_first_requests();
        if let Some(Err(reason)) = result.map(|result| self.continue_compaction_step(result?)) {
            self.fail_compaction(&reason);
        }
        let is_over = self.storage.saves().is_some_and(|saves| !saves.compaction.is_active());
        has_progressed | (is_over && self.finish_waiting_saves(None))
    }

    /// Returns when the next step begins, if the replica can take one now.
    pub(crate) fn compaction_due(&self) -> Option<Duration> {
        self.storage.saves()?.compaction.due().filter(|_| self.can_compact())
    }

    fn can_compact(&self) -> bool {
        match self.storage {
            // This continues during the last save.
            Storage::Directory(_) => self.storage.is_loaded() && self.driver.is_complete(),
            Storage::None | Storage::Shared(_) => self.is_serving(),
        }
    }

    /// Continues a save whose changes are stored. A replica that has a directory to itself leaves
    /// no compaction to a successor, so its last save waits as a forced one does.
    pub(crate) fn continue_with_compaction(&mut self, request: SaveRequest) {
        let waits = match request {
            SaveRequest::Periodic => false,
            SaveRequest::Final => self.storage.shared().is_none() && self.can_compact(),
            SaveRequest::Forced(_) => true,
        };
        let Some(saves) = self.storage.saves_mut() else { return };
        saves.compaction.request_check();
        if waits {
            saves.checkpoints.request_audit();
            saves.compaction.saves.push(request);
            saves.compaction.hurry();
        } else {
            self.finish_save_request(request, None);
        }
    }

    pub(crate) fn fail_compaction(&mut self, reason: &str) {
        let Some(saves) = self.storage.saves_mut() else { return };
        saves.compaction.abandon();
        let warning = format!("cannot compact {}: {reason}", saves.name);
        self.log("warn", warning);
        self.finish_waiting_saves(Some(reason));
    }

    /// Returns whether any save has waited for the compaction.
    fn finish_waiting_saves(&mut self, error: Option<&str>) -> bool {
        let waiting = self.storage.saves_mut().map(|saves| take(&mut saves.compaction.saves)).unwrap_or_default();
        waiting.iter().for_each(|request| self.finish_save_request(*request, error));
        !waiting.is_empty()
    }

    fn begin_compaction_step(&mut self) {
        let is_starting = self.storage.shared().is_some() && self.requests.bootstrap_deadline.is_some();
        let Some(saves) = self.storage.saves_mut() else { return };
        if (is_starting && !saves.compaction.is_overdue) || saves.recovering.is_some() {
            saves.compaction.next_at = Some(steady() + FIRST_REQUESTS_PAUSE);
            return;
        }
        let checkpoints = Rc::clone(&saves.checkpoints);
        if take(&mut saves.compaction.wants_check) {
            checkpoints.check_outdated(self.state_bytes(), folding::retired);
        }
        let Some(progress) = self.storage.saves_mut().map(|saves| &mut saves.compaction) else { return };
        (progress.next_at, progress.is_stepping) = (None, checkpoints.wants_step());
        progress.is_overdue &= progress.is_stepping;
        if progress.is_stepping {
            let started = async move { checkpoints.begin_step(wall_ms()).await.map(CompactionJobResult::Started) };
            progress.job = Some(Box::pin(started));
        }
    }

    fn continue_compaction_step(&mut self, result: CompactionJobResult) -> Result<(), String> {
        let siblings = self.storage.shared().map_or(0, |store| store.siblings.writing().count);
        let Some(saves) = self.storage.saves_mut() else { return Ok(()) };
        let (progress, checkpoints) = (&mut saves.compaction, Rc::clone(&saves.checkpoints));
        match result {
            CompactionJobResult::Started(StepStart::Locked(step)) => {
                let mut source = ReplicaSource { state_bytes: self.state_bytes() };
                let output = checkpoints.build_step(step, &mut source)?;
                self.emit_after_save(HeldOutput::Step(output));
            }
            CompactionJobResult::Started(StepStart::Behind) => {
                progress.job =
                    Some(Box::pin(async move { checkpoints.load_new().await.map(CompactionJobResult::Loaded) }));
            }
            CompactionJobResult::Started(StepStart::Busy) => {
                progress.abandon();
                let wait_ms = BUSY_MS * (2 + u64::from(siblings));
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
                if checkpoints.wants_step() {
                    progress.schedule();
                } else {
                    progress.is_overdue = false;
                }
                if !progress.saves.is_empty() {
                    progress.hurry();
                }
            }
        }
        Ok(())
    }

    fn state_bytes(&mut self) -> usize {
        self.status()["store_bytes"].as_u64().and_then(|bytes| bytes.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// Stores a step's output, now that the store has every change that went into it.
    pub(crate) fn commit_compaction_step(&mut self, output: StepOutput) {
        let Some(saves) = self.storage.saves_mut().filter(|saves| saves.compaction.is_stepping) else { return };
        let checkpoints = Rc::clone(&saves.checkpoints);
        let committed = async move { checkpoints.commit_step(output).await.map(|()| CompactionJobResult::Committed) };
        saves.compaction.job = Some(Box::pin(committed));
    }
}
