//! Fetches the snapshot and the segments that a replica needs to reach a new head. The replica gets
//! them only once all have arrived, so that it never serves a part of a snapshot. A Worker's new
//! replica serves nothing yet and has little memory, so it gets them one by one.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_driver::BATCH_BYTES_MAX;

use super::{BucketLog, Exchange, LogBatch, LogEvent, Purpose};
use crate::format;
use crate::head::{Head, Segment, Snapshot};
use crate::home::StoreKind;
use crate::object::{HEAD_KEY, ObjectOutcome, ObjectRequest};
use crate::opening::{HEAD_FOREIGN, unreadable};

const CONCURRENT_MAX: usize = 8;
/// The segments of a home are small, and its writers may be far away.
const DISTANT_CONCURRENT_MAX: usize = 32;
const REPAIR: &str = "if a replica is still running, send it POST /v1/snapshot, which stores its copy; otherwise \
    restore the object, or use an empty prefix and import a backup";

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    /// The head to reach, with its ETag.
    pub target: Option<(Head, String, Exchange)>,
    /// The content of the objects so far, by key. It outlasts failures and freezes.
    fetched: BTreeMap<String, Vec<Vec<u8>>>,
    /// An object that a head named, and that did not exist, with the id of the latest request then.
    missing: Option<(String, u64)>,
    /// How much a replica that loads in pieces has merged.
    loaded: Option<LogPosition>,
}

/// A position, and the hash of the log before it.
#[derive(Clone, Copy, Debug, Default)]
struct LogPosition {
    at: u64,
    chain: u64,
}

/// What a replica reads besides the head.
struct ReadPlan {
    snapshot: Option<Snapshot>,
    segments: Vec<Segment>,
    /// Where the new frames begin.
    from: LogPosition,
}

impl ReadPlan {
    fn new(known: Option<LogPosition>, target: &Head) -> Self {
        let known = known.filter(|it| it.at >= target.oldest());
        let snapshot = target.snapshot.filter(|_| known.is_none());
        let from = known.or(snapshot.map(|it| LogPosition { at: it.end, chain: it.chain })).unwrap_or_default();
        Self { snapshot, segments: target.segments.iter().copied().filter(|it| it.end > from.at).collect(), from }
    }

    /// Iterates over the keys and sizes of the objects.
    fn objects(&self) -> impl Iterator<Item = (String, u64)> {
        let segments = self.segments.iter().map(|it| (it.key(), it.bytes));
        self.snapshot.iter().map(|it| (it.key(), it.bytes)).chain(segments)
    }
}

fn frames_from(from: LogPosition, numbered: impl Iterator<Item = (u64, Vec<u8>)>) -> Vec<Vec<u8>> {
    numbered.filter(|(position, _)| *position >= from.at).map(|(_, frame)| frame).collect()
}

fn replaced(by: &str) -> String {
    format!("the object `head` has been replaced by {by}: restore it, or restart all replicas to accept it")
}

impl BucketLog {
    /// Handles a head that differs from the known one.
    pub(super) fn catch_up_to(
        &mut self,
        body: &[u8],
        etag: String,
        exchange: Exchange,
        now: Duration,
    ) -> Result<(), String> {
        let head = Head::decode(body).map_err(|reason| unreadable(HEAD_KEY, reason))?;
        if self.identity.is_some_and(|it| it.database != head.database) {
            return Err(HEAD_FOREIGN.to_owned());
        }
        if self.identity.is_some_and(|it| it.version > head.version) {
            return self.suspect(replaced("an older version"), now);
        }
        // Compaction deletes an object only after the head has stopped naming it.
        if let Some((key, _)) = self.catch_up.missing.take_if(|(_, id)| *id < exchange.id)
            && head.names(&key)
        {
            return self.suspect(unreadable(&key, &format!("has been deleted: {REPAIR}")), now);
        }
        self.catch_up.fetched.retain(|key, _| head.names(key));
        self.catch_up.target = Some((head, etag, exchange));
        self.fetch_objects()
    }

    pub(super) fn take_object(&mut self, key: String, outcome: ObjectOutcome) -> Result<(), String> {
        if let ObjectOutcome::Done(_, body) = outcome {
            let content =
                format::decode_list(body).map_err(|reason| unreadable(&key, &format!("{reason}; {REPAIR}")))?;
            self.catch_up.fetched.insert(key, content);
            self.failures = 0;
        } else {
            (self.catch_up.missing, self.catch_up.target) = (Some((key, self.last_id)), None);
        }
        self.fetch_objects()
    }

    /// Requests the missing objects, or passes everything to the replica if there are none.
    fn fetch_objects(&mut self) -> Result<(), String> {
        let Some((head, etag, exchange)) = self.catch_up.target.take() else { return Ok(()) };
        let in_pieces = self.head.is_none() && self.store.loads_in_pieces();
        while in_pieces && self.queue_first_object(&self.read_plan(&head)) {}
        let plan = self.read_plan(&head);
        let concurrent = if self.store == StoreKind::DiscoveredHome { DISTANT_CONCURRENT_MAX } else { CONCURRENT_MAX };
        // An object that is late must not let those behind it pile up.
        let wanted = plan.objects().take(if in_pieces { concurrent } else { usize::MAX });
        let missing = wanted.filter(|(key, _)| !self.catch_up.fetched.contains_key(key));
        let missing: Vec<(String, u64)> = missing.take(concurrent).collect();
        if missing.is_empty() {
            let last = self.queue_batches(&plan, &head)?;
            self.set_head(head, etag);
            self.finish_exchange(exchange, last);
            return Ok(());
        }
        for (key, bytes) in missing {
            if !self.pending.values().any(|purpose| matches!(purpose, Purpose::Fetch(other) if *other == key)) {
                self.send(Purpose::Fetch(key.clone()), ObjectRequest::Get { key, known: None, bytes });
            }
        }
        self.catch_up.target = Some((head, etag, exchange));
        Ok(())
    }

    fn read_plan(&self, target: &Head) -> ReadPlan {
        let known = self.head.as_ref().map(|(head, _)| LogPosition { at: head.end(), chain: head.chain });
        ReadPlan::new(known.or(self.catch_up.loaded), target)
    }

    /// Queues the first object of a plan, and returns whether that had arrived.
    fn queue_first_object(&mut self, plan: &ReadPlan) -> bool {
        let Some(content) = plan.objects().next().and_then(|(key, _)| self.catch_up.fetched.remove(&key)) else {
            return false;
        };
        if let (None, Some(segment)) = (plan.snapshot, plan.segments.first()) {
            let frames = frames_from(plan.from, (segment.first..).zip(content));
            let chain = format::chain(plan.from.chain, &frames);
            self.catch_up.loaded = Some(LogPosition { at: segment.end, chain });
            self.events.push_back(LogEvent::Merge(LogBatch { frames, ..LogBatch::default() }));
        } else {
            self.catch_up.loaded = Some(plan.from);
            self.queue_parts(content);
        }
        true
    }

    fn queue_parts(&mut self, parts: Vec<Vec<u8>>) {
        let batch = |part| LogEvent::Merge(LogBatch { parts: vec![part], ..LogBatch::default() });
        self.events.extend(parts.into_iter().map(batch));
    }

    /// Queues what the replica lacks in batches, and returns the last one.
    fn queue_batches(&mut self, plan: &ReadPlan, head: &Head) -> Result<LogBatch, String> {
        let mut fetched = std::mem::take(&mut self.catch_up.fetched);
        let mut take = |key: String| fetched.remove(&key).unwrap_or_default();
        let older = plan.segments.iter().flat_map(|it| (it.first..).zip(take(it.key())));
        let frames = frames_from(plan.from, older.chain((head.first..).zip(head.frames.iter().cloned())));
        if format::chain(plan.from.chain, &frames) != head.chain {
            return Err(replaced("one that does not continue the log"));
        }
        self.queue_parts(plan.snapshot.map(|it| take(it.key())).unwrap_or_default());
        let (mut batch, mut bytes) = (LogBatch::default(), 0);
        for frame in frames {
            if bytes >= BATCH_BYTES_MAX {
                self.events.push_back(LogEvent::Merge(std::mem::take(&mut batch)));
                bytes = 0;
            }
            bytes += frame.len();
            batch.frames.push(frame);
        }
        Ok(batch)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use dayfly_driver::Now;

    use super::*;
    use crate::head::LogLimits;
    use crate::log::LogIdentity;
    use crate::log::replies::ATTEMPTS_MAX;

    #[test]
    fn fetches_that_fail_together_count_as_one_attempt() {
        let segments = (0..8).map(|first| Segment { first, end: first + 1, random: 0, bytes: 1 }).collect();
        let head = Head { first: 8, segments, ..Head::default() };
        let mut log = BucketLog::new(LogLimits::default(), Some(LogIdentity { database: 0, version: 0 }), 1);
        log.read(Duration::ZERO);
        for attempt in 1..=ATTEMPTS_MAX {
            let time = Duration::from_secs(attempt.into());
            let now = Now { steady: time, wall: time };
            // First the head is read, and then its segments.
            for outcome in [ObjectOutcome::Done("1".into(), head.encode()), ObjectOutcome::Failed("reset".into())] {
                for event in from_fn(|| log.next(now)).collect::<Vec<_>>() {
                    let LogEvent::Request(id, _) = event else { panic!("unexpected {event:?}") };
                    log.complete(id, outcome.clone().into(), now);
                }
            }
            let has_failed = matches!(log.next(now), Some(LogEvent::Failed(_)));
            assert_eq!(has_failed, attempt == ATTEMPTS_MAX, "attempt {attempt}");
        }
    }
}
