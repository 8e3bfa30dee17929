//! `dayfly load`: bulk-loads operations from a file or a pipe.
//!
//! A file is validated in full before any of it is applied ([`check`]). Then one thread reads lines
//! ([`reader`]), the main thread groups them into batches ([`batch`]), and one thread per
//! connection sends the batches ([`sender`]). Finished lines are recorded ([`tracker`]), so that an
//! interrupted load can report where to resume. Finally, the loader verifies that a fully
//! bootstrapped replica has all the writes ([`LoadState::verify_writes`]).

mod batch;
mod check;
mod csv_header;
mod csv_input;
mod csv_number;
mod csv_row;
mod expired;
mod help;
mod item;
mod mark;
mod outcome;
mod quotes;
mod reader;
mod sender;
mod stop;
mod summary;
mod tracker;

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use crate::ProgressReporter;
use anyhow::{bail, ensure};
use clap::Args;

use crate::client::Failure;
use crate::client::arguments::{ClusterArgs, seconds};
use crate::client::data::key_name;
use crate::client::error_response::FailedWriteOutcome;
use crate::client::http::{ClusterClient, ClusterRequest, TransportError};
use crate::client::other_types::WrittenKeys;
use batch::{Batch, Batcher};
use csv_number::DecimalSeparator;
use csv_row::{CsvOptions, Table};
use mark::{MarkError, ProgressMark};
use reader::{LoadFormat, ReaderMessage};
use sender::{BatchSender, LoadState};
use stop::{LoadStopReason, StopFlag};
use summary::{LoadCounts, LoadSummary};
use tracker::LineTracker;

const LINGER: Duration = Duration::from_millis(50);

/// The types to which one value can be written. The first is the default.
const TABLE_TYPES: [&str; 13] = [
    "lwwregister",
    "mvregister",
    "maxregister",
    "minregister",
    "ivar",
    "gcounter",
    "pncounter",
    "bcounter",
    "lexcounter",
    "gset",
    "orset",
    "rwset",
    "twopset",
];

/// Progress templates: a bar for a file of known size, and a spinner for a pipe.
const BAR: &str = "{wide_bar} {percent:>3}%  {msg}  {elapsed}, {eta} left";
const SPINNER: &str = "{spinner} {msg}  {elapsed}";

/// Bulk-load operations from a JSON Lines or CSV file
#[derive(Clone, Debug, Args)]
#[command(after_help = help::LOAD)]
pub struct LoadArgs {
    /// Input file, or - for standard input
    file: PathBuf,

    /// Read CSV with the columns type, key, operation, value and optionally ttl (the default for
    /// .csv and .tsv files). Each row counts as one line
    #[arg(long)]
    csv: bool,

    /// Read an ordinary CSV table, and take each row's key from this column
    #[arg(long, value_name = "NAME", requires = "value_column")]
    key_column: Option<String>,

    /// Take each row's value from this column
    #[arg(long, value_name = "NAME", requires = "key_column")]
    value_column: Option<String>,

    /// Data type of the table's keys. A register is set to the value, a counter is incremented by
    /// it, and a set gains it [default: lwwregister]
    #[arg(long = "type", value_name = "TYPE", requires = "key_column", value_parser = TABLE_TYPES)]
    #[arg(hide_possible_values = true)]
    type_name: Option<String>,

    /// Read numbers in CSV with thousands separators and a decimal `point` (1,200.5) or `comma`
    /// (1.200,5)
    #[arg(long, value_name = "SEPARATOR", value_parser = decimal_separator)]
    decimal: Option<DecimalSeparator>,

    /// First line to load, counted from 1
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    from_line: u64,

    /// Last line to load
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    to_line: Option<u64>,

    /// Maximum operations per batch (1 to 10,000). Batches are also limited to 56 KiB of JSON, to
    /// fit in one frame
    #[arg(long, value_name = "N", default_value_t = 1000,
          value_parser = clap::value_parser!(u16).range(1..=batch::MAX_OPERATIONS))]
    batch: u16,

    /// Number of batches in flight at once (1 to 64). With more than one, batches may be applied
    /// out of order
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=64))]
    connections: u8,

    /// Do not wait for a replica that has seen the earlier batches
    #[arg(long)]
    unordered: bool,

    /// Skip bad lines and load the rest
    #[arg(long)]
    skip_bad: bool,

    /// Resend batches whose outcome is unknown, even if they may then be applied twice
    #[arg(long)]
    retry_ambiguous: bool,

    /// Seconds to keep retrying a batch, and to wait for a replica with all writes at the end (0.1
    /// to 3600)
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    retry: Duration,

    /// Record progress in the maxregister KEY, to resume a load and resolve unknown outcomes (see
    /// below)
    #[arg(long, value_name = "KEY", value_parser = key_name,
          conflicts_with_all = ["from_line", "unordered", "retry_ambiguous"])]
    mark: Option<String>,

    /// Seconds to poll the mark while batches in flight arrive (0.1 to 3600)
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = seconds, requires = "mark")]
    settle: Duration,

    /// Hide progress; bad lines and the summary are still printed
    #[arg(long, short)]
    quiet: bool,

    /// Print the summary and errors as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    cluster: ClusterArgs,
}

fn decimal_separator(text: &str) -> Result<DecimalSeparator, &'static str> {
    match text {
        "point" | "." => Ok(DecimalSeparator::Point),
        "comma" | "," => Ok(DecimalSeparator::Comma),
        _ => Err("expected `point` or `comma`"),
    }
}

impl LoadArgs {
    fn format(&self) -> LoadFormat {
        let type_name = self.type_name.as_deref().unwrap_or(TABLE_TYPES[0]).to_owned();
        let columns = self.key_column.clone().zip(self.value_column.clone());
        let table = columns.map(|(key_column, value_column)| Table { key_column, value_column, type_name });
        if self.is_csv() { LoadFormat::Csv(CsvOptions { decimal: self.decimal, table }) } else { LoadFormat::Lines }
    }

    fn is_csv(&self) -> bool {
        let is_csv =
            |extension: &std::ffi::OsStr| ["csv", "tsv"].iter().any(|table| extension.eq_ignore_ascii_case(table));
        self.csv || self.key_column.is_some() || self.file.extension().is_some_and(is_csv)
    }

    /// Returns whether an invalid line stops the load.
    fn is_strict(&self) -> bool {
        !self.skip_bad
    }

    /// Returns whether each batch must be applied by a replica that has seen all earlier batches.
    fn is_ordered(&self) -> bool {
        self.connections == 1 && !self.unordered
    }
}

/// Runs `dayfly load`.
pub fn run(args: &LoadArgs) -> anyhow::Result<ExitCode> {
    let is_range = args.to_line.is_none_or(|to_line| to_line >= args.from_line);
    ensure!(is_range, Failure::Usage("--to-line is before --from-line".to_owned()));
    let reason = "--mark requires one connection, because batches must be applied in order";
    ensure!(args.mark.is_none() || args.connections == 1, Failure::Usage(reason.to_owned()));
    ensure!(args.decimal.is_none() || args.is_csv(), Failure::Usage("--decimal requires --csv".to_owned()));
    let server = ClusterClient::new(&args.cluster)?;
    let (input, bytes) = open(&args.file)?;
    check_reachable(&server)?;
    let mark = args.mark.as_ref().map(|key| ProgressMark::new(key, args.settle, args.retry));
    let marked = mark.as_ref().map_or(Ok(0), |mark| read_initial_mark(mark, &server))?;
    let first_line = args.from_line.max(marked.saturating_add(1));
    let run = Arc::new(LoadState {
        args: args.clone(),
        server,
        tracking: Mutex::new((LineTracker::starting_at(first_line), LoadCounts::default())),
        mark,
        first_line,
        written: Mutex::default(),
        flag: StopFlag::default(),
        begun: Instant::now(),
        progress: ProgressReporter::begin(args.quiet, bytes, if bytes.is_some() { BAR } else { SPINNER }),
        batch_bytes: AtomicUsize::new(batch::BATCH_BYTES),
    });
    let for_signals = Arc::clone(&run);
    let mut is_first = true;
    ctrlc::set_handler(move || {
        if std::mem::take(&mut is_first) {
            for_signals.flag.raise(LoadStopReason::Interrupted);
            for_signals
                .progress
                .print_line("interrupted: waiting for pending responses; press Ctrl-C again to exit immediately");
        } else {
            // A second Ctrl-C exits without waiting for responses. The report lists the batches
            // still in flight as possibly applied, so the user can still resume.
            std::process::exit(i32::from(report(&for_signals, Some(LoadStopReason::Interrupted))));
        }
    })?;
    let checked = if bytes.is_some() && !args.skip_bad { check::check(&input, &run) } else { Ok(()) };
    let mut written = WrittenKeys::default();
    let stop = match checked {
        Ok(()) => transfer(&run, input, &mut written)?.or_else(|| run.verify_writes()),
        Err(stop) => Some(stop),
    };
    if let (Some(mark), Some(stop @ LoadStopReason::MarkPastEnd { .. })) = (&run.mark, &stop) {
        run.progress.end();
        bail!(Failure::Usage(format!("--mark {}: {stop}", mark.name())));
    }
    if !run.flag.is_raised() {
        run.progress.end();
        written.warn_of_other_types(&run.server);
    }
    Ok(ExitCode::from(report(&run, stop)))
}

/// Opens the input, and also returns its size if it is a regular file, which can be read twice.
/// Redirected stdin can be a regular file too.
fn open(file: &Path) -> Result<(File, Option<u64>), Failure> {
    let fail = |error: io::Error| Failure::Usage(format!("cannot read {}: {error}", file.display()));
    let opened = if file == Path::new("-") { standard_input() } else { File::open(file) }.map_err(fail)?;
    let metadata = opened.metadata().map_err(fail)?;
    if metadata.is_dir() {
        return Err(Failure::Usage(format!("cannot read {}: it is a directory", file.display())));
    }
    Ok((opened, metadata.is_file().then_some(metadata.len())))
}

#[cfg(unix)]
fn standard_input() -> io::Result<File> {
    std::os::fd::AsFd::as_fd(&io::stdin()).try_clone_to_owned().map(File::from)
}

#[cfg(windows)]
fn standard_input() -> io::Result<File> {
    std::os::windows::io::AsHandle::as_handle(&io::stdin()).try_clone_to_owned().map(File::from)
}

/// Requests `/v1/status` to detect a wrong URL or replica name before loading starts. Temporary
/// errors are ignored, because batches are retried.
fn check_reachable(server: &ClusterClient) -> Result<(), Failure> {
    let response = server.execute(ClusterRequest { method: "GET", path: "/v1/status", ..ClusterRequest::default() });
    match response.map_err(|error| error.failure(&server.base, false))?.error_response() {
        Some(error) if error.outcome() == FailedWriteOutcome::Rejected => Err(Failure::Rejected(error)),
        Some(_) | None => Ok(()),
    }
}

/// Returns the last line that an earlier load recorded in the `--mark` key, or 0 if that key does
/// not exist.
fn read_initial_mark(mark: &ProgressMark, server: &ClusterClient) -> Result<u64, Failure> {
    let warn = |problem: &str| eprintln!("dayfly: {problem}");
    match mark.poll(server, &StopFlag::default(), warn, None, 0, u64::MAX) {
        Ok(0) => Ok(0),
        Ok(line) => {
            eprintln!("dayfly: --mark {}: lines up to {line} are done, resuming after them", mark.name());
            Ok(line)
        }
        Err(MarkError::Invalid(what)) => Err(Failure::Usage(format!("--mark {}: {what}", mark.name()))),
        Err(MarkError::NoResponse(reason)) => Err(TransportError::NoResponse(reason).failure(&server.base, false)),
        Err(MarkError::Interrupted) => unreachable!("the stop flag cannot be raised before the load starts"),
    }
}

fn transfer(run: &LoadState, input: File, written: &mut WrittenKeys) -> io::Result<Option<LoadStopReason>> {
    let (messages, receiver) = sync_channel(reader::GROUPS_AHEAD);
    let (format, from, to) = (run.args.format(), run.first_line, run.args.to_line);
    // The reader thread is never joined, because it may block forever on a pipe.
    thread::Builder::new().name("reader".to_owned()).spawn(move || reader::read(input, format, from, to, &messages))?;
    let connections = usize::from(run.args.connections);
    let stop = thread::scope(|scope| {
        let (batches, queue) = sync_channel::<Batch>(connections);
        let queue = Arc::new(Mutex::new(queue));
        for _ in 0..connections {
            let queue = Arc::clone(&queue);
            scope.spawn(move || send_all(run, &queue));
        }
        drop(queue);
        let mut batcher = Batcher::new(usize::from(run.args.batch));
        let stop = batch_all(run, &receiver, &mut batcher, &batches, written);
        if let Some(rest) = batcher.flush() {
            // Sending fails only if the stop flag has already ended all sender threads.
            let _ = batches.send(rest);
        }
        stop
    });
    Ok(run.flag.reason().or(stop))
}

/// Groups the reader's lines into batches and queues them, until the input ends or the stop flag is
/// raised. The caller must flush the last partial batch.
///
/// Returns a stop reason if the input is bad. The stop flag is not raised in that case, so that the
/// preceding lines are still sent.
fn batch_all(
    run: &LoadState,
    receiver: &Receiver<ReaderMessage>,
    batcher: &mut Batcher,
    batches: &SyncSender<Batch>,
    written: &mut WrittenKeys,
) -> Option<LoadStopReason> {
    while !run.flag.is_raised() {
        let finished = match receiver.recv_timeout(LINGER) {
            Ok(ReaderMessage::Lines(entries)) => {
                for entry in entries {
                    let item = match entry.content {
                        Ok(item) => item,
                        Err(reason) if run.args.is_strict() => {
                            run.with_tracking(|_, counts| counts.bad += 1);
                            return Some(LoadStopReason::BadLine { line: entry.number, reason });
                        }
                        Err(reason) => {
                            run.bad_line(entry.number, &reason);
                            None
                        }
                    };
                    item.iter().for_each(|item| written.add_json(&item.json));
                    let max_bytes = run.batch_bytes.load(Ordering::Relaxed);
                    if let Some(batch) = batcher.push(entry.number, entry.bytes, item, max_bytes)
                        && batches.send(batch).is_err()
                    {
                        return None;
                    }
                }
                None
            }
            Ok(ReaderMessage::Note(note)) => {
                run.progress.print_line(&format!("note: {note}"));
                None
            }
            Ok(ReaderMessage::Skipped(bytes)) => {
                run.with_tracking(|tracker, _| tracker.bytes += bytes);
                None
            }
            Ok(ReaderMessage::End(lines)) => {
                // The `--mark` key stores the last loaded line number. A number past the end of the
                // file must come from loading another file. Check for that only if the whole file
                // was read, since `lines` is otherwise not the file's length.
                let read_to_end = run.args.to_line.is_none_or(|to_line| lines < to_line);
                if run.mark.is_some() && read_to_end && lines + 1 < run.first_line {
                    return Some(LoadStopReason::MarkPastEnd { line: run.first_line - 1, lines });
                }
                if run.mark.is_none() && lines + 1 < run.first_line {
                    run.progress.print_line(&format!("the input has only {lines} lines"));
                }
                return None;
            }
            Ok(ReaderMessage::Failed(reason)) => return Some(LoadStopReason::Input(reason)),
            Err(RecvTimeoutError::Timeout) => batcher.flush(),
            Err(RecvTimeoutError::Disconnected) => {
                return Some(LoadStopReason::Input("the reader thread stopped unexpectedly".to_owned()));
            }
        };
        if let Some(batch) = finished
            && batches.send(batch).is_err()
        {
            return None;
        }
    }
    None
}

fn send_all(run: &LoadState, queue: &Mutex<Receiver<Batch>>) {
    let mut sender = BatchSender::new(run);
    while !run.flag.is_raised() {
        let next = queue.lock().unwrap_or_else(PoisonError::into_inner).recv();
        match next {
            Ok(batch) => sender.deliver(batch),
            Err(_) => break,
        }
    }
    sender.end();
}

fn report(run: &LoadState, stop: Option<LoadStopReason>) -> u8 {
    run.progress.end();
    let elapsed = run.begun.elapsed();
    let summary = run.with_tracking(|tracker, counts| LoadSummary {
        counts: counts.clone(),
        elapsed,
        remaining: tracker.remaining(),
        stop,
    });
    let output = if run.args.json { summary.json().to_string() } else { summary.text() };
    // Ignore a closed stdout. The exit code still reports the result.
    let _ = writeln!(io::stdout().lock(), "{output}");
    match &summary.stop {
        None => {}
        Some(stop @ (LoadStopReason::BadFile { .. } | LoadStopReason::Unverified { .. })) => {
            run.print_error(stop.code(), None, &[stop.to_string()]);
        }
        Some(stop) => {
            let line = if let LoadStopReason::BadLine { line, .. } = stop { Some(*line) } else { None };
            let mut message = vec![format!("the load stopped early: {stop}")];
            message.extend(summary.remaining.advice(run.mark.is_some()));
            run.print_error(stop.code(), line, &message);
        }
    }
    summary.exit_code()
}
