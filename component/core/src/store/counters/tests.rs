//! Property test for the counter fast path: joining the same chunks in the same order must produce
//! the same state as the general join.

use proptest::prelude::*;

use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::DotSet;
use crate::store::known_cells::KnownCells;
use crate::store::{Joined, Range, Store, Write};
use crate::types;
use crate::types::operation::Operation;
use crate::values::cell::{Cell, DataType};
use crate::wire::chunk::Chunk;
use crate::wire::tally::Tally;

const COUNTERS: [(&str, DataType); 3] =
    [("a", DataType::GCounter), ("b", DataType::GCounter), ("c", DataType::PnCounter)];
const SITES: usize = 4;

/// Joins a chunk without the fast path, keeping every entry in the table.
fn join_plainly(store: &mut Store, chunk: &Chunk) -> Joined {
    let (mut joined, mut cells) = (Joined::default(), KnownCells::of(&chunk.cells));
    for part in &chunk.parts {
        let writer = store.writers.find_or_insert(part.writer);
        let before = store.writers.get(writer).digest();
        store.join_part(writer, part, &mut cells, &mut joined);
        store.refresh_from(before, writer);
        store.release(writer);
    }
    store.put_writers_in_order();
    joined
}

/// A simulated replica that updates counters.
struct Site {
    writer: WriterId,
    store: Store,
    /// The dots covered by each of this replica's writes, oldest first.
    told: Vec<DotSet>,
}

impl Site {
    fn apply(&mut self, (name, data_type): (&str, DataType), operation: &Operation) {
        let mut write = Write::begin(&mut self.store, self.writer, usize::MAX);
        types::apply(&mut write, name, data_type, operation, Stamp::default()).expect("there is room");
        self.told.push(write.commit());
    }

    /// Returns the delta for the last `writes` writes, extracted from the current state.
    fn last(&self, writes: usize) -> Chunk {
        let mut dots = DotSet::default();
        self.told.iter().rev().take(writes).for_each(|told| dots.extend(told));
        self.store.extract(&dots)
    }

    /// Returns a delta with one or two recent dots, like a partial repair response. `back` holds
    /// their offsets from the newest dot.
    fn some(&self, back: [u64; 2]) -> Chunk {
        let newest = self.store.seen(self.writer).map_or(0, |seen| seen.max());
        let seqs = back.into_iter().filter_map(|back| newest.checked_sub(back));
        let dots: DotSet = seqs.map(|seq| Dot { writer: self.writer, seq: Seq(seq) }).collect();
        self.store.extract(&dots)
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// A replica increments a counter and sends its last `sent` writes.
    Count { site: usize, counter: usize, by: u64, sent: usize },
    /// A replica sends one or two of its recent dots.
    Part { site: usize, back: [u64; 2] },
    /// A replica deletes a counter and sends the deletion.
    Delete { site: usize, counter: usize },
    /// A replica joins the full state of `other`.
    Meet { site: usize, other: usize },
    /// The chunk sent this many chunks ago is delivered again.
    Again(usize),
    /// The recent writes of all replicas are combined into one delta, with the totals of known
    /// writers packed.
    Combined(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let (site, counter) = (0..SITES, 0..COUNTERS.len());
    let by = prop_oneof![9 => 1..300_u64, 1 => Just(1 << 33)];
    prop_oneof![
        12 => (site.clone(), prop_oneof![6 => Just(0), 1 => counter.clone()], by, 0..4_usize)
            .prop_map(|(site, counter, by, sent)| Step::Count { site, counter, by, sent }),
        6 => (site.clone(), [0..4_u64, 0..4_u64]).prop_map(|(site, back)| Step::Part { site, back }),
        1 => (site.clone(), counter).prop_map(|(site, counter)| Step::Delete { site, counter }),
        1 => (site.clone(), site).prop_map(|(site, other)| Step::Meet { site, other }),
        2 => (0..20_usize).prop_map(Step::Again),
        4 => (1..4_usize).prop_map(Step::Combined),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn it_makes_the_state_that_the_plain_path_makes(steps in prop::collection::vec(step(), 1..60)) {
        let site = |nth| Site { writer: WriterId(nth << 90 | nth), store: Store::new(), told: Vec::new() };
        let mut sites: Vec<Site> = (1..=SITES as u128).map(site).collect();
        let (mut fast, mut plain) = (Store::new(), Store::new());
        let mut sent: Vec<Chunk> = Vec::new();
        for step in steps {
            match step {
                Step::Count { site, counter, by, sent: writes } => {
                    sites[site].apply(COUNTERS[counter], &Operation::Increment(by));
                    sent.push(sites[site].last(writes));
                }
                Step::Part { site, back } => sent.push(sites[site].some(back)),
                Step::Delete { site, counter } => {
                    sites[site].apply(COUNTERS[counter], &Operation::Delete);
                    sent.push(sites[site].last(1));
                }
                Step::Meet { site, other } => {
                    let all = sites[other].store.chunk(Range::ALL, None);
                    sites[site].store.join(&all);
                    continue;
                }
                Step::Again(ago) => match sent.iter().rev().nth(ago) {
                    Some(chunk) => sent.push(chunk.clone()),
                    None => continue,
                },
                Step::Combined(writes) => {
                    let mut gathered = Store::new();
                    for site in &sites {
                        gathered.join(&site.last(writes));
                    }
                    let all = gathered.chunk(Range::ALL, None);
                    let mut rest = all.clone();
                    let tally = Tally::take(&mut rest, |writer| fast.seen(writer).map(|_| fast.head_bits(writer)));
                    prop_assert!(fast.join_tally(&tally).is_some(), "all its writers are known");
                    fast.join(&rest);
                    join_plainly(&mut plain, &all);
                    prop_assert_eq!(fast.root(), plain.root());
                    continue;
                }
            }
            let chunk = sent.last().expect("this step pushed a chunk");
            prop_assert_eq!(fast.join(chunk), join_plainly(&mut plain, chunk));
            prop_assert_eq!(fast.root(), plain.root());
        }
        fast.assert_sound();
        plain.assert_sound();
        prop_assert_eq!(fast.chunk(Range::ALL, None), plain.chunk(Range::ALL, None));
        for (name, data_type) in COUNTERS {
            let total = |store: &Store| store.find(&Cell::of_key(name, data_type)).map(|cell| store.total(cell));
            prop_assert_eq!(total(&fast), total(&plain));
        }
    }
}
