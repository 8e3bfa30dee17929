//! Estimates the transfer time of a response piece, in order to scale repair timeouts.
//!
//! On a slow connection, one piece can take longer than the default timeout. A retry would then
//! cause a duplicate response, which delays all other responses further.

use crate::time::Timestamp;

/// The upper limit on the measured time between two pieces of a repair response.
const GAP_MAX_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TransferTime {
    /// When the last piece of a repair response arrived, or `None` after `pause`.
    last_at: Option<Timestamp>,
    last_gap_ms: u64,
    /// The estimated transfer time of one piece of a repair response. It decreases only slowly, so
    /// that a response's small final piece does not distort it.
    piece_ms: u64,
}

impl TransferTime {
    /// Updates the estimated transfer time when a piece of a repair response arrives.
    pub fn note(&mut self, now: Timestamp) {
        if let Some(last_at) = self.last_at.replace(now) {
            let gap_ms = now.since_ms(last_at).min(GAP_MAX_MS);
            // Use the shorter of the last two intervals between pieces. A single long interval
            // indicates a lost request or a dead peer, not a slow connection.
            self.piece_ms = gap_ms.min(self.last_gap_ms).max(self.piece_ms * 7 / 8);
            self.last_gap_ms = gap_ms;
        }
    }

    /// Excludes the wait for the next response piece from the estimated transfer time, for example
    /// because the process was frozen.
    pub fn pause(&mut self) {
        self.last_at = None;
    }

    /// Returns the deadline for a timeout that starts now: `default_ms`, or twice the transfer time
    /// of a piece if that is longer.
    pub fn timeout(self, default_ms: u64, now: Timestamp) -> Timestamp {
        now.plus_ms(default_ms.max(2 * self.piece_ms))
    }
}
