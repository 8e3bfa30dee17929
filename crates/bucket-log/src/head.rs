//! The head of the log, and the rules for adopting and deleting the objects that it names.

use crate::format::{self, CORRUPT};
use crate::home::StoreKind;

/// The head of a small database moves its older frames to a segment at this many, because each
/// reader downloads the whole head after each commit.
const HEAD_FRAMES: usize = 32;
/// The number of segments from which a snapshot is due, if it would be smaller than they are.
const FEW_SEGMENTS: usize = 3;

/// The sizes at which the log is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// When the head's frames have this size, the older ones move to a segment.
    pub head_bytes: u64,
    /// A snapshot is due when this many segments follow the last one, however small they are.
    pub segments: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { head_bytes: 64 << 10, segments: 64 }
    }
}

impl LogLimits {
    /// Returns how much of the newest frames stays in the head, for readers that are just behind.
    fn kept_bytes(self) -> u64 {
        self.head_bytes / 4
    }

    /// Returns the size of a slice of a copy, which leaves room in the head for writes.
    pub(crate) fn slice_bytes(self) -> u32 {
        u32::try_from(self.full_bytes() / 2).unwrap_or(u32::MAX)
    }

    /// Returns the size of one commit at most, and of a head that must first be compacted.
    pub(crate) fn full_bytes(self) -> u64 {
        self.head_bytes * 8
    }

    /// Returns whether the next snapshot is a copy, because a home has no memory for a large one.
    pub(crate) fn prefers_copy(self, head: &Head, store: StoreKind) -> bool {
        let segment_bytes: u64 = head.segments.iter().map(|it| it.bytes).sum();
        store.is_home() && head.snapshot_bytes() + segment_bytes > 4 * self.full_bytes()
    }

    /// Returns whether the writer that grew the head's frames like this must write a segment. If it
    /// fails, a later writer takes its turn.
    pub(crate) fn is_segment_due(self, before: &Head, after: &Head, store: StoreKind) -> bool {
        let (bytes, count) = (after.frame_bytes(), after.frames.len());
        let is_large =
            bytes >= self.head_bytes && before.frame_bytes() / self.kept_bytes() != bytes / self.kept_bytes();
        let is_long = count >= HEAD_FRAMES && before.frames.len() / (HEAD_FRAMES / 4) != count / (HEAD_FRAMES / 4);
        // Small segments would make a large database write snapshots too often.
        is_large || (is_long && !store.has_distant_writers() && bytes >= after.snapshot_bytes() / self.segments as u64)
    }
}

/// Frames that have moved out of the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Segment {
    /// The position of its first frame, and the one after its last.
    pub first: u64,
    pub end: u64,
    pub random: u64,
    pub bytes: u64,
}

impl Segment {
    pub fn key(&self) -> String {
        format!("segment-{:016x}-{:016x}", self.first, self.random)
    }
}

/// A state that includes the log up to a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Snapshot {
    /// How many snapshots came before it.
    pub generation: u64,
    pub end: u64,
    /// The hash of the log up to `end`.
    pub chain: u64,
    pub random: u64,
    pub bytes: u64,
}

impl Snapshot {
    pub fn key(&self) -> String {
        format!("snapshot-{:016x}-{:016x}", self.generation, self.random)
    }

    /// Returns the next snapshot of `head`, without its random number and size.
    pub fn at_end_of(head: &Head) -> Self {
        Self { generation: head.generation(), end: head.end(), chain: head.chain, random: 0, bytes: 0 }
    }

    pub fn from_fields([generation, end, chain, random, bytes]: [u64; 5]) -> Self {
        Self { generation, end, chain, random, bytes }
    }

    /// Returns the fields as they are encoded.
    pub fn fields(self) -> [u64; 5] {
        [self.generation, self.end, self.chain, self.random, self.bytes]
    }
}

/// The fields of a head as they are encoded.
type EncodedHead<Frames> = ([u64; 4], Option<[u64; 5]>, Vec<[u64; 4]>, Frames);

/// The object that names the current snapshot and segments, and holds the newest frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Head {
    pub(crate) database: u64,
    /// Counts the changes, so that no two heads of a database have the same ETag.
    pub(crate) version: u64,
    /// The position of the first of `frames`.
    pub(crate) first: u64,
    /// The hash of all frames so far.
    pub(crate) chain: u64,
    pub(crate) snapshot: Option<Snapshot>,
    /// Oldest first, without gaps up to `first`.
    pub(crate) segments: Vec<Segment>,
    pub(crate) frames: Vec<Vec<u8>>,
}

impl Head {
    /// Encodes the head.
    pub fn encode(&self) -> Vec<u8> {
        let encoded: EncodedHead<_> = (
            [self.database, self.version, self.first, self.chain],
            self.snapshot.map(Snapshot::fields),
            self.segments.iter().map(|it| [it.first, it.end, it.random, it.bytes]).collect(),
            &self.frames,
        );
        format::encode(encoded)
    }

    /// Decodes a head. An error continues a sentence that begins with the object's name.
    pub fn decode(object: &[u8]) -> Result<Self, &'static str> {
        let ([database, version, first, chain], snapshot, segments, frames): EncodedHead<_> = format::decode(object)?;
        let snapshot = snapshot.map(Snapshot::from_fields);
        let segments = segments.into_iter().map(|[first, end, random, bytes]| Segment { first, end, random, bytes });
        let head = Self { database, version, first, chain, snapshot, segments: segments.collect(), frames };
        if head.is_valid() { Ok(head) } else { Err(CORRUPT) }
    }

    fn is_valid(&self) -> bool {
        let counters = [self.version, self.first, self.snapshot.map_or(0, |it| it.generation)];
        let sizes = self.segments.iter().map(|it| it.bytes).chain(self.snapshot.map(|it| it.bytes));
        let follow = |at, it: &Segment| (it.first == at && it.end > at).then_some(it.end);
        counters.iter().all(|it| i64::try_from(*it).is_ok())
            && sizes.max().is_none_or(|bytes| i32::try_from(bytes).is_ok())
            && self.segments.iter().try_fold(self.oldest(), follow) == Some(self.first)
            && (self.oldest()..=self.end()).contains(&self.snapshot_end())
    }

    /// Returns the position after the last frame.
    pub fn end(&self) -> u64 {
        self.first + self.frames.len() as u64
    }

    /// Iterates over the keys of the snapshot and the segments.
    pub fn keys(&self) -> impl Iterator<Item = String> {
        self.snapshot.iter().map(Snapshot::key).chain(self.segments.iter().map(Segment::key))
    }

    /// Returns the position of the oldest frame that can still be read.
    pub(crate) fn oldest(&self) -> u64 {
        self.segments.first().map_or(self.first, |it| it.first)
    }

    pub(crate) fn snapshot_end(&self) -> u64 {
        self.snapshot.map_or(0, |it| it.end)
    }

    fn snapshot_bytes(&self) -> u64 {
        self.snapshot.map_or(0, |it| it.bytes)
    }

    /// Returns the generation of the next snapshot.
    pub(crate) fn generation(&self) -> u64 {
        self.snapshot.map_or(0, |it| it.generation + 1)
    }

    pub(crate) fn frame_bytes(&self) -> u64 {
        self.frames.iter().map(|frame| frame.len() as u64).sum()
    }

    pub(crate) fn append(&mut self, frame: &[u8]) {
        self.frames.push(frame.to_vec());
        self.chain = format::chain(self.chain, self.frames.last());
    }

    /// Returns the frames that the next segment takes.
    pub(crate) fn older_frames(&self, limits: LogLimits) -> &[Vec<u8>] {
        let kept = count_within(self.frames.iter().rev().map(|frame| frame.len() as u64), limits.kept_bytes());
        &self.frames[..self.frames.len() - kept.min(self.frames.len() / 4)]
    }

    /// Returns whether a new replica would read more from segments than from a new snapshot.
    pub(crate) fn is_snapshot_due(&self, limits: LogLimits) -> bool {
        self.has_outgrown_snapshot(self.snapshot_end(), limits)
    }

    /// Returns whether the segments after `position` are enough to make a snapshot due.
    pub(crate) fn has_outgrown_snapshot(&self, position: u64, limits: LogLimits) -> bool {
        let newer = || self.segments.iter().filter(|it| it.end > position);
        let (count, bytes) = (newer().count(), newer().map(|it| it.bytes).sum::<u64>());
        let is_worthwhile = count >= FEW_SEGMENTS || bytes >= 2 * limits.head_bytes;
        count >= limits.segments || (is_worthwhile && bytes >= self.snapshot_bytes())
    }

    pub(crate) fn adopt_segment(&mut self, segment: Segment) {
        self.segments.push(segment);
        self.drop_frames_before(segment.end);
    }

    /// Unless the snapshot `replaces_all`, a few segments stay, so that running replicas need not
    /// load it.
    pub(crate) fn adopt_snapshot(&mut self, snapshot: Snapshot, replaces_all: bool, limits: LogLimits) {
        self.snapshot = Some(snapshot);
        let covered = self.segments.partition_point(|it| it.end <= snapshot.end);
        let kept_bytes = if replaces_all { 0 } else { snapshot.bytes.min(4 * limits.head_bytes) };
        let kept = count_within(self.segments[..covered].iter().rev().map(|it| it.bytes), kept_bytes);
        self.segments.drain(..covered - kept);
        if replaces_all && self.segments.is_empty() {
            self.drop_frames_before(snapshot.end);
        }
    }

    fn drop_frames_before(&mut self, position: u64) {
        self.frames.drain(..(position - self.first) as usize);
        self.first = position;
    }

    /// Returns whether the head has moved past the position or generation in this key. Neither it
    /// nor a later head can then adopt the object.
    pub(crate) fn has_passed(&self, key: &str) -> bool {
        let number = |rest: &str| u64::from_str_radix(rest.split_once('-')?.0, 16).ok();
        match key.split_once('-') {
            Some(("segment", rest)) => number(rest).is_some_and(|first| first < self.first),
            Some(("snapshot", rest)) => number(rest).is_some_and(|generation| generation < self.generation()),
            _ => false,
        }
    }

    pub(crate) fn names(&self, key: &str) -> bool {
        self.keys().any(|named| named == key)
    }

    /// Returns whether no head will ever name this object again.
    pub(crate) fn is_garbage(&self, key: &str) -> bool {
        self.has_passed(key) && !self.names(key)
    }
}

/// Returns how many of the first `sizes` fit in `limit`.
pub(crate) fn count_within(sizes: impl Iterator<Item = u64>, limit: u64) -> usize {
    let totals = sizes.scan(0, |total, size| {
        *total += size;
        Some(*total)
    });
    totals.take_while(|total| *total <= limit).count()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn head_round_trips_and_any_damage_is_detected(frames: Vec<Vec<u8>>, at: prop::sample::Index, bit in 0..8) {
            let mut head = Head::default();
            frames.iter().for_each(|frame| head.append(frame));
            let mut object = head.encode();
            prop_assert_eq!(Head::decode(&object), Ok(head));
            let at = at.index(object.len());
            prop_assert!(Head::decode(&object[..at]).is_err());
            object[at] ^= 1_u8 << bit;
            prop_assert!(Head::decode(&object).is_err());
        }

        #[test]
        fn accepted_head_has_every_position_once(
            first in 0..4_u64,
            snapshot_end in prop::option::of(0..6_u64),
            spans in prop::collection::vec((0..4_u64, 0..4_u64), 0..3),
        ) {
            let head = Head {
                first,
                snapshot: snapshot_end.map(|end| Snapshot { generation: 0, end, chain: 0, random: 0, bytes: 1 }),
                segments: spans.iter().map(|&(first, end)| Segment { first, end, random: 0, bytes: 1 }).collect(),
                frames: vec![Vec::new()],
                ..Head::default()
            };
            if Head::decode(&head.encode()).is_ok() {
                let logged = spans.iter().flat_map(|&(first, end)| first..end).chain([first]);
                let read = (0..head.snapshot_end()).chain(logged.filter(|it| *it >= head.snapshot_end()));
                prop_assert!(read.eq(0..=first));
            }
        }
    }

    #[test]
    fn newer_format_is_named() {
        assert!(Head::decode(b"dayfly-log-2\n").is_err_and(|reason| reason.contains("upgrade")));
    }
}
