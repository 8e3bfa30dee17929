//! Validates a whole input file against the cluster before any of it is applied.
//!
//! Only the server knows which operations it accepts. It applies batches atomically and reports the
//! first invalid operation. Validation therefore appends an always-invalid sentinel to each batch.
//! The batch is never applied, and an error that points at the sentinel proves that all operations
//! before it are valid.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::time::Instant;

use super::batch::{Batch, Cutter, MOST_OPERATIONS};
use super::reader::{self, Source};
use super::sender::Run;
use super::stop::Stop;
use super::verdict::{Verdict, judge};
use crate::client::backoff::Backoff;
use crate::client::server::Ask;

/// The sentinel: a JSON value that no server version accepts as an operation.
const NO_OPERATION: &str = "null";

/// Bytes of JSON per validation request, which is half of the API's body limit.
const CHECK_BYTES: usize = 1 << 20;

/// Validation stops after this many invalid lines.
const BAD_MAX: usize = 20;

type Bad = BTreeMap<u64, String>;

/// Validates the lines to be loaded, then restores the file position. Fails if any line is invalid
/// or the cluster cannot validate them.
pub fn check(mut file: &File, run: &Run) -> Result<(), Stop> {
    let failed = |error: io::Error| Stop::Input(error.to_string());
    let begin = file.stream_position().map_err(failed)?;
    let to_line = run.args.to_line;
    let mut lines = Source::new(file, run.args.is_table()).map_err(failed)?;
    let mut cutter = Cutter::new(MOST_OPERATIONS as usize - 1);
    let mut bad = Bad::new();
    while let Some(line) = lines.next().map_err(failed)?.filter(|line| to_line.is_none_or(|last| line.number <= last)) {
        if line.number < run.first_line {
            continue;
        }
        let number = line.number;
        let item = reader::content(line).unwrap_or_else(|reason| {
            bad.insert(number, reason);
            None
        });
        if let Some(batch) = cutter.push(number, 0, item, CHECK_BYTES) {
            check_batch(batch, run, &mut bad)?;
        }
        if bad.len() >= BAD_MAX {
            break;
        }
    }
    if let Some(batch) = cutter.flush() {
        check_batch(batch, run, &mut bad)?;
    }
    bad.iter().take(BAD_MAX).for_each(|(line, reason)| run.bad_line(*line, reason));
    if !bad.is_empty() {
        return Err(Stop::BadFile { more: bad.len() >= BAD_MAX });
    }
    file.seek(SeekFrom::Start(begin)).map_err(failed)?;
    Ok(())
}

fn check_batch(batch: Batch, run: &Run, bad: &mut Bad) -> Result<(), Stop> {
    let mut backoff = Backoff::until(Instant::now() + run.args.retry);
    let mut rest = vec![batch];
    while let Some(mut batch) = rest.pop() {
        if let Some(stop) = run.flag.reason() {
            return Err(stop);
        }
        let count = batch.items.len();
        if count == 0 {
            continue;
        }
        let (range, body) = (batch.range, batch.body(Some(NO_OPERATION)));
        let answer = run.server.ask(Ask::batch(&body));
        let (reason, retry_after, reached) = match judge(answer, count + 1, false) {
            Verdict::BadOperation { index, .. } if index == count => continue,
            Verdict::BadOperation { index, reason } => {
                bad.insert(batch.items[index].line, reason);
                // The operations before `index` are valid, so only those after it need checking.
                batch.items.drain(..=index);
                rest.push(batch);
                continue;
            }
            Verdict::Halve { reason, .. } if count == 1 => {
                bad.insert(batch.items[0].line, reason);
                continue;
            }
            Verdict::Halve { .. } => {
                let (front, back) = batch.split(count / 2);
                rest.extend([back, front]);
                continue;
            }
            Verdict::NotNow { reason, retry_after, reached } => (reason, retry_after, reached),
            Verdict::Doubt(reason) => (reason, None, true),
            Verdict::Halt(reason) => return Err(Stop::Refused { range, reason }),
            Verdict::Applied { .. } | Verdict::Unconfirmed(_) | Verdict::TokenRefused => {
                return Err(Stop::Refused {
                    range,
                    reason: "the server's response is not a valid Dayfly response".to_owned(),
                });
            }
        };
        match backoff.pause(Instant::now(), retry_after) {
            Some(pause) => run.flag.pause(pause),
            None if reached => return Err(Stop::Refused { range, reason }),
            None => return Err(Stop::Unreachable(reason)),
        };
        rest.push(batch);
    }
    Ok(())
}
