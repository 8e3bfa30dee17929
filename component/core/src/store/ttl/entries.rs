//! Decodes the deadlines and covers of a TTL, and groups the deadlines into generations.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use super::{Ttls, earlier};
use crate::ids::dot::{Dot, Seq};
use crate::ids::intervals::DotSet;
use crate::store::Store;
use crate::time::Timestamp;
use crate::values::cell::Cell;
use crate::values::payload::expiry::{Cover, Expiry, ExpiryPayload, LifetimeSpan, is_conditional};
use crate::values::payload::listed::Listed;

/// An entry that holds a deadline.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    /// The entry's dot.
    pub dot: Dot,
    /// The TTL.
    pub expiry: Expiry,
    /// The start of its generation, and the latest write that its writer knew.
    pub span: LifetimeSpan,
    /// Whether it follows a write, and so stands for its writer's earlier values (rule 2). That of
    /// an item's `expire` does not.
    pub(super) follows_write: bool,
    /// Whether it has the encoding without a span, which only earlier releases wrote.
    pub(super) is_plain: bool,
    pub(super) reach: Reach,
}

/// An entry that holds a cover.
#[derive(Debug)]
pub(super) struct CoverEntry {
    pub(super) dot: Dot,
    pub(super) cover: Cover,
    /// Whether it lapses when its generation loses the values that requests put in it (rule 8).
    pub(super) is_capture: bool,
    pub(super) reach: Reach,
}

/// Which values an entry stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// Those that the rules name.
    Exact,
    /// Also any earlier value of the same writer. Such a deadline need not directly follow a value,
    /// and also applies to a total from before the counter's first TTL.
    AllEarlier,
}

/// One of the things that a cover lists.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Listing {
    pub(super) listed: Listed,
    /// The index in `Ttls::covers`.
    pub(super) cover: usize,
}

impl Deadline {
    /// Returns whether this TTL was in force at `time`.
    pub(super) fn outlasts(&self, time: Timestamp) -> bool {
        self.expiry.is_lifted || time < self.expiry.at
    }

    /// Orders TTLs as [`Expiry::precedes`] does, and copies of one TTL by age.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let shortness = (!self.expiry.is_lifted).then_some(Reverse(self.expiry.at));
        (self.expiry.stamp, shortness, self.span.written, self.dot)
    }
}

/// Returns the deadline that applies to each generation, oldest generation first.
pub(super) fn generations(deadlines: &[Deadline]) -> Vec<Deadline> {
    let mut sorted = deadlines.to_vec();
    sorted.sort_by_key(|deadline| deadline.span.born);
    sorted.chunk_by(|one, other| one.span.born == other.span.born).filter_map(last_set).collect()
}

/// Returns the TTL of one generation that was set last, with the time of the latest write. One that
/// had passed at that write was set concurrently with it, and would lose it (rule 4).
fn last_set(generation: &[Deadline]) -> Option<Deadline> {
    let written = generation.iter().map(|deadline| deadline.span.written).max()?;
    let valid = generation.iter().filter(|deadline| deadline.outlasts(written) || deadline.span.written == written);
    let last = valid.max_by_key(|deadline| deadline.rank())?;
    Some(Deadline { span: LifetimeSpan { written, ..last.span }, ..*last })
}

impl Ttls {
    /// Returns the TTL entries of an item or a whole key, without its values.
    pub(super) fn decode(store: &Store, cell: &Cell, element: &[u8]) -> Self {
        Self::decode_without(store, cell, element, &DotSet::default())
    }

    /// Like [`Self::decode`], as if the entries `omitted` had been removed.
    pub(super) fn decode_without(store: &Store, cell: &Cell, element: &[u8], omitted: &DotSet) -> Self {
        let is_key = cell.is_whole_collection(element);
        let (mut deadlines, mut covers, mut listed) = (Vec::new(), Vec::new(), Vec::new());
        for entry in store.metadata_entries(cell, element) {
            let (dot, payload) = (store.dot(entry), store.payload(entry));
            let reach = earlier::reach_of(dot.writer);
            match ExpiryPayload::of_payload(payload) {
                _ if omitted.contains(dot) => {}
                ExpiryPayload::Deadline(expiry, span) => deadlines.push(Deadline {
                    dot,
                    expiry,
                    span: span.unwrap_or_else(|| earlier::inferred_span(dot.writer, expiry)),
                    follows_write: is_key || !is_conditional(payload),
                    is_plain: span.is_none(),
                    reach,
                }),
                ExpiryPayload::Cover(cover) => {
                    if is_key || !cover.is_marker() {
                        listed.extend(cover.listed.iter().map(|it| Listing { listed: *it, cover: covers.len() }));
                    }
                    let is_capture = cover.is_weak && reach == Reach::Exact;
                    covers.push(CoverEntry { dot, cover, is_capture, reach });
                }
            }
        }
        deadlines.sort_by_key(|deadline| deadline.dot);
        listed.sort_unstable();
        let (generations, values, hidden) = (generations(&deadlines), Vec::new(), DotSet::default());
        let removed_start = store.removed_start(cell, element);
        Self { leaf: cell.leaf, is_key, deadlines, covers, listed, generations, removed_start, values, hidden }
    }

    /// Returns the deadline that applies to the generation that began at `time`.
    pub(super) fn generation(&self, time: Timestamp) -> Option<Deadline> {
        match self.generations.binary_search_by_key(&time, |generation| generation.span.born) {
            Ok(index) => Some(self.generations[index]),
            Err(begun) => earlier::merged_into(&self.generations[..begun], time),
        }
    }

    /// Returns the deadline that the writer of a value gave it (rule 2).
    pub(super) fn own_deadline(&self, value: Dot) -> Option<Deadline> {
        self.written_after(value).find(|deadline| !self.is_repeated(deadline)).copied()
    }

    /// Returns whether the same writer's next deadline stands for all values that this one does.
    pub(super) fn is_repeated(&self, deadline: &Deadline) -> bool {
        self.written_after(deadline.dot).next().is_some_and(|next| next.span.born == deadline.span.born)
    }

    /// Iterates over the deadlines that follow later writes by the writer of `dot`, oldest first.
    fn written_after(&self, dot: Dot) -> impl Iterator<Item = &Deadline> {
        let later = &self.deadlines[self.deadlines.partition_point(|deadline| deadline.dot <= dot)..];
        let of_writer = later.iter().take_while(move |deadline| deadline.dot.writer == dot.writer);
        of_writer.filter(|deadline| deadline.follows_write)
    }

    /// Iterates over the covers of the value `dot`. In a whole key, a listed value also stands for
    /// its writer's earlier values that have the same deadline.
    pub(super) fn covers_of(&self, dot: Dot) -> impl Iterator<Item = &CoverEntry> {
        let later = self.listings_from(Listed::Value(dot)).map_while(|(listed, entry)| Some((listed.value()?, entry)));
        let candidates = later.take_while(move |(it, _)| *it == dot || (self.is_key && it.writer == dot.writer));
        let stands_for_it = move |(listed, entry): &(Dot, &CoverEntry)| {
            *listed == dot
                || entry.reach == Reach::AllEarlier
                || self.own_deadline(dot).is_none_or(|own| *listed <= own.dot)
        };
        candidates.filter(stands_for_it).map(|(_, entry)| entry)
    }

    /// Iterates over the covers that list an earlier value of the writer of `dot`.
    pub(super) fn covers_before(&self, dot: Dot) -> impl Iterator<Item = &CoverEntry> {
        let listings = self.listings_from(Listed::Value(Dot { seq: Seq(0), ..dot }));
        let earlier = listings.take_while(move |(listed, _)| listed.value().is_some_and(|it| it < dot));
        earlier.map(|(_, entry)| entry)
    }

    /// Iterates over the covers that list exactly `name`.
    pub(super) fn covers_listing(&self, name: Listed) -> impl Iterator<Item = &CoverEntry> {
        self.listings_from(name).take_while(move |(listed, _)| listed.cmp(&name).is_eq()).map(|(_, entry)| entry)
    }

    fn listings_from(&self, first: Listed) -> impl Iterator<Item = (Listed, &CoverEntry)> {
        let later = &self.listed[self.listed.partition_point(|it| it.listed < first)..];
        later.iter().map(|it| (it.listed, &self.covers[it.cover]))
    }

    /// In a whole key, returns the sequence numbers around `value` that no deadline or cover
    /// separates from it. The writer's values in that range expire together.
    pub(in crate::store) fn segment_of(&self, value: Dot) -> RangeInclusive<u64> {
        let (deadlines_before, deadlines_after) =
            self.deadlines.split_at(self.deadlines.partition_point(|deadline| deadline.dot < value));
        let (listed_before, listed_after) =
            self.listed.split_at(self.listed.partition_point(|it| it.listed < Listed::Value(value)));
        let own_numbers = |deadline: Option<&Deadline>, listed: Option<&Listing>| {
            let dots = deadline.map(|deadline| deadline.dot).into_iter().chain(listed.and_then(|it| it.listed.value()));
            dots.filter(|dot| dot.writer == value.writer).map(|dot| dot.seq.0)
        };
        let first = own_numbers(deadlines_before.last(), listed_before.last()).max().unwrap_or(0) + 1;
        first..=own_numbers(deadlines_after.first(), listed_after.first()).min().unwrap_or(value.seq.0)
    }
}
