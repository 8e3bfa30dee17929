//! Runs the jobs that only a shared key-value store has. `hosts/spin/shared-store.md` describes
//! the design.

mod missed_writes;
mod siblings;

use std::rc::Rc;

use dayfly_common::storage::LoadedValues;

use crate::replica::bursts;
use crate::runtime::HostRuntime;
use crate::state::saves::poll_job;

/// The longest `burst-ms` that is cut short. It is the default.
const SHORT_BURST_MS: u32 = 5;

impl HostRuntime {
    /// Starts or continues the store's jobs. Returns whether one has finished.
    pub(crate) fn advance_shared_store(&mut self) -> bool {
        self.advance_catch_up() | self.advance_missed_writes() | self.advance_siblings()
    }

    /// Returns whether the delta that is due may begin, as opposed to waiting for further writes.
    pub(crate) fn prepare_shared_delta(&mut self) -> bool {
        let Some(store) = self.storage.shared() else { return true };
        store.expire();
        let is_due = store.saves.has_changes_due() && !store.is_collecting();
        if is_due {
            self.send_write_batch();
        }
        is_due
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

    pub(crate) fn finish_shared_load(&mut self, loaded: Result<LoadedValues, String>) {
        let bootstraps = self.lifecycle.pending_start.is_some_and(|bootstrap_ms| bootstrap_ms > 0);
        if let Err(reason) = self.finish_load(loaded) {
            let has_started = self.lifecycle.pending_start.take().is_none();
            return if has_started { self.stop(Some(reason)) } else { self.abandon_start(&reason) };
        }
        let Some(store) = self.storage.shared().filter(|store| store.saves.recovering.is_none()) else { return };
        let checkpoints = Rc::clone(&store.saves.checkpoints);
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
}
