//! How fast the pieces of responses arrive.
//!
//! On a slow connection one piece takes longer than the usual timeouts. A request that is repeated then is answered twice, and the
//! second response delays all others further.

use crate::time::Timestamp;

/// A longer gap counts as this long.
const GAP_MAX_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Pace {
    /// When the last piece arrived, if the next has been expected since.
    last_at: Option<Timestamp>,
    last_gap_ms: u64,
    /// How long a piece takes. It falls slowly, since the last piece of a response is short.
    piece_ms: u64,
}

impl Pace {
    /// A piece has arrived.
    pub fn note(&mut self, now: Timestamp) {
        if let Some(last_at) = self.last_at.replace(now) {
            let gap_ms = now.since_ms(last_at).min(GAP_MAX_MS);
            // A single long gap is a lost request, or a peer that died.
            self.piece_ms = gap_ms.min(self.last_gap_ms).max(self.piece_ms * 7 / 8);
            self.last_gap_ms = gap_ms;
        }
    }

    /// The time until the next piece says nothing about the connection.
    pub fn pause(&mut self) {
        self.last_at = None;
    }

    /// The end of a timeout that begins now, prolonged if a piece may take longer.
    pub fn timeout(self, usual_ms: u64, now: Timestamp) -> Timestamp {
        now.plus_ms(usual_ms.max(2 * self.piece_ms))
    }
}
