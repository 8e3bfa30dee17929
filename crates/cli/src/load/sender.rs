//! Sends batches over one connection, and retries, splits or abandons them depending on the
//! response.
//!
//! A batch that was definitely not applied is always safe to resend. A batch with an unknown
//! outcome is resent only if it is idempotent (see
//! [`Item::repeatable`](super::item::Item::repeatable)) or `--retry-ambiguous` is set. An applied
//! but unconfirmed batch is never resent, because the replica republishes it. With a
//! [`mark`](super::mark), an unknown outcome is resolved by reading the mark.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::Progress;

use super::LoadArgs;
use super::batch::Batch;
use super::ledger::{Ledger, Range};
use super::mark::{Mark, Unread};
use super::stop::{Flag, Stop};
use super::summary::Counts;
use super::verdict::{Verdict, judge};
use crate::client::backoff::Backoff;
use crate::client::refusal::Outcome;
use crate::client::server::{Answer, Ask, Server, Silence};

/// Lower bound for the batch size limit, which shrinks after "too large" errors. In bytes of JSON.
const SMALLEST_BATCH_BYTES: usize = 1024;

const PATIENCE: Duration = Duration::from_secs(2);

/// How long to wait for writes to propagate when the session token cannot order them, because the
/// token is full or the response that carried it was lost.
const SPREAD: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The lines that the token covers. The range may include lines sent by other connections.
    pub range: Range,
    /// The session token for these writes. A token holds a limited number of writers, so a long
    /// load may need several.
    pub token: String,
}

pub struct Run {
    pub args: LoadArgs,
    pub server: Server,
    pub mark: Option<Mark>,
    pub first_line: u64,
    /// Session tokens to verify at the end of the load. Each active sender holds its current token
    /// separately.
    pub written: Mutex<Vec<Written>>,
    pub books: Mutex<(Ledger, Counts)>,
    pub flag: Flag,
    pub begun: Instant,
    pub progress: Progress,
    pub batch_bytes: AtomicUsize,
}

impl Run {
    pub fn with_books<T>(&self, act: impl FnOnce(&mut Ledger, &mut Counts) -> T) -> T {
        let mut books = self.books.lock().unwrap_or_else(PoisonError::into_inner);
        let (ledger, counts) = &mut *books;
        act(ledger, counts)
    }

    fn remember(&self, written: Option<Written>) {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).extend(written);
    }

    /// Verifies, after all lines are sent, that a complete replica has every write. Returns a stop
    /// reason if this cannot be confirmed.
    ///
    /// An acknowledgement means only that the broker has the write. The write can still be lost if
    /// all complete replicas die before a new one has bootstrapped.
    pub fn uncertain(&self) -> Option<Stop> {
        let written = std::mem::take(&mut *self.written.lock().unwrap_or_else(PoisonError::into_inner));
        written.iter().find_map(|written| self.confirm(written))
    }

    fn confirm(&self, written: &Written) -> Option<Stop> {
        let mut backoff = Backoff::until(Instant::now() + self.args.retry);
        loop {
            let ask = Ask { method: "GET", path: "/v1/status", after: Some(&written.token), ..Ask::default() };
            let (reason, is_final) = match self.server.ask(ask) {
                Ok(answer) => match answer.refusal() {
                    None if !answer.incomplete => return None,
                    None => ("the responding replica is still bootstrapping".to_owned(), false),
                    Some(refusal) => (refusal.reason(), refusal.outcome() == Outcome::Refused),
                },
                Err(silence) => (silence.to_string(), false),
            };
            let pause = backoff.pause(Instant::now(), None).filter(|_| !is_final);
            let Some(pause) = pause else { return Some(Stop::Uncertain { range: written.range, reason }) };
            if self.flag.pause(pause) {
                return self.flag.reason();
            }
        }
    }

    /// Counts and prints an invalid line. The line is marked as done later, with its batch.
    pub fn bad_line(&self, line: u64, reason: &str) {
        self.with_books(|_, counts| counts.bad += 1);
        self.progress.say(&format!("line {line}: {reason}"));
    }
}

pub struct Sender<'a> {
    run: &'a Run,
    /// The session token and line range of this sender's earlier batches.
    written: Option<Written>,
    /// A known lower bound for the value of the progress mark.
    marked: u64,
}

enum Next {
    Done,
    /// Send these smaller batches instead of the current one.
    Instead(Vec<Batch>),
    /// Send the remaining batch, if any, then stop the load.
    End(Option<Batch>, Stop),
    /// The load was stopped by another thread or a signal.
    Ended,
}

impl<'a> Sender<'a> {
    pub fn new(run: &'a Run) -> Self {
        Self { run, written: None, marked: run.first_line - 1 }
    }

    /// Sends a batch, splitting it if necessary. On a fatal error, raises the stop flag and leaves
    /// the unsent lines unfinished.
    pub fn deliver(&mut self, batch: Batch) {
        let mut parts = VecDeque::from([batch]);
        let mut end = None;
        while let Some(part) = parts.pop_front() {
            match self.send(part) {
                Next::Done => {}
                Next::Instead(batches) => batches.into_iter().rev().for_each(|batch| parts.push_front(batch)),
                Next::End(last, stop) => {
                    parts = last.into_iter().collect();
                    end = Some(stop);
                }
                Next::Ended => return,
            }
        }
        if let Some(stop) = end {
            self.run.flag.raise(stop);
        }
    }

    /// Sends one batch, retrying temporary errors, and returns the next action.
    fn send(&mut self, mut batch: Batch) -> Next {
        let run = self.run;
        let range = batch.range;
        let begun = Instant::now();
        let mut backoff = Backoff::until(begun + run.args.retry);
        let mut told = false;
        let mut joins = true;
        loop {
            if run.flag.is_raised() {
                return self.leave(&batch);
            }
            if batch.items.is_empty() {
                self.finish(&batch, 0, 0);
                return Next::Done;
            }
            run.with_books(|ledger, _| ledger.sent(range));
            let verdict = judge(self.ask(&batch, joins), batch.items.len(), run.mark.is_some());
            if !matches!(verdict, Verdict::Doubt(_)) && !batch.doubtful {
                run.with_books(|ledger, _| ledger.answered(range));
            }
            let (reason, retry_after, reached) = match verdict {
                Verdict::Applied { token } => {
                    self.enter(token, range, joins);
                    self.marked = batch.range.last;
                    self.finish(&batch, batch.items.len(), 0);
                    return Next::Done;
                }
                Verdict::Unconfirmed(refusal) => {
                    let reason = refusal.reason();
                    run.progress.say(&format!(
                        "{range}: applied on one replica, which will republish the batch; not confirmed yet: {reason}"
                    ));
                    self.finish(&batch, batch.items.len(), batch.items.len());
                    return Next::Done;
                }
                Verdict::Halve { too_large, .. } => {
                    if too_large {
                        self.shrink(&batch);
                    }
                    let middle = batch.items.len() / 2;
                    return Next::Instead(self.split(batch, middle).into());
                }
                Verdict::BadOperation { index, reason } => match self.bad(batch, index, reason) {
                    Ok(rest) => {
                        batch = rest;
                        continue;
                    }
                    Err(next) => return next,
                },
                Verdict::Halt(reason) => return self.give_up(&batch, reason, true),
                Verdict::TokenRefused if self.written.is_none() => {
                    return self.give_up(
                        &batch,
                        "the server rejected a session token, but none was sent".to_owned(),
                        true,
                    );
                }
                // The session token is full, or invalid after a restart. Retry without merging it
                // into the new token. This batch still waits for the old token, but later batches
                // wait only for this one, so pause to let the earlier writes propagate.
                Verdict::TokenRefused => {
                    if !joins {
                        run.remember(self.written.take());
                    }
                    joins = false;
                    if run.args.is_ordered() {
                        run.flag.pause(SPREAD);
                    }
                    continue;
                }
                Verdict::NotNow { reason, retry_after, reached } => (reason, retry_after, reached),
                Verdict::Doubt(mut reason) => {
                    batch.doubtful = true;
                    if let Some(mark) = &run.mark {
                        let asked = Instant::now();
                        if let Some(next) = self.resolve(mark, &batch, &reason) {
                            return next;
                        }
                        batch.doubtful = false;
                        run.with_books(|ledger, counts| {
                            ledger.answered(range);
                            counts.doubts_lost += 1;
                        });
                        backoff.postpone(asked.elapsed());
                        reason.push_str("; not applied, according to the mark");
                    } else if !run.args.retry_ambiguous && !batch.repeatable() {
                        return self.give_up(&batch, reason, true);
                    }
                    (reason, None, true)
                }
            };
            let Some(pause) = backoff.pause(Instant::now(), retry_after) else {
                return self.give_up(&batch, reason, reached);
            };
            if !told && begun.elapsed() >= PATIENCE {
                told = true;
                run.progress.say(&format!("retrying {range}: {reason}"));
            }
            run.with_books(|_, counts| counts.retries += 1);
            if run.flag.pause(pause) {
                return self.leave(&batch);
            }
        }
    }

    /// Stores the session token of an applied batch. If `joined` is set, the token also covers the
    /// earlier batches and replaces theirs.
    fn enter(&mut self, token: Option<String>, mut range: Range, joined: bool) {
        let Some(token) = token else { return };
        match self.written.take() {
            Some(before) if joined => range.first = before.range.first,
            before => self.run.remember(before),
        }
        self.written = Some(Written { range, token });
    }

    pub fn end(self) {
        self.run.remember(self.written);
    }

    fn token(&self) -> Option<&str> {
        self.written.as_ref().map(|written| written.token.as_str())
    }

    fn ask(&self, batch: &Batch, joins: bool) -> Result<Answer, Silence> {
        let mark = self.run.mark.as_ref().map(|mark| mark.operation(batch.range.last));
        let body = batch.body(mark.as_deref());
        let context = self.token().filter(|_| joins);
        let after = self.token().filter(|_| self.run.args.is_ordered());
        self.run.server.ask(Ask { context, after, ..Ask::batch(&body) })
    }

    /// Reads the progress mark to resolve a batch with an unknown outcome. Returns `None` if the
    /// batch was not applied and should be resent, and otherwise the next action.
    fn resolve(&mut self, mark: &Mark, batch: &Batch, reason: &str) -> Option<Next> {
        let Run { server, flag, progress, .. } = self.run;
        let tell = |problem: &str| progress.say(problem);
        let problem = match mark.watch(server, flag, tell, self.token(), self.marked, batch.range.last) {
            Ok(line) if line < batch.range.last => return None,
            Ok(line) if line == batch.range.last => {
                self.marked = line;
                self.run.with_books(|_, counts| counts.doubts_applied += 1);
                self.finish(batch, batch.items.len(), 0);
                flag.pause(SPREAD);
                return Some(Next::Done);
            }
            Ok(line) => {
                format!("it is at line {line}, which has not been sent yet, so another client is writing to it")
            }
            Err(Unread::Interrupted) => return Some(self.leave(batch)),
            Err(Unread::NoAnswer(problem) | Unread::Foreign(problem)) => problem,
        };
        Some(self.give_up(batch, format!("{reason}; and the mark cannot resolve the outcome: {problem}"), true))
    }

    fn finish(&self, batch: &Batch, applied: usize, unconfirmed: usize) {
        let (bytes, counts) = self.run.with_books(|ledger, counts| {
            ledger.answered(batch.range);
            ledger.done(batch.range, batch.bytes);
            counts.lines += batch.range.last - batch.range.first + 1;
            counts.applied += applied as u64;
            counts.unconfirmed += unconfirmed as u64;
            counts.batches += u64::from(applied > 0);
            (ledger.bytes, counts.clone())
        });
        self.run.progress.update(bytes, || counts.told(self.run.begun.elapsed()));
    }

    /// Handles the rejection of the operation at `index`. With `--skip-bad`, returns the batch
    /// without that operation. Otherwise returns the action that sends the preceding lines and
    /// stops the load.
    fn bad(&self, mut batch: Batch, index: usize, reason: String) -> Result<Batch, Next> {
        let line = batch.items[index].line;
        if !self.run.args.is_strict() {
            self.run.bad_line(line, &reason);
            batch.items.remove(index);
            return Ok(batch);
        }
        let before = if index > 0 {
            self.split(batch, index).into_iter().next()
        } else {
            // Only lines without an operation precede the bad line. An empty batch marks them as
            // done.
            let range = Range { first: batch.range.first, last: line - 1 };
            (range.last >= range.first).then(|| Batch { range, bytes: 0, items: Vec::new(), ..batch })
        };
        self.run.with_books(|_, counts| counts.bad += 1);
        Err(Next::End(before, Stop::BadLine { line, reason }))
    }

    /// Splits a batch at `index`. If it is in doubt, the tracker records both halves as in flight.
    fn split(&self, batch: Batch, index: usize) -> [Batch; 2] {
        let whole = batch.range;
        let (front, back) = batch.split(index);
        if front.doubtful {
            self.run.with_books(|ledger, _| {
                ledger.answered(whole);
                for part in [&front, &back] {
                    ledger.sent(part.range);
                }
            });
        }
        [front, back]
    }

    fn shrink(&self, batch: &Batch) {
        let half = batch.items.iter().map(|item| item.json.len() + 1).sum::<usize>() / 2;
        self.run.batch_bytes.fetch_min(half.max(SMALLEST_BATCH_BYTES), Ordering::Relaxed);
    }

    fn give_up(&self, batch: &Batch, reason: String, reached: bool) -> Next {
        let stop = match (batch.doubtful, reached) {
            (true, _) => Stop::InDoubt { range: batch.range, reason },
            (false, true) => Stop::Refused { range: batch.range, reason },
            (false, false) => Stop::Unreachable(reason),
        };
        self.leave(batch);
        Next::End(None, stop)
    }

    fn leave(&self, batch: &Batch) -> Next {
        if batch.doubtful {
            self.run.with_books(|ledger, _| {
                ledger.answered(batch.range);
                ledger.doubt(batch.range);
            });
        }
        Next::Ended
    }
}
