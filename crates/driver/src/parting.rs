//! The end of an awake period: what a replica has accepted goes to the broker before it is frozen or leaves.
//!
//! The component sends a frame of writes again until it is confirmed, also when it no longer is awake. So the host goes on as before
//! for as long as writes are not with the broker and the broker takes some now and then: it reconnects, tells the component which
//! frames failed, and ticks it.

use std::time::Duration;

/// How long someone who wants the replica awake waits for a freeze while there is a link: the broker may be about to confirm what
/// clients wait for.
const WANTED_WAITS: Duration = Duration::from_millis(500);

/// An awake period that ends.
#[derive(Debug)]
pub(crate) struct Parting {
    /// For good.
    pub(crate) leaves: bool,
    /// A broker that takes no writes is waited for so long.
    pub(crate) patience: Duration,
    /// Frames without writes are worth so much.
    settle: Duration,
    /// The component was told, over the present link if there is one.
    pub(crate) is_told: bool,
    /// One that leaves says farewell also if it has no writes to send, if the broker can be reached at the first attempt.
    pub(crate) farewell_is_due: bool,
    /// It had the whole database when it began to end: it serves nobody any more, and still is one that may not be given up.
    pub(crate) was_complete: bool,
    /// That was counted since something last changed.
    pub(crate) is_counted: bool,
    /// How many writes are not with the broker; none: that was not counted yet.
    pub(crate) unsent: Option<usize>,
    /// Since when the broker has taken no write.
    pub(crate) stuck_since: Option<Duration>,
    /// Someone wants it awake, and waits until then at most.
    pub(crate) wanted_at: Option<Duration>,
    /// All was stored because some writes were not sent: whoever runs this process may lose patience before the broker is back.
    pub(crate) is_secured: bool,
    /// All was stored at the end.
    pub(crate) is_stored: bool,
}

impl Parting {
    pub(crate) fn new(leaves: bool, patience: Duration, settle: Duration, is_linked: bool, was_complete: bool) -> Self {
        Self {
            leaves,
            patience,
            settle,
            is_told: false,
            farewell_is_due: leaves && !is_linked,
            was_complete,
            is_counted: false,
            unsent: None,
            stuck_since: None,
            wanted_at: None,
            is_secured: false,
            is_stored: false,
        }
    }

    pub(crate) fn count(&mut self, unsent: usize, now: Duration) {
        if self.unsent.is_some_and(|before| unsent < before) {
            self.stuck_since = Some(now);
        }
        self.unsent = Some(unsent);
    }

    pub(crate) fn want(&mut self, is_linked: bool, now: Duration) {
        let waits = if is_linked { WANTED_WAITS } else { Duration::ZERO };
        self.wanted_at.get_or_insert(now + waits);
    }

    /// When it is over, whatever is under way.
    pub(crate) fn ends(&self) -> Option<Duration> {
        let has_writes = self.unsent.is_some_and(|unsent| unsent > 0);
        let patience = if has_writes { self.patience } else { self.patience.min(self.settle) };
        let end = self.stuck_since? + patience;
        Some(self.wanted_at.map_or(end, |wanted_at| end.min(wanted_at)))
    }

    /// Whether it is over. Linked or not, with or without frames under way.
    pub(crate) fn is_over(&self, is_linked: bool, are_settled: bool, now: Duration) -> bool {
        let is_done = if is_linked { are_settled } else { !self.farewell_is_due };
        (is_done && self.unsent.is_none_or(|unsent| unsent == 0)) || self.ends().is_some_and(|end| end <= now)
    }
}
