//! Runs the jobs of a store that several instances use. `hosts/spin/shared-store.md` describes
//! the design.

mod compaction;
mod missed_writes;
mod siblings;

use std::rc::Rc;

use dayfly_common::storage::LoadedValues;

use crate::clock::now;
use crate::replica::{bursts, checkpoint, shared_store};
use crate::runtime::HostRuntime;
use crate::state::saves::{FinishedSave, HeldOutput, SharedOutput, StorageJobResult, poll_job};

/// The longest `burst-ms` that is cut short. It is the default.
const SHORT_BURST_MS: u32 = 5;

impl HostRuntime {
    /// Starts or continues the store's jobs. Returns whether one has finished.
    pub(crate) fn advance_shared_store(&mut self) -> bool {
        self.advance_saves()
            | self.advance_catch_up()
            | self.advance_missed_writes()
            | self.advance_siblings()
            | self.advance_compaction()
    }

    fn advance_saves(&mut self) -> bool {
        let Some(store) = self.storage.shared() else { return false };
        store.expire();
        if store.has_changes_due() {
            self.send_write_batch();
        }
        let Some(store) = self.storage.shared() else { return false };
        store.begin_jobs(self.driver.is_complete());
        let results = store.saves.poll_jobs();
        let has_finished = !results.is_empty();
        for result in results {
            match result {
                StorageJobResult::Loaded(loaded) => self.finish_shared_load(loaded),
                StorageJobResult::Unchanged(held) => held.into_iter().for_each(|output| self.emit(output, None)),
                StorageJobResult::Saved(save) => self.finish_shared_save(save),
            }
        }
        has_finished
    }

    /// Ends the write batch that is about to be stored, unless the user has asked for long batches.
    ///
    /// A batch that no response waits for is always sent. Running peers do not read the store, and
    /// this instance may be dropped right after the response.
    fn send_write_batch(&mut self) {
        let is_due = self.driver.unanswered() == 0 || self.settings.shared.burst_ms <= SHORT_BURST_MS;
        if is_due && self.driver.is_awake() {
            self.take(bursts::send());
        }
    }

    fn finish_shared_save(&mut self, save: FinishedSave) {
        let Some(store) = self.storage.shared() else { return };
        if let Ok(Some(stamp)) = &save.result {
            store.siblings.last_stamp = Some(stamp.clone());
        }
        store.compaction.request_step(&store.saves.checkpoints);
        self.finish_save(save);
    }

    fn finish_shared_load(&mut self, loaded: Result<LoadedValues, String>) {
        let bootstraps = self.lifecycle.pending_start.is_some_and(|bootstrap_ms| bootstrap_ms > 0);
        if let Err(reason) = self.finish_load(loaded) {
            let has_started = self.lifecycle.pending_start.take().is_none();
            return if has_started { self.stop(Some(reason)) } else { self.abandon_start(&reason) };
        }
        let Some(store) = self.storage.shared().filter(|store| store.saves.recovering.is_none()) else { return };
        let checkpoints = Rc::clone(&store.saves.checkpoints);
        if self.driver.wakes() == 0 {
            // No checkpoint replaces the deltas here, so none needs their changes.
            checkpoints.note_version(checkpoint::save(u64::MAX).version);
        }
        store.compaction.note_loaded(&checkpoints);
        if bootstraps && self.driver.is_linked() {
            store.catch_up = Some(Box::pin(async move { checkpoints.load_new().await }));
        }
    }

    fn advance_catch_up(&mut self) -> bool {
        let Some(store) = self.storage.shared() else { return false };
        match poll_job(&mut store.catch_up) {
            None => return false,
            Some(Err(reason)) => self.log("warn", reason),
            Some(Ok(loaded)) => {
                let stamps = store.saves.checkpoints.stamps(&loaded);
                self.merge_reread(loaded);
                self.note_running_siblings(&stamps);
            }
        }
        true
    }

    /// Joins what other instances have stored, such as writes that they could not publish.
    fn merge_reread(&mut self, loaded: LoadedValues) {
        let Some(saves) = self.storage.saves_mut() else { return };
        if let Some(unloaded) = &mut saves.recovering {
            return unloaded.extend(loaded);
        }
        let (checkpoints, LoadedValues { parts, deltas, writes, .. }) = (Rc::clone(&saves.checkpoints), loaded);
        if parts.is_empty() && deltas.is_empty() && writes.is_empty() {
            return;
        }
        for (key, chunk) in parts.iter().chain(&deltas) {
            shared_store::note_part(chunk);
            match checkpoint::load(chunk) {
                Ok(effects) => self.take(effects),
                // The next instance to start reports the rejected chunk.
                Err(_) => checkpoints.preserve(key),
            }
        }
        self.take(checkpoint::replay(&writes, false));
        if self.driver.is_awake() {
            // The heartbeat has the new state digest, which prompts peers to fetch those writes.
            self.driver.wake(self.driver.awake_until_ms(), now());
        }
    }

    /// Continues the work that has waited for a delta, or reports the `error` of its save.
    pub(crate) fn emit_shared(&mut self, output: SharedOutput, error: Option<&str>) {
        let Some(store) = self.storage.shared() else { return };
        match (output, error) {
            (SharedOutput::Step(output), None) => self.commit_compaction_step(output),
            (SharedOutput::Step(_), Some(reason)) => self.fail_compaction(reason),
            (SharedOutput::DriverSave, error) => {
                self.driver.saved(error.is_none(), now());
                let is_driver_save =
                    |output: &HeldOutput| matches!(output, HeldOutput::Shared(SharedOutput::DriverSave));
                store.saves.is_final &= store.saves.held.iter().any(is_driver_save);
            }
            (SharedOutput::ForcedSave(id), None) if store.compaction.is_active() => store.compaction.saves.push(id),
            (SharedOutput::ForcedSave(id), error) => self.emit(HeldOutput::Saved(id), error),
        }
    }
}
