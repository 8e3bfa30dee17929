//! Counts the work of reads.

use std::cell::Cell;

use super::Store;

/// The least number of cells and entries that one request may visit.
const VISITS_MIN: u64 = 1_000_000;
/// How many times one request may visit the whole store. Any single operation needs fewer passes.
const PASSES_MAX: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Scans {
    visits: Cell<u64>,
}

impl Scans {
    #[inline]
    pub(super) fn visit(&self) {
        self.visits.set(self.visits.get() + 1);
    }
}

impl Store {
    /// Starts to count the work of a request.
    pub fn begin_request(&mut self) {
        self.scans.visits.set(0);
    }

    /// Returns the number of cells and entries that the request has visited.
    pub fn visits(&self) -> u64 {
        self.scans.visits.get()
    }

    /// Returns whether the request has done so much work that it should end as soon as it can.
    pub fn has_worked_long(&self) -> bool {
        self.scans.visits.get() > VISITS_MIN
    }

    /// Returns whether the request has done more work than any single operation needs.
    pub fn has_exceeded_work_limit(&self) -> bool {
        self.has_worked_long() && self.scans.visits.get() > VISITS_MIN + PASSES_MAX * self.entry_count() as u64
    }
}
