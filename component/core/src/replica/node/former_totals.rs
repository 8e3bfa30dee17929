//! Detects counters that a peer deletes while this replica increments them.
//!
//! An increment replaces the writer's total, say 5 with 6. A concurrent deletion removes only the
//! entry for 5, so the counter would read 6 instead of 1. A plain deletion lists dots but no
//! amounts, so the writer remembers its former totals and subtracts the one that was deleted.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::dot::WriterId;
use crate::ids::intervals::Intervals;
use crate::store::{CounterChange, Store};
use crate::structures::recent::Recent;
use crate::values::cell::Cell;
use crate::wire::chunk::Chunk;

/// The capacity of `FormerTotals` is the store's size limit divided by these values: by default
/// 4,096 counters and 65,536 totals.
const BYTES_PER_COUNTER: u64 = 16_384;
const BYTES_PER_TOTAL: u64 = 1_024;

/// Earlier values of this replica's per-writer counter totals. Later increments have replaced them,
/// but a peer may have seen one and may still delete it.
#[derive(Debug)]
pub struct FormerTotals {
    writer: Option<WriterId>,
    /// The writer's first sequence number that has not been sent to any peer.
    unsent: u64,
    /// For each counter, the sequence numbers and amounts of this writer's earlier totals, oldest
    /// first. The map key starts with a hash of the counter's location, which is quick to compare.
    totals: Recent<(u32, Cell), Vec<(u64, i128)>>,
    /// The sequence numbers in `totals`, and possibly some that have been evicted from it.
    seqs: BTreeSet<u64>,
    /// An upper bound on the number of remembered counter totals. Above `count_max`, the older half
    /// is dropped.
    count: u64,
    count_max: u64,
    /// For each counter, the sequence number and amount of an earlier total that a peer has
    /// deleted. The amount still has to be subtracted from the current total.
    deleted: BTreeMap<Cell, (u64, i128)>,
}

impl FormerTotals {
    /// Creates a tracker whose capacity is proportional to the store's size limit, `store_bytes`.
    pub fn new(store_bytes: u64) -> Self {
        let (totals, count_max) = (Recent::with_weight(store_bytes / BYTES_PER_COUNTER), store_bytes / BYTES_PER_TOTAL);
        Self { writer: None, unsent: 0, totals, seqs: BTreeSet::new(), count: 0, count_max, deleted: BTreeMap::new() }
    }

    pub fn writer(&self) -> Option<WriterId> {
        self.writer
    }

    /// Removes and returns, for each counter, the sequence number and amount of the earlier local
    /// total that a peer has deleted.
    pub fn take_deleted(&mut self) -> BTreeMap<Cell, (u64, i128)> {
        std::mem::take(&mut self.deleted)
    }

    /// Records that peers may have seen all dots before `seq`.
    pub fn mark_sent_before(&mut self, seq: u64) {
        self.unsent = seq;
    }

    /// Records the counter totals that a local write replaced.
    pub fn note(&mut self, writer: WriterId, counts: &[CounterChange]) {
        if self.writer.replace(writer) != Some(writer) {
            self.totals.clear();
            self.seqs.clear();
        }
        for CounterChange { cell, former } in counts {
            let key = (cell.hash(), cell.clone());
            match *former {
                // The writer had no entry in this counter, so its total starts from 0 again. Forget
                // its earlier totals.
                None => drop(self.totals.remove(&key)),
                Some((seq, _)) if seq >= self.unsent => {}
                Some(former) => {
                    self.totals.update(key, 1, |totals| totals.push(former));
                    self.seqs.insert(former.0);
                    self.count += 1;
                }
            }
        }
        if self.count > self.count_max {
            self.forget_older_half();
        }
    }

    fn forget_older_half(&mut self) {
        self.count = 0;
        for (_, totals) in self.totals.iter_mut() {
            *totals = totals.split_off(totals.len() / 2);
            self.count += totals.len() as u64;
        }
        self.seqs = self.totals.iter_mut().flat_map(|(_, totals)| totals).map(|(seq, _)| *seq).collect();
    }

    /// Records which of this writer's earlier counter totals a peer's delta deletes. The delta must
    /// already be joined into `store`.
    pub fn note_remote_chunk(&mut self, chunk: &Chunk, store: &Store) {
        let Some(writer) = self.writer else { return };
        if let Ok(found) = chunk.parts.binary_search_by_key(&writer, |part| part.writer) {
            let part = &chunk.parts[found];
            let live = part.entries.iter().map(|entry| (entry.seq, entry.seq)).collect();
            self.note_deleted(writer, &part.context, &live, store);
        }
    }

    /// Records which of this writer's earlier counter totals a delta deletes: those whose dots are
    /// in `context` but not in `live`.
    fn note_deleted(&mut self, writer: WriterId, context: &Intervals, live: &Intervals, store: &Store) {
        // Fast path: skip the scan if the delta covers none of the tracked totals. Most remote
        // writes replace other entries, such as idempotency records.
        if context.iter().all(|(low, high)| self.seqs.range(low..=high).next().is_none()) {
            return;
        }
        for ((_, cell), totals) in self.totals.iter_mut() {
            let Some(last) = totals.iter().rposition(|(seq, _)| context.contains(*seq)) else { continue };
            let own = store.find(cell).and_then(|found| store.entry_of_writer(found, writer));
            let Some(own) = own.map(|own| store.dot(own).seq.0) else {
                totals.clear();
                continue;
            };
            let (seq, total) = totals[last];
            // If the delta's context includes the current total (`own`), the earlier total (`seq`)
            // is gone simply because our increment replaced it. Otherwise a peer deleted it.
            if !live.contains(seq) && !context.contains(own) {
                totals.drain(..=last);
                self.deleted.insert(cell.clone(), (seq, total));
            }
        }
    }
}
