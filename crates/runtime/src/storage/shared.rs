//! A key-value store that short-lived instances share. It gets every write as a delta.
//! `hosts/spin/shared-store.md` describes the design.

mod missed_writes;
mod siblings;
mod turns;

use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::storage::LoadedValues;

use self::missed_writes::MissedWrites;
use self::siblings::Siblings;
use self::turns::{WriteTurns, WritingSiblings};
use super::job::{Job, job, poll_job};
use super::saves::SaveQueue;
use super::values::Values;
use crate::context::Context;
use crate::event::Event;

/// A delta waits this long for a further write, up to `COLLECT_MAX`.
const COLLECT_QUIET: Duration = Duration::from_millis(1);
const COLLECT_MAX: Duration = Duration::from_millis(4);
/// The longest `burst-ms` that is cut short. It is the default.
const SHORT_BURST_MS: u32 = 5;

pub struct SharedStore {
    pub(super) saves: SaveQueue<Values>,
    pub siblings: Siblings,
    pub turns: WriteTurns,
    pub missed: MissedWrites,
    /// A new instance's read of the deltas that were stored while it loaded.
    catch_up: Option<Job<Result<LoadedValues, String>>>,
    /// The writes that the next delta waits to collect.
    collecting: Option<CollectedWrites>,
}

struct CollectedWrites {
    first_at: Duration,
    until: Duration,
}

impl SharedStore {
    pub(super) fn new(saves: SaveQueue<Values>) -> Self {
        let (siblings, turns, missed) = Default::default();
        Self { saves, siblings, turns, missed, catch_up: None, collecting: None }
    }

    /// Notes a client's write, which is stored even if no response waits for that.
    pub fn note_write(&mut self, cx: &mut Context) {
        let (now, earlier) = (cx.clock.steady(), self.collecting.take());
        let first_at = earlier.map_or(now, |it| it.first_at);
        let until = (now + COLLECT_QUIET).min(first_at + COLLECT_MAX);
        (cx.deltas.is_wanted, self.collecting) = (true, Some(CollectedWrites { first_at, until }));
    }

    /// Returns whether writes must wait for further ones. A new write may begin such a wait.
    pub fn collects_writes(&mut self, has_new_write: bool, now: Duration) -> bool {
        if has_new_write {
            self.turns.begin_collecting(now);
        }
        self.turns.collects_until.is_some()
    }

    pub fn end_turn(&mut self, now: Duration) {
        self.turns.end(self.writing_siblings(now), now);
    }

    fn writing_siblings(&self, now: Duration) -> WritingSiblings {
        self.siblings.writing(&self.saves, now)
    }

    /// Handles a frame with the label `STAMP@ADDRESS`.
    pub fn note_stored_frame(&mut self, cx: &mut Context, label: &str, body: &[u8]) {
        self.siblings.note_frame(cx, &self.saves, label, body, self.missed.has_outage());
    }

    /// Sets a request aside, and returns true, if the instance may lack a sibling's write.
    pub fn postpones(&mut self, cx: &mut Context, id: u32, arrived: Duration) -> bool {
        if let Some(link) = cx.link.remote().filter(|it| !it.is_probing() && self.missed.wants_probe(cx.clock.steady()))
        {
            link.probe(cx.clock.steady_ms());
        }
        self.missed.postpones(id, arrived)
    }

    /// Notes whether the broker works.
    pub fn check_broker(&mut self, cx: &Context) {
        if is_broker_failing(cx) {
            self.missed.note_away(cx.clock.steady());
        } else if cx.driver.is_complete() {
            self.missed.note_recovered(cx.clock.steady());
        }
    }

    /// Returns the time of the next timer. Some timers run only while the replica `is_serving`.
    pub(super) fn due(&self, cx: &Context, is_serving: bool) -> Option<Duration> {
        let collected_at = self.collecting.as_ref().map(|it| it.until);
        let read_at = self.missed.read_due().filter(|_| is_serving);
        [collected_at, cx.deltas.due(), self.turns.collects_until, read_at].into_iter().flatten().min()
    }

    /// Begins a load, or a delta unless that waits for further writes. Returns true if there was
    /// nothing to store.
    pub(super) fn begin_job(&mut self, cx: &mut Context) -> bool {
        if self.saves.begin_load() {
            self.missed.note_load(cx.clock.steady());
        }
        self.collecting.take_if(|it| it.until <= cx.clock.steady());
        cx.clock.take_due(&mut self.turns.collects_until);
        if !self.saves.has_changes_due(cx) || self.collecting.is_some() {
            return false;
        }
        send_write_batch(cx);
        self.saves.begin_save(cx)
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.catch_up.is_some()
    }

    pub(super) fn begin_catch_up(&mut self) {
        if !self.saves.loader.is_recovering() {
            self.catch_up = Some(job(&self.saves.layout.checkpoints, async |it| it.load_new().await));
        }
    }

    /// Returns whether the read has finished.
    pub(super) fn advance_catch_up(&mut self, cx: &mut Context) -> bool {
        match poll_job(&mut self.catch_up) {
            None => return false,
            Some(Err(reason)) => cx.log("warn", reason),
            Some(Ok(loaded)) => {
                let stamps = self.saves.layout.checkpoints.stamps(&loaded);
                self.saves.merge_reread(cx, loaded);
                self.siblings.note_running(cx, &stamps);
            }
        }
        true
    }

    /// Returns whether there is new work.
    pub(super) fn advance(&mut self, cx: &mut Context, is_serving: bool) -> bool {
        self.saves.layout.compaction.siblings = self.writing_siblings(cx.clock.steady()).count;
        self.advance_missed_writes(cx, is_serving) | self.siblings.advance(cx, &self.saves)
    }

    /// Reads the store when that is due, and releases the requests that have waited.
    fn advance_missed_writes(&mut self, cx: &mut Context, is_serving: bool) -> bool {
        if is_serving {
            self.check_broker(cx);
            self.missed.begin_due_read(&self.saves.layout.checkpoints, &self.siblings.received, cx.clock.steady());
        }
        let (result, current) = (self.missed.poll(), self.missed.take_current());
        let has_worked = result.is_some() || !current.is_empty();
        match result {
            Some(Ok(loaded)) => self.saves.merge_reread(cx, loaded),
            Some(Err(reason)) => fail_read(cx, &current, &reason),
            None => {}
        }
        if !current.is_empty() {
            cx.events.push_back(Event::CaughtUp(current));
        }
        has_worked
    }
}

/// Ends the write batch that is about to be stored, unless the user has asked for long batches.
///
/// A batch that no response waits for is always sent. Running peers do not read the store, and this
/// instance may be dropped right after the response.
fn send_write_batch(cx: &mut Context) {
    let is_due = cx.driver.unanswered() == 0 || cx.settings.config.burst_ms <= SHORT_BURST_MS;
    if is_due && cx.driver.is_awake() {
        cx.call(|replica| replica.send_burst());
    }
}

/// Fails the requests that have waited for the read, unless the broker can deliver the writes.
fn fail_read(cx: &mut Context, requests: &[u32], reason: &str) {
    let reason = format!("cannot read the writes of other instances: {reason}");
    if is_broker_failing(cx) {
        cx.events.extend(requests.iter().map(|id| Event::Rejected(*id, HostError::no_replica(&reason))));
    }
    cx.log("warn", reason);
}

fn is_broker_failing(cx: &Context) -> bool {
    cx.driver.is_broker_away(cx.clock.now()) || cx.driver.has_outage(cx.clock.now()) || cx.link.blocked().is_some()
}
