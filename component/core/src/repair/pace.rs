//! Estimates the transfer time of a response piece, in order to scale repair timeouts.
//!
//! On a slow connection, one piece can take longer than the default timeout. A retry would then
//! cause a duplicate response, which delays all other responses further.

use crate::time::Timestamp;

/// The upper limit on a measured gap between two pieces.
const GAP_MAX_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TransferPace {
    /// When the last piece arrived, or `None` if the measurement was paused since.
    last_at: Option<Timestamp>,
    last_gap_ms: u64,
    /// The estimated transfer time of one piece. It decays slowly, since the last piece of a
    /// response is short.
    piece_ms: u64,
}

impl TransferPace {
    /// Updates the estimate on the arrival of a piece.
    pub fn note(&mut self, now: Timestamp) {
        if let Some(last_at) = self.last_at.replace(now) {
            let gap_ms = now.since_ms(last_at).min(GAP_MAX_MS);
            // Take the smaller of the last two gaps: a single long gap means a lost request or a
            // dead peer.
            self.piece_ms = gap_ms.min(self.last_gap_ms).max(self.piece_ms * 7 / 8);
            self.last_gap_ms = gap_ms;
        }
    }

    /// Excludes the gap before the next piece from the estimate, for example after a freeze.
    pub fn pause(&mut self) {
        self.last_at = None;
    }

    /// Returns the deadline for a timeout that starts now: `default_ms`, or twice the transfer time
    /// of a piece if that is longer.
    pub fn timeout(self, default_ms: u64, now: Timestamp) -> Timestamp {
        now.plus_ms(default_ms.max(2 * self.piece_ms))
    }
}
