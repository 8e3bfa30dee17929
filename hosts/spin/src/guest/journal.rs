//! Writes state changes to Spin's key-value store in the order in which they happened.
//!
//! Spin 4.0 drops an instance as soon as its last response is sent, so background work cannot be
//! relied on. Each request task stores the changes that its response depends on before it returns.

use super::bindings::dayfly::replica::journal;
use super::clock::{Poller, now_ms};
use super::host::{CONFIRM_MS, SpinHost};
use super::values::to_storage_parts;

impl SpinHost {
    /// Queues the state changes made since the last call. They are written to the key-value store
    /// in the background.
    pub fn record_changes(&self) {
        let delta = journal::take().map(to_storage_parts);
        self.state.borrow_mut().backlog.push(delta);
    }

    /// Waits until the key-value store contains the current state.
    ///
    /// # Errors
    /// Fails if the store returns an error or times out. The changes stay in the backlog.
    pub async fn persist(&self) -> Result<(), String> {
        self.record_changes();
        self.store_backlog().await
    }

    /// Waits until all changes that are now in the backlog are stored. Concurrent callers share one
    /// write to the store.
    ///
    /// # Errors
    /// As for [`Self::persist`].
    pub async fn store_backlog(&self) -> Result<(), String> {
        let (until_ms, poller) = (now_ms() + CONFIRM_MS, Poller::start());
        let (wanted, failures) = {
            let state = self.state.borrow();
            (state.backlog.recorded(), state.store_failures.0)
        };
        loop {
            let is_turn = {
                let mut state = self.state.borrow_mut();
                if state.store_failures.0 > failures {
                    return Err(state.store_failures.1.clone());
                }
                if state.backlog.has_stored(wanted) {
                    return Ok(());
                }
                if now_ms() >= until_ms {
                    return Err("the key-value store did not respond in time".to_owned());
                }
                !std::mem::replace(&mut state.is_storing, true)
            };
            if is_turn { self.store_next(StoreGuard(self)).await } else { poller.pause().await }
        }
    }

    /// Stores the next batch of queued deltas as one value. Stores a checkpoint instead if a queued
    /// change has no delta.
    async fn store_next(&self, _turn: StoreGuard<'_>) {
        let (needs_checkpoint, recorded) = {
            let backlog = &self.state.borrow().backlog;
            (backlog.needs_checkpoint(), backlog.recorded())
        };
        let stored = if needs_checkpoint {
            self.checkpoint().await.map(|()| recorded)
        } else {
            let (parts, last) = self.state.borrow().backlog.next_value();
            self.replica().checkpoints.store_delta(parts).await.map(|()| last)
        };
        let mut state = self.state.borrow_mut();
        match stored {
            Ok(last) => state.backlog.note_stored(last),
            Err(error) => state.fail_storing(error),
        }
    }
}

/// Guard for the exclusive right to write queued changes to the key-value store, released on
/// completion or cancellation.
struct StoreGuard<'a>(&'a SpinHost);

impl Drop for StoreGuard<'_> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().is_storing = false;
    }
}
