//! Replaces damaged stored state with the result of a bootstrap, or else stops the replica.
//! `dayfly_common::storage::recovery` has the rule.

use dayfly_common::settings::table;
use dayfly_common::storage::LoadedValues;
use dayfly_common::storage::recovery::{self, BootstrappedState, Damage};

use crate::replica;
use crate::runtime::HostRuntime;
use crate::state::saves::{LoadProgress, SaveRequest};
use crate::state::storage::Storage;

struct ReplicaState;

impl BootstrappedState for ReplicaState {
    fn has_writer(&mut self, part_key: Option<&str>) -> bool {
        replica::recovery::has_writer(part_key)
    }

    fn has_seen(&mut self, chunk: &[u8]) -> bool {
        replica::recovery::has_seen(chunk)
    }
}

impl HostRuntime {
    /// Sets the result of a load aside until the bootstrap has finished.
    pub(crate) fn begin_recovery(&mut self, loaded: LoadedValues) {
        self.damage(&loaded).iter().for_each(|damage| self.log("warn", damage.warning()));
        if let Some(saves) = self.storage.saves_mut() {
            (saves.load, saves.recovering) = (LoadProgress::Unloaded, Some(loaded));
        }
    }

    /// Returns whether the replica must not be called before [`Self::advance_recovery`].
    pub(crate) fn is_recovery_due(&self) -> bool {
        self.storage.is_recovering() && self.driver.is_complete()
    }

    /// Ends the recovery if the bootstrap has finished. Returns whether it has.
    pub(crate) fn advance_recovery(&mut self) -> bool {
        let is_due = self.is_recovery_due();
        let Some(loaded) = self.storage.saves_mut().and_then(|saves| saves.recovering.take_if(|_| is_due)) else {
            return false;
        };
        if let Err(reason) = self.recover(loaded) {
            self.stop(Some(reason));
        }
        true
    }

    fn recover(&mut self, loaded: LoadedValues) -> Result<(), String> {
        recovery::check(&mut ReplicaState, &self.damage(&loaded), loaded.chunks())?;
        self.merge(loaded)?;
        // The journal lacks the recovered data, so no delta may be stored before a checkpoint.
        self.storage.saves_mut().into_iter().for_each(|saves| saves.is_behind = true);
        self.storage.request_save(SaveRequest::Periodic);
        self.log("warn", "recovered the damaged data from a peer or the broker log");
        Ok(())
    }

    fn damage(&self, loaded: &LoadedValues) -> Vec<Damage> {
        loaded.damage(|key| self.value_name(key))
    }

    /// Returns the name by which a user finds a stored value.
    pub(crate) fn value_name(&self, key: &str) -> String {
        match &self.storage {
            Storage::Directory(_) => format!("{}/{key}", self.settings.values.text_given(&table::DATA).unwrap_or(".")),
            Storage::None | Storage::Shared(_) => format!("the stored value {key}"),
        }
    }
}
