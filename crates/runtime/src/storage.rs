//! Loads and saves checkpoints, and holds output until the state that it shows is stored.
//! `dayfly_common::storage` defines the layout and its compaction.

use dayfly_common::http::HostError;
use dayfly_common::storage::{LoadedValues, recovery};
use dayfly_driver::Disclosure;
use serde_json::json;

use crate::clock::{self, steady};
use crate::message::PlainResponse;
use crate::replica::types::Frame;
use crate::replica::{access, checkpoint, journal};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::state::saves::{FinishedSave, HeldOutput, LoadProgress, SaveKind};
use crate::state::storage::Storage;
use crate::wit::Outcome;

const STATE_DROPPED: &str = "the replica dropped its state after a long freeze";

impl HostRuntime {
    /// Starts or continues the store's jobs. Returns whether one has finished.
    pub(crate) fn advance_storage(&mut self) -> bool {
        self.announce_load();
        let has_recovered = self.advance_recovery();
        let has_finished = match self.storage {
            Storage::None => false,
            Storage::Private(_) => self.advance_private_store(),
            Storage::Shared(_) => self.advance_shared_store(),
        };
        for (command, slot) in self.storage.saves().map(|saves| saves.client.take_commands()).unwrap_or_default() {
            self.begin_operation(PendingOperation::Store(slot), command);
        }
        has_recovered || has_finished
    }

    /// Publishes frames in order.
    pub(crate) fn publish(&mut self, frames: Vec<Frame>) {
        match self.storage {
            Storage::None | Storage::Private(_) => frames.into_iter().for_each(|frame| self.link.publish(frame, None)),
            Storage::Shared(_) => self.publish_once_stored(frames),
        }
    }

    /// Returns whether a request must wait until the store has been read. It is then queued again.
    pub(crate) fn awaits_store(&mut self, id: u32) -> bool {
        match self.storage {
            Storage::None | Storage::Private(_) => false,
            Storage::Shared(_) => self.awaits_missed_writes(id),
        }
    }

    fn announce_load(&mut self) {
        let Some(saves) = self.storage.saves_mut() else { return };
        if saves.announce_at().is_some_and(|at| at <= steady()) {
            saves.request_load();
            if self.lifecycle.pending_start.is_none() {
                self.take(checkpoint::replay(&[], false));
            }
        }
    }

    /// Releases the output that has waited for a save.
    pub(crate) fn finish_save(&mut self, FinishedSave { kind, result, mut held }: FinishedSave) {
        let (Some(saves), error) = (self.storage.saves_mut(), result.err()) else { return };
        if kind != SaveKind::Compaction {
            saves.is_behind = error.is_some();
            if error.is_some() {
                // Another attempt would double the wait for a store that does not respond.
                held.append(&mut saves.held);
            }
        }
        let (name, earlier_error) = (saves.name, std::mem::replace(&mut saves.error, error.clone()));
        if let (Some(reason), None) = (&error, earlier_error) {
            self.log("error", format!("cannot save the state to {name}: {reason}"));
        }
        held.into_iter().for_each(|output| self.emit(output, error.as_deref()));
    }

    /// Merges the stored state, after starting the replica if its start has waited for the load.
    pub(crate) fn finish_load(&mut self, loaded: Result<LoadedValues, String>) -> Result<(), String> {
        let Some(saves) = self.storage.saves() else { return Ok(()) };
        let name = saves.name;
        let describe = |reason| format!("cannot load the state from {name}: {reason}");
        let loaded = loaded.map_err(describe)?;
        if let Some(bootstrap_ms) = self.lifecycle.pending_start.take() {
            self.start_replica(bootstrap_ms)?;
        }
        if loaded.broken.is_empty() {
            return self.merge(loaded).map_err(describe);
        }
        self.begin_recovery(loaded);
        Ok(())
    }

    pub(crate) fn merge(&mut self, LoadedValues { parts, deltas, writes, .. }: LoadedValues) -> Result<(), String> {
        let Some(checkpoints) = self.storage.saves().map(|saves| saves.checkpoints.clone()) else { return Ok(()) };
        self.load_chunks(parts)?;
        // A replica that is already running may have unsaved changes, so it saves everything.
        let is_new = self.driver.wakes() == 0;
        checkpoints.note_version(if is_new { checkpoint::save(u64::MAX).version } else { 0 });
        self.load_chunks(deltas)?;
        clock::advance();
        if !writes.is_empty() {
            self.take(checkpoint::replay(&writes, false));
        }
        if is_new && self.storage.uses_journal() {
            journal::reset();
        }
        if access::needs_resealing()? {
            checkpoints.replace_all();
            self.storage.request_checkpoint();
        }
        self.storage.saves_mut().into_iter().for_each(|saves| saves.load = LoadProgress::Loaded);
        Ok(())
    }

    fn load_chunks(&mut self, chunks: Vec<(String, Vec<u8>)>) -> Result<(), String> {
        for (key, chunk) in chunks {
            match checkpoint::load(&chunk) {
                Ok(effects) => self.take(effects),
                Err(reason) => {
                    // A missing cluster key is the clearer error.
                    access::needs_resealing()?;
                    return Err(recovery::rejected(self.value_name(&key), &reason));
                }
            }
        }
        Ok(())
    }

    /// Sends output now or, with `confirm=stored`, after the next save.
    pub(crate) fn emit_once_stored(&mut self, output: HeldOutput) {
        if self.settings.confirms_stored() { self.emit_after_save(output) } else { self.emit(output, None) }
    }

    pub(crate) fn emit_after_save(&mut self, output: HeldOutput) {
        match self.storage.saves_mut().filter(|saves| saves.load == LoadProgress::Loaded) {
            Some(saves) => saves.held.push(output),
            None => self.emit(output, Some("the replica has stopped or dropped its state")),
        }
    }

    /// Fails the output that can no longer be saved, because the replica has discarded its state.
    pub(crate) fn fail_unstored_outputs(&mut self) {
        self.storage.note_reset().into_iter().for_each(|output| self.emit(output, Some(STATE_DROPPED)));
        let mut unsaved = Vec::new();
        self.driver.retain_responses(|(id, _)| {
            let needs_save = self.requests.open.get(id).is_some_and(|open| open.confirmation.is_stored);
            unsaved.extend(needs_save.then_some(*id));
            !needs_save
        });
        for id in unsaved {
            self.respond_as_replica(id, HostError::not_stored(Disclosure::Acknowledgement, STATE_DROPPED));
        }
    }

    /// Sends output, or reports the `error` that kept its state from being saved.
    pub(crate) fn emit(&mut self, output: HeldOutput, error: Option<&str>) {
        match (output, error) {
            (HeldOutput::Response(id, Some(disclosure), _), Some(reason)) => {
                self.respond_as_replica(id, HostError::not_stored(disclosure, reason));
            }
            (HeldOutput::Response(id, _, response), _) => self.respond(id, response),
            (HeldOutput::Event(id, event), None) => {
                if self.requests.open.contains_key(&id) {
                    self.commands.push_event(id, event);
                }
            }
            (HeldOutput::Event(id, _), Some(_)) => self.close_stream(id),
            (HeldOutput::Call(call), None) if self.storage.is_loaded() || !self.settings.confirms_stored() => {
                self.begin_call(call);
            }
            // The replica dropped its state during the save, and may reuse the call's id.
            (HeldOutput::Call(_), None) => {}
            (HeldOutput::Call(call), Some(reason)) => {
                self.finish_call(call.id, Outcome::Failed(format!("the state could not be saved: {reason}")));
            }
            (HeldOutput::Shared(output), error) => self.emit_shared(output, error),
            (HeldOutput::Saved(id), None) => {
                self.respond(id, PlainResponse::json(200, &json!({ "saved": [self.name] })))
            }
            (HeldOutput::Saved(id), Some(reason)) => {
                self.respond(id, HostError::retryable("not_stored", format!("the save failed: {reason}")));
            }
        }
    }
}
