//! Tracks which input lines are done, so that an interrupted load can report where to resume.

use std::fmt;

/// An inclusive range of line numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Range {
    pub first: u64,
    pub last: u64,
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "line {}", self.first)
        } else {
            write!(f, "lines {} to {}", self.first, self.last)
        }
    }
}

/// Records which line ranges are done, in flight or in doubt. Its size is proportional to the
/// number of concurrent batches, not to the input.
#[derive(Clone, Debug)]
pub struct Ledger {
    start: u64,
    /// Finished ranges in ascending order. Adjacent ranges are merged.
    done: Vec<Range>,
    under_way: Vec<Range>,
    in_doubt: Vec<Range>,
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest {
    /// Unfinished ranges that precede finished ones. These occur only when batches on several
    /// connections complete out of order.
    pub gaps: Vec<Range>,
    /// The first line after the last finished range.
    pub from: u64,
    /// Ranges that may or may not have been applied. Each lies in a gap, or at or after `from`.
    pub in_doubt: Vec<Range>,
}

impl Ledger {
    pub fn starting_at(start: u64) -> Self {
        Self { start, done: Vec::new(), under_way: Vec::new(), in_doubt: Vec::new(), bytes: 0 }
    }

    pub fn sent(&mut self, range: Range) {
        self.under_way.push(range);
    }

    /// Marks `range` as no longer in flight. Its lines count as not applied unless [`Ledger::done`]
    /// or [`Ledger::doubt`] is also called.
    pub fn answered(&mut self, range: Range) {
        self.under_way.retain(|&other| other != range);
    }

    pub fn done(&mut self, range: Range, bytes: u64) {
        self.bytes += bytes;
        let at = self.done.partition_point(|other| other.first < range.first);
        self.done.insert(at, range);
        let mut merged: Vec<Range> = Vec::with_capacity(self.done.len());
        for &range in &self.done {
            match merged.last_mut() {
                Some(before) if before.last + 1 >= range.first => before.last = before.last.max(range.last),
                _ => merged.push(range),
            }
        }
        self.done = merged;
    }

    /// Records that `range` has an unknown outcome and will not be resent by this load.
    pub fn doubt(&mut self, range: Range) {
        self.in_doubt.push(range);
    }

    /// Returns the lines that remain to be loaded. Ranges still in flight are reported as in doubt.
    pub fn rest(&self) -> Rest {
        let mut gaps = Vec::new();
        let mut from = self.start;
        for range in &self.done {
            if range.first > from {
                gaps.push(Range { first: from, last: range.first - 1 });
            }
            from = range.last + 1;
        }
        let mut in_doubt = [&self.in_doubt[..], &self.under_way[..]].concat();
        in_doubt.sort();
        Rest { gaps, from, in_doubt }
    }
}

impl Rest {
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

    fn range(first: u64, last: u64) -> Range {
        Range { first, last }
    }

    #[test]
    fn in_order_nothing_but_the_next_line_is_left() {
        let mut ledger = Ledger::starting_at(5);
        assert_eq!(ledger.rest(), Rest { gaps: vec![], from: 5, in_doubt: vec![] });
        for first in [5, 8, 11] {
            ledger.sent(range(first, first + 2));
            ledger.answered(range(first, first + 2));
            ledger.done(range(first, first + 2), 10);
        }
        assert_eq!(ledger.rest(), Rest { gaps: vec![], from: 14, in_doubt: vec![] });
        assert_eq!(ledger.done.len(), 1, "adjacent ranges are merged");
        assert_eq!(ledger.rest().advice(false), ["every line before 14 is done", "resume with --from-line 14"]);
    }

    #[test]
    fn what_was_overtaken_is_a_gap() {
        let mut ledger = Ledger::starting_at(1);
        ledger.done(range(21, 30), 0);
        ledger.done(range(1, 10), 0);
        ledger.done(range(41, 50), 0);
        let rest = ledger.rest();
        assert_eq!(rest, Rest { gaps: vec![range(11, 20), range(31, 40)], from: 51, in_doubt: vec![] });
        assert_eq!(rest.first(), 11);
        assert_eq!(
            rest.advice(false),
            [
                "every line before 11 is done",
                "resume with --from-line 11 --to-line 20",
                "resume with --from-line 31 --to-line 40",
                "resume with --from-line 51"
            ]
        );
        ledger.done(range(31, 40), 0);
        ledger.done(range(11, 20), 0);
        assert_eq!(ledger.rest(), Rest { gaps: vec![], from: 51, in_doubt: vec![] });
    }

    #[test]
    fn what_is_under_way_at_the_end_is_in_doubt() {
        let mut ledger = Ledger::starting_at(1);
        ledger.done(range(1, 10), 0);
        ledger.sent(range(11, 20));
        let advice = ledger.rest().advice(false);
        assert_eq!(advice[1], "lines 11 to 20 may or may not have been applied (all or nothing)");
        assert_eq!(advice[2], "if they were not applied, resume with --from-line 11, otherwise with --from-line 21");
        let marked = ledger.rest().advice(true);
        assert_eq!((&marked[..2], marked.len()), (&advice[..2], 3));
        assert!(marked[2].contains("--mark") && !marked[2].contains("--from-line"), "{marked:?}");
        ledger.answered(range(11, 20));
        assert_eq!(ledger.rest().in_doubt, []);
        ledger.doubt(range(11, 20));
        assert_eq!(ledger.rest().in_doubt, [range(11, 20)]);
    }
}
