//! `dayfly experiment tables`, which performs a list of runs and writes their results into the
//! tables of a Markdown document.

mod arithmetic;
mod document;
mod list;
mod shelf;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use clap::Args;

use self::document::{Cell, Row, Section};
use self::list::{List, Run, Table};
use self::shelf::Shelf;
use super::page::Unit;
use super::published;
use super::report::Report;
use indicatif::HumanCount;

/// Name of the table that every document must have, which lists each run's resource use and
/// component.
const OF_RUNS: &str = "runs";
const NOTHING: &str = "–";
/// Column headings for the cells that [`taken`] returns.
const TAKEN: [&str; 2] = ["processor time", "memory"];

#[derive(Debug, Args)]
pub struct TablesArgs {
    /// TOML file that lists the tables and the runs in each
    #[arg(value_name = "LIST")]
    list: PathBuf,

    /// Markdown file to update; the text between each table's markers is replaced
    #[arg(long, value_name = "FILE")]
    document: PathBuf,

    /// Directory of cached reports; a run is skipped if it has a report for the same component and
    /// scenario
    #[arg(long, value_name = "DIRECTORY")]
    reports: PathBuf,

    /// Run only these tables, scenarios or individual runs
    #[arg(long, value_name = "NAME", num_args = 1..)]
    only: Vec<String>,

    /// Also run the sizes listed as `large`
    #[arg(long)]
    large: bool,

    /// Update the tables from cached reports without running anything
    #[arg(long, conflicts_with_all = ["only", "large"])]
    no_run: bool,

    /// Threads per run; 1 uses the least CPU time [default: number of CPUs]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,

    /// A note to record with each new run, such as the commit
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
}

/// Performs the selected runs that have no cached report, one at a time, and updates the document
/// after each.
pub fn tables(args: &TablesArgs, component: &'static [u8]) -> anyhow::Result<ExitCode> {
    let list = List::read(&args.list)?;
    let shelf = Shelf::new(&args.reports, component)?;
    let wanted = if args.no_run { Vec::new() } else { list.wanted(&args.only, args.large)? };
    write(args, &list, &shelf)?;
    let stop = Arc::new(AtomicBool::new(false));
    ctrlc::set_handler({
        let stop = Arc::clone(&stop);
        // The child process also receives Ctrl-C and stops by itself.
        move || stop.store(true, Ordering::Relaxed)
    })
    .context("cannot install the Ctrl-C handler")?;
    for run in wanted {
        if shelf.report(run)?.is_some() {
            eprintln!("dayfly: {}: skipped, because a report for this component and scenario already exists", run.line);
            continue;
        }
        eprintln!("dayfly: experiment run {}", run.line);
        if !shelf.make(run, args.note.as_deref(), args.threads)? || stop.load(Ordering::Relaxed) {
            eprintln!("dayfly: interrupted; the document has the results of the completed runs");
            return Ok(ExitCode::from(130));
        }
        write(args, &list, &shelf)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn write(args: &TablesArgs, list: &List, shelf: &Shelf) -> anyhow::Result<()> {
    let path = &args.document;
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut reports = BTreeMap::new();
    for run in list.runs() {
        if let Some(report) = shelf.report(run)? {
            reports.insert(run.line.as_str(), report);
        }
    }
    let mut sections = list.tables.iter().map(|table| section(table, &reports)).collect::<anyhow::Result<Vec<_>>>()?;
    sections.push(section_of_runs(list, &reports));
    let written = document::with_sections(&text, &sections).with_context(|| path.display().to_string())?;
    if written != text {
        fs::write(path, written).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// The available reports, keyed by the command line of their run.
type Reports<'a> = BTreeMap<&'a str, Report>;

fn section(table: &Table, reports: &Reports) -> anyhow::Result<Section> {
    let (head, rows) = if table.runs.iter().any(|run| !run.beside.is_empty()) {
        beside(table, reports)?
    } else if let [run] = &table.runs[..] {
        of_one(table, run, reports.get(run.line.as_str()))
    } else {
        of_several(table, reports)
    };
    Ok(Section { name: table.name.clone(), head, rows })
}

/// Builds a comparison with published results, with one row per run and published configuration.
fn beside(table: &Table, reports: &Reports) -> anyhow::Result<(Vec<String>, Vec<Row>)> {
    let mut head = vec!["`dayfly experiment run` …".to_owned(), "published".to_owned()];
    for figure in &table.figures {
        head.extend([format!("{}, theirs", title(figure)), "ours".to_owned(), "theirs / ours".to_owned()]);
    }
    head.extend(TAKEN.map(str::to_owned));
    let mut rows = Vec::new();
    for run in &table.runs {
        let report = reports.get(run.line.as_str());
        let mut others: Vec<(String, BTreeMap<&str, Option<f64>>)> = Vec::new();
        for reference in &run.beside {
            let of_size = |row: &published::Row| row.replicas == run.replicas;
            for row in published::rows(reference).map_err(anyhow::Error::msg)?.1.into_iter().filter(of_size) {
                let label = format!("{}, {}", row.overlay, row.algorithm);
                match others.iter_mut().find(|(other, _)| *other == label) {
                    Some((_, values)) => drop(values.insert(row.figure, row.value)),
                    None => others.push((label, BTreeMap::from([(row.figure, row.value)]))),
                }
            }
        }
        if others.is_empty() {
            others.push((NOTHING.to_owned(), BTreeMap::new()));
        }
        for (label, values) in &others {
            let mut cells = vec![Cell::Known(code(&run.line)), Cell::Known(label.clone())];
            for figure in &table.figures {
                let theirs = values.get(figure.as_str());
                let shown = theirs.map(|value| value.map_or("failed".to_owned(), |value| told(figure, value)));
                cells.push(Cell::Known(shown.unwrap_or_else(|| NOTHING.to_owned())));
                cells.push(Cell::Ours(report.map(|report| figure_of(report, figure))));
                let ours = report.map(|report| value_of(report, figure));
                cells.push(Cell::Ours(ours.map(|ours| ratio(theirs.copied().flatten(), ours))));
            }
            cells.extend(taken(report));
            rows.push(Row { cells, keys: 2 });
        }
    }
    Ok((head, rows))
}

fn of_one(table: &Table, run: &Run, report: Option<&Report>) -> (Vec<String>, Vec<Row>) {
    let row = |title: String, cell| Row { cells: vec![Cell::Known(title), cell], keys: 1 };
    let command = Cell::Known(code(&format!("dayfly experiment run {}", run.line)));
    let mut rows = vec![row("command".to_owned(), command)];
    let ours = |figure: &String| Cell::Ours(report.map(|report| figure_of(report, figure)));
    rows.extend(table.figures.iter().map(|figure| row(title(figure), ours(figure))));
    rows.extend(std::iter::zip(TAKEN, taken(report)).map(|(title, cell)| row(title.to_owned(), cell)));
    (vec!["figure".to_owned(), "value".to_owned()], rows)
}

/// Builds a table with one row per run and one column per metric. If `towards` is set, two
/// extrapolation rows follow.
fn of_several(table: &Table, reports: &Reports) -> (Vec<String>, Vec<Row>) {
    let mut head = vec!["`dayfly experiment run` …".to_owned()];
    head.extend(table.figures.iter().map(|figure| title(figure)));
    head.extend(TAKEN.map(str::to_owned));
    let row = |run: &Run| {
        let report = reports.get(run.line.as_str());
        let mut cells = vec![Cell::Known(code(&run.line))];
        cells.extend(table.figures.iter().map(|figure| Cell::Ours(report.map(|report| figure_of(report, figure)))));
        cells.extend(taken(report));
        Row { cells, keys: 1 }
    };
    let mut rows: Vec<Row> = table.runs.iter().map(row).collect();
    if let Some(towards) = table.towards {
        let columns: Vec<&str> = table.figures.iter().map(String::as_str).chain([PROCESSOR_TIME, MEMORY]).collect();
        let measured = |size: u32| {
            let mut of_size = table.runs.iter().filter(|run| run.replicas == size);
            let report = of_size.find_map(|run| reports.get(run.line.as_str()))?;
            Some(columns.iter().map(|column| value_of(report, column)).collect())
        };
        let [few, many] = towards.from.map(measured);
        rows.extend(arithmetic::rows(towards, &columns, few.zip(many).map(|(few, many)| [few, many])));
    }
    (head, rows)
}

fn section_of_runs(list: &List, reports: &Reports) -> Section {
    let head = [
        "`dayfly experiment run` …",
        "replicas",
        "virtual time",
        "processor time",
        "threads",
        "memory",
        "of",
        "component",
        "trace",
    ];
    let row = |run: &Run| {
        let report = reports.get(run.line.as_str());
        let text = |of: fn(&Report) -> String| Cell::Ours(report.map(of));
        let [time, memory] = taken(report);
        let cells = vec![
            Cell::Known(code(&run.line)),
            Cell::Known(HumanCount(run.replicas.into()).to_string()),
            Cell::Known(Unit::Seconds.told(run.virtual_s)),
            time,
            text(|told| {
                value_of(told, "wall.threads").map_or_else(|| NOTHING.to_owned(), |threads| threads.to_string())
            }),
            memory,
            text(|told| told.note().unwrap_or(NOTHING).to_owned()),
            text(|told| told.component.chars().take(12).collect()),
            text(|told| told.trace.clone()),
        ];
        Row { cells, keys: 1 }
    };
    Section {
        name: OF_RUNS.to_owned(),
        head: head.map(str::to_owned).to_vec(),
        rows: list.runs().into_iter().map(row).collect(),
    }
}

/// Report path of the run's CPU time, which depends less on other load on the machine than
/// wall-clock time does.
const PROCESSOR_TIME: &str = "wall.processor_seconds";
const MEMORY: &str = "wall.memory_peak_bytes";

fn taken(report: Option<&Report>) -> [Cell; 2] {
    [PROCESSOR_TIME, MEMORY].map(|figure| Cell::Ours(report.map(|report| figure_of(report, figure))))
}

/// Looks up a value by metric name or by a path into the report, such as `platform.killed`.
fn value_of(report: &Report, figure: &str) -> Option<f64> {
    if let Some(value) = report.figures.get(figure) {
        return Some(*value);
    }
    let mut path = figure.split('.');
    let first = report.rest.get(path.next()?)?;
    path.try_fold(first, |value, member| value.get(member))?.as_f64()
}

fn figure_of(report: &Report, figure: &str) -> String {
    value_of(report, figure).map_or_else(|| NOTHING.to_owned(), |value| told(figure, value))
}

fn told(figure: &str, value: f64) -> String {
    let unit = if figure.ends_with("seconds") { Unit::Seconds } else { Unit::of(figure) };
    unit.told(value)
}

/// Converts a metric name to a heading. Time and percent suffixes are removed because the values
/// show their unit.
fn title(figure: &str) -> String {
    let words = figure.replace(['_', '.'], " ");
    words.trim_end_matches(" ms").replace(" percent", "")
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

/// Formats `theirs / ours`, or a dash if the ratio is undefined.
fn ratio(theirs: Option<f64>, ours: Option<f64>) -> String {
    match theirs.zip(ours).map(|(theirs, ours)| theirs / ours) {
        Some(ratio) if ratio >= 100.0 && ratio.is_finite() => HumanCount(ratio.round() as u64).to_string(),
        Some(ratio) if ratio >= 10.0 && ratio.is_finite() => format!("{ratio:.1}"),
        Some(ratio) if ratio.is_finite() => format!("{ratio:.2}"),
        Some(_) | None => NOTHING.to_owned(),
    }
}

#[cfg(test)]
mod tests;
