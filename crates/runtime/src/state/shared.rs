//! A store that several instances use. It gets every write as a delta, and is compacted in steps.

pub mod compaction;
pub mod missed_writes;
pub mod siblings;
pub mod turns;

use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::storage::{BundlePart, LoadedValues};

use self::compaction::CompactionProgress;
use self::missed_writes::MissedWrites;
use self::siblings::Siblings;
use crate::clock::steady;
use crate::replica::{checkpoint, journal, shared_store};
use crate::state::saves::{HeldOutput, Job, SaveKind, SaveQueue, SharedOutput, bundle_parts, changed_parts};
use crate::store_client::StoreClient;

/// A delta waits this long for a further write, up to `COLLECT_MAX`.
const COLLECT_QUIET: Duration = Duration::from_millis(1);
const COLLECT_MAX: Duration = Duration::from_millis(4);

pub type ReadJob = Job<Result<LoadedValues, String>>;

pub struct SharedStore {
    pub saves: SaveQueue,
    pub compaction: CompactionProgress,
    pub siblings: Siblings,
    pub missed: MissedWrites,
    /// A new instance's read of the deltas that were stored while it loaded.
    pub catch_up: Option<ReadJob>,
    /// Whether to store the latest changes although no output waits for them.
    pub wants_delta: bool,
    /// The writes that the next delta waits to collect.
    collecting: Option<CollectedWrites>,
}

struct CollectedWrites {
    first_at: Duration,
    until: Duration,
}

impl SharedStore {
    pub fn new(cluster: &str) -> Self {
        Self {
            saves: SaveQueue::new("the key-value store", StoreClient::default(), cluster),
            compaction: CompactionProgress::default(),
            siblings: Siblings::default(),
            missed: MissedWrites::default(),
            catch_up: None,
            wants_delta: false,
            collecting: None,
        }
    }

    /// Notes a client's write, which is stored even if no response waits for that.
    pub fn note_write(&mut self) {
        let (now, earlier) = (steady(), self.collecting.take());
        let first_at = earlier.map_or(now, |it| it.first_at);
        let until = (now + COLLECT_QUIET).min(first_at + COLLECT_MAX);
        (self.wants_delta, self.collecting) = (true, Some(CollectedWrites { first_at, until }));
    }

    /// Returns the time of the next timer. Some timers run only while the replica `is_serving`.
    pub fn due(&self, is_serving: bool) -> Option<Duration> {
        let collected_at = self.collecting.as_ref().map(|it| it.until);
        let [step_at, read_at] = [self.compaction.due(), self.missed.read_due()].map(|at| at.filter(|_| is_serving));
        [self.saves.announce_at(), collected_at, self.siblings.due(), step_at, read_at].into_iter().flatten().min()
    }

    /// Ends the waits for further writes, once their time is over.
    pub fn expire(&mut self) {
        self.collecting.take_if(|it| it.until <= steady());
        self.siblings.turns.collects_until.take_if(|at| *at <= steady());
    }

    /// Returns whether the latest changes must be stored, and nothing delays that.
    pub fn has_changes_due(&self) -> bool {
        (self.wants_delta || self.saves.awaits_delta()) && self.saves.can_begin_delta() && self.collecting.is_none()
    }

    /// Begins the jobs that are due. Poll them before the replica is called again.
    pub fn begin_jobs(&mut self, is_complete: bool) {
        if self.saves.begin_load() {
            self.compaction.cancel();
            self.missed.note_load(steady());
        }
        if !self.has_changes_due() {
            return;
        }
        self.saves.begin_delta(merge_parts, is_complete);
        if !self.saves.is_behind {
            self.wants_delta = false;
        } else if self.saves.can_begin_checkpoint() {
            // The checkpoint has the journal's changes.
            journal::take();
            let checkpoints = Rc::clone(&self.saves.checkpoints);
            self.saves
                .begin_checkpoint(SaveKind::Required, async move { checkpoints.store_changes(changed_parts).await });
            self.wants_delta = false;
        }
    }

    /// Stops the compaction, because the replica has discarded its state.
    pub fn note_reset(&mut self) {
        let forced = take(&mut self.compaction).saves.into_iter().map(SharedOutput::ForcedSave);
        self.saves.held.extend(forced.map(HeldOutput::Shared));
    }
}

/// Merges the journal's parts, of which each writer has one. Every new instance loads them, and
/// each part costs it a call.
fn merge_parts(parts: Vec<checkpoint::Part>) -> Vec<BundlePart> {
    if parts.len() < 2 {
        return bundle_parts(parts);
    }
    let chunks = Vec::from_iter(parts.into_iter().map(|part| part.chunk));
    let merged = shared_store::merge(&chunks).expect("the replica has just encoded these chunks");
    vec![BundlePart::of_merged_delta(merged)]
}
