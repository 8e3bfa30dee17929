//! How much of the replica's journal is stored, and the frames that wait for a delta.

use std::collections::VecDeque;
use std::time::Duration;

use crate::replica::Frame;

/// How long a slow store can delay a frame.
const HOLD_MAX: Duration = Duration::from_millis(250);

struct HeldFrame {
    frame: Frame,
    /// The number of the delta that stores the frame's writes.
    delta: u64,
    /// When to publish the frame even if it is not stored.
    until: Duration,
}

#[derive(Default)]
pub struct Deltas {
    /// Whether to store the latest changes although no output waits for them.
    pub is_wanted: bool,
    /// Whether the store may lack changes that the journal no longer has.
    pub is_behind: bool,
    /// The result of the latest save that wrote to the store.
    pub last_save: Option<Result<(), String>>,
    /// Whether the store had the whole state when the replica last froze or left.
    pub has_stored_all: bool,
    /// The number of deltas that were taken from the journal, and that of the latest stored one.
    taken: u64,
    stored: u64,
    held_frames: VecDeque<HeldFrame>,
}

impl Deltas {
    /// Returns the reason why the latest save failed.
    pub fn error(&self) -> Option<&str> {
        self.last_save.as_ref()?.as_ref().err().map(String::as_str)
    }

    /// Returns the number of the delta that will have the present changes.
    pub fn next(&self) -> u64 {
        self.taken + 1
    }

    pub fn has_stored(&self, delta: u64) -> bool {
        delta <= self.stored
    }

    /// Notes that a save has begun.
    pub fn note_taken(&mut self) {
        (self.taken, self.is_wanted) = (self.next(), false);
    }

    pub fn note_stored(&mut self) {
        self.stored = self.taken;
    }

    /// Returns whether new frames must wait. Writes whose responses wait for the broker are stored
    /// first, and frames keep their order.
    pub fn delays_frames(&self, has_waiting_responses: bool) -> bool {
        (self.is_wanted && !self.is_behind && has_waiting_responses) || !self.held_frames.is_empty()
    }

    pub fn hold_frames(&mut self, frames: Vec<Frame>, now: Duration) {
        let (delta, until) = (self.next(), now + HOLD_MAX);
        self.held_frames.extend(frames.into_iter().map(|frame| HeldFrame { frame, delta, until }));
        self.is_wanted = true;
    }

    /// Returns the next frame that may be published, and whether its writes are stored.
    pub fn release_frame(&mut self, now: Duration) -> Option<(Frame, bool)> {
        let is_due = |held: &mut HeldFrame| held.delta <= self.stored || self.is_behind || held.until <= now;
        let held = self.held_frames.pop_front_if(is_due)?;
        Some((held.frame, self.has_stored(held.delta)))
    }

    /// The driver reports these frames as failed, like those that were in flight.
    pub fn drop_frames(&mut self) {
        self.held_frames.clear();
    }

    pub fn due(&self) -> Option<Duration> {
        self.held_frames.front().map(|held| held.until)
    }
}
