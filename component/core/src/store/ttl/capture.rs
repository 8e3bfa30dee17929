//! Adds a free value to the generation of a first TTL that it has raced with (rule 8).

use super::Ttls;
use super::entries::{CoverEntry, Deadline};
use super::value::TimedValue;
use crate::ids::dot::Dot;
use crate::store::Store;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Cover, LifetimeSpan};
use crate::values::payload::listed::Listed;

impl TimedValue {
    fn was_put_in(&self, born: Timestamp) -> bool {
        self.home == Some(born) && !self.is_captured
    }
}

impl Ttls {
    /// Returns a cover for the free values that were written concurrently with a first TTL.
    pub fn capture(&self, store: &Store, cell: &Cell) -> Option<Cover> {
        // A value that has overtaken its writer's earlier writes may follow a deletion.
        let mut free: Vec<&TimedValue> =
            self.visible().filter(|value| value.is_free() && store.has_all_up_to(value.dot)).collect();
        if free.is_empty() {
            return None;
        }
        let ttl = self.generations.iter().rfind(|ttl| self.may_capture(store, cell, ttl))?;
        let born = ttl.span.born;
        free.retain(|value| value.own.is_none_or(|own| ttl.outlasts(own.span.written)));
        free.retain(|value| !self.has_capture(ttl, value));
        if self.leaf == DataType::IVar {
            // An `ivar` has the TTL of the write that won.
            let best = self.visible().filter(|value| value.home == Some(born)).map(|value| value.rank).max();
            free.retain(|value| Some(value.rank) <= best);
        }
        // The cover names its generation only by a time, which must select this one.
        let now = born.max(store.now());
        let time = if self.generation(now).is_some_and(|selected| selected.dot == ttl.dot) { now } else { born };
        let listed = free.iter().map(|value| Listed::Value(value.dot)).collect();
        let cover = Cover { time, review_at: ttl.expiry.at, is_weak: true, listed };
        (!cover.listed.is_empty() && ttl.outlasts(time)).then_some(cover)
    }

    /// Returns whether a replica has already captured `value` for the generation of `ttl`. If that
    /// cover does not count, nor would another, and replicas would never stop writing them.
    fn has_capture(&self, ttl: &Deadline, value: &TimedValue) -> bool {
        let captures = self.covers.iter().filter(|entry| entry.is_capture).map(|entry| &entry.cover);
        let mut listing = captures.filter(|cover| cover.listed.contains(&Listed::Value(value.dot)));
        listing.any(|cover| ttl.outlasts(cover.time) && self.generation(cover.time).is_some_and(|it| it.dot == ttl.dot))
    }

    fn may_capture(&self, store: &Store, cell: &Cell, ttl: &Deadline) -> bool {
        let is_running = !ttl.expiry.is_lifted && store.now() < ttl.expiry.at;
        let born = ttl.span.born;
        let mut expired = self.values.iter().filter(|value| !value.is_visible);
        let has_expired_value = expired.any(|value| value.home == Some(born) || self.lists(store, born, value));
        let has_value = !has_expired_value || self.visible().any(|value| value.was_put_in(born));
        is_running && has_value && self.founder(store, cell, born).is_some()
    }

    /// Returns whether a cover of the generation `born` lists `value`, or an earlier total of it.
    fn lists(&self, store: &Store, born: Timestamp, value: &TimedValue) -> bool {
        let totals = counter_of(store, value).map(|cell| Listed::totals(cell, value.dot.writer));
        let covers = self.covers_of(value.dot).chain(totals.into_iter().flat_map(|name| self.covers_listing(name)));
        let mut covers = covers.chain(self.covers_of_generation(value));
        covers.any(|entry| entry.cover.time == born) || self.lists_earlier_total(born, value)
    }

    /// An increment that races with a counter's first TTL replaces the total that the TTL lists.
    fn lists_earlier_total(&self, born: Timestamp, value: &TimedValue) -> bool {
        let is_of_cell = |cover: &Cover| cover.time == born && cell_generation_of(cover) == value.cell_generation;
        self.leaf.is_counter() && self.covers_before(value.dot).any(|entry| is_of_cell(&entry.cover))
    }

    /// Returns the entry with which a request began a generation, if what it was set on remains. A
    /// deletion removes that entry, and a write that races with the deletion does not restore it.
    pub(super) fn founder(&self, store: &Store, cell: &Cell, born: Timestamp) -> Option<Dot> {
        let is_founding = |CoverEntry { cover, .. }: &&CoverEntry| {
            cover.time == born && !cover.is_weak && !cover.is_marker() && self.lists_remaining_value(store, cell, cover)
        };
        if let Some(dot) = self.covers.iter().filter(is_founding).map(|entry| entry.dot).min() {
            return Some(dot);
        }
        // Only the first deadline of a generation is written at its start.
        let first = LifetimeSpan { born, written: born };
        let own = self.visible().filter_map(|value| value.own).filter(|own| own.span == first && !self.is_key);
        own.map(|own| own.dot).min()
    }

    fn lists_remaining_value(&self, store: &Store, cell: &Cell, cover: &Cover) -> bool {
        let mut values = cover.values();
        if self.leaf.is_counter() {
            // A total lives on in its writer's later totals, until a deletion.
            let cell = cell.in_generation(cell_generation_of(cover));
            values.any(|total| total.seq.0 > store.deleted_up_to(&cell, total.writer))
        } else if self.is_key {
            let has_value = self.visible().any(|value| value.was_put_in(cover.time));
            values.any(|listed| has_value || self.has_later_total(store, cover, listed))
        } else {
            values.any(|dot| store.is_live(dot))
        }
    }

    /// Returns whether the total `listed` lives on in a later one, in a cell that `cover` names.
    fn has_later_total(&self, store: &Store, cover: &Cover, listed: Dot) -> bool {
        let later = self.values.iter().filter(|value| value.dot.writer == listed.writer && value.dot > listed);
        let mut named = later
            .filter_map(|value| counter_of(store, value))
            .filter(|it| cover.listed.contains(&Listed::totals(it, listed.writer)));
        named.any(|cell| listed.seq.0 > store.deleted_up_to(cell, listed.writer))
    }

    /// Returns the names of a whole key's free totals. A first TTL lists them, because
    /// concurrent increments may replace all the totals that it was set on.
    pub fn free_counters(&self, store: &Store) -> impl Iterator<Item = Listed> {
        let free = self.visible().filter(|value| self.is_key && value.is_free());
        free.filter_map(|value| Some(Listed::totals(counter_of(store, value)?, value.dot.writer)))
    }

    /// Ignores the captures of a generation that has lost the values that requests put in it. A
    /// value may have overtaken their deletion. Returns whether the values must be evaluated again.
    pub(super) fn ignore_orphaned_captures(&mut self, store: &Store, cell: &Cell) -> bool {
        let indexes = 0..self.covers.len();
        let orphaned: Vec<usize> =
            indexes.filter(|index| self.is_orphaned(store, cell, &self.covers[*index])).collect();
        self.listed.retain(|listed| !orphaned.contains(&listed.cover));
        !orphaned.is_empty()
    }

    fn is_orphaned(&self, store: &Store, cell: &Cell, entry: &CoverEntry) -> bool {
        self.generation(entry.cover.time).filter(|_| entry.is_capture).is_some_and(|Deadline { span, .. }| {
            !self.values.iter().any(|value| value.was_put_in(span.born))
                && self.founder(store, cell, span.born).is_none()
        })
    }
}

/// Returns the generation of the counter cell whose totals `cover` lists.
fn cell_generation_of(cover: &Cover) -> u64 {
    match cover.listed.first() {
        Some(Listed::Generation(start)) => start.0,
        _ => 0,
    }
}

/// Returns the cell of `value` if it is a counter total.
fn counter_of<'s>(store: &'s Store, value: &TimedValue) -> Option<&'s Cell> {
    store.entry_of(value.dot).map(|entry| store.cell_of(entry)).filter(|cell| cell.leaf.is_counter())
}
