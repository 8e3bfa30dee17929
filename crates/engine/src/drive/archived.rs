//! Stored state in an object store. Loading and tidying are tasks beside the loop, and have the loop call the component for them.

use std::sync::Arc;
use std::time::Duration;

use dayfly_host::storage::Part;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::stored::{LOADING_CALLS, Work};
use super::{Drive, End};
use crate::archive::{Archive, Holder, Objects};
use crate::checkpoint::VaultError;
use crate::contract::{self, Saved};
use crate::instance::unfit;
use crate::lost::CallError;
use crate::options::LEAVE_PATIENCE;
use crate::options::Lease;

/// Listings are billed like uploads. So tidying lists the store only after this many bytes of
/// changes or this many rounds, and otherwise just deletes the replica's own superseded objects.
const UNLISTED_BYTES_MAX: usize = 64 << 10;
const UNLISTED_ROUNDS_MAX: u32 = 60;
/// After so many saves the store is tidied, although no periodic save is due.
const UNTIDY_SAVES_MAX: u32 = 32;
/// How many bytes of parts are joined in one go during the load.
const JOINED_BYTES: usize = 1 << 20;
/// How long a freeze waits for the store, and how long if that failed the last time. The next request waits for the freeze.
const FREEZE_PATIENCE: Duration = Duration::from_secs(5);
const FAILING_PATIENCE: Duration = Duration::from_secs(1);

/// The store of one incarnation. Dropping it ends its task.
pub(super) struct Archived {
    archive: Arc<Archive>,
    /// The version of the state from which the component's next delta starts.
    journal_version: Option<u64>,
    errand: Option<Errand>,
    /// There may be something to delete or to merge.
    is_untidy: bool,
    /// Tidying is to follow the present save.
    is_tidying_due: bool,
    /// How many saves there were since tidying last began.
    saves: u32,
    /// How many rounds of tidying were due since the first save after the last listing.
    unlisted_rounds: u32,
    /// `folding.generation` at the last listing.
    generation: u64,
}

/// A task that loads or tidies. It gives whether the store is tidy.
struct Errand {
    task: JoinHandle<Result<bool, VaultError>>,
    calls: mpsc::Receiver<Call>,
}

impl Drop for Errand {
    fn drop(&mut self) {
        self.task.abort();
    }
}

type Call = Box<dyn FnOnce(&mut Drive) -> Result<(), End> + Send>;

/// What the task wants of the loop.
pub(super) enum Step {
    Call(Call),
    Done(Result<bool, VaultError>),
}

/// Waits for the task; forever, without one.
pub(super) async fn next_step(archived: Option<&mut Archived>) -> Step {
    let Some(errand) = archived.and_then(|it| it.errand.as_mut()) else { return std::future::pending().await };
    match errand.calls.recv().await {
        Some(call) => Step::Call(call),
        None => Step::Done((&mut errand.task).await.unwrap_or_else(|error| Err(VaultError(error.to_string())))),
    }
}

impl Drive {
    /// Hands in what is stored. A replica that cannot read it ends: it could take itself for the first one of a new database.
    pub(super) async fn load_archive(&mut self, objects: &Arc<dyn Objects>) -> Result<(), End> {
        self.archived = None;
        let archive = loop {
            // There is none again if the component starts anew meanwhile.
            let archived = self.archived.get_or_insert_with(|| Archived::load(Arc::clone(objects)));
            match timeout(LOADING_CALLS, next_step(Some(archived))).await {
                Ok(Step::Call(call)) => call(self)?,
                Ok(Step::Done(outcome)) => {
                    archived.errand = None;
                    // A missing key is the better reason.
                    if self.instance.check_cluster_keys()? {
                        archived.archive.replace_all();
                    }
                    outcome.map_err(|error| unfit(error.0))?;
                    break Arc::clone(&archived.archive);
                }
                Err(_) => self.call_while_loading().await?,
            }
        };
        // One that started anew may have taken in more than the store has.
        if self.driver.wakes() == 0 {
            self.saved_version = self.instance.save(u64::MAX)?.version;
            self.instance.reset_journal()?;
            self.archived.iter_mut().for_each(|archived| archived.journal_version = Some(self.saved_version));
        }
        self.note_unread(archive.unread());
        Ok(())
    }

    /// How the parts that have changed are stored; none if there is nothing to do.
    pub(super) fn append(&mut self, Saved { version, parts }: Saved) -> Result<Option<Work>, End> {
        let Some(archived) = self.archived.as_mut().filter(|_| !parts.is_empty()) else { return Ok(None) };
        // After a failed save, or a move to another instance, the delta lacks unstored changes.
        let is_contiguous = archived.journal_version.replace(version) == Some(self.saved_version);
        let delta = self.instance.take_journal()?.filter(|_| is_contiguous).map(shelved);
        archived.saves += 1;
        let archive = Arc::clone(&archived.archive);
        Ok(Some(Box::pin(async move { archive.append(shelved(parts), delta).await })))
    }

    /// Has tidying follow the next save that succeeds.
    pub(super) fn want_tidying(&mut self) {
        if let Some(archived) = &mut self.archived {
            archived.is_tidying_due = true;
        }
    }

    /// Begins to tidy, if that is due. Only a replica that is complete may be handed stored parts.
    pub(super) fn tidy_if_due(&mut self) -> Result<(), End> {
        let Some(archived) = &mut self.archived else { return Ok(()) };
        let is_due = archived.is_tidying_due || archived.saves >= UNTIDY_SAVES_MAX;
        let is_saved = self.saving.is_none() && !matches!(self.storing.outcome, Some(Err(_)));
        if !is_due || !is_saved || archived.errand.is_some() || !self.driver.is_complete() {
            return Ok(());
        }
        archived.is_tidying_due = false;
        let generation = self.instance.folding_generation()?;
        let has_saved = std::mem::take(&mut archived.saves) > 0;
        archived.unlisted_rounds += u32::from(has_saved || archived.unlisted_rounds > 0);
        let should_list = archived.is_untidy
            || archived.generation != generation
            || archived.unlisted_rounds >= UNLISTED_ROUNDS_MAX
            || archived.archive.added_bytes() >= UNLISTED_BYTES_MAX;
        let (archive, (sender, calls)) = (Arc::clone(&archived.archive), mpsc::channel(1));
        let task = if should_list {
            (archived.is_untidy, archived.unlisted_rounds, archived.generation) = (false, 0, generation);
            tokio::spawn(async move { archive.tidy(&Caller { calls: sender, is_loading: false }).await })
        } else if has_saved {
            tokio::spawn(async move {
                // The loop takes the closing of the channel for the end of the task.
                let _sender = sender;
                archive.prune().await.map(|()| true)
            })
        } else {
            return Ok(());
        };
        archived.errand = Some(Errand { task, calls });
        Ok(())
    }

    /// Does what the task that tidies wants.
    pub(super) fn step(&mut self, step: Step) -> Result<(), End> {
        let outcome = match step {
            Step::Call(call) => return call(self),
            Step::Done(outcome) => outcome,
        };
        let Some(archived) = &mut self.archived else { return Ok(()) };
        archived.errand = None;
        archived.is_untidy |= outcome != Ok(true);
        let mut problems = archived.archive.unread();
        problems.extend(outcome.err().map(|error| VaultError(format!("outdated objects stay for now: {}", error.0))));
        if *self.storing.unread != *problems {
            self.note_unread(problems);
        }
        Ok(())
    }

    /// Saves and tidies before a freeze or an end, for a bounded time. What is not done by then goes on after the thaw.
    pub(super) async fn save_archive(&mut self, objects: &Arc<dyn Objects>) -> Result<(), End> {
        // A host suspends a standing replica only to shut down and keep the inbox.
        let is_shutdown = self.driver.is_leaving() || matches!(self.options.lease, Lease::Standing { .. });
        let patience = match &self.storing.outcome {
            _ if is_shutdown => LEAVE_PATIENCE,
            // A frozen replica would not begin the save that these clients wait for.
            _ if self.storing.is_awaited() => Duration::from_millis(self.options.confirm_ms),
            Some(Err(_)) => FAILING_PATIENCE,
            Some(Ok(())) | None => FREEZE_PATIENCE,
        };
        let until = Instant::now() + patience;
        let Ok(saved) = timeout_at(until, self.save_to_the_end()).await else {
            let timed_out = || VaultError(format!("{objects} cannot be written: no answer in time"));
            let error = objects.outage().unwrap_or_else(timed_out);
            self.note_vault_error(&error);
            self.storing.outcome = Some(Err(error));
            return Ok(());
        };
        saved?;
        self.want_tidying();
        if let Some(archived) = self.archived.as_mut().filter(|_| is_shutdown) {
            archived.is_untidy |= archived.archive.added_bytes() > 0;
        }
        if !is_shutdown && objects.outage().is_some() {
            // Nothing is lost by tidying later, and the next request waits for this freeze.
            return Ok(());
        }
        loop {
            self.tidy_if_due()?;
            let Some(archived) = self.archived.as_mut().filter(|it| it.errand.is_some()) else { return Ok(()) };
            let Ok(step) = timeout_at(until, next_step(Some(archived))).await else { return Ok(()) };
            self.step(step)?;
        }
    }

    /// Joins parts, and gives the reason if one was refused.
    fn join(&mut self, parts: Vec<Part>) -> Result<Option<String>, End> {
        let mut refusal = None;
        for Part { key, chunk } in parts {
            match self.instance.load(&contract::Part { key, chunk }) {
                Ok(effects) => self.take(effects),
                Err(CallError::Refused(reason)) => refusal = Some(reason),
                Err(CallError::Lost(lost)) => return Err(lost.into()),
            }
        }
        Ok(refusal)
    }
}

impl Archived {
    fn load(objects: Arc<dyn Objects>) -> Self {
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
}

/// A task's way to the component.
struct Caller {
    calls: mpsc::Sender<Call>,
    is_loading: bool,
}

impl Caller {
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Drive) -> Result<T, End> + Send + 'static,
    ) -> Result<T, VaultError> {
        let ((answer, answered), is_loading) = (oneshot::channel(), self.is_loading);
        let call = move |drive: &mut Drive| {
            if is_loading || drive.driver.is_complete() {
                drop(answer.send(call(drive)?));
            }
            Ok(())
        };
        // A call that is not carried out drops its answer.
        let _ = self.calls.send(Box::new(call)).await;
        answered.await.map_err(|_| VaultError("the replica is not complete".to_owned()))
    }
}

impl Holder for Caller {
    async fn join(&self, parts: Vec<Part>) -> Result<Option<String>, VaultError> {
        // Clients must not see half of a save. During the load there are none, and frames have to go out meanwhile.
        let bytes_max = if self.is_loading { JOINED_BYTES } else { usize::MAX };
        let (mut parts, mut refusal) = (parts.into_iter().peekable(), None);
        while parts.peek().is_some() {
            let (mut some, mut bytes) = (Vec::new(), 0);
            while let Some(part) = parts.next_if(|_| bytes < bytes_max) {
                bytes += part.stored_bytes();
                some.push(part);
            }
            refusal = refusal.or(self.call(move |drive| drive.join(some)).await?);
        }
        Ok(refusal)
    }

    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, VaultError> {
        self.call(move |drive| Ok(drive.instance.retired(&writers)?)).await
    }

    async fn snapshot(&self) -> Result<(Vec<Part>, Vec<String>), VaultError> {
        let snapshot = |drive: &mut Drive| {
            let unsaved = drive.instance.save(drive.saved_version)?.parts.into_iter().map(|part| part.key).collect();
            Ok((shelved(drive.instance.save(0)?.parts), unsaved))
        };
        self.call(snapshot).await
    }
}

fn shelved(parts: Vec<contract::Part>) -> Vec<Part> {
    parts.into_iter().map(|part| Part { key: part.key, chunk: part.chunk }).collect()
}
