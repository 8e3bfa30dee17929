//! Runs the jobs of a store that only this replica uses.

use dayfly_common::storage::LoadedValues;

use crate::clock::now;
use crate::runtime::HostRuntime;
use crate::state::saves::{FinishedSave, SaveKind, StorageJobResult};
use crate::state::storage::Storage;

impl HostRuntime {
    /// Starts or continues a load or save. Returns whether one has finished.
    pub(crate) fn advance_private_store(&mut self) -> bool {
        let Storage::Private(store) = &mut self.storage else { return false };
        store.begin_jobs();
        let results = store.saves.poll_jobs();
        let has_finished = !results.is_empty();
        for result in results {
            match result {
                StorageJobResult::Loaded(loaded) => self.finish_private_load(loaded),
                StorageJobResult::Unchanged(held) => held.into_iter().for_each(|output| self.emit(output, None)),
                StorageJobResult::Saved(save) => self.finish_private_save(save),
            }
        }
        has_finished
    }

    fn finish_private_load(&mut self, loaded: Result<LoadedValues, String>) {
        let is_empty = loaded.as_ref().is_ok_and(|it| it.chunks().next().is_none() && it.broken.is_empty());
        let is_damaged = loaded.as_ref().is_ok_and(|it| !it.broken.is_empty());
        if (is_empty || is_damaged) && self.lifecycle.pending_start.is_some() {
            return self.abandon_start_without_broker();
        }
        if !is_empty && self.settings.shared.durability.log_bytes > 0 {
            self.driver.doubt_log();
        }
        if let Err(reason) = self.finish_load(loaded) {
            self.stop(Some(reason));
        }
    }

    fn finish_private_save(&mut self, save: FinishedSave) {
        let Storage::Private(store) = &mut self.storage else { return };
        store.note_finished(&save);
        if save.kind != SaveKind::Delta {
            self.driver.saved(save.result.is_ok(), now());
        }
        self.finish_save(save);
    }
}
