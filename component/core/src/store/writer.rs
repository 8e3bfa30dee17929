//! Per-writer state: the dots seen, the live entries and the writer's digest. Large clusters have
//! many writers, so the common cases are stored without a heap allocation.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::live::{INLINE, LiveRef};
use crate::ids::digest::Digest;
use crate::ids::dot::WriterId;
use crate::ids::intervals::Intervals;
use crate::structures::blocks::{self, BlockPosition, Blocks};
use crate::structures::codec;

/// Number of consecutive dots of a writer that a checkpoint saves as one block.
pub const SAVE_BLOCK: u64 = 4096;

/// The state of one writer. It takes 32 bytes on 32-bit WebAssembly, and allocates only if it fits
/// neither [`WriterRepr::Plain`] nor `WriterRepr::Inline`.
pub(super) struct Writer {
    pub(super) id: WriterId,
    pub(super) state: WriterRepr,
}

pub(super) enum WriterRepr {
    /// The compact form that most writers in a large cluster use. It requires that all dots up to
    /// `newest` have been seen, that no earlier dot is live, and that `newest` is below
    /// `SAVE_BLOCK`.
    Plain {
        /// The greatest sequence number seen, or 0 if there is none.
        newest: u32,
        /// The table slot of the newest dot's entry, or [`NO_SLOT`] if that entry was removed.
        slot: u32,
        /// The checkpoint version in which this writer last changed, or 0 if it never did.
        changed: u32,
    },
    /// Like `Plain`, but the newest entry is a small counter total that is stored inline instead of
    /// in the table.
    Inline {
        /// The greatest sequence number seen in the low 12 bits, and the payload length in the high
        /// 4 bits.
        newest: u16,
        payload: [u8; INLINE_BYTES_MAX],
        cell: u32,
        /// The checkpoint version in which this writer last changed.
        changed: u32,
    },
    Full(Box<Full>),
}

/// Maximum length of an inline payload, which is enough for a 32-bit `gcounter` total.
pub(super) const INLINE_BYTES_MAX: usize = codec::U32_BYTES_MAX;
pub(super) const NEWEST_BITS: u32 = 12;
const _: () = assert!(SAVE_BLOCK <= 1 << NEWEST_BITS && INLINE_BYTES_MAX < 1 << (u16::BITS - NEWEST_BITS));

pub(super) const NO_SLOT: u32 = u32::MAX;

pub(super) struct Full {
    /// The sequence numbers seen. They include those of all live entries, except during an
    /// uncommitted transaction.
    seen: Intervals,
    live: Blocks<LiveRef>,
    /// Sum of the digests of the live dots.
    live_digest: Digest,
    /// This writer's contribution to the state digest.
    digest: Digest,
    changed: Changed,
    /// Whether this writer is included in `Writers::full_count`.
    is_counted: bool,
}

/// Tells an incremental checkpoint which of a writer's dots to save. Each pair is a block number
/// (`seq / SAVE_BLOCK`) and the checkpoint version in which that block last changed, sorted by
/// block. An unlisted block is saved with the nearest listed block before it.
pub(super) type Changed = SmallVec<(u64, u32), 1>;

impl Writer {
    pub fn new(id: WriterId) -> Self {
        Self { id, state: WriterRepr::Plain { newest: 0, slot: NO_SLOT, changed: 0 } }
    }

    /// Moves the writer out, leaving an unused placeholder behind.
    pub fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(WriterId(0)))
    }

    pub fn id(&self) -> WriterId {
        self.id
    }

    pub fn seen(&self) -> Cow<'_, Intervals> {
        match &self.state {
            WriterRepr::Plain { newest: 0, .. } => Cow::Owned(Intervals::default()),
            WriterRepr::Plain { .. } | WriterRepr::Inline { .. } => Cow::Owned(Intervals::span(1, self.tail())),
            WriterRepr::Full(full) => Cow::Borrowed(&full.seen),
        }
    }

    pub fn has_seen(&self, seq: u64) -> bool {
        match &self.state {
            WriterRepr::Plain { .. } | WriterRepr::Inline { .. } => (1..=self.tail()).contains(&seq),
            WriterRepr::Full(full) => full.seen.contains(seq),
        }
    }

    /// Returns the greatest sequence number seen, or 0 if there is none.
    pub fn tail(&self) -> u64 {
        match &self.state {
            WriterRepr::Plain { newest, .. } => (*newest).into(),
            WriterRepr::Inline { newest, .. } => newest_of(*newest).into(),
            WriterRepr::Full(full) => full.seen.max(),
        }
    }

    pub fn live(&self) -> LiveIter<'_> {
        self.live_within(0, u64::MAX)
    }

    /// Iterates over the live entries with sequence numbers in `low..=high`.
    pub fn live_within(&self, low: u64, high: u64) -> LiveIter<'_> {
        match &self.state {
            WriterRepr::Plain { .. } | WriterRepr::Inline { .. } => {
                LiveIter::Plain(self.plain_live().filter(|live| (low..=high).contains(&live.seq())).into_iter())
            }
            WriterRepr::Full(full) => {
                let from = full.place(low);
                if low == high {
                    return LiveIter::Plain(full.live.get(from).filter(|live| live.seq() == low).into_iter());
                }
                let to = high.checked_add(1).map_or(full.live.end(), |after| full.place(after));
                LiveIter::Full(full.live.range(from, to))
            }
        }
    }

    /// Like [`Self::live_within`], but takes time by the number of intervals, not of entries.
    pub fn live_intervals(&self, low: u64, high: u64) -> Intervals {
        let WriterRepr::Full(full) = &self.state else {
            return self.live_within(low, high).map(|live| (live.seq(), live.seq())).collect();
        };
        let mut intervals = Intervals::default();
        let slices = full.live.slices_from(full.place(low));
        for entries in slices.take_while(|entries| entries.first().is_some_and(|first| first.seq() <= high)) {
            insert_runs(entries, low, high, &mut intervals);
        }
        intervals
    }

    pub fn last_live(&self) -> Option<LiveRef> {
        match &self.state {
            WriterRepr::Plain { .. } | WriterRepr::Inline { .. } => self.plain_live(),
            WriterRepr::Full(full) => full.live.iter().next_back(),
        }
    }

    fn plain_live(&self) -> Option<LiveRef> {
        match self.state {
            WriterRepr::Plain { newest, slot, .. } if slot != NO_SLOT => Some(LiveRef::new(newest.into(), slot)),
            WriterRepr::Inline { newest, .. } => Some(LiveRef::new(newest_of(newest).into(), INLINE)),
            WriterRepr::Plain { .. } | WriterRepr::Full(_) => None,
        }
    }

    /// Returns whether this writer has neither seen dots nor live entries.
    pub fn is_unused(&self) -> bool {
        matches!(self.state, WriterRepr::Plain { newest: 0, slot: NO_SLOT, .. })
            || matches!(&self.state, WriterRepr::Full(full) if full.seen.is_empty() && full.live.is_empty())
    }

    /// Returns this writer's contribution to the state digest, as of the last [`Self::refresh`].
    pub fn digest(&self) -> Digest {
        match &self.state {
            WriterRepr::Plain { .. } | WriterRepr::Inline { .. } => {
                let live = self.plain_live().map_or(Digest::default(), |live| Digest::of(self.id, live.seq()));
                digest(self.id, live, self.seen().iter())
            }
            WriterRepr::Full(full) => full.digest,
        }
    }

    /// Returns, for each block of `SAVE_BLOCK` consecutive dots of this writer, the checkpoint
    /// version in which it last changed.
    pub fn changed(&self) -> Cow<'_, Changed> {
        match &self.state {
            WriterRepr::Plain { changed: 0, .. } => Cow::Owned(Changed::new()),
            WriterRepr::Plain { changed, .. } | WriterRepr::Inline { changed, .. } => {
                Cow::Owned(SmallVec::from([(0, *changed)]))
            }
            WriterRepr::Full(full) => Cow::Borrowed(&full.changed),
        }
    }

    /// Adds a live entry. The writer's digest is stale until [`Self::refresh`].
    pub fn insert_live(&mut self, live: LiveRef, version: u32) {
        let id = self.id;
        let full = self.full();
        let place = full.place(live.seq());
        full.live.insert_at(place, live);
        full.live_digest.add(Digest::of(id, live.seq()));
        full.touch(live.seq(), version);
    }

    /// Removes a live entry, which must exist. The writer's digest is stale until
    /// [`Self::refresh`].
    pub fn remove_live(&mut self, seq: u64, version: u32) -> LiveRef {
        let id = self.id;
        let full = self.full();
        let place = full.place(seq);
        let removed = full.live.remove_at(place);
        assert_eq!(removed.seq(), seq, "a live entry is missing from its writer's index");
        full.live_digest.subtract(Digest::of(id, seq));
        full.touch(seq, version);
        removed
    }

    /// Adds dots to the causal context and returns how many were new. The writer's digest is stale
    /// until [`Self::refresh`].
    pub fn add_to_context(&mut self, dots: &Intervals, version: u32) -> u64 {
        let full = self.full();
        let before = full.seen.len();
        full.seen.extend(dots);
        let new = full.seen.len() - before;
        if new > 0 {
            dots.iter().for_each(|(low, high)| full.touch_span(low, high, version));
        }
        new
    }

    /// Takes dots out of the causal context, unless they are live. The writer's digest is stale
    /// until [`Self::refresh`].
    pub fn forget_removed(&mut self, dots: &Intervals) {
        let live = dots.iter().flat_map(|(low, high)| self.live_within(low, high));
        let removed = dots.subtract(&live.map(|live| (live.seq(), live.seq())).collect());
        let full = self.full();
        full.seen = full.seen.subtract(&removed);
    }

    /// Changes the sequence number of a live entry to `seq`, the new maximum, and marks `dots` as
    /// seen. `dots` must be a short list that includes `seq`. Returns how many dots were new. The
    /// writer's digest is stale until [`Self::refresh`].
    pub fn move_live(&mut self, old: LiveRef, seq: u64, dots: &[(u64, u64)], version: u32) -> u64 {
        self.remove_live(old.seq(), version);
        self.insert_live(old.with_seq(seq), version);
        let full = self.full();
        let before = full.seen.len();
        for (low, high) in dots {
            if full.seen.insert_span(*low, *high) {
                full.touch_span(*low, *high, version);
            }
        }
        full.seen.len() - before
    }

    /// Recomputes the digest and switches to the compact representation if possible. Keeps
    /// `full_count`, the number of heap-allocated writers in [`super::writers::Writers`], up to
    /// date.
    pub fn refresh(&mut self, full_count: &mut usize) {
        if let WriterRepr::Full(full) = &mut self.state {
            full.digest = digest(self.id, full.live_digest, full.seen.iter());
            let plain = full.as_plain();
            match (plain.is_none(), full.is_counted) {
                (true, false) => *full_count += 1,
                (false, true) => *full_count -= 1,
                (true, true) | (false, false) => {}
            }
            full.is_counted = plain.is_none();
            if let Some(plain) = plain {
                self.state = plain;
            }
        }
    }

    /// Switches to the general, heap-allocated representation and returns it. An inline entry must
    /// have been moved to the table first.
    fn full(&mut self) -> &mut Full {
        if let WriterRepr::Plain { .. } = self.state {
            let plain = self.plain_live();
            let mut live = Blocks::new();
            plain.into_iter().for_each(|entry| live.insert_at(live.end(), entry));
            self.state = WriterRepr::Full(Box::new(Full {
                seen: self.seen().into_owned(),
                live,
                live_digest: plain.map_or(Digest::default(), |live| Digest::of(self.id, live.seq())),
                digest: self.digest(),
                changed: self.changed().into_owned(),
                is_counted: false,
            }));
        }
        match &mut self.state {
            WriterRepr::Full(full) => full,
            WriterRepr::Plain { .. } => {
                unreachable!("the writer is still WriterRepr::Plain after its conversion to WriterRepr::Full")
            }
            WriterRepr::Inline { .. } => {
                unreachable!("a writer's inline entry must be moved to the entry table before the writer is modified")
            }
        }
    }

    pub fn heap_bytes(&self) -> usize {
        match &self.state {
            WriterRepr::Plain { .. } | WriterRepr::Inline { .. } => 0,
            WriterRepr::Full(full) => size_of::<Full>() + full.live.heap_bytes() + full.seen.heap_bytes(),
        }
    }

    pub fn is_full(&self) -> bool {
        matches!(self.state, WriterRepr::Full(_))
    }

    /// Asserts this writer's invariants by recomputing its digests and checking the order of its
    /// indexes.
    pub fn assert_invariants(&self) {
        assert!(self.live().map(LiveRef::seq).is_sorted_by(|a, b| a < b), "live entries are sorted");
        assert!(self.changed().is_sorted_by(|a, b| a.0 < b.0), "changed blocks are sorted");
        let mut live_digest = Digest::default();
        for live in self.live() {
            assert!(self.has_seen(live.seq()), "the dot of a live entry is missing from the causal context");
            live_digest.add(Digest::of(self.id, live.seq()));
        }
        assert_eq!(
            digest(self.id, live_digest, self.seen().iter()),
            self.digest(),
            "a writer's cached digest differs from the recomputed digest"
        );
        if let WriterRepr::Full(full) = &self.state {
            assert_eq!(
                live_digest, full.live_digest,
                "the cached digest of a writer's live dots differs from the recomputed digest"
            );
            assert!(
                full.as_plain().is_none(),
                "a writer is stored as WriterRepr::Full although it fits the smaller WriterRepr::Plain"
            );
        }
    }
}

impl Full {
    /// Returns the position of `seq` among the live entries, or the position where it would be
    /// inserted.
    fn place(&self, seq: u64) -> BlockPosition {
        // Fast path: `seq` is nearly always the writer's next write, which belongs at the end.
        if self.live.iter().next_back().is_none_or(|last| last.seq() < seq) {
            return self.live.end();
        }
        self.live.search(|live| live.seq().cmp(&seq)).unwrap_or_else(|place| place)
    }

    /// Marks the block that contains `seq` as changed, so that the next checkpoint saves it.
    fn touch(&mut self, seq: u64, version: u32) {
        let block = seq / SAVE_BLOCK;
        match self.changed.binary_search_by_key(&block, |(block, _)| *block) {
            Ok(at) => self.changed[at].1 = version,
            Err(at) => self.changed.insert(at, (block, version)),
        }
    }

    /// Marks the dots `low..=high` as changed, so that the next checkpoint saves them. Only the
    /// block of `low` is added to `changed`. Later blocks are updated if they are already listed,
    /// and are otherwise saved with the listed block before them.
    fn touch_span(&mut self, low: u64, high: u64, version: u32) {
        self.touch(low, version);
        let from = self.changed.partition_point(|(block, _)| *block < low / SAVE_BLOCK);
        let after = self.changed[from..].iter_mut().take_while(|(block, _)| *block <= high / SAVE_BLOCK);
        after.for_each(|(_, at)| *at = version);
    }

    /// Returns the equivalent [`WriterRepr::Plain`], or `None` if this writer does not fit the
    /// compact form.
    fn as_plain(&self) -> Option<WriterRepr> {
        let newest = self.seen.max();
        let has_no_gaps = self.seen.is_empty() || self.seen.covers(1, newest);
        let mut live = self.live.iter();
        let slot = match (live.next(), live.next()) {
            (None, _) => Some(NO_SLOT),
            (Some(only), None) if only.seq() == newest => Some(only.slot_in_table()),
            (Some(_), _) => None,
        };
        let changed = match self.changed[..] {
            [] => Some(0),
            [(0, version)] => Some(version),
            [..] => None,
        };
        if !has_no_gaps || newest >= SAVE_BLOCK {
            return None;
        }
        // The cast is lossless because `newest` is below `SAVE_BLOCK`.
        Some(WriterRepr::Plain { newest: newest as u32, slot: slot?, changed: changed? })
    }
}

pub(super) enum LiveIter<'a> {
    Plain(std::option::IntoIter<LiveRef>),
    Full(blocks::Iter<'a, LiveRef>),
}

impl Iterator for LiveIter<'_> {
    type Item = LiveRef;

    fn next(&mut self) -> Option<LiveRef> {
        match self {
            Self::Plain(live) => live.next(),
            Self::Full(live) => live.next(),
        }
    }
}

impl DoubleEndedIterator for LiveIter<'_> {
    fn next_back(&mut self) -> Option<LiveRef> {
        match self {
            Self::Plain(live) => live.next_back(),
            Self::Full(live) => live.next_back(),
        }
    }
}

/// Inserts the sequence numbers of sorted entries that lie in `low..=high`.
fn insert_runs(entries: &[LiveRef], low: u64, high: u64, intervals: &mut Intervals) {
    let (Some(first), Some(last)) = (entries.first().map(|it| it.seq()), entries.last().map(|it| it.seq())) else {
        return;
    };
    if last < low || first > high {
        return;
    }
    if last - first + 1 == entries.len() as u64 {
        intervals.insert_span(first.max(low), last.min(high));
    } else {
        let (older, newer) = entries.split_at(entries.len() / 2);
        insert_runs(older, low, high, intervals);
        insert_runs(newer, low, high, intervals);
    }
}

/// Returns the writer's greatest seen sequence number, given the `newest` field of
/// `WriterRepr::Inline`. That field also stores a length in its top 4 bits, which are masked off.
pub(super) fn newest_of(newest: u16) -> u32 {
    (newest & ((1 << NEWEST_BITS) - 1)).into()
}

/// Computes a writer's contribution to the state digest: the hash of each live dot, plus `2 *
/// (hash(high) - hash(low - 1))` for each seen interval `low..=high`. Extending an interval thus
/// changes only one term, and adjacent intervals hash like their union.
fn digest(writer: WriterId, live: Digest, seen: impl Iterator<Item = (u64, u64)>) -> Digest {
    let mut all = seen_digest(writer, seen);
    all.add(live);
    all
}

/// Computes the contribution of a writer's seen dots to the state digest.
pub(super) fn seen_digest(writer: WriterId, seen: impl Iterator<Item = (u64, u64)>) -> Digest {
    let mut ends = Digest::default();
    seen.for_each(|(low, high)| {
        ends.add(Digest::of(writer, high));
        ends.subtract(Digest::of(writer, low - 1));
    });
    ends.times(2)
}
