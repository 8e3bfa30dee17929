//! Loads and saves checkpoints, and holds output until the state that it shows is stored.
//! `dayfly_common::storage` defines the layout and its compaction.

use std::rc::Rc;

use dayfly_common::http::HostError;
use dayfly_common::storage::{LoadedValues, recovery};
use dayfly_driver::Disclosure;
use serde_json::json;

use crate::clock::{self, now, steady};
use crate::message::PlainResponse;
use crate::replica::types::Frame;
use crate::replica::{access, checkpoint, journal, shared_store};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::state::saves::{FinishedSave, HeldOutput, LoadProgress, SaveQueue, SaveRequest, StorageJobResult};
use crate::state::storage::Storage;
use crate::wit::Outcome;

const STATE_DROPPED: &str = "the replica dropped its state after a long freeze";

impl HostRuntime {
    /// Starts or continues the store's jobs. Returns whether one has finished.
    pub(crate) fn advance_storage(&mut self) -> bool {
        self.announce_load();
        let has_recovered = self.advance_recovery();
        let has_finished = self.advance_saves() | self.advance_shared_store() | self.advance_compaction();
        for (command, slot) in self.storage.saves().map(|saves| saves.client.take_commands()).unwrap_or_default() {
            self.begin_operation(PendingOperation::Store(slot), command);
        }
        has_recovered || has_finished
    }

    /// Publishes frames in order.
    pub(crate) fn publish(&mut self, frames: Vec<Frame>) {
        match self.storage {
            Storage::None | Storage::Directory(_) => {
                frames.into_iter().for_each(|frame| self.link.publish(frame, None))
            }
            Storage::Shared(_) => self.publish_once_stored(frames),
        }
    }

    /// Returns whether a request must wait until the store has been read. It is then queued again.
    pub(crate) fn awaits_store(&mut self, id: u32) -> bool {
        match self.storage {
            Storage::None | Storage::Directory(_) => false,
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

    /// Begins or continues a load or a save. Returns whether one has finished.
    fn advance_saves(&mut self) -> bool {
        if self.storage.saves_mut().is_some_and(SaveQueue::begin_load) {
            self.storage.shared().into_iter().for_each(|store| store.missed.note_load(steady()));
        }
        let (may_save, is_shared) = (self.prepare_shared_delta(), self.storage.shared().is_some());
        let Some(saves) = self.storage.saves_mut() else { return false };
        if may_save && saves.has_changes_due() {
            saves.begin_save(is_shared, self.driver.is_complete());
        }
        match saves.poll() {
            None => return false,
            Some(StorageJobResult::Unchanged(held)) => held.into_iter().for_each(|output| self.emit(output, None)),
            Some(StorageJobResult::Saved(save)) => self.finish_save(save),
            Some(StorageJobResult::Loaded(loaded)) if is_shared => self.finish_shared_load(loaded),
            Some(StorageJobResult::Loaded(loaded)) => self.finish_directory_load(loaded),
        }
        true
    }

    /// Releases the output that has waited for a save.
    fn finish_save(&mut self, FinishedSave { result, mut held }: FinishedSave) {
        if let (Ok(Some(stamp)), Some(store)) = (&result, self.storage.shared()) {
            store.siblings.last_stamp = Some(stamp.clone());
        }
        let (Some(saves), error) = (self.storage.saves_mut(), result.err()) else { return };
        saves.is_behind = error.is_some();
        if error.is_some() {
            self.counters.store_errors += 1;
            // Another attempt would double the wait for a store that does not respond.
            held.append(&mut saves.held);
        } else if saves.compaction.next_at.is_none() && saves.checkpoints.wants_step_after_save() {
            saves.compaction.schedule();
        }
        let (name, earlier_error) = (saves.name, std::mem::replace(&mut saves.error, error.clone()));
        if let (Some(reason), None) = (&error, earlier_error) {
            self.log("error", format!("cannot save the state to {name}: {reason}"));
        }
        held.into_iter().for_each(|output| self.emit(output, error.as_deref()));
    }

    fn finish_directory_load(&mut self, loaded: Result<LoadedValues, String>) {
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
        self.load_chunks(deltas)?;
        clock::advance();
        if !writes.is_empty() {
            self.take(checkpoint::replay(&writes, false));
        }
        // A replica that is already running may have unsaved changes, so it saves everything.
        let is_new = self.driver.wakes() == 0;
        checkpoints.note_version(if is_new { checkpoint::save(u64::MAX).version } else { 0 });
        if is_new {
            journal::reset();
        }
        if access::needs_resealing()? {
            checkpoints.replace_all();
        }
        if let Some(saves) = self.storage.saves_mut() {
            saves.load = LoadProgress::Loaded;
            saves.compaction.note_loaded(&checkpoints);
        }
        Ok(())
    }

    /// Joins what other instances have stored, such as writes that they could not publish.
    pub(crate) fn merge_reread(&mut self, loaded: LoadedValues) {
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
        let held = self.storage.saves_mut().map(SaveQueue::note_reset).unwrap_or_default();
        held.into_iter().for_each(|output| self.emit(output, Some(STATE_DROPPED)));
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
            (HeldOutput::Step(output), None) => self.commit_compaction_step(output),
            (HeldOutput::Step(_), Some(reason)) => self.fail_compaction(reason),
            (HeldOutput::Save(request), None) => self.continue_with_compaction(request),
            (HeldOutput::Save(request), error) => self.finish_save_request(request, error),
        }
    }

    pub(crate) fn finish_save_request(&mut self, request: SaveRequest, error: Option<&str>) {
        match (request, error) {
            (SaveRequest::Forced(id), None) => {
                self.respond(id, PlainResponse::json(200, &json!({ "saved": [self.name] })));
            }
            (SaveRequest::Forced(id), Some(reason)) => {
                self.respond(id, HostError::retryable("not_stored", format!("the save failed: {reason}")));
            }
            (SaveRequest::Periodic | SaveRequest::Final, _) => self.driver.saved(error.is_none(), now()),
        }
        if let (SaveRequest::Final, Some(saves)) = (request, self.storage.saves_mut()) {
            saves.is_final = false;
        }
    }
}
