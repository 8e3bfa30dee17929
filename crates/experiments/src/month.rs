//! The `month` experiment, which measures state size over weeks of short-lived replicas, with and
//! without folding.
//!
//! It needs checkpoints and the broker log but no network or platform, so it uses a separate,
//! smaller model.

mod cluster;
mod run;
mod storage;
mod workload;

use std::collections::BTreeMap;
use std::io::{Write, stdout};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Context;
use dayfly_engine::{Limits, Runtime};
use serde::{Deserialize, Serialize};

use self::run::MonthRun;
use crate::page::{Curves, Series, SeriesStyle, Unit, panels, plain_page};
use crate::progress::progress_line;
use crate::scenario::within;
use crate::{InvalidExperimentInput, ProgressReporter, RunArgs, built_in, stop_on_interrupt, write};

/// The measured metrics, as pairs of report name and display title.
const METRICS: [(&str, &str); 9] = [
    ("store_bytes", "store"),
    ("writers", "writers"),
    ("entries", "entries"),
    ("fetched_bytes", "fetched at bootstrap"),
    ("spin_bytes", "Spin store"),
    ("snapshot_bytes", "snapshot in the broker log"),
    ("parts", "checkpoint parts"),
    ("read_bytes", "popular counter: response"),
    ("read_ms", "popular counter: read time"),
];

/// The simulated hour against which the last hour's metrics are compared. With default settings,
/// folding has begun by this hour.
const SETTLED_HOUR: u64 = 6;

/// A scenario with a `[month]` table. `scenarios/month.toml` documents the fields.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MonthScenario {
    pub title: String,
    pub month: Month,
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Month {
    seed: u64,
    pub hours: u64,
    pub replicas: u32,
    orderly: bool,
    rewrite_hours: f64,
    all_newcomers: bool,
    baseline: bool,
}

#[derive(Serialize)]
struct MonthReport {
    scenario: MonthScenario,
    component: String,
    note: Option<String>,
    interrupted: bool,
    runs: Vec<MonthHistory>,
}

/// The measurements of one run, with or without folding.
#[derive(Serialize)]
struct MonthHistory {
    name: &'static str,
    /// Total number of counter increments that the broker confirmed. The run fails if any counter's
    /// value differs from the increments confirmed for it.
    increments: u64,
    /// The mean of each metric in [`METRICS`], by hour.
    hours: BTreeMap<u64, BTreeMap<&'static str, f64>>,
}

impl MonthScenario {
    /// Loads a built-in scenario or a scenario file. Returns `None` if it has no `[month]` table.
    pub fn find(name: &str) -> Result<Option<Self>, InvalidExperimentInput> {
        let text = built_in::text_of(name)?;
        let is_month = text.parse::<toml::Table>().is_ok_and(|table| table.contains_key("month"));
        is_month
            .then(|| toml::from_str(&text).map_err(|error| InvalidExperimentInput(format!("{name}: {error}"))))
            .transpose()
    }

    pub fn run(mut self, args: &RunArgs, component: &'static [u8]) -> anyhow::Result<ExitCode> {
        self.month.apply(args).map_err(InvalidExperimentInput)?;
        let report = self.measure(args, component)?;
        let json = serde_json::to_string_pretty(&report)? + "\n";
        let (table, svg) = (report.table(), report.plot()?);
        let html = plain_page(&report.scenario.title, &svg, &table);
        for (path, text) in [(&args.out, &json), (&args.svg, &svg), (&args.html, &html)] {
            path.as_ref().map_or(Ok(()), |path| write(path, text))?;
        }
        stdout().write_all(if args.json { json } else { table }.as_bytes())?;
        Ok(ExitCode::from(if report.interrupted { 130 } else { 0 }))
    }

    fn measure(self, args: &RunArgs, component: &'static [u8]) -> anyhow::Result<MonthReport> {
        let month = &self.month;
        let stop = stop_on_interrupt()?;
        let is_stopped = || stop.load(std::sync::atomic::Ordering::Relaxed);
        let runtime = Runtime::new(component, Limits { instances: month.replicas, memory_bytes: 3 << 30, call_ms: 0 })?;
        let mut runs = Vec::new();
        for (name, folds) in [("with folding", true), ("without folding", false)] {
            if !folds && !month.baseline {
                break;
            }
            let progress = ProgressReporter::begin(args.quiet, Some(month.hours), "{wide_bar} {percent:>3}%  {msg}");
            let (mut run, mut hours, began) = (MonthRun::new(month, &runtime, folds), BTreeMap::new(), Instant::now());
            for hour in (0..=month.hours).take_while(|_| !is_stopped()) {
                let is_measured =
                    matches!(hour, 2 | 4 | SETTLED_HOUR | 12 | 24) || hour % 48 == 0 || hour == month.hours;
                let samples = run.hour(is_measured).with_context(|| format!("{name}, in hour {hour}"))?;
                if is_measured {
                    let mean = |index: usize| samples.iter().map(|it| it[index]).sum::<f64>() / samples.len() as f64;
                    hours
                        .insert(hour, METRICS.iter().zip(0..).map(|((name, _), index)| (*name, mean(index))).collect());
                }
                let [done_s, total_s] = [hour, month.hours].map(|hours| hours as f64 * 3_600.0);
                let line = || progress_line(done_s, total_s, began.elapsed().as_secs_f64(), month.replicas as usize);
                progress.update(hour, || format!("{name}: {}", line()));
            }
            progress.end();
            runs.push(MonthHistory { name, increments: run.increments(), hours });
        }
        let component = runtime.component_hash().to_owned();
        Ok(MonthReport { scenario: self, component, note: args.note.clone(), interrupted: is_stopped(), runs })
    }
}

impl Month {
    /// Applies the command-line overrides and validates the settings.
    fn apply(&mut self, args: &RunArgs) -> Result<(), String> {
        if args.overlay.is_some() {
            return Err(
                "cannot use --overlay: a scenario with a [month] table defines no overlays (peer-to-peer topologies)"
                    .to_owned(),
            );
        }
        self.seed = args.seed.unwrap_or(self.seed);
        self.replicas = args.replicas.unwrap_or(self.replicas);
        self.hours = args.seconds.map_or(self.hours, |seconds| (seconds / 3_600.0) as u64);
        within("month.hours", self.hours, SETTLED_HOUR as f64..=8_760.0)?;
        within("month.replicas", self.replicas, 2.0..=20.0)?;
        within("month.rewrite_hours", self.rewrite_hours, 0.1..=1e6)
    }
}

impl MonthReport {
    /// Formats one Markdown table per run, comparing [`SETTLED_HOUR`] with the last hour.
    fn table(&self) -> String {
        let row = |title: &str, [early, late, ratio]: [String; 3]| {
            format!("| {title:26} | {early:>13} | {late:>13} | {ratio:>7} |\n")
        };
        let tables = self.runs.iter().filter_map(|run| {
            let (early, (last, late)) = (run.hours.get(&SETTLED_HOUR)?, run.hours.last_key_value()?);
            let head =
                row(run.name, [format!("after {SETTLED_HOUR} h"), format!("after {last} h"), "ratio".to_owned()]);
            let rule = row(&"-".repeat(26), [13, 13, 7].map(|width| "-".repeat(width)));
            let rows = METRICS.map(|(name, title)| {
                let unit = Unit::of(name);
                let format_value = |value: f64| unit.format(if unit == Unit::Count { value.round() } else { value });
                row(
                    title,
                    [format_value(early[name]), format_value(late[name]), format!("{:.2}", late[name] / early[name])],
                )
            });
            Some(format!("{head}{rule}{}\nAll counters were exact: {} increments.\n", rows.concat(), run.increments))
        });
        tables.collect::<Vec<_>>().join("\n")
    }

    fn plot(&self) -> anyhow::Result<String> {
        panels(&METRICS.map(|(name, title)| {
            let series = self.runs.iter().map(|run| Series {
                name: run.name.to_owned(),
                points: run.hours.iter().map(|(hour, means)| (*hour as f64 / 24.0, means[name])).collect(),
                style: SeriesStyle::Line,
            });
            let (x, y) = (("days", Unit::Count), Unit::of(name));
            Curves { title: title.to_owned(), x, y, series: series.collect(), note: String::new() }
        }))
    }
}
