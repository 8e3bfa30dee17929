//! Hybrid logical clocks, after Kulkarni et al., *Logical physical clocks* (2014), in one 64-bit
//! word.

use crate::time::Timestamp;

/// A hybrid logical clock timestamp: 48 bits of Unix time in milliseconds and a 16-bit logical
/// counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp(pub u64);

impl Stamp {
    /// Length of an encoded stamp in bytes.
    pub const BYTES: usize = 8;

    /// Encodes the stamp in big-endian order, so that encoded stamps sort like the stamps
    /// themselves.
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        self.0.to_be_bytes()
    }

    /// Decodes the stamp at the start of an already validated payload.
    pub fn of_payload(payload: &[u8]) -> Self {
        let bytes = payload[..Self::BYTES].try_into().expect("the slice has 8 bytes");
        Self(u64::from_be_bytes(bytes))
    }

    /// Returns the wall-clock part of the stamp, without the logical counter.
    pub fn time(self) -> Timestamp {
        Timestamp(self.0 >> 16)
    }

    /// Returns the smallest stamp that is greater than this one.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the smallest stamp for the wall-clock time `now`.
    pub fn at(now: Timestamp) -> Self {
        Self(now.0.min((1 << 48) - 1) << 16)
    }
}

/// How far ahead of the wall clock a received stamp may move this replica's clock. The limit keeps
/// one replica with a wrong clock from dragging every other clock forward.
pub const AHEAD_MAX_MS: u64 = 60_000;

/// A replica's hybrid logical clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    last: Stamp,
}

impl Clock {
    /// Creates a clock whose stamps are all greater than `last`.
    pub fn after(last: Stamp) -> Self {
        Self { last }
    }

    /// Returns the greatest stamp that this clock has issued or observed.
    pub fn last(self) -> Stamp {
        self.last
    }

    /// Issues a stamp for a new write. It is greater than every stamp that this clock has issued
    /// or, within [`AHEAD_MAX_MS`], observed.
    pub fn tick(&mut self, now: Timestamp) -> Stamp {
        self.last = Stamp::at(now).max(self.last.next());
        self.last
    }

    /// Advances the clock to a stamp received from a peer, but at most `AHEAD_MAX_MS` past `now`.
    pub fn observe(&mut self, stamp: Stamp, now: Timestamp) {
        let bound = Stamp::at(now.plus_ms(AHEAD_MAX_MS));
        self.last = self.last.max(stamp.min(bound));
    }
}
