//! Sends batches over one connection, and retries, splits or abandons them depending on the
//! response.
//!
//! A batch that was definitely not applied is always safe to resend. A batch with an unknown
//! outcome is resent only if it is idempotent (see
//! [`LoadOperation::idempotent`](super::item::LoadOperation::idempotent)) or
//! `--retry-ambiguous` is set. An applied but unconfirmed batch is never resent, because the
//! replica republishes it. With a [`mark`](super::mark), an unknown outcome is resolved by reading
//! the mark.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dayfly_common::http::error_body;

use crate::ProgressReporter;

use super::LoadArgs;
use super::batch::Batch;
use super::expired::{rejection_time, remove_expired};
use super::mark::{MarkError, ProgressMark};
use super::outcome::{BatchOutcome, classify};
use super::stop::{LoadStopReason, StopFlag};
use super::summary::LoadCounts;
use super::tracker::{LineRange, LineTracker};
use crate::client::backoff::ClientBackoff;
use crate::client::error_response::FailedWriteOutcome;
use crate::client::http::{ClusterClient, ClusterRequest, ClusterResponse, TransportError};

/// Lower bound for the batch size limit, which shrinks after "too large" errors. In bytes of JSON.
const SMALLEST_BATCH_BYTES: usize = 1024;

const WARN_AFTER: Duration = Duration::from_secs(2);

/// How long to sleep so that earlier batches reach all replicas before the next one is sent. A
/// session token normally enforces this order. The sleep is the fallback when the token has no room
/// for more writer ids, or when the response that carried it was lost.
const PROPAGATION_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenRange {
    /// The input lines whose writes `token` covers. The range may also span lines that were sent on
    /// other connections.
    pub range: LineRange,
    /// The session token for these writes. A token holds a limited number of writers, so a long
    /// load may need several.
    pub token: String,
}

pub struct LoadState {
    pub args: LoadArgs,
    pub server: ClusterClient,
    pub mark: Option<ProgressMark>,
    pub first_line: u64,
    /// Session tokens of applied batches. At the end of the load, they are used to verify that a
    /// replica has all the writes. A sender adds its token here only when it stops using that
    /// token.
    pub written: Mutex<Vec<WrittenRange>>,
    pub tracking: Mutex<(LineTracker, LoadCounts)>,
    pub flag: StopFlag,
    pub begun: Instant,
    pub progress: ProgressReporter,
    pub batch_bytes: AtomicUsize,
}

impl LoadState {
    pub fn with_tracking<T>(&self, act: impl FnOnce(&mut LineTracker, &mut LoadCounts) -> T) -> T {
        let mut tracking = self.tracking.lock().unwrap_or_else(PoisonError::into_inner);
        let (tracker, counts) = &mut *tracking;
        act(tracker, counts)
    }

    fn remember(&self, written: Option<WrittenRange>) {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).extend(written);
    }

    /// Verifies, after all lines are sent, that a fully bootstrapped replica has every write.
    /// Returns a stop reason if this cannot be confirmed.
    ///
    /// An acknowledgement means only that the broker has the write. The write can still be lost if
    /// all replicas that hold the data die before a new one has bootstrapped.
    pub fn verify_writes(&self) -> Option<LoadStopReason> {
        let written = std::mem::take(&mut *self.written.lock().unwrap_or_else(PoisonError::into_inner));
        written.iter().find_map(|written| self.confirm(written))
    }

    fn confirm(&self, written: &WrittenRange) -> Option<LoadStopReason> {
        let mut backoff = ClientBackoff::until(Instant::now() + self.args.retry);
        loop {
            let request = ClusterRequest {
                method: "GET",
                path: "/v1/status",
                after: Some(&written.token),
                ..ClusterRequest::default()
            };
            let (reason, is_final) = match self.server.execute(request) {
                Ok(response) => match response.error_response() {
                    None if !response.incomplete => return None,
                    None => ("the responding replica is still bootstrapping".to_owned(), false),
                    Some(rejection) => (rejection.reason(), rejection.outcome() == FailedWriteOutcome::Rejected),
                },
                Err(error) => (error.to_string(), false),
            };
            let pause = backoff.pause(Instant::now(), None).filter(|_| !is_final);
            let Some(pause) = pause else { return Some(LoadStopReason::Unverified { range: written.range, reason }) };
            if self.flag.pause(pause) {
                return self.flag.reason();
            }
        }
    }

    /// Counts and prints an invalid line. The line is marked as done later, with its batch.
    pub fn bad_line(&self, line: u64, reason: &str) {
        self.with_tracking(|_, counts| counts.bad += 1);
        self.print_error("bad_line", Some(line), &[format!("line {line}: {reason}")]);
    }

    /// Prints an error and the advice that follows it, as text or as one line of JSON.
    pub fn print_error(&self, code: &str, line: Option<u64>, message: &[String]) {
        if self.args.json {
            let mut body = error_body(code, &message.join("; "));
            if let Some(line) = line {
                body["error"]["line"] = line.into();
            }
            self.progress.print_verbatim(&body.to_string());
        } else if let Some((error, advice)) = message.split_first() {
            self.progress.print_line(error);
            advice.iter().for_each(|advice| self.progress.print_line(&format!("  {advice}")));
        }
    }
}

pub struct BatchSender<'a> {
    run: &'a LoadState,
    /// The session token and line range of this sender's earlier batches.
    written: Option<WrittenRange>,
    /// The `--mark` key, which records the last loaded line, is known to hold at least this number.
    marked: u64,
}

enum SendAction {
    Done,
    /// Send these smaller batches instead of the current one.
    Instead(Vec<Batch>),
    /// Stop the load, after first sending the given batch, if any. That batch holds the lines
    /// before the one that failed.
    End(Option<Batch>, LoadStopReason),
    /// The load was stopped by another thread or a signal.
    Ended,
}

impl<'a> BatchSender<'a> {
    pub fn new(run: &'a LoadState) -> Self {
        Self { run, written: None, marked: run.first_line - 1 }
    }

    /// Sends a batch, splitting it if necessary. On a fatal error, raises the stop flag and leaves
    /// the unsent lines unfinished.
    pub fn deliver(&mut self, batch: Batch) {
        let mut parts = VecDeque::from([batch]);
        let mut end = None;
        while let Some(part) = parts.pop_front() {
            match self.send(part) {
                SendAction::Done => {}
                SendAction::Instead(batches) => batches.into_iter().rev().for_each(|batch| parts.push_front(batch)),
                SendAction::End(last, stop) => {
                    parts = last.into_iter().collect();
                    end = Some(stop);
                }
                SendAction::Ended => return,
            }
        }
        if let Some(stop) = end {
            self.run.flag.raise(stop);
        }
    }

    /// Sends one batch, retrying temporary errors, and returns the next action.
    fn send(&mut self, mut batch: Batch) -> SendAction {
        let run = self.run;
        let range = batch.range;
        let begun = Instant::now();
        let mut backoff = ClientBackoff::until(begun + run.args.retry);
        let mut warned = false;
        let mut joins = true;
        loop {
            if run.flag.is_raised() {
                return self.abandon(&batch);
            }
            if batch.items.is_empty() {
                self.finish(&batch, 0, 0);
                return SendAction::Done;
            }
            run.with_tracking(|tracker, _| tracker.sent(range));
            let outcome = classify(self.post_batch(&batch, joins), batch.items.len(), run.mark.is_some());
            if !matches!(outcome, BatchOutcome::InDoubt(_)) && !batch.in_doubt {
                run.with_tracking(|tracker, _| tracker.clear_in_flight(range));
            }
            if let BatchOutcome::Split { reason, .. } | BatchOutcome::BadOperation { reason, .. } = &outcome
                && let Some(expired) =
                    rejection_time(reason).and_then(|now_ms| remove_expired(&mut batch.items, now_ms))
            {
                run.with_tracking(|_, counts| counts.expired += expired);
                continue;
            }
            let (reason, retry_after, reached) = match outcome {
                BatchOutcome::Applied { token } => {
                    self.record_token(token, range, joins);
                    self.marked = batch.range.last;
                    self.finish(&batch, batch.items.len(), 0);
                    return SendAction::Done;
                }
                BatchOutcome::Unconfirmed(error) => {
                    let reason = error.reason();
                    run.progress.print_line(&format!(
                        "{range}: applied on one replica, which will republish the batch; not confirmed yet: {reason}"
                    ));
                    self.finish(&batch, batch.items.len(), batch.items.len());
                    return SendAction::Done;
                }
                BatchOutcome::Split { too_large, .. } => {
                    if too_large {
                        self.shrink(&batch);
                    }
                    let middle = batch.items.len() / 2;
                    return SendAction::Instead(self.split(batch, middle).into());
                }
                BatchOutcome::BadOperation { index, reason } => match self.handle_bad_operation(batch, index, reason) {
                    Ok(rest) => {
                        batch = rest;
                        continue;
                    }
                    Err(next) => return next,
                },
                BatchOutcome::Fatal(reason) => return self.give_up(&batch, reason, true),
                BatchOutcome::TokenRejected if self.written.is_none() => {
                    return self.give_up(
                        &batch,
                        "the server rejected a session token, but none was sent".to_owned(),
                        true,
                    );
                }
                // The server rejected the session token, which makes a replica apply this batch
                // after the earlier ones. Either the token has no room for more writer ids, or a
                // restart made it invalid. Retry with a new token. The new token cannot enforce the
                // order, so if order matters, first pause until the earlier batches have reached
                // all replicas.
                BatchOutcome::TokenRejected => {
                    if !joins {
                        run.remember(self.written.take());
                    }
                    joins = false;
                    if run.args.is_ordered() {
                        run.flag.pause(PROPAGATION_DELAY);
                    }
                    continue;
                }
                BatchOutcome::Retryable { reason, retry_after, reached } => (reason, retry_after, reached),
                BatchOutcome::InDoubt(mut reason) => {
                    batch.in_doubt = true;
                    if let Some(mark) = &run.mark {
                        let polling_since = Instant::now();
                        if let Some(next) = self.resolve(mark, &batch, &reason) {
                            return next;
                        }
                        batch.in_doubt = false;
                        run.with_tracking(|tracker, counts| {
                            tracker.clear_in_flight(range);
                            counts.doubts_lost += 1;
                        });
                        backoff.postpone(polling_since.elapsed());
                        reason
                            .push_str("; not applied, according to the mark (the last loaded line, in the --mark key)");
                    } else if !run.args.retry_ambiguous && !batch.is_idempotent() {
                        return self.give_up(&batch, reason, true);
                    }
                    (reason, None, true)
                }
            };
            let Some(pause) = backoff.pause(Instant::now(), retry_after) else {
                return self.give_up(&batch, reason, reached);
            };
            if !warned && begun.elapsed() >= WARN_AFTER {
                warned = true;
                run.progress.print_line(&format!("retrying {range}: {reason}"));
            }
            run.with_tracking(|_, counts| counts.retries += 1);
            if run.flag.pause(pause) {
                return self.abandon(&batch);
            }
        }
    }

    /// Stores the session token of an applied batch. If `joined` is set, the token also covers the
    /// earlier batches, so it replaces the previously stored token.
    fn record_token(&mut self, token: Option<String>, mut range: LineRange, joined: bool) {
        let Some(token) = token else { return };
        match self.written.take() {
            Some(before) if joined => range.first = before.range.first,
            before => self.run.remember(before),
        }
        self.written = Some(WrittenRange { range, token });
    }

    pub fn end(self) {
        self.run.remember(self.written);
    }

    fn token(&self) -> Option<&str> {
        self.written.as_ref().map(|written| written.token.as_str())
    }

    fn post_batch(&self, batch: &Batch, joins: bool) -> Result<ClusterResponse, TransportError> {
        let mark = self.run.mark.as_ref().map(|mark| mark.operation(batch.range.last));
        let body = batch.body(mark.as_deref());
        let context = self.token().filter(|_| joins);
        let after = self.token().filter(|_| self.run.args.is_ordered());
        self.run.server.execute(ClusterRequest { context, after, ..ClusterRequest::batch(&body) })
    }

    /// Finds out whether a batch whose response was lost was applied, by reading the last loaded
    /// line number from the `--mark` key. Returns `None` if the batch was not applied and should be
    /// resent, and otherwise the next action.
    fn resolve(&mut self, mark: &ProgressMark, batch: &Batch, reason: &str) -> Option<SendAction> {
        let LoadState { server, flag, progress, .. } = self.run;
        let warn = |problem: &str| progress.print_line(problem);
        let problem = match mark.poll(server, flag, warn, self.token(), self.marked, batch.range.last) {
            Ok(line) if line < batch.range.last => return None,
            Ok(line) if line == batch.range.last => {
                self.marked = line;
                self.run.with_tracking(|_, counts| counts.doubts_applied += 1);
                self.finish(batch, batch.items.len(), 0);
                flag.pause(PROPAGATION_DELAY);
                return Some(SendAction::Done);
            }
            Ok(line) => {
                format!(
                    "the --mark key is at line {line}, which has not been sent yet, so another client is writing to it"
                )
            }
            Err(MarkError::Interrupted) => return Some(self.abandon(batch)),
            Err(MarkError::NoResponse(problem) | MarkError::Invalid(problem)) => problem,
        };
        Some(self.give_up(batch, format!("{reason}; and the --mark key cannot resolve the outcome: {problem}"), true))
    }

    fn finish(&self, batch: &Batch, applied: usize, unconfirmed: usize) {
        let (bytes, counts) = self.run.with_tracking(|tracker, counts| {
            tracker.clear_in_flight(batch.range);
            tracker.done(batch.range, batch.bytes);
            counts.lines += batch.range.last - batch.range.first + 1;
            counts.applied += applied as u64;
            counts.unconfirmed += unconfirmed as u64;
            counts.batches += u64::from(applied > 0);
            (tracker.bytes, counts.clone())
        });
        self.run.progress.update(bytes, || counts.progress_text(self.run.begun.elapsed()));
    }

    /// Handles the rejection of the operation at `index`. With `--skip-bad`, returns the batch
    /// without that operation. Otherwise returns the action that sends the preceding lines and
    /// stops the load.
    fn handle_bad_operation(&self, mut batch: Batch, index: usize, reason: String) -> Result<Batch, SendAction> {
        let line = batch.items[index].line;
        if !self.run.args.is_strict() {
            self.run.bad_line(line, &reason);
            batch.items.remove(index);
            return Ok(batch);
        }
        let before = if index > 0 {
            self.split(batch, index).into_iter().next()
        } else {
            // The batch's first operation is the bad one, so any lines before it are blank or
            // comments. Return them as an empty batch, so that they are recorded as done.
            let range = LineRange { first: batch.range.first, last: line - 1 };
            (range.last >= range.first).then(|| Batch { range, bytes: 0, items: Vec::new(), ..batch })
        };
        self.run.with_tracking(|_, counts| counts.bad += 1);
        Err(SendAction::End(before, LoadStopReason::BadLine { line, reason }))
    }

    /// Splits a batch at `index`. If an earlier attempt may have applied the batch, both halves are
    /// recorded as in flight, so that they are still reported as possibly applied.
    fn split(&self, batch: Batch, index: usize) -> [Batch; 2] {
        let whole = batch.range;
        let (front, back) = batch.split(index);
        if front.in_doubt {
            self.run.with_tracking(|tracker, _| {
                tracker.clear_in_flight(whole);
                for part in [&front, &back] {
                    tracker.sent(part.range);
                }
            });
        }
        [front, back]
    }

    fn shrink(&self, batch: &Batch) {
        let half = batch.items.iter().map(|item| item.json.len() + 1).sum::<usize>() / 2;
        self.run.batch_bytes.fetch_min(half.max(SMALLEST_BATCH_BYTES), Ordering::Relaxed);
    }

    fn give_up(&self, batch: &Batch, reason: String, reached: bool) -> SendAction {
        let stop = match (batch.in_doubt, reached) {
            (true, _) => LoadStopReason::InDoubt { range: batch.range, reason },
            (false, true) => LoadStopReason::Rejected { range: batch.range, reason },
            (false, false) => LoadStopReason::Unreachable(reason),
        };
        self.abandon(batch);
        SendAction::End(None, stop)
    }

    fn abandon(&self, batch: &Batch) -> SendAction {
        if batch.in_doubt {
            self.run.with_tracking(|tracker, _| {
                tracker.clear_in_flight(batch.range);
                tracker.mark_in_doubt(batch.range);
            });
        }
        SendAction::Ended
    }
}
