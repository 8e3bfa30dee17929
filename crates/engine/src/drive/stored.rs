//! Stored state: handed in before the replica first wakes, saved now and then while it is awake, and before it is frozen
//! or leaves. The vault works beside the loop.

use std::sync::Arc;
use std::time::Duration;

use dayfly_driver::Disclosure;
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout, timeout_at};

use super::{Drive, End, not_stored};
use crate::broker::BoxFuture;
use crate::checkpoint::{Vault, VaultError};
use crate::contract::{Part, Request, Response};
use crate::lost::CallError;

/// Parts on their way into the vault, and the version that they make with what it has.
pub(super) type Saving = BoxFuture<'static, (u64, Result<(), VaultError>)>;

/// A save that has not begun.
pub(super) type Work = BoxFuture<'static, Result<(), VaultError>>;

/// The outcome of a save. The channel closes if the replica stops or drops its state before that.
pub(super) type SaveOutcome = oneshot::Receiver<Result<(), VaultError>>;

/// How often the component is called while stored state is loaded, so that it can tell its peers that it still is.
pub(super) const LOADING_CALLS: Duration = Duration::from_millis(300);

/// How storing fares.
#[derive(Debug, Default)]
pub(super) struct Storing {
    /// What of the stored state could not be taken in.
    pub(super) unread: Arc<[VaultError]>,
    /// What became of the last attempt to store; none before the first.
    pub(super) outcome: Option<Result<(), VaultError>>,
    /// The `folding.generation` whose retired parts were given to the vault to remove.
    generation: Option<u64>,
    /// The component has been handed the stored state, and has not started anew since. Nothing is saved otherwise.
    is_loaded: bool,
    /// Answers that wait for the next save.
    waiting: Vec<oneshot::Sender<Result<(), VaultError>>>,
}

impl Storing {
    /// Whether a client still waits for a save that has not begun.
    pub(super) fn is_awaited(&self) -> bool {
        self.waiting.iter().any(|waiting| !waiting.is_closed())
    }
}

/// Waits for the vault; forever, if it has nothing to do.
pub(super) async fn saved(saving: Option<&mut Saving>) -> (u64, Result<(), VaultError>) {
    match saving {
        Some(saving) => saving.await,
        None => std::future::pending().await,
    }
}

impl Drive {
    /// Hands in stored state.
    pub(super) async fn load(&mut self) -> Result<(), End> {
        // It is of the component's former life, and so is its version.
        self.finish_saving().await;
        // A component that started anew counts its versions anew.
        self.saved_version = 0;
        match (self.options.objects.clone(), self.options.vault.clone()) {
            (Some(objects), _) => self.load_archive(&objects).await?,
            (None, Some(vault)) => self.load_vault(&*vault).await?,
            (None, None) => return Ok(()),
        }
        self.storing.is_loaded = true;
        Ok(())
    }

    /// A vault that fails or a part that is broken costs only what repair will bring.
    async fn load_vault(&mut self, vault: &dyn Vault) -> Result<(), End> {
        let mut loading = vault.load();
        let loaded = loop {
            match timeout(LOADING_CALLS, &mut loading).await {
                Ok(loaded) => break loaded,
                Err(_) => self.call_while_loading().await?,
            }
        };
        let (parts, mut unread) = match loaded {
            Ok(loaded) => (loaded.parts, loaded.broken),
            Err(error) => (Vec::new(), vec![error]),
        };
        let mut called = Instant::now();
        for part in &parts {
            match self.instance.load(part) {
                Ok(effects) => self.take(effects),
                Err(CallError::Refused(reason)) => unread.push(vault.refused(part, &reason)),
                Err(CallError::Lost(lost)) => return Err(lost.into()),
            }
            if called.elapsed() >= LOADING_CALLS {
                self.call_while_loading().await?;
                called = Instant::now();
            }
        }
        self.instance.check_cluster_keys()?;
        self.note_unread(unread);
        if !parts.is_empty() {
            // A replica without this state may have begun the log anew meanwhile, and nothing at the broker would show that.
            self.driver.doubt_log();
        }
        Ok(())
    }

    pub(super) fn note_unread(&mut self, unread: Vec<VaultError>) {
        unread.iter().for_each(|error| self.note_vault_error(error));
        self.storing.unread = unread.into();
    }

    /// The component has started anew: its state contains neither what it had read nor the writes that wait.
    pub(super) fn forget_stored(&mut self) {
        self.storing.is_loaded = false;
        self.storing.waiting.clear();
        self.archived = None;
    }

    pub(super) async fn call_while_loading(&mut self) -> Result<(), End> {
        let effects = self.instance.replay(&[], false)?;
        self.take(effects);
        // What it sends goes out meanwhile, also where all tasks share a thread.
        yield_now().await;
        Ok(())
    }

    /// Begins to save what has changed, unless that is under way: what is still to be done before an end need not come
    /// first.
    pub(super) fn save_ahead(&mut self) -> Result<(), End> {
        if self.saving.is_none() { self.begin_saving() } else { Ok(()) }
    }

    /// The same if answers wait for it. Writes that came during one save share the next.
    pub(super) fn save_if_awaited(&mut self) -> Result<(), End> {
        if self.storing.waiting.is_empty() { Ok(()) } else { self.save_ahead() }
    }

    /// Requests a save of the present state. It costs no I/O if that state is stored already.
    pub(super) fn request_save(&mut self) -> SaveOutcome {
        let (waiting, outcome) = oneshot::channel();
        self.storing.waiting.push(waiting);
        outcome
    }

    /// Returns a channel that forwards a response to `client` once the present state is stored.
    pub(super) fn once_stored(
        &mut self,
        client: oneshot::Sender<Response>,
        disclosure: Disclosure,
    ) -> oneshot::Sender<Response> {
        let ((answer, answered), stored) = (oneshot::channel::<Response>(), self.request_save());
        let until = Instant::now() + Duration::from_millis(self.options.confirm_ms);
        let (name, objects) = (self.attachment.name.clone(), self.options.objects.clone());
        tokio::spawn(async move {
            let Ok(response) = answered.await else { return };
            let error = |reason: &str| not_stored(&name, disclosure, reason);
            let response = match (timeout_at(until, stored).await, disclosure) {
                (Ok(Ok(Ok(()))), _) => response,
                (Ok(Ok(Err(VaultError(reason)))), _) => error(&reason),
                // The replica has ended, or started anew: the write is in doubt.
                (Ok(Err(_)), Disclosure::Acknowledgement) => return,
                (Ok(Err(_)), Disclosure::Observation) => error("the replica has stopped"),
                (Err(_), _) => match objects.and_then(|objects| objects.outage()) {
                    Some(VaultError(reason)) => error(&reason),
                    None => error("the store did not answer in time"),
                },
            };
            drop(client.send(response));
        });
        answer
    }

    /// Begins to save what has changed.
    fn begin_saving(&mut self) -> Result<(), End> {
        if !self.storing.is_loaded {
            self.driver.saved(true, self.clock.now());
            return Ok(());
        }
        let saved = self.instance.save(self.saved_version)?;
        let version = saved.version;
        let work = if self.archived.is_some() { self.append(saved)? } else { self.store_in_vault(saved.parts)? };
        let waiting = std::mem::take(&mut self.storing.waiting);
        let answer = |outcome: Result<(), VaultError>| {
            waiting.into_iter().for_each(|waiting| drop(waiting.send(outcome.clone())));
            outcome
        };
        let Some(work) = work else {
            self.saved_version = version;
            self.driver.saved(true, self.clock.now());
            drop(answer(Ok(())));
            return Ok(());
        };
        // Goes on while the loop waits for something else.
        let storing = tokio::spawn(async move { answer(work.await) });
        self.saving = Some(Box::pin(async move {
            let ending = |_| Err(VaultError("the process is ending".to_owned()));
            (version, storing.await.unwrap_or_else(ending))
        }));
        Ok(())
    }

    /// How the parts that have changed are stored, and retired ones removed after that; none if there is nothing to do.
    fn store_in_vault(&mut self, parts: Vec<Part>) -> Result<Option<Work>, End> {
        let Some(vault) = self.options.vault.clone() else { return Ok(None) };
        let generation = self.instance.folding_generation()?;
        let is_known = self.storing.generation.replace(generation) == Some(generation) && self.saved_version != 0;
        let retired = if is_known { Vec::new() } else { self.instance.retired(&vault.keys())? };
        if parts.is_empty() && retired.is_empty() {
            return Ok(None);
        }
        Ok(Some(Box::pin(async move {
            vault.store(parts).await?;
            if retired.is_empty() { Ok(()) } else { vault.remove(retired).await }
        })))
    }

    /// The vault has finished. What it could not store is given to it again the next time.
    pub(super) fn note_saved(&mut self, (version, outcome): (u64, Result<(), VaultError>)) {
        self.saving = None;
        match &outcome {
            Ok(()) => {
                // Whoever mended the place may have emptied it: then everything is given once more.
                let recovered = self.options.vault.is_some() && matches!(self.storing.outcome, Some(Err(_)));
                self.saved_version = if recovered { 0 } else { version };
            }
            Err(error) => {
                self.storing.generation = None;
                self.note_vault_error(error);
            }
        }
        self.driver.saved(outcome.is_ok(), self.clock.now());
        self.storing.outcome = Some(outcome);
    }

    /// Adds to the component's answer about its status what only its host knows: why its state is not stored.
    pub(super) fn complete_status(&self, request: &Request, response: &mut Response) {
        let Some(Err(reason)) = &self.storing.outcome else { return };
        if request.path == "/v1/status"
            && response.status == 200
            && response.body.pop_if(|last| *last == b'}').is_some()
        {
            let reason = serde_json::Value::from(reason.0.as_str());
            response.body.extend_from_slice(format!(",\"unstored\":{reason}}}").as_bytes());
        }
    }

    pub(super) fn note_vault_error(&mut self, error: &VaultError) {
        self.vault_errors += 1;
        self.vault_error = Some(error.0.clone());
    }

    /// Saves all that has changed, waits for it, and notes whether the vault has it.
    pub(super) async fn save(&mut self) -> Result<(), End> {
        match self.options.objects.clone() {
            Some(objects) => self.save_archive(&objects).await,
            None => self.save_to_the_end().await,
        }
    }

    /// The same, however long it takes. It may be cancelled.
    pub(super) async fn save_to_the_end(&mut self) -> Result<(), End> {
        self.stored_whole = false;
        self.finish_saving().await;
        self.begin_saving()?;
        self.finish_saving().await;
        self.stored_whole = self.storing.is_loaded && self.storing.outcome == Some(Ok(()));
        Ok(())
    }

    async fn finish_saving(&mut self) {
        if self.saving.is_some() {
            let outcome = saved(self.saving.as_mut()).await;
            self.note_saved(outcome);
        }
    }
}
