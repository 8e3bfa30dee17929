//! Property tests for splitting a state into chunks: wherever it is split, joining the pieces must
//! restore it.

use std::collections::BTreeSet;

use dayfly_common::Rng;
use dayfly_core::chunk::Chunk;
use dayfly_core::dot::{Dot, Seq, WriterId};
use dayfly_core::intervals::DotSet;
use dayfly_core::store::{DotRange, StatePiece, Store};
use proptest::prelude::*;

use crate::properties::contents::{Contents, whole};
use crate::properties::execution::{Execution, RngExt};
use crate::properties::history::{REPLICAS, any_history, fill_bytes};
use crate::properties::reconcile::check_tiling;

/// Bytes by which an encoded chunk may exceed its target size. This allows for the length prefixes
/// in the encoding, and for the chunk's first entry with its writer id and key.
const SURPLUS_BYTES: usize = 64;

/// Returns a random range whose bounds are near existing dots or at the ends of the dot space.
fn range(store: &Store, rng: &mut Rng) -> DotRange {
    let dots: Vec<Dot> = Contents::of(store).dots().collect();
    let mut end = || match rng.index(4) {
        0 => [DotRange::ALL.low, DotRange::ALL.high][rng.index(2)],
        _ if dots.is_empty() => DotRange::ALL.low,
        1 => {
            let writer = dots[rng.index(dots.len())].writer;
            [Dot { writer, seq: Seq(0) }, Dot { writer: WriterId(writer.0 + 1), seq: Seq(0) }][rng.index(2)]
        }
        _ => {
            let dot = dots[rng.index(dots.len())];
            Dot { seq: Seq(dot.seq.0 + rng.index(2) as u64), ..dot }
        }
    };
    let (one, other) = (end(), end());
    let range = DotRange { low: one.min(other), high: one.max(other) };
    if range.is_empty() { DotRange::ALL } else { range }
}

/// Returns about half of the dots that any replica has seen, plus one dot that none has.
fn only(execution: &Execution, rng: &mut Rng) -> DotSet {
    let dots: BTreeSet<Dot> =
        execution.peers.iter().flat_map(|peer| Contents::of(&peer.store).dots().collect::<Vec<_>>()).collect();
    let mut set = DotSet::default();
    for dot in dots {
        if rng.index(2) == 0 {
            set.insert(dot);
        }
    }
    set.insert(Dot { writer: WriterId(rng.next_u64().into()), seq: Seq(7) });
    set
}

proptest! {
    /// When a range of dots is split into chunks, each chunk contains exactly the requested dots
    /// and entries in its own subrange. The chunks cover the range without gaps and respect the
    /// target size.
    #[test]
    fn pieces_match_their_declared_ranges(
        history in any_history(), from in 0..REPLICAS, target_bytes in fill_bytes(), seed in any::<u64>(), all in any::<bool>(),
    ) {
        let execution = Execution::of(&history);
        let mut rng = Rng::new(seed);
        let store = &execution.peers[from].store;
        let (range, only) = (range(store, &mut rng), (!all).then(|| only(&execution, &mut rng)));
        let contents = Contents::of(store);
        let pieces: Vec<StatePiece> = store.walk_down(range, only.as_ref(), target_bytes).collect();
        let covers: Vec<DotRange> = pieces.iter().rev().map(|piece| piece.covers).collect();
        check_tiling(&covers, range);
        for piece in &pieces {
            contents.check_chunk(&piece.chunk, |dot| {
                piece.covers.low <= dot && dot < piece.covers.high && only.as_ref().is_none_or(|only| only.contains(dot))
            });
            let encoded = piece.chunk.encode();
            prop_assert_eq!(Chunk::decode(&encoded), Ok(piece.chunk.clone()));
            let small = encoded.len() <= target_bytes.saturating_add(SURPLUS_BYTES) || piece.chunk.entry_count() <= 1;
            prop_assert!(small, "{} bytes, but the fill is {}", encoded.len(), target_bytes);
        }
    }

    /// Splitting a state into chunks and joining them in any order, with duplicates, equals joining
    /// the whole state. If some chunks are lost, only their ranges of dots need to be resent.
    #[test]
    fn pieces_join_in_any_order(
        history in any_history(), from in 0..REPLICAS, to in 0..REPLICAS, target_bytes in fill_bytes(), seed in any::<u64>(),
    ) {
        let execution = Execution::of(&history);
        let mut rng = Rng::new(seed);
        let source = &execution.peers[from].store;
        let target = whole(&execution.peers[to].store);
        let mut expected = Store::new();
        expected.join(&target);
        expected.join(&whole(source));
        let mut store = Store::new();
        store.join(&target);
        let mut rest: Vec<DotRange> = Vec::new();
        for piece in rng.shuffled(source.walk_down(DotRange::ALL, None, target_bytes)) {
            if rng.index(4) == 0 {
                // Simulate a lost piece. Its range is requested again below, in smaller pieces.
                rest.push(piece.covers);
            } else {
                store.join(&piece.chunk);
            }
        }
        for range in rest {
            for piece in source.walk_down(range, None, 1 + target_bytes / 2) {
                store.join(&piece.chunk);
            }
        }
        prop_assert_eq!(Contents::of(&store), Contents::of(&expected));
    }

    /// When a state arrives in several chunks, applying all removals only with the last chunk
    /// yields the same state as applying them immediately. No entry disappears before the last
    /// chunk.
    #[test]
    fn deferred_removals_yield_same_state(
        history in any_history(), from in 0..REPLICAS, to in 0..REPLICAS, target_bytes in fill_bytes(), seed in any::<u64>(),
    ) {
        let execution = Execution::of(&history);
        let source = &execution.peers[from].store;
        let target = whole(&execution.peers[to].store);
        let mut expected = Store::new();
        expected.join(&target);
        let before = Contents::of(&expected);
        expected.join(&whole(source));
        let (mut store, mut removals) = (Store::new(), DotSet::default());
        store.join(&target);
        for piece in Rng::new(seed).shuffled(source.walk_down(DotRange::ALL, None, target_bytes)) {
            prop_assert_eq!(store.join_piece(&piece.chunk, &mut removals).removed, 0);
            let now = Contents::of(&store);
            prop_assert!(before.entries.keys().all(|dot| now.entries.contains_key(dot)));
        }
        store.remove(removals);
        prop_assert_eq!(Contents::of(&store), Contents::of(&expected));
    }

    /// Splitting a state's dots into any two sets and joining both chunks restores the state.
    #[test]
    fn partition_by_dots_restores_state(history in any_history(), from in 0..REPLICAS, seed in any::<u64>()) {
        let execution = Execution::of(&history);
        let source = &execution.peers[from].store;
        let mut rng = Rng::new(seed);
        let mut halves = [DotSet::default(), DotSet::default()];
        for dot in Contents::of(source).dots() {
            halves[rng.index(2)].insert(dot);
        }
        let mut store = Store::new();
        for half in rng.shuffled(&halves) {
            store.join(&source.extract(half));
        }
        prop_assert_eq!(Contents::of(&store), Contents::of(source));
    }
}
