//! Triggers: which are waiting for their bounds, and when those that are due are to be handed to a replica.
//!
//! Definitions and runs are replicated. Whether a bound was reached is local until a run says so. `replica/triggers.rs` does the sending
//! and the acting.

pub mod call;
pub(crate) mod definition;
pub(crate) mod run;
pub mod url;
mod waiting;

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::store::Store;
use crate::time::Timestamp;
use crate::types::catalog;
use crate::values::catalog::Catalog;
use crate::views::Views;
use definition::Definition;
use run::Run;
use waiting::Waiting;

/// The most triggers, with those that are done.
pub const TRIGGERS_MAX: usize = 10_000;
/// How long a replica waits for a run before it asks again: doubled each time, up to the maximum.
const ASK_AGAIN_MS: u64 = 2_000;
const ASK_AGAIN_MAX_MS: u64 = 32_000;

/// A trigger as the store has it.
pub(crate) struct Stored<'s> {
    pub id: u64,
    /// JSON.
    pub definition: &'s str,
    pub run: Option<Run>,
    /// Replicas that got the same definition concurrently gave it an id each. It is one trigger all the same.
    ids: Vec<u64>,
}

impl<'s> Stored<'s> {
    pub fn of(store: &'s Store, name: &str) -> Option<Self> {
        let versions = || catalog::versions(store, Catalog::Triggers, name);
        let latest = versions().max()?;
        let ids: Vec<u64> =
            versions().filter(|version| version.body == latest.body).map(|version| version.id).collect();
        let runs = catalog::versions(store, Catalog::Runs, name).filter_map(|version| Run::parse(version.body));
        let run = runs.filter(|run| ids.contains(&run.id)).max();
        // The earliest is the one that a replica may have acted on without knowing the others.
        let earliest = versions().filter(|version| version.body == latest.body).min()?;
        Some(Self { id: run.as_ref().map_or(earliest.id, |run| run.id), definition: latest.body, run, ids })
    }

    /// Whether it is the trigger with this id, and is not done.
    pub fn is_open(&self, id: u64) -> bool {
        self.ids.contains(&id) && self.run.as_ref().is_none_or(|run| !run.is_done)
    }
}

/// A trigger that has reached its bound and is not done.
struct Due {
    id: u64,
    attempts: u32,
    /// No replica is to act before.
    not_before: Timestamp,
    /// How often this replica has asked for the present attempt, and when it does so next.
    asked: u32,
    ask_at: Timestamp,
}

/// A request that some replica is to act.
pub(crate) struct Ask {
    pub name: Rc<str>,
    pub id: u64,
    /// Every other one goes around the combiner, which may be stalled, or unable to make the call.
    pub is_for_combiner: bool,
}

/// The triggers that are not done.
#[derive(Default)]
pub(crate) struct Triggers {
    waiting: Waiting,
    due: BTreeMap<Rc<str>, Due>,
}

impl Triggers {
    /// How many wait for their bounds, and how many for a replica to act.
    pub fn counts(&self) -> (usize, usize) {
        (self.waiting.len(), self.due.len())
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the subject of some trigger has changed since its bound was checked.
    pub fn has_unchecked(&self) -> bool {
        self.waiting.has_unchecked()
    }

    pub fn has_work(&self) -> bool {
        self.has_unchecked() || !self.due.is_empty()
    }

    /// Reads a trigger again whose definition or run has changed. `delay_ms` keeps replicas from asking all at once.
    pub fn reload(&mut self, store: &Store, name: &Rc<str>, now: Timestamp, delay_ms: u64) {
        self.waiting.remove(name);
        let former = self.due.remove(name);
        let Some(stored) = Stored::of(store, name).filter(|stored| stored.is_open(stored.id)) else { return };
        if let Some(run) = &stored.run {
            let not_before = run.next_attempt(now);
            let due = Due {
                id: run.id,
                attempts: run.attempts,
                not_before,
                asked: 0,
                ask_at: not_before.max(now).plus_ms(delay_ms),
            };
            self.due.insert(Rc::clone(name), due);
        } else if let Some(due) = former.filter(|due| stored.is_open(due.id)) {
            // The value may have fallen back since.
            self.due.insert(Rc::clone(name), due);
        } else if let Ok(Definition { when, .. }) = Definition::parse(stored.definition) {
            self.waiting.insert(name, stored.id, when);
        }
    }

    /// Notes that a key or a view of this name has changed.
    pub fn note(&mut self, subject: &Rc<str>) {
        self.waiting.note(subject);
    }

    /// Finds those that have reached their bounds.
    pub fn check(&mut self, store: &Store, views: &Views, now: Timestamp, mut delay_ms: impl FnMut() -> u64) {
        for (name, id) in self.waiting.take_reached(store, views) {
            self.due.insert(name, Due { id, attempts: 0, not_before: now, asked: 0, ask_at: now.plus_ms(delay_ms()) });
        }
    }

    pub fn next_ask(&self) -> Option<Timestamp> {
        self.due.values().map(|due| due.ask_at).min()
    }

    /// The requests to send now. `is_last_chance`: also those for bounds that perhaps no other replica has seen reached.
    pub fn take_asks(&mut self, now: Timestamp, is_last_chance: bool) -> Vec<Ask> {
        let is_time = |due: &Due| due.ask_at <= now || (is_last_chance && due.attempts + due.asked == 0);
        let asks = self.due.iter_mut().filter(|(_, due)| is_time(due)).map(|(name, due)| {
            let is_for_combiner = (due.attempts ^ due.asked) & 1 == 0;
            due.ask_at = now.plus_ms((ASK_AGAIN_MS << due.asked.min(8)).min(ASK_AGAIN_MAX_MS));
            due.asked += 1;
            Ask { name: Rc::clone(name), id: due.id, is_for_combiner }
        });
        asks.collect()
    }

    /// Whether an attempt would be too early: the last may still be under way, or has just failed.
    pub fn is_too_early(&self, name: &str, now: Timestamp) -> bool {
        self.due.get(name).is_some_and(|due| due.attempts > 0 && now < due.not_before)
    }

    /// Whether an attempt is about to be made, for which a function should stay awake.
    pub fn is_imminent(&self, now: Timestamp) -> bool {
        self.due.values().any(|due| due.asked <= 1 && due.ask_at <= now.plus_ms(ASK_AGAIN_MS))
    }
}
