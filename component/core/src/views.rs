//! Materialized views, maintained incrementally. View definitions are replicated, but each replica
//! computes the results locally.
//!
//! `query` parses definitions, `source` turns store changes into row changes, and `pipeline` passes
//! the row changes through a query's steps.

mod aggregate;
mod bag;
mod equality;
mod pipeline;
mod projection;
pub mod query;
mod ranked;
mod row;
mod source;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde::Serialize;

use crate::error::RequestError;
use crate::store::{CellChange, Store};
use crate::time::Timestamp;
use crate::types::catalog;
use crate::values::catalog::SystemCatalog;
use query::Query;
pub use view::View;

/// Maximum number of views. It is limited because every view inspects every change.
pub const VIEWS_MAX: usize = 256;
/// Number of rows that views may process at a time: `TURN_ROWS` after any call into the replica,
/// `TICK_ROWS` on a timer tick, and `READ_ROWS` before a client reads a view. `READ_ROWS` covers
/// the changes from the largest batch of writes.
pub const TURN_ROWS: usize = 200;
pub const TICK_ROWS: usize = 4_000;
const READ_ROWS: usize = 100_000;
/// Delay after which a read restarts a view that had exceeded the memory limit.
const RETRY_MS: u64 = 60_000;

enum ViewState {
    Active(Box<View>),
    TooLarge(Query, Timestamp),
    Broken(RequestError),
}

/// View statistics reported by `/v1/status`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ViewsStatus {
    count: usize,
    bytes: usize,
    filling: usize,
}

/// All materialized views of a replica, which share one memory limit.
#[derive(Default)]
pub struct ViewRegistry {
    all: BTreeMap<Rc<str>, ViewState>,
    /// Names of the views with unprocessed changes or an unfinished backfill.
    behind: BTreeSet<Rc<str>>,
    /// Names of the views whose result may have changed. The caller drains this set.
    pub changed: BTreeSet<Rc<str>>,
    limit_bytes: usize,
}

impl ViewRegistry {
    /// Creates an empty registry whose views may use `limit_bytes` of memory in total.
    pub fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes: usize::try_from(limit_bytes).unwrap_or(usize::MAX), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn are_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    pub fn is_behind(&self, name: &str) -> bool {
        self.behind.contains(name)
    }

    /// Returns whether any view has unprocessed input or [`Self::changed`] is not empty.
    pub fn has_pending_work(&self) -> bool {
        self.are_behind() || !self.changed.is_empty()
    }

    pub fn status(&self) -> ViewsStatus {
        ViewsStatus { count: self.all.len(), bytes: self.total_bytes(), filling: self.behind.len() }
    }

    /// Returns the estimated memory usage of all views, in bytes.
    pub fn total_bytes(&self) -> usize {
        self.all.values().map(ViewState::bytes).sum()
    }

    /// Returns the estimated memory usage of one view, in bytes.
    pub fn bytes(&self, name: &str) -> usize {
        self.all.get(name).map_or(0, ViewState::bytes)
    }

    /// Reloads all view definitions, since a change to one can affect the views that reference it.
    /// A view whose resolved query is unchanged keeps its result.
    pub fn redefine(&mut self, store: &Store) {
        let mut previous = std::mem::take(&mut self.all);
        self.changed.extend(previous.keys().cloned());
        self.behind.clear();
        for name in catalog::names_after(store, SystemCatalog::Views, "") {
            let query = Query::of_view(name, &|name| catalog::read(store, SystemCatalog::Views, name));
            let state = match (query, previous.remove(name)) {
                (Ok(query), Some(ViewState::Active(view))) if view.query == query => ViewState::Active(view),
                (Ok(query), _) => ViewState::Active(Box::new(View::new(query))),
                (Err(error), _) => ViewState::Broken(RequestError::BrokenView(error.message())),
            };
            self.all.insert(Rc::clone(name), state);
            self.behind.insert(Rc::clone(name));
            self.changed.insert(Rc::clone(name));
        }
    }

    pub fn mark_changed(&mut self, change: &CellChange) {
        for (name, state) in &mut self.all {
            if let ViewState::Active(view) = state
                && view.mark_changed(change)
            {
                self.behind.insert(Rc::clone(name));
            }
        }
    }

    /// Processes about `rows` rows, split among the views that have unprocessed input. The bound
    /// keeps a large view from blocking requests.
    pub fn advance(&mut self, store: &Store, rows: usize, now: Timestamp) {
        let behind = std::mem::take(&mut self.behind);
        behind.iter().for_each(|name| self.advance_one(name, rows.div_ceil(behind.len()), store, now));
    }

    fn advance_one(&mut self, name: &Rc<str>, rows: usize, store: &Store, now: Timestamp) {
        let Some(ViewState::Active(view)) = self.all.get_mut(name) else { return };
        let before = view.bytes;
        let Ok(has_changed) = view.advance(store, rows, self.limit_bytes) else {
            return self.mark_too_large(name, now);
        };
        self.changed.extend(has_changed.then(|| Rc::clone(name)));
        self.behind.extend(view.is_behind().then(|| Rc::clone(name)));
        if view.bytes > before && self.total_bytes() > self.limit_bytes {
            let largest = self.all.iter().max_by_key(|(_, state)| state.bytes()).map(|(name, _)| Rc::clone(name));
            self.mark_too_large(&largest.expect("at least one view exists"), now);
        }
    }

    fn mark_too_large(&mut self, name: &Rc<str>, now: Timestamp) {
        if let Some(ViewState::Active(view)) = self.all.remove(name) {
            self.all.insert(Rc::clone(name), ViewState::TooLarge(view.query, now));
            self.changed.insert(Rc::clone(name));
        }
    }

    /// Returns a view in its current state, which may be behind the store.
    pub fn get(&self, name: &str) -> Result<&View, RequestError> {
        match self.all.get(name).ok_or(RequestError::NoSuchView)? {
            ViewState::Active(view) => Ok(view),
            ViewState::TooLarge(..) => Err(RequestError::ViewTooLarge),
            ViewState::Broken(error) => Err(error.clone()),
        }
    }

    /// Returns a view for a client read, after processing up to `READ_ROWS` rows to bring it up to
    /// date.
    pub fn read(&mut self, name: &str, store: &Store, now: Timestamp) -> Result<&View, RequestError> {
        if let Some(ViewState::TooLarge(query, at)) = self.all.get(name)
            && now.0.abs_diff(at.0) >= RETRY_MS
        {
            self.all.insert(name.into(), ViewState::Active(Box::new(View::new(query.clone()))));
            self.behind.insert(name.into());
        }
        if let Some(name) = self.behind.take(name) {
            self.advance_one(&name, READ_ROWS, store, now);
        }
        self.get(name)
    }
}

impl ViewState {
    fn bytes(&self) -> usize {
        if let Self::Active(view) = self { view.bytes } else { 0 }
    }
}
