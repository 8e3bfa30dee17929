//! A key-value store that short-lived instances share. It gets every write as a delta.

pub mod missed_writes;
pub mod siblings;
pub mod turns;

use std::time::Duration;

use dayfly_common::storage::LoadedValues;

use self::missed_writes::MissedWrites;
use self::siblings::Siblings;
use crate::clock::steady;
use crate::state::saves::{Job, SaveQueue};

/// A delta waits this long for a further write, up to `COLLECT_MAX`.
const COLLECT_QUIET: Duration = Duration::from_millis(1);
const COLLECT_MAX: Duration = Duration::from_millis(4);

pub type ReadJob = Job<Result<LoadedValues, String>>;

pub struct SharedStore {
    pub saves: SaveQueue,
    pub siblings: Siblings,
    pub missed: MissedWrites,
    /// A new instance's read of the deltas that were stored while it loaded.
    pub catch_up: Option<ReadJob>,
    /// The writes that the next delta waits to collect.
    collecting: Option<CollectedWrites>,
}

struct CollectedWrites {
    first_at: Duration,
    until: Duration,
}

impl SharedStore {
    pub fn new(cluster: &str) -> Self {
        Self {
            saves: SaveQueue::in_key_value_store(cluster),
            siblings: Siblings::default(),
            missed: MissedWrites::default(),
            catch_up: None,
            collecting: None,
        }
    }

    /// Notes a client's write, which is stored even if no response waits for that.
    pub fn note_write(&mut self) {
        let (now, earlier) = (steady(), self.collecting.take());
        let first_at = earlier.map_or(now, |it| it.first_at);
        let until = (now + COLLECT_QUIET).min(first_at + COLLECT_MAX);
        (self.saves.wants_delta, self.collecting) = (true, Some(CollectedWrites { first_at, until }));
    }

    /// Returns the time of the next timer. Some timers run only while the replica `is_serving`.
    pub fn due(&self, is_serving: bool) -> Option<Duration> {
        let collected_at = self.collecting.as_ref().map(|it| it.until);
        [collected_at, self.siblings.due(), self.missed.read_due().filter(|_| is_serving)].into_iter().flatten().min()
    }

    /// Ends the waits for further writes, once their time is over.
    pub fn expire(&mut self) {
        self.collecting.take_if(|it| it.until <= steady());
        self.siblings.turns.collects_until.take_if(|at| *at <= steady());
    }

    /// Returns whether the next delta waits for further writes.
    pub fn is_collecting(&self) -> bool {
        self.collecting.is_some()
    }
}
