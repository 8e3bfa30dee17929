//! Views: queries whose results are kept up to date change by change. Definitions are replicated, results are local.
//!
//! `query` has the definitions, `source` turns changes of the store into changes of rows, and `pipeline` passes these through the steps.

mod aggregate;
mod bag;
mod pipeline;
mod projection;
pub mod query;
mod row;
mod source;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use serde::Serialize;

use crate::refusal::Refusal;
use crate::store::{Change, Store};
use crate::time::Timestamp;
use crate::types::catalog;
use crate::values::catalog::Catalog;
use query::Query;
pub use view::View;

/// The most views: each looks at every change.
pub const VIEWS_MAX: usize = 256;
/// How many rows are worked on at the end of any call, in a tick, and for a read of the view. The last covers the largest batch.
pub const TURN_ROWS: usize = 200;
pub const TICK_ROWS: usize = 4_000;
const READ_ROWS: usize = 100_000;
/// A view that was too large is tried again by a read after this time.
const RETRY_MS: u64 = 60_000;

enum State {
    Kept(Box<View>),
    TooLarge(Query, Timestamp),
    Broken(Refusal),
}

/// What `/v1/status` shows of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ViewsStatus {
    count: usize,
    bytes: usize,
    filling: usize,
}

/// The views of a replica.
#[derive(Default)]
pub struct Views {
    all: BTreeMap<Rc<str>, State>,
    /// Those that have work left.
    behind: BTreeSet<Rc<str>>,
    /// Those whose answer may have changed, until the caller takes them.
    pub changed: BTreeSet<Rc<str>>,
    limit_bytes: usize,
}

impl Views {
    /// Together they may take so much memory.
    pub fn new(limit_bytes: u64) -> Self {
        Self { limit_bytes: usize::try_from(limit_bytes).unwrap_or(usize::MAX), ..Self::default() }
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn are_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Whether there is work left, or [`Self::changed`] has something.
    pub fn has_news(&self) -> bool {
        self.are_behind() || !self.changed.is_empty()
    }

    pub fn status(&self) -> ViewsStatus {
        ViewsStatus { count: self.all.len(), bytes: self.total_bytes(), filling: self.behind.len() }
    }

    /// The memory of all views, estimated from counts.
    pub fn total_bytes(&self) -> usize {
        self.all.values().map(State::bytes).sum()
    }

    /// The memory of a view, estimated from counts.
    pub fn bytes(&self, name: &str) -> usize {
        self.all.get(name).map_or(0, State::bytes)
    }

    /// Reads all definitions again, since one may use another. A view whose query is the same keeps its result.
    pub fn redefine(&mut self, store: &Store) {
        let mut former = std::mem::take(&mut self.all);
        self.changed.extend(former.keys().cloned());
        self.behind.clear();
        for name in catalog::names_after(store, Catalog::Views, "") {
            let query = Query::of_view(name, &|name| catalog::read(store, Catalog::Views, name));
            let state = match (query, former.remove(name)) {
                (Ok(query), Some(State::Kept(view))) if view.query == query => State::Kept(view),
                (Ok(query), _) => State::Kept(Box::new(View::new(query))),
                (Err(refusal), _) => State::Broken(Refusal::BrokenView(refusal.message())),
            };
            self.all.insert(Rc::clone(name), state);
            self.behind.insert(Rc::clone(name));
            self.changed.insert(Rc::clone(name));
        }
    }

    pub fn note(&mut self, change: &Change) {
        for (name, state) in &mut self.all {
            if let State::Kept(view) = state
                && view.note(change)
            {
                self.behind.insert(Rc::clone(name));
            }
        }
    }

    /// Does a bounded part of the work that is left, so that no request waits for a large view.
    pub fn advance(&mut self, store: &Store, rows: usize, now: Timestamp) {
        let behind = std::mem::take(&mut self.behind);
        behind.iter().for_each(|name| self.advance_one(name, rows.div_ceil(behind.len()), store, now));
    }

    fn advance_one(&mut self, name: &Rc<str>, rows: usize, store: &Store, now: Timestamp) {
        let Some(State::Kept(view)) = self.all.get_mut(name) else { return };
        let before = view.bytes;
        let Ok(has_changed) = view.advance(store, rows, self.limit_bytes) else { return self.give_up(name, now) };
        self.changed.extend(has_changed.then(|| Rc::clone(name)));
        self.behind.extend(view.is_behind().then(|| Rc::clone(name)));
        if view.bytes > before && self.total_bytes() > self.limit_bytes {
            let largest = self.all.iter().max_by_key(|(_, state)| state.bytes()).map(|(name, _)| Rc::clone(name));
            self.give_up(&largest.expect("there is this one"), now);
        }
    }

    fn give_up(&mut self, name: &Rc<str>, now: Timestamp) {
        if let Some(State::Kept(view)) = self.all.remove(name) {
            self.all.insert(Rc::clone(name), State::TooLarge(view.query, now));
            self.changed.insert(Rc::clone(name));
        }
    }

    /// A view as it is.
    pub fn get(&self, name: &str) -> Result<&View, Refusal> {
        match self.all.get(name).ok_or(Refusal::NoSuchView)? {
            State::Kept(view) => Ok(view),
            State::TooLarge(..) => Err(Refusal::ViewTooLarge),
            State::Broken(refusal) => Err(refusal.clone()),
        }
    }

    /// The same for a client, for whom it catches up first, as far as one call can.
    pub fn read(&mut self, name: &str, store: &Store, now: Timestamp) -> Result<&View, Refusal> {
        if let Some(State::TooLarge(query, at)) = self.all.get(name)
            && now.0.abs_diff(at.0) >= RETRY_MS
        {
            self.all.insert(name.into(), State::Kept(Box::new(View::new(query.clone()))));
            self.behind.insert(name.into());
        }
        if let Some(name) = self.behind.take(name) {
            self.advance_one(&name, READ_ROWS, store, now);
        }
        self.get(name)
    }
}

impl State {
    fn bytes(&self) -> usize {
        if let Self::Kept(view) = self { view.bytes } else { 0 }
    }
}
