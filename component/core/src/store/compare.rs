//! Computes the difference between two replicas' states without transferring either state.
//!
//! A *sketch* has a small size that is independent of the state, and can be decoded if the
//! difference is small too. It contains the live dots and each writer's greatest seen sequence
//! number (its *tail*). A *description* lists the causal context and the live dots as intervals. It
//! is larger, but always yields the difference.

use std::collections::BTreeMap;

use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::ids::ranges::DotRange;
use crate::store::Store;
use crate::store::live::LiveRef;
use crate::structures::sketch::Sketch;
use crate::wire::repair::Description;
use crate::wire::short_dots::{ShortDot, ShortDotLayout};

/// The result of comparing the local state with a peer's summary: the dots to send to that peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerMissing {
    /// Dots that the peer has not seen, or that are still live at the peer but removed locally.
    pub dots: DotSet,
    /// Whether the peer has writes or removals that are missing locally.
    pub peer_has_more: bool,
    /// The peer's tails that are greater than the local ones.
    pub peer_tails: Vec<WriterTail>,
}

/// A writer's greatest seen sequence number at some replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriterTail {
    /// The abbreviated writer id, as in a sketch.
    tag: u32,
    seq: u64,
}

/// An index of writers by tag. It stores only writer indices, since there may be very many.
pub(super) struct Tags<'a> {
    store: &'a Store,
    writers: Vec<(u32, u32)>,
}

impl Tags<'_> {
    /// Iterates over all writers with the abbreviated id `tag`.
    pub fn of(&self, tag: u32) -> impl Iterator<Item = WriterId> + '_ {
        let from = self.writers.partition_point(|(other, _)| *other < tag);
        let same = self.writers[from..].iter().take_while(move |(other, _)| *other == tag);
        same.map(|(_, index)| self.store.writers.get(*index).id())
    }

    /// Returns the writer with the abbreviated id `tag`, or `None` if there is none or more than
    /// one.
    pub fn only(&self, tag: u32) -> Option<WriterId> {
        let mut writers = self.of(tag);
        writers.next().filter(|_| writers.next().is_none())
    }
}

impl Store {
    /// Builds a sketch of the state, omitting the live dots in `except`.
    pub fn sketch(&self, symbols: usize, except: &DotSet) -> Sketch {
        self.sketch_of(ShortDotLayout::WIDE, symbols, except)
    }

    /// Builds a sketch whose items are encoded with `layout`, which must be wide enough for every
    /// sequence number.
    pub(super) fn sketch_of(&self, layout: ShortDotLayout, symbols: usize, except: &DotSet) -> Sketch {
        let items = self.writers.iter().flat_map(|(_, writer)| {
            let (tag, except) = (layout.tag(writer.id()), except.of(writer.id()));
            let kept = move |seq: &u64| except.is_none_or(|except| !except.contains(*seq));
            let live = writer.live().map(LiveRef::seq).filter(kept);
            let live = live.map(move |seq| layout.word(ShortDot { tag, is_tail: false, seq }));
            let tail = writer.tail();
            let tail = (tail > 0).then(|| layout.word(ShortDot { tag, is_tail: true, seq: tail }));
            live.chain(tail)
        });
        Sketch::of(items, symbols)
    }

    pub(super) fn tags(&self, layout: ShortDotLayout) -> Tags<'_> {
        let mut writers = Vec::with_capacity(self.writers.len());
        writers.extend(self.writers.iter().map(|(index, writer)| (layout.tag(writer.id()), index)));
        writers.sort_unstable();
        Tags { store: self, writers }
    }

    /// Returns whether a sketch of the local state would contain `item`.
    pub(super) fn has_item(&self, item: ShortDot, tags: &Tags<'_>) -> bool {
        let has = |writer| {
            if item.is_tail { self.tail(writer) == item.seq } else { self.is_live(Dot { writer, seq: Seq(item.seq) }) }
        };
        tags.of(item.tag).any(has)
    }

    /// Computes the dots that a peer lacks, using the peer's sketch `theirs` and `gaps`, the dots
    /// that the peer omitted from that sketch. Returns `None` if the difference is too large to
    /// decode.
    ///
    /// If several writers share an abbreviated id (tag), the result includes dots of all of them.
    /// Sending extra dots is harmless.
    pub fn missing_by_sketch(&self, theirs: &Sketch, gaps: &DotSet) -> Option<PeerMissing> {
        let layout = ShortDotLayout::WIDE;
        let tags = self.tags(layout);
        let of_tag = |tag: u32| tags.of(tag);
        let own = self.sketch(theirs.symbols(), gaps);
        let difference = own.subtract(theirs).decode(|word| self.has_item(layout.item(word), &tags))?;
        let mut missing = PeerMissing { dots: gaps.clone(), ..PeerMissing::default() };
        let mut their_tails: BTreeMap<u32, u64> = BTreeMap::new();
        for item in difference.theirs.iter().map(|word| layout.item(*word)) {
            if item.is_tail {
                // Writers can share a tag. Keep the lowest of their last sequence numbers, which at
                // worst sends the peer dots that it already has.
                their_tails.entry(item.tag).and_modify(|tail| *tail = item.seq.min(*tail)).or_insert(item.seq);
                if !of_tag(item.tag).any(|writer| self.tail(writer) >= item.seq) {
                    missing.peer_has_more = true;
                    missing.peer_tails.push(WriterTail { tag: item.tag, seq: item.seq });
                }
            } else {
                // The dot is live only at the peer. If we have seen it, the peer is missing its
                // removal.
                let seen = of_tag(item.tag).filter(|writer| self.has_seen_seq(*writer, item.seq));
                let dots: Vec<Dot> = seen.map(|writer| Dot { writer, seq: Seq(item.seq) }).collect();
                missing.peer_has_more |= dots.is_empty();
                dots.into_iter().for_each(|dot| {
                    missing.dots.insert(dot);
                });
            }
        }
        let mine = || difference.mine.iter().map(|word| layout.item(*word));
        // If the local sketch has a greatest sequence number for a writer and the peer's has none,
        // the peer does not know that writer. Use 0, so that all of the writer's dots are sent.
        mine().filter(|item| item.is_tail).for_each(|item| {
            their_tails.entry(item.tag).or_insert(0);
        });
        for item in mine() {
            for writer in of_tag(item.tag) {
                let their_tail = their_tails.get(&item.tag).copied().unwrap_or_else(|| self.tail(writer));
                if item.is_tail {
                    if their_tail < item.seq {
                        missing.dots.insert_span(writer, their_tail + 1, item.seq);
                    }
                } else if self.has_seen_seq(writer, item.seq) {
                    // The dot is live only locally: the peer has either not seen it or removed it.
                    let dot = Dot { writer, seq: Seq(item.seq) };
                    missing.peer_has_more |= item.seq <= their_tail && !gaps.contains(dot);
                    missing.dots.insert(dot);
                }
            }
        }
        let none = Intervals::default();
        missing.peer_has_more |= self.gaps().iter().any(|(writer, unseen)| {
            // Check whether the peer has seen dots in the gaps of our causal context. The
            // comparison above can miss them, because a sketch does not list removed dots.
            let their_tail = their_tails.get(&layout.tag(writer)).copied().unwrap_or_else(|| self.tail(writer));
            !unseen.subtract(gaps.of(writer).unwrap_or(&none)).clip(1, their_tail).is_empty()
        });
        Some(missing)
    }

    /// Lists the seen dots and the live dots within `range`.
    pub fn describe(&self, range: DotRange) -> Description {
        let mut description = Description::default();
        for (_, writer) in self.writers.range(range.low.writer, range.high.writer) {
            let Some((low, high)) = range.span_of(writer.id()) else { continue };
            for (low, high) in writer.seen().clip(low, high).iter() {
                description.seen.insert_span(writer.id(), low, high);
                description.live.extend_writer(writer.id(), &writer.live_intervals(low, high));
            }
        }
        description
    }

    /// Computes the dots in `range` that a peer is missing, given the description of its state.
    pub fn missing_by_description(&self, range: DotRange, theirs: &Description) -> PeerMissing {
        let mine = self.describe(range);
        let none = Intervals::default();
        let mut missing = PeerMissing::default();
        for (writer, seen) in mine.seen.iter() {
            let live = mine.live.of(writer).unwrap_or(&none);
            let their_live = theirs.live.of(writer).unwrap_or(&none);
            let unseen = seen.subtract(theirs.seen.of(writer).unwrap_or(&none));
            let dropped = seen.subtract(live).intersect(their_live);
            for (low, high) in unseen.iter().chain(dropped.iter()) {
                missing.dots.insert_span(writer, low, high);
            }
        }
        missing.peer_has_more = theirs.seen.iter().any(|(writer, their_seen)| {
            let seen = mine.seen.of(writer).unwrap_or(&none);
            let their_dead = their_seen.subtract(theirs.live.of(writer).unwrap_or(&none));
            let live = mine.live.of(writer).unwrap_or(&none);
            !their_seen.subtract(seen).is_empty() || !their_dead.intersect(live).is_empty()
        });
        for (writer, their_seen) in theirs.seen.iter() {
            if their_seen.max() > self.tail(writer) && !self.is_retired(writer) {
                missing.peer_tails.push(WriterTail { tag: ShortDotLayout::WIDE.tag(writer), seq: their_seen.max() });
            }
        }
        missing
    }

    /// Returns whether this store has reached all of a peer's `tails`.
    pub fn has_tails(&self, tails: &[WriterTail]) -> bool {
        let tags = self.tags(ShortDotLayout::WIDE);
        tails.iter().all(|tail| tags.of(tail.tag).any(|writer| self.tail(writer) >= tail.seq))
    }

    /// Splits `range` into consecutive, ascending subranges of about `weight` each. A live entry
    /// weighs 1, an interval 2 and a writer 8.
    pub fn split_range(&self, range: DotRange, weight: usize) -> Vec<DotRange> {
        let mut pieces = Vec::new();
        let (mut low, mut weighed) = (range.low, 0);
        let mut cut_at = |dot: Dot, weighed: &mut usize| {
            if *weighed >= weight && dot > low {
                pieces.push(DotRange { low, high: dot });
                low = dot;
                *weighed = 0;
            }
        };
        for (_, writer) in self.writers.range(range.low.writer, range.high.writer) {
            let Some((first, last)) = range.span_of(writer.id()) else { continue };
            weighed += 8;
            for (first, last) in writer.seen().clip(first, last).iter() {
                cut_at(Dot { writer: writer.id(), seq: Seq(first) }, &mut weighed);
                weighed += 2;
                for live in writer.live_within(first, last) {
                    cut_at(Dot { writer: writer.id(), seq: Seq(live.seq()) }, &mut weighed);
                    weighed += 1;
                }
            }
        }
        pieces.push(DotRange { low, high: range.high });
        pieces
    }

    /// Returns the greatest sequence number seen from `writer`, or 0 if the writer is unknown.
    pub fn tail(&self, writer: WriterId) -> u64 {
        self.writers.find(writer).map_or(0, |index| self.writers.get(index).tail())
    }

    fn has_seen_seq(&self, writer: WriterId, seq: u64) -> bool {
        self.has_seen(Dot { writer, seq: Seq(seq) })
    }
}
