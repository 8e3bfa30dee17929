//! Stores the changes of the state in the key-value store, in the order in which they happened.
//!
//! Spin 4.0 drops an instance as soon as its last response is sent, so background work cannot be
//! relied on: a request task stores whatever its response depends on before it returns.

use super::bindings::dayfly::replica::journal;
use super::clock::{now_ms, pause};
use super::host::{CONFIRM_MS, Host};
use super::values::shelved;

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
            if is_turn { self.store_next(Storing(self)).await } else { pause(1).await }
        }
    }

    /// Stores the next value of deltas, or a checkpoint if one is needed.
    async fn store_next(&self, _turn: Storing<'_>) {
        let (needs_checkpoint, recorded) = {
            let backlog = &self.state.borrow().backlog;
            (backlog.needs_checkpoint(), backlog.recorded())
        };
        let stored = if needs_checkpoint {
            self.checkpoint().await.map(|()| recorded)
        } else {
            let (parts, last) = self.state.borrow().backlog.next_value();
            self.replica().shelf.store_delta(parts).await.map(|()| last)
        };
        let mut state = self.state.borrow_mut();
        match stored {
            Ok(last) => state.backlog.note_stored(last),
            Err(error) => state.fail_storing(error),
        }
    }
}

/// Lets another task store once this one is done or cancelled.
struct Storing<'a>(&'a Host);

impl Drop for Storing<'_> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().is_storing = false;
    }
}
