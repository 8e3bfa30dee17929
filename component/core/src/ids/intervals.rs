//! Sets of sequence numbers stored as intervals. `Intervals` holds the causal context of one
//! writer, which is nearly always a single interval. [`DotSet`] holds one such set per writer.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use crate::ids::dot::{Dot, Seq, WriterId};

/// A set of sequence numbers.
///
/// Invariant: the intervals are inclusive, ascending, and neither overlap nor touch, so equal sets
/// have equal intervals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Intervals {
    spans: Spans,
}

/// Inline capacity is one interval, so nearly all sets need no heap allocation.
type Spans = SmallVec<(u64, u64), 1>;

/// `extend` inserts up to this many intervals one by one, and uses a linear merge for more.
const FEW_SPANS: usize = 4;

impl Intervals {
    /// Creates the set of all numbers in `low..=high`.
    pub fn span(low: u64, high: u64) -> Self {
        assert!(low <= high, "an interval ends before it begins");
        Self { spans: SmallVec::from([(low, high)]) }
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Iterates over the inclusive intervals in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, u64)> + '_ {
        self.spans.iter().copied()
    }

    /// Returns the inclusive intervals as a sorted slice.
    pub fn spans(&self) -> &[(u64, u64)] {
        &self.spans
    }

    /// Returns the number of disjoint intervals in the set.
    pub fn interval_count(&self) -> usize {
        self.spans.len()
    }

    /// Returns the number of sequence numbers in the set.
    pub fn len(&self) -> u64 {
        self.spans.iter().map(|(low, high)| high - low + 1).sum()
    }

    /// Returns the greatest number, or 0 if the set is empty (sequence numbers start at 1).
    pub fn max(&self) -> u64 {
        self.spans.last().map_or(0, |span| span.1)
    }

    /// Returns the interval if the set consists of exactly one, which is the common case.
    pub fn only(&self) -> Option<(u64, u64)> {
        match self.spans[..] {
            [only] => Some(only),
            [..] => None,
        }
    }

    /// Returns whether the set contains `n`.
    pub fn contains(&self, n: u64) -> bool {
        if let Some((low, high)) = self.only() {
            return (low..=high).contains(&n);
        }
        let at = self.spans.partition_point(|span| span.1 < n);
        self.spans.get(at).is_some_and(|span| span.0 <= n)
    }

    /// Returns whether the set contains every number in `low..=high`.
    pub fn covers(&self, low: u64, high: u64) -> bool {
        let at = self.spans.partition_point(|span| span.1 < low);
        self.spans.get(at).is_some_and(|span| span.0 <= low && high <= span.1)
    }

    /// Inserts `low..=high`. Returns whether any of these numbers was new.
    pub fn insert_span(&mut self, low: u64, high: u64) -> bool {
        assert!(low <= high, "an interval ends before it begins");
        if let Some(last) = self.spans.last_mut() {
            // Fast path: a writer's next write extends the last interval.
            if last.0 <= low && low <= last.1.saturating_add(1) {
                let added = high > last.1;
                last.1 = last.1.max(high);
                return added;
            }
        }
        let from = self.spans.partition_point(|span| span.1 < low.saturating_sub(1));
        let to = from + self.spans[from..].iter().take_while(|span| span.0 <= high.saturating_add(1)).count();
        if from == to {
            self.spans.insert(from, (low, high));
            return true;
        }
        let merged = (low.min(self.spans[from].0), high.max(self.spans[to - 1].1));
        let added = to - from > 1 || merged != self.spans[from];
        self.spans[from] = merged;
        if to > from + 1 {
            self.spans.drain(from + 1..to);
        }
        added
    }

    /// Inserts `n`. Returns whether it was new.
    pub fn insert(&mut self, n: u64) -> bool {
        self.insert_span(n, n)
    }

    /// Returns the subset that lies within `low..=high`.
    pub fn clip(&self, low: u64, high: u64) -> Self {
        let from = self.spans.partition_point(|span| span.1 < low);
        let spans = self.spans[from..].iter().take_while(|span| span.0 <= high);
        Self { spans: spans.map(|&(a, b)| (a.max(low), b.min(high))).collect() }
    }

    /// Inserts all numbers of `other`. Only existing intervals within the bounds of `other` are
    /// visited, because a bootstrapping replica receives thousands of intervals per message,
    /// adjacent to those that it already has.
    pub fn extend(&mut self, other: &Self) {
        if other.spans.len() <= FEW_SPANS {
            for (low, high) in other.iter() {
                self.insert_span(low, high);
            }
            return;
        }
        let (lowest, highest) = (other.spans[0].0.saturating_sub(1), other.max().saturating_add(1));
        let from = self.spans.partition_point(|span| span.1 < lowest);
        let to = self.spans.partition_point(|span| span.0 <= highest);
        let mut union = Spans::with_capacity(to - from + other.spans.len());
        let (mut mine, mut theirs) = (self.spans[from..to].iter().peekable(), other.spans.iter().peekable());
        loop {
            let is_mine = match (mine.peek(), theirs.peek()) {
                (Some(a), Some(b)) => a <= b,
                (Some(_), None) => true,
                (None, Some(_)) => false,
                (None, None) => break,
            };
            let Some(&(low, high)) = (if is_mine { mine.next() } else { theirs.next() }) else { break };
            match union.last_mut() {
                Some(last) if low <= last.1.saturating_add(1) => last.1 = last.1.max(high),
                Some(_) | None => union.push((low, high)),
            }
        }
        // Overwrite in place as far as possible, so that the rest of the vector is shifted only
        // once.
        let common = union.len().min(to - from);
        self.spans[from..from + common].copy_from_slice(&union[..common]);
        if common < to - from {
            self.spans.drain(from + common..to);
            self.spans.shrink_to_fit();
        } else {
            self.spans.splice(to..to, union[common..].iter().copied());
        }
    }

    /// Returns the intersection of the two sets.
    pub fn intersect(&self, other: &Self) -> Self {
        let mut both = Self::default();
        let (mut mine, mut theirs) = (self.spans.iter().peekable(), other.spans.iter().peekable());
        while let (Some(a), Some(b)) = (mine.peek(), theirs.peek()) {
            let (low, high) = (a.0.max(b.0), a.1.min(b.1));
            if low <= high {
                both.spans.push((low, high));
            }
            if a.1 < b.1 {
                mine.next()
            } else {
                theirs.next()
            };
        }
        both
    }

    /// Returns the numbers that are in `self` but not in `other`.
    pub fn subtract(&self, other: &Self) -> Self {
        let mut rest = Self::default();
        let mut theirs = other.spans.iter().peekable();
        for &(mut low, high) in &self.spans {
            let mut is_used_up = false;
            while let Some(&&(their_low, their_high)) = theirs.peek() {
                if their_high < low {
                    theirs.next();
                    continue;
                }
                if their_low > high {
                    break;
                }
                if low < their_low {
                    rest.spans.push((low, their_low - 1));
                }
                if their_high >= high {
                    is_used_up = true;
                    break;
                }
                low = their_high + 1;
                theirs.next();
            }
            if !is_used_up {
                rest.spans.push((low, high));
            }
        }
        rest
    }

    /// Returns the numbers missing between 1 and the maximum. In a causal context, these are dots
    /// that must exist but have not been received.
    pub fn gaps(&self) -> Self {
        let mut next = 1;
        let mut gaps = Self::default();
        for (low, high) in self.iter() {
            if next < low {
                gaps.spans.push((next, low - 1));
            }
            next = high.saturating_add(1);
        }
        gaps
    }

    /// Returns the size of the heap allocation in bytes.
    pub fn heap_bytes(&self) -> usize {
        if self.spans.spilled() { self.spans.capacity() * size_of::<(u64, u64)>() } else { 0 }
    }
}

impl FromIterator<(u64, u64)> for Intervals {
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(spans: I) -> Self {
        let mut set = Self::default();
        spans.into_iter().for_each(|(low, high)| {
            set.insert_span(low, high);
        });
        set
    }
}

/// A set of dots, stored as intervals of sequence numbers per writer.
///
/// Invariant: no writer maps to an empty set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DotSet {
    writers: BTreeMap<WriterId, Intervals>,
}

impl FromIterator<(WriterId, Intervals)> for DotSet {
    fn from_iter<I: IntoIterator<Item = (WriterId, Intervals)>>(writers: I) -> Self {
        Self { writers: writers.into_iter().filter(|(_, intervals)| !intervals.is_empty()).collect() }
    }
}

impl FromIterator<Dot> for DotSet {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut set = Self::default();
        for dot in dots {
            set.insert(dot);
        }
        set
    }
}

impl IntoIterator for DotSet {
    type Item = (WriterId, Intervals);
    type IntoIter = std::collections::btree_map::IntoIter<WriterId, Intervals>;

    fn into_iter(self) -> Self::IntoIter {
        self.writers.into_iter()
    }
}

impl DotSet {
    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.writers.is_empty()
    }

    /// Inserts a dot. Returns whether it was new.
    pub fn insert(&mut self, dot: Dot) -> bool {
        self.insert_span(dot.writer, dot.seq.0, dot.seq.0)
    }

    /// Inserts a dot. Returns the number of its writer's intervals before and after.
    pub fn insert_counting(&mut self, dot: Dot) -> [usize; 2] {
        let intervals = self.writers.entry(dot.writer).or_default();
        let before = intervals.interval_count();
        intervals.insert(dot.seq.0);
        [before, intervals.interval_count()]
    }

    /// Inserts the dots `low..=high` of `writer`. Returns whether any of them was new.
    pub fn insert_span(&mut self, writer: WriterId, low: u64, high: u64) -> bool {
        self.writers.entry(writer).or_default().insert_span(low, high)
    }

    /// Inserts all dots of `other`.
    pub fn extend(&mut self, other: &Self) {
        other.iter().for_each(|(writer, intervals)| self.extend_writer(writer, intervals));
    }

    /// Inserts the given sequence numbers of `writer`.
    pub fn extend_writer(&mut self, writer: WriterId, dots: &Intervals) {
        if !dots.is_empty() {
            self.writers.entry(writer).or_default().extend(dots);
        }
    }

    /// Returns whether the set contains `dot`.
    pub fn contains(&self, dot: Dot) -> bool {
        self.writers.get(&dot.writer).is_some_and(|intervals| intervals.contains(dot.seq.0))
    }

    /// Returns the sequence numbers of `writer`, or `None` if the set has no dot of that writer.
    pub fn of(&self, writer: WriterId) -> Option<&Intervals> {
        self.writers.get(&writer)
    }

    /// Iterates over the writers and their sequence numbers, in order of writer id.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (WriterId, &Intervals)> + '_ {
        self.writers.iter().map(|(writer, intervals)| (*writer, intervals))
    }

    /// Iterates over the individual dots in ascending order. Use this only for small sets, since
    /// one interval can hold a huge number of dots.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.iter().flat_map(|(writer, intervals)| {
            let seqs = intervals.iter().flat_map(|(low, high)| low..=high);
            seqs.map(move |seq| Dot { writer, seq: Seq(seq) })
        })
    }

    /// Returns the number of dots in the set.
    pub fn dot_count(&self) -> u64 {
        self.iter().map(|(_, intervals)| intervals.len()).sum()
    }

    /// Returns the number of writers that have a dot in the set.
    pub fn writer_count(&self) -> usize {
        self.writers.len()
    }
}
