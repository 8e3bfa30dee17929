//! Detects a connection on which the broker keeps rejecting frames.
//!
//! A RabbitMQ channel remembers the node that led a quorum queue at its first publish. If that node
//! was already down, the channel rejects every message for the queue, even after the election of
//! another leader. Frames for other queues are still confirmed.

use std::time::Duration;

use crate::host::BrokerOutcome;

/// For how long rejections may recur before the connection is given up.
const DEADLINE: Duration = Duration::from_secs(15);
/// A confirm this long after the last rejection shows that the broker has recovered, because the
/// component resends a rejected write within 5 s.
const RECOVERED_AFTER: Duration = Duration::from_secs(10);

/// The times of the first and the last rejection since the broker recovered.
#[derive(Debug, Default)]
pub(crate) struct RejectionWatch(Option<(Duration, Duration)>);

impl RejectionWatch {
    pub(crate) fn note(&mut self, outcome: BrokerOutcome, now: Duration) {
        match outcome {
            BrokerOutcome::Failed => self.0.get_or_insert((now, now)).1 = now,
            BrokerOutcome::Confirmed => _ = self.0.take_if(|(_, last)| now >= *last + RECOVERED_AFTER),
            BrokerOutcome::Unroutable => {}
        }
    }

    /// Returns whether the deadline has expired, and restarts it if so.
    pub(crate) fn check(&mut self) -> bool {
        self.0.take_if(|(first, last)| *last >= *first + DEADLINE).is_some()
    }
}
