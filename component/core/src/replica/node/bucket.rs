//! How far a replica of a bucket-only cluster has read the log.

use super::Node;
use super::barrier::PROBE_MS;
use super::inbox_check::InboxCheck;
use crate::repair::{Repair, RepairLimits};
use crate::time::Timestamp;

/// The resolution of an HTTP date.
const DATE_MS: u64 = 1_000;

/// A read that has reached the end of the bucket's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogEnd {
    /// When the read began. The replica has every frame that was confirmed before.
    pub read_at: Timestamp,
    /// The time of the response on the bucket's clock, if it is known.
    pub bucket_time: Option<Timestamp>,
}

impl LogEnd {
    /// Returns how far the local clock is ahead of the bucket's at least.
    pub fn clock_ahead_ms(self) -> u64 {
        self.bucket_time.map_or(0, |at| self.read_at.since_ms(at.plus_ms(DATE_MS)))
    }
}

impl Node {
    /// Makes the bucket's log the only source of remote writes. Unless the store `is_complete`,
    /// bootstrap ends with the next read of the log.
    pub fn use_bucket(&mut self, is_complete: bool) {
        self.bucket = Some(LogEnd::default());
        self.inbox_check = InboxCheck::gapless();
        self.store.record_local_removals();
        // The log has every confirmed write.
        self.loading.pre_freeze_store = None;
        if !is_complete {
            self.repair = Repair::founder(RepairLimits { has_log: true, ..Self::bounds(&self.config) });
        }
    }

    /// Returns whether an unconfirmed write was made on a state so old that folding has passed it.
    pub fn has_outdated_writes(&self, now: Timestamp) -> bool {
        let based_at = self.outbox.oldest_write_at().zip(self.bucket).map(|(at, read)| at.min(read.read_at));
        self.repair.is_complete() && based_at.is_some_and(|at| now.since_ms(at) > self.fold_timing().wait_ms / 2)
    }

    /// Reads the log again, unless a read is pending or began less than `age_ms` ago.
    pub fn refresh_from_bucket(&mut self, age_ms: u64, now: Timestamp) {
        if self.barrier.due().is_none() && self.bucket.is_some_and(|it| now.0.abs_diff(it.read_at.0) >= age_ms) {
            self.barrier.mark();
        }
    }

    /// Returns whether remote writes may be missing because the log has not been read just now.
    pub fn is_behind_bucket(&self, now: Timestamp) -> bool {
        self.bucket.is_some_and(|it| now.0.abs_diff(it.read_at.0) >= PROBE_MS.into())
    }
}
