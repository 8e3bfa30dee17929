//! Property test for the counter fast path: joining the same chunks in the same order must produce
//! the same state as the general join.

use proptest::prelude::*;

use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::DotSet;
use crate::store::known_cells::KnownCells;
use crate::store::{DotRange, JoinStats, Store, Write};
use crate::time::Timestamp;
use crate::types;
use crate::types::operation::Operation;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::baseline::Baseline;
use crate::values::payload::deleted_totals;
use crate::values::payload::expiry::Expiry;
use crate::wire::chunk::Chunk;
use crate::wire::packed::PackedCounters;

const COUNTERS: [(&str, DataType); 3] =
    [("a", DataType::GCounter), ("b", DataType::GCounter), ("c", DataType::PnCounter)];
const REPLICAS: usize = 4;

/// Joins a chunk without the fast path, keeping every entry in the table.
fn join_without_fast_path(store: &mut Store, chunk: &Chunk) -> JoinStats {
    let (mut joined, mut cells) = (JoinStats::default(), KnownCells::of(&chunk.cells));
    for part in &chunk.parts {
        let writer = store.writers.find_or_insert(part.writer);
        let before = store.writers.get(writer).digest();
        store.join_part(writer, part, &mut cells, &mut joined);
        store.refresh_from(before, writer);
        store.move_to_table(writer);
    }
    store.sort_writers();
    joined
}

/// A simulated replica that updates counters.
struct CounterReplica {
    writer: WriterId,
    store: Store,
    /// The dots covered by each of this replica's writes, oldest first.
    deltas: Vec<DotSet>,
}

impl CounterReplica {
    fn apply(&mut self, (name, data_type): (&str, DataType), operation: &Operation) {
        let mut write = Write::begin(&mut self.store, self.writer, usize::MAX);
        types::apply(&mut write, name, data_type, operation, Stamp::default()).expect("there is room");
        self.deltas.push(write.commit());
    }

    /// Returns the delta for the last `writes` writes, extracted from the current state.
    fn last(&self, writes: usize) -> Chunk {
        let mut dots = DotSet::default();
        self.deltas.iter().rev().take(writes).for_each(|deltas| dots.extend(deltas));
        self.store.extract(&dots)
    }

    /// Returns a delta with one or two recent dots, like a partial repair response. `back` holds
    /// their offsets from the newest dot.
    fn partial_delta(&self, back: [u64; 2]) -> Chunk {
        let newest = self.store.seen(self.writer).map_or(0, |seen| seen.max());
        let seqs = back.into_iter().filter_map(|back| newest.checked_sub(back));
        let dots: DotSet = seqs.map(|seq| Dot { writer: self.writer, seq: Seq(seq) }).collect();
        self.store.extract(&dots)
    }
}

#[derive(Clone, Debug)]
enum CounterStep {
    /// A replica increments a counter and sends its last `sent` writes.
    Count { replica: usize, counter: usize, by: u64, sent: usize },
    /// A replica sends one or two of its recent dots.
    Part { replica: usize, back: [u64; 2] },
    /// A replica deletes a counter and sends the deletion.
    Delete { replica: usize, counter: usize },
    /// A replica joins the full state of `other`.
    Sync { replica: usize, other: usize },
    /// The chunk sent this many chunks ago is delivered again.
    Redeliver(usize),
    /// The recent writes of all replicas are merged into one delta, in which the ids of known
    /// writers are abbreviated.
    Combined(usize),
}

fn step() -> impl Strategy<Value = CounterStep> {
    let (replica, counter) = (0..REPLICAS, 0..COUNTERS.len());
    let by = prop_oneof![9 => 1..300_u64, 1 => Just(1 << 33)];
    prop_oneof![
        12 => (replica.clone(), prop_oneof![6 => Just(0), 1 => counter.clone()], by, 0..4_usize)
            .prop_map(|(replica, counter, by, sent)| CounterStep::Count { replica, counter, by, sent }),
        6 => (replica.clone(), [0..4_u64, 0..4_u64]).prop_map(|(replica, back)| CounterStep::Part { replica, back }),
        1 => (replica.clone(), counter).prop_map(|(replica, counter)| CounterStep::Delete { replica, counter }),
        1 => (replica.clone(), replica).prop_map(|(replica, other)| CounterStep::Sync { replica, other }),
        2 => (0..20_usize).prop_map(CounterStep::Redeliver),
        4 => (1..4_usize).prop_map(CounterStep::Combined),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn fast_path_matches_general_join(steps in prop::collection::vec(step(), 1..60)) {
        let replica =
            |nth| CounterReplica { writer: WriterId(nth << 90 | nth), store: Store::new(), deltas: Vec::new() };
        let mut replicas: Vec<CounterReplica> = (1..=REPLICAS as u128).map(replica).collect();
        let (mut fast, mut plain) = (Store::new(), Store::new());
        let mut sent: Vec<Chunk> = Vec::new();
        for step in steps {
            match step {
                CounterStep::Count { replica, counter, by, sent: writes } => {
                    replicas[replica].apply(COUNTERS[counter], &Operation::Increment(by));
                    sent.push(replicas[replica].last(writes));
                }
                CounterStep::Part { replica, back } => sent.push(replicas[replica].partial_delta(back)),
                CounterStep::Delete { replica, counter } => {
                    replicas[replica].apply(COUNTERS[counter], &Operation::Delete);
                    sent.push(replicas[replica].last(1));
                }
                CounterStep::Sync { replica, other } => {
                    let all = replicas[other].store.chunk(DotRange::ALL, None);
                    replicas[replica].store.join(&all);
                    continue;
                }
                CounterStep::Redeliver(ago) => match sent.iter().rev().nth(ago) {
                    Some(chunk) => sent.push(chunk.clone()),
                    None => continue,
                },
                CounterStep::Combined(writes) => {
                    let mut combined = Store::new();
                    for replica in &replicas {
                        combined.join(&replica.last(writes));
                    }
                    let all = combined.chunk(DotRange::ALL, None);
                    let mut rest = all.clone();
                    let packed = PackedCounters::take(&mut rest, |writer| fast.seen(writer).map(|_| fast.head_bits(writer)));
                    prop_assert!(fast.join_packed(&packed).is_some(), "all its writers are known");
                    fast.join(&rest);
                    join_without_fast_path(&mut plain, &all);
                    prop_assert_eq!(fast.root(), plain.root());
                    continue;
                }
            }
            let chunk = sent.last().expect("this step pushed a chunk");
            prop_assert_eq!(fast.join(chunk), join_without_fast_path(&mut plain, chunk));
            prop_assert_eq!(fast.root(), plain.root());
        }
        fast.assert_invariants();
        plain.assert_invariants();
        prop_assert_eq!(fast.chunk(DotRange::ALL, None), plain.chunk(DotRange::ALL, None));
        for (name, data_type) in COUNTERS {
            let total = |store: &Store| store.find(&Cell::of_key(name, data_type)).map(|cell| store.total(cell));
            prop_assert_eq!(total(&fast), total(&plain));
        }
    }
}

#[test]
fn record_that_overtakes_its_deletion_applies_to_the_next_total() {
    for is_packed in [false, true] {
        // A packed delta needs at least two writers.
        let replica = |nth: u128| CounterReplica { writer: WriterId(nth << 90), store: Store::new(), deltas: vec![] };
        let mut replicas = [1, 2].map(replica);
        let mut increments = |amount| {
            let mut combined = Store::new();
            for replica in &mut replicas {
                replica.apply(COUNTERS[0], &Operation::Increment(amount));
                combined.join(&replica.last(1));
            }
            combined.chunk(DotRange::ALL, None)
        };
        let mut store = Store::new();
        store.join(&increments(10));

        let (counter, writer) = (Cell::of_key("a", DataType::GCounter), WriterId(1 << 90));
        let deleted = Baseline { leaf: counter.leaf, up_to: Dot { writer, seq: Seq(1) }, total: 10 };
        let totals = [(counter, deleted)];
        let element = deleted_totals::elements(&totals).next().expect("one record");
        let expiry = Expiry { stamp: Stamp(1), at: Timestamp(u64::from(u32::MAX)), is_lifted: false };
        let mut write = Write::begin(&mut store, WriterId(2), usize::MAX);
        write.put(&deleted_totals::cell(), &expiry.payload(DataType::GSet, element.as_bytes())).expect("there is room");
        write.commit();
        store.take_reappeared_totals();

        let mut delta = increments(1);
        if is_packed {
            let packed = PackedCounters::take(&mut delta, |writer| Some(store.head_bits(writer)));
            assert_eq!(store.join_packed(&packed).map(|joined| joined.added), Some(2));
        }
        store.join(&delta);
        assert_eq!(store.take_reappeared_totals(), totals, "packed: {is_packed}");
    }
}
