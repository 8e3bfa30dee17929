//! Loads and saves checkpoints, and holds output until the state that it shows is stored.
//! `dayfly_common::storage` defines the layout and its compaction.

use std::mem::take;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use dayfly_common::http::durability;
use dayfly_common::storage::LoadedValues;
use dayfly_driver::Disclosure;
use serde_json::json;

use crate::clock::{now, steady};
use crate::message::PlainResponse;
use crate::replica::{access, checkpoint, journal};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::state::storage::{HeldOutput, SharedCheckpoints, StorageJobResult};
use crate::wit::{Command, Outcome};

const STATE_DROPPED: &str = "the replica dropped its state after a long freeze";

impl HostRuntime {
    /// Starts or continues a load or save. Returns whether one has finished.
    pub(crate) fn advance_storage(&mut self) -> bool {
        let Some(checkpoints) = self.storage.checkpoints.clone() else { return false };
        if self.storage.announce_at.is_some_and(|at| at <= steady()) {
            self.storage.request_load();
            self.take(checkpoint::replay(&[], false));
        }
        if self.storage.job.is_none() {
            self.storage.job = self.storage.next_job(Rc::clone(&checkpoints), self.settings.confirms_stored);
        }
        let Some(job) = &mut self.storage.job else { return false };
        let Poll::Ready(result) = job.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
            if let Some(command) = self.storage.client.take_command() {
                self.begin_operation(PendingOperation::Store, command);
            }
            return false;
        };
        self.storage.job = None;
        match result {
            StorageJobResult::Loaded(loaded) => {
                if let Err(reason) = loaded.and_then(|loaded| self.merge(&checkpoints, loaded)) {
                    self.stop(Some(format!("cannot load the state from data: {reason}")));
                }
            }
            StorageJobResult::Saved { result, is_checkpoint, held } => {
                if is_checkpoint {
                    self.driver.saved(result.is_ok(), now());
                    self.storage.is_final &= self.storage.wants_checkpoint;
                }
                let error = result.err();
                if let Some(reason) = error.as_ref().filter(|_| self.storage.error.is_none()) {
                    self.log("error", format!("cannot save the state to data: {reason}"));
                }
                held.into_iter().for_each(|output| self.emit(output, error.as_deref()));
                self.storage.error = error;
            }
        }
        true
    }

    fn merge(&mut self, checkpoints: &SharedCheckpoints, loaded: LoadedValues) -> Result<(), String> {
        let LoadedValues { parts, deltas, broken, .. } = loaded;
        for key in broken {
            self.log("warn", format!("skipped the stored value {key}, which is corrupt"));
        }
        if self.settings.shared.log_bytes > 0 && !(parts.is_empty() && deltas.is_empty()) {
            self.driver.doubt_log();
        }
        self.load_chunks(checkpoints, parts)?;
        // A replica that is already running may have unsaved changes, so it saves everything.
        let is_new = self.driver.wakes() == 0;
        checkpoints.note_version(if is_new { checkpoint::save(u64::MAX).version } else { 0 });
        self.load_chunks(checkpoints, deltas)?;
        if is_new && self.settings.confirms_stored {
            journal::reset();
        }
        if access::needs_resealing()? {
            checkpoints.replace_all();
            self.storage.request_checkpoint();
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
        if self.settings.confirms_stored { self.emit_after_save(output) } else { self.emit(output, None) }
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
        take(&mut self.storage.held).into_iter().for_each(|output| self.emit(output, Some(STATE_DROPPED)));
        let mut unsaved = Vec::new();
        self.driver.retain_responses(|(id, _)| {
            let needs_save = self.requests.open.get(id).is_some_and(|open| open.confirmation.is_stored);
            unsaved.extend(needs_save.then_some(*id));
            !needs_save
        });
        for id in unsaved {
            self.respond(id, self.unconfirmed(&durability::store_cause(STATE_DROPPED)));
        }
    }

    /// Sends output, or reports the `error` that kept its state from being saved.
    fn emit(&mut self, output: HeldOutput, error: Option<&str>) {
        match (output, error) {
            (HeldOutput::Response(id, _, response), None) => self.respond(id, response),
            (HeldOutput::Response(id, Disclosure::Acknowledgement, _), Some(reason)) => {
                self.respond(id, self.unconfirmed(&durability::store_cause(reason)));
            }
            (HeldOutput::Response(id, Disclosure::Observation, _), Some(reason)) => {
                self.respond(id, PlainResponse::retryable("no_replica", &durability::unstored_read(reason)));
            }
            (HeldOutput::Event(id, event), None) => {
                if self.requests.open.contains_key(&id) {
                    self.commands.push(Command::WriteStream((id, event)));
                }
            }
            (HeldOutput::Event(id, _), Some(_)) => self.close_stream(id),
            (HeldOutput::Call(call), None) if self.storage.is_loaded || !self.settings.confirms_stored => {
                self.begin_call(call);
            }
            // The replica dropped its state during the save, and may reuse the call's id.
            (HeldOutput::Call(_), None) => {}
            (HeldOutput::Call(call), Some(reason)) => {
                self.finish_call(call.id, Outcome::Failed(durability::store_cause(reason)));
            }
            (HeldOutput::Saved(id), None) => {
                self.respond(id, PlainResponse::json(200, &json!({ "saved": [self.name] })))
            }
            (HeldOutput::Saved(id), Some(reason)) => {
                self.respond(id, PlainResponse::retryable("not_stored", &format!("the save failed: {reason}")));
            }
        }
    }
}
