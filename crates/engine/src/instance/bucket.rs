//! Calls the interface in `wit/bucket.wit`.

use dayfly_bucket_log::{LogBatch, Slice, SliceRequest, SnapshotKind};

use super::Instance;
use crate::contract::{Effects, LogEnd};
use crate::lost::{CallError, Lost};

/// A part of the state, if it is available, and the effects of the call.
type Extracted<T> = (Option<T>, Effects);

impl Instance {
    pub(crate) fn use_bucket(&mut self) -> Result<(), Lost> {
        self.call(|store, replica| replica.dayfly_replica_bucket().call_enable(store))
    }

    pub(crate) fn merge_log(&mut self, LogBatch { parts, frames, end }: &LogBatch) -> Result<Effects, CallError> {
        let end = end.map(|it| LogEnd { read_at: it.read_at, bucket_time: it.bucket_time });
        self.call(|store, replica| replica.dayfly_replica_bucket().call_merge(store, parts, frames, end))?
            .map_err(CallError::Refused)
    }

    pub(crate) fn snapshot(&mut self, kind: SnapshotKind) -> Result<Extracted<Vec<Vec<u8>>>, Lost> {
        self.call(|store, replica| match kind {
            SnapshotKind::Whole => replica.dayfly_replica_bucket().call_snapshot(store),
            SnapshotKind::Removals => replica.dayfly_replica_bucket().call_snapshot_removals(store),
        })
    }

    pub(crate) fn copy(&mut self, request: &SliceRequest) -> Result<Extracted<Slice>, Lost> {
        let (cursor, max_bytes) = (request.cursor.as_deref(), request.max_bytes);
        let (slice, effects) =
            self.call(|store, replica| replica.dayfly_replica_bucket().call_copy(store, cursor, max_bytes))?;
        Ok((slice.map(|it| Slice { frame: it.frame, next: it.next }), effects))
    }

    pub(crate) fn discard(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_bucket().call_discard(store))
    }
}
