//! Tests packed counter deltas. For a receiver that knows the writers, the packed delta plus the
//! rest of the chunk is equivalent to the original chunk. For any other receiver, the packed delta
//! has no effect.

use std::collections::BTreeSet;

use dayfly_common::Rng;
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::Chunk;
use dayfly_core::codec::{ByteReader, ByteWriter};
use dayfly_core::dot::WriterId;
use dayfly_core::intervals::DotSet;
use dayfly_core::packed::{COUNT_BYTES, PackedCounters};
use dayfly_core::store::{Store, Write};
use dayfly_core::types::counter;
use proptest::prelude::*;

use crate::properties::contents::{Contents, store_of};
use crate::properties::execution::{Execution, NO_LIMIT, RngExt};
use crate::properties::history::any_history;

/// Splits a chunk into a packed counter delta, for the writers that `known` has seen, and the
/// remaining chunk.
fn split_packed(chunk: &Chunk, known: &Store) -> (PackedCounters, Chunk) {
    let mut rest = chunk.clone();
    let packed = PackedCounters::take(&mut rest, |writer| known.seen(writer).map(|_| known.head_bits(writer)));
    (packed, rest)
}

fn round_trip(packed: &PackedCounters) -> PackedCounters {
    let mut out = ByteWriter::new();
    packed.write(&mut out);
    let bytes = out.into_bytes();
    let read = PackedCounters::read(&mut ByteReader::new(&bytes)).expect("the encoding is valid");
    assert_eq!(read, *packed);
    read
}

/// Generates a list of writers. Each has an id and its increments, as `(counter index, amount)`
/// pairs.
fn counting() -> impl Strategy<Value = Vec<(u128, Vec<(usize, u64)>)>> {
    let id = prop_oneof![
        any::<u128>(),
        (0..40_u128).prop_map(|n| 7 << 96 | n << 70 | n),
        (0..40_u128).prop_map(|n| n << 80)
    ];
    let add = (0..3_usize, prop_oneof![4 => 1..4_u64, 1 => 1..1_u64 << 40]);
    prop::collection::vec((id, prop::collection::vec(add, 1..6)), 1..60)
}

/// Applies the writers' counter updates, and returns the dots that were created or removed.
fn count(store: &mut Store, writers: &[(u128, Vec<(usize, u64)>)]) -> DotSet {
    let mut dots = DotSet::default();
    for (id, adds) in writers {
        for (key, by) in adds {
            let (name, leaf) =
                [("count-a", DataType::GCounter), ("count-ä", DataType::PnCounter), ("count", DataType::GCounter)]
                    [*key];
            let mut write = Write::begin(store, WriterId(*id), NO_LIMIT);
            let (up, down) = if leaf == DataType::PnCounter { (0, *by) } else { (*by, 0) };
            counter::add(&mut write, &Cell::of_key(name, leaf), up, down).expect("no counter is full");
            dots.extend(&write.commit());
        }
    }
    dots
}

proptest! {
    #[test]
    fn packed_delta_equals_chunk_for_known_writers(
        before in counting(), after in any::<u64>(), missed in any::<u64>(),
    ) {
        let mut sender = Store::new();
        count(&mut sender, &before);
        let mut receiver = store_of([&crate::properties::contents::whole(&sender)]);
        let mut rng = Rng::new(after);
        // Let a random subset of the writers increment again. In half of the test cases this
        // happens twice, and the receiver misses the first round.
        let again = |rng: &mut Rng, of: usize| -> Vec<(u128, Vec<(usize, u64)>)> {
            before.iter().filter(|_| rng.index(of) > 0).map(|(id, adds)| (*id, adds[..1].to_vec())).collect()
        };
        if missed % 2 == 0 {
            count(&mut sender, &again(&mut rng, 4));
        }
        let dots = count(&mut sender, &again(&mut rng, 2));
        let chunk = sender.extract(&dots);
        let (packed, rest) = split_packed(&chunk, &receiver);
        let packed = round_trip(&packed);
        prop_assert_eq!(packed.entry_count() + rest.entry_count(), chunk.entry_count());
        let mut plainly = store_of([&crate::properties::contents::whole(&receiver)]);
        let mut expected = plainly.join(&chunk);
        let joined = [receiver.join(&rest), receiver.join_packed(&packed).expect("its writers are known")];
        for part in joined {
            expected.dots -= part.dots;
            expected.added -= part.added;
            expected.removed -= part.removed;
        }
        prop_assert!(!expected.changed(), "the reported changes differ: {:?}", expected);
        prop_assert_eq!(Contents::of(&receiver), Contents::of(&plainly));
        prop_assert_eq!(receiver.root(), plainly.root());
        receiver.assert_invariants();
        prop_assert!(!receiver.join_packed(&packed).expect("its writers are known").changed());
    }

    /// Packing preserves the meaning of chunks with arbitrary writes, not only counter updates.
    #[test]
    fn any_chunk_equals_packed_delta_plus_rest(history in any_history(), order in any::<u64>()) {
        let (mut apart, mut together) = (Store::new(), Store::new());
        for chunk in Rng::new(order).shuffled(Execution::of(&history).chunks()) {
            // Encode the chunk's counter updates as a real sender would. If the receiver knows a
            // writer, abbreviate its id to a prefix that is unique among all writers, including new
            // ones. Updates from new writers stay in `rest` with their full ids.
            let known: BTreeSet<WriterId> = together.context().map(|(writer, _)| writer).collect();
            together.join(&chunk);
            let mut rest = chunk;
            let packed = PackedCounters::take(&mut rest, |writer| known.contains(&writer).then(|| together.head_bits(writer)));
            apart.join(&rest);
            apart.join_packed(&round_trip(&packed)).expect("its writers are known");
            prop_assert_eq!(Contents::of(&apart), Contents::of(&together));
        }
    }
}

#[test]
fn unknown_writer_rejects_whole_packed_delta() {
    let mut rng = Rng::new(3);
    let writers: Vec<(u128, Vec<(usize, u64)>)> =
        (0..50).map(|_| (7 << 96 | u128::from(rng.next_u64()) << 32, vec![(0, 1)])).collect();
    let mut sender = Store::new();
    let first = count(&mut sender, &writers);
    let all = sender.extract(&first);
    let dots = count(&mut sender, &writers);
    let (packed, rest) = split_packed(&sender.extract(&dots), &sender);
    assert!(rest.is_empty());
    let mut behind = Store::new();
    count(&mut behind, &writers[1..]);
    let before = behind.root();
    assert_eq!(behind.join_packed(&packed), None);
    assert_eq!(behind.root(), before);
    behind.join(&all);
    assert!(behind.join_packed(&packed).is_some_and(|joined| joined.changed()));
    assert_eq!(behind.root(), sender.root());
}

#[test]
fn id_prefix_collision_is_detected() {
    let count_of = |heads: [u128; 2]| {
        let writers = heads.map(|head| (7 << 96 | head << 88 | head, vec![(0, 1)]));
        let mut store = Store::new();
        count(&mut store, &writers);
        let dots = count(&mut store, &writers);
        (split_packed(&store.extract(&dots), &store).0, store)
    };
    let (packed, _) = count_of([0x10, 0x80]);
    assert_eq!((packed.groups[0].prefix_bits, packed.entry_count()), (1, 2));
    let (_, mut other) = count_of([0x11, 0x80]);
    assert_eq!(other.join_packed(&packed), None);
}

/// If half of a counter's 10,000 writers increment it, the packed delta takes under two bytes per
/// increment.
#[test]
fn packed_total_takes_two_bytes() {
    let mut rng = Rng::new(5);
    let mut writers = Vec::new();
    for _ in 0..10_000 {
        let id = 7 << 96 | u128::from(rng.next_u64()) << 32 | u128::from(rng.next_u64() >> 32);
        writers.push((id, vec![(0, 1); 100 + rng.index(2)]));
    }
    let mut sender = Store::new();
    count(&mut sender, &writers);
    let round: Vec<_> = writers.iter().step_by(2).map(|(id, _)| (*id, vec![(0, 1)])).collect();
    let dots = count(&mut sender, &round);
    let (packed, rest) = split_packed(&sender.extract(&dots), &sender);
    let mut out = ByteWriter::new();
    packed.write(&mut out);
    assert!(rest.parts.len() < 3, "{} are named in full", rest.parts.len());
    assert!(out.len() < 2 * 5_000, "{} bytes", out.len());
    assert!(out.len() < COUNT_BYTES * 5_000);
}
