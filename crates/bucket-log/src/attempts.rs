//! The record of the attempts at the next snapshot. An upload can outlast the function that began
//! it, so a later writer adopts it, tries again after a delay, or copies the state in slices.

use crate::copy::{EncodedCopy, LogCopy, SnapshotKind};
use crate::format;
use crate::head::{Head, LogLimits, Snapshot};
use crate::home::StoreKind;

/// The delay between uploads stops doubling at this many.
const DOUBLINGS_MAX: usize = 16;
/// After this many unfinished uploads, the state is copied in slices.
const WHOLE_UPLOADS_MAX: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Attempt {
    snapshot: Snapshot,
    /// The random number of the head's last segment, which ties the attempt to this log.
    anchor: u64,
    /// Whether the log had every write in the snapshot, so that any replica may adopt it.
    is_logged: bool,
}

type EncodedAttempt = ([u64; 5], u64, bool);

/// What a writer does about a snapshot.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SnapshotStep {
    Wait,
    Upload(SnapshotKind),
    /// Copy the slice that begins at this cursor.
    CopySlice(Option<String>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotAttempts {
    /// Oldest first.
    uploads: Vec<Attempt>,
    pub copy: Option<LogCopy>,
    /// The end of the copy that the current snapshot completed. Its slices make no snapshot due.
    copied_until: u64,
}

/// Returns whether `head` can adopt a snapshot that began when its last segment was `anchor`.
fn applies(snapshot: Snapshot, anchor: u64, head: &Head) -> bool {
    snapshot.generation == head.generation()
        && (head.snapshot_end()..=head.end()).contains(&snapshot.end)
        && i32::try_from(snapshot.bytes).is_ok()
        && head.segments.iter().any(|segment| segment.random == anchor)
}

impl SnapshotAttempts {
    /// Returns the attempts in `object` that apply to `head`. A damaged object has none.
    pub fn decode(object: &[u8], head: &Head) -> Self {
        let attempt =
            |(fields, anchor, is_logged)| Attempt { snapshot: Snapshot::from_fields(fields), anchor, is_logged };
        let (uploads, copy): (Vec<EncodedAttempt>, Option<EncodedCopy>) = format::decode(object).unwrap_or_default();
        let copy = copy.map(LogCopy::decode).filter(|copy| copy.end <= head.end());
        Self {
            uploads: uploads.into_iter().map(attempt).filter(|it| applies(it.snapshot, it.anchor, head)).collect(),
            copied_until: copy.as_ref().filter(|copy| copy.is_adopted(head)).map_or(0, |copy| copy.end),
            copy: copy.filter(|copy| applies(copy.snapshot, copy.anchor, head)),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let uploads = Vec::from_iter(self.uploads.iter().map(|it| (it.snapshot.fields(), it.anchor, it.is_logged)));
        format::encode((uploads, self.copy.as_ref().map(LogCopy::encode)))
    }

    pub fn add(&mut self, snapshot: Snapshot, head: &Head, is_logged: bool) {
        self.uploads.extend(head.segments.last().map(|last| Attempt { snapshot, anchor: last.random, is_logged }));
    }

    /// Returns whether an upload may have finished since it was recorded.
    pub fn has_uploads(&self) -> bool {
        !self.uploads.is_empty()
    }

    /// Returns the newest snapshot that can be adopted, given the keys of the existing objects.
    pub fn finished(&self, keys: &[String]) -> Option<Snapshot> {
        self.uploads.iter().rev().find(|it| it.is_logged && keys.contains(&it.snapshot.key())).map(|it| it.snapshot)
    }

    /// Returns what to do if no upload has finished.
    pub fn next_step(&self, head: &Head, limits: LogLimits, store: StoreKind) -> SnapshotStep {
        match &self.copy {
            Some(LogCopy { next: Some(cursor), .. }) => SnapshotStep::CopySlice(Some(cursor.clone())),
            _ if !self.is_retry_due(head) => SnapshotStep::Wait,
            Some(_) => SnapshotStep::Upload(SnapshotKind::Removals),
            None if !head.has_outgrown_snapshot(self.copied_until.max(head.snapshot_end()), limits) => {
                SnapshotStep::Wait
            }
            None if self.uploads.len() < WHOLE_UPLOADS_MAX && !limits.prefers_copy(head, store) => {
                SnapshotStep::Upload(SnapshotKind::Whole)
            }
            None => SnapshotStep::CopySlice(None),
        }
    }

    /// Returns whether to try again: 1, 3, 7 and so on segments after the latest upload.
    fn is_retry_due(&self, head: &Head) -> bool {
        let Some(last) = self.uploads.last() else { return true };
        let newer = head.segments.iter().rev().take_while(|segment| segment.random != last.anchor).count();
        newer + 1 >= 1 << self.uploads.len().min(DOUBLINGS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::SnapshotStep::{CopySlice, Upload, Wait};
    use super::*;
    use crate::copy::SnapshotKind::Whole;
    use crate::head::Segment;

    fn head_with(segments: u64) -> Head {
        let segment = |first| Segment { first, end: first + 1, random: first, bytes: 1 };
        Head { first: segments, segments: (0..segments).map(segment).collect(), ..Head::default() }
    }

    #[test]
    fn second_unfinished_upload_is_followed_by_a_copy() {
        let (mut object, mut steps) = (Vec::new(), Vec::new());
        for head in (3..=7).map(head_with) {
            let mut attempts = SnapshotAttempts::decode(&object, &head);
            steps.push(attempts.next_step(&head, LogLimits::default(), StoreKind::Bucket));
            if steps.last() == Some(&Upload(Whole)) {
                attempts.add(Snapshot { generation: 0, end: head.end(), chain: 0, random: 0, bytes: 1 }, &head, true);
                object = attempts.encode();
            }
        }
        assert_eq!(steps, [Upload(Whole), Upload(Whole), Wait, Wait, CopySlice(None)]);
    }

    #[test]
    fn copy_is_continued_only_on_the_log_that_has_its_slices() {
        let copy = LogCopy { end: 5, next: Some("c".to_owned()), ..LogCopy::begin(&head_with(3)) };
        let object = SnapshotAttempts { copy: Some(copy), ..SnapshotAttempts::default() }.encode();
        let step =
            |head| SnapshotAttempts::decode(&object, &head).next_step(&head, LogLimits::default(), StoreKind::Bucket);
        assert_eq!(step(head_with(5)), CopySlice(Some("c".to_owned())));
        assert_eq!(step(head_with(4)), Upload(Whole));
        let mut other = head_with(5);
        other.segments[2].random = 9;
        assert_eq!(step(other), Upload(Whole));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn adopted_attempt_leaves_a_valid_head(
            (generation, end, anchor, is_logged) in (0..2_u64, 0..6_u64, 0..5_u64, any::<bool>()),
            bytes in prop_oneof![Just(1), any::<u64>()],
        ) {
            let (mut head, snapshot) = (head_with(3), Snapshot { generation, end, chain: 0, random: 0, bytes });
            let uploads = vec![Attempt { snapshot, anchor, is_logged }];
            let object = SnapshotAttempts { uploads, ..SnapshotAttempts::default() }.encode();
            if let Some(found) = SnapshotAttempts::decode(&object, &head).finished(&[snapshot.key()]) {
                prop_assert!(is_logged && generation == 0 && anchor < 3);
                head.adopt_snapshot(found, false, LogLimits::default());
                prop_assert!(Head::decode(&head.encode()).is_ok());
            }
        }
    }
}
