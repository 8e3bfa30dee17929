//! The table of live entries: a slab with a free list. All indexes refer to entries by their slot
//! in this table.

use crate::structures::pages::Pages;
use crate::values::payload::Payload;

/// A live entry, which takes 40 bytes. `writer` and `cell` are indices into the store's lists.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    pub payload: Payload,
    pub writer: u32,
    pub cell: u32,
    pub seq: u64,
}

/// A borrowed entry, which is stored either in the table or inline in its writer's record.
#[derive(Clone, Copy)]
pub(super) struct EntryView<'s> {
    pub payload: &'s [u8],
    pub writer: u32,
    pub cell: u32,
    pub seq: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct EntryTable {
    slots: Pages<Entry>,
    free: Vec<u32>,
}

impl EntryTable {
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub fn insert(&mut self, entry: Entry) -> u32 {
        match self.free.pop() {
            Some(slot) => {
                *self.get_mut(slot) = entry;
                slot
            }
            None => self.slots.push(entry),
        }
    }

    pub fn remove(&mut self, slot: u32) -> Entry {
        self.free.push(slot);
        std::mem::take(self.get_mut(slot))
    }

    pub fn get(&self, slot: u32) -> &Entry {
        self.slots.get(slot)
    }

    pub fn get_mut(&mut self, slot: u32) -> &mut Entry {
        self.slots.get_mut(slot)
    }

    /// Iterates over all slots, including the placeholder entries in free slots.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Entry> + '_ {
        self.slots.iter_mut()
    }

    /// Returns the heap bytes used by the table, excluding heap-allocated payloads.
    pub fn heap_bytes(&self) -> usize {
        self.slots.heap_bytes() + self.free.capacity() * size_of::<u32>()
    }
}
