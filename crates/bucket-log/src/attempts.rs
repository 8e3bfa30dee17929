//! The record of the uploads of the next snapshot. An upload can outlast the function that began
//! it, so a later writer adopts it, or tries again after a growing delay.

use crate::format;
use crate::head::{Head, Snapshot};

/// The delay between attempts stops doubling at this many.
const DOUBLINGS_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Attempt {
    snapshot: Snapshot,
    /// The random number of the head's last segment, which ties the attempt to this log.
    anchor: u64,
    /// Whether the log had every write in the snapshot, so that any replica may adopt it.
    is_logged: bool,
}

type EncodedAttempt = ([u64; 5], u64, bool);

/// The attempts, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotAttempts(Vec<Attempt>);

impl SnapshotAttempts {
    /// Returns the attempts in `object` that apply to `head`. A damaged object has none.
    pub fn decode(object: &[u8], head: &Head) -> Self {
        let attempt = |([generation, end, chain, random, bytes], anchor, is_logged): EncodedAttempt| Attempt {
            snapshot: Snapshot { generation, end, chain, random, bytes },
            anchor,
            is_logged,
        };
        let applies = |Attempt { snapshot, anchor, .. }: &Attempt| {
            snapshot.generation == head.generation()
                && (head.snapshot_end()..=head.end()).contains(&snapshot.end)
                && i32::try_from(snapshot.bytes).is_ok()
                && head.segments.iter().any(|segment| segment.random == *anchor)
        };
        let encoded: Vec<EncodedAttempt> = format::decode(object).unwrap_or_default();
        Self(encoded.into_iter().map(attempt).filter(applies).collect())
    }

    pub fn encode(&self) -> Vec<u8> {
        format::encode(Vec::from_iter(self.0.iter().map(|it| (it.snapshot.fields(), it.anchor, it.is_logged))))
    }

    pub fn add(&mut self, snapshot: Snapshot, head: &Head, is_logged: bool) {
        self.0.extend(head.segments.last().map(|last| Attempt { snapshot, anchor: last.random, is_logged }));
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns the newest snapshot that can be adopted, given the keys of the existing objects.
    pub fn finished(&self, keys: &[String]) -> Option<Snapshot> {
        self.0.iter().rev().find(|it| it.is_logged && keys.contains(&it.snapshot.key())).map(|it| it.snapshot)
    }

    /// Returns whether to upload again: 1, 3, 7 and so on segments after the latest attempt.
    pub fn is_retry_due(&self, head: &Head) -> bool {
        let Some(last) = self.0.last() else { return true };
        let newer = head.segments.iter().rev().take_while(|segment| segment.random != last.anchor).count();
        newer + 1 >= 1 << self.len().min(DOUBLINGS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::head::{LogLimits, Segment};

    fn head_with(segments: u64) -> Head {
        let segment = |first| Segment { first, end: first + 1, random: first, bytes: 1 };
        Head { first: segments, segments: (0..segments).map(segment).collect(), ..Head::default() }
    }

    #[test]
    fn uploads_that_never_finish_become_rare() {
        let (mut object, mut began_at) = (Vec::new(), Vec::new());
        for head in (1..=100).map(head_with) {
            let mut attempts = SnapshotAttempts::decode(&object, &head);
            if attempts.is_retry_due(&head) {
                attempts.add(Snapshot { generation: 0, end: head.end(), chain: 0, random: 0, bytes: 1 }, &head, true);
                object = attempts.encode();
                began_at.push(head.end());
            }
        }
        assert_eq!(began_at, [1, 2, 5, 12, 27, 58]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn adopted_attempt_leaves_a_valid_head(
            (generation, end, anchor, is_logged) in (0..2_u64, 0..6_u64, 0..5_u64, any::<bool>()),
            bytes in prop_oneof![Just(1), any::<u64>()],
        ) {
            let (mut head, snapshot) = (head_with(3), Snapshot { generation, end, chain: 0, random: 0, bytes });
            let object = SnapshotAttempts(vec![Attempt { snapshot, anchor, is_logged }]).encode();
            if let Some(found) = SnapshotAttempts::decode(&object, &head).finished(&[snapshot.key()]) {
                prop_assert!(is_logged && generation == 0 && anchor < 3);
                head.adopt_snapshot(found, false, LogLimits::default());
                prop_assert!(Head::decode(&head.encode()).is_ok());
            }
        }
    }
}
