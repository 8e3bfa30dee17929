//! Stored state: handed in before the replica first wakes, saved now and then while it is awake, and before it is frozen
//! or leaves. The vault works beside the loop.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

use super::{Drive, End};
use crate::broker::BoxFuture;
use crate::checkpoint::VaultError;
use crate::contract::{Request, Response};
use crate::lost::CallError;

/// Parts on their way into the vault, and the version that they make with what it has.
pub(super) type Saving = BoxFuture<'static, (u64, Result<(), VaultError>)>;

/// How often the component is called while stored state is loaded, so that it can tell its peers that it still is.
const LOADING_CALLS: Duration = Duration::from_millis(300);

/// How storing fares.
#[derive(Debug, Default)]
pub(super) struct Storing {
    /// What of the stored state could not be taken in.
    pub(super) unread: Arc<[VaultError]>,
    /// What became of the last attempt to store; none before the first.
    pub(super) outcome: Option<Result<(), VaultError>>,
    /// The `folding.generation` whose retired parts were given to the vault to remove.
    generation: Option<u64>,
}

/// Waits for the vault; forever, if it has nothing to do.
pub(super) async fn saved(saving: Option<&mut Saving>) -> (u64, Result<(), VaultError>) {
    match saving {
        Some(saving) => saving.await,
        None => std::future::pending().await,
    }
}

impl Drive {
    /// Hands in stored state. A vault that fails or a part that is broken costs only what repair will bring.
    pub(super) async fn load(&mut self) -> Result<(), End> {
        let Some(vault) = self.options.vault.clone() else { return Ok(()) };
        // It is of the component's former life, and so is its version.
        self.finish_saving().await;
        // A component that started anew counts its versions anew.
        self.saved_version = 0;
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
        unread.iter().for_each(|error| self.note_vault_error(error));
        self.storing.unread = unread.into();
        Ok(())
    }

    async fn call_while_loading(&mut self) -> Result<(), End> {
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

    /// Begins to save what has changed.
    pub(super) fn begin_saving(&mut self) -> Result<(), End> {
        let Some(vault) = self.options.vault.as_ref().map(Arc::clone) else { return Ok(()) };
        let saved = self.instance.save(self.saved_version)?;
        let generation = self.instance.folding_generation()?;
        let is_known = self.storing.generation.replace(generation) == Some(generation) && self.saved_version != 0;
        let retired = if is_known { Vec::new() } else { self.instance.retired(&vault.keys())? };
        if saved.parts.is_empty() && retired.is_empty() {
            self.saved_version = saved.version;
            self.driver.saved(true, self.clock.now());
        } else {
            // Goes on while the loop waits for something else.
            let storing = tokio::spawn(async move {
                vault.store(saved.parts).await?;
                if retired.is_empty() { Ok(()) } else { vault.remove(retired).await }
            });
            self.saving = Some(Box::pin(async move {
                let ending = |_| Err(VaultError("the process is ending".to_owned()));
                (saved.version, storing.await.unwrap_or_else(ending))
            }));
        }
        Ok(())
    }

    /// The vault has finished. What it could not store is given to it again the next time.
    pub(super) fn note_saved(&mut self, (version, outcome): (u64, Result<(), VaultError>)) {
        self.saving = None;
        match &outcome {
            Ok(()) => {
                // Whoever mended the place may have emptied it: then everything is given once more.
                let recovered = matches!(self.storing.outcome, Some(Err(_)));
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

    fn note_vault_error(&mut self, error: &VaultError) {
        self.vault_errors += 1;
        self.vault_error = Some(error.0.clone());
    }

    /// Saves all that has changed, waits for it, and notes whether the vault has it.
    pub(super) async fn save(&mut self) -> Result<(), End> {
        self.finish_saving().await;
        self.begin_saving()?;
        self.finish_saving().await;
        self.stored_whole = self.storing.outcome == Some(Ok(()));
        Ok(())
    }

    async fn finish_saving(&mut self) {
        if self.saving.is_some() {
            let outcome = saved(self.saving.as_mut()).await;
            self.note_saved(outcome);
        }
    }
}
