//! Whether the log has the state of this replica, after the broker may have lost the log.
//!
//! One snapshot is not enough: the combiner that writes it may be a newcomer that found the broker empty, and has yet to get the database
//! from this replica. So the replica reads the log, requests a snapshot if something is missing, and reads again after it.

use crate::ids::intervals::{DotSet, Intervals};
use crate::store::{Range, Store};
use crate::time::Timestamp;
use crate::wire::chunk::Chunk;

/// The least time from the first reading to the second. It doubles, since a log that is too small never has everything.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MAX_MS: u64 = 600_000;
/// For so many snapshots the replica is not quiet, so that its host lets it finish.
const URGENT_ROUNDS: u32 = 3;
/// The state is looked through in pieces of this size.
const PIECE_BYTES: usize = 64 << 10;

/// The state of the check.
#[derive(Debug, Default)]
pub struct LogCheck {
    step: Step,
    /// What the replica had when the check began, less what the log was seen to have. Later writes reach the log by themselves.
    missing: Dots,
    /// How many readings have found something missing.
    rounds: u32,
}

#[derive(Debug, Default)]
enum Step {
    #[default]
    Done,
    Doubted,
    /// With what was read so far.
    Reading(Dots),
    /// For a later snapshot than this one, and for the end of the pause.
    Waiting {
        snapshot: u64,
        until: Timestamp,
    },
}

/// A state without its payloads. A removal takes no dot of its own, so the context alone would not show that one is missing.
#[derive(Debug, Default)]
struct Dots {
    context: DotSet,
    removed: DotSet,
}

impl Dots {
    fn add(&mut self, chunk: &Chunk) {
        for part in &chunk.parts {
            let mut live = Intervals::default();
            for entry in &part.entries {
                live.insert(entry.seq);
            }
            self.context.extend_writer(part.writer, &part.context);
            self.removed.extend_writer(part.writer, &part.context.subtract(&live));
        }
    }

    /// Also drops the writers that the store has folded meanwhile: no snapshot has them any more.
    fn subtract(&mut self, read: &Self, store: &Store) {
        for (own, read) in [(&mut self.context, &read.context), (&mut self.removed, &read.removed)] {
            let kept = std::mem::take(own).into_iter().filter(|(writer, _)| store.seen(*writer).is_some());
            *own = kept
                .map(|(writer, dots)| (writer, read.of(writer).map(|read| dots.subtract(read)).unwrap_or(dots)))
                .collect();
        }
    }

    fn is_empty(&self) -> bool {
        self.context.is_empty() && self.removed.is_empty()
    }
}

impl LogCheck {
    /// Begins the check, or begins it again.
    pub fn doubt(&mut self) {
        *self = Self { step: Step::Doubted, ..Self::default() };
    }

    /// Whether nothing is in doubt.
    pub fn is_done(&self) -> bool {
        matches!(self.step, Step::Done)
    }

    /// Whether the replica should stay awake for it.
    pub fn is_urgent(&self) -> bool {
        !self.is_done() && self.rounds <= URGENT_ROUNDS
    }

    /// When the log is to be read. `snapshot` is the latest one that the replica has heard of.
    pub fn due(&self, snapshot: u64) -> Option<Timestamp> {
        match self.step {
            Step::Doubted => Some(Timestamp(0)),
            Step::Waiting { snapshot: before, until } => (snapshot != before).then_some(until),
            Step::Done | Step::Reading(_) => None,
        }
    }

    /// Begins a reading. No other may be under way, since the check needs the log from its start.
    pub fn begin_replay(&mut self, store: &Store) {
        if matches!(self.step, Step::Doubted) {
            store.walk_down(Range::ALL, None, PIECE_BYTES).for_each(|piece| self.missing.add(&piece.chunk));
        }
        self.step = if self.missing.is_empty() { Step::Done } else { Step::Reading(Dots::default()) };
    }

    /// Whether the log is to be read now.
    pub fn wants_replay(&self) -> bool {
        matches!(self.step, Step::Reading(_))
    }

    /// Notes a chunk of the log.
    pub fn note(&mut self, chunk: &Chunk) {
        if let Step::Reading(read) = &mut self.step {
            read.add(chunk);
        }
    }

    /// Notes that all of the log was read. Gives whether a snapshot is needed.
    pub fn end_replay(&mut self, store: &Store, snapshot: u64, now: Timestamp) -> bool {
        let Step::Reading(read) = &self.step else { return false };
        self.missing.subtract(read, store);
        if self.missing.is_empty() {
            *self = Self::default();
            return false;
        }
        let pause_ms = PAUSE_MS.saturating_mul(2_u64.saturating_pow(self.rounds)).min(PAUSE_MAX_MS);
        self.rounds += 1;
        self.step = Step::Waiting { snapshot, until: now.plus_ms(pause_ms) };
        true
    }
}
