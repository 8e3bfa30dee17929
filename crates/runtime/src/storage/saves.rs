//! The queue of loads and saves that every store has, and the output that waits for them.

use std::mem::take;
use std::time::Duration;

use dayfly_common::storage::{DeltaStamp, LoadedValues};
use dayfly_driver::Lease;

use super::job::{Job, poll_job};
use super::layout::{CompactionProgress, Layout, SaveJob};
use super::loading::Loader;
use crate::context::Context;
use crate::event::{Event, HeldOutput};
use crate::failure::FailureKind;

pub const STATE_DROPPED: &str = "the replica dropped its state after a long freeze";
/// How long a freeze waits for a compaction. No request is served meanwhile.
const FREEZE_COMPACTION_MAX: Duration = Duration::from_secs(5);
/// The same for a shutdown. Many supervisors kill a process after 30 s.
const SHUTDOWN_COMPACTION_MAX: Duration = Duration::from_secs(20);

/// A request to store the whole state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SaveRequest {
    Periodic,
    /// The driver's last save before a freeze or shutdown.
    Final,
    /// A request to `/v1/save`, with its id.
    Forced(u32),
}

/// Something that waits for the next save.
enum Waiter {
    Output(HeldOutput),
    Compaction,
    Save(SaveRequest),
}

/// Runs one load or save at a time, so that a crash leaves no gap, and a compaction beside it.
pub struct SaveQueue<L: Layout + ?Sized = dyn Layout> {
    pub loader: Loader,
    /// Whether the driver waits for its last save before a freeze or shutdown.
    pub is_final: bool,
    /// The stamp of this instance's latest delta.
    pub last_stamp: Option<DeltaStamp>,
    load: Option<Job<Result<LoadedValues, String>>>,
    save: Option<SaveJob>,
    /// What waits for that save.
    saving: Vec<Waiter>,
    /// What waits for the next save to begin.
    waiters: Vec<Waiter>,
    /// The saves that wait for the compaction, so that a key rotation has a known end.
    compacting: Vec<SaveRequest>,
    /// When they stop waiting, if one of them is the last before a freeze or shutdown.
    pub compacting_until: Option<Duration>,
    /// The number of the replica's resets that have been handled.
    resets: u64,
    pub layout: L,
}

impl<L: Layout> SaveQueue<L> {
    pub fn new(layout: L, cx: &Context) -> Self {
        Self {
            loader: Loader::default(),
            is_final: false,
            last_stamp: None,
            load: None,
            save: None,
            saving: Vec::new(),
            waiters: Vec::new(),
            compacting: Vec::new(),
            compacting_until: None,
            resets: cx.state.resets,
            layout,
        }
    }
}

impl<L: Layout + ?Sized> SaveQueue<L> {
    pub fn is_idle(&self) -> bool {
        self.load.is_none() && self.save.is_none() && !self.loader.is_merging()
    }

    pub fn hold(&mut self, output: HeldOutput) {
        self.waiters.push(Waiter::Output(output));
    }

    pub fn request_save(&mut self, request: SaveRequest) {
        self.waiters.push(Waiter::Save(request));
        self.is_final |= request == SaveRequest::Final && self.loader.is_loaded();
    }

    /// Fails what can no longer be saved, if the replica has discarded its state. Any call into the
    /// replica can cause that, so this must precede each use of the state.
    pub fn check_reset(&mut self, cx: &mut Context) {
        if std::mem::replace(&mut self.resets, cx.state.resets) == cx.state.resets {
            return;
        }
        self.loader.note_reset();
        self.layout.note_reset();
        self.is_final = false;
        // The replica may reuse the ids of calls.
        self.waiters.retain(|waiter| !matches!(waiter, Waiter::Output(HeldOutput::Call(_))));
        let waiters = take(&mut self.waiters);
        self.release(cx, waiters, Some(STATE_DROPPED));
        self.finish_compacting_saves(cx, Some(STATE_DROPPED));
    }

    /// Begins to read the whole store if that was requested, and returns whether it has.
    pub fn begin_load(&mut self) -> bool {
        let is_due = self.loader.announce_at().is_some() && self.is_idle();
        if is_due {
            self.load = Some(self.layout.load());
        }
        is_due
    }

    /// Returns the message for a load that has failed.
    pub fn load_error(&self, reason: &str) -> String {
        format!("cannot load the state from {}: {reason}", self.layout.name())
    }

    pub fn finish_load(&mut self, cx: &mut Context, loaded: LoadedValues) -> Result<(), String> {
        self.loader.finish(cx, &mut self.layout, loaded).map_err(|reason| self.load_error(&reason))
    }

    pub fn merge_reread(&mut self, cx: &mut Context, loaded: LoadedValues) {
        self.loader.merge_reread(cx, &self.layout, loaded);
    }

    /// Returns whether the replica must not be called before [`Self::advance_recovery`].
    pub fn is_recovery_due(&self, cx: &Context) -> bool {
        self.loader.is_recovering() && cx.driver.is_complete()
    }

    /// Ends the recovery if the bootstrap has finished. Returns whether it has.
    pub fn advance_recovery(&mut self, cx: &mut Context) -> bool {
        if !self.is_recovery_due(cx) {
            return false;
        }
        match self.loader.recover(cx, &mut self.layout) {
            Err(reason) => cx.fail(FailureKind::Data, reason),
            Ok(()) => {
                // The journal lacks the recovered data, so no delta may be stored before a
                // checkpoint.
                cx.deltas.is_behind = true;
                self.request_save(SaveRequest::Periodic);
                cx.log("warn", "recovered the damaged data from a peer or the broker log");
            }
        }
        true
    }

    /// Returns whether the latest changes must be stored, and no other job is in the way.
    pub fn has_changes_due(&self, cx: &Context) -> bool {
        (cx.deltas.is_wanted || !self.waiters.is_empty()) && self.loader.is_loaded() && self.is_idle()
    }

    /// Begins to store the latest changes if that is due. Returns true if there were none.
    pub fn begin_save(&mut self, cx: &mut Context) -> bool {
        self.check_reset(cx);
        if !self.has_changes_due(cx) {
            return false;
        }
        cx.deltas.note_taken();
        (self.save, self.saving) = (self.layout.save(cx), take(&mut self.waiters));
        if self.save.is_none() {
            self.release_saved(cx);
        }
        self.save.is_none()
    }

    /// Continues the load or save. Returns whether it has made progress.
    pub fn poll(&mut self, cx: &mut Context) -> bool {
        if self.loader.is_merging() {
            let merged = self.loader.continue_merge(cx, &mut self.layout);
            merged.unwrap_or_else(|reason| cx.fail(FailureKind::Data, self.load_error(&reason)));
            return true;
        }
        if let Some(loaded) = poll_job(&mut self.load) {
            cx.events.push_back(Event::Loaded(loaded));
            return true;
        }
        let Some(result) = poll_job(&mut self.save) else { return false };
        cx.deltas.is_behind = result.is_err();
        self.layout.note_saved(cx, result.is_ok());
        match result {
            Ok(stamp) => {
                if matches!(cx.deltas.last_save.replace(Ok(())), Some(Err(_))) {
                    cx.log("warn", "state is being saved again");
                }
                self.last_stamp = stamp.or(self.last_stamp.take());
                self.release_saved(cx);
            }
            Err(reason) => self.fail_save(cx, reason),
        }
        true
    }

    fn release_saved(&mut self, cx: &mut Context) {
        cx.deltas.note_stored();
        let waiters = take(&mut self.saving);
        self.release(cx, waiters, None);
    }

    fn fail_save(&mut self, cx: &mut Context, reason: String) {
        cx.counters.store_errors += 1;
        if !matches!(cx.deltas.last_save.replace(Err(reason.clone())), Some(Err(_))) {
            cx.log("error", format!("cannot save the state to {}: {reason}", self.layout.name()));
        }
        // Another attempt would double the wait for a store that does not respond.
        let waiters = self.saving.drain(..).chain(self.waiters.drain(..)).collect();
        self.release(cx, waiters, Some(&reason));
    }

    fn release(&mut self, cx: &mut Context, waiters: Vec<Waiter>, error: Option<&str>) {
        for waiter in waiters {
            match (waiter, error) {
                (Waiter::Output(output), _) => cx.events.push_back(Event::Saved(output, error.map(str::to_owned))),
                (Waiter::Compaction, None) => self.layout.note_state_saved(),
                (Waiter::Compaction, Some(reason)) => self.fail_compaction(cx, reason),
                (Waiter::Save(request), None) => self.continue_with_compaction(cx, request),
                (Waiter::Save(request), Some(_)) => self.finish_save_request(cx, request, error),
            }
        }
    }

    /// Continues a save whose changes are stored.
    fn continue_with_compaction(&mut self, cx: &mut Context, request: SaveRequest) {
        let waits = match request {
            SaveRequest::Periodic => false,
            SaveRequest::Final => self.is_whole(cx) && (!self.compacting.is_empty() || may_be_last(cx)),
            SaveRequest::Forced(_) => self.is_whole(cx),
        };
        if request == SaveRequest::Final {
            let limit = if cx.state.is_leaving { SHUTDOWN_COMPACTION_MAX } else { FREEZE_COMPACTION_MAX };
            (cx.deltas.has_stored_all, self.compacting_until) = (true, waits.then(|| cx.clock.steady() + limit));
        }
        self.layout.request_compaction(cx, waits);
        if waits {
            self.compacting.push(request);
        } else {
            self.finish_save_request(cx, request, None);
        }
    }

    fn finish_save_request(&mut self, cx: &mut Context, request: SaveRequest, error: Option<&str>) {
        match request {
            SaveRequest::Forced(id) => {
                cx.events.push_back(Event::Saved(HeldOutput::ForcedSave(id), error.map(str::to_owned)));
            }
            SaveRequest::Periodic | SaveRequest::Final => cx.driver.saved(error.is_none(), cx.clock.now()),
        }
        self.is_final &= request != SaveRequest::Final;
    }

    /// Returns whether the replica has both the stored state and the whole database.
    pub fn is_whole(&self, cx: &Context) -> bool {
        self.loader.is_loaded() && cx.driver.is_complete()
    }

    /// Begins or continues a compaction. Returns whether a part of it has finished.
    pub fn advance_compaction(&mut self, cx: &mut Context, may_begin: bool) -> bool {
        match self.layout.compact(cx, may_begin, !self.compacting.is_empty()) {
            CompactionProgress::Waits => return self.finish_if_compacted(cx),
            CompactionProgress::Advanced => {}
            CompactionProgress::NeedsSave if self.loader.is_loaded() => self.waiters.push(Waiter::Compaction),
            CompactionProgress::NeedsSave => self.fail_compaction(cx, STATE_DROPPED),
            CompactionProgress::NeedsMerge(loaded) => self.merge_reread(cx, loaded),
            CompactionProgress::Failed(reason) => self.fail_compaction(cx, &reason),
        }
        self.finish_if_compacted(cx);
        true
    }

    fn finish_if_compacted(&mut self, cx: &mut Context) -> bool {
        if !self.layout.is_compacting() {
            return self.finish_compacting_saves(cx, None);
        }
        if !cx.clock.take_due(&mut self.compacting_until) {
            return false;
        }
        // The state is stored, and the compaction continues when the replica wakes.
        self.compacting.retain(|request| *request != SaveRequest::Final);
        self.finish_save_request(cx, SaveRequest::Final, None);
        self.finish_compacting_saves(cx, Some("the replica was suspended before the compaction had finished"));
        true
    }

    fn fail_compaction(&mut self, cx: &mut Context, reason: &str) {
        self.layout.abandon_compaction();
        cx.counters.store_errors += 1;
        cx.log("warn", format!("cannot compact {}: {reason}", self.layout.name()));
        self.finish_compacting_saves(cx, Some(reason));
    }

    /// Returns whether any save has waited for the compaction.
    fn finish_compacting_saves(&mut self, cx: &mut Context, error: Option<&str>) -> bool {
        self.compacting_until = None;
        let requests = take(&mut self.compacting);
        requests.iter().for_each(|request| self.finish_save_request(cx, *request, error));
        !requests.is_empty()
    }
}

/// Returns whether there may be no other replica to leave a compaction to. The instances of a
/// shared store have successors, and so have the replicas that a process freezes itself.
fn may_be_last(cx: &Context) -> bool {
    let is_emulated = matches!(cx.settings.policy.lease, Lease::Invoked { .. }) && !cx.state.is_leaving;
    !(cx.settings.shares_store() || is_emulated && cx.settings.directory().is_some())
}
