//! Ranges of dots, ordered by writer and then by sequence number. Repair and checkpoints use them
//! to split the state into pieces.

use crate::ids::dot::{Dot, Seq, WriterId};

/// The half-open range of dots `low..high`, ordered by writer and then by sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DotRange {
    /// Inclusive lower bound.
    pub low: Dot,
    /// Exclusive upper bound.
    pub high: Dot,
}

impl DotRange {
    /// The range that contains every dot.
    pub const ALL: Self = Self {
        low: Dot { writer: WriterId(0), seq: Seq(0) },
        high: Dot { writer: WriterId(u128::MAX), seq: Seq(u64::MAX) },
    };

    /// Returns whether the range contains no dot.
    pub fn is_empty(self) -> bool {
        self.low >= self.high
    }

    /// Returns the inclusive bounds of the sequence numbers of `writer` within this range, or
    /// `None` if the range contains none.
    pub fn span_of(self, writer: WriterId) -> Option<(u64, u64)> {
        let low = if writer == self.low.writer { self.low.seq.0 } else { 0 };
        let high = if writer == self.high.writer { self.high.seq.0.checked_sub(1)? } else { u64::MAX };
        (self.low.writer <= writer && writer <= self.high.writer && low <= high).then_some((low, high))
    }
}

/// A set of dots, stored as ranges in dot order.
///
/// Invariant: the ranges are sorted and non-empty, and neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DotRanges(Vec<DotRange>);

impl DotRanges {
    /// Creates the set that contains every dot.
    pub fn all() -> Self {
        Self(vec![DotRange::ALL])
    }

    /// Returns whether the set contains no dot.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the ranges in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = DotRange> + '_ {
        self.0.iter().copied()
    }

    /// Returns the number of disjoint ranges.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Inserts a range, merging it with any ranges that it overlaps or touches.
    pub fn insert(&mut self, range: DotRange) {
        if range.is_empty() {
            return;
        }
        let from = self.0.partition_point(|other| other.high < range.low);
        let to = self.0.partition_point(|other| other.low <= range.high);
        let merged = match self.0.get(from..to) {
            Some([first, .., last]) => DotRange { low: first.low.min(range.low), high: last.high.max(range.high) },
            Some([one]) => DotRange { low: one.low.min(range.low), high: one.high.max(range.high) },
            Some([]) | None => range,
        };
        self.0.splice(from..to.max(from), [merged]);
    }

    /// Removes all dots in `range` from the set.
    pub fn remove(&mut self, range: DotRange) {
        if range.is_empty() {
            return;
        }
        let cut = |other: &DotRange| {
            let left = DotRange { low: other.low, high: other.high.min(range.low) };
            let right = DotRange { low: other.low.max(range.high), high: other.high };
            [left, right].into_iter().filter(|rest| !rest.is_empty())
        };
        self.0 = self.0.iter().flat_map(cut).collect();
    }
}

impl FromIterator<DotRange> for DotRanges {
    fn from_iter<I: IntoIterator<Item = DotRange>>(ranges: I) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|range| set.insert(range));
        set
    }
}
