//! Connects the event loop to checkpoints in an object store. Loading and cleanup run as background
//! tasks, which send their component calls to the event loop.

use std::sync::Arc;

use dayfly_host::storage::Part;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::End;
use super::component::Component;
use crate::archive::{Archive, Holder, Objects};
use crate::broker::BoxFuture;
use crate::checkpoint::VaultError;
use crate::contract::{self, Saved};
use crate::instance::unfit;
use crate::lost::CallError;

/// Listings are billed like uploads, so cleanup lists the store only after this many bytes of
/// changes or this many rounds. Otherwise it just deletes the replica's own superseded objects.
const UNLISTED_BYTES_MAX: usize = 64 << 10;
const UNLISTED_ROUNDS_MAX: u32 = 60;
/// Number of saves after which cleanup runs even if no periodic save is due.
const UNTIDY_SAVES_MAX: u32 = 32;
/// Maximum bytes of parts joined per event loop call during the initial load.
const JOINED_BYTES: usize = 1 << 20;

/// The object store state of one replica incarnation. Dropping it aborts its background task.
pub(super) struct Archived {
    archive: Arc<Archive>,
    /// The version of the state from which the component's next delta starts.
    journal_version: Option<u64>,
    errand: Option<Errand>,
    /// Whether there may be objects to delete or compact.
    is_untidy: bool,
    /// Whether cleanup should run after the current save.
    is_tidying_due: bool,
    /// Number of saves since the last cleanup began.
    saves: u32,
    /// Number of cleanup rounds since the first save that followed the last listing.
    unlisted_rounds: u32,
    /// The value of `folding.generation` at the last listing.
    generation: u64,
}

/// A background task that loads or cleans up the store. It returns `true` if no cleanup remains.
struct Errand {
    task: JoinHandle<Result<bool, VaultError>>,
    calls: mpsc::Receiver<Call>,
}

impl Drop for Errand {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A future that performs a save once it is polled.
pub(super) type Work = BoxFuture<'static, Result<(), VaultError>>;

/// A closure that the event loop runs with the component and the last saved version of its state.
type Call = Box<dyn FnOnce(&mut Component, u64) -> Result<(), End> + Send>;

/// A message from the background task: a component call to run, or the task's result.
pub(super) enum Step {
    Call(Call),
    Done(Result<bool, VaultError>),
}

impl Archived {
    /// Starts loading the checkpoints in the background.
    pub(super) fn load(objects: Arc<dyn Objects>) -> Self {
        let archive = Arc::new(Archive::new(objects));
        let (loading, (sender, calls)) = (Arc::clone(&archive), mpsc::channel(1));
        let caller = Caller { calls: sender, is_loading: true };
        let task = tokio::spawn(async move { loading.load(&caller).await.map(|()| false) });
        let errand = Some(Errand { task, calls });
        Self {
            archive,
            journal_version: None,
            errand,
            is_untidy: true,
            is_tidying_due: false,
            saves: 0,
            unlisted_rounds: 0,
            generation: 0,
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.errand.is_some()
    }

    /// Waits for the next message from the background task. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Step {
        let Some(errand) = &mut self.errand else { return std::future::pending().await };
        match errand.calls.recv().await {
            Some(call) => Step::Call(call),
            None => Step::Done((&mut errand.task).await.unwrap_or_else(|error| Err(VaultError(error.to_string())))),
        }
    }

    /// Completes the initial load. Returns the errors for individual objects that could not be
    /// loaded.
    pub(super) fn finish_load(
        &mut self,
        component: &mut Component,
        outcome: Result<bool, VaultError>,
        saved_version: &mut u64,
    ) -> Result<Vec<VaultError>, End> {
        self.errand = None;
        // Check the keys first, since a missing cluster key is a clearer error than the load
        // failure that it causes.
        if component.instance.check_cluster_keys()? {
            self.archive.replace_all();
        }
        outcome.map_err(|error| unfit(error.0))?;
        // Treat the loaded state as saved only if the replica has never been awake. Otherwise it
        // may hold data that the store lacks.
        if component.driver.wakes() == 0 {
            *saved_version = component.instance.save(u64::MAX)?.version;
            component.instance.reset_journal()?;
            self.journal_version = Some(*saved_version);
        }
        Ok(self.archive.unread())
    }

    /// Completes a round of cleanup and returns the remaining errors.
    pub(super) fn finish_tidying(&mut self, outcome: Result<bool, VaultError>) -> Vec<VaultError> {
        self.errand = None;
        self.is_untidy |= outcome != Ok(true);
        let mut problems = self.archive.unread();
        problems.extend(
            outcome.err().map(|error| VaultError(format!("obsolete objects could not be cleaned up yet: {}", error.0))),
        );
        problems
    }

    /// Schedules a cleanup after the next successful save.
    pub(super) fn want_tidying(&mut self, is_shutdown: bool) {
        self.is_tidying_due = true;
        self.is_untidy |= is_shutdown && self.archive.added_bytes() > 0;
    }

    /// Returns a future that uploads the changed parts, or `None` if nothing changed.
    pub(super) fn append(
        &mut self,
        component: &mut Component,
        Saved { version, parts }: Saved,
        saved_version: u64,
    ) -> Result<Option<Work>, End> {
        if parts.is_empty() {
            return Ok(None);
        }
        // After a failed save or instance recycling, the delta would miss unsaved changes, so it is
        // not used.
        let is_contiguous = self.journal_version.replace(version) == Some(saved_version);
        let delta = component.instance.take_journal()?.filter(|_| is_contiguous).map(shelved);
        self.saves += 1;
        let archive = Arc::clone(&self.archive);
        Ok(Some(Box::pin(async move { archive.append(shelved(parts), delta).await })))
    }

    /// Starts a cleanup if one is due. The replica must have finished bootstrapping, because
    /// cleanup may join stored parts into its state.
    pub(super) fn tidy_if_due(&mut self, component: &mut Component) -> Result<(), End> {
        let is_due = self.is_tidying_due || self.saves >= UNTIDY_SAVES_MAX;
        if !is_due || self.errand.is_some() || !component.driver.is_complete() {
            return Ok(());
        }
        self.is_tidying_due = false;
        let generation = component.instance.folding_generation()?;
        let has_saved = std::mem::take(&mut self.saves) > 0;
        self.unlisted_rounds += u32::from(has_saved || self.unlisted_rounds > 0);
        let should_list = self.is_untidy
            || self.generation != generation
            || self.unlisted_rounds >= UNLISTED_ROUNDS_MAX
            || self.archive.added_bytes() >= UNLISTED_BYTES_MAX;
        let (archive, (sender, calls)) = (Arc::clone(&self.archive), mpsc::channel(1));
        let task = if should_list {
            (self.is_untidy, self.unlisted_rounds, self.generation) = (false, 0, generation);
            tokio::spawn(async move { archive.tidy(&Caller { calls: sender, is_loading: false }).await })
        } else if has_saved {
            tokio::spawn(async move {
                // Keep the sender alive, because the event loop treats a closed channel as the end
                // of the task.
                let _sender = sender;
                archive.prune().await.map(|()| true)
            })
        } else {
            return Ok(());
        };
        self.errand = Some(Errand { task, calls });
        Ok(())
    }
}

/// Lets a background task call the component through the event loop.
struct Caller {
    calls: mpsc::Sender<Call>,
    is_loading: bool,
}

impl Caller {
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Component, u64) -> Result<T, End> + Send + 'static,
    ) -> Result<T, VaultError> {
        let ((answer, answered), is_loading) = (oneshot::channel(), self.is_loading);
        let call = move |component: &mut Component, saved_version| {
            if is_loading || component.driver.is_complete() {
                drop(answer.send(call(component, saved_version)?));
            }
            Ok(())
        };
        // If the call is not executed, its response sender is dropped and the `await` below fails.
        let _ = self.calls.send(Box::new(call)).await;
        answered.await.map_err(|_| VaultError("the replica does not have the complete state".to_owned()))
    }
}

impl Holder for Caller {
    async fn join(&self, parts: Vec<Part>) -> Result<Option<String>, VaultError> {
        // Join an object in one call, so that clients never see half of a save. The initial load
        // has no clients, so it uses smaller steps that let frames be published in between.
        let bytes_max = if self.is_loading { JOINED_BYTES } else { usize::MAX };
        let (mut parts, mut refusal) = (parts.into_iter().peekable(), None);
        while parts.peek().is_some() {
            let (mut some, mut bytes) = (Vec::new(), 0);
            while let Some(part) = parts.next_if(|_| bytes < bytes_max) {
                bytes += part.stored_bytes();
                some.push(part);
            }
            refusal = refusal.or(self.call(move |component, _| join(component, some)).await?);
        }
        Ok(refusal)
    }

    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, VaultError> {
        self.call(move |component, _| Ok(component.instance.retired(&writers)?)).await
    }

    async fn snapshot(&self) -> Result<(Vec<Part>, Vec<String>), VaultError> {
        let snapshot = |component: &mut Component, saved_version| {
            let unsaved = component.instance.save(saved_version)?.parts.into_iter().map(|part| part.key).collect();
            Ok((shelved(component.instance.save(0)?.parts), unsaved))
        };
        self.call(snapshot).await
    }
}

fn shelved(parts: Vec<contract::Part>) -> Vec<Part> {
    parts.into_iter().map(|part| Part { key: part.key, chunk: part.chunk }).collect()
}

/// Joins parts into the component's state. Returns the reason if it rejected one.
fn join(component: &mut Component, parts: Vec<Part>) -> Result<Option<String>, End> {
    let mut refusal = None;
    for Part { key, chunk } in parts {
        match component.instance.load(&contract::Part { key, chunk }) {
            Ok(effects) => component.take(effects),
            Err(CallError::Refused(reason)) => refusal = Some(reason),
            Err(CallError::Lost(lost)) => return Err(lost.into()),
        }
    }
    Ok(refusal)
}
