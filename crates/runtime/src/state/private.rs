//! A store that only this replica uses. Each checkpoint compacts it.

use std::rc::Rc;

use crate::replica::{folding, journal};
use crate::state::saves::{FinishedSave, SaveKind, SaveQueue, bundle_parts, changed_parts};
use crate::store_client::StoreClient;

pub struct PrivateStore {
    pub saves: SaveQueue,
    pub wants_checkpoint: bool,
    /// Whether changes are stored as deltas between checkpoints.
    pub uses_journal: bool,
}

impl PrivateStore {
    pub fn new(cluster: &str, uses_journal: bool) -> Self {
        let saves = SaveQueue::new("data", StoreClient::for_directory(cluster), cluster);
        Self { saves, wants_checkpoint: false, uses_journal }
    }

    /// Begins the jobs that are due. Poll them before the replica is called again.
    pub fn begin_jobs(&mut self) {
        self.saves.begin_load();
        if self.uses_journal && self.saves.awaits_delta() && self.saves.can_begin_delta() {
            self.saves.begin_delta(bundle_parts, false);
        }
        if let Some(kind) = self.checkpoint_due() {
            if kind == SaveKind::Required && self.uses_journal {
                // The checkpoint has the journal's changes.
                journal::take();
            }
            let checkpoints = Rc::clone(&self.saves.checkpoints);
            let store = async move { checkpoints.bundle(changed_parts, folding::retired).await.map(drop) };
            self.saves.begin_checkpoint(kind, store);
            self.wants_checkpoint = false;
        }
    }

    fn checkpoint_due(&self) -> Option<SaveKind> {
        let saves = &self.saves;
        if !saves.can_begin_checkpoint() {
            None
        } else if saves.is_behind || saves.is_final || !self.uses_journal {
            (saves.can_begin_delta() && (self.wants_checkpoint || saves.awaits_delta())).then_some(SaveKind::Required)
        } else {
            self.wants_checkpoint.then_some(SaveKind::Compaction)
        }
    }

    pub fn note_finished(&mut self, save: &FinishedSave) {
        if save.result.is_ok() && self.saves.can_begin_checkpoint() {
            self.wants_checkpoint |= self.saves.checkpoints.has_many_writes();
        }
        if save.kind != SaveKind::Delta {
            self.saves.is_final &= self.wants_checkpoint;
        }
    }
}
