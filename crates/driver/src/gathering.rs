//! Group commit: when to send the writes that clients wait for.
//!
//! A frame takes as much processor time, here and at the broker, as dozens of requests, whatever is in it. So a lone write is sent at
//! once, and writes that come together share a frame. `config.burst-ms` bounds each of these waits.

use std::time::Duration;

use crate::answers::Answers;
use crate::frames::Frames;
use crate::host::FrameId;

/// How long a frame gathers for each write that is waited for, while an earlier one is under way.
const GATHER_A_WRITE: Duration = Duration::from_micros(40);
/// So many writes are worth a frame whatever is under way.
const WORTH_A_FRAME: usize = 60;
/// The next writes of so many clients are waited for as long as the broker takes to confirm a frame.
const CLIENTS_A_CONFIRMATION: u32 = 16;
/// More clients than this are not waited for: it is better that the broker works for some while the others are answered.
const CLIENTS_MAX: usize = 64;
/// A shorter wait is not begun: a host's timer would make a millisecond of it.
const WAIT_MIN: Duration = Duration::from_micros(200);

/// Busy clients write again as soon as they are answered. A frame that left just before that would split them into two groups, which
/// then take a frame each for ever. So the next frame waits a moment for those that were just answered.
#[derive(Debug, Default)]
pub(crate) struct Gathering {
    /// How many writes are expected, and until when.
    expected: u32,
    until: Duration,
}

impl Gathering {
    /// `others`: how many still wait.
    pub(crate) fn note_answered(&mut self, clients: usize, others: usize, frames: &Frames, now: Duration) {
        if clients == 0 {
            return;
        }
        let still_expected = if now < self.until { self.expected } else { 0 };
        self.expected = still_expected.saturating_add(u32::try_from(clients).unwrap_or(u32::MAX));
        let wait = frames.confirm_time.saturating_mul(self.expected) / CLIENTS_A_CONFIRMATION;
        let are_many = self.expected as usize + others > CLIENTS_MAX;
        self.until = if wait < WAIT_MIN || are_many { now } else { now + wait };
    }

    pub(crate) fn note_write(&mut self) {
        self.expected = self.expected.saturating_sub(1);
    }

    /// Until when more writes are expected; none: they have come, or their time is over.
    pub(crate) fn expects_until(&self, now: Duration) -> Option<Duration> {
        Some(self.until).filter(|until| self.expected > 0 && now < *until)
    }

    /// Whether to send now: somebody waits for writes that have no frame yet, no more are expected, and each earlier frame that somebody
    /// waits for has been under way for a while. So a distant broker works on one frame while the next is gathered.
    pub(crate) fn is_due<A>(&self, answers: &Answers<A>, frames: &Frames, now: Duration) -> bool {
        let is_made = |id: FrameId| frames.published(id).is_some() || frames.is_stale(id);
        // The ids ascend, so the burst's is the last.
        let Some((_, writes)) = answers.awaited().next_back().filter(|(id, _)| !is_made(*id)) else { return false };
        let gathers = (frames.confirm_time / 2).max(GATHER_A_WRITE * u32::try_from(answers.len()).unwrap_or(u32::MAX));
        let has_gathered = |since| writes >= WORTH_A_FRAME || now.saturating_sub(since) >= gathers;
        // Without a link nothing is gained by sending more frames.
        self.expects_until(now).is_none()
            && answers.awaited().all(|(id, _)| !frames.is_stale(id) && frames.published(id).is_none_or(has_gathered))
    }
}
