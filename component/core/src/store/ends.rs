//! Removing what has ended. Every replica does so by itself: what is removed has no new dot, so those that do it at different moments
//! have the same state in the end, and one that slept through it learns of it as of any removal.

use super::state::{CellRef, EntryRef, Store};
use crate::ids::clock::Stamp;
use crate::ids::dot::WriterId;
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;
use crate::values::catalog::Catalog;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{COUNTER_GRACE_MS, Expiry, is_of_counter, of_target, removal, target};

impl Store {
    /// Whether anything here ends.
    pub fn has_ends(&self) -> bool {
        !self.ends.is_empty()
    }

    /// When something is to be removed next.
    pub fn next_end(&self) -> Option<Timestamp> {
        let mut next: Option<Timestamp> = None;
        for (at, slot) in &self.ends {
            if next.is_some_and(|next| next <= *at) {
                break;
            }
            let is_kept = is_of_counter(&self.table.get(*slot).payload);
            let at = if is_kept { self.counters_last_until.max(*at) } else { *at };
            next = Some(next.map_or(at, |next| next.min(at)));
        }
        next.map(|at| at.plus_ms(self.clock_ahead_ms))
    }

    /// Whether a counter has ended that is still there: it is removed somewhat later.
    pub fn has_counter_ended(&self, cell: &Cell, now: Timestamp) -> bool {
        if !cell.leaf.is_counter() {
            return false;
        }
        let expiry = self.expiry(cell, &[]).filter(|expiry| !expiry.is_lifted);
        expiry.is_some_and(|expiry| expiry.at.plus_ms(COUNTER_GRACE_MS + self.clock_ahead_ms) <= now)
    }

    /// Has things end by a clock that is so far behind that of this replica.
    pub fn note_clock_ahead(&mut self, ahead_ms: u64) {
        self.clock_ahead_ms = ahead_ms;
    }

    /// Has counters last until then: this replica may not have received yet what was written about their ends.
    pub fn keep_counters(&mut self, until: Timestamp) {
        self.counters_last_until = until;
    }

    /// What is said of the end of a cell, or of an element in a set.
    pub fn expiry(&self, cell: &Cell, element: &[u8]) -> Option<Expiry> {
        let found = self.has_ends().then(|| self.find(&cell.expiry())).flatten()?;
        let latest = self.latest(found, &target(cell.leaf, element))?;
        Some(Expiry::of_payload(self.payload(latest)))
    }

    /// The latest statement on what ends; of a register that keeps its first value, the latest that came with that value.
    fn latest(&self, statements: CellRef, target: &[u8]) -> Option<EntryRef> {
        let order = |entry: &EntryRef| (Expiry::of_payload(self.payload(*entry)).stamp, self.dot(*entry));
        let holders = match of_target(target) {
            Some((DataType::IVar, _)) => self.holders(&self.cells[statements.0 as usize].cell),
            _ => Vec::new(),
        };
        let counts = |entry: &EntryRef| holders.is_empty() || holders.contains(&self.dot(*entry).writer);
        self.entries_of_element(statements, target).filter(counts).max_by_key(order)
    }

    /// Those who wrote the value that a register has which keeps the first one.
    fn holders(&self, statements: &Cell) -> Vec<WriterId> {
        let Some(found) = self.find(&Cell { leaf: DataType::IVar, ..statements.clone() }) else { return Vec::new() };
        let clock = |entry: &EntryRef| (Stamp::of_payload(self.payload(*entry)), self.dot(*entry));
        let Some(first) = self.entries(found).min_by_key(clock) else { return Vec::new() };
        let same = self.entries(found).filter(|entry| self.payload(*entry) == self.payload(first));
        same.map(|entry| self.dot(entry).writer).collect()
    }

    /// Removes what has ended by now, and says whether anything did.
    pub fn end(&mut self, now: Timestamp) -> bool {
        let now = Timestamp(now.0.saturating_sub(self.clock_ahead_ms));
        let mut gone = DotSet::default();
        for (_, slot) in self.ends.range(..=(now, u32::MAX)) {
            let (statement, entry) = (EntryRef(*slot), self.table.get(*slot));
            if now < self.counters_last_until && is_of_counter(&entry.payload) {
                continue;
            }
            gone.insert(self.dot(statement));
            let (cell, statements) = (&self.cells[entry.cell as usize].cell, CellRef(entry.cell));
            let ends = DataType::Expiry.element(&entry.payload);
            let is_lifted = Expiry::of_payload(&entry.payload).is_lifted;
            let Some((leaf, element)) = of_target(ends).filter(|_| !is_lifted) else { continue };
            if self.latest(statements, ends) != Some(statement) {
                // A later one says when it ends.
                continue;
            }
            let mut ended: Vec<EntryRef> = self.entries_of_element(statements, ends).collect();
            let cell = Cell { leaf, ..(**cell).clone() };
            ended.extend(self.baselines(&cell).map(|(entry, _)| entry));
            ended.extend(self.sums(&cell).map(|(entry, _)| entry));
            ended.extend(self.repeats(&cell).map(|(entry, _)| entry));
            if leaf == DataType::BCounter {
                ended.extend(
                    self.find(&Catalog::Rights.cell(&cell.name)).into_iter().flat_map(|found| self.entries(found)),
                );
            }
            if let Some(found) = self.find(&cell) {
                match leaf.is_set() {
                    true => ended.extend(self.entries_of_element(found, element)),
                    false => ended.extend(self.entries(found)),
                }
            }
            for entry in ended {
                gone.insert(self.dot(entry));
            }
        }
        self.remove(gone.iter().map(|(writer, dots)| (writer, dots.clone()))).changed()
    }

    /// Checks the order of the ends by brute force.
    pub(super) fn assert_ends(&self) {
        let cells =
            self.cells_from(&Cell::of_key("", DataType::ALL[0])).filter(|(cell, _)| cell.leaf == DataType::Expiry);
        let entries = cells.flat_map(|(_, found)| self.entries(found));
        let ends = entries.map(|entry| (removal(self.payload(entry)), entry.0)).collect();
        assert_eq!(self.ends, ends, "each statement on an end stands in their order");
    }
}
