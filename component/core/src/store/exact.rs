//! Computes the exact difference between two nearly equal states, for fast-path repair.
//!
//! Both replicas know nearly the same writers, so dots are sent in a short form that can be
//! ambiguous. The peer's state digest is therefore recomputed from the decoded difference, and the
//! difference is used only if that digest matches the one that the peer sent.

use std::collections::BTreeMap;

use super::writer::seen_digest;
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::{DotSet, Intervals};
use crate::store::Store;
use crate::structures::sketch::Sketch;
use crate::wire::short_dots::ShortDotLayout;

/// Maximum number of dots missing locally for which `differ_by_gaps` still tries to reconstruct the
/// peer's digest.
const GUESSED_MAX: u64 = 4_096;

/// The exact difference between the local state and a peer's.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateDifference {
    /// Dots that this replica has seen and the peer has not.
    pub unseen_there: DotSet,
    /// Dots that are live at the peer but have been removed locally.
    pub removed_here: DotSet,
    /// Dots that are live locally but have been removed at the peer.
    pub removed_there: DotSet,
    /// Whether the peer has seen dots that this replica has not.
    pub peer_has_more: bool,
}

impl Store {
    /// Builds a sketch of the state with abbreviated writer ids, which a peer passes to
    /// [`Self::differ_by_sketch`]. The local causal context must have no gaps.
    pub fn compact_sketch(&self, symbols: usize) -> (ShortDotLayout, Sketch) {
        let greatest = self.writers.iter().map(|(_, writer)| writer.tail()).max();
        let layout = ShortDotLayout::for_seqs_to(greatest.unwrap_or(0));
        (layout, self.sketch_of(layout, symbols, &DotSet::default()))
    }

    /// Computes the difference from a peer that has no gaps, given its sketch and its state digest
    /// `root`. Returns `None` if the difference is too large or cannot be verified.
    pub fn differ_by_sketch(&self, layout: ShortDotLayout, theirs: &Sketch, root: Digest) -> Option<StateDifference> {
        if self.writers.iter().any(|(_, writer)| !layout.has_room_for(writer.tail())) {
            return None;
        }
        let tags = self.tags(layout);
        let own = self.sketch_of(layout, theirs.symbols(), &DotSet::default());
        let items = own.subtract(theirs).decode(|word| self.has_item(layout.item(word), &tags))?;
        // The peer's greatest seen sequence number for each writer, where it differs from ours.
        let mut tails = BTreeMap::new();
        let (mut live_here, mut live_there) = (Vec::new(), Vec::new());
        for (words, is_theirs) in [(&items.mine, false), (&items.theirs, true)] {
            for item in words.iter().map(|word| layout.item(*word)) {
                let writer = tags.only(item.tag)?;
                match (item.is_tail, is_theirs) {
                    (true, true) => drop(tails.insert(writer, item.seq)),
                    (true, false) => drop(tails.entry(writer).or_insert(0)),
                    (false, true) => live_there.push(Dot { writer, seq: Seq(item.seq) }),
                    (false, false) => live_here.push(Dot { writer, seq: Seq(item.seq) }),
                }
            }
        }
        let mut difference = StateDifference::default();
        let mut peer_digest = self.root;
        for (writer, seen) in self.context() {
            let tail = tails.get(&writer).copied().unwrap_or(seen.max());
            let seen_there = if tail == 0 { Intervals::default() } else { Intervals::span(1, tail) };
            if *seen != seen_there {
                replace_seen(&mut peer_digest, writer, &seen, &seen_there);
                difference.unseen_there.extend_writer(writer, &seen.subtract(&seen_there));
                difference.peer_has_more |= !seen_there.subtract(&seen).is_empty();
            }
        }
        for dot in live_here {
            peer_digest.subtract(Digest::of(dot.writer, dot.seq.0));
            if !difference.unseen_there.contains(dot) {
                difference.removed_there.insert(dot);
            }
        }
        for dot in live_there {
            peer_digest.add(Digest::of(dot.writer, dot.seq.0));
            if self.has_seen(dot) {
                difference.removed_here.insert(dot);
            }
        }
        (peer_digest == root).then_some(difference)
    }

    /// Computes the difference from a peer that lacks the dots in `gaps` and has the state digest
    /// `root`. Returns `None` unless that digest confirms that there is no unexplained difference.
    pub fn differ_by_gaps(&self, gaps: &DotSet, root: Digest) -> Option<StateDifference> {
        let own = self.gaps();
        if own.dot_count() > GUESSED_MAX {
            return None;
        }
        let none = Intervals::default();
        let mut unseen_there = DotSet::default();
        // The local causal context has gaps too, and the peer may or may not have those dots.
        // Compute the peer's expected digest for three cases: it has seen none of them, it has
        // removed all of them, or all are live there.
        let [mut unseen, mut gone] = [self.root; 2];
        let mut live = Digest::default();
        for (writer, seen) in self.context() {
            let (requested, missing) = (gaps.of(writer).unwrap_or(&none), own.of(writer).unwrap_or(&none));
            if requested.is_empty() && missing.is_empty() {
                continue;
            }
            let missing = missing.subtract(requested);
            let shared = seen.subtract(requested);
            let mut all = shared.clone();
            all.extend(&missing);
            replace_seen(&mut unseen, writer, &seen, &shared);
            replace_seen(&mut gone, writer, &seen, &all);
            missing.iter().flat_map(|(low, high)| low..=high).for_each(|seq| live.add(Digest::of(writer, seq)));
            unseen_there.extend_writer(writer, &seen.intersect(requested));
        }
        for (writer, requested) in unseen_there.iter() {
            for seq in self.live(writer).filter(|seq| requested.contains(*seq)) {
                unseen.subtract(Digest::of(writer, seq));
                gone.subtract(Digest::of(writer, seq));
            }
        }
        live.add(gone);
        let peer_has_more = match root {
            root if root == unseen => false,
            root if root == gone || root == live => true,
            _ => return None,
        };
        Some(StateDifference { unseen_there, peer_has_more, ..StateDifference::default() })
    }

    /// Returns a function that maps a tag to its writer, or to `None` if the tag is unknown or
    /// ambiguous.
    pub fn writer_of_tag(&self, layout: ShortDotLayout) -> impl Fn(u32) -> Option<WriterId> {
        let tags = self.tags(layout);
        move |tag| tags.only(tag)
    }
}

/// Adjusts a state digest as if the causal context of `writer` were `after` instead of `before`.
fn replace_seen(root: &mut Digest, writer: WriterId, before: &Intervals, after: &Intervals) {
    root.subtract(seen_digest(writer, before.iter()));
    root.add(seen_digest(writer, after.iter()));
}
