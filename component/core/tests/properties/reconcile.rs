//! Property tests of repair: two stores find their difference with sketches or range descriptions,
//! and transfer only that.

use dayfly_core::cell::DataType;
use dayfly_core::digest::Digest;
use dayfly_core::dot::Dot;
use dayfly_core::intervals::DotSet;
use dayfly_core::store::{DotRange, PeerMissing, StateDifference, Store};
use dayfly_core::types::operation::Operation;
use proptest::prelude::*;

use crate::properties::contents::{Contents, dots_of, whole};
use crate::properties::execution::Execution;
use crate::properties::history::{REPLICAS, any_history};

/// Returns the dots that `requester` lacks compared to `responder`, doubling the sketch size until
/// it decodes.
fn lack_by_sketch(requester: &Store, responder: &Store) -> PeerMissing {
    let gaps = requester.gaps();
    (0..16)
        .find_map(|doubling| responder.missing_by_sketch(&requester.sketch(8 << doubling, &gaps), &gaps))
        .expect("the largest sketch decodes any difference in these tests")
}

/// Updates `requester` from `responder` using a sketch, and checks the computed difference.
pub fn by_sketch(requester: &mut Store, responder: &Store) {
    let lack = lack_by_sketch(requester, responder);
    check_unshared(requester, responder, &lack.dots);
    let before = Contents::of(requester);
    let mut all = Store::new();
    all.join(&whole(responder));
    let more = all.join(&whole(requester)).changed();
    assert_eq!(lack.peer_has_more, more, "whether the requester knows more");
    let joined = requester.join(&responder.extract(&lack.dots));
    assert_eq!(joined.changed(), Contents::of(requester) != before);
}

/// Updates `requester` from `responder` by comparing their dots exactly, one range at a time.
/// `weight` is the approximate size of each range.
pub fn by_description(requester: &mut Store, responder: &Store, weight: usize) {
    let ranges = requester.split_range(DotRange::ALL, weight);
    check_tiling(&ranges, DotRange::ALL);
    for range in ranges {
        let lack = responder.missing_by_description(range, &requester.describe(range));
        check_unshared(requester, responder, &lack.dots);
        let mut merged = Store::new();
        merged.join(&walk(responder, range, None));
        let more = merged.join(&walk(requester, range, None)).changed();
        assert_eq!(lack.peer_has_more, more, "whether the requester knows more");
        requester.join(&walk(responder, range, Some(&lack.dots)));
        merged.join(&walk(requester, range, None));
        assert_eq!(Contents::of(&merged).entries, in_range(requester, range), "the range is fully reconciled");
    }
}

fn walk(store: &Store, range: DotRange, only: Option<&DotSet>) -> dayfly_core::chunk::Chunk {
    store.walk_down(range, only, usize::MAX).next().expect("a walk yields at least one piece").chunk
}

fn in_range(store: &Store, range: DotRange) -> std::collections::BTreeMap<Dot, (dayfly_core::cell::Cell, Vec<u8>)> {
    let within = |dot: &Dot| range.low <= *dot && *dot < range.high;
    Contents::of(store).entries.into_iter().filter(|(dot, _)| within(dot)).collect()
}

/// Asserts that `sent` contains no dot on which both stores already agree.
fn check_unshared(requester: &Store, responder: &Store, sent: &DotSet) {
    let (requester, responder) = (Contents::of(requester), Contents::of(responder));
    for dot in sent.iter().flat_map(|(writer, seqs)| dots_of(writer, seqs)) {
        // Skip dots that the responder has not seen, since its chunks cannot contain them.
        if responder.context.get(&dot.writer).is_some_and(|seen| seen.contains(dot.seq.0)) {
            assert_ne!(
                requester.status(dot),
                responder.status(dot),
                "{dot:?} was sent although both stores agree on it"
            );
        }
    }
}

/// Asserts that `ranges` are non-empty, contiguous and cover exactly `whole`.
pub fn check_tiling(ranges: &[DotRange], whole: DotRange) {
    assert_eq!(ranges.first().map(|range| range.low), Some(whole.low));
    assert_eq!(ranges.last().map(|range| range.high), Some(whole.high));
    assert!(ranges.iter().all(|range| !range.is_empty()), "a range is empty: {ranges:?}");
    assert!(ranges.windows(2).all(|pair| pair[0].high == pair[1].low), "ranges leave gaps: {ranges:?}");
}

/// Returns the contents of the join of both stores.
fn merged(a: &Store, b: &Store) -> Contents {
    let mut store = Store::new();
    store.join(&whole(a));
    store.join(&whole(b));
    Contents::of(&store)
}

proptest! {
    #[test]
    fn stores_reconciled_by_sketch_are_equal(history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        let expected = merged(&a.store, &b.store);
        by_sketch(&mut a.store, &b.store);
        prop_assert_eq!(&Contents::of(&a.store), &expected);
        by_sketch(&mut b.store, &a.store);
        prop_assert_eq!(&Contents::of(&b.store), &expected);
        let rest = lack_by_sketch(&a.store, &b.store);
        prop_assert!(!rest.peer_has_more && b.store.extract(&rest.dots).is_empty(), "{:?}", rest);
    }

    #[test]
    fn stores_reconciled_by_description_are_equal(
        history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS, weight in 1..40_usize,
    ) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        let expected = merged(&a.store, &b.store);
        by_description(&mut a.store, &b.store, weight);
        prop_assert_eq!(&Contents::of(&a.store), &expected);
        by_description(&mut b.store, &a.store, weight);
        prop_assert_eq!(&Contents::of(&b.store), &expected);
        let rest = a.store.missing_by_description(DotRange::ALL, &b.store.describe(DotRange::ALL));
        prop_assert_eq!(rest, PeerMissing::default());
    }

    /// Checks the sketch variant that abbreviates writer ids. If the difference that it decodes is
    /// consistent with the requester's state digest, that difference is exact. A large enough
    /// sketch always decodes.
    #[test]
    fn compact_sketch_finds_exact_difference(
        history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS, symbols in 0..300_usize,
    ) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        prop_assume!(a.store.gaps().is_empty());
        let (layout, sketch) = a.store.compact_sketch(symbols);
        let found = b.store.differ_by_sketch(layout, &sketch, a.store.root());
        let knows_all_writers = a.store.context().all(|(writer, _)| b.store.seen(writer).is_some());
        let has_room = b.store.context().all(|(_, seen)| layout.has_room_for(seen.max()));
        prop_assert!(found.is_some() || !knows_all_writers || !has_room || symbols < 200, "the difference was not found");
        prop_assert!(found.is_none_or(|found| found == difference(&b.store, &a.store)));
        prop_assert_eq!(b.store.differ_by_sketch(layout, &sketch, Digest([1, 2])), None, "of another state");
    }

    #[test]
    fn gaps_find_exact_difference(history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        let gaps = a.store.gaps();
        let found = b.store.differ_by_gaps(&gaps, a.store.root());
        let exact = difference(&b.store, &a.store);
        let is_all = !exact.peer_has_more && exact.removed_here.is_empty() && exact.removed_there.is_empty()
            && exact.unseen_there.dots().all(|dot| gaps.contains(dot));
        prop_assert!(found.is_some() || !is_all, "the difference was not found");
        prop_assert!(found.is_none_or(|found| found == exact));
    }

    /// A sketch that is too small either fails to decode or yields the exact difference, never a
    /// partial one.
    #[test]
    fn small_sketch_is_exact_or_fails(
        history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS, symbols in 0..24_usize,
    ) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        let gaps = a.store.gaps();
        let exact = lack_by_sketch(&a.store, &b.store);
        let found = b.store.missing_by_sketch(&a.store.sketch(symbols, &gaps), &gaps);
        prop_assert!(found.is_none_or(|found| found == exact));
    }
}

/// Computes the difference between two stores naively, dot by dot.
fn difference(here: &Store, there: &Store) -> StateDifference {
    let mut difference = StateDifference::default();
    let contents = [here, there].map(Contents::of);
    let dots = |store: &Contents| -> Vec<Dot> {
        store.context.iter().flat_map(|(writer, seqs)| dots_of(*writer, seqs)).collect()
    };
    for dot in dots(&contents[0]).into_iter().chain(dots(&contents[1])) {
        let [seen_here, seen_there] = [here, there].map(|store| store.has_seen(dot));
        let [live_here, live_there] = [0, 1].map(|side| contents[side].entries.contains_key(&dot));
        difference.peer_has_more |= !seen_here;
        match (seen_here && seen_there, live_here, live_there) {
            (false, ..) if seen_here => drop(difference.unseen_there.insert(dot)),
            (true, true, false) => drop(difference.removed_there.insert(dot)),
            (true, false, true) => drop(difference.removed_here.insert(dot)),
            _ => {}
        }
    }
    difference
}

/// If the only difference is a removal that the responder missed, the requester's sketch must show
/// the responder that it is behind. Otherwise the responder would never request a repair.
#[test]
fn sketch_detects_removal_missed_by_responder() {
    let mut execution = Execution::new();
    let write = |execution: &mut Execution, operation: Operation| {
        execution.write(0, 0, &[("k".to_owned(), DataType::OrSet, operation)]).unwrap();
    };
    write(&mut execution, Operation::Add(vec!["1".to_owned()]));
    let added = execution.deltas[0].clone();
    write(&mut execution, Operation::Remove(vec!["1".to_owned()]));
    let writer = execution.peers[0].writer;
    let requester = &execution.peers[0].store;
    let mut responder = Store::new();
    responder.join(&added);
    // Send the responder only dot 2, which the remove operation used. It does not learn that dot 1,
    // the added entry, was removed.
    responder.join(&requester.extract(&[(writer, [(2, 2)].into_iter().collect())].into_iter().collect()));
    assert!(lack_by_sketch(requester, &responder).peer_has_more);
    assert!(!lack_by_sketch(&responder, requester).dots.is_empty());
}

/// A sketch must reveal that the responder missed an addition and its removal, even though both
/// stores have the same live entries and the same newest dot.
#[test]
fn sketch_detects_removed_dots_unseen_by_responder() {
    let mut execution = Execution::new();
    for name in ["first", "second", "third"] {
        execution.write(0, 0, &[(name.to_owned(), DataType::GSet, Operation::Add(vec!["1".to_owned()]))]).unwrap();
    }
    execution.write(0, 0, &[("gone".to_owned(), DataType::OrSet, Operation::Add(vec!["1".to_owned()]))]).unwrap();
    execution.write(0, 0, &[("gone".to_owned(), DataType::OrSet, Operation::Remove(vec!["1".to_owned()]))]).unwrap();
    execution.write(0, 0, &[("last".to_owned(), DataType::GSet, Operation::Add(vec!["1".to_owned()]))]).unwrap();
    let writer = execution.peers[0].writer;
    let requester = &execution.peers[0].store;
    let mut responder = Store::new();
    // The responder receives everything except dots 4 and 5, the addition and removal of `gone`.
    let known = [(writer, [(1, 3), (6, 6)].into_iter().collect())].into_iter().collect();
    responder.join(&requester.extract(&known));
    assert!(!responder.gaps().is_empty() && requester.gaps().is_empty());
    assert!(lack_by_sketch(requester, &responder).peer_has_more);
    assert!(!lack_by_sketch(&responder, requester).dots.is_empty());
}
