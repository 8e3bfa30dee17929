//! Finding the difference between two states without sending either.
//!
//! A *sketch* is small whatever the size of the state, and shows the difference if that is small too. Its items are the
//! live dots, and the greatest sequence number seen of each writer (its *tail*). A *description* lists the context and
//! the live dots as intervals, and always shows the difference.

use std::collections::BTreeMap;

use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::ids::ranges::Range;
use crate::store::Store;
use crate::store::live::Live;
use crate::structures::sketch::Sketch;
use crate::wire::repair::Description;
use crate::wire::words::{Item, Layout};

/// What another state lacks, as far as it shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lack {
    /// Dots that the other state has not seen, or has live though they were removed here.
    pub dots: DotSet,
    /// Whether the other state has something that is missing here.
    pub knows_more: bool,
}

/// The writers by tag. There may be very many, so only their indices are kept.
pub(super) struct Tags<'a> {
    store: &'a Store,
    writers: Vec<(u32, u32)>,
}

impl Tags<'_> {
    /// All that share this tag.
    pub fn of(&self, tag: u32) -> impl Iterator<Item = WriterId> + '_ {
        let from = self.writers.partition_point(|(other, _)| *other < tag);
        let same = self.writers[from..].iter().take_while(move |(other, _)| *other == tag);
        same.map(|(_, index)| self.store.writers.get(*index).id())
    }

    /// The only one that has it.
    pub fn only(&self, tag: u32) -> Option<WriterId> {
        let mut writers = self.of(tag);
        writers.next().filter(|_| writers.next().is_none())
    }
}

impl Store {
    /// A sketch of the state, without the dots of `except`.
    pub fn sketch(&self, symbols: usize, except: &DotSet) -> Sketch {
        self.sketch_of(Layout::WIDE, symbols, except)
    }

    /// The same of words in this layout, which must have room for the numbers of all dots.
    pub(super) fn sketch_of(&self, layout: Layout, symbols: usize, except: &DotSet) -> Sketch {
        let items = self.writers.iter().flat_map(|(_, writer)| {
            let (tag, except) = (layout.tag(writer.id()), except.of(writer.id()));
            let kept = move |seq: &u64| except.is_none_or(|except| !except.contains(*seq));
            let live = writer.live().map(Live::seq).filter(kept);
            let live = live.map(move |seq| layout.word(Item { tag, is_tail: false, seq }));
            let tail = writer.tail();
            let tail = (tail > 0).then(|| layout.word(Item { tag, is_tail: true, seq: tail }));
            live.chain(tail)
        });
        Sketch::of(items, symbols)
    }

    pub(super) fn tags(&self, layout: Layout) -> Tags<'_> {
        let mut writers = Vec::with_capacity(self.writers.len());
        writers.extend(self.writers.iter().map(|(index, writer)| (layout.tag(writer.id()), index)));
        writers.sort_unstable();
        Tags { store: self, writers }
    }

    /// Whether a sketch of this state has this item.
    pub(super) fn has_item(&self, item: Item, tags: &Tags<'_>) -> bool {
        let has = |writer| {
            if item.is_tail { self.tail(writer) == item.seq } else { self.is_live(Dot { writer, seq: Seq(item.seq) }) }
        };
        tags.of(item.tag).any(has)
    }

    /// What the state behind a sketch lacks, besides `gaps`, which it left out of the sketch. `None`: the difference is too large
    /// for the sketch. Where writers share a tag, a word stands for dots of all of them; sending too many dots does no harm.
    pub fn lack_by_sketch(&self, theirs: &Sketch, gaps: &DotSet) -> Option<Lack> {
        let layout = Layout::WIDE;
        let tags = self.tags(layout);
        let of_tag = |tag: u32| tags.of(tag);
        let own = self.sketch(theirs.symbols(), gaps);
        let difference = own.subtract(theirs).decode(|word| self.has_item(layout.item(word), &tags))?;
        let mut lack = Lack { dots: gaps.clone(), knows_more: false };
        let mut their_tails: BTreeMap<u32, u64> = BTreeMap::new();
        for item in difference.theirs.iter().map(|word| layout.item(*word)) {
            if item.is_tail {
                // The lesser tail of writers with the same tag: sending too much does no harm.
                their_tails.entry(item.tag).and_modify(|tail| *tail = item.seq.min(*tail)).or_insert(item.seq);
                lack.knows_more |= !of_tag(item.tag).any(|writer| self.tail(writer) >= item.seq);
            } else {
                // Live there and not here. If it was seen here, its removal is missing there.
                let seen = of_tag(item.tag).filter(|writer| self.knows(*writer, item.seq));
                let dots: Vec<Dot> = seen.map(|writer| Dot { writer, seq: Seq(item.seq) }).collect();
                lack.knows_more |= dots.is_empty();
                dots.into_iter().for_each(|dot| {
                    lack.dots.insert(dot);
                });
            }
        }
        let mine = || difference.mine.iter().map(|word| layout.item(*word));
        // Without a counterpart, all dots of the writer are missing there.
        mine().filter(|item| item.is_tail).for_each(|item| {
            their_tails.entry(item.tag).or_insert(0);
        });
        for item in mine() {
            for writer in of_tag(item.tag) {
                let their_tail = their_tails.get(&item.tag).copied().unwrap_or_else(|| self.tail(writer));
                if item.is_tail {
                    if their_tail < item.seq {
                        lack.dots.insert_span(writer, their_tail + 1, item.seq);
                    }
                } else if self.knows(writer, item.seq) {
                    // Live here and not there: either not seen there, or removed there.
                    let dot = Dot { writer, seq: Seq(item.seq) };
                    lack.knows_more |= item.seq <= their_tail && !gaps.contains(dot);
                    lack.dots.insert(dot);
                }
            }
        }
        let none = Intervals::default();
        lack.knows_more |= self.gaps().iter().any(|(writer, unseen)| {
            // A sketch does not show dots that were seen there and are not live.
            let their_tail = their_tails.get(&layout.tag(writer)).copied().unwrap_or_else(|| self.tail(writer));
            !unseen.subtract(gaps.of(writer).unwrap_or(&none)).clip(1, their_tail).is_empty()
        });
        Some(lack)
    }

    /// Describes the state within a range.
    pub fn describe(&self, range: Range) -> Description {
        let mut description = Description::default();
        for (_, writer) in self.writers.range(range.low.writer, range.high.writer) {
            let Some((low, high)) = range.span_of(writer.id()) else { continue };
            for (low, high) in writer.seen().clip(low, high).iter() {
                description.seen.insert_span(writer.id(), low, high);
                for live in writer.live_within(low, high) {
                    description.live.insert(Dot { writer: writer.id(), seq: Seq(live.seq()) });
                }
            }
        }
        description
    }

    /// What the described state lacks in the range.
    pub fn lack_by_description(&self, range: Range, theirs: &Description) -> Lack {
        let mine = self.describe(range);
        let none = Intervals::default();
        let mut lack = Lack::default();
        for (writer, seen) in mine.seen.iter() {
            let live = mine.live.of(writer).unwrap_or(&none);
            let their_live = theirs.live.of(writer).unwrap_or(&none);
            let unseen = seen.subtract(theirs.seen.of(writer).unwrap_or(&none));
            let dropped = seen.subtract(live).intersect(their_live);
            for (low, high) in unseen.iter().chain(dropped.iter()) {
                lack.dots.insert_span(writer, low, high);
            }
        }
        lack.knows_more = theirs.seen.iter().any(|(writer, their_seen)| {
            let seen = mine.seen.of(writer).unwrap_or(&none);
            let their_dead = their_seen.subtract(theirs.live.of(writer).unwrap_or(&none));
            let live = mine.live.of(writer).unwrap_or(&none);
            !their_seen.subtract(seen).is_empty() || !their_dead.intersect(live).is_empty()
        });
        lack
    }

    /// Splits a range into pieces of about `weight`, ascending and without gaps: a live entry weighs 1, an interval 2, a writer 8.
    pub fn cut(&self, range: Range, weight: usize) -> Vec<Range> {
        let mut pieces = Vec::new();
        let (mut low, mut weighed) = (range.low, 0);
        let mut cut_at = |dot: Dot, weighed: &mut usize| {
            if *weighed >= weight && dot > low {
                pieces.push(Range { low, high: dot });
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
        pieces.push(Range { low, high: range.high });
        pieces
    }

    /// The greatest sequence number that it has seen of a writer, or 0.
    pub fn tail(&self, writer: WriterId) -> u64 {
        self.writers.find(writer).map_or(0, |index| self.writers.get(index).tail())
    }

    fn knows(&self, writer: WriterId, seq: u64) -> bool {
        self.has_seen(Dot { writer, seq: Seq(seq) })
    }
}
