//! A copy of all live entries into the log, one slice at a time. It replaces a snapshot that is too
//! large for one invocation, since any later writer can continue it.

use crate::head::{Head, Snapshot};

/// What a snapshot holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotKind {
    /// The result of `bucket.snapshot`.
    Whole,
    /// The result of `bucket.snapshot-removals`, which completes a copy.
    Removals,
}

/// The arguments of `bucket.copy`.
#[derive(Debug)]
pub struct SliceRequest {
    /// Where the slice begins, or `None` for the first.
    pub cursor: Option<String>,
    /// The approximate size of the slice.
    pub max_bytes: u32,
}

/// The result of `bucket.copy`.
#[derive(Debug)]
pub struct Slice {
    /// The frame to append.
    pub frame: Vec<u8>,
    /// Where the next slice begins, or `None` after the last.
    pub next: Option<String>,
}

/// How far a copy has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogCopy {
    /// The snapshot that can be adopted once the copy is complete, but for its removals. It ends
    /// where the copy began, and its size includes the slices.
    pub snapshot: Snapshot,
    /// The random number of the head's last segment then, which ties the copy to this log.
    pub anchor: u64,
    /// A position after the slices so far.
    pub end: u64,
    /// Where the next slice begins, or `None` after the last.
    pub next: Option<String>,
}

pub(crate) type EncodedCopy = ([u64; 5], u64, u64, Option<String>);

impl LogCopy {
    /// Begins a copy of the state that includes the log up to the end of `head`.
    pub fn begin(head: &Head) -> Self {
        let anchor = head.segments.last().map_or(0, |last| last.random);
        Self { snapshot: Snapshot::at_end_of(head), anchor, end: head.end(), next: None }
    }

    pub fn decode((snapshot, anchor, end, next): EncodedCopy) -> Self {
        Self { snapshot: Snapshot::from_fields(snapshot), anchor, end, next }
    }

    pub fn encode(&self) -> EncodedCopy {
        (self.snapshot.fields(), self.anchor, self.end, self.next.clone())
    }

    /// Returns whether the snapshot of `head` is the one that completed this copy.
    pub fn is_adopted(&self, head: &Head) -> bool {
        head.snapshot.is_some_and(|it| (it.generation, it.end) == (self.snapshot.generation, self.snapshot.end))
    }
}
