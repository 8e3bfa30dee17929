//! Recognizes a deleted TTL that returns with an old write, when no replica remembers the deletion.
//!
//! A write can reach the cluster hours late: after a long freeze or outage, or from a checkpoint.
//! It carries its item's TTL. Had the cluster still had that TTL, it would have applied it to all
//! of the item's data. Data that was written without it therefore followed a deletion.

use std::collections::BTreeSet;

use super::lifetime::{ExpiryEntry, TtlMetadata};
use super::records::holds_records;
use super::{ItemKey, Store};
use crate::ids::intervals::DotSet;
use crate::time::Timestamp;
use crate::values::cell::{Cell, DataType};
use crate::values::payload::expiry::{Cover, LifetimeSpan};

impl Store {
    /// Ends the TTLs that were set before `cut_off_at`, that only `late` entries carry on, and that
    /// have met newer data. Examines the items of the entries in `changed`. The replica must have
    /// just caught up with its peers.
    pub fn end_late_ttls(&mut self, late: &DotSet, changed: &DotSet, cut_off_at: Timestamp) {
        if !self.has_ttls() {
            return;
        }
        self.review_expiring_keys();
        let is_carried_late = |it: &ExpiryEntry| {
            late.contains(it.dot) && !it.expiry.is_lifted && it.expiry.set_at() < it.span.written.min(cut_off_at)
        };
        for (cell, element) in self.items_with_ttls(changed) {
            let TtlMetadata { expiry_entries: entries, covers } = self.ttl_metadata(&cell, &element);
            for entry in &entries {
                let LifetimeSpan { born, written } = entry.span;
                // Repair may have spread the late entry already. A key's covers record no time.
                let is_newer = |it: &Cover| it.is_weak && (it.time > written || cell.is_whole_collection(&element));
                let has_newer_data = || {
                    entries.iter().any(|it| it.span.born > born && !late.contains(it.dot))
                        || covers.iter().any(|(_, cover)| is_newer(cover))
                        || self.has_uncovered_entries(&cell, &element)
                };
                if entries.iter().filter(|it| it.span.born == born).all(is_carried_late) && has_newer_data() {
                    self.note_unseen_deletion(&cell, &element, entry);
                }
            }
        }
    }

    /// Returns the items and whole keys that have TTL metadata and contain an entry in `dots`.
    fn items_with_ttls(&self, dots: &DotSet) -> BTreeSet<ItemKey> {
        let spans = dots.iter().flat_map(|(writer, seqs)| seqs.iter().map(move |(low, high)| (writer, low, high)));
        let mut items = BTreeSet::new();
        for entry in spans.flat_map(|(writer, low, high)| self.entries_within(writer, low, high)) {
            let cell = self.cell_of(entry);
            if cell.leaf == DataType::Expiry && !holds_records(cell) {
                items.insert(self.item_key(entry));
            } else if cell.has_value() {
                let item = (cell.base(), cell.leaf.element(self.payload(entry)).to_vec());
                let key = (Cell::of_key(&cell.name, cell.key_type), Vec::new());
                items.extend([item, key].into_iter().filter(|(cell, _)| self.find(&cell.expiry()).is_some()));
            }
        }
        items
    }
}
