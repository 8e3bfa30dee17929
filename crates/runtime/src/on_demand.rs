//! Starts the replica of an instance that runs on demand, and makes it leave when it is idle.

use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::settings::table;
use dayfly_common::short::has_urgent_work;

use crate::clock::{now, steady, steady_ms};
use crate::replica::shared_store;
use crate::runtime::{HostRuntime, PendingOperation, new_driver};
use crate::state::lifecycle::RuntimePhase;

/// How long an idle replica keeps trying to send its writes. They are in the store already.
const SEND_MAX: Duration = Duration::from_secs(5);
/// How long unfinished work can keep an idle replica awake: enough for two webhook calls.
const WORK_MAX: Duration = Duration::from_secs(30);
/// How often an idle replica checks whether that work has finished.
const WORK_CHECK: Duration = Duration::from_millis(50);
/// How often a bootstrapping replica checks that a peer can still serve it.
const RECOUNT_EVERY: Duration = Duration::from_millis(200);
/// After a longer load, the state of the connection is no longer known.
const QUICK_LOAD_MAX: Duration = Duration::from_millis(250);

impl HostRuntime {
    /// Abandons a start before the replica exists. The next request tries again.
    pub(crate) fn abandon_start(&mut self, reason: &str) {
        self.log("error", reason);
        self.link.remote().into_iter().for_each(|link| link.abort());
        (self.lifecycle.phase, self.link_error, self.storage.announce_at) = (RuntimePhase::Idle, None, None);
        self.driver = new_driver(&self.settings);
        while let Some((&id, _)) = self.requests.open.first_key_value() {
            self.respond(id, HostError::no_replica(reason));
        }
    }

    /// Makes the first writes wait for a probe or a connection attempt if the load was slow. A load
    /// blocks the instance, which can then have missed the end of its connection.
    pub(crate) fn recheck_link_after_load(&mut self) {
        let was_slow = steady() > self.lifecycle.load_began + QUICK_LOAD_MAX;
        if let Some(link) = self.link.remote().filter(|_| was_slow && self.settings.is_on_demand()) {
            link.probe(steady_ms());
            self.requests.awaits_reconnect |= !self.driver.is_linked();
        }
    }

    /// Returns whether writes wait to learn if there is a connection. One that is applied without
    /// a connection fails as unconfirmed, however soon the next one opens.
    pub(crate) fn is_link_in_doubt(&mut self) -> bool {
        let is_probing = self.link.remote().is_some_and(|link| link.is_probing());
        self.requests.awaits_reconnect || (is_probing && self.settings.is_on_demand())
    }

    /// Counts the peers that can serve the bootstrap again, since Spin drops them without notice.
    pub(crate) fn recount_servers(&mut self) {
        let is_bootstrapping = self.is_serving() && self.driver.is_linked() && !self.driver.is_complete();
        if !(is_bootstrapping && self.settings.shares_store()) {
            self.lifecycle.recount_at = None;
        } else if *self.lifecycle.recount_at.get_or_insert_with(|| steady() + RECOUNT_EVERY) <= steady() {
            self.lifecycle.recount_at = Some(steady() + RECOUNT_EVERY);
            self.link.remote().into_iter().for_each(|link| link.count_servers());
        }
    }

    pub(crate) fn note_servers(&mut self, count: u32) {
        if count == 0 && self.is_serving() {
            self.take(shared_store::end_search());
        }
    }

    /// Restarts the idle timer, because a request has finished.
    pub(crate) fn note_activity(&mut self) {
        if let Some(idle_ms) = self.settings.values.number_given(&table::IDLE_MS) {
            // Requests that arrive during a standby reach the instance only afterwards.
            let standby = self.storage.siblings.turns.standby_left(steady()).map(|left| left + WORK_CHECK);
            let idle_at = steady() + Duration::from_millis(idle_ms).max(standby.unwrap_or_default());
            self.lifecycle.idle = Some((idle_at, idle_at + WORK_MAX));
        }
    }

    /// Returns when the replica counts as idle.
    pub(crate) fn idle_at(&self) -> Option<Duration> {
        let (idle_at, _) = self.lifecycle.idle?;
        (self.requests.open.is_empty() && self.is_serving()).then_some(idle_at)
    }

    /// Begins to leave the cluster if the replica is idle, and returns whether it has.
    pub(crate) fn leave_if_idle(&mut self) -> bool {
        let is_idle = self.idle_at().is_some_and(|at| at <= steady());
        let Some((_, at_latest)) = self.lifecycle.idle.take_if(|_| is_idle) else { return false };
        let is_calling = self.operations.values().any(PendingOperation::is_for_call);
        let is_busy = is_calling || self.driver.is_compacting() || self.storage.compaction.is_active();
        if steady() < at_latest && (is_busy || !self.driver.is_quiet() && has_urgent_work(&self.status())) {
            self.lifecycle.idle = Some((steady() + WORK_CHECK, at_latest));
            return false;
        }
        self.driver.leave(SEND_MAX, now());
        true
    }

    /// Returns whether requests would wait for the store or fail. Waits for the broker do not
    /// count, because they have their own timeouts.
    pub fn is_stalled(&self) -> bool {
        self.storage.announce_at.is_some() || self.lifecycle.phase > RuntimePhase::Running
    }
}
