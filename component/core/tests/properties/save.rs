//! Property tests that incremental checkpoints restore the saved state.

use std::collections::BTreeMap;

use dayfly_common::Rng;
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart};
use dayfly_core::dot::WriterId;
use dayfly_core::intervals::Intervals;
use dayfly_core::payload::Payload;
use dayfly_core::store::{SAVE_BLOCK, Store};
use proptest::prelude::*;

use crate::properties::contents::Contents;
use crate::properties::execution::{Execution, RngExt};
use crate::properties::history::{HistoryStep, REPLICAS, any_history};

/// Simulated checkpoint storage. A checkpoint is split into parts, one per writer and block of
/// consecutive sequence numbers. Only the newest version of each part is kept.
#[derive(Default)]
struct CheckpointParts {
    parts: BTreeMap<(WriterId, u64), Chunk>,
    version: u64,
}

impl CheckpointParts {
    fn save(&mut self, store: &mut Store) {
        for (block, range) in store.changed_since(self.version) {
            for piece in store.walk_down(range, None, usize::MAX) {
                assert_eq!(piece.covers, range);
                self.parts.insert((range.low.writer, block), piece.chunk);
            }
        }
        self.version = store.end_save_version();
    }

    fn load(&self, rng: &mut Rng) -> Store {
        let mut store = Store::new();
        for part in rng.shuffled(self.parts.values()) {
            store.join(part);
        }
        store
    }
}

/// Returns a writer's dots `low..=high` as they are at `time`. `seed` determines when each entry is
/// removed.
fn chunk_at(writer: WriterId, (low, high): (u64, u64), time: u64, seed: u64) -> Chunk {
    let lived_until = |seq: u64| Rng::new(seq ^ seed).next_u64() % 2_000;
    // Only a few dots have a live entry at first, and those are removed as `time` advances.
    let entries = (low..=high).filter(|seq| lived_until(*seq) < 12 && time <= lived_until(*seq));
    let entries: ChunkEntries =
        entries.map(|seq| ChunkEntry { seq, cell: 0, payload: Payload::from(seq.to_string().as_bytes()) }).collect();
    let cells = if entries.is_empty() { vec![] } else { vec![Cell::of_key("k", DataType::OrSet)] };
    Chunk { cells, parts: vec![ChunkPart { writer, context: Intervals::span(low, high), entries }] }
}

proptest! {
    /// A checkpoint is saved at arbitrary points in a history, each time writing only the parts
    /// that changed. Loading it restores the state as of the last save.
    #[test]
    fn incremental_saves_restore_state(history in any_history(), replica in 0..REPLICAS, seed in any::<u64>()) {
        let mut rng = Rng::new(seed);
        let mut checkpoint = CheckpointParts::default();
        let mut steps: Vec<&[HistoryStep]> = vec![&history];
        while let Some(longest) = steps.last().filter(|part| part.len() > 1 && rng.index(3) > 0).copied() {
            let (one, other) = longest.split_at(1 + rng.index(longest.len() - 1));
            steps.pop();
            steps.extend([one, other]);
        }
        let mut execution = Execution::new();
        for part in steps {
            execution.run(part);
            checkpoint.save(&mut execution.peers[replica].store);
        }
        let store = &mut execution.peers[replica].store;
        prop_assert_eq!(Contents::of(&checkpoint.load(&mut rng)), Contents::of(store));
        prop_assert_eq!(store.changed_since(checkpoint.version).count(), 0, "nothing has changed since");
    }

    /// Incremental checkpoints restore the state even if a writer's dots are spread over several
    /// checkpoint parts and arrive in any order.
    #[test]
    fn incremental_saves_span_several_blocks(
        spans in prop::collection::vec((0..2_u128, 1..5 * SAVE_BLOCK, prop_oneof![0..40_u64, 0..9000_u64], any::<bool>()), 1..12),
        seed in any::<u64>(),
    ) {
        let mut rng = Rng::new(seed);
        let (mut store, mut checkpoint) = (Store::new(), CheckpointParts::default());
        for (time, (writer, low, more, saved)) in spans.into_iter().enumerate() {
            store.join(&chunk_at(WriterId(writer), (low, low + more), time as u64, seed));
            if saved {
                checkpoint.save(&mut store);
                prop_assert_eq!(checkpoint.load(&mut rng).root(), store.root());
            }
        }
        checkpoint.save(&mut store);
        prop_assert_eq!(checkpoint.load(&mut rng).root(), store.root());
    }
}
