//! Sends batches over one connection and decides what each answer means for them.
//!
//! The rule on sending again: a request that has changed nothing is repeated freely; one that may have been applied is
//! repeated only if that cannot show (see [`Item::repeatable`](super::item::Item::repeatable)) or if the user said so;
//! one that is applied and not confirmed yet is never repeated, because its replica does that. With a mark
//! ([`mark`](super::mark)) there is no doubt that lasts: it tells whether the batch was applied.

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

/// The smallest that batches become by being too large, in bytes of JSON.
const SMALLEST_BATCH_BYTES: usize = 1024;

const PATIENCE: Duration = Duration::from_secs(2);

/// How long to wait for what the token of order does not name (because it is full, or because the answer that told it
/// was lost), so that it has arrived everywhere.
const SPREAD: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The lines; others may lie between them.
    pub range: Range,
    /// Names it to a replica. (It holds so many writers and no more, so a long run has several.)
    pub token: String,
}

pub struct Run {
    pub args: LoadArgs,
    pub server: Server,
    pub mark: Option<Mark>,
    pub first_line: u64,
    /// What was written, but for what the connections that are still at work name themselves.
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

    /// Looks for a complete replica that has all that was written, once all lines are sent. Gives the reason why that is not
    /// certain, if it is not: an answer to a write says that the broker has it, and it may still be lost if all replicas that
    /// are complete end before another one is.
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

    /// Reports a bad line. Its range is entered by whoever holds the batch.
    pub fn bad_line(&self, line: u64, reason: &str) {
        self.with_books(|_, counts| counts.bad += 1);
        self.progress.say(&format!("line {line}: {reason}"));
    }
}

pub struct Sender<'a> {
    run: &'a Run,
    /// What the batches before wrote.
    written: Option<Written>,
    /// Where the mark is at least.
    marked: u64,
}

enum Next {
    Done,
    /// These take its place.
    Instead(Vec<Batch>),
    /// This first, if there is something; then the run ends.
    End(Option<Batch>, Stop),
    /// The run has been ended by others.
    Ended,
}

impl<'a> Sender<'a> {
    pub fn new(run: &'a Run) -> Self {
        Self { run, written: None, marked: run.first_line - 1 }
    }

    /// Sends a batch, in parts if need be. If the run has to end, the flag is raised; what is not done by then is not
    /// entered as done.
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

    /// Sends one batch until there is a verdict that does not ask for the same once more.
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
                // The token is full, or (as may be after a restart) not understood. The batch itself can still wait
                // for what the full one names; those after it wait for this batch, and time does the rest.
                Verdict::TokenRefused if self.written.is_none() => {
                    return self.give_up(
                        &batch,
                        "the server rejected a session token, but none was sent".to_owned(),
                        true,
                    );
                }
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

    /// Takes up what a batch wrote. If it was joined, its token names what was written before as well.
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

    /// Asks the mark about a batch in doubt. Tells what is next, unless the batch was not applied.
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

    /// Reports the operation of this index. Gives the batch without it, or what to do instead with `--strict`: send
    /// what stands before it, and end there.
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
            // Lines without operation.
            let range = Range { first: batch.range.first, last: line - 1 };
            (range.last >= range.first).then(|| Batch { range, bytes: 0, items: Vec::new(), ..batch })
        };
        self.run.with_books(|_, counts| counts.bad += 1);
        Err(Next::End(before, Stop::BadLine { line, reason }))
    }

    /// Splits a batch. If it is in doubt, so are the parts, also in the ledger.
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
