//! The compact reference to a live entry that each writer keeps in its index by sequence number.

use crate::wire::chunk::SEQ_END;

/// The sequence number and table slot of a live entry, packed into 8 bytes and ordered by sequence
/// number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LiveRef(u64);

/// Slot flag for an entry that is stored inline in its writer's record. The lower bits are then the
/// writer's index. Table slots never reach this bit: at 40 bytes per entry, the table would need 5
/// GiB, more than a component can address.
pub(super) const INLINE: u32 = 1 << (SLOT_BITS - 1);
/// Exclusive upper bound of the indices (slots) that identify live entries.
pub(super) const SLOT_END: u64 = 1 << SLOT_BITS;
const SLOT_BITS: u32 = 28;
const _: () = assert!(SEQ_END.trailing_zeros() + SLOT_BITS <= u64::BITS);

impl LiveRef {
    pub fn new(seq: u64, slot: u32) -> Self {
        assert!(
            seq < SEQ_END && u64::from(slot) < SLOT_END,
            "the sequence number or the slot index is too large to pack into a LiveRef"
        );
        Self(seq << SLOT_BITS | u64::from(slot))
    }

    pub fn seq(self) -> u64 {
        self.0 >> SLOT_BITS
    }

    /// Returns the index (slot) that identifies the entry. For an entry stored inside its writer's
    /// struct, the slot is derived from the writer index `writer`.
    pub fn slot(self, writer: u32) -> u32 {
        match self.slot_in_table() {
            INLINE => INLINE | writer,
            slot => slot,
        }
    }

    /// Returns the raw slot bits, which are a valid slot only if the entry is in the table.
    pub fn slot_in_table(self) -> u32 {
        // The cast is lossless because the mask leaves 28 bits.
        (self.0 & (SLOT_END - 1)) as u32
    }

    /// Returns a reference to the same slot with the sequence number `seq`.
    pub fn with_seq(self, seq: u64) -> Self {
        Self::new(seq, self.slot_in_table())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maximum_seq_and_slot_round_trip() {
        let live = LiveRef::new(SEQ_END - 1, (SLOT_END - 1) as u32);
        assert_eq!((live.seq(), live.slot(0)), (SEQ_END - 1, (SLOT_END - 1) as u32));
        assert_eq!(LiveRef::new(1, INLINE).slot(7), INLINE | 7);
        assert!(LiveRef::new(2, 0) > LiveRef::new(1, 7), "entries sort by sequence number");
    }
}
