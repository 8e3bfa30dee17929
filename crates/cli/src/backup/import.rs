//! `dayfly import`, which sends an export to `POST /v1/import`, first as a dry run.

use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use anyhow::Context;
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use super::file::{self, BackupLine};
use crate::client::arguments::RequestArgs;
use crate::client::http::ClusterClient;
use crate::client::job::{JobClient, parsed};
use crate::client::other_types::{TypedKey, WrittenKeys};
use crate::client::path;
use crate::client::text::{counted, grouped};
use crate::{Failure, ProgressReporter};

/// A batch of this size with plain values fits in a frame of the default size.
const BATCH_BYTES: usize = 48 << 10;
/// A dry run writes no frame, so its batches can be larger.
const DRY_RUN_BATCH_BYTES: usize = 256 << 10;

const HELP: &str = "\
The whole file is checked before anything is written. Each value, set element, view and trigger in it
(an item) is then set to its exported state, and all other data is kept. Items that have expired are
skipped. If an import is interrupted, run it again: counters are set, not incremented.

With --replace, each key in the file also loses the elements and fields that the file lacks.

It needs the `write` and `delete` rights for the keys, and the `admin` right for views and triggers.

Examples:
  dayfly import backup.jsonl --dry-run
  dayfly import backup.jsonl
  dayfly import backup.jsonl --replace --prefix cart/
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

    /// Make each key in the file equal to its exported state, instead of merging sets and maps
    #[arg(long)]
    replace: bool,

    /// Import only the keys that start with this text, and no views or triggers
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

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

/// The response to one request, or the sum of a pass's responses so far.
#[derive(Default, Deserialize)]
struct ImportTotals {
    imported: u64,
    expired: u64,
    /// The position in the file.
    next: String,
    /// What a dry run would add to the store.
    #[serde(default)]
    bytes: u64,
    /// The lines that a dry run has found, and that must be imported before all others.
    #[serde(default)]
    first: Vec<String>,
}

/// Runs `dayfly import`.
pub fn run(args: &ImportArgs) -> anyhow::Result<()> {
    let mut client = JobClient::new(&args.request)?;
    let input = file::open(&args.file)?;
    let mut totals = ImportPass::new(&mut client, args, true).run(&input).context("nothing was imported")?;
    if !args.dry_run {
        let outcome = import(&mut client, args, &input, &totals.first);
        totals = outcome.context("the import is incomplete, and is safe to run again")?;
    }
    let mut written = WrittenKeys::default();
    let keys = file::lines(&input)?.map_while(Result::ok).filter_map(|line| serde_json::from_str(&line.text).ok());
    let prefix = args.prefix.as_deref().unwrap_or_default();
    keys.filter(|key: &TypedKey| key.key.starts_with(prefix)).for_each(|key| written.add(key));
    written.warn_of_other_types(&ClusterClient::new(&args.request.cluster)?);
    let ImportTotals { imported, expired, .. } = totals;
    let summary = match (args.json, args.dry_run) {
        (true, dry_run) => json!({"imported": imported, "expired": expired, "dry_run": dry_run}).to_string(),
        (false, true) => format!("would import {} and skip {} expired", counted(imported, "item"), grouped(expired)),
        (false, false) => format!("imported {}, skipped {} expired", counted(imported, "item"), grouped(expired)),
    };
    Ok(writeln!(io::stdout(), "{summary}")?)
}

fn import(client: &mut JobClient, args: &ImportArgs, input: &File, first: &[String]) -> anyhow::Result<ImportTotals> {
    let lines = first.iter().map(|text| Ok(BackupLine { end: 0, text: text.clone() }));
    let mut pass = ImportPass::new(client, args, false);
    file::in_batches(lines, BATCH_BYTES, |batch| Ok(pass.send(batch)?))?;
    ImportPass::new(client, args, false).run(input)
}

/// One reading of the file.
struct ImportPass<'a> {
    client: &'a mut JobClient,
    args: &'a ImportArgs,
    is_dry_run: bool,
    totals: ImportTotals,
}

impl<'a> ImportPass<'a> {
    fn new(client: &'a mut JobClient, args: &'a ImportArgs, is_dry_run: bool) -> Self {
        Self { client, args, is_dry_run, totals: ImportTotals::default() }
    }

    fn run(mut self, input: &File) -> anyhow::Result<ImportTotals> {
        let (verb, max_bytes) =
            if self.is_dry_run { ("checked", DRY_RUN_BATCH_BYTES) } else { ("imported", BATCH_BYTES) };
        let length = input.metadata()?.len().max(1);
        let progress = ProgressReporter::begin(self.args.quiet, Some(length), "{bar:30} {msg}");
        let outcome = file::in_batches(file::lines(input)?, max_bytes, |batch| {
            let has_fit = self.send(batch)?;
            let (end, items) = (batch.last().map_or(0, |line| line.end), self.totals.imported);
            progress.update(end, || format!("{verb} {} ({}%)", counted(items, "item"), end * 100 / length));
            Ok(has_fit)
        });
        progress.end();
        outcome?;
        if self.is_dry_run {
            // An empty batch marks the end of the file.
            self.send(&[])?;
        }
        Ok(self.totals)
    }

    fn path(&self) -> String {
        let Self { args, is_dry_run, totals, .. } = self;
        let parameters = [
            ("dry_run", Some(is_dry_run.to_string())),
            ("whole", Some((*is_dry_run && !args.partial).to_string())),
            ("replace", Some(args.replace.to_string())),
            ("prefix", args.prefix.clone()),
            ("earlier_bytes", Some(totals.bytes.to_string())),
            ("after", Some(totals.next.clone())),
        ];
        path::with_query("/v1/import", &parameters)
    }

    /// Returns false if the batch had to be divided.
    fn send(&mut self, batch: &[BackupLine]) -> Result<bool, Failure> {
        let (path, body) = (self.path(), batch.iter().map(|line| &*line.text).collect::<Value>().to_string());
        let request = if self.is_dry_run { JobClient::read } else { JobClient::write };
        let added: ImportTotals = match request(self.client, "POST", &path, Some(&body)) {
            Err(Failure::Rejected(error)) if error.status == 413 && batch.len() > 1 => {
                batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| self.send(half).map(drop))?;
                return Ok(false);
            }
            outcome => parsed(&outcome?)?,
        };
        self.totals.imported += added.imported;
        self.totals.expired += added.expired;
        self.totals.bytes += added.bytes;
        self.totals.next = added.next;
        self.totals.first.extend(added.first);
        Ok(true)
    }
}
