//! Loads and saves a replica's checkpoints. The state is loaded before the first wake, and saved
//! periodically and before the replica freezes or leaves. Saves run in the background.

mod loading;

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_driver::Disclosure;
use futures_util::future::OptionFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::loading::ReadCheckpoint;
use super::LoopExit;
use super::component::{DrivenInstance, PerEpoch};
use super::native::SaveOutcome;
use super::object_storage::{ObjectStoreSession, SaveFuture, StorageTaskEvent};
use super::responses::error_response;
use crate::archive::Objects;
use crate::broker::BoxFuture;
use crate::checkpoint::CheckpointError;
use crate::contract::{Part, Request, Response};
use crate::options::{LEAVE_TIMEOUT, Lease};
use crate::report::Report;

/// A save in progress. It resolves to the state version being saved and the result.
type Saving = BoxFuture<'static, (u64, Result<(), CheckpointError>)>;

/// How long a freezing replica waits for its checkpoint to be saved. `FAILING_TIMEOUT` applies
/// instead if the last save failed. Both are short, because a new request is not served until the
/// replica has frozen and woken again.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(5);
const FAILING_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Checkpointer {
    session: PerEpoch<StorageSession>,
    /// A damaged checkpoint, which is joined only once the bootstrap has made up for the damage.
    recovering: Option<ReadCheckpoint>,
    saving: Option<Saving>,
    /// The version of the state that was last saved successfully.
    saved_version: u64,
    /// The result of the last save, or `None` before the first.
    outcome: Option<Result<(), CheckpointError>>,
    /// The component's folding counter (`folding.generation`) when obsolete parts were last removed
    /// from the store. The counter changes whenever dead writers are collected.
    generation: Option<u64>,
    /// The stored parts that could not be loaded.
    unread: Arc<[CheckpointError]>,
    /// Number of store failures and corrupt parts so far, and the most recent such error.
    error_count: u64,
    last_error: Option<String>,
    /// Whether the store had the whole state at the last freeze or shutdown.
    stored_whole: bool,
}

/// Checkpoint bookkeeping that is reset whenever the replica discards its data and restarts empty.
#[derive(Default)]
struct StorageSession {
    /// Whether the checkpoint has been loaded. Nothing is saved before that.
    is_loaded: bool,
    /// Channels of the responses that are waiting for the next save.
    waiting: Vec<oneshot::Sender<Result<(), CheckpointError>>>,
    /// The object store state, or `None` if no object store is configured.
    archived: Option<ObjectStoreSession>,
}

pub(super) enum StorageEvent {
    Saved((u64, Result<(), CheckpointError>)),
    Archive(StorageTaskEvent),
}

impl Checkpointer {
    pub(super) fn describe(&self, report: &mut Report) {
        report.vault_errors = self.error_count;
        report.vault_error.clone_from(&self.last_error);
        report.stored_whole = self.stored_whole;
        report.unread = Arc::clone(&self.unread);
        report.recovering = self.recovering.is_some();
        report.complete &= !report.recovering;
        report.stored.clone_from(&self.outcome);
    }

    pub(super) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Makes the next save store everything, since a new instance uses different version numbers.
    pub(super) fn reset_version(&mut self) {
        self.saved_version = 0;
    }

    /// Records that a freeze or shutdown has begun and its final save is still pending.
    pub(super) fn begin_draining(&mut self) {
        self.stored_whole = false;
    }

    /// Waits for a save to finish or, if `may_clean_up`, for the cleanup task. This method is
    /// cancel safe.
    pub(super) async fn next(&mut self, epoch: u64, may_clean_up: bool) -> StorageEvent {
        let step = self.session.get(epoch).archived.as_mut().filter(|_| may_clean_up).map(ObjectStoreSession::next);
        tokio::select! {
            Some(saved) = OptionFuture::from(self.saving.as_mut()) => StorageEvent::Saved(saved),
            Some(step) = OptionFuture::from(step) => StorageEvent::Archive(step),
            else => std::future::pending().await,
        }
    }

    pub(super) fn handle(&mut self, component: &mut DrivenInstance, event: StorageEvent) -> Result<(), LoopExit> {
        match event {
            StorageEvent::Saved(saved) => self.note_saved(component, saved),
            StorageEvent::Archive(step) => self.step(component, step)?,
        }
        Ok(())
    }

    fn note_unread(&mut self, unread: Vec<CheckpointError>) {
        unread.iter().for_each(|error| self.note_error(error));
        self.unread = unread.into();
    }

    /// Starts a save in the background, unless one is already in progress.
    pub(super) fn save_ahead(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        if self.saving.is_none() { self.begin_saving(component) } else { Ok(()) }
    }

    /// Starts a save if responses are waiting for one. Writes that arrive during a save share the
    /// next one.
    pub(super) fn save_if_awaited(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        if self.session.get(component.epoch).waiting.is_empty() { Ok(()) } else { self.save_ahead(component) }
    }

    /// Requests a save of the current state. This costs no I/O if that state is already stored.
    pub(super) fn request_save(&mut self, component: &DrivenInstance) -> SaveOutcome {
        let (waiting, outcome) = oneshot::channel();
        self.session.get(component.epoch).waiting.push(waiting);
        outcome
    }

    /// Returns a channel that forwards a response to `client` once the current state is stored.
    pub(super) fn once_stored(
        &mut self,
        component: &DrivenInstance,
        client: oneshot::Sender<Response>,
        disclosure: Disclosure,
    ) -> oneshot::Sender<Response> {
        let ((sender, receiver), stored) = (oneshot::channel::<Response>(), self.request_save(component));
        let until = Instant::now() + Duration::from_millis(component.options.confirm_ms);
        let (name, objects) = (component.connection.name().to_owned(), component.options.objects.clone());
        tokio::spawn(async move {
            let Ok(response) = receiver.await else { return };
            let error = |reason: &str| error_response(&name, &HostError::not_stored(disclosure, reason));
            let response = match (timeout_at(until, stored).await, disclosure) {
                (Ok(Ok(Ok(()))), _) => response,
                (Ok(Ok(Err(CheckpointError(reason)))), _) => error(&reason),
                // The replica stopped or restarted before the save finished. Dropping `client`
                // signals that the write's outcome is unknown.
                (Ok(Err(_)), Disclosure::Acknowledgement) => return,
                (Ok(Err(_)), Disclosure::Observation) => error("the replica has stopped"),
                (Err(_), _) => match objects.and_then(|objects| objects.outage()) {
                    Some(CheckpointError(reason)) => error(&reason),
                    None => error("the checkpoint store did not respond in time"),
                },
            };
            drop(client.send(response));
        });
        sender
    }

    /// Starts saving the changes since the last successful save.
    fn begin_saving(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        if !self.session.get(component.epoch).is_loaded {
            component.driver.saved(true, component.clock.now());
            return Ok(());
        }
        let saved = component.instance.save(self.saved_version)?;
        let version = saved.version;
        let work = match &mut self.session.get(component.epoch).archived {
            Some(archived) => archived.append(component, saved, self.saved_version)?,
            None => self.store_parts(component, saved.parts)?,
        };
        let waiting = std::mem::take(&mut self.session.get(component.epoch).waiting);
        let notify_waiters = |outcome: Result<(), CheckpointError>| {
            waiting.into_iter().for_each(|waiting| drop(waiting.send(outcome.clone())));
            outcome
        };
        let Some(work) = work else {
            self.saved_version = version;
            component.driver.saved(true, component.clock.now());
            drop(notify_waiters(Ok(())));
            return Ok(());
        };
        // Spawn the save, so that it makes progress even while the event loop is not polling it.
        let storing = tokio::spawn(async move { notify_waiters(work.await) });
        self.saving = Some(Box::pin(async move {
            let ending = |_| Err(CheckpointError("the process is shutting down".to_owned()));
            (version, storing.await.unwrap_or_else(ending))
        }));
        Ok(())
    }

    /// Returns a future that stores the changed parts and then removes those of folded writers, or
    /// `None` if there is nothing to do.
    fn store_parts(
        &mut self,
        component: &mut DrivenInstance,
        parts: Vec<Part>,
    ) -> Result<Option<SaveFuture>, LoopExit> {
        let Some(store) = component.options.vault.clone() else { return Ok(None) };
        let generation = component.instance.folding_generation()?;
        let is_known = self.generation.replace(generation) == Some(generation) && self.saved_version != 0;
        let retired = if is_known { Vec::new() } else { component.instance.retired(&store.keys())? };
        if parts.is_empty() && retired.is_empty() {
            return Ok(None);
        }
        Ok(Some(Box::pin(async move {
            store.store(parts).await?;
            if retired.is_empty() { Ok(()) } else { store.remove(retired).await }
        })))
    }

    /// Records the result of a save. After a failure, the next save includes the same changes
    /// again.
    fn note_saved(&mut self, component: &mut DrivenInstance, (version, outcome): (u64, Result<(), CheckpointError>)) {
        self.saving = None;
        match &outcome {
            Ok(()) => {
                // If the previous save failed, the fix for that failure may have emptied the store.
                // In that case, reset the saved version so that the next save writes the whole
                // state.
                let recovered = component.options.vault.is_some() && matches!(self.outcome, Some(Err(_)));
                self.saved_version = if recovered { 0 } else { version };
            }
            Err(error) => {
                self.generation = None;
                self.note_error(error);
            }
        }
        component.driver.saved(outcome.is_ok(), component.clock.now());
        self.outcome = Some(outcome);
    }

    /// Adds the last checkpoint save error to a `/v1/status` response, as the field `unstored`. The
    /// component cannot report this error, since the host performs the saves.
    pub(super) fn complete_status(&self, request: &Request, response: &mut Response) {
        let Some(Err(reason)) = &self.outcome else { return };
        if request.path == "/v1/status"
            && response.status == 200
            && response.body.pop_if(|last| *last == b'}').is_some()
        {
            let reason = serde_json::Value::from(reason.0.as_str());
            response.body.extend_from_slice(format!(",\"unstored\":{reason}}}").as_bytes());
        }
    }

    fn note_error(&mut self, error: &CheckpointError) {
        self.error_count += 1;
        self.last_error = Some(error.0.clone());
    }

    /// Saves all changes, waits for the result, and records whether the store has the whole state.
    pub(super) async fn save(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        match component.options.objects.clone() {
            Some(objects) => self.save_archive(component, &objects).await,
            None => self.save_and_wait(component).await,
        }
    }

    /// Saves to the object store and deletes obsolete objects before a freeze or shutdown, with a
    /// timeout. After a freeze, unfinished work continues when the replica wakes.
    async fn save_archive(
        &mut self,
        component: &mut DrivenInstance,
        objects: &Arc<dyn Objects>,
    ) -> Result<(), LoopExit> {
        // An always-awake replica (`Lease::Standing`) is only ever suspended in order to stop it
        // without deleting its inbox. Treat that as a shutdown, which has a longer timeout.
        let is_shutdown = component.driver.is_leaving() || matches!(component.options.lease, Lease::Standing { .. });
        let time_limit = match &self.outcome {
            _ if is_shutdown => LEAVE_TIMEOUT,
            // Clients are waiting for this save, which cannot finish once the replica is frozen.
            // Delay the freeze for up to the clients' own timeout.
            _ if self.session.get(component.epoch).waiting.iter().any(|waiting| !waiting.is_closed()) => {
                Duration::from_millis(component.options.confirm_ms)
            }
            Some(Err(_)) => FAILING_TIMEOUT,
            Some(Ok(())) | None => FREEZE_TIMEOUT,
        };
        let until = Instant::now() + time_limit;
        let Ok(saved) = timeout_at(until, self.save_and_wait(component)).await else {
            let timed_out = || CheckpointError(format!("{objects} cannot be written: the request timed out"));
            let error = objects.outage().unwrap_or_else(timed_out);
            self.note_error(&error);
            self.outcome = Some(Err(error));
            return Ok(());
        };
        saved?;
        self.session
            .get(component.epoch)
            .archived
            .iter_mut()
            .for_each(|archived| archived.schedule_cleanup(is_shutdown));
        if !is_shutdown && objects.outage().is_some() {
            // Skip cleanup while the object store is down. Cleanup can run later. Waiting for it
            // now would delay the freeze, and new requests are not served until the replica has
            // frozen and woken again.
            return Ok(());
        }
        loop {
            self.clean_up_if_due(component)?;
            let Some(archived) = self.session.get(component.epoch).archived.as_mut().filter(|it| it.is_busy()) else {
                return Ok(());
            };
            let Ok(step) = timeout_at(until, archived.next()).await else { return Ok(()) };
            self.step(component, step)?;
        }
    }

    /// Starts a periodic save and schedules a cleanup after it.
    pub(super) fn save_periodically(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        self.session.get(component.epoch).archived.iter_mut().for_each(|archived| archived.schedule_cleanup(false));
        self.save_ahead(component)
    }

    /// Starts cleaning up the object store if that is due and the last save succeeded.
    pub(super) fn clean_up_if_due(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        let is_saved = self.saving.is_none() && !matches!(self.outcome, Some(Err(_)));
        self.session
            .get(component.epoch)
            .archived
            .as_mut()
            .filter(|_| is_saved)
            .map_or(Ok(()), |archived| archived.clean_up_if_due(component))
    }

    fn step(&mut self, component: &mut DrivenInstance, step: StorageTaskEvent) -> Result<(), LoopExit> {
        let Some(archived) = &mut self.session.get(component.epoch).archived else { return Ok(()) };
        let problems = match step {
            StorageTaskEvent::Call(call) => return call(component, self.saved_version),
            StorageTaskEvent::Done(outcome) => archived.finish_cleanup(outcome),
        };
        if *self.unread != *problems {
            self.note_unread(problems);
        }
        Ok(())
    }

    /// Saves all changes and waits without a timeout. This method is cancel safe.
    async fn save_and_wait(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        self.stored_whole = false;
        self.finish_saving(component).await;
        self.begin_saving(component)?;
        self.finish_saving(component).await;
        self.stored_whole = self.session.get(component.epoch).is_loaded && self.outcome == Some(Ok(()));
        Ok(())
    }

    async fn finish_saving(&mut self, component: &mut DrivenInstance) {
        if let Some(saving) = &mut self.saving {
            let outcome = saving.await;
            self.note_saved(component, outcome);
        }
    }
}
