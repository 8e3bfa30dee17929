//! Calls the interface in `wit/bucket.wit`.

use dayfly_bucket_log::{LogBatch, Slice, SliceRequest, SnapshotKind};
use wasmtime::component::{ComponentType, Func, Lift, Lower};

use super::{Instance, function, not_started};
use crate::contract::Effects;
use crate::lost::{CallError, Lost};

#[derive(ComponentType, Lower)]
#[component(record)]
struct WitLogEnd {
    #[component(name = "read-at")]
    read_at: u64,
    #[component(name = "bucket-time")]
    bucket_time: Option<u64>,
}

#[derive(ComponentType, Lift)]
#[component(record)]
struct WitSlice {
    frame: Vec<u8>,
    next: Option<String>,
}

/// A part of the state, if it is available. An older component that lacks the call has no effects.
type Extracted<T> = (Option<T>, Option<Effects>);

impl Instance {
    pub(crate) fn use_bucket(&mut self) -> Result<(), Lost> {
        let enable = self.bucket_export("enable")?;
        self.call(|store, _| enable.typed::<(), ()>(&*store)?.call(store, ()))
    }

    pub(crate) fn merge_log(&mut self, LogBatch { parts, frames, end }: &LogBatch) -> Result<Effects, CallError> {
        let merge = self.bucket_export("merge")?;
        let end = end.map(|it| WitLogEnd { read_at: it.read_at, bucket_time: it.bucket_time });
        let (merged,): (Result<Effects, String>,) =
            self.call(|store, _| merge.typed(&*store)?.call(store, (&parts[..], &frames[..], end)))?;
        merged.map_err(CallError::Refused)
    }

    pub(crate) fn snapshot(&mut self, kind: SnapshotKind) -> Result<Extracted<Vec<Vec<u8>>>, Lost> {
        let name = match kind {
            SnapshotKind::Whole => "snapshot",
            SnapshotKind::Removals => "snapshot-removals",
        };
        let Ok(snapshot) = self.bucket_export(name) else { return Ok((None, None)) };
        let ((parts, effects),) = self.call(|store, _| snapshot.typed(&*store)?.call(store, ()))?;
        Ok((parts, Some(effects)))
    }

    pub(crate) fn copy(&mut self, request: &SliceRequest) -> Result<Extracted<Slice>, Lost> {
        let Ok(copy) = self.bucket_export("copy") else { return Ok((None, None)) };
        let arguments = (request.cursor.as_deref(), request.max_bytes);
        let ((slice, effects),): ((Option<WitSlice>, Effects),) =
            self.call(|store, _| copy.typed(&*store)?.call(store, arguments))?;
        Ok((slice.map(|it| Slice { frame: it.frame, next: it.next }), Some(effects)))
    }

    pub(crate) fn discard(&mut self) -> Result<Effects, Lost> {
        let discard = self.bucket_export("discard")?;
        self.call(|store, _| Ok(discard.typed::<(), (Effects,)>(&*store)?.call(store, ())?.0))
    }

    fn bucket_export(&mut self, name: &str) -> Result<Func, Lost> {
        function(&mut self.store, &self.instance, "dayfly:replica/bucket@0.1.0", name)
            .ok_or_else(|| not_started("this component cannot use a bucket as its broker: use a newer one".to_owned()))
    }
}
