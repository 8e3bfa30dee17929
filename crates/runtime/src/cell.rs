//! State that the runtime shares with its jobs.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

/// Clones share the value. The runtime runs on one thread at a time, so the lock never waits.
#[derive(Default)]
pub struct Shared<T>(Arc<Mutex<T>>);

/// Receives the result that a job waits for.
pub type Slot<T> = Shared<Option<T>>;

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Shared<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(Mutex::new(value)))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn has_clones(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

impl<T: Default> Shared<T> {
    pub fn take(&self) -> T {
        std::mem::take(&mut self.lock())
    }
}

impl<T> Slot<T> {
    pub fn fill(&self, value: T) {
        *self.lock() = Some(value);
    }

    /// Uses no waker: poll it again after filling the slot.
    pub async fn filled(&self) -> T {
        poll_fn(|_| self.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}
