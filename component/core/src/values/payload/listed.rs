//! What a cover can list. Each kind is stored as a dot.

use std::cmp::Ordering;

use crate::ids::dot::{Dot, Seq, WriterId};
use crate::time::Timestamp;
use crate::values::cell::Cell;

/// The writer of the dots that stand for no single value. No replica has this id.
const NO_WRITER: WriterId = WriterId(0);

/// Something that a cover puts under a TTL. Ordered as it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listed {
    /// The value with this dot.
    Value(Dot),
    /// The generation that began at this time. Time 0 is a counter's cell from before any TTL.
    Generation(Timestamp),
    /// The totals of one writer in one counter of a whole key, as a hash of both.
    Totals(u32),
}

impl Listed {
    /// Returns the name of all totals of `writer` in `counter`.
    pub fn totals(counter: &Cell, writer: WriterId) -> Self {
        Self::Totals(counter.hash() ^ writer.0 as u32)
    }

    /// Returns the dot, if this is a value.
    pub fn value(self) -> Option<Dot> {
        match self {
            Self::Value(dot) => Some(dot),
            Self::Generation(_) | Self::Totals(_) => None,
        }
    }

    /// A hash is stored as a number from 1 to 2^32, which as a time would be in 1970.
    pub(super) fn encode(self) -> Dot {
        match self {
            Self::Value(dot) => dot,
            Self::Generation(start) => Dot { writer: NO_WRITER, seq: Seq(start.0) },
            Self::Totals(hash) => Dot { writer: NO_WRITER, seq: Seq(u64::from(hash) + 1) },
        }
    }

    pub(super) fn decode(dot: Dot) -> Self {
        if dot.writer != NO_WRITER {
            return Self::Value(dot);
        }
        let hash = dot.seq.0.checked_sub(1).and_then(|hash| u32::try_from(hash).ok());
        hash.map_or(Self::Generation(Timestamp(dot.seq.0)), Self::Totals)
    }
}

impl Ord for Listed {
    fn cmp(&self, other: &Self) -> Ordering {
        self.encode().cmp(&other.encode())
    }
}

impl PartialOrd for Listed {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_keeps_its_stored_number() {
        for (listed, number) in [
            (Listed::Generation(Timestamp(0)), 0),
            (Listed::Totals(0), 1),
            (Listed::Totals(u32::MAX), 1 << 32),
            (Listed::Generation(Timestamp(1_800_000_000_000)), 1_800_000_000_000),
        ] {
            let stored = Dot { writer: WriterId(0), seq: Seq(number) };
            assert_eq!((listed.encode(), Listed::decode(stored)), (stored, listed));
        }
    }
}
