//! Tracks when this replica cannot reach the broker.

use crate::config::Pace;
use crate::time::Timestamp;

/// A broker that answers no publish for so long counts as away: a connection can fail without notice.
const SILENCE_MS: u64 = 3_000;

/// After a long outage corrections wait until the ledger and the requests of others are here.
const CATCH_UP_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub struct Outage {
    /// When the first frame was published since the broker last answered.
    asked_at: Option<Timestamp>,
    /// Since when the broker is away.
    began: Option<Timestamp>,
    /// When the last outage ended that was long enough for the others to fold.
    long_ended: Option<Timestamp>,
    /// Whether an older version was a member when the replica last heard from the cluster.
    pub had_older_members: bool,
}

/// What a successful publish shows about past outages.
pub enum Recovery {
    /// An outage has just ended that was long enough for peers to fold.
    AfterLongOutage,
    /// Such an outage ended recently, so folding may still remove late writes.
    CatchingUp,
    Complete,
}

impl Outage {
    pub fn is_on(&self) -> bool {
        self.began.is_some()
    }

    pub fn note_publish(&mut self, now: Timestamp) {
        self.asked_at.get_or_insert(now);
    }

    pub fn note_response(&mut self) {
        self.asked_at = None;
    }

    /// When the broker stopped responding, if that was long enough ago to count as an outage.
    pub fn silent_since(&self, now: Timestamp) -> Option<Timestamp> {
        self.asked_at.filter(|at| now.since_ms(*at) > SILENCE_MS)
    }

    pub fn begin(&mut self, at: Timestamp) {
        self.began = Some(at);
    }

    /// Notes a successful publish.
    pub fn recover(&mut self, pace: Pace, now: Timestamp) -> Recovery {
        let long_ms = pace.wait_ms / 2;
        if self.began.take().is_some_and(|at| now.since_ms(at) > long_ms) {
            self.long_ended = Some(now);
            return Recovery::AfterLongOutage;
        }
        self.long_ended.take_if(|at| now.since_ms(*at) > 4 * long_ms);
        if self.long_ended.is_some() { Recovery::CatchingUp } else { Recovery::Complete }
    }

    /// When the replica is taken to have caught up after a long outage.
    pub fn caught_up_at(&self, pace: Pace) -> Option<Timestamp> {
        self.long_ended.map(|at| at.plus_ms(CATCH_UP_MS.min(pace.wait_ms / 2)))
    }
}
