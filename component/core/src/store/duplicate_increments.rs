//! Cancels duplicate increments, which occur when two replicas apply the same retried request.
//!
//! Only a writer can change its own total, and it may be dead. The replica that detects the
//! duplicate therefore writes a *repeat* entry next to the counter. It holds the dot and the amount
//! of the duplicate increment, which reads subtract. Several repeats for the same dot count once.

use std::collections::BTreeMap;

use super::{EntryRef, Store};
use crate::ids::dot::{Dot, WriterId};
use crate::values::cell::Cell;
use crate::values::payload::baseline::Baseline;
use crate::values::payload::total;

/// An index of the repeat entries by counter and writer. After an outage a counter may have
/// thousands, too many to scan on each read.
#[derive(Debug, Default)]
pub(super) struct Repeats(BTreeMap<Cell, BTreeMap<WriterId, WriterRepeats>>);

#[derive(Debug, Default)]
struct WriterRepeats {
    /// Maps the sequence number of a duplicate increment to its amount and the number of repeat
    /// entries that cancel it.
    amounts: BTreeMap<u64, (i128, u32)>,
    sum: i128,
}

fn parse(payload: &[u8]) -> Baseline {
    Baseline::parse(payload).expect("payloads are checked on decoding")
}

impl Repeats {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn insert(&mut self, cell: &Cell, payload: &[u8]) {
        let Baseline { leaf, up_to, total } = parse(payload);
        let own = self.0.entry(Cell { leaf, ..cell.clone() }).or_default().entry(up_to.writer).or_default();
        let (_, copies) = own.amounts.entry(up_to.seq.0).or_insert((total, 0));
        own.sum += if *copies == 0 { total } else { 0 };
        *copies += 1;
    }

    pub fn remove(&mut self, cell: &Cell, payload: &[u8]) {
        let Baseline { leaf, up_to, .. } = parse(payload);
        let counter = Cell { leaf, ..cell.clone() };
        let writers = self.0.get_mut(&counter).expect("each repeat is indexed");
        let own = writers.get_mut(&up_to.writer).expect("each repeat is indexed");
        match own.amounts.remove(&up_to.seq.0).expect("each repeat is indexed") {
            (amount, 1) => own.sum -= amount,
            (amount, copies) => drop(own.amounts.insert(up_to.seq.0, (amount, copies - 1))),
        }
        if own.amounts.is_empty() {
            writers.remove(&up_to.writer);
        }
        if writers.is_empty() {
            self.0.remove(&counter);
        }
    }
}

impl Store {
    /// Iterates over the writers that have cancelled duplicate increments in `counter`.
    pub(super) fn repeating_writers(&self, counter: &Cell) -> impl Iterator<Item = WriterId> + use<'_> {
        self.repeats.0.get(counter).into_iter().flat_map(|writers| writers.keys().copied())
    }

    /// Returns how much of a writer's newest total comes from duplicate increments with sequence
    /// numbers above `seq`.
    pub fn repeated_after(&self, counter: &Cell, writer: WriterId, seq: u64) -> i128 {
        let Some(own) = self.repeats.0.get(counter).and_then(|writers| writers.get(&writer)) else { return 0 };
        let mut totals = self.find(counter).into_iter().flat_map(|found| self.entries_of_writer(found, writer));
        let Some(newest) = totals.next().map(|entry| self.dot(entry).seq.0) else { return 0 };
        let restart = totals.find(|entry| total::is_marker(self.payload(*entry)));
        let after = restart.map_or(0, |marker| self.dot(marker).seq.0).max(seq).min(newest);
        let outside = own.amounts.range(..=after).chain(own.amounts.range(newest + 1..));
        own.sum - outside.map(|(_, (amount, _))| amount).sum::<i128>()
    }

    /// Iterates over the repeat entries of a counter, each with the writer whose duplicate
    /// increment it cancels.
    pub fn repeats(&self, counter: &Cell) -> impl Iterator<Item = (EntryRef, WriterId)> + use<'_> {
        let (leaf, found) = (counter.leaf, self.repeats.0.get(counter).and_then(|_| self.find(&counter.repeats())));
        let all = found.into_iter().flat_map(|found| self.entries(found)).map(|it| (it, parse(self.payload(it))));
        all.filter(move |(_, repeat)| repeat.leaf == leaf).map(|(entry, repeat)| (entry, repeat.up_to.writer))
    }

    /// Returns whether the increment with this dot has been cancelled as a duplicate.
    pub fn has_repeat(&self, counter: &Cell, increment: Dot) -> bool {
        let own = self.repeats.0.get(counter).and_then(|writers| writers.get(&increment.writer));
        own.is_some_and(|own| own.amounts.contains_key(&increment.seq.0))
    }
}
