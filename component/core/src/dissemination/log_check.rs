//! Verifies that the broker log contains this replica's state after the broker may have lost the
//! log.
//!
//! One snapshot is not enough: the combiner that writes it may be a new replica that found the
//! broker empty and has yet to receive the database. So the replica replays the log, requests a
//! snapshot if anything is missing, and replays it again.

use crate::ids::intervals::{DotSet, Intervals};
use crate::store::{DotRange, Store};
use crate::time::Timestamp;
use crate::wire::chunk::Chunk;

/// The minimum delay before the log is replayed a second time. It doubles after each replay,
/// because a log that is too small for the whole state fails the check every time.
const PAUSE_MS: u64 = 1_000;
const PAUSE_MAX_MS: u64 = 600_000;
/// Until the log has failed its check more than this many times, the replica reports unfinished
/// work so that its host keeps it running.
const URGENT_ROUNDS: u32 = 3;
/// The size of the pieces in which the store is scanned.
const PIECE_BYTES: usize = 64 << 10;

/// The progress of a check of the broker log.
#[derive(Debug, Default)]
pub struct LogCheck {
    step: LogCheckStep,
    /// The dots that the replica had when the check began and that have not been found in the log.
    /// Later writes reach the log through normal broadcasts.
    missing: DotSummary,
    /// The number of replays that found dots missing.
    rounds: u32,
}

#[derive(Debug, Default)]
enum LogCheckStep {
    #[default]
    Done,
    Requested,
    /// The log is being replayed. Holds the dots read so far.
    Reading(DotSummary),
    /// Waiting for a snapshot newer than `snapshot`, if any, and for the backoff to end at `until`.
    Waiting {
        snapshot: Option<u64>,
        until: Timestamp,
    },
}

/// The dots of a state without its payloads. Removed dots are tracked separately, since the causal
/// context alone does not reveal a missing removal.
#[derive(Debug, Default)]
struct DotSummary {
    context: DotSet,
    removed: DotSet,
}

impl DotSummary {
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

    /// Removes the dots in `read`. Also drops writers that the store has since folded, which no
    /// snapshot will contain.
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
    /// Starts or restarts the check.
    pub fn restart(&mut self) {
        *self = Self { step: LogCheckStep::Requested, ..Self::default() };
    }

    /// Returns whether no check is pending.
    pub fn is_done(&self) -> bool {
        matches!(self.step, LogCheckStep::Done)
    }

    /// Returns whether the replica should stay awake to finish the check.
    pub fn is_urgent(&self) -> bool {
        !self.is_done() && self.rounds <= URGENT_ROUNDS
    }

    /// Returns when to replay the log. `snapshot` identifies the latest snapshot that the replica
    /// knows of.
    pub fn due(&self, snapshot: u64) -> Option<Timestamp> {
        match self.step {
            LogCheckStep::Requested => Some(Timestamp(0)),
            LogCheckStep::Waiting { snapshot: before, until } => (Some(snapshot) != before).then_some(until),
            LogCheckStep::Done | LogCheckStep::Reading(_) => None,
        }
    }

    /// Starts a replay. No other replay may be running, since the check needs the log from its
    /// start.
    pub fn begin_replay(&mut self, store: &Store) {
        if matches!(self.step, LogCheckStep::Requested) {
            store.walk_down(DotRange::ALL, None, PIECE_BYTES).for_each(|piece| self.missing.add(&piece.chunk));
        }
        self.step =
            if self.missing.is_empty() { LogCheckStep::Done } else { LogCheckStep::Reading(DotSummary::default()) };
    }

    /// Returns whether the host should replay the log now.
    pub fn wants_replay(&self) -> bool {
        matches!(self.step, LogCheckStep::Reading(_))
    }

    /// Records the dots of a chunk that was read from the log.
    pub fn note(&mut self, chunk: &Chunk) {
        if let LogCheckStep::Reading(read) = &mut self.step {
            read.add(chunk);
        }
    }

    /// Finishes a replay, and returns whether a snapshot is needed.
    pub fn end_replay(&mut self, store: &Store, snapshot: u64, now: Timestamp) -> bool {
        self.end_round(store, Some(snapshot), now)
    }

    /// Postpones a replay that has ended with a lost connection, in case it was the cause.
    pub fn fail_replay(&mut self, store: &Store, now: Timestamp) {
        self.end_round(store, None, now);
    }

    /// Returns whether dots are still missing. The next replay then waits for the backoff, and for
    /// a snapshot newer than `snapshot`.
    fn end_round(&mut self, store: &Store, snapshot: Option<u64>, now: Timestamp) -> bool {
        let LogCheckStep::Reading(read) = &self.step else { return false };
        self.missing.subtract(read, store);
        if self.missing.is_empty() {
            *self = Self::default();
            return false;
        }
        let pause_ms = PAUSE_MS.saturating_mul(2_u64.saturating_pow(self.rounds)).min(PAUSE_MAX_MS);
        self.rounds += 1;
        self.step = LogCheckStep::Waiting { snapshot, until: now.plus_ms(pause_ms) };
        true
    }
}
