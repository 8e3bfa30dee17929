//! Builds large replica states directly as checkpoint chunks, for bootstrap and repair tests.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart};
use dayfly_core::config::Config;
use dayfly_core::dot::WriterId;
use dayfly_core::intervals::Intervals;

use crate::capture::RepairTraffic;
use crate::cluster::SimCluster;
use crate::instance::CoreFactory;
use crate::node::SimNodeId;
use crate::plan::SimPlan;

/// Size of each element's JSON text, in bytes.
pub const ELEMENT_BYTES: usize = 16;
/// The key of the set that holds the elements.
pub const NAME: &str = "stock";
/// How long the two replicas in `reconcile` are kept awake, long enough to outlast the run.
const AWAKE_MS: u64 = 3_000_000;
/// Maximum number of dots per chunk.
const CHUNK_DOTS: u64 = 4096;

/// Describes a large `orset` in which each writer has added a consecutive range of elements.
#[derive(Clone, Copy, Debug)]
pub struct BulkSet {
    /// Number of writers.
    pub writers: u64,
    /// Number of elements added by each writer.
    pub per_writer: u64,
}

impl BulkSet {
    /// Returns the total number of elements.
    pub fn len(self) -> u64 {
        self.writers * self.per_writer
    }

    /// Returns whether the set has no elements.
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Returns `count` evenly spread element indexes. Selections with the same `count` and
    /// different `nth` are disjoint.
    pub fn scattered(self, count: u64, nth: u64) -> BTreeSet<u64> {
        let step = self.len() / count;
        assert!(nth < step, "the set has too few elements");
        // Vary the offset, so that the selected positions differ from writer to writer.
        (0..count).map(|at| at * step + (nth + at * 7) % step).collect()
    }

    /// Encodes the set as chunks. Elements in `unseen` are missing from the causal context, and
    /// elements in `removed` are seen but no longer live.
    pub fn chunks(self, unseen: &BTreeSet<u64>, removed: &BTreeSet<u64>) -> Vec<Vec<u8>> {
        let mut chunks = Vec::new();
        for writer in 0..self.writers {
            let base = writer * self.per_writer;
            for low in (0..self.per_writer).step_by(CHUNK_DOTS as usize) {
                let span = low..(low + CHUNK_DOTS).min(self.per_writer);
                let seen: Vec<u64> = span.filter(|at| !unseen.contains(&(base + at))).collect();
                let context: Intervals = seen.iter().map(|at| (at + 1, at + 1)).collect();
                if context.is_empty() {
                    continue;
                }
                let live = seen.into_iter().filter(|at| !removed.contains(&(base + at)));
                let entries: ChunkEntries = live
                    .map(|at| ChunkEntry { seq: at + 1, cell: 0, payload: element(base + at).as_bytes().into() })
                    .collect();
                let cells = if entries.is_empty() { vec![] } else { vec![Cell::of_key(NAME, DataType::OrSet)] };
                let part = ChunkPart { writer: writer_id(writer), context, entries };
                chunks.push(Chunk { cells, parts: vec![part] }.encode());
            }
        }
        chunks
    }
}

impl SimCluster<'_> {
    /// Starts a replica preloaded with `set` that does not bootstrap from peers, without waking it.
    /// Disables the oracle, which does not scale to this many entries.
    pub fn start_preloaded(
        &mut self,
        name: &str,
        set: BulkSet,
        unseen: &BTreeSet<u64>,
        gone: &BTreeSet<u64>,
    ) -> Result<SimNodeId> {
        self.oracle = None;
        let config = Config { name: Some(name.to_owned()), bootstrap_ms: 0, ..self.plan.config.clone() };
        let id = self.start(config, 0)?;
        set.chunks(unseen, gone).iter().try_for_each(|chunk| self.load(id, chunk).map(drop))?;
        Ok(id)
    }
}

/// The way in which the states of two replicas differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DivergenceKind {
    /// One replica has missed some additions.
    Missed,
    /// One replica has removed entries that are still live at the other.
    Removed,
    /// Each replica lacks half of the differing entries, which only the other has.
    Both,
}

/// Runs repair between two replicas whose copies of `set` differ in `differences` scattered
/// entries. Returns the repair traffic.
pub fn reconcile(set: BulkSet, kind: DivergenceKind, differences: u64) -> Result<RepairTraffic> {
    // Keep folding enabled, as by default. Disabling it would add a flag to every frame and distort
    // the byte counts.
    let mut cluster = SimCluster::new(1, SimPlan { folds: true, ..SimPlan::fault_free() }, &CoreFactory);
    let none = BTreeSet::new();
    let half = differences / 2;
    let [(unseen_a, gone_a), (unseen_b, gone_b)] = match kind {
        DivergenceKind::Missed => [(set.scattered(differences, 3), none.clone()), (none.clone(), none.clone())],
        DivergenceKind::Removed => [(none.clone(), none.clone()), (none.clone(), set.scattered(differences, 3))],
        DivergenceKind::Both => [(set.scattered(half, 3), none.clone()), (set.scattered(half, 5), none.clone())],
    };
    let a = cluster.start_preloaded("a", set, &unseen_a, &gone_a)?;
    let b = cluster.start_preloaded("b", set, &unseen_b, &gone_b)?;
    cluster.start_capture();
    for id in [a, b] {
        cluster.wake(id, AWAKE_MS)?;
    }
    cluster.converge()?;
    let live = set.len() - gone_a.union(&gone_b).count() as u64;
    for id in [a, b] {
        let entries = cluster.node(id).instance.store().map(|store| store.entry_count() as u64);
        ensure!(entries == Some(live), "{entries:?} entries are there, not {live}");
    }
    let repairs = cluster.repairs(None);
    let expected = if kind == DivergenceKind::Removed { 0 } else { differences };
    ensure!(repairs.entries == expected, "{} entries travelled, not {expected}", repairs.entries);
    Ok(repairs)
}

/// Returns the id of the `nth` writer. The ids are spread out like random ones.
fn writer_id(nth: u64) -> WriterId {
    let low = (nth + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    WriterId(u128::from(nth + 1) << 96 | u128::from(low.rotate_left(32)) << 32 | u128::from(low))
}

fn element(nth: u64) -> String {
    format!("\"{:0width$x}\"", nth, width = ELEMENT_BYTES - 2)
}
