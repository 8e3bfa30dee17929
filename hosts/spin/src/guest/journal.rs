//! Stores the changes of the state in the key-value store, in the order in which they happened.
//!
//! Spin 4.0 drops an instance as soon as its last response is sent, so background work cannot be
//! relied on: a request task stores whatever its response depends on before it returns.

use std::collections::VecDeque;

use dayfly_host::storage::{BUNDLE_BYTES_MAX, Part};

use super::bindings::dayfly::replica::journal;
use super::clock::{now_ms, pause};
use super::host::{CONFIRM_MS, Host};
use super::life::{shelved, tell};

/// The most bytes of deltas to keep while the store is failing. A checkpoint replaces more.
const BACKLOG_BYTES_MAX: usize = 4 << 20;

/// The changes that were taken from the component and are not stored yet. They are numbered from 1.
#[derive(Default)]
pub struct Backlog {
    /// The last deltas, up to number `recorded`.
    deltas: VecDeque<Vec<Part>>,
    recorded: u64,
    /// All changes up to this number are stored.
    stored: u64,
    /// The changes up to this number have no delta, so only a checkpoint can store them.
    needs_checkpoint: u64,
    /// Only one task stores at a time, or a later delta could outlive an earlier one.
    is_storing: bool,
    failures: u64,
    /// The reason for the last failure.
    error: String,
}

impl Backlog {
    /// Whether all recorded changes are stored.
    pub fn is_empty(&self) -> bool {
        self.stored == self.recorded
    }

    /// Fails all tasks that wait for the store. The changes are retried later.
    pub fn fail(&mut self, error: String) {
        if error != self.error {
            tell(&error);
        }
        self.failures += 1;
        self.error = error;
    }

    /// Adds a result of `journal.take`.
    fn push(&mut self, delta: Option<Vec<Part>>) {
        if delta.as_ref().is_some_and(Vec::is_empty) {
            return;
        }
        self.recorded += 1;
        let is_full = self.deltas.iter().flatten().map(Part::stored_bytes).sum::<usize>() > BACKLOG_BYTES_MAX;
        match delta.filter(|_| !is_full) {
            Some(delta) => self.deltas.push_back(delta),
            None => {
                self.deltas.clear();
                self.needs_checkpoint = self.recorded;
            }
        }
    }

    /// Returns the oldest deltas that fit into one value, and the number of the last of them. A
    /// delta is never split.
    fn next_value(&self) -> (Vec<Part>, u64) {
        let (mut parts, mut bytes, mut last) = (Vec::new(), 0, self.stored);
        for delta in &self.deltas {
            bytes += delta.iter().map(Part::stored_bytes).sum::<usize>();
            if bytes >= BUNDLE_BYTES_MAX && !parts.is_empty() {
                break;
            }
            parts.extend_from_slice(delta);
            last += 1;
        }
        (parts, last)
    }

    fn note_stored(&mut self, last: u64) {
        self.stored = last;
        while self.deltas.len() as u64 > self.recorded - last {
            self.deltas.pop_front();
        }
    }
}

impl Host {
    /// Adds the changes since the last call to the backlog, which is stored in the background.
    pub fn record_changes(&self) {
        let delta = journal::take().map(shelved);
        self.state.borrow_mut().backlog.push(delta);
    }

    /// Returns once the store has the present state.
    ///
    /// # Errors
    /// The store fails, or takes too long. The changes stay in the backlog.
    pub async fn persist(&self) -> Result<(), String> {
        self.record_changes();
        self.store_backlog().await
    }

    /// Returns once the store has all changes that are in the backlog now. Concurrent callers
    /// share one write to the store.
    ///
    /// # Errors
    /// As for [`Self::persist`].
    pub async fn store_backlog(&self) -> Result<(), String> {
        let until_ms = now_ms() + CONFIRM_MS;
        let (wanted, failures) = {
            let backlog = &self.state.borrow().backlog;
            (backlog.recorded, backlog.failures)
        };
        loop {
            let is_turn = {
                let backlog = &mut self.state.borrow_mut().backlog;
                if backlog.failures > failures {
                    return Err(backlog.error.clone());
                }
                if backlog.stored >= wanted {
                    return Ok(());
                }
                if now_ms() >= until_ms {
                    return Err("the key-value store did not respond in time".to_owned());
                }
                !std::mem::replace(&mut backlog.is_storing, true)
            };
            if is_turn { self.store_next(Storing(self)).await } else { pause(1).await }
        }
    }

    /// Stores the next value of deltas, or a checkpoint if one is needed.
    async fn store_next(&self, _turn: Storing<'_>) {
        let (needs_checkpoint, recorded) = {
            let backlog = &self.state.borrow().backlog;
            (backlog.needs_checkpoint > backlog.stored, backlog.recorded)
        };
        let stored = if needs_checkpoint {
            self.checkpoint().await.map(|()| recorded)
        } else {
            let (parts, last) = self.state.borrow().backlog.next_value();
            self.replica().shelf.store_delta(parts).await.map(|()| last)
        };
        let backlog = &mut self.state.borrow_mut().backlog;
        match stored {
            Ok(last) => backlog.note_stored(last),
            Err(error) => backlog.fail(error),
        }
    }
}

/// Lets another task store once this one is done or cancelled.
struct Storing<'a>(&'a Host);

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().backlog.is_storing = false;
    }
}
