//! Writes segments and snapshots, and deletes the objects that they replace.
//!
//! An object is uploaded first and adopted by a later head, so compaction can stop at any step.

use std::time::Duration;

use dayfly_amqp::BrokerOutcome;
use dayfly_driver::FrameId;

use super::{BucketLog, LogEvent, Purpose, QueuedFrame};
use crate::attempts::{SnapshotAttempts, SnapshotStep};
use crate::copy::{LogCopy, Slice, SliceRequest, SnapshotKind};
use crate::format;
use crate::head::{Head, LogLimits, Segment, Snapshot};
use crate::home::StoreKind;
use crate::object::{ATTEMPTS_KEY, Condition, ObjectOutcome, ObjectRequest};

/// How long a write's confirm waits for the compaction that it has made due. Some platforms stop
/// an instance right after its last response.
const HOLD_MAX: Duration = Duration::from_millis(1_500);
const DELETES_MAX: usize = 8;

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
    AwaitingRemovals,
    /// A slice of a copy is in the queue.
    Copying,
    /// Stores how far the copy has come.
    RecordingCopy,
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
    /// How many queued frames the snapshot or slice includes. It must not be used without them.
    unstored: usize,
    holds_until: Duration,
    /// The earlier uploads of the snapshot that is due.
    attempts: SnapshotAttempts,
    /// The objects that stay until the next snapshot, since a distant writer may be fetching them.
    spared: Vec<String>,
}

impl Compaction {
    fn is_idle(&self) -> bool {
        matches!(self.step, CompactionStep::Idle)
    }

    pub fn is_uploaded(&self) -> bool {
        matches!(self.step, CompactionStep::Uploaded(_))
    }

    /// Returns the frames that wait for a snapshot.
    pub fn requests(&self) -> Vec<FrameId> {
        [&self.requested[..], &self.served].concat()
    }

    /// Returns the time until which confirms wait.
    pub fn holds_until(&self) -> Option<Duration> {
        (!self.is_idle()).then_some(self.holds_until)
    }

    pub fn ask_for_segment(&mut self, now: Duration, store: StoreKind) {
        if self.is_idle() {
            let hold = if store.is_local() { Duration::ZERO } else { HOLD_MAX };
            (self.step, self.holds_until) = (CompactionStep::SegmentDue, now + hold);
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
        let completes_copy = matches!(self.compaction.step, CompactionStep::AwaitingRemovals);
        let copy = self.compaction.attempts.copy.as_ref().filter(|_| completes_copy);
        let base = copy.map_or_else(|| Snapshot::at_end_of(head), |copy| copy.snapshot);
        let body = format::encode(parts);
        let snapshot = Snapshot { random: self.rng.next_u64(), bytes: base.bytes + body.len() as u64, ..base };
        self.compaction.unstored = self.queue.len();
        let spares = self.store.has_distant_writers() && self.compaction.served.is_empty();
        self.compaction.spared = head.keys().filter(|_| spares).collect();
        if self.compaction.served.is_empty() || completes_copy {
            self.compaction.attempts.add(snapshot, head, self.queue.is_empty());
            self.send(Purpose::Record, self.attempts_request());
        }
        self.upload(NewObject::Snapshot(snapshot), body);
    }

    /// Completes [`LogEvent::Copy`].
    pub fn copied(&mut self, slice: Option<Slice>) {
        let (Some(Slice { frame, next }), Some((head, _))) = (slice, &self.head) else {
            return self.end_compaction(BrokerOutcome::Failed);
        };
        let copy = self.compaction.attempts.copy.get_or_insert_with(|| LogCopy::begin(head));
        (copy.snapshot.bytes, copy.next) = (copy.snapshot.bytes + frame.len() as u64, next);
        self.queue.push_back(QueuedFrame { id: None, body: frame, is_logged: true });
        (self.compaction.step, self.compaction.unstored) = (CompactionStep::Copying, self.queue.len());
    }

    /// Takes the step that the current head calls for.
    pub(super) fn advance_compaction(&mut self) {
        let needs_room = !self.queue.is_empty() && self.is_head_full();
        let is_waiting = self.pending.values().any(|purpose| matches!(purpose, Purpose::Compact));
        let Some((head, _)) = &self.head else { return };
        match &mut self.compaction.step {
            CompactionStep::Idle | CompactionStep::Copying if needs_room => self.upload_segment(),
            CompactionStep::Idle if !self.compaction.requested.is_empty() => self.begin_requested_snapshot(),
            CompactionStep::SegmentDue => self.upload_segment(),
            CompactionStep::Copying if self.compaction.unstored == 0 => self.record_copy(),
            CompactionStep::Uploaded(object) if head.has_passed(&object.key()) => {
                match (*object, head.names(&object.key())) {
                    (NewObject::Segment(_), is_adopted)
                        if !self.compaction.served.is_empty()
                            && (is_adopted || self.compaction.attempts.copy.is_some()) =>
                    {
                        self.continue_requested_copy();
                    }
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

    fn begin_requested_snapshot(&mut self) {
        let Some((head, _)) = self.head.as_ref().filter(|(head, _)| self.limits.prefers_copy(head, self.store)) else {
            return self.ask_for_state();
        };
        self.compaction.served = std::mem::take(&mut self.compaction.requested);
        self.compaction.attempts = SnapshotAttempts::default();
        // A copy replaces only whole segments, so all frames so far must be in those.
        match head.frames.len() {
            0 => self.continue_requested_copy(),
            count => self.upload_frames(count),
        }
    }

    /// Unlike a copy that is due, this one must not take over the slices of an earlier attempt.
    fn continue_requested_copy(&mut self) {
        match &self.compaction.attempts.copy {
            Some(copy) if copy.next.is_none() || self.compaction.unstored > 0 => {
                self.compaction.step = CompactionStep::Copying;
            }
            copy => self.ask_for_slice(copy.as_ref().and_then(|copy| copy.next.clone())),
        }
    }

    fn upload_segment(&mut self) {
        let Some((head, _)) = &self.head else { return };
        self.upload_frames(head.older_frames(self.limits).len());
    }

    /// Uploads the head's oldest frames as a segment.
    fn upload_frames(&mut self, count: usize) {
        let Some((head, _)) = &self.head else { return };
        let frames = &head.frames[..count];
        let (body, random) = (format::encode(frames), self.rng.next_u64());
        let (first, end, bytes) = (head.first, head.first + frames.len() as u64, body.len() as u64);
        self.upload(NewObject::Segment(Segment { first, end, random, bytes }), body);
    }

    fn take_attempts(&mut self, outcome: ObjectOutcome) {
        self.compaction.attempts = match (outcome, &self.head) {
            (ObjectOutcome::Done(_, object), Some((head, _))) => SnapshotAttempts::decode(&object, head),
            _ => SnapshotAttempts::default(),
        };
        if !self.compaction.attempts.has_uploads() {
            return self.continue_snapshot(&[]);
        }
        self.compaction.step = CompactionStep::FindingUpload;
        self.send(Purpose::Compact, ObjectRequest::List);
    }

    /// Adopts a finished upload among the objects with these `keys`, or makes another attempt.
    fn continue_snapshot(&mut self, keys: &[String]) {
        let attempts = &self.compaction.attempts;
        if let Some(snapshot) = attempts.finished(keys) {
            self.compaction.step = CompactionStep::Uploaded(NewObject::Snapshot(snapshot));
            return;
        }
        // A requested snapshot goes first.
        let head = self.head.as_ref().filter(|_| self.compaction.requested.is_empty());
        match head.map_or(SnapshotStep::Wait, |(head, _)| attempts.next_step(head, self.limits, self.store)) {
            SnapshotStep::Wait => self.end_compaction(BrokerOutcome::Confirmed),
            SnapshotStep::Upload(SnapshotKind::Whole) => self.ask_for_state(),
            SnapshotStep::CopySlice(cursor) => self.ask_for_slice(cursor),
            SnapshotStep::Upload(SnapshotKind::Removals) => self.ask_for_removals(),
        }
    }

    fn ask_for_slice(&mut self, cursor: Option<String>) {
        self.compaction.step = CompactionStep::AwaitingState;
        self.events.push_back(LogEvent::Copy(SliceRequest { cursor, max_bytes: self.limits.slice_bytes() }));
    }

    /// Records a slice that the log now has.
    fn record_copy(&mut self) {
        let end = self.position();
        let Some(copy) = &mut self.compaction.attempts.copy else { return };
        copy.end = end;
        if copy.next.is_none() {
            return self.ask_for_removals();
        }
        self.compaction.step = CompactionStep::RecordingCopy;
        self.send(Purpose::Compact, self.attempts_request());
    }

    /// Moves the latest slice to a segment, whose adoption leads to the next slice.
    fn continue_copy(&mut self) {
        if self.head.as_ref().is_some_and(|(head, _)| !head.frames.is_empty()) {
            self.upload_segment();
        } else if self.compaction.served.is_empty() {
            // The writer of the segment continues the copy.
            self.end_compaction(BrokerOutcome::Confirmed);
        } else {
            self.continue_requested_copy();
        }
    }

    fn ask_for_removals(&mut self) {
        self.compaction.step = CompactionStep::AwaitingRemovals;
        self.events.push_back(LogEvent::Snapshot(SnapshotKind::Removals));
    }

    fn attempts_request(&self) -> ObjectRequest {
        ObjectRequest::Put(ATTEMPTS_KEY.to_owned(), self.compaction.attempts.encode(), Condition::Always)
    }

    fn ask_for_state(&mut self) {
        self.compaction.served = std::mem::take(&mut self.compaction.requested);
        self.compaction.step = CompactionStep::AwaitingState;
        self.events.push_back(LogEvent::Snapshot(SnapshotKind::Whole));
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
            (CompactionStep::RecordingCopy, ObjectOutcome::Done(..)) => self.continue_copy(),
            (CompactionStep::RecordingCopy, outcome) => {
                self.warn("cannot record the progress of a snapshot", &outcome);
                self.end_compaction(BrokerOutcome::Failed);
            }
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
                let is_garbage = |key: &String| self.head.as_ref().is_some_and(|(head, _)| head.is_garbage(key));
                garbage.extend(keys.into_iter().filter(|key| is_garbage(key) && !self.compaction.spared.contains(key)));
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
