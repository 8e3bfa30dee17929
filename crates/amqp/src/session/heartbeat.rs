//! AMQP heartbeat timers: when to send a heartbeat, and when to consider the broker dead.

/// The times at which data was last received and sent, in milliseconds on the host's clock.
#[derive(Debug)]
pub(super) struct HeartbeatTimers {
    /// The negotiated heartbeat interval, or 0 if heartbeats are disabled.
    interval_ms: u64,
    received_ms: u64,
    sent_ms: u64,
}

impl HeartbeatTimers {
    /// Creates the timers. Heartbeats are disabled until an interval is negotiated.
    pub(super) fn new(now_ms: u64) -> Self {
        Self { interval_ms: 0, received_ms: now_ms, sent_ms: now_ms }
    }

    /// Negotiates the interval in seconds, as the shorter non-zero proposal. Heartbeats are
    /// disabled only if both sides propose 0.
    pub(super) fn negotiate(&mut self, ours_s: u16, theirs_s: u16) -> u16 {
        let agreed_s = if ours_s == 0 || theirs_s == 0 { ours_s.max(theirs_s) } else { ours_s.min(theirs_s) };
        self.interval_ms = u64::from(agreed_s) * 1_000;
        agreed_s
    }

    pub(super) fn on_received(&mut self, now_ms: u64) {
        self.received_ms = now_ms;
    }

    pub(super) fn on_sent(&mut self, now_ms: u64) {
        self.sent_ms = now_ms;
    }

    /// Returns whether a heartbeat is due. It is sent after half an interval, to allow for latency.
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        self.interval_ms > 0 && now_ms >= self.sent_ms + self.interval_ms / 2
    }

    /// Returns whether the broker has been silent for two intervals.
    pub(super) fn is_lost(&self, now_ms: u64) -> bool {
        self.interval_ms > 0 && now_ms >= self.received_ms + self.interval_ms * 2
    }

    /// Returns the next time at which a heartbeat is due or the broker times out.
    pub(super) fn next_ms(&self) -> Option<u64> {
        let next = (self.sent_ms + self.interval_ms / 2).min(self.received_ms + self.interval_ms * 2);
        (self.interval_ms > 0).then_some(next)
    }
}

#[cfg(test)]
mod tests {
    use super::HeartbeatTimers;

    #[test]
    fn shorter_nonzero_interval_is_negotiated() {
        for (ours, theirs, agreed) in [(20, 60, 20), (60, 20, 20), (20, 0, 20), (0, 60, 60), (0, 0, 0)] {
            assert_eq!(HeartbeatTimers::new(0).negotiate(ours, theirs), agreed, "{ours}, {theirs}");
        }
    }

    #[test]
    fn silence_is_detected_in_both_directions() {
        let mut timers = HeartbeatTimers::new(1_000);
        assert_eq!(timers.next_ms(), None);
        assert!(!timers.is_due(u64::MAX) && !timers.is_lost(u64::MAX));
        timers.negotiate(10, 10);
        assert_eq!(timers.next_ms(), Some(6_000));
        assert!(!timers.is_due(5_999) && timers.is_due(6_000));
        timers.on_sent(15_000);
        assert_eq!(timers.next_ms(), Some(20_000));
        timers.on_sent(20_000);
        assert_eq!(timers.next_ms(), Some(21_000));
        assert!(!timers.is_lost(20_999) && timers.is_lost(21_000));
        timers.on_received(21_000);
        assert!(!timers.is_lost(40_999));
    }
}
