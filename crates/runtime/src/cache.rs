//! Lets a host cache the results of reads, by telling it which ones are out of date. Each tracked
//! read is a watch that fires once.

use std::mem::take;

use crate::clock::{steady, wall_ms};
use crate::message;
use crate::replica::api::Request;
use crate::replica::changes;
use crate::runtime::HostRuntime;

/// A read that costs little, because it names no type.
const CHEAP_READ: &str = "/v1/data/-/-";

fn read(target: String) -> Request {
    message::request("GET".to_owned(), target, Vec::new())
}

impl HostRuntime {
    /// Starts tracking the result of a `GET`, and returns the id under which it is reported.
    pub fn track_read(&mut self, target: String) -> u64 {
        let id = changes::watch(&read(target));
        self.watches.tracked.insert(id);
        id
    }

    /// Stops tracking a read. Unknown ids are ignored.
    pub fn untrack_read(&mut self, id: u64) {
        if self.watches.tracked.remove(&id) {
            changes::unwatch(id);
        }
    }

    /// Returns the tracked reads that may have changed, or `None` if a read would have to wait.
    pub fn outdated_reads(&mut self) -> Option<Vec<u64>> {
        let request = read(CHEAP_READ.to_owned());
        if !self.can_read_now(&request) {
            return None;
        }
        // TTLs run out only when the replica sees the time. While awake, it asks for a tick then.
        let (now_ms, is_running) = (wall_ms(), self.driver.is_awake() && self.driver.is_complete());
        let checked_ms = std::mem::replace(&mut self.watches.checked_ms, now_ms);
        let is_current = is_running && self.next_tick().is_some_and(|at| (checked_ms..at).contains(&now_ms));
        let is_partial = !is_current && message::header(&self.invoke(&request).0.headers, "dayfly-complete").is_some();
        if is_partial || self.has_new_effects {
            return None;
        }
        self.collect_changes();
        self.watches.due().is_none_or(|at| at > steady()).then(|| take(&mut self.watches.outdated))
    }

    /// Passes the replica's changes on to the tracked reads and the watches.
    pub(crate) fn collect_changes(&mut self) {
        let changed = changes::changed();
        for id in changed.iter().filter(|id| self.watches.tracked.remove(id)) {
            changes::unwatch(*id);
            self.watches.outdated.push(*id);
        }
        self.watches.reads.note_changes(&changed, steady());
    }
}
