//! Property tests of anti-entropy: two stores find their difference with sketches or range
//! descriptions, and transfer only that.

use dayfly_core::cell::DataType;
use dayfly_core::digest::Digest;
use dayfly_core::dot::Dot;
use dayfly_core::intervals::DotSet;
use dayfly_core::store::{Difference, Lack, Range, Store};
use dayfly_core::types::operation::Operation;
use proptest::prelude::*;

use crate::contents::{Contents, dots_of, whole};
use crate::execution::Execution;
use crate::history::{REPLICAS, any_history};

/// Returns the dots that `requester` lacks compared to `responder`, doubling the sketch size until
/// it decodes.
fn lack_by_sketch(asker: &Store, teller: &Store) -> Lack {
    let gaps = asker.gaps();
    (0..16)
        .find_map(|doubling| teller.lack_by_sketch(&asker.sketch(8 << doubling, &gaps), &gaps))
        .expect("the largest sketch decodes any difference in these tests")
}

/// Updates `requester` from `responder` using a sketch, and checks the computed difference.
pub fn by_sketch(asker: &mut Store, teller: &Store) {
    let lack = lack_by_sketch(asker, teller);
    check_unshared(asker, teller, &lack.dots);
    let before = Contents::of(asker);
    let mut all = Store::new();
    all.join(&whole(teller));
    let more = all.join(&whole(asker)).changed();
    assert_eq!(lack.knows_more, more, "whether the requester knows more");
    let joined = asker.join(&teller.extract(&lack.dots));
    assert_eq!(joined.changed(), Contents::of(asker) != before);
}

/// Updates `requester` from `responder` using descriptions of dot ranges, each of size `weight`.
pub fn by_description(asker: &mut Store, teller: &Store, weight: usize) {
    let ranges = asker.cut(Range::ALL, weight);
    check_tiling(&ranges, Range::ALL);
    for range in ranges {
        let lack = teller.lack_by_description(range, &asker.describe(range));
        check_unshared(asker, teller, &lack.dots);
        let mut merged = Store::new();
        merged.join(&walk(teller, range, None));
        let more = merged.join(&walk(asker, range, None)).changed();
        assert_eq!(lack.knows_more, more, "whether the requester knows more");
        asker.join(&walk(teller, range, Some(&lack.dots)));
        merged.join(&walk(asker, range, None));
        assert_eq!(Contents::of(&merged).entries, in_range(asker, range), "the range is fully reconciled");
    }
}

fn walk(store: &Store, range: Range, only: Option<&DotSet>) -> dayfly_core::chunk::Chunk {
    store.walk_down(range, only, usize::MAX).next().expect("a walk yields at least one piece").chunk
}

fn in_range(store: &Store, range: Range) -> std::collections::BTreeMap<Dot, (dayfly_core::cell::Cell, Vec<u8>)> {
    let within = |dot: &Dot| range.low <= *dot && *dot < range.high;
    Contents::of(store).entries.into_iter().filter(|(dot, _)| within(dot)).collect()
}

/// Asserts that `sent` contains no dot on which both stores already agree.
fn check_unshared(asker: &Store, teller: &Store, told: &DotSet) {
    let (asker, teller) = (Contents::of(asker), Contents::of(teller));
    for dot in told.iter().flat_map(|(writer, seqs)| dots_of(writer, seqs)) {
        // Skip dots that the responder has not seen, since its chunks cannot contain them.
        if teller.context.get(&dot.writer).is_some_and(|seen| seen.contains(dot.seq.0)) {
            assert_ne!(asker.status(dot), teller.status(dot), "{dot:?} was sent although both stores agree on it");
        }
    }
}

/// Asserts that `ranges` are non-empty, contiguous and cover exactly `whole`.
pub fn check_tiling(ranges: &[Range], whole: Range) {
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
        prop_assert!(!rest.knows_more && b.store.extract(&rest.dots).is_empty(), "{:?}", rest);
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
        let rest = a.store.lack_by_description(Range::ALL, &b.store.describe(Range::ALL));
        prop_assert_eq!(rest, Lack::default());
    }

    /// A compact sketch that passes the state digest check yields the exact difference, and a large
    /// enough sketch always decodes.
    #[test]
    fn a_brief_sketch_tells_exactly_how_states_differ(
        history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS, symbols in 0..300_usize,
    ) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        prop_assume!(a.store.gaps().is_empty());
        let (layout, sketch) = a.store.brief_sketch(symbols);
        let told = b.store.differ_by_sketch(layout, &sketch, a.store.root());
        let knows_all_writers = a.store.context().all(|(writer, _)| b.store.seen(writer).is_some());
        let has_room = b.store.context().all(|(_, seen)| layout.has_room_for(seen.max()));
        prop_assert!(told.is_some() || !knows_all_writers || !has_room || symbols < 200, "the difference was not found");
        prop_assert!(told.is_none_or(|told| told == difference(&b.store, &a.store)));
        prop_assert_eq!(b.store.differ_by_sketch(layout, &sketch, Digest([1, 2])), None, "of another state");
    }

    #[test]
    fn gaps_tell_exactly_how_states_differ(history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        let gaps = a.store.gaps();
        let told = b.store.differ_by_gaps(&gaps, a.store.root());
        let exact = difference(&b.store, &a.store);
        let is_all = !exact.knows_more && exact.gone_here.is_empty() && exact.gone_there.is_empty()
            && exact.unseen_there.dots().all(|dot| gaps.contains(dot));
        prop_assert!(told.is_some() || !is_all, "the difference was not found");
        prop_assert!(told.is_none_or(|told| told == exact));
    }

    /// A sketch that is too small either fails to decode or yields the exact difference, never a
    /// partial one.
    #[test]
    fn a_small_sketch_tells_all_or_nothing(
        history in any_history(), a in 0..REPLICAS, b in 0..REPLICAS, symbols in 0..24_usize,
    ) {
        prop_assume!(a != b);
        let mut execution = Execution::of(&history);
        let [a, b] = execution.peers.get_disjoint_mut([a, b]).expect("two peers");
        let gaps = a.store.gaps();
        let exact = lack_by_sketch(&a.store, &b.store);
        let told = b.store.lack_by_sketch(&a.store.sketch(symbols, &gaps), &gaps);
        prop_assert!(told.is_none_or(|told| told == exact));
    }
}

/// Computes the difference between two stores naively, dot by dot.
fn difference(here: &Store, there: &Store) -> Difference {
    let mut difference = Difference::default();
    let contents = [here, there].map(Contents::of);
    let dots = |store: &Contents| -> Vec<Dot> {
        store.context.iter().flat_map(|(writer, seqs)| dots_of(*writer, seqs)).collect()
    };
    for dot in dots(&contents[0]).into_iter().chain(dots(&contents[1])) {
        let [seen_here, seen_there] = [here, there].map(|store| store.has_seen(dot));
        let [live_here, live_there] = [0, 1].map(|side| contents[side].entries.contains_key(&dot));
        difference.knows_more |= !seen_here;
        match (seen_here && seen_there, live_here, live_there) {
            (false, ..) if seen_here => drop(difference.unseen_there.insert(dot)),
            (true, true, false) => drop(difference.gone_there.insert(dot)),
            (true, false, true) => drop(difference.gone_here.insert(dot)),
            _ => {}
        }
    }
    difference
}

/// If the only difference is a removal that the responder missed, it must still learn that it is
/// behind. Otherwise it would never request a repair.
#[test]
fn a_sketch_tells_of_a_removal_that_the_teller_missed() {
    let mut execution = Execution::new();
    let write = |execution: &mut Execution, operation: Operation| {
        execution.write(0, 0, &[("k".to_owned(), DataType::OrSet, operation)]).unwrap();
    };
    write(&mut execution, Operation::Add(vec!["1".to_owned()]));
    let added = execution.deltas[0].clone();
    write(&mut execution, Operation::Remove(vec!["1".to_owned()]));
    let writer = execution.peers[0].writer;
    let asker = &execution.peers[0].store;
    let mut teller = Store::new();
    teller.join(&added);
    // The responder receives the removal's own dot, but not the removal of the added entry.
    teller.join(&asker.extract(&[(writer, [(2, 2)].into_iter().collect())].into_iter().collect()));
    assert!(lack_by_sketch(asker, &teller).knows_more);
    assert!(!lack_by_sketch(&teller, asker).dots.is_empty());
}

/// The requester has seen removed dots that the responder has not, while live entries and the
/// newest dots are equal on both sides.
#[test]
fn a_sketch_tells_of_what_the_teller_has_not_seen_and_is_gone() {
    let mut execution = Execution::new();
    for name in ["first", "second", "third"] {
        execution.write(0, 0, &[(name.to_owned(), DataType::GSet, Operation::Add(vec!["1".to_owned()]))]).unwrap();
    }
    execution.write(0, 0, &[("gone".to_owned(), DataType::OrSet, Operation::Add(vec!["1".to_owned()]))]).unwrap();
    execution.write(0, 0, &[("gone".to_owned(), DataType::OrSet, Operation::Remove(vec!["1".to_owned()]))]).unwrap();
    execution.write(0, 0, &[("last".to_owned(), DataType::GSet, Operation::Add(vec!["1".to_owned()]))]).unwrap();
    let writer = execution.peers[0].writer;
    let asker = &execution.peers[0].store;
    let mut teller = Store::new();
    // The responder receives everything except dots 4 and 5, the addition and removal of `gone`.
    let known = [(writer, [(1, 3), (6, 6)].into_iter().collect())].into_iter().collect();
    teller.join(&asker.extract(&known));
    assert!(!teller.gaps().is_empty() && asker.gaps().is_empty());
    assert!(lack_by_sketch(asker, &teller).knows_more);
    assert!(!lack_by_sketch(&teller, asker).dots.is_empty());
}
