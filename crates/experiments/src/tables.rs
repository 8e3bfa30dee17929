//! `dayfly experiment tables`, which performs a list of runs and writes their results into the
//! tables of a Markdown document.

mod cache;
mod document;
mod extrapolation;
mod list;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use clap::Args;

use self::cache::ReportCache;
use self::document::{MarkdownCell, MarkdownRow, Section};
use self::list::{ResultTable, TableList, TableRun};
use super::page::Unit;
use super::published;
use super::report::ExperimentReport;
use indicatif::HumanCount;

/// Name of the table that every document must have. It lists each run's resource use and the build
/// of the WebAssembly component that it ran.
const RUNS_TABLE: &str = "runs";
const NO_VALUE: &str = "–";
/// Column headings for the cells that [`resource_cells`] returns.
const RESOURCE_HEADINGS: [&str; 2] = ["CPU time", "memory"];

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
    let list = TableList::read(&args.list)?;
    let cache = ReportCache::new(&args.reports, component)?;
    let selected = if args.no_run { Vec::new() } else { list.select(&args.only, args.large)? };
    write(args, &list, &cache)?;
    let stop = Arc::new(AtomicBool::new(false));
    ctrlc::set_handler({
        let stop = Arc::clone(&stop);
        // Only set a flag. The child process that performs the current run receives the same Ctrl-C
        // and stops without being killed.
        move || stop.store(true, Ordering::Relaxed)
    })
    .context("cannot install the Ctrl-C handler")?;
    for run in selected {
        if cache.report(run)?.is_some() {
            eprintln!("dayfly: {}: skipped, because a report for this component and scenario already exists", run.line);
            continue;
        }
        eprintln!("dayfly: experiment run {}", run.line);
        if !cache.generate(run, args.note.as_deref(), args.threads)? || stop.load(Ordering::Relaxed) {
            eprintln!("dayfly: interrupted; the document has the results of the completed runs");
            return Ok(ExitCode::from(130));
        }
        write(args, &list, &cache)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn write(args: &TablesArgs, list: &TableList, cache: &ReportCache) -> anyhow::Result<()> {
    let path = &args.document;
    let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    let mut reports = BTreeMap::new();
    for run in list.runs() {
        if let Some(report) = cache.report(run)? {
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
type Reports<'a> = BTreeMap<&'a str, ExperimentReport>;

fn section(table: &ResultTable, reports: &Reports) -> anyhow::Result<Section> {
    let (head, rows) = if table.runs.iter().any(|run| !run.beside.is_empty()) {
        comparison_table(table, reports)?
    } else if let [run] = &table.runs[..] {
        single_run_table(table, run, reports.get(run.line.as_str()))
    } else {
        multi_run_table(table, reports)
    };
    Ok(Section { name: table.name.clone(), head, rows })
}

/// Builds a comparison with published results, with one row per run and published configuration.
fn comparison_table(table: &ResultTable, reports: &Reports) -> anyhow::Result<(Vec<String>, Vec<MarkdownRow>)> {
    let mut head = vec!["`dayfly experiment run` …".to_owned(), "published".to_owned()];
    for metric in &table.figures {
        head.extend([format!("{}, theirs", title(metric)), "ours".to_owned(), "theirs / ours".to_owned()]);
    }
    head.extend(RESOURCE_HEADINGS.map(str::to_owned));
    let mut rows = Vec::new();
    for run in &table.runs {
        let report = reports.get(run.line.as_str());
        let mut others: Vec<(String, BTreeMap<&str, Option<f64>>)> = Vec::new();
        for reference in &run.beside {
            let of_size = |row: &published::PublishedRow| row.replicas == run.replicas;
            for row in published::rows(reference).map_err(anyhow::Error::msg)?.1.into_iter().filter(of_size) {
                let label = format!("{}, {}", row.overlay, row.algorithm);
                match others.iter_mut().find(|(other, _)| *other == label) {
                    Some((_, values)) => drop(values.insert(row.figure, row.value)),
                    None => others.push((label, BTreeMap::from([(row.figure, row.value)]))),
                }
            }
        }
        if others.is_empty() {
            others.push((NO_VALUE.to_owned(), BTreeMap::new()));
        }
        for (label, values) in &others {
            let mut cells = vec![MarkdownCell::Known(code(&run.line)), MarkdownCell::Known(label.clone())];
            for metric in &table.figures {
                let theirs = values.get(metric.as_str());
                let shown = theirs.map(|value| value.map_or("failed".to_owned(), |value| format_metric(metric, value)));
                cells.push(MarkdownCell::Known(shown.unwrap_or_else(|| NO_VALUE.to_owned())));
                cells.push(MarkdownCell::Measured(report.map(|report| format_metric_of(report, metric))));
                let ours = report.map(|report| value_of(report, metric));
                cells.push(MarkdownCell::Measured(ours.map(|ours| ratio(theirs.copied().flatten(), ours))));
            }
            cells.extend(resource_cells(report));
            rows.push(MarkdownRow { cells, keys: 2 });
        }
    }
    Ok((head, rows))
}

fn single_run_table(
    table: &ResultTable,
    run: &TableRun,
    report: Option<&ExperimentReport>,
) -> (Vec<String>, Vec<MarkdownRow>) {
    let row = |title: String, cell| MarkdownRow { cells: vec![MarkdownCell::Known(title), cell], keys: 1 };
    let command = MarkdownCell::Known(code(&format!("dayfly experiment run {}", run.line)));
    let mut rows = vec![row("command".to_owned(), command)];
    let ours = |metric: &String| MarkdownCell::Measured(report.map(|report| format_metric_of(report, metric)));
    rows.extend(table.figures.iter().map(|metric| row(title(metric), ours(metric))));
    rows.extend(
        std::iter::zip(RESOURCE_HEADINGS, resource_cells(report)).map(|(title, cell)| row(title.to_owned(), cell)),
    );
    (vec!["figure".to_owned(), "value".to_owned()], rows)
}

/// Builds a table with one row per run and one column per metric. If `table.towards` is set,
/// appends two rows that extrapolate the results to a larger cluster.
fn multi_run_table(table: &ResultTable, reports: &Reports) -> (Vec<String>, Vec<MarkdownRow>) {
    let mut head = vec!["`dayfly experiment run` …".to_owned()];
    head.extend(table.figures.iter().map(|metric| title(metric)));
    head.extend(RESOURCE_HEADINGS.map(str::to_owned));
    let row = |run: &TableRun| {
        let report = reports.get(run.line.as_str());
        let mut cells = vec![MarkdownCell::Known(code(&run.line))];
        cells.extend(
            table
                .figures
                .iter()
                .map(|metric| MarkdownCell::Measured(report.map(|report| format_metric_of(report, metric)))),
        );
        cells.extend(resource_cells(report));
        MarkdownRow { cells, keys: 1 }
    };
    let mut rows: Vec<MarkdownRow> = table.runs.iter().map(row).collect();
    if let Some(towards) = table.towards {
        let columns: Vec<&str> = table.figures.iter().map(String::as_str).chain([CPU_TIME, MEMORY]).collect();
        let measured = |size: u32| {
            let mut of_size = table.runs.iter().filter(|run| run.replicas == size);
            let report = of_size.find_map(|run| reports.get(run.line.as_str()))?;
            Some(columns.iter().map(|column| value_of(report, column)).collect())
        };
        let [few, many] = towards.from.map(measured);
        rows.extend(extrapolation::rows(towards, &columns, few.zip(many).map(|(few, many)| [few, many])));
    }
    (head, rows)
}

fn section_of_runs(list: &TableList, reports: &Reports) -> Section {
    let head = [
        "`dayfly experiment run` …",
        "replicas",
        "virtual time",
        "CPU time",
        "threads",
        "memory",
        "of",
        "component",
        "trace",
    ];
    let row = |run: &TableRun| {
        let report = reports.get(run.line.as_str());
        let text = |of: fn(&ExperimentReport) -> String| MarkdownCell::Measured(report.map(of));
        let [time, memory] = resource_cells(report);
        let cells = vec![
            MarkdownCell::Known(code(&run.line)),
            MarkdownCell::Known(HumanCount(run.replicas.into()).to_string()),
            MarkdownCell::Known(Unit::Seconds.format(run.virtual_s)),
            time,
            text(|run_report| {
                value_of(run_report, "wall.threads").map_or_else(|| NO_VALUE.to_owned(), |threads| threads.to_string())
            }),
            memory,
            text(|run_report| run_report.note().unwrap_or(NO_VALUE).to_owned()),
            text(|run_report| run_report.component.chars().take(12).collect()),
            text(|run_report| run_report.trace.clone()),
        ];
        MarkdownRow { cells, keys: 1 }
    };
    Section {
        name: RUNS_TABLE.to_owned(),
        head: head.map(str::to_owned).to_vec(),
        rows: list.runs().into_iter().map(row).collect(),
    }
}

/// Report path of the run's CPU time, which depends less on other load on the machine than
/// wall-clock time does.
const CPU_TIME: &str = "wall.processor_seconds";
const MEMORY: &str = "wall.memory_peak_bytes";

fn resource_cells(report: Option<&ExperimentReport>) -> [MarkdownCell; 2] {
    [CPU_TIME, MEMORY].map(|metric| MarkdownCell::Measured(report.map(|report| format_metric_of(report, metric))))
}

/// Looks up a value by metric name or by a path into the report, such as `platform.killed`.
fn value_of(report: &ExperimentReport, metric: &str) -> Option<f64> {
    if let Some(value) = report.figures.get(metric) {
        return Some(*value);
    }
    let mut path = metric.split('.');
    let first = report.rest.get(path.next()?)?;
    path.try_fold(first, |value, member| value.get(member))?.as_f64()
}

fn format_metric_of(report: &ExperimentReport, metric: &str) -> String {
    value_of(report, metric).map_or_else(|| NO_VALUE.to_owned(), |value| format_metric(metric, value))
}

fn format_metric(metric: &str, value: f64) -> String {
    let unit = if metric.ends_with("seconds") { Unit::Seconds } else { Unit::of(metric) };
    unit.format(value)
}

/// Converts a metric name to a heading. Time and percent suffixes are removed because the values
/// show their unit.
fn title(metric: &str) -> String {
    let words = metric.replace(['_', '.'], " ");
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
        Some(_) | None => NO_VALUE.to_owned(),
    }
}

#[cfg(test)]
mod tests;
