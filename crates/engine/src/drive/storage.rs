//! Loads and saves a replica's checkpoints. The state is loaded before the first wake, and saved
//! periodically and before the replica freezes or leaves. Saves run in the background.

mod background;
mod directory;
mod loading;
mod objects;

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_driver::Disclosure;
use futures_util::future::OptionFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use self::background::{CleanupEvent, CleanupResult, CleanupTask};
use self::directory::DirectorySession;
use self::loading::ReadCheckpoint;
use self::objects::ObjectStoreSession;
use super::LoopExit;
use super::component::{DrivenInstance, PerEpoch};
use super::native::SaveOutcome;
use super::responses::error_response;
use crate::broker::BoxFuture;
use crate::checkpoint::CheckpointError;
use crate::contract::{Request, Response};
use crate::options::{LEAVE_TIMEOUT, Lease};
use crate::report::Report;

type SaveFuture = BoxFuture<'static, Result<(), CheckpointError>>;
type SaveWaiter = oneshot::Sender<Result<(), CheckpointError>>;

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
    saving: Option<SaveFuture>,
    /// The result of the last save, or `None` before the first.
    outcome: Option<Result<(), CheckpointError>>,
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
    /// `None` until the checkpoint has been loaded. Nothing is saved before that.
    store: Option<Store>,
    cleanup: Option<CleanupTask>,
    /// Channels of the responses that are waiting for the next save.
    waiting: Vec<SaveWaiter>,
    /// The forced saves of a directory that have not begun.
    forced_next: Vec<SaveWaiter>,
    /// Those that have. They also wait for the compaction, so that a key rotation has a known end.
    forced: Vec<SaveWaiter>,
}

enum Store {
    Objects(ObjectStoreSession),
    Directory(DirectorySession),
}

impl StorageSession {
    fn directory(&mut self) -> Option<&mut DirectorySession> {
        if let Some(Store::Directory(directory)) = &mut self.store { Some(directory) } else { None }
    }

    /// Returns the responses that wait for the save that is beginning.
    fn take_waiting(&mut self) -> Vec<SaveWaiter> {
        if !self.forced_next.is_empty() {
            self.forced.append(&mut self.forced_next);
            self.schedule_cleanup(true);
        }
        std::mem::take(&mut self.waiting)
    }

    /// Schedules a cleanup after the next successful save.
    fn schedule_cleanup(&mut self, is_thorough: bool) {
        match &mut self.store {
            Some(Store::Objects(objects)) => objects.archive.request_cleanup(is_thorough),
            Some(Store::Directory(directory)) => directory.schedule_cleanup(is_thorough),
            None => {}
        }
    }
}

pub(super) enum StorageEvent {
    Saved(Result<(), CheckpointError>),
    Cleanup(CleanupEvent),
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
    pub(super) fn note_new_instance(&mut self, epoch: u64) {
        match &mut self.session.get(epoch).store {
            Some(Store::Objects(objects)) => objects.archive.note_new_instance(),
            Some(Store::Directory(directory)) => directory.note_new_instance(),
            None => {}
        }
    }

    /// Records that a freeze or shutdown has begun and its final save is still pending.
    pub(super) fn begin_draining(&mut self) {
        self.stored_whole = false;
    }

    /// Waits for a save to finish or, if `may_clean_up`, for the cleanup task. This method is
    /// cancel safe.
    pub(super) async fn next(&mut self, epoch: u64, may_clean_up: bool) -> StorageEvent {
        let step = self.session.get(epoch).cleanup.as_mut().filter(|_| may_clean_up).map(CleanupTask::next);
        tokio::select! {
            Some(saved) = OptionFuture::from(self.saving.as_mut()) => StorageEvent::Saved(saved),
            Some(step) = OptionFuture::from(step) => StorageEvent::Cleanup(step),
            else => std::future::pending().await,
        }
    }

    pub(super) fn handle(&mut self, component: &mut DrivenInstance, event: StorageEvent) -> Result<(), LoopExit> {
        match event {
            StorageEvent::Saved(saved) => self.note_saved(component, saved),
            StorageEvent::Cleanup(CleanupEvent::Call(call)) => call(component, self)?,
            StorageEvent::Cleanup(CleanupEvent::Done(outcome)) => self.finish_cleanup(component, outcome),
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
        let session = self.session.get(component.epoch);
        session.directory().map_or(Ok(()), |directory| directory.note_other_deltas(&mut component.instance))?;
        if session.waiting.is_empty() { Ok(()) } else { self.save_ahead(component) }
    }

    /// Requests a save of the current state. This costs no I/O if that state is already stored.
    pub(super) fn request_save(&mut self, component: &DrivenInstance) -> SaveOutcome {
        let (waiting, outcome) = oneshot::channel();
        self.session.get(component.epoch).waiting.push(waiting);
        outcome
    }

    /// Like [`Self::request_save`], but also waits for a compaction of the directory.
    pub(super) fn force_save(&mut self, component: &DrivenInstance) -> SaveOutcome {
        let (saved, session) = (self.request_save(component), self.session.get(component.epoch));
        if session.directory().is_none() || !component.driver.is_complete() {
            return saved;
        }
        let (forced, outcome) = oneshot::channel();
        session.forced_next.push(forced);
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
        let work = match &mut self.session.get(component.epoch).store {
            None => {
                component.driver.saved(true, component.clock.now());
                return Ok(());
            }
            Some(Store::Objects(objects)) => objects.save(&mut component.instance)?,
            Some(Store::Directory(directory)) => directory.save(&mut component.instance)?,
        };
        let waiting = self.session.get(component.epoch).take_waiting();
        let notify_waiters = |outcome: Result<(), CheckpointError>| {
            waiting.into_iter().for_each(|waiting| drop(waiting.send(outcome.clone())));
            outcome
        };
        let Some(work) = work else {
            component.driver.saved(true, component.clock.now());
            drop(notify_waiters(Ok(())));
            return Ok(());
        };
        // Spawn the save, so that it makes progress even while the event loop is not polling it.
        let storing = tokio::spawn(async move { notify_waiters(work.await) });
        self.saving = Some(Box::pin(async move { storing.await.unwrap_or_else(|error| Err(error.into())) }));
        Ok(())
    }

    /// Records the result of a save. After a failure, the next save includes the same changes
    /// again.
    fn note_saved(&mut self, component: &mut DrivenInstance, outcome: Result<(), CheckpointError>) {
        self.saving = None;
        if let Err(error) = &outcome {
            self.note_error(error);
            let session = self.session.get(component.epoch);
            session.directory().into_iter().for_each(DirectorySession::note_failed_save);
            session.forced.drain(..).for_each(|forced| drop(forced.send(outcome.clone())));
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

    /// Saves all changes and cleans up before a freeze or shutdown, with a timeout. After a freeze,
    /// unfinished work continues when the replica wakes.
    pub(super) async fn save(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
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
        let Some(objects) = component.options.objects.clone() else {
            self.save_and_wait(component).await?;
            // A replica with a directory is not frozen by a platform, and others can compact.
            let waits = is_shutdown || !self.session.get(component.epoch).forced.is_empty();
            return if waits { self.clean_up_until(component, true, until).await } else { Ok(()) };
        };
        let Ok(saved) = timeout_at(until, self.save_and_wait(component)).await else {
            let timed_out = || CheckpointError(format!("{objects} cannot be written: the request timed out"));
            let error = objects.outage().unwrap_or_else(timed_out);
            self.note_error(&error);
            self.outcome = Some(Err(error));
            return Ok(());
        };
        saved?;
        // While the object store is down, waiting for a cleanup would only delay the freeze.
        let until = if !is_shutdown && objects.outage().is_some() { Instant::now() } else { until };
        self.clean_up_until(component, is_shutdown, until).await
    }

    async fn clean_up_until(
        &mut self,
        component: &mut DrivenInstance,
        is_thorough: bool,
        until: Instant,
    ) -> Result<(), LoopExit> {
        self.session.get(component.epoch).schedule_cleanup(is_thorough);
        while Instant::now() < until {
            self.clean_up_if_due(component)?;
            self.save_if_awaited(component)?;
            if self.session.get(component.epoch).cleanup.is_none() {
                break;
            }
            let Ok(event) = timeout_at(until, self.next(component.epoch, true)).await else { break };
            self.handle(component, event)?;
        }
        self.session.get(component.epoch).forced.clear();
        Ok(())
    }

    /// Starts a periodic save and schedules a cleanup after it.
    pub(super) fn save_periodically(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        self.session.get(component.epoch).schedule_cleanup(false);
        self.save_ahead(component)
    }

    /// Starts a cleanup if one is due and the last save succeeded. The replica must have finished
    /// bootstrapping, because a cleanup may join stored parts into its state.
    pub(super) fn clean_up_if_due(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        let is_saved = self.saving.is_none() && !matches!(self.outcome, Some(Err(_)));
        let session = self.session.get(component.epoch);
        if !is_saved || session.cleanup.is_some() || !component.driver.is_complete() {
            return Ok(());
        }
        session.cleanup = match &mut session.store {
            Some(Store::Objects(objects)) => objects.clean_up_if_due(&mut component.instance)?,
            Some(Store::Directory(directory)) => directory.clean_up_if_due(component)?,
            None => None,
        };
        if session.cleanup.is_none() {
            session.forced.drain(..).for_each(|forced| drop(forced.send(Ok(()))));
        }
        Ok(())
    }

    fn finish_cleanup(&mut self, component: &DrivenInstance, outcome: CleanupResult) {
        let session = self.session.get(component.epoch);
        session.cleanup = None;
        if let Err(error) = &outcome {
            session.forced.drain(..).for_each(|forced| drop(forced.send(Err(error.clone()))));
        }
        let problems = match &mut session.store {
            Some(Store::Objects(objects)) => objects.problems_after(outcome),
            _ => Vec::from_iter(outcome.err().map(|error| CheckpointError(format!("cannot compact: {}", error.0)))),
        };
        if *self.unread != *problems {
            self.note_unread(problems);
        }
    }

    /// Saves all changes and waits without a timeout. This method is cancel safe.
    async fn save_and_wait(&mut self, component: &mut DrivenInstance) -> Result<(), LoopExit> {
        self.stored_whole = false;
        self.finish_saving(component).await;
        self.begin_saving(component)?;
        self.finish_saving(component).await;
        self.stored_whole = self.session.get(component.epoch).store.is_some() && !matches!(self.outcome, Some(Err(_)));
        Ok(())
    }

    async fn finish_saving(&mut self, component: &mut DrivenInstance) {
        if let Some(saving) = &mut self.saving {
            let outcome = saving.await;
            self.note_saved(component, outcome);
        }
    }
}
