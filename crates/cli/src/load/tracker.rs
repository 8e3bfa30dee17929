//! Tracks which input lines are done, so that an interrupted load can report where to resume.

use std::fmt;

/// An inclusive range of line numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineRange {
    pub first: u64,
    pub last: u64,
}

impl fmt::Display for LineRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "line {}", self.first)
        } else {
            write!(f, "lines {} to {}", self.first, self.last)
        }
    }
}

/// Records which line ranges are done, in flight or in doubt (sent, with an unknown outcome).
/// Memory use is proportional to the number of concurrent batches, not to the input.
#[derive(Clone, Debug)]
pub struct LineTracker {
    start: u64,
    /// Finished ranges in ascending order. Adjacent ranges are merged.
    done: Vec<LineRange>,
    in_flight: Vec<LineRange>,
    in_doubt: Vec<LineRange>,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemainingLines {
    /// Unfinished ranges that precede finished ones. These occur only when batches on several
    /// connections complete out of order.
    pub gaps: Vec<LineRange>,
    /// The first line after the last finished range.
    pub from: u64,
    /// Line ranges that may or may not have been applied. Each lies within one of `gaps`, or starts
    /// at or after `from`.
    pub in_doubt: Vec<LineRange>,
}

impl LineTracker {
    pub fn starting_at(start: u64) -> Self {
        Self { start, done: Vec::new(), in_flight: Vec::new(), in_doubt: Vec::new(), bytes: 0 }
    }

    pub fn sent(&mut self, range: LineRange) {
        self.in_flight.push(range);
    }

    /// Marks `range` as no longer in flight. Its lines count as not applied, unless the caller also
    /// records them as applied ([`LineTracker::done`]) or as possibly applied
    /// ([`LineTracker::mark_in_doubt`]).
    pub fn clear_in_flight(&mut self, range: LineRange) {
        self.in_flight.retain(|&other| other != range);
    }

    pub fn done(&mut self, range: LineRange, bytes: u64) {
        self.bytes += bytes;
        let at = self.done.partition_point(|other| other.first < range.first);
        self.done.insert(at, range);
        let mut merged: Vec<LineRange> = Vec::with_capacity(self.done.len());
        for &range in &self.done {
            match merged.last_mut() {
                Some(before) if before.last + 1 >= range.first => before.last = before.last.max(range.last),
                _ => merged.push(range),
            }
        }
        self.done = merged;
    }

    /// Records that `range` has an unknown outcome and will not be resent by this load.
    pub fn mark_in_doubt(&mut self, range: LineRange) {
        self.in_doubt.push(range);
    }

    /// Returns the lines that remain to be loaded. Ranges still in flight are reported as possibly
    /// applied.
    pub fn remaining(&self) -> RemainingLines {
        let mut gaps = Vec::new();
        let mut from = self.start;
        for range in &self.done {
            if range.first > from {
                gaps.push(LineRange { first: from, last: range.first - 1 });
            }
            from = range.last + 1;
        }
        let mut in_doubt = [&self.in_doubt[..], &self.in_flight[..]].concat();
        in_doubt.sort();
        RemainingLines { gaps, from, in_doubt }
    }
}

impl RemainingLines {
    /// Returns the first line that is not done.
    pub fn first(&self) -> u64 {
        self.gaps.first().map_or(self.from, |gap| gap.first)
    }

    pub fn advice(&self, marked: bool) -> Vec<String> {
        let mut advice = vec![format!("every line before {} is done", self.first())];
        for range in &self.in_doubt {
            advice.push(format!("{range} may or may not have been applied (all or nothing)"));
        }
        if marked {
            advice.push("resume with the same --mark, which records the line to continue from".to_owned());
            return advice;
        }
        match (&self.gaps[..], &self.in_doubt[..]) {
            ([], []) => advice.push(format!("resume with --from-line {}", self.from)),
            ([], [range]) if range.first == self.from => advice.push(format!(
                "if they were not applied, resume with --from-line {}, otherwise with --from-line {}",
                range.first,
                range.last + 1
            )),
            (gaps, in_doubt) => {
                if !in_doubt.is_empty() {
                    advice.push("resume as follows, leaving out any lines that were applied".to_owned());
                }
                for gap in gaps {
                    advice.push(format!("resume with --from-line {} --to-line {}", gap.first, gap.last));
                }
                advice.push(format!("resume with --from-line {}", self.from));
            }
        }
        advice
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u64, last: u64) -> LineRange {
        LineRange { first, last }
    }

    #[test]
    fn in_order_batches_leave_no_gaps() {
        let mut tracker = LineTracker::starting_at(5);
        assert_eq!(tracker.remaining(), RemainingLines { gaps: vec![], from: 5, in_doubt: vec![] });
        for first in [5, 8, 11] {
            tracker.sent(range(first, first + 2));
            tracker.clear_in_flight(range(first, first + 2));
            tracker.done(range(first, first + 2), 10);
        }
        assert_eq!(tracker.remaining(), RemainingLines { gaps: vec![], from: 14, in_doubt: vec![] });
        assert_eq!(tracker.done.len(), 1, "adjacent ranges are merged");
        assert_eq!(tracker.remaining().advice(false), ["every line before 14 is done", "resume with --from-line 14"]);
    }

    #[test]
    fn out_of_order_batches_leave_gaps() {
        let mut tracker = LineTracker::starting_at(1);
        tracker.done(range(21, 30), 0);
        tracker.done(range(1, 10), 0);
        tracker.done(range(41, 50), 0);
        let remaining = tracker.remaining();
        assert_eq!(remaining, RemainingLines { gaps: vec![range(11, 20), range(31, 40)], from: 51, in_doubt: vec![] });
        assert_eq!(remaining.first(), 11);
        assert_eq!(
            remaining.advice(false),
            [
                "every line before 11 is done",
                "resume with --from-line 11 --to-line 20",
                "resume with --from-line 31 --to-line 40",
                "resume with --from-line 51"
            ]
        );
        tracker.done(range(31, 40), 0);
        tracker.done(range(11, 20), 0);
        assert_eq!(tracker.remaining(), RemainingLines { gaps: vec![], from: 51, in_doubt: vec![] });
    }

    #[test]
    fn in_flight_ranges_are_reported_in_doubt() {
        let mut tracker = LineTracker::starting_at(1);
        tracker.done(range(1, 10), 0);
        tracker.sent(range(11, 20));
        let advice = tracker.remaining().advice(false);
        assert_eq!(advice[1], "lines 11 to 20 may or may not have been applied (all or nothing)");
        assert_eq!(advice[2], "if they were not applied, resume with --from-line 11, otherwise with --from-line 21");
        let marked = tracker.remaining().advice(true);
        assert_eq!((&marked[..2], marked.len()), (&advice[..2], 3));
        assert!(marked[2].contains("--mark") && !marked[2].contains("--from-line"), "{marked:?}");
        tracker.clear_in_flight(range(11, 20));
        assert_eq!(tracker.remaining().in_doubt, []);
        tracker.mark_in_doubt(range(11, 20));
        assert_eq!(tracker.remaining().in_doubt, [range(11, 20)]);
    }
}
