//! Counts the work of reads, and caches rankings so that many reads share one scan.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use super::Store;
use crate::ids::digest::Digest;
use crate::time::Timestamp;
use crate::values::cell::DataType;

/// The least number of cells and entries that one request may visit.
const VISITS_MIN: u64 = 1_000_000;
/// How many times one request may visit the whole store. Any single operation needs fewer passes.
const PASSES_MAX: u64 = 16;
/// How many rankings are cached.
const RANKINGS_MAX: usize = 2;

/// An item in a cached ranking.
#[derive(Debug)]
pub struct RankedItem {
    /// The name of the field or key.
    pub name: Rc<str>,
    /// The type of the value.
    pub data_type: DataType,
    /// The value, as a JSON number.
    pub score: Box<str>,
    /// The value, if a float orders it exactly among the others that have one.
    pub exact: Option<f64>,
}

/// The rankings that were read in one state, newest first. One that was read once has no items.
#[derive(Debug, Default)]
struct Rankings {
    state: (Digest, Option<Timestamp>),
    recent: VecDeque<(String, Option<Rc<[RankedItem]>>)>,
}

#[derive(Debug, Default)]
pub(super) struct Scans {
    visits: Cell<u64>,
    rankings: RefCell<Rankings>,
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

    /// Returns the sorted items of the ranking `id`, or `None` for its first read in this state.
    /// Sorting costs more than a scan, so it only pays if the ranking is read again.
    pub fn cached_ranking(&self, id: String, sort: impl FnOnce() -> Rc<[RankedItem]>) -> Option<Rc<[RankedItem]>> {
        let (mut rankings, state) =
            (self.scans.rankings.borrow_mut(), (self.root(), self.has_ttls().then(|| self.now())));
        if std::mem::replace(&mut rankings.state, state) != state {
            rankings.recent.clear();
        }
        if let Some((_, items)) = rankings.recent.iter_mut().find(|(other, _)| *other == id) {
            return Some(Rc::clone(items.get_or_insert_with(sort)));
        }
        rankings.recent.truncate(RANKINGS_MAX - 1);
        rankings.recent.push_front((id, None));
        None
    }
}
