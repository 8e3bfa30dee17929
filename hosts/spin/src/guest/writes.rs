//! Tracks whether outgoing frames have been sent and confirmed by the broker, so that write
//! requests can wait for that.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::bindings::dayfly::replica::outbox::Verdict;

/// The frames that the broker has neither confirmed nor rejected yet, by frame id.
#[derive(Default)]
pub struct PendingFrames(BTreeMap<u64, Rc<FrameProgress>>);

/// Whether one frame has been sent and confirmed. Several requests may wait for the same frame.
#[derive(Default)]
pub struct FrameProgress {
    /// Whether the component has emitted the frame. Until then, it is still batching writes into
    /// the frame.
    pub is_sent: Cell<bool>,
    /// Whether publishing succeeded, once that is known. The replica resends a failed frame under a
    /// new id.
    pub outcome: Cell<Option<Verdict>>,
}

impl PendingFrames {
    /// Returns the progress of a frame, which the component may not have produced yet.
    pub fn expect(&mut self, id: u64) -> Rc<FrameProgress> {
        Rc::clone(self.0.entry(id).or_default())
    }

    /// Records that the component has produced a frame.
    pub fn record_sent(&mut self, id: u64) {
        self.0.entry(id).or_default().is_sent.set(true);
    }

    /// Records whether publishing a frame to the broker succeeded.
    pub fn record_outcome(&mut self, id: u64, outcome: Verdict) {
        if let Some(write) = self.0.remove(&id) {
            write.outcome.set(Some(outcome));
        }
    }

    /// Returns the number of requests that wait for a frame.
    pub fn waiting(&self) -> usize {
        self.0.values().map(|write| Rc::strong_count(write) - 1).sum()
    }

    /// Returns whether a request is waiting for a frame that the component has not emitted yet,
    /// because it is still batching writes.
    pub fn is_batch_open(&self) -> bool {
        self.0.values().any(|write| !write.is_sent.get())
    }
}
