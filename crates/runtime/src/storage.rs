//! Loads and saves checkpoints, and holds output until the state that it shows is stored.
//! `dayfly_common::storage` defines the layout and its compaction.

use std::mem::take;
use std::rc::Rc;

use dayfly_common::http::HostError;
use dayfly_common::storage::LoadedValues;
use dayfly_driver::Disclosure;
use serde_json::json;

use crate::clock::{self, now, steady};
use crate::message::PlainResponse;
use crate::replica::{access, bursts, checkpoint, journal, shared_store};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::state::storage::{HeldOutput, SaveKind, SharedCheckpoints, StorageJobResult};
use crate::wit::{Command, Outcome};

/// The longest `burst-ms` that is cut short. It is the default.
const SHORT_BURST_MS: u32 = 5;
const STATE_DROPPED: &str = "the replica dropped its state after a long freeze";

impl HostRuntime {
    /// Starts or continues a load or save. Returns whether one has finished.
    pub(crate) fn advance_storage(&mut self) -> bool {
        let Some(checkpoints) = self.storage.checkpoints.clone() else { return false };
        if self.storage.announce_at.is_some_and(|at| at <= steady()) {
            self.storage.request_load();
            if self.lifecycle.pending_start.is_none() {
                self.take(checkpoint::replay(&[], false));
            }
        }
        self.storage.expire();
        let was_final = self.storage.is_final;
        self.begin_storage_jobs(&checkpoints);
        let results = self.storage.poll_jobs();
        self.send_store_commands();
        let has_finished = !results.is_empty() || was_final != self.storage.is_final;
        for result in results {
            match result {
                StorageJobResult::Loaded(loaded) => self.finish_load(&checkpoints, loaded),
                StorageJobResult::Reread(loaded) => self.finish_reread(&checkpoints, loaded),
                StorageJobResult::Delta { result, held } => {
                    if let Ok(stamp) = &result {
                        self.storage.note_stored();
                        self.storage.siblings.last_stamp = Some(stamp.clone());
                    }
                    self.finish_save(&checkpoints, SaveKind::Delta, result.err(), held);
                }
                StorageJobResult::Saved { result, kind, held } => {
                    self.finish_save(&checkpoints, kind, result.err(), held)
                }
            }
        }
        has_finished
    }

    pub(crate) fn send_store_commands(&mut self) {
        for (command, slot) in self.storage.client.take_commands() {
            self.begin_operation(PendingOperation::Store(slot), command);
        }
    }

    fn begin_storage_jobs(&mut self, checkpoints: &SharedCheckpoints) {
        if self.storage.announce_at.is_some() {
            // A compaction could delete a delta that is stored after the listing, but not loaded.
            if self.storage.job.is_none() && self.storage.delta_job.is_none() {
                self.storage.compaction.cancel();
                self.storage.job = Some(self.storage.load(Rc::clone(checkpoints)));
            }
            return;
        }
        let uses_journal = self.settings.uses_journal();
        if uses_journal && self.storage.has_changes_due() {
            self.send_write_batch();
            let is_complete = self.storage.is_shared && self.driver.is_complete();
            self.storage
                .begin_delta(Rc::clone(checkpoints), is_complete)
                .into_iter()
                .for_each(|output| self.emit(output, None));
        }
        if self.storage.job.is_none() {
            self.storage.begin_checkpoint(Rc::clone(checkpoints), uses_journal);
        }
        let has_recovered = self.driver.is_linked() && !self.is_blocked && self.driver.is_complete();
        if self.storage.job.is_none() && has_recovered && self.is_serving() && take(&mut self.storage.wants_reread) {
            self.storage.job = Some(self.storage.read_missed(Rc::clone(checkpoints)));
        }
    }

    /// Ends the write batch that is about to be stored, unless the user has asked for long batches.
    ///
    /// A batch that no response waits for is always sent. Running peers do not read the store, and
    /// this instance may be dropped right after the response.
    fn send_write_batch(&mut self) {
        let is_due = self.driver.unanswered() == 0 || self.settings.shared.burst_ms <= SHORT_BURST_MS;
        if is_due && self.settings.is_on_demand() && self.driver.is_awake() {
            self.take(bursts::send());
        }
    }

    fn finish_save(
        &mut self,
        checkpoints: &SharedCheckpoints,
        kind: SaveKind,
        error: Option<String>,
        mut held: Vec<HeldOutput>,
    ) {
        if self.storage.is_shared {
            self.storage.compaction.request_step(checkpoints);
        } else if error.is_none() && self.storage.job.is_none() {
            self.storage.wants_checkpoint |= checkpoints.has_many_writes();
        }
        if kind != SaveKind::Delta && !self.storage.is_shared {
            self.driver.saved(error.is_none(), now());
            self.storage.is_final &= self.storage.wants_checkpoint;
        }
        if kind != SaveKind::Compaction {
            self.storage.is_behind = error.is_some();
            if error.is_some() {
                // Another attempt would double the wait for a store that does not respond.
                held.append(&mut self.storage.held);
            }
        }
        if let Some(reason) = error.as_ref().filter(|_| self.storage.error.is_none()) {
            self.log("error", format!("cannot save the state to {}: {reason}", self.store_name()));
        }
        held.into_iter().for_each(|output| self.emit(output, error.as_deref()));
        self.storage.error = error;
    }

    fn store_name(&self) -> &'static str {
        if self.settings.is_on_demand() { "the key-value store" } else { "data" }
    }

    fn finish_load(&mut self, checkpoints: &SharedCheckpoints, loaded: Result<LoadedValues, String>) {
        let name = self.store_name();
        let describe = |reason| format!("cannot load the state from {name}: {reason}");
        let started = match (self.lifecycle.pending_start.take(), &loaded) {
            (Some(_), Err(reason)) => return self.abandon_start(&describe(reason.clone())),
            (Some(bootstrap_ms), Ok(_)) => {
                self.storage.siblings.is_catching_up = bootstrap_ms > 0 && self.driver.is_linked();
                self.start_replica(bootstrap_ms)
            }
            (None, _) => Ok(()),
        };
        let merged = started.and_then(|()| loaded.and_then(|it| self.merge(checkpoints, it)).map_err(describe));
        if let Err(reason) = merged {
            self.stop(Some(reason));
        } else if self.storage.siblings.is_catching_up {
            self.storage.job = Some(self.storage.reread(Rc::clone(checkpoints)));
        }
    }

    fn finish_reread(&mut self, checkpoints: &SharedCheckpoints, loaded: Result<LoadedValues, String>) {
        let is_catching_up = take(&mut self.storage.siblings.is_catching_up);
        let loaded = match loaded {
            Ok(loaded) => loaded,
            Err(reason) => return self.log("warn", reason),
        };
        let stamps = checkpoints.stamps(&loaded);
        self.merge_reread(checkpoints, loaded);
        if is_catching_up {
            self.note_running_siblings(&stamps);
        }
    }

    /// Joins what other instances have stored, such as writes that they could not publish.
    pub(crate) fn merge_reread(&mut self, checkpoints: &SharedCheckpoints, loaded: LoadedValues) {
        let LoadedValues { parts, deltas, writes, .. } = loaded;
        for (key, chunk) in parts.iter().chain(&deltas) {
            shared_store::note_part(chunk);
            match checkpoint::load(chunk) {
                Ok(effects) => self.take(effects),
                // Every instance logs the rejected chunks when it starts.
                Err(_) => checkpoints.preserve(key),
            }
        }
        self.take(checkpoint::replay(&writes, false));
        if self.driver.is_awake() {
            // The heartbeat has the new state digest, which prompts peers to fetch those writes.
            self.driver.wake(self.driver.awake_until_ms(), now());
        }
    }

    fn merge(&mut self, checkpoints: &SharedCheckpoints, loaded: LoadedValues) -> Result<(), String> {
        let LoadedValues { parts, deltas, writes, broken } = loaded;
        for key in broken {
            self.log("warn", format!("skipped the stored value {key}, which is corrupt"));
        }
        // Instances that run on demand start too often to check the log each time.
        let checks_log = self.settings.shared.log_bytes > 0 && !self.settings.is_on_demand();
        if checks_log && !(parts.is_empty() && deltas.is_empty()) {
            self.driver.doubt_log();
        }
        self.load_chunks(checkpoints, parts)?;
        // A replica that is already running may have unsaved changes, so it saves everything.
        let is_new = self.driver.wakes() == 0;
        checkpoints.note_version(if is_new { checkpoint::save(u64::MAX).version } else { 0 });
        self.load_chunks(checkpoints, deltas)?;
        clock::advance();
        if is_new && self.storage.is_shared {
            // No checkpoint replaces the deltas there, so none needs their changes.
            checkpoints.note_version(checkpoint::save(u64::MAX).version);
        }
        if !writes.is_empty() {
            self.take(checkpoint::replay(&writes, false));
        }
        if is_new && self.settings.uses_journal() {
            journal::reset();
        }
        if access::needs_resealing()? {
            checkpoints.replace_all();
            self.storage.request_checkpoint();
        }
        if self.storage.is_shared {
            self.storage.compaction.note_loaded(checkpoints);
        }
        (self.storage.announce_at, self.storage.is_loaded) = (None, true);
        Ok(())
    }

    fn load_chunks(&mut self, checkpoints: &SharedCheckpoints, chunks: Vec<(String, Vec<u8>)>) -> Result<(), String> {
        for (key, chunk) in chunks {
            match checkpoint::load(&chunk) {
                Ok(effects) => self.take(effects),
                Err(reason) => {
                    // A missing cluster key is fatal, unlike corruption.
                    access::needs_resealing()?;
                    checkpoints.preserve(&key);
                    self.log("warn", format!("skipped part of the stored value {key}: {reason}"));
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
        if self.storage.is_loaded {
            self.storage.held.push(output);
        } else {
            self.emit(output, Some("the replica has stopped or dropped its state"));
        }
    }

    /// Fails the output that can no longer be saved, because the replica has discarded its state.
    pub(crate) fn fail_unstored_outputs(&mut self) {
        (self.storage.is_loaded, self.storage.is_final) = (false, false);
        let saves = take(&mut self.storage.compaction).saves;
        self.storage.held.extend(saves.into_iter().map(HeldOutput::Saved));
        take(&mut self.storage.held).into_iter().for_each(|output| self.emit(output, Some(STATE_DROPPED)));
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
                    self.commands.push(Command::WriteStream((id, event)));
                }
            }
            (HeldOutput::Event(id, _), Some(_)) => self.close_stream(id),
            (HeldOutput::Call(call), None) if self.storage.is_loaded || !self.settings.confirms_stored() => {
                self.begin_call(call);
            }
            // The replica dropped its state during the save, and may reuse the call's id.
            (HeldOutput::Call(_), None) => {}
            (HeldOutput::Call(call), Some(reason)) => {
                self.finish_call(call.id, Outcome::Failed(format!("the state could not be saved: {reason}")));
            }
            (HeldOutput::Step(output), None) => self.commit_compaction_step(output),
            (HeldOutput::Step(_), Some(reason)) => self.fail_compaction(reason),
            (HeldOutput::DriverSave, error) => {
                self.driver.saved(error.is_none(), now());
                self.storage.is_final &= self.storage.held.iter().any(|it| matches!(it, HeldOutput::DriverSave));
            }
            (HeldOutput::Saved(id), None) if self.storage.compaction.is_active() => {
                self.storage.compaction.saves.push(id)
            }
            (HeldOutput::Saved(id), None) => {
                self.respond(id, PlainResponse::json(200, &json!({ "saved": [self.name] })))
            }
            (HeldOutput::Saved(id), Some(reason)) => {
                self.respond(id, HostError::retryable("not_stored", format!("the save failed: {reason}")));
            }
        }
    }
}
