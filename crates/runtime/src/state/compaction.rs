//! How far the compaction of the store has come.

use std::time::Duration;

use dayfly_common::storage::LoadedValues;
use dayfly_common::storage::shared::StepStart;

use crate::clock::steady;
use crate::state::saves::{Checkpoints, Job, SaveRequest};

/// The pause before each step, in which responses leave the instance and new requests are served.
const STEP_PAUSE: Duration = Duration::from_millis(20);

pub enum CompactionJobResult {
    Started(StepStart),
    Loaded(LoadedValues),
    Committed,
}

#[derive(Default)]
pub struct CompactionProgress {
    pub job: Option<Job<Result<CompactionJobResult, String>>>,
    /// Whether a step has begun and not ended. Its output may be waiting for a delta.
    pub is_stepping: bool,
    /// When to begin the next step.
    pub next_at: Option<Duration>,
    /// Whether to look for folded writers and deleted data before the next step.
    pub wants_check: bool,
    /// Whether the instance's first requests wait for the compaction.
    pub is_overdue: bool,
    /// The saves that wait for it, so that a key rotation has a known end.
    pub saves: Vec<SaveRequest>,
}

impl CompactionProgress {
    pub fn note_loaded(&mut self, checkpoints: &Checkpoints) {
        self.is_overdue = checkpoints.is_overdue();
        self.request_check();
    }

    pub fn request_check(&mut self) {
        self.wants_check = true;
        self.schedule();
    }

    /// Begins the next step without a pause, because something waits for the compaction.
    pub fn hurry(&mut self) {
        self.next_at = self.next_at.map(|_| steady());
    }

    /// Drops the current step, whose values a new load makes unknown.
    pub fn cancel(&mut self) {
        self.job = None;
        self.abandon();
    }

    /// Ends a step that stored nothing. The next delta or check requests another.
    pub fn abandon(&mut self) {
        (self.is_stepping, self.is_overdue) = (false, false);
    }

    pub fn is_active(&self) -> bool {
        self.is_stepping || self.next_at.is_some()
    }

    pub fn due(&self) -> Option<Duration> {
        self.next_at.filter(|_| !self.is_stepping)
    }

    pub fn schedule(&mut self) {
        self.next_at.get_or_insert_with(|| steady() + STEP_PAUSE);
    }
}
