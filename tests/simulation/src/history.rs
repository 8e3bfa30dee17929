//! The history of all client writes. The expected final values are computed from it, independently
//! of the frames that replicas exchanged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::dot::{Dot, Seq, WriterId};
use serde_json::Value;

use super::model::{ExpectedState, ModelEntry};
use super::types::{KeyAction, SimOperation};
use super::value::{self, Cells};

/// A request that changed the state, with the entries that it added and removed.
#[derive(Clone, Debug)]
pub struct RecordedWrite {
    /// The operations in the request.
    pub operations: Vec<SimOperation>,
    /// The writer id that the replica used.
    pub writer: WriterId,
    /// The sequence numbers of the dots that the write created.
    pub seqs: Range<u64>,
    /// The entries that the write added, by dot.
    pub puts: BTreeMap<Dot, Rc<ModelEntry>>,
    /// The dots that the write removed, which may include dots that it created itself.
    pub drops: BTreeSet<Dot>,
    /// The values that the items of the write already had. Its frame may pass them on.
    pub found: BTreeSet<Dot>,
    /// Whether the write was acknowledged to the client.
    pub confirmed: bool,
}

impl RecordedWrite {
    /// Returns the dots that this write created.
    pub fn own_dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.seqs.clone().map(|seq| Dot { writer: self.writer, seq: Seq(seq) })
    }

    /// Returns the causal context of the write's delta: the dots that it created or removed.
    pub fn dots(&self) -> BTreeSet<Dot> {
        self.own_dots().chain(self.drops.iter().copied()).collect()
    }

    /// Returns whether `view` contains all of the write's dots and removals.
    pub fn is_known_to(&self, view: &ExpectedState) -> bool {
        self.own_dots().all(|dot| view.has_seen(dot))
            && self.drops.iter().all(|dot| view.has_seen(*dot) && !view.is_live(*dot))
    }

    /// Returns whether `view` contains only part of the write.
    pub fn is_torn_in(&self, view: &ExpectedState) -> bool {
        self.own_dots().any(|dot| view.has_seen(dot)) && !self.is_known_to(view)
    }
}

/// All writes of a run, with lookup tables for checking counter values.
#[derive(Clone, Debug, Default)]
pub struct WriteHistory {
    /// The writes in the order in which replicas applied them.
    pub writes: Vec<RecordedWrite>,
    /// The sum of all increments and the (negative) sum of all decrements, by counter key.
    counted: BTreeMap<(String, DataType), (i128, i128)>,
    /// The keys that were deleted or had a field removed.
    deleted: BTreeSet<(String, DataType)>,
    /// Every per-writer counter total that was written, by dot.
    totals: BTreeMap<Dot, Total>,
    /// The dots of counter totals that were removed by a writer other than the one that wrote them.
    deleted_totals: BTreeSet<Dot>,
    /// Which writers have ever written to which counters, as (writer, counter location) pairs.
    pub with_total: BTreeSet<(WriterId, Cell)>,
    /// The dots of restart markers. When a writer increments a counter after its total was deleted,
    /// it first writes an entry of 0, the marker, to show that it counts from zero again.
    pub markers: BTreeSet<Dot>,
}

/// One writer's running total in a counter.
#[derive(Clone, Debug)]
struct Total {
    cell: Cell,
    amount: i128,
}

impl WriteHistory {
    /// Records a write and returns its index.
    pub fn add(&mut self, write: RecordedWrite) -> usize {
        for operation in &write.operations {
            let key = (operation.name.clone(), operation.data_type);
            if operation.action.deletes() {
                self.deleted.insert(key.clone());
            }
            if let KeyAction::Count(by) = operation.action {
                let (up, down) = self.counted.entry(key).or_default();
                *up += i128::from(by.max(0));
                *down += i128::from(by.min(0));
            }
        }
        self.record_totals(&write);
        self.writes.push(write);
        self.writes.len() - 1
    }

    fn record_totals(&mut self, write: &RecordedWrite) {
        let others = write.drops.iter().filter(|dot| dot.writer != write.writer && self.totals.contains_key(dot));
        self.deleted_totals.extend(others);
        for (dot, fact) in &write.puts {
            let Some(amount) = fact.content.total() else { continue };
            if !write.drops.contains(dot) {
                self.with_total.insert((write.writer, fact.cell.clone()));
            }
            let is_above = |(later, other): (&Dot, &Rc<ModelEntry>)| later > dot && other.cell == fact.cell;
            if amount == 0 && write.puts.iter().any(is_above) {
                self.markers.insert(*dot);
            }
            self.totals.insert(*dot, Total { cell: fact.cell.clone(), amount });
        }
    }

    /// Returns whether the entry of `dot` was a counter total of `amount` at the location `cell`,
    /// and was deleted by a writer other than its own.
    pub fn was_deleted(&self, dot: Dot, cell: &Cell, amount: i128) -> bool {
        self.deleted_totals.contains(&dot) && (&self.totals[&dot].cell, self.totals[&dot].amount) == (cell, amount)
    }

    /// Returns the lowest and highest value that a counter can have, given all writes to it.
    pub fn bounds(&self, name: &str, data_type: DataType) -> (i128, i128) {
        let (up, down) = self.counted.get(&(name.to_owned(), data_type)).copied().unwrap_or_default();
        (down, up)
    }

    /// Returns every key that was written.
    pub fn keys(&self) -> BTreeSet<(String, DataType)> {
        let operations = self.writes.iter().flat_map(|write| &write.operations);
        operations.map(|operation| (operation.name.clone(), operation.data_type)).collect()
    }

    /// Returns the expected value of a counter in `view`, or `None` if the key was ever deleted.
    /// Each entry holds its writer's running total, so all of a writer's increments count up to the
    /// last one that `view` has seen.
    pub fn sum(&self, name: &str, data_type: DataType, view: &ExpectedState) -> Option<i128> {
        if self.deleted.contains(&(name.to_owned(), data_type)) {
            return None;
        }
        let cell = Cell::of_key(name, data_type);
        let mut last: BTreeMap<WriterId, u64> = BTreeMap::new();
        let mut amounts: Vec<(Dot, i128)> = Vec::new();
        for write in &self.writes {
            let mut puts = write.puts.iter().filter(|(_, fact)| fact.cell == cell).map(|(dot, _)| *dot);
            let counts = write.operations.iter().filter(|operation| {
                operation.name == name && operation.data_type == data_type && operation.action != KeyAction::Count(0)
            });
            for operation in counts {
                let KeyAction::Count(by) = operation.action else { continue };
                let dot = puts.next().expect("each count of a batch puts an entry");
                amounts.push((dot, by.into()));
                if view.has_seen(dot) {
                    let last = last.entry(dot.writer).or_default();
                    *last = dot.seq.0.max(*last);
                }
            }
        }
        let counted = amounts.iter().filter(|(dot, _)| last.get(&dot.writer).is_some_and(|last| dot.seq.0 <= *last));
        Some(counted.map(|(_, by)| by).sum())
    }

    /// Returns the expected value of a non-counter key in the state `view`. The value consists of
    /// the entries that were added, and not removed, by the writes that `view` has seen.
    pub fn value(&self, name: &str, data_type: DataType, view: &ExpectedState) -> Option<Value> {
        let known: Vec<&RecordedWrite> =
            self.writes.iter().filter(|write| write.own_dots().any(|dot| view.has_seen(dot))).collect();
        let dropped: BTreeSet<Dot> = known.iter().flat_map(|write| &write.drops).copied().collect();
        let mut cells = Cells::new();
        for (dot, fact) in known.iter().flat_map(|write| &write.puts) {
            let of_key = *fact.cell.name == *name && fact.cell.key_type == data_type;
            if of_key && view.has_seen(*dot) && !dropped.contains(dot) {
                cells.entry(fact.cell.clone()).or_default().push((*dot, fact.content.clone()));
            }
        }
        value::of_key(data_type, &cells)
    }
}
