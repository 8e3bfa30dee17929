//! What an instance knows about its siblings, and the frames that wait for a delta.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dayfly_common::storage::{DeltaStamp, ReceivedStamps};

use crate::clock::steady;
use crate::replica::types::Frame;
use crate::state::storage::Job;
use crate::state::turns::WriteTurns;

/// How long a sibling counts as writing after its latest frame. It must outlast a standby.
const WRITING_FOR: Duration = Duration::from_secs(1);

/// Whether another instance uses this instance's store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kinship {
    /// It does, and was last seen writing at this time.
    Sibling(Duration),
    /// This many lookups have not found a delta that it announced.
    Unproven(u8),
}

/// The result of looking for a delta of the instance with this id.
pub struct SiblingLookup {
    pub instance: String,
    pub is_found: bool,
    /// The frame that named the delta.
    pub body: Vec<u8>,
}

pub struct HeldFrame {
    pub frame: Frame,
    /// The number of the delta that stores the frame's writes.
    pub delta: u64,
    /// When to publish the frame even if it is not stored.
    pub until: Duration,
}

#[derive(Default)]
pub struct Siblings {
    /// The instances that have announced deltas, by id.
    pub instances: BTreeMap<String, Kinship>,
    /// The frames that arrived before the broker last failed, or so far if it has recovered.
    pub received: ReceivedStamps,
    pub lookups: Vec<Option<Job<SiblingLookup>>>,
    pub held_frames: VecDeque<HeldFrame>,
    /// The stamp of this instance's latest delta.
    pub last_stamp: Option<DeltaStamp>,
    /// Whether a new instance has yet to look for deltas that were stored while it loaded.
    pub is_catching_up: bool,
    pub turns: WriteTurns,
}

impl Siblings {
    /// Returns how many siblings compete for the store.
    pub fn writing_count(&self) -> usize {
        let now = steady();
        self.instances.values().filter(|it| matches!(it, Kinship::Sibling(at) if now < *at + WRITING_FOR)).count()
    }

    pub fn end_turn(&mut self) {
        self.turns.end(self.writing_count(), steady());
    }

    pub fn due(&self) -> Option<Duration> {
        self.held_frames.front().map(|held| held.until).into_iter().chain(self.turns.collects_until).min()
    }
}
