//! Finds the TTL entries that no value needs (rule 7).

use std::collections::BTreeSet;

use super::entries::{CoverEntry, Deadline, Reach};
use super::{GRACE_MS, TimedValue, Ttls};
use crate::ids::dot::{Dot, Seq};
use crate::store::Store;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Cover, LifetimeSpan};
use crate::values::payload::listed::Listed;

/// The minimum time after a deadline before a peer may remove the expired entries: `GRACE_MS` minus
/// a margin for clock skew.
const EARLIEST_COLLECTION_MS: u64 = GRACE_MS - 5_000;

/// A deadline or a cover.
#[derive(Clone, Copy)]
pub(in crate::store) struct TtlEntry {
    pub dot: Dot,
    /// A time that selects its generation.
    start: Timestamp,
    /// The deadline that it records.
    at: Timestamp,
}

impl From<&Deadline> for TtlEntry {
    fn from(deadline: &Deadline) -> Self {
        Self { dot: deadline.dot, start: deadline.span.born, at: deadline.expiry.at }
    }
}

impl From<&CoverEntry> for TtlEntry {
    fn from(CoverEntry { dot, cover, .. }: &CoverEntry) -> Self {
        Self { dot: *dot, start: cover.time, at: cover.review_at }
    }
}

impl Ttls {
    /// Returns the entries that no value needs. This is the only way in which a write, a deletion
    /// or a fold removes TTL entries.
    pub(in crate::store) fn unused(&self, store: &Store, cell: &Cell) -> Vec<TtlEntry> {
        let mut used = BTreeSet::new();
        let mut keep = |entry: TtlEntry| {
            used.insert(entry.dot);
            used.extend(self.generation(entry.start).map(|applying| applying.dot));
        };
        for value in &self.values {
            let of_cell = value.cell_start().and_then(|start| self.generation(start));
            [value.own, value.ttl, of_cell].iter().flatten().map(TtlEntry::from).for_each(&mut keep);
            self.covers_of(value.dot).chain(self.covers_of_generation(value)).map(TtlEntry::from).for_each(&mut keep);
        }
        self.awaiting(store).for_each(&mut keep);
        if !self.covers.is_empty() {
            for generation in &self.generations {
                let founder = self.founder(store, cell, generation.span.born);
                founder.map(|dot| TtlEntry { dot, ..generation.into() }).into_iter().for_each(&mut keep);
            }
        }
        let covers = self.covers.iter().filter(|entry| !entry.cover.is_weak && used.contains(&entry.dot));
        let setting: Vec<Dot> = covers.filter_map(|entry| self.deadline_of_cover(entry)).collect();
        used.extend(setting);
        let entries = self.deadlines.iter().map(TtlEntry::from).chain(self.covers.iter().map(TtlEntry::from));
        entries.filter(|entry| !used.contains(&entry.dot)).collect()
    }

    /// Returns the last deadline that a request's cover has from its own writer. A deleter that has
    /// only another writer's renewal removes that, and the listed values then need this one.
    fn deadline_of_cover(&self, CoverEntry { dot, cover, .. }: &CoverEntry) -> Option<Dot> {
        let end = self.deadlines.partition_point(|deadline| deadline.dot.writer <= dot.writer);
        let mut own = self.deadlines[..end].iter().rev().take_while(|deadline| deadline.dot.writer == dot.writer);
        own.find(|deadline| deadline.span.born == cover.time).map(|deadline| deadline.dot)
    }

    /// Like `unused`, without the entries whose values a collection may have removed here
    /// but not yet at a peer.
    pub fn removable(&self, store: &Store, cell: &Cell) -> Vec<Dot> {
        let is_recent = |entry: &TtlEntry| {
            let applying = self.generation(entry.start).map_or(entry.at, |ttl| ttl.expiry.at);
            !may_be_collected(entry.at.min(applying), store.now())
        };
        self.unused(store, cell).into_iter().filter(is_recent).map(|entry| entry.dot).collect()
    }

    /// Returns the values that the entry `dot` was certainly set on. Omits counter totals, whose
    /// removal alone would be taken for a deletion.
    pub fn values_of_entry(&self, dot: Dot) -> Vec<Dot> {
        use DataType::{DwFlag, EwFlag, LwwRegister, MvRegister, OrSet, RwSet};
        if self.is_key || self.leaf.is_counter() {
            return Vec::new();
        }
        let always_writes = matches!(self.leaf, LwwRegister | MvRegister | EwFlag | DwFlag | OrSet | RwSet);
        let follows_value = always_writes
            && self.deadlines.iter().any(|it| it.dot == dot && it.follows_write && it.reach == Reach::Exact);
        let cover = self.covers.iter().find(|entry| entry.dot == dot && entry.reach == Reach::Exact);
        let written = follows_value.then(|| Dot { seq: Seq(dot.seq.0 - 1), ..dot });
        cover.into_iter().flat_map(|entry| entry.cover.values()).chain(written).collect()
    }

    /// Iterates over the entries that stand for values which may still arrive.
    pub(in crate::store) fn awaiting(&self, store: &Store) -> impl Iterator<Item = TtlEntry> {
        let is_missing = |dot: Dot| !store.has_all_up_to(dot);
        let deadlines = self.deadlines.iter().filter(move |own| is_missing(own.dot) && !self.is_repeated(own));
        let covers = self.covers.iter().filter(move |entry| entry.cover.values().any(is_missing));
        deadlines.map(TtlEntry::from).chain(covers.map(TtlEntry::from))
    }

    /// Returns replacements for the covers that the deletion of a whole key has had to keep. They
    /// are markers, which found no generation, so that the next value is not captured.
    pub fn emptied_covers(&self) -> Vec<(Dot, Cover)> {
        if !self.values.is_empty() {
            return Vec::new();
        }
        let is_founding = |cover: &Cover| cover.time < cover.review_at && !cover.is_weak && !cover.is_fallback();
        let emptied = self.covers.iter().filter(|entry| is_founding(&entry.cover));
        emptied.map(|CoverEntry { dot, cover, .. }| (*dot, Cover { review_at: cover.time, ..cover.clone() })).collect()
    }

    /// Returns the entries of a TTL that was removed so long ago that no write under it can still
    /// arrive. The overruled deadlines go first, since they must never apply again.
    pub(in crate::store) fn lapsed(&self, horizon: Timestamp) -> Vec<Dot> {
        let Some(removal) = self.generations.iter().find(|ttl| ttl.expiry.is_lifted && ttl.expiry.at <= horizon) else {
            return Vec::new();
        };
        let followers = self.values.iter().filter(|value| value.ttl.is_some_and(|ttl| ttl.dot == removal.dot));
        let starts: BTreeSet<Timestamp> = followers.filter_map(|value| value.home).chain([removal.span.born]).collect();
        let deadlines = self.deadlines.iter().filter(|deadline| starts.contains(&deadline.span.born));
        let (removals, overruled): (Vec<&Deadline>, Vec<&Deadline>) = deadlines.partition(|it| it.expiry.is_lifted);
        if !overruled.is_empty() {
            return overruled.iter().map(|deadline| deadline.dot).collect();
        }
        let covers = self.covers.iter().filter(|entry| starts.contains(&entry.cover.time));
        removals.iter().map(|removal| removal.dot).chain(covers.map(|entry| entry.dot)).collect()
    }

    /// Returns the entries that a write must leave to collection, because they may apply to values
    /// that are missing here. Unlike a first TTL, a changed one names no dot that would show that.
    /// These are the TTLs of the generations that have no value, or have ended after a change, and
    /// the covers that list a generation without a value.
    pub fn spared_by_write(&self, now: Timestamp) -> Vec<Dot> {
        let has_value = |born: Timestamp| {
            let is_in = |deadline: Option<Deadline>| deadline.is_some_and(|deadline| deadline.span.born == born);
            self.values.iter().any(|value| value.home == Some(born) || is_in(value.ttl) || is_in(value.own))
        };
        let may_be_missing = |listed: &Listed| match *listed {
            Listed::Value(_) => false,
            Listed::Generation(start) => !has_value(start),
            // A hash does not show whether its totals are here.
            Listed::Totals(_) => true,
        };
        let listing = self.covers.iter().filter(|entry| entry.cover.listed.iter().any(may_be_missing));
        let mut entries: Vec<Dot> = listing.map(|entry| entry.dot).collect();
        for ttl in self.generations.iter().filter(|ttl| !ttl.expiry.is_unbounded()) {
            let LifetimeSpan { born, written } = ttl.span;
            if !has_value(born) || (written > born && !ttl.outlasts(now)) {
                let covers = self.covers.iter().filter(|entry| entry.cover.time == born);
                entries.extend(covers.map(|entry| entry.dot).chain([ttl.dot]));
            }
        }
        entries
    }

    /// Returns the TTLs that could apply to the same values in place of the deadline `dot` of a
    /// retry.
    pub fn substitutes(&self, dot: Dot, now: Timestamp) -> Vec<&Deadline> {
        let is_only_deadline = self.values.iter().any(|value| {
            let is_own = value.own.is_some_and(|own| own.dot == dot);
            is_own && value.cell_generation == 0 && self.covers_of(value.dot).next().is_none()
        });
        let Some(own) = self.deadlines.iter().find(|own| own.dot == dot && !is_only_deadline) else {
            return Vec::new();
        };
        let born = own.span.born;
        let depends = |value: &&TimedValue| self.is_in(value, born);
        let is_substitute = |other: &&Deadline| {
            let takes_over =
                |value: &TimedValue| value.cell_start() != Some(born) && self.is_in(value, other.span.born);
            let applies = other.span.born == born
                || (other.span.born < born && self.values.iter().filter(depends).all(takes_over));
            // A writer removes its deadline when it writes the next one. That removal may not have
            // arrived, and would leave the values with neither.
            let will_stay = !self.is_repeated(other);
            applies && will_stay && (other.expiry.is_lifted || !may_be_collected(other.expiry.at, now))
        };
        self.deadlines.iter().filter(is_substitute).collect()
    }

    /// Returns whether `value` was written in the generation `born`, or is listed by it.
    pub(super) fn is_in(&self, value: &TimedValue, born: Timestamp) -> bool {
        let mut covers = self.covers_of(value.dot).chain(self.covers_of_generation(value));
        value.cell_start().or(value.own.map(|own| own.span.born)) == Some(born)
            || covers.any(|entry| entry.cover.time == born)
    }
}

fn may_be_collected(deadline: Timestamp, now: Timestamp) -> bool {
    deadline.plus_ms(EARLIEST_COLLECTION_MS) <= now
}
