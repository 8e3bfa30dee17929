//! Tracks which triggers are waiting for their threshold. When a trigger reaches it, schedules the
//! requests that ask a replica to fire the trigger.
//!
//! Trigger definitions are replicated, and so are *run records*, which track the attempts to fire a
//! trigger. Until the first run record is written, each replica knows only from its own checks that
//! a threshold was reached. `replica/triggers.rs` sends the requests and executes the actions.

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
use crate::values::catalog::SystemCatalog;
use crate::views::ViewRegistry;
use definition::TriggerDefinition;
use run::TriggerRun;
use waiting::WaitingTriggers;

/// Maximum number of triggers, including those that have already fired.
pub const TRIGGERS_MAX: usize = 10_000;
/// Initial delay before a request to fire a trigger is resent, if no replica has recorded an
/// attempt. Doubles on every retry, up to `RESEND_MAX_MS`.
const RESEND_MS: u64 = 2_000;
const RESEND_MAX_MS: u64 = 32_000;

/// A trigger's definition and the latest record of the attempts to fire it, as read from the store.
pub(crate) struct StoredTrigger<'s> {
    pub id: u64,
    /// The definition as JSON.
    pub definition: &'s str,
    pub run: Option<TriggerRun>,
    /// All ids of this trigger. There are several if replicas stored the same definition
    /// concurrently.
    ids: Vec<u64>,
}

impl<'s> StoredTrigger<'s> {
    pub fn load(store: &'s Store, name: &str) -> Option<Self> {
        let versions = || catalog::versions(store, SystemCatalog::Triggers, name);
        let latest = versions().max()?;
        let ids: Vec<u64> =
            versions().filter(|version| version.body == latest.body).map(|version| version.id).collect();
        let runs =
            catalog::versions(store, SystemCatalog::Runs, name).filter_map(|version| TriggerRun::parse(version.body));
        let run = runs.filter(|run| ids.contains(&run.id)).max();
        // If replicas stored the same definition concurrently, use the earliest version's id. A
        // replica may already have fired that version without knowing about the others.
        let earliest = versions().filter(|version| version.body == latest.body).min()?;
        Some(Self { id: run.as_ref().map_or(earliest.id, |run| run.id), definition: latest.body, run, ids })
    }

    /// Returns whether `id` is one of this trigger's ids and the trigger has not completed.
    pub fn is_open(&self, id: u64) -> bool {
        self.ids.contains(&id) && self.run.as_ref().is_none_or(|run| !run.is_done)
    }
}

/// A trigger that has reached its threshold but whose action has not succeeded yet.
struct DueTrigger {
    id: u64,
    attempts: u32,
    /// Earliest time at which the next attempt may start.
    not_before: Timestamp,
    /// Number of times that this replica has asked the cluster to make the current attempt.
    requests_sent: u32,
    request_at: Timestamp,
}

/// A message that asks one replica of the cluster to fire a trigger.
pub(crate) struct FireRequest {
    pub name: Rc<str>,
    pub id: u64,
    /// Whether to route the request to the combiner. Every second request goes to any replica
    /// instead, in case the combiner is stalled or cannot reach the trigger's target.
    pub is_for_combiner: bool,
}

/// The local scheduling state of all triggers that have not completed.
#[derive(Default)]
pub(crate) struct TriggerScheduler {
    waiting: WaitingTriggers,
    due: BTreeMap<Rc<str>, DueTrigger>,
}

impl TriggerScheduler {
    /// Returns the number of triggers that wait for their threshold and the number that are due to
    /// fire.
    pub fn counts(&self) -> (usize, usize) {
        (self.waiting.len(), self.due.len())
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether a trigger's key or view has changed since its threshold was last checked.
    pub fn has_unchecked(&self) -> bool {
        self.waiting.has_unchecked()
    }

    /// Returns how many triggers may have reached their threshold without this replica noticing.
    pub fn unchecked_count(&self, views: &ViewRegistry) -> usize {
        self.waiting.unchecked_count(views)
    }

    pub fn has_work(&self) -> bool {
        self.has_unchecked() || !self.due.is_empty()
    }

    /// Reloads a trigger after its definition or its recorded progress has changed. `delay_ms` is
    /// jitter, so that replicas do not all request the firing at once.
    pub fn reload(&mut self, store: &Store, name: &Rc<str>, now: Timestamp, delay_ms: u64) {
        self.waiting.remove(name);
        let previous = self.due.remove(name);
        let Some(stored) = StoredTrigger::load(store, name).filter(|stored| stored.is_open(stored.id)) else { return };
        if let Some(run) = &stored.run {
            let not_before = run.next_attempt(now);
            let due = DueTrigger {
                id: run.id,
                attempts: run.attempts,
                not_before,
                requests_sent: 0,
                request_at: not_before.max(now).plus_ms(delay_ms),
            };
            self.due.insert(Rc::clone(name), due);
        } else if let Some(due) = previous.filter(|due| stored.is_open(due.id)) {
            // A trigger that has reached its threshold must still fire, even if the value has since
            // dropped below the threshold.
            self.due.insert(Rc::clone(name), due);
        } else if let Ok(TriggerDefinition { when, .. }) = TriggerDefinition::parse(stored.definition) {
            self.waiting.insert(name, stored.id, when);
        }
    }

    /// Records that the key or view called `subject` has changed.
    pub fn mark_changed(&mut self, subject: &Rc<str>) {
        self.waiting.mark_changed(subject);
    }

    /// Marks the triggers that have reached their thresholds as due.
    pub fn check(&mut self, store: &Store, views: &ViewRegistry, now: Timestamp, mut delay_ms: impl FnMut() -> u64) {
        for (name, id) in self.waiting.take_reached(store, views) {
            self.due.insert(
                name,
                DueTrigger { id, attempts: 0, not_before: now, requests_sent: 0, request_at: now.plus_ms(delay_ms()) },
            );
        }
    }

    pub fn next_request_at(&self) -> Option<Timestamp> {
        self.due.values().map(|due| due.request_at).min()
    }

    /// Returns the requests to fire triggers that must be sent now. If `is_final` is set, this
    /// replica may not run again. First-time requests are then returned early, since no other
    /// replica may have noticed that the threshold was reached.
    pub fn take_requests(&mut self, now: Timestamp, is_final: bool) -> Vec<FireRequest> {
        let is_time = |due: &DueTrigger| due.request_at <= now || (is_final && due.attempts + due.requests_sent == 0);
        let requests = self.due.iter_mut().filter(|(_, due)| is_time(due)).map(|(name, due)| {
            let is_for_combiner = (due.attempts ^ due.requests_sent) & 1 == 0;
            due.request_at = now.plus_ms((RESEND_MS << due.requests_sent.min(8)).min(RESEND_MAX_MS));
            due.requests_sent += 1;
            FireRequest { name: Rc::clone(name), id: due.id, is_for_combiner }
        });
        requests.collect()
    }

    /// Returns whether the next attempt must wait, because the previous one is still running or in
    /// backoff.
    pub fn is_too_early(&self, name: &str, now: Timestamp) -> bool {
        self.due.get(name).is_some_and(|due| due.attempts > 0 && now < due.not_before)
    }

    /// Returns whether a trigger is about to fire, in which case a serverless replica should stay
    /// awake.
    pub fn is_imminent(&self, now: Timestamp) -> bool {
        self.due.values().any(|due| due.requests_sent <= 1 && due.request_at <= now.plus_ms(RESEND_MS))
    }
}
