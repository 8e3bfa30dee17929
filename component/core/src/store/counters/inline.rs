//! Stores counter totals inline in their writer's record. Nearly every writer has a single short
//! entry, which fits into otherwise unused bytes of that record and so needs no table slot.

use super::advance::AdvanceBatch;
use crate::store::Store;
use crate::store::live::INLINE;
use crate::store::state::missing;
use crate::store::table::Entry;
use crate::store::writer::SAVE_BLOCK;
use crate::store::writer::{INLINE_BYTES_MAX, NEWEST_BITS, NO_SLOT, Writer, WriterRepr, newest_of};
use crate::structures::codec;
use crate::values::payload::Payload;

impl Store {
    /// Moves a writer's only entry from the table into the writer's record, if the entry is a small
    /// counter total.
    pub(in crate::store) fn move_inline(&mut self, writer: u32) {
        let Self { writers, table, cells, .. } = self;
        let count = |slot| {
            let entry = table.get(slot);
            cells[entry.cell].cell.leaf.is_counter().then(|| (entry.cell, entry.payload.clone()))
        };
        if let Some(slot) = writers.get_mut(writer).move_inline(count) {
            let Entry { cell, seq, .. } = *self.table.get(slot);
            let place = self.place(&self.cells[cell], &[], writer, seq).unwrap_or_else(|_| missing());
            self.table.remove(slot);
            let state = &mut self.cells[cell];
            state.entries.remove_at(place);
            state.add_to_inline_count(1);
            self.inline_count += 1;
        }
    }

    /// Moves a writer's inline entry, if any, back into the table and its cell's index. Returns the
    /// new slot.
    pub(in crate::store) fn move_to_table(&mut self, writer: u32) -> Option<u32> {
        let (cell, seq, payload) = self.writers.get(writer).inline_entry()?;
        let slot = self.table.insert(Entry { payload: payload.into(), writer, cell, seq });
        let place = self
            .place(&self.cells[cell], &[], writer, seq)
            .expect_err("an entry stored inline in its writer must not also be in its cell's index");
        let state = &mut self.cells[cell];
        state.entries.insert_at(place, slot);
        state.add_to_inline_count(-1);
        self.inline_count -= 1;
        self.writers.get_mut(writer).move_to_table(slot);
        Some(slot)
    }

    /// Iterates over the slots of a counter's entries that are stored inline in writer records.
    /// This scans all writers, which is acceptable because reads use the cached sum instead.
    pub(in crate::store) fn inline_entries(&self, cell: u32) -> impl DoubleEndedIterator<Item = u32> + '_ {
        let some = (self.cells[cell].inline_count() > 0).then(|| self.writers.iter());
        let inline_entry = some
            .into_iter()
            .flatten()
            .filter(move |(_, writer)| writer.inline_entry().is_some_and(|(at, ..)| at == cell));
        inline_entry.map(|(index, _)| INLINE | index)
    }
}

impl Writer {
    /// Returns the cell, sequence number and payload of the inline counter total, if there is one.
    pub fn inline_entry(&self) -> Option<(u32, u64, &[u8])> {
        match &self.state {
            WriterRepr::Inline { newest, payload, cell, .. } => {
                Some((*cell, newest_of(*newest).into(), &payload[..usize::from(newest >> NEWEST_BITS)]))
            }
            WriterRepr::Plain { .. } | WriterRepr::Full(_) => None,
        }
    }

    /// Stores the writer's only live entry inline if it is small enough, and returns the table slot
    /// that it occupied.
    pub fn move_inline(&mut self, entry: impl FnOnce(u32) -> Option<(u32, Payload)>) -> Option<u32> {
        let WriterRepr::Plain { newest, slot, changed } = self.state else { return None };
        let (cell, payload) = (slot != NO_SLOT).then(|| entry(slot)).flatten()?;
        let (newest, payload) = inline_form(newest.into(), &payload)?;
        self.state = WriterRepr::Inline { newest, payload, cell, changed };
        Some(slot)
    }

    /// Discards the inline copy of an entry that has been moved to `slot` in the table.
    pub fn move_to_table(&mut self, slot: u32) {
        let WriterRepr::Inline { newest, changed, .. } = self.state else {
            unreachable!("move_to_table was called on a writer that has no inline entry")
        };
        self.state = WriterRepr::Plain { newest: newest_of(newest), slot, changed };
    }

    /// Stores the first `gcounter` total of a new writer inline. `newest` must be below
    /// [`SAVE_BLOCK`].
    pub fn init_inline(&mut self, cell: u32, newest: u64, total: u32, version: u32) {
        assert!(
            self.is_unused() && newest < SAVE_BLOCK,
            "init_inline requires an unused writer and a sequence number below SAVE_BLOCK"
        );
        // The assertion above guarantees that `newest` fits in a `u32`.
        let (length, payload) = codec::encode_u32(total);
        self.state =
            WriterRepr::Inline { newest: pack_seq_and_length(newest as u32, length), payload, cell, changed: version };
    }

    /// Replaces the `gcounter` total stored in this writer's record with a later total of the same
    /// counter, and returns whether that was possible. The new total has sequence number `last` and
    /// removes the dots `last - reach..last`, which must include the current total's dot.
    #[inline(always)]
    pub(super) fn advance<const STEPS: usize>(
        &mut self,
        in_cell: u32,
        (reach, last): (u32, u32),
        total: u32,
        version: u32,
        batch: &mut AdvanceBatch<STEPS>,
    ) -> bool {
        let WriterRepr::Inline { newest, payload, cell, changed } = &mut self.state else { return false };
        let before = newest_of(*newest);
        if *cell != in_cell || last.wrapping_sub(before).wrapping_sub(1) >= reach || last >= SAVE_BLOCK as u32 {
            return false;
        }
        batch.add(self.id, before, last, i64::from(total) - i64::from(codec::decode_u32(*payload)));
        let (length, bytes) = codec::encode_u32(total);
        (*newest, *payload, *changed) = (pack_seq_and_length(last, length), bytes, version);
        true
    }
}

/// Packs a sequence number below [`SAVE_BLOCK`] into the low bits of a `u16`, and the payload
/// length into the high bits.
fn pack_seq_and_length(newest: u32, length: usize) -> u16 {
    // The casts are lossless: the sequence number is below 2^12, and the length is at most 5.
    newest as u16 | (length as u16) << NEWEST_BITS
}

/// Converts a sequence number and a payload to the fields of [`WriterRepr::Inline`], or returns
/// `None` if they are too large.
fn inline_form(newest: u64, payload: &[u8]) -> Option<(u16, [u8; INLINE_BYTES_MAX])> {
    if newest >= SAVE_BLOCK || payload.len() > INLINE_BYTES_MAX {
        return None;
    }
    let mut bytes = [0; INLINE_BYTES_MAX];
    bytes[..payload.len()].copy_from_slice(payload);
    Some((pack_seq_and_length(newest as u32, payload.len()), bytes))
}
