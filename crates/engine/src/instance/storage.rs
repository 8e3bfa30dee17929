//! Connects an instance to [`dayfly_common::storage`].

use dayfly_common::storage::recovery::BootstrappedState;
use dayfly_common::storage::shared::{CompactionSource, LockedStep, ScannedParts, StepOutput};
use dayfly_common::storage::{BundlePart, KeyValueBackend, KeyValueCheckpoints, SavedParts};

use super::Instance;
use crate::contract::{Part, Saved};
use crate::lost::Lost;

impl Instance {
    /// Calls `shared-store.note-part`, so that `take_journal` omits the changes in a stored chunk.
    pub(crate) fn note_stored_part(&mut self, chunk: &[u8]) -> Result<(), Lost> {
        self.call(|store, replica| replica.dayfly_replica_shared_store().call_note_part(store, chunk))
    }

    /// Computes a step of a compaction. The inner error means that a stored chunk is corrupt.
    pub fn build_step(
        &mut self,
        checkpoints: &KeyValueCheckpoints<impl KeyValueBackend>,
        step: LockedStep,
        state_bytes: usize,
    ) -> Result<Result<StepOutput, String>, Lost> {
        let output = checkpoints.build_step(step, &mut ReplicaSource { instance: self, state_bytes });
        self.lost.clone().map_or(Ok(output), Err)
    }
}

/// A call that fails returns nothing, and leaves the instance lost.
struct ReplicaSource<'a> {
    instance: &'a mut Instance,
    state_bytes: usize,
}

impl CompactionSource for ReplicaSource<'_> {
    fn merge(&mut self, chunks: &[Vec<u8>]) -> Result<Vec<u8>, String> {
        let merged =
            self.instance.call(|store, replica| replica.dayfly_replica_shared_store().call_merge(store, chunks));
        merged.map_err(|lost| lost.to_string())?
    }

    fn state_bytes(&self) -> usize {
        self.state_bytes
    }

    fn scan(&mut self, cursor: Option<&str>, max_bytes: usize) -> ScannedParts {
        let max_bytes = u32::try_from(max_bytes).unwrap_or(u32::MAX);
        let scanned = self
            .instance
            .call(|store, replica| replica.dayfly_replica_shared_store().call_scan(store, cursor, max_bytes));
        let (parts, next) = scanned.map(|it| (it.parts, it.next)).unwrap_or_default();
        ScannedParts { parts: to_storage_parts(parts), next }
    }
}

/// Calls the interface in `wit/recovery.wit`. A call that fails confirms nothing.
impl BootstrappedState for Instance {
    fn has_writer(&mut self, part_key: Option<&str>) -> bool {
        self.call(|store, replica| replica.dayfly_replica_recovery().call_has_writer(store, part_key)) == Ok(true)
    }

    fn has_seen(&mut self, chunk: &[u8]) -> bool {
        self.call(|store, replica| replica.dayfly_replica_recovery().call_has_seen(store, chunk)) == Ok(true)
    }
}

impl From<Saved> for SavedParts {
    fn from(Saved { version, parts }: Saved) -> Self {
        Self { version, parts: to_storage_parts(parts) }
    }
}

pub(crate) fn to_storage_parts(parts: Vec<Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|Part { key, chunk }| BundlePart { key, chunk }).collect()
}
