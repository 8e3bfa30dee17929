//! `dayfly import`, which checks a whole export and then sends it to `POST /v1/import`.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use super::explain_old_server;
use super::file::{self, BackupLine};
use crate::client::arguments::RequestArgs;
use crate::client::http::ClusterClient;
use crate::client::job::{JobClient, parsed};
use crate::client::other_types::WrittenKeys;
use crate::client::text::{counted, grouped};
use crate::{Failure, ProgressReporter};

/// Most batches of this size fit in a frame of the default size. The others are halved.
const BATCH_BYTES: usize = 16 << 10;
/// A dry run writes no frame, so its batches can be larger.
const DRY_RUN_BATCH_BYTES: usize = 256 << 10;

const HELP: &str = "\
The whole file is checked before anything is written. Each value, set element, view and trigger in it
(an item) is then set to its exported state, and all other data is kept. Items that have expired are
skipped. If an import is interrupted, run it again: counters are set, not incremented.

It needs the `write` and `delete` rights for the keys, and the `admin` right for views and triggers.

Examples:
  dayfly import backup.jsonl --dry-run
  dayfly import backup.jsonl
  gunzip -c backup.jsonl.gz | dayfly import -

Exit codes: 0 success, 1 invalid file or rejected, 2 usage error, 3 unreachable, 5 outcome unknown";

/// Restore the keys, views and triggers in a file from `dayfly export`
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ImportArgs {
    /// The export, or - for stdin
    file: PathBuf,

    /// Check the file and that it fits in the store, but write nothing
    #[arg(long)]
    dry_run: bool,

    /// Accept a file that lacks the first or last line of an export
    #[arg(long)]
    partial: bool,

    /// Print the summary as JSON
    #[arg(long)]
    json: bool,

    /// Print no progress
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Default, Deserialize)]
struct ImportTotals {
    imported: u64,
    expired: u64,
    /// What a dry run would add to the store. Earlier versions do not report it.
    #[serde(default)]
    bytes: u64,
}

/// One reading of the file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ImportPass {
    Check,
    /// A deployment script may already have defined the triggers in the new cluster. Those that
    /// have fired are marked as done first, or the imported data would fire them again.
    FinishedTriggers,
    All,
}

/// Runs `dayfly import`.
pub fn run(args: &ImportArgs) -> anyhow::Result<()> {
    const UNCHANGED: &str = "nothing was imported";
    let mut client = JobClient::new(&args.request)?;
    let input = file::open(&args.file)?;
    if !args.partial {
        file::lines(&input).and_then(file::check_complete).context(UNCHANGED)?;
    }
    let mut pass = |pass| run_pass(&mut client, &input, pass, args.quiet);
    let mut totals = pass(ImportPass::Check).context(UNCHANGED)?;
    if !args.dry_run {
        let outcome = pass(ImportPass::FinishedTriggers).and_then(|_| pass(ImportPass::All));
        totals = outcome.context("the import is incomplete, and is safe to run again")?;
    }
    let mut written = WrittenKeys::default();
    file::lines(&input)?.map_while(Result::ok).for_each(|line| written.add_json(&line.text));
    written.warn_of_other_types(&ClusterClient::new(&args.request.cluster)?);
    let ImportTotals { imported, expired, bytes: _ } = totals;
    let summary = match (args.json, args.dry_run) {
        (true, dry_run) => json!({"imported": imported, "expired": expired, "dry_run": dry_run}).to_string(),
        (false, true) => format!("would import {} and skip {} expired", counted(imported, "item"), grouped(expired)),
        (false, false) => format!("imported {}, skipped {} expired", counted(imported, "item"), grouped(expired)),
    };
    Ok(writeln!(io::stdout(), "{summary}")?)
}

fn run_pass(client: &mut JobClient, input: &File, pass: ImportPass, quiet: bool) -> anyhow::Result<ImportTotals> {
    let lines = file::lines(input)?.filter(|line| {
        pass != ImportPass::FinishedTriggers || line.as_ref().map_or(true, BackupLine::is_finished_trigger)
    });
    let (verb, max_bytes) =
        if pass == ImportPass::Check { ("checked", DRY_RUN_BATCH_BYTES) } else { ("imported", BATCH_BYTES) };
    let (mut totals, length) = (ImportTotals::default(), input.metadata()?.len().max(1));
    let progress = ProgressReporter::begin(quiet, Some(length), "{bar:30} {msg}");
    let outcome = file::in_batches(lines, max_bytes, |batch| {
        send(client, batch, pass, &mut totals)?;
        let end = batch.last().map_or(0, |line| line.end);
        progress.update(end, || format!("{verb} {} ({}%)", counted(totals.imported, "item"), end * 100 / length));
        Ok(())
    });
    progress.end();
    outcome.map(|()| totals)
}

fn send(
    client: &mut JobClient,
    batch: &[BackupLine],
    pass: ImportPass,
    totals: &mut ImportTotals,
) -> anyhow::Result<()> {
    let body = batch.iter().map(|line| &*line.text).collect::<Value>().to_string();
    let outcome = match pass {
        ImportPass::Check if totals.bytes == 0 => client.read("POST", "/v1/import?dry_run=true", Some(&body)),
        ImportPass::Check => {
            client.read("POST", &format!("/v1/import?dry_run=true&earlier_bytes={}", totals.bytes), Some(&body))
        }
        ImportPass::FinishedTriggers | ImportPass::All => client.write("POST", "/v1/import", Some(&body)),
    };
    match outcome.map_err(explain_old_server) {
        Err(Failure::Rejected(error)) if error.status == 413 && batch.len() > 1 => {
            batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| send(client, half, pass, totals))
        }
        Err(Failure::Rejected(error)) => {
            match error.operation().or((error.status == 413).then_some(0)).and_then(|index| batch.get(index)) {
                Some(line) => Err(Failure::Rejected(error)).context(format!("line {}", line.number)),
                None => Err(Failure::Rejected(error).into()),
            }
        }
        outcome => {
            let added: ImportTotals = parsed(&outcome?)?;
            totals.imported += added.imported;
            totals.expired += added.expired;
            totals.bytes += added.bytes;
            Ok(())
        }
    }
}
