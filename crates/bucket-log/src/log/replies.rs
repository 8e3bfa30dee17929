//! Handles the replies of the store, and retries the requests that have failed.

use std::time::Duration;

use dayfly_driver::Now;

use super::{BucketLog, Exchange, LogBatch, LogEvent, LogFailure, LogIdentity, Purpose};
use crate::head::Head;
use crate::home::StoreKind;
use crate::object::ObjectOutcome::{Busy, Done, Failed, Mismatch, Missing, Overtaken, Rejected, Throttled, Unchanged};
use crate::object::{ObjectOutcome, ObjectReply};
use crate::opening::HEAD_MISSING;

/// How often a request is tried before the bucket counts as unreachable or damaged.
pub(super) const ATTEMPTS_MAX: u32 = 4;
/// The delay before the second attempt, which doubles for each further one.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// The same after a rate limit, which can be one write a second.
const BUSY_DELAY: Duration = Duration::from_millis(300);
/// The same after a response that may be stale.
const STALE_DELAY: Duration = Duration::from_millis(100);

impl BucketLog {
    /// Handles the reply to a request. Unknown ids are ignored.
    pub fn complete(&mut self, id: u64, reply: ObjectReply, now: Now) {
        let Some(purpose) = self.pending.remove(&id) else { return };
        if purpose.is_exclusive() && !matches!(reply.outcome, Failed(_)) {
            self.silent_since = None;
        }
        if let Err(reason) = self.handle_reply(purpose, reply, now.steady) {
            self.reset();
            self.has_stopped = true;
            self.events.push_back(LogEvent::Failed(LogFailure::Fatal(reason)));
        }
    }

    fn handle_reply(&mut self, purpose: Purpose, reply: ObjectReply, now: Duration) -> Result<(), String> {
        let ObjectReply { outcome, date_ms, retry_after } = reply;
        if let Purpose::Write(exchange, ..) = &purpose {
            self.contention.note_round_trip(now - exchange.began.steady);
        }
        let is_conditional = matches!(purpose, Purpose::Write(..) | Purpose::Check);
        if matches!(purpose, Purpose::Write(..)) || (is_conditional && matches!(outcome, Rejected(_))) {
            self.synced_at = None;
        }
        match (purpose, outcome) {
            (Purpose::Record, _) => {}
            (Purpose::Compact, outcome) => self.continue_compaction(outcome, retry_after, now),
            (_, Throttled(reason)) if is_conditional => {
                self.contention.note_throttled(reason, retry_after, now, &mut self.rng);
            }
            (_, Rejected(reason)) if is_conditional && self.is_rejection_final() => self.reject_writes(reason, now),
            (Purpose::Write(exchange, ..), Overtaken(etag, head)) if self.is_new_etag(&etag) => {
                if self.store == StoreKind::Bucket {
                    self.store = StoreKind::DiscoveredHome;
                }
                self.catch_up_to(&head, etag, Exchange { date_ms, ..exchange }, now)?;
            }
            (Purpose::Write(..), outcome @ (Mismatch | Overtaken(..) | Missing | Busy)) => {
                self.is_replaced = matches!(outcome, Mismatch | Overtaken(..));
                self.contention.note_conflict(now, &mut self.rng);
            }
            (Purpose::Write(_, head, _), outcome @ Failed(_)) => {
                self.in_doubt = Some(head);
                self.retry(outcome, retry_after, now);
            }
            // Concurrent fetches are one attempt, which ends at their first failure.
            (Purpose::Fetch(_), Failed(_) | Rejected(_) | Busy | Throttled(_)) if self.catch_up.target.is_none() => {}
            (_, outcome @ (Failed(_) | Rejected(_) | Busy | Throttled(_))) => self.retry(outcome, retry_after, now),
            (Purpose::Open, outcome) => {
                self.failures = 0;
                self.identity = self.opening.advance(outcome)?.map(|database| LogIdentity { database, version: 0 });
            }
            (Purpose::Check, outcome) => self.continue_check(outcome)?,
            (Purpose::Read(_) | Purpose::Write(..), Done(etag, _)) if etag.is_empty() => {
                return Err("a response of the store has no ETag".to_owned());
            }
            (Purpose::Read(exchange), outcome) => self.finish_read(Exchange { date_ms, ..exchange }, outcome, now)?,
            (Purpose::Write(exchange, head, count), Done(etag, _)) => {
                self.finish_commit(Exchange { date_ms, ..exchange }, *head, etag, now);
                self.settle_queued(count);
            }
            (Purpose::Fetch(key), outcome) => self.take_object(key, outcome)?,
            (Purpose::Write(..), outcome) => self.retry(outcome, retry_after, now),
        }
        Ok(())
    }

    fn is_new_etag(&self, etag: &str) -> bool {
        !etag.is_empty() && self.head.as_ref().is_none_or(|(_, known)| known != etag)
    }

    /// Returns whether to believe a rejected PUT. If writes would be discarded, it must first recur
    /// between successful reads.
    fn is_rejection_final(&self) -> bool {
        !self.has_published_writes || self.access.rejection.is_some() || self.failures + 1 >= ATTEMPTS_MAX
    }

    fn finish_read(&mut self, exchange: Exchange, outcome: ObjectOutcome, now: Duration) -> Result<(), String> {
        let is_unchanged = match (&outcome, &self.head) {
            // The store may not recognize its own ETag in `If-None-Match`.
            (Done(etag, body), Some((head, known))) => etag == known && *body == head.encode(),
            (outcome, known) => *outcome == Unchanged && known.is_some(),
        };
        match outcome {
            _ if is_unchanged && std::mem::take(&mut self.is_replaced) => self.note_etag_rejected(now),
            _ if is_unchanged => {
                self.in_doubt = None;
                self.finish_exchange(exchange, LogBatch::default());
            }
            Done(etag, body) => {
                // A store may reset the connection of a PUT whose condition fails.
                let has_lost = self.in_doubt.take().is_some_and(|head| head.encode() != body);
                if has_lost {
                    self.contention.note_conflict(now, &mut self.rng);
                }
                if std::mem::take(&mut self.is_replaced) || has_lost {
                    self.failures = 0;
                }
                self.contention.note_other_commit(now);
                self.catch_up_to(&body, etag, exchange, now)?;
            }
            Missing => self.suspect(HEAD_MISSING.to_owned(), now)?,
            outcome => self.retry(outcome, Duration::ZERO, now),
        }
        Ok(())
    }

    fn finish_commit(&mut self, exchange: Exchange, head: Head, etag: String, now: Duration) {
        if self.head.as_ref().is_some_and(|(before, _)| self.limits.is_segment_due(before, &head, self.store)) {
            self.compaction.ask_for_segment(now, self.store);
        }
        self.set_head(head, etag);
        (self.failures, self.access.is_form_proven) = (0, true);
        if self.store.is_home() {
            self.contention.give_up();
        } else {
            self.contention.note_commit(now, &mut self.rng);
        }
        self.finish_exchange(exchange, LogBatch::default());
    }

    /// Reads the head again after a response that shows damage, and fails once that persists.
    pub(super) fn suspect(&mut self, damage: String, now: Duration) -> Result<(), String> {
        self.retry_at = now + STALE_DELAY * (1 << self.suspect_reads);
        self.suspect_reads += 1;
        if self.suspect_reads < ATTEMPTS_MAX { Ok(()) } else { Err(damage) }
    }

    /// Schedules another attempt after a failed request, or reports the failure.
    pub(super) fn retry(&mut self, outcome: ObjectOutcome, retry_after: Duration, now: Duration) {
        let delay = if matches!(outcome, Busy | Throttled(_)) { BUSY_DELAY } else { RETRY_DELAY };
        self.retry_at = now + retry_after + (delay * (1 << self.failures)).mul_f64(0.5 + self.rng.next_f64());
        self.failures += 1;
        self.catch_up.target = None;
        if self.failures < ATTEMPTS_MAX {
            return;
        }
        let failure = match outcome {
            Rejected(reason) => LogFailure::Rejected(reason),
            outcome => LogFailure::Unreachable(outcome.into_error()),
        };
        let settled = Some(std::mem::take(&mut self.settled)).filter(|it| !it.is_empty());
        self.events.extend(settled.map(LogEvent::Settled).into_iter().chain([LogEvent::Failed(failure)]));
        self.synced_at = None;
        self.pause();
    }
}
