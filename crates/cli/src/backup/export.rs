//! `dayfly export`, which writes the pages of `GET /v1/export` to a file or stdout.

use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Seek, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use serde::Deserialize;

use super::file;
use super::late_triggers::EarlierTriggers;
use crate::client::arguments::RequestArgs;
use crate::client::job::{JobClient, parsed};
use crate::client::path;
use crate::client::text::{counted, escaped, printable};
use crate::{Failure, ProgressReporter};

/// How often an export to a file starts again because a trigger wrote during it.
const RESTARTS_MAX: usize = 2;

const HELP: &str = "\
An export is not a snapshot: data that changes while it runs is exported with its old or its new value.
It needs the `read` right for the keys, and the `admin` right for views and triggers.

Examples:
  dayfly export --output backup.jsonl
  dayfly export --prefix cart/ | gzip > carts.jsonl.gz
  dayfly export --url http://old:8080 | dayfly import - --url http://new:8080

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable";

/// Write the database, or the keys with a prefix, as JSON lines for `dayfly import`
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ExportArgs {
    /// Export only the keys that start with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

    /// Whether to include the views and triggers whose names have the prefix [default: true
    /// without --prefix, false with it]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    definitions: Option<bool>,

    /// Write to this file instead of stdout. It is replaced only once the export is complete
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Print no progress and no summary
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    request: RequestArgs,
}

#[derive(Deserialize)]
struct ExportResponse {
    lines: Vec<String>,
    next: Option<String>,
}

#[derive(Default)]
struct ExportSummary {
    lines: u64,
    /// The triggers that are exported as done, but whose writes may be missing.
    late_triggers: Vec<String>,
}

/// Runs `dayfly export`.
pub fn run(args: &ExportArgs) -> anyhow::Result<()> {
    let mut client = JobClient::new(&args.request)?;
    let output = args.output.as_deref().filter(|path| *path != Path::new("-"));
    let is_on_screen = output.is_none() && io::stdout().is_terminal();
    let progress = ProgressReporter::begin(args.quiet || is_on_screen, None, "{spinner} {msg}");
    let mut export = |out: &mut dyn Write| copy_pages(&mut client, args, out, &progress);
    let outcome = match output {
        Some(path) => replace_file(path, export),
        None => export(&mut io::stdout().lock()),
    };
    progress.end();
    let ExportSummary { lines, late_triggers } = outcome?;
    for name in late_triggers {
        eprintln!(
            "dayfly: warning: the trigger {} fired during the export, which may lack its write; export again",
            printable(&name)
        );
    }
    if !args.quiet {
        eprintln!("dayfly: exported {}", counted(lines, "line"));
    }
    Ok(())
}

fn read_page(client: &mut JobClient, args: &ExportArgs, after: Option<String>) -> Result<ExportResponse, Failure> {
    let definitions = args.definitions.map(|wanted| wanted.to_string());
    let query = [("prefix", args.prefix.clone()), ("definitions", definitions), ("after", after)];
    parsed(&client.read("GET", &path::with_query("/v1/export", &query), None)?)
}

fn copy_pages(
    client: &mut JobClient,
    args: &ExportArgs,
    out: &mut dyn Write,
    progress: &ProgressReporter,
) -> anyhow::Result<ExportSummary> {
    let (mut page, mut earlier) = (read_page(client, args, None)?, None);
    // A single page is a snapshot. Otherwise, the triggers' states must be read before any key.
    if page.next.is_some() && args.definitions.unwrap_or(args.prefix.as_deref().is_none_or(str::is_empty)) {
        earlier = Some(EarlierTriggers::read(client)?);
        page = read_page(client, args, None)?;
    }
    let (mut out, mut summary) = (BufWriter::new(out), ExportSummary::default());
    loop {
        let written = page.lines.iter().try_for_each(|line| writeln!(out, "{}", escaped(line)));
        written.and_then(|()| out.flush()).context("cannot write the export")?;
        summary.lines += page.lines.len() as u64;
        summary.late_triggers.extend(page.lines.iter().filter_map(|line| earlier.as_ref()?.late_trigger(line)));
        progress.update(summary.lines, || format!("exported {}", counted(summary.lines, "line")));
        if page.next.is_none() {
            return Ok(summary);
        }
        page = read_page(client, args, page.next)?;
    }
}

fn write_with_restarts(
    file: &mut File,
    mut write: impl FnMut(&mut dyn Write) -> anyhow::Result<ExportSummary>,
) -> anyhow::Result<ExportSummary> {
    for _ in 0..RESTARTS_MAX {
        let summary = write(file)?;
        if summary.late_triggers.is_empty() {
            return Ok(summary);
        }
        file.set_len(0).and_then(|()| file.rewind()).context("cannot write the export")?;
    }
    write(file)
}

/// Writes beside `path` and then renames, so that a failed export leaves an earlier one intact.
fn replace_file(
    path: &Path,
    mut write: impl FnMut(&mut dyn Write) -> anyhow::Result<ExportSummary>,
) -> anyhow::Result<ExportSummary> {
    let unwritable = |error| Failure::Usage(format!("cannot write {}: {error}", path.display()));
    if path.exists() && !path.is_file() {
        // A pipe or a device must not be replaced.
        return write(&mut File::create(path).map_err(unwritable)?);
    }
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    // A file without a name disappears however the process ends.
    let (mut unnamed, name) = file::create_temporary(&path).map_err(unwritable)?;
    fs::remove_file(name).map_err(unwritable)?;
    let summary = write_with_restarts(&mut unnamed, write)?;
    // Only a local copy remains, which a signal must not interrupt.
    let _ = ctrlc::set_handler(|| {});
    copy_into_place(&mut unnamed, &path).with_context(|| format!("cannot write {}", path.display()))?;
    Ok(summary)
}

fn copy_into_place(source: &mut File, path: &Path) -> io::Result<()> {
    source.rewind()?;
    let (mut file, temporary) = file::create_temporary(path)?;
    let saved = io::copy(source, &mut file).and_then(|_| file.sync_all()).and_then(|()| fs::rename(&temporary, path));
    saved.inspect_err(|_| drop(fs::remove_file(&temporary)))
}
