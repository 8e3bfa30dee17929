//! Tracks when this replica cannot reach the broker.

use crate::config::FoldTiming;
use crate::time::Timestamp;

/// If the broker reports no publish outcome for this long, an outage begins. A connection can fail
/// silently.
const SILENCE_MS: u64 = 3_000;

/// How long a replica waits after a long broker outage before it rewrites lost writes or makes
/// other corrective writes. The wait lets it learn which writers were folded and which requests
/// were retried elsewhere.
const CATCH_UP_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub struct BrokerOutage {
    /// The send time of the first frame published after the broker's last confirmation or
    /// rejection.
    published_at: Option<Timestamp>,
    /// When the current outage began, or `None` if the broker is reachable.
    began: Option<Timestamp>,
    /// The end of the last outage that was long enough for peers to fold this replica's writer id.
    long_ended: Option<Timestamp>,
    /// The same time, which is kept after the replica has recovered.
    pub rejoined_at: Timestamp,
}

/// How far the replica has recovered from broker outages, determined when a publish succeeds.
pub enum Recovery {
    /// An outage has just ended that was long enough for peers to fold this replica's writer id.
    AfterLongOutage,
    /// A long outage ended recently. Peers may have folded this replica's writer id meanwhile, so
    /// its delayed writes may still be dropped.
    CatchingUp,
    Complete,
}

impl BrokerOutage {
    pub fn is_active(&self) -> bool {
        self.began.is_some()
    }

    pub fn note_publish(&mut self, now: Timestamp) {
        self.published_at.get_or_insert(now);
    }

    pub fn note_response(&mut self) {
        self.published_at = None;
    }

    /// Notes that a bucket has responded, so that a write which waits for its turn is no outage.
    pub fn note_read(&mut self, now: Timestamp) {
        self.published_at = self.published_at.and(Some(now));
    }

    /// Returns when the broker stopped responding, if that was long enough ago to count as an
    /// outage.
    pub fn silent_since(&self, now: Timestamp) -> Option<Timestamp> {
        self.published_at.filter(|at| now.since_ms(*at) > SILENCE_MS)
    }

    pub fn begin(&mut self, at: Timestamp) {
        self.began = Some(at);
    }

    /// Returns whether the current outage has lasted long enough for peers to fold this replica's
    /// writer.
    pub fn is_long(&self, timing: FoldTiming, now: Timestamp) -> bool {
        self.began.is_some_and(|at| now.since_ms(at) > timing.wait_ms / 2)
    }

    /// Records a successful publish, which ends any current outage.
    pub fn recover(&mut self, timing: FoldTiming, now: Timestamp) -> Recovery {
        let was_long = self.is_long(timing, now);
        self.began = None;
        if was_long {
            (self.long_ended, self.rejoined_at) = (Some(now), now);
            return Recovery::AfterLongOutage;
        }
        self.long_ended.take_if(|at| now.since_ms(*at) > 2 * timing.wait_ms);
        if self.long_ended.is_some() { Recovery::CatchingUp } else { Recovery::Complete }
    }

    /// Records that a long outage has ended with a bootstrap, which leaves nothing to catch up on.
    pub fn note_caught_up(&mut self, now: Timestamp) {
        self.long_ended = Some(Timestamp(now.0.saturating_sub(CATCH_UP_MS)));
    }

    /// Returns when the replica is assumed to have caught up after a long outage.
    pub fn caught_up_at(&self, timing: FoldTiming) -> Option<Timestamp> {
        self.long_ended.map(|at| at.plus_ms(CATCH_UP_MS.min(timing.wait_ms / 2)))
    }
}
