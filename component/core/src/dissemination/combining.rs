//! Combining: replicas send their deltas (*shares*) to one replica, the combiner, which broadcasts
//! their join once per interval. With N writing replicas, an interval takes 2N messages instead of
//! N².
//!
//! The broker elects the combiner by allowing only one consumer of the queue at a time. A share is
//! acknowledged only after the combined frame is confirmed, so no writes are lost if the combiner
//! dies.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::dot::{Era, WriterId};
use crate::member::{MemberRecord, Roster};
use crate::store::{DotRange, Store};
use crate::structures::codec::ByteWriter;
use crate::time::Timestamp;
use crate::wire::chunk::Chunk;
use crate::wire::frame::Combined;
use crate::wire::packed::{self, COUNT_BYTES, PackedCounters};

/// The exact size of the next frame is recomputed only after `1 / REMEASURE_DIVISOR` of a frame has
/// been added.
const REMEASURE_DIVISOR: usize = 8;

/// The shares that this replica has collected from its peers for the next merged broadcast.
#[derive(Default)]
pub struct ShareBatch {
    /// The join of the collected deltas. It is kept apart from the replica's own state, which may
    /// hold the removal of an entry whose replacement has not been published. A delta always holds
    /// the removal and the replacement together, and so does a join of deltas.
    store: Store,
    /// The writers whose totals must not be encoded as `PackedCounters`, which a receiver can apply
    /// only if it already knows the writer ids. This excludes new writers. It also excludes the
    /// writers of a multi-writer delta, which must be applied atomically.
    unpacked_writers: BTreeSet<WriterId>,
    /// The updated member records of the senders, each with whether that sender has finished
    /// bootstrapping.
    records: BTreeMap<String, (MemberRecord, bool)>,
    /// An upper bound on the size of the next frame: its last measured size plus the deltas added
    /// since.
    bytes: usize,
    /// The bytes added since the size was last measured.
    added_bytes: usize,
    /// The send deadline and the number of the broker message that carried the first collected
    /// delta, or `None` if the batch is empty.
    pending: Option<(Timestamp, u64)>,
}

pub struct ReceivedShare<'a> {
    pub chunk: &'a Chunk,
    pub bytes: usize,
    pub message: u64,
}

impl ShareBatch {
    pub fn due(&self) -> Option<Timestamp> {
        self.pending.map(|(due, _)| due)
    }

    pub fn first_message(&self) -> Option<u64> {
        self.pending.map(|(_, first)| first)
    }

    /// Returns whether another `bytes` would overflow the next frame. If `known` is given, the ids
    /// of writers in that store may be abbreviated.
    pub fn is_full_for(&mut self, bytes: usize, fill_bytes: usize, known: Option<&Store>) -> bool {
        let is_full = |now: &Self| now.pending.is_some() && now.bytes + bytes > fill_bytes;
        // `self.bytes` overestimates, since it counts each delta's header and counter totals that
        // were later replaced. Measure the real size, but rarely, because that costs as much as
        // encoding the frame.
        if is_full(self) && self.added_bytes > fill_bytes / REMEASURE_DIVISOR {
            let mut out = ByteWriter::new();
            let (due, _) = self.pending.expect("a full batch is not empty");
            self.combined(known).write(Era::at(due), &mut out);
            self.bytes = out.len();
            self.added_bytes = 0;
        }
        is_full(self)
    }

    /// Returns whether `chunk` covers a dot that the collected deltas have already removed.
    ///
    /// If so, `chunk` must go in a separate frame. Suppose one delta deletes a counter total of 5,
    /// and another concurrently replaces it with 6. Their join looks like the replacement alone, so
    /// the counter's writer would never learn that it has to subtract 5.
    pub fn contradicts(&self, chunk: &Chunk) -> bool {
        chunk.parts.iter().any(|part| {
            let Some(seen) = self.store.seen(part.writer) else { return false };
            let mut known = part.context.iter().flat_map(|(low, high)| seen.clip(low, high).iter().collect::<Vec<_>>());
            known.any(|(low, high)| {
                let live = self.store.live(part.writer).filter(|seq| (low..=high).contains(seq)).count() as u64;
                live <= high - low
            })
        })
    }

    /// Builds the body of the frame that broadcasts the collected deltas. If `known` is given, the
    /// ids of writers in that store may be abbreviated.
    fn combined(&self, known: Option<&Store>) -> Combined {
        let mut chunk = self.store.chunk(DotRange::ALL, None);
        let head_bits =
            |writer| known.filter(|_| !self.unpacked_writers.contains(&writer)).map(|known| known.head_bits(writer));
        let packed = PackedCounters::take(&mut chunk, head_bits);
        Combined { members: Roster::of(self.records.values()), packed, chunk }
    }

    /// Adds a received delta that must be broadcast within `wait_ms`. `known` is this replica's
    /// state before it joins the delta.
    pub fn add(&mut self, share: ReceivedShare<'_>, known: &Store, wait_ms: u32, now: Timestamp) {
        let ReceivedShare { chunk, bytes, message } = share;
        let bytes = match &chunk.parts[..] {
            [part] if known.seen(part.writer).is_some() => {
                // A writer's data can be packed only if it is a single counter total. A second
                // delta from that writer may add another, so assume the packed size only for the
                // first.
                let is_count = packed::can_pack(chunk, part) && self.store.seen(part.writer).is_none();
                if is_count { COUNT_BYTES } else { bytes }
            }
            parts => {
                self.unpacked_writers.extend(parts.iter().map(|part| part.writer));
                bytes
            }
        };
        self.store.join(chunk);
        self.bytes += bytes;
        self.added_bytes += bytes;
        self.pending.get_or_insert((now.plus_ms(wait_ms.into()), message));
    }

    pub fn add_member(&mut self, record: MemberRecord, complete: bool) {
        self.records.insert(record.name.clone(), (record, complete));
    }

    /// Takes the collected deltas. Returns them as a frame body, with the number of the broker
    /// message that delivered the first delta, or `None` if there are none.
    ///
    /// If `known` is given, the ids of writers in that store may be abbreviated.
    pub fn take(&mut self, known: Option<&Store>) -> Option<(Combined, u64)> {
        let (_, first_message) = self.pending?;
        let combined = self.combined(known);
        *self = Self::default();
        Some((combined, first_message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Write;
    use crate::values::cell::{Cell, DataType};

    fn put(store: &mut Store, writer: u128, element: &[u8]) -> Chunk {
        let mut write = Write::begin(store, WriterId(writer), usize::MAX);
        write.replace(&Cell::of_key("k", DataType::LwwRegister), element).expect("there is room");
        let dots = write.commit();
        store.extract(&dots)
    }

    #[test]
    fn combined_frame_is_exactly_the_join_of_shares() {
        let (mut one, mut two) = (Store::new(), Store::new());
        let before = put(&mut one, 1, b"before");
        two.join(&before);
        let first = put(&mut one, 1, b"one");
        let second = put(&mut two, 2, b"two");
        let mut batch = ShareBatch::default();
        let known = Store::new();
        batch.add(ReceivedShare { chunk: &first, bytes: 10, message: 4 }, &known, 100, Timestamp(1_000));
        batch.add(ReceivedShare { chunk: &second, bytes: 10, message: 5 }, &known, 100, Timestamp(1_050));
        assert_eq!(batch.due(), Some(Timestamp(1_100)), "a second share does not extend the deadline");
        let (combined, first_message) = batch.take(Some(&known)).expect("two shares were added");
        assert_eq!(first_message, 4);
        let mut apart = Store::new();
        [&first, &second].into_iter().for_each(|chunk| assert!(apart.join(chunk).changed()));
        let mut together = Store::new();
        together.join(&combined.chunk);
        assert_eq!(together.root(), apart.root());
        assert_eq!(batch.take(None), None);
        assert_eq!((batch.due(), batch.first_message()), (None, None));
    }

    #[test]
    fn batch_is_full_near_the_limit_but_never_when_empty() {
        const FILL_BYTES: usize = 2_000;
        // The size of one received delta including its frame header. The merged frame has only one
        // header.
        const MESSAGE_BYTES: usize = 130;
        let mut batch = ShareBatch::default();
        assert!(!batch.is_full_for(FILL_BYTES + 1, FILL_BYTES, None));
        let mut writers = 0;
        while !batch.is_full_for(MESSAGE_BYTES, FILL_BYTES, None) {
            writers += 1;
            assert!(writers < 1_000, "the batch never became full");
            let share = put(&mut Store::new(), writers, b"four");
            assert!(share.encode().len() <= MESSAGE_BYTES);
            batch.add(
                ReceivedShare { chunk: &share, bytes: MESSAGE_BYTES, message: 1 },
                &Store::new(),
                100,
                Timestamp(0),
            );
        }
        let mut out = ByteWriter::new();
        batch.take(None).expect("shares were added").0.write(Era(0), &mut out);
        let bytes = out.len();
        assert!((FILL_BYTES / 4 * 3..=FILL_BYTES).contains(&bytes), "{bytes} of {FILL_BYTES} bytes");
        assert!(!batch.is_full_for(FILL_BYTES + 1, FILL_BYTES, None));
    }

    #[test]
    fn replaced_entries_take_no_space() {
        let (mut batch, mut store) = (ShareBatch::default(), Store::new());
        for message in 1..1_000 {
            let share = put(&mut store, 1, b"again");
            assert!(!batch.is_full_for(130, 2_000, None), "full after {message} messages");
            batch.add(ReceivedShare { chunk: &share, bytes: 130, message }, &Store::new(), 100, Timestamp(0));
        }
        let (combined, first_message) = batch.take(None).expect("shares were added");
        assert_eq!((first_message, combined.chunk.parts[0].entries.len()), (1, 1));
    }
}
