//! Makes the instances of one store act as one replica while the broker is away.

use std::rc::Rc;

use dayfly_common::http::HostError;

use crate::clock::{now, steady, steady_ms};
use crate::routes::{is_host_route, is_monitoring};
use crate::runtime::HostRuntime;
use crate::state::saves::poll_job;
use crate::state::shared::missed_writes::WaitingRequest;

impl HostRuntime {
    /// Sets a request aside, and returns true, if the instance may lack a sibling's write.
    pub(crate) fn awaits_missed_writes(&mut self, id: u32) -> bool {
        self.check_broker();
        let (Some(store), Some(open)) = (self.storage.shared(), self.requests.open.get(&id)) else { return false };
        if is_host_route(&open.request.path) || is_monitoring(&open.request.path) {
            return false;
        }
        if let Some(link) = self.link.remote().filter(|link| !link.is_probing() && store.missed.wants_probe(steady())) {
            link.probe(steady_ms());
        }
        let must_wait = !store.missed.is_current(open.arrived);
        store.missed.waiting.extend(must_wait.then_some(WaitingRequest { id, arrived: open.arrived }));
        must_wait
    }

    /// Reads the store when that is due, and queues the requests that have waited. Returns whether
    /// there is new work.
    pub(super) fn advance_missed_writes(&mut self) -> bool {
        let is_serving = self.is_serving();
        if is_serving {
            self.check_broker();
        }
        let Some(store) = self.storage.shared() else { return false };
        if is_serving && store.missed.read_due().is_some_and(|at| at <= steady()) {
            let (checkpoints, received) = (Rc::clone(&store.saves.checkpoints), store.siblings.received.clone());
            store.missed.begin_read(Box::pin(async move { checkpoints.load_missed(&received).await }), steady());
        }
        let result = poll_job(&mut store.missed.job);
        if result.is_some() {
            store.missed.finish_read();
        }
        let current = store.missed.take_current();
        let has_worked = result.is_some() || !current.is_empty();
        match result {
            Some(Ok(loaded)) => self.merge_reread(loaded),
            Some(Err(reason)) => self.fail_read(&current, &reason),
            None => {}
        }
        self.requests.arrived.extend(current);
        has_worked
    }

    /// Fails the requests that have waited for the read, unless the broker can deliver the writes.
    fn fail_read(&mut self, requests: &[u32], reason: &str) {
        let reason = format!("cannot read the writes of other instances: {reason}");
        if self.is_broker_failing() {
            requests.iter().for_each(|id| self.respond(*id, HostError::no_replica(&reason)));
        }
        self.log("warn", reason);
    }

    fn check_broker(&mut self) {
        let is_failing = self.is_broker_failing();
        let Some(store) = self.storage.shared() else { return };
        if is_failing {
            store.missed.note_away(steady());
        } else if self.driver.is_complete() {
            store.missed.note_recovered(steady());
        }
    }

    fn is_broker_failing(&self) -> bool {
        self.driver.is_broker_away(now()) || self.driver.has_outage(now()) || self.link.blocked().is_some()
    }
}
