//! Builds the database for all benchmark subjects: a large set, a small set and a counter, written
//! by a configurable number of writers.

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart};
use dayfly_core::clock::Stamp;
use dayfly_core::digest::mix;
use dayfly_core::dot::WriterId;
use dayfly_core::intervals::Intervals;
use dayfly_core::store::{Store, Write};
use dayfly_core::time::Timestamp;
use dayfly_core::types;
use dayfly_core::types::operation::Operation;

/// Number of elements in the large set.
pub const LARGE: u64 = 10_240;
pub const SMALL: u64 = 1_000;
/// The key of the large set.
pub const LARGE_KEY: &str = "large";
pub const SMALL_KEY: &str = "small";
pub const COUNTER_KEY: &str = "counter";

/// The start time of every implementation under test. A writer id is derived from the start time
/// and a random value. The benchmarks fix both, so that every implementation writes under the same
/// id as the first writer in the prepared database.
pub const NOW: Timestamp = Timestamp(1_750_000_000_000);
pub const RANDOM_VALUE: u64 = 0x1234_5678_9abc_def0;

/// Returns the writer id that the implementation under test uses for local writes.
pub fn own_writer() -> WriterId {
    WriterId::generate(NOW, &mut || RANDOM_VALUE)
}

/// Returns `count` writer ids, starting with `own_writer()`.
pub fn writers(count: u64) -> Vec<WriterId> {
    let other = |number: u64| WriterId(own_writer().0 ^ u128::from(mix(number)));
    std::iter::once(own_writer()).chain((1..count).map(other)).collect()
}

/// Returns a 16-character set element as JSON. Numbers are hashed, so elements are not in sorted
/// order.
pub fn element(number: u64) -> String {
    format!("\"{:016x}\"", mix(number))
}

/// Builds the database, distributing the writes evenly over `writer_count` writers.
pub fn database(writer_count: u64) -> Store {
    let writers = writers(writer_count);
    let mut store = Store::new();
    let mut write = |at: u64, key: &str, data_type, operation| {
        let mut write = Write::begin(&mut store, writers[(at % writer_count) as usize], usize::MAX / 2);
        types::apply(&mut write, key, data_type, &operation, Stamp(0)).expect("there is room");
        write.commit();
    };
    (0..LARGE).for_each(|at| write(at, LARGE_KEY, DataType::OrSet, Operation::Add(vec![element(at)])));
    (0..SMALL).for_each(|at| write(at, SMALL_KEY, DataType::OrSet, Operation::Add(vec![element(at)])));
    (0..writer_count).for_each(|at| write(at, COUNTER_KEY, DataType::GCounter, Operation::Increment(1)));
    store
}

/// Generates remote deltas that add 1,000 elements to the large set, and deltas that remove them
/// again. The elements come from all other writers, or from one extra writer if there are no
/// others.
pub struct RemoteAdditions {
    writers: Vec<(WriterId, u64)>,
    /// Total number of elements generated so far.
    added: u64,
}

/// Number of entries in each generated delta.
pub const ADDITIONS: u64 = 1_000;

impl RemoteAdditions {
    pub fn new(writer_count: u64, database: &Store) -> Self {
        let others = writers(writer_count.max(2)).into_iter().skip(1);
        let tail = |writer| database.seen(writer).map_or(0, |seen| seen.max());
        let mut writers: Vec<(WriterId, u64)> = others.map(|writer| (writer, tail(writer))).collect();
        writers.sort_unstable();
        writers.truncate(ADDITIONS as usize);
        Self { writers, added: 0 }
    }

    /// Returns the next elements, a chunk that adds them, and a chunk that removes them.
    pub fn next(&mut self) -> (Vec<String>, Chunk, Chunk) {
        let elements: Vec<String> = (0..ADDITIONS).map(|at| element(1_000_000_000 + self.added + at)).collect();
        self.added += ADDITIONS;
        let cells = vec![Cell::of_key(LARGE_KEY, DataType::OrSet)];
        let mut rest = elements.iter();
        let count = self.writers.len() as u64;
        let mut parts = Vec::new();
        for (at, (writer, tail)) in self.writers.iter_mut().enumerate() {
            let share = ADDITIONS / count + u64::from((at as u64) < ADDITIONS % count);
            let entries = (1..=share).zip(rest.by_ref()).map(|(seq, element)| ChunkEntry {
                seq: *tail + seq,
                cell: 0,
                payload: element.as_bytes().into(),
            });
            let entries: ChunkEntries = entries.collect();
            parts.push(ChunkPart { writer: *writer, context: Intervals::span(*tail + 1, *tail + share), entries });
            *tail += share;
        }
        let removals = parts.iter().map(|part| ChunkPart { entries: ChunkEntries::new(), ..part.clone() }).collect();
        (elements, Chunk { cells, parts }, Chunk { cells: Vec::new(), parts: removals })
    }
}
