//! What a save queue needs from the protocol of its store.

use std::time::Duration;

use dayfly_common::storage::{DeltaStamp, LoadedValues};

use super::job::Job;
use crate::context::Context;

/// Only a delta in a key-value store has a stamp.
pub type SaveJob = Job<Result<Option<DeltaStamp>, String>>;

/// The state of the replica after it has merged the stored one.
pub struct Merged {
    /// The version of its state, if that holds nothing else.
    pub version: Option<u64>,
    /// Whether something is sealed with an earlier cluster key.
    pub needs_resealing: bool,
}

/// What has become of a compaction in one turn.
pub enum CompactionProgress {
    Waits,
    Advanced,
    /// It needs a save of the current state, and then [`Layout::note_state_saved`].
    NeedsSave,
    /// It needs a merge of what other instances have stored.
    NeedsMerge(LoadedValues),
    Failed(String),
}

pub trait Layout: Send {
    /// Returns the store's name in messages.
    fn name(&self) -> &'static str;
    /// Returns the name by which a user finds a stored value.
    fn value_name(&self, key: &str) -> String;

    /// Begins to read the whole store, and abandons any compaction.
    fn load(&mut self) -> Job<Result<LoadedValues, String>>;
    fn note_merged(&mut self, merged: Merged, now: Duration);
    /// Keeps a value that the replica has rejected, so that the next one to start reports it.
    fn preserve(&self, _key: &str) {}
    /// Forgets the work on a state that the replica has discarded.
    fn note_reset(&mut self);
    /// Forgets the state's version, since a new instance of the replica counts differently.
    fn note_new_instance(&mut self);

    /// Begins to store the latest changes, or returns `None` if there are none.
    fn save(&mut self, cx: &mut Context) -> Option<SaveJob>;
    fn note_saved(&mut self, cx: &mut Context, is_stored: bool);

    /// Asks for a compaction, if the store needs one. If it `is_awaited`, it begins at once.
    fn request_compaction(&mut self, cx: &Context, is_awaited: bool);
    fn is_compacting(&self) -> bool;
    /// Begins a compaction only if it `may_begin`, and continues one in any case.
    fn compact(&mut self, cx: &mut Context, may_begin: bool, is_awaited: bool) -> CompactionProgress;
    fn note_state_saved(&mut self) {}
    fn abandon_compaction(&mut self);

    /// Precedes the polls of the jobs in each pass.
    fn begin_pass(&mut self, _cx: &Context) {}
    /// Queues the commands of the jobs.
    fn end_pass(&mut self, cx: &mut Context);
    /// Returns the time of the next timer.
    fn due(&self, may_compact: bool) -> Option<Duration>;
}
