//! The progress of frames on their way to the broker, for requests that wait for them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::bindings::dayfly::replica::outbox::Verdict;

/// The frames without a publish outcome, by id.
#[derive(Default)]
pub struct Writes(BTreeMap<u64, Rc<Write>>);

/// The progress of one frame. Several requests may share it.
#[derive(Default)]
pub struct Write {
    /// Whether the component has produced the frame. Until then it collects writes for it.
    pub is_sent: Cell<bool>,
    /// The publish outcome. The component sends a failed frame again under another id.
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

    /// Whether the component is collecting writes for a frame that a request waits for.
    pub fn is_batch_open(&self) -> bool {
        self.0.values().any(|write| !write.is_sent.get())
    }
}
