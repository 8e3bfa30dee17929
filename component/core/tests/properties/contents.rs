//! Captures the complete observable state of a store, so that property tests can compare stores.

use std::collections::BTreeMap;

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::Chunk;
use dayfly_core::digest::Digest;
use dayfly_core::dot::{Dot, Seq, WriterId};
use dayfly_core::intervals::Intervals;
use dayfly_core::store::{DotRange, Store};
use dayfly_core::types;

/// A store's causal context, entries, key values and counts. Within one execution, two stores must
/// have equal state digests exactly when their contents are equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    pub context: BTreeMap<WriterId, Intervals>,
    pub entries: BTreeMap<Dot, (Cell, Vec<u8>)>,
    pub reads: BTreeMap<(String, DataType), String>,
    /// The numbers of entries, keys, writers and bytes, in that order.
    counts: [usize; 4],
    root: Digest,
}

/// Whether a store has seen a dot and, if so, whether its entry still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DotStatus {
    Unseen,
    Live,
    Removed,
}

impl Contents {
    /// Reads a store's contents through its public API. Also asserts that its invariants hold and
    /// that its full chunk has the same contents.
    pub fn of(store: &Store) -> Self {
        store.assert_invariants();
        let mut entries = BTreeMap::new();
        let mut reads = BTreeMap::new();
        for (cell, found) in store.cells_from(&Cell::of_key("", DataType::GCounter)) {
            let in_cell: Vec<_> = store.entries(found).collect();
            assert_eq!(in_cell.len(), store.entry_count_of(found));
            for entry in in_cell {
                let before = entries.insert(store.dot(entry), (cell.clone(), store.payload(entry).to_vec()));
                assert!(before.is_none(), "a dot is in two cells");
            }
            if !cell.has_value() {
                continue;
            }
            reads.entry((cell.name.to_string(), cell.key_type)).or_insert_with(|| {
                let mut value = String::new();
                assert!(
                    types::read(store, &cell.name, cell.key_type, &mut value),
                    "a cell of a key that does not exist"
                );
                value
            });
        }
        let contents = Self {
            context: store.context().map(|(writer, seen)| (writer, seen.into_owned())).collect(),
            entries,
            reads,
            counts: [store.entry_count(), store.key_count(), store.writer_count(), store.bytes()],
            root: store.root(),
        };
        assert_eq!(contents.counts[..2], [contents.entries.len(), contents.reads.len()]);
        contents.check_chunk(&whole(store), |_| true);
        contents
    }

    /// Returns whether `dot` is unseen, live or removed.
    pub fn status(&self, dot: Dot) -> DotStatus {
        match self.context.get(&dot.writer) {
            _ if self.entries.contains_key(&dot) => DotStatus::Live,
            Some(seen) if seen.contains(dot.seq.0) => DotStatus::Removed,
            _ => DotStatus::Unseen,
        }
    }

    /// Returns every dot in the causal context.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.context.iter().flat_map(|(writer, seen)| dots_of(*writer, seen))
    }

    /// Asserts that `chunk` contains exactly the dots and entries of this store for which `chosen`
    /// is true.
    pub fn check_chunk(&self, chunk: &Chunk, chosen: impl Fn(Dot) -> bool) {
        let context: Vec<Dot> = chunk.parts.iter().flat_map(|part| dots_of(part.writer, &part.context)).collect();
        let expected: Vec<Dot> = self.dots().filter(|dot| chosen(*dot)).collect();
        assert_eq!(context, expected, "the chunk has the wrong causal context");
        let live: Vec<_> = chunk
            .parts
            .iter()
            .flat_map(|part| {
                part.entries.iter().map(|entry| {
                    let cell = chunk.cells[entry.cell as usize].clone();
                    (Dot { writer: part.writer, seq: Seq(entry.seq) }, (cell, entry.payload.to_vec()))
                })
            })
            .collect();
        let expected: Vec<_> =
            self.entries.iter().filter(|(dot, _)| chosen(**dot)).map(|(dot, entry)| (*dot, entry.clone())).collect();
        assert_eq!(live, expected, "the chunk has the wrong entries");
    }
}

/// Expands a writer's sequence number intervals into individual dots.
pub fn dots_of(writer: WriterId, seqs: &Intervals) -> impl Iterator<Item = Dot> + use<> {
    let spans: Vec<_> = seqs.iter().collect();
    spans.into_iter().flat_map(move |(low, high)| (low..=high).map(move |seq| Dot { writer, seq: Seq(seq) }))
}

/// Returns a store's entire state as one chunk.
pub fn whole(store: &Store) -> Chunk {
    let mut pieces = store.walk_down(DotRange::ALL, None, usize::MAX);
    let piece = pieces.next().expect("a walk yields at least one piece");
    assert_eq!(piece.covers, DotRange::ALL);
    assert!(pieces.next().is_none(), "an unbounded walk yielded a second piece");
    piece.chunk
}

/// Returns a new store that is the join of `chunks`.
pub fn store_of<'c>(chunks: impl IntoIterator<Item = &'c Chunk>) -> Store {
    let mut store = Store::new();
    chunks.into_iter().for_each(|chunk| {
        store.join(chunk);
    });
    store
}
