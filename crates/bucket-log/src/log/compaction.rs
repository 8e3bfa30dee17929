//! Writes segments and snapshots, and deletes the objects that they replace.
//!
//! An object is uploaded first and adopted by a later head, so compaction can stop at any step.

use std::time::Duration;

use dayfly_amqp::BrokerOutcome;
use dayfly_driver::FrameId;

use super::{BucketLog, LogEvent, Purpose};
use crate::attempts::SnapshotAttempts;
use crate::format;
use crate::head::{Head, LogLimits, Segment, Snapshot};
use crate::object::{ATTEMPTS_KEY, Condition, ObjectOutcome, ObjectRequest};

/// How long a write's confirm waits for the compaction that it has made due. Some platforms stop
/// an instance right after its last response.
const HOLD_MAX: Duration = Duration::from_millis(1_500);
const DELETES_MAX: usize = 8;
const UNFINISHED: &str = "snapshots are not finishing, so the log keeps growing: allow a longer timeout, or send \
    POST /v1/snapshot to a replica that has one";

#[derive(Clone, Copy, Debug)]
enum NewObject {
    Segment(Segment),
    Snapshot(Snapshot),
}

impl NewObject {
    fn key(&self) -> String {
        match self {
            Self::Segment(segment) => segment.key(),
            Self::Snapshot(snapshot) => snapshot.key(),
        }
    }
}

#[derive(Debug, Default)]
enum CompactionStep {
    #[default]
    Idle,
    SegmentDue,
    ReadingAttempts,
    /// Lists the objects, to find an upload that another replica has begun.
    FindingUpload,
    AwaitingState,
    Uploading(NewObject),
    Uploaded(NewObject),
    /// Holds the keys that remain to be deleted, once the listing has arrived.
    Cleaning(Vec<String>),
}

#[derive(Debug, Default)]
pub(super) struct Compaction {
    step: CompactionStep,
    /// The frames that ask for a snapshot of the whole log, and those that the current one serves.
    pub requested: Vec<FrameId>,
    served: Vec<FrameId>,
    /// How many of the queued frames the snapshot includes. It must not be adopted without them.
    unstored: usize,
    holds_until: Duration,
    /// The earlier uploads of the snapshot that is due.
    attempts: SnapshotAttempts,
}

impl Compaction {
    fn is_idle(&self) -> bool {
        matches!(self.step, CompactionStep::Idle)
    }

    pub fn is_uploaded(&self) -> bool {
        matches!(self.step, CompactionStep::Uploaded(_))
    }

    /// Returns the time until which confirms wait.
    pub fn holds_until(&self) -> Option<Duration> {
        (!self.is_idle()).then_some(self.holds_until)
    }

    pub fn ask_for_segment(&mut self, now: Duration) {
        if self.is_idle() {
            (self.step, self.holds_until) = (CompactionStep::SegmentDue, now + HOLD_MAX);
        }
    }

    pub fn note_settled(&mut self, count: usize) {
        self.unstored = self.unstored.saturating_sub(count);
    }

    /// Makes `head`, which will store `count` queued frames, name the uploaded object.
    pub fn adopt(&self, head: &mut Head, count: usize, limits: LogLimits) {
        match self.step {
            CompactionStep::Uploaded(NewObject::Segment(segment)) => head.adopt_segment(segment),
            CompactionStep::Uploaded(NewObject::Snapshot(snapshot)) if count >= self.unstored => {
                head.adopt_snapshot(snapshot, !self.served.is_empty(), limits);
            }
            _ => {}
        }
    }
}

impl BucketLog {
    /// Returns whether a compaction is in progress.
    pub fn is_compacting(&self) -> bool {
        !self.compaction.is_idle()
    }

    /// Completes [`LogEvent::Snapshot`].
    pub fn snapshot(&mut self, parts: Option<Vec<Vec<u8>>>) {
        let (Some(parts), Some((head, _))) = (parts, &self.head) else {
            return self.end_compaction(BrokerOutcome::Failed);
        };
        let (body, random) = (format::encode(parts), self.rng.next_u64());
        let (generation, end, chain, bytes) = (head.generation(), head.end(), head.chain, body.len() as u64);
        self.compaction.unstored = self.queue.len();
        let snapshot = Snapshot { generation, end, chain, random, bytes };
        if self.compaction.served.is_empty() {
            self.compaction.attempts.add(snapshot, head, self.queue.is_empty());
            let record = self.compaction.attempts.encode();
            self.send(Purpose::Record, ObjectRequest::Put(ATTEMPTS_KEY.to_owned(), record, Condition::Always));
        }
        self.upload(NewObject::Snapshot(snapshot), body);
    }

    /// Takes the step that the current head calls for.
    pub(super) fn advance_compaction(&mut self) {
        let needs_room = !self.queue.is_empty() && self.is_head_full();
        let is_waiting = self.pending.values().any(|purpose| matches!(purpose, Purpose::Compact));
        let Some((head, _)) = &self.head else { return };
        match &mut self.compaction.step {
            CompactionStep::Idle if needs_room => self.upload_segment(),
            CompactionStep::Idle if !self.compaction.requested.is_empty() => self.ask_for_state(),
            CompactionStep::SegmentDue => self.upload_segment(),
            CompactionStep::Uploaded(object) if head.has_passed(&object.key()) => {
                match (*object, head.names(&object.key())) {
                    (NewObject::Segment(_), true) if head.is_snapshot_due(self.limits) => {
                        self.compaction.step = CompactionStep::ReadingAttempts;
                        self.send(Purpose::Compact, ObjectRequest::get(ATTEMPTS_KEY));
                    }
                    (NewObject::Snapshot(_), true) => {
                        self.compaction.step = CompactionStep::Cleaning(Vec::new());
                        self.send(Purpose::Compact, ObjectRequest::List);
                    }
                    _ => {
                        // Another replica's snapshot does not serve a request.
                        self.compaction.requested.append(&mut self.compaction.served);
                        self.end_compaction(BrokerOutcome::Confirmed);
                        self.advance_compaction();
                    }
                }
            }
            CompactionStep::Cleaning(keys) if !is_waiting && keys.is_empty() => {
                self.end_compaction(BrokerOutcome::Confirmed);
                self.advance_compaction();
            }
            CompactionStep::Cleaning(keys) if !is_waiting => {
                for key in keys.split_off(keys.len().saturating_sub(DELETES_MAX)) {
                    self.send(Purpose::Compact, ObjectRequest::Delete(key));
                }
            }
            _ => {}
        }
        if !self.has_writes() && !self.access.is_check_wanted {
            self.contention.give_up();
        }
    }

    fn upload_segment(&mut self) {
        let Some((head, _)) = &self.head else { return };
        let frames = head.older_frames(self.limits);
        let (body, random) = (format::encode(frames), self.rng.next_u64());
        let (first, end, bytes) = (head.first, head.first + frames.len() as u64, body.len() as u64);
        self.upload(NewObject::Segment(Segment { first, end, random, bytes }), body);
    }

    fn take_attempts(&mut self, outcome: ObjectOutcome) {
        self.compaction.attempts = match (outcome, &self.head) {
            (ObjectOutcome::Done(_, object), Some((head, _))) => SnapshotAttempts::decode(&object, head),
            _ => SnapshotAttempts::default(),
        };
        if self.compaction.attempts.len() == 0 {
            return self.continue_snapshot(&[]);
        }
        self.compaction.step = CompactionStep::FindingUpload;
        self.send(Purpose::Compact, ObjectRequest::List);
    }

    /// Adopts a finished upload among the objects with these `keys`, or begins another when due.
    fn continue_snapshot(&mut self, keys: &[String]) {
        let attempts = &self.compaction.attempts;
        let is_due = |(head, _): &(Head, String)| head.is_snapshot_due(self.limits) && attempts.is_retry_due(head);
        if let Some(snapshot) = attempts.finished(keys) {
            self.compaction.step = CompactionStep::Uploaded(NewObject::Snapshot(snapshot));
        } else if self.head.as_ref().is_some_and(is_due) {
            self.events.extend((attempts.len() > 1).then(|| LogEvent::Warning(UNFINISHED.to_owned())));
            self.ask_for_state();
        } else {
            self.end_compaction(BrokerOutcome::Confirmed);
        }
    }

    fn ask_for_state(&mut self) {
        self.compaction.served = std::mem::take(&mut self.compaction.requested);
        self.compaction.step = CompactionStep::AwaitingState;
        self.events.push_back(LogEvent::Snapshot);
    }

    fn upload(&mut self, object: NewObject, body: Vec<u8>) {
        self.compaction.step = CompactionStep::Uploading(object);
        self.send(Purpose::Compact, ObjectRequest::Put(object.key(), body, Condition::Always));
    }

    pub(super) fn continue_compaction(&mut self, outcome: ObjectOutcome, retry_after: Duration, now: Duration) {
        match (&mut self.compaction.step, outcome) {
            (CompactionStep::ReadingAttempts, outcome) => self.take_attempts(outcome),
            (CompactionStep::FindingUpload, ObjectOutcome::Listed(keys)) => self.continue_snapshot(&keys),
            (CompactionStep::FindingUpload, _) => self.continue_snapshot(&[]),
            (CompactionStep::Uploading(object), ObjectOutcome::Done(..)) => {
                self.compaction.step = CompactionStep::Uploaded(*object);
            }
            (CompactionStep::Uploading(_), outcome) => {
                self.warn("cannot upload a segment or snapshot", &outcome);
                self.end_compaction(BrokerOutcome::Failed);
                if self.is_head_full() {
                    self.retry(outcome, retry_after, now);
                }
            }
            (CompactionStep::Cleaning(garbage), ObjectOutcome::Listed(keys)) => {
                garbage
                    .extend(keys.into_iter().filter(|key| self.head.as_ref().is_some_and(|it| it.0.is_garbage(key))));
            }
            // The cleanup after the next snapshot finds the remaining objects.
            (_, outcome) => self.warn("cannot delete old segments and snapshots", &outcome),
        }
    }

    fn warn(&mut self, what: &str, outcome: &ObjectOutcome) {
        if let ObjectOutcome::Failed(reason) | ObjectOutcome::Rejected(reason) | ObjectOutcome::Throttled(reason) =
            outcome
        {
            self.events.push_back(LogEvent::Warning(format!("{what}: {reason}")));
        }
    }

    fn end_compaction(&mut self, outcome: BrokerOutcome) {
        self.settled.extend(self.compaction.served.drain(..).map(|id| (id, outcome)));
        (self.compaction.step, self.compaction.unstored) = (CompactionStep::Idle, 0);
    }

    /// Abandons the compaction if it depends on the queued frames, which are being dropped, or on a
    /// bucket that has failed.
    pub(super) fn pause_compaction(&mut self) {
        self.compaction.requested.clear();
        if self.compaction.unstored > 0 || self.failures > 0 {
            self.abandon_compaction();
        }
    }

    pub(super) fn abandon_compaction(&mut self) {
        let Compaction { requested, served, .. } = std::mem::take(&mut self.compaction);
        self.settled.extend(requested.into_iter().chain(served).map(|id| (id, BrokerOutcome::Failed)));
        self.pending.retain(|_, purpose| !matches!(purpose, Purpose::Compact));
    }
}
