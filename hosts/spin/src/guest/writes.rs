//! Tracks the progress of outgoing frames for the requests that wait for them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::bindings::dayfly::replica::outbox::Verdict;

/// The frames that have no publish outcome yet, by frame id.
#[derive(Default)]
pub struct Writes(BTreeMap<u64, Rc<Write>>);

/// The progress of one frame. Several requests may share it.
#[derive(Default)]
pub struct Write {
    /// Whether the component has emitted the frame. Until then, its write batch is still open.
    pub is_sent: Cell<bool>,
    /// The publish outcome, once known. The component resends a failed frame under a new id.
    pub verdict: Cell<Option<Verdict>>,
}

impl Writes {
    /// Returns the progress of a frame, which the component may not have produced yet.
    pub fn expect(&mut self, id: u64) -> Rc<Write> {
        Rc::clone(self.0.entry(id).or_default())
    }

    /// Records that the component has produced a frame.
    pub fn note_frame(&mut self, id: u64) {
        self.0.entry(id).or_default().is_sent.set(true);
    }

    /// Records the publish outcome of a frame.
    pub fn note_verdict(&mut self, id: u64, verdict: Verdict) {
        if let Some(write) = self.0.remove(&id) {
            write.verdict.set(Some(verdict));
        }
    }

    /// Returns whether a request is waiting for a frame whose write batch is still open.
    pub fn is_batch_open(&self) -> bool {
        self.0.values().any(|write| !write.is_sent.get())
    }
}
