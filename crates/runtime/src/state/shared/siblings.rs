//! What an instance knows about its siblings, and the frames that wait for a delta.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dayfly_common::storage::{DeltaStamp, ReceivedStamps};

use crate::clock::steady;
use crate::replica::types::Frame;
use crate::state::saves::Job;
use crate::state::shared::turns::{WriteTurns, WritingSiblings};

/// How long a sibling counts as writing after its latest frame. It outlasts an ordinary standby.
const WRITING_FOR: Duration = Duration::from_secs(1);

/// Whether another instance uses this instance's store.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kinship {
    /// It does.
    Sibling {
        /// When it was last seen writing.
        seen_at: Duration,
        /// Whether it has the same address, and so can take this instance's requests.
        is_local: bool,
    },
    /// This many lookups have not found a delta that it announced.
    Unproven(u8),
}

impl Kinship {
    /// Describes an instance whose delta is in the store. Its next frame will show its address.
    pub fn found() -> Self {
        Self::Sibling { seen_at: steady(), is_local: false }
    }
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
    pub turns: WriteTurns,
    /// The address from which this instance reaches the broker.
    pub local_address: String,
}

impl Siblings {
    /// Returns the local siblings that compete for requests and the store.
    pub fn writing(&self) -> WritingSiblings {
        let (now, own) = (steady(), self.last_stamp.as_ref().map_or("", DeltaStamp::instance));
        let mut writing = WritingSiblings::default();
        for (id, kinship) in &self.instances {
            if matches!(kinship, Kinship::Sibling { seen_at, is_local: true } if now < *seen_at + WRITING_FOR) {
                writing.count += 1;
                writing.with_lower_id += u32::from(id.as_str() < own);
            }
        }
        writing
    }

    pub fn end_turn(&mut self) {
        self.turns.end(self.writing(), steady());
    }

    pub fn due(&self) -> Option<Duration> {
        self.held_frames.front().map(|held| held.until).into_iter().chain(self.turns.collects_until).min()
    }
}
