//! Selects the plots of an HTML page: detailed plots for one report, and comparisons for several.

use std::collections::{BTreeMap, BTreeSet};

use super::PageReport;
use super::plot::{Bar, Bars, Curves, Series, SeriesStyle};
use super::unit::Unit;
use crate::broker::Flow;
use crate::measure::{DurationSummary, Interval};
use crate::message::ModelRouteKind;
use crate::published::{PublishedResult, distinct};

/// Maximum number of points in a time series. Adjacent intervals are merged to stay within it.
const POINTS_MAX: usize = 300;

/// A plot title and the names of the metrics in that plot.
type MetricGroup = (&'static str, &'static [&'static str]);

/// Traffic and latency metrics, used only to compare reports. A single report has more detailed
/// plots of them.
const TRAFFIC_AND_LATENCY: &[MetricGroup] = &[
    ("Bytes", &["delivered_bytes", "delivered_to_others_bytes", "published_bytes", "repair_delivered_bytes"]),
    ("Messages", &["delivered_messages", "published_messages", "repair_delivered_messages"]),
    ("Convergence time", &["convergence_p50_ms", "convergence_p99_ms", "convergence_max_ms"]),
    ("Staleness at other replicas", &["staleness_p50_ms", "staleness_p99_ms", "staleness_max_ms"]),
];
const OTHER_METRICS: &[MetricGroup] = &[
    ("Elements", &["delivered_elements", "delivered_to_others_elements", "published_elements"]),
    ("Final memory use (maximum per replica)", &["replica_memory_bytes_max", "replica_store_bytes_max"]),
    (
        "Final entries, writers and members (maximum per replica)",
        &["replica_entries_max", "replica_context_writers_max", "replica_members_max"],
    ),
    ("Monthly cost", &["cost_usd_a_month", "cost_usd_a_month_beyond_free"]),
    ("Overcount", &["overcount"]),
];

fn label(metric: &str) -> String {
    metric.replace('_', " ")
}

pub fn single_report_plots(sheet: &PageReport) -> anyhow::Result<String> {
    let bytes = routes(sheet, "Bytes by route", Unit::Bytes, |flow| flow.bytes);
    let messages = routes(sheet, "Messages by route", Unit::Count, |flow| flow.messages);
    let mut plots = vec![bytes.html()?, messages.html()?, summaries(sheet).html()?];
    for curves in [distribution(sheet), staleness(sheet), traffic(sheet), replicas(sheet)] {
        plots.push(curves.html()?);
    }
    for (title, metrics) in OTHER_METRICS {
        plots.push(bars(sheet, title, metrics).html()?);
    }
    Ok(plots.into_iter().flatten().collect())
}

pub fn comparison_plots(sheets: &[PageReport]) -> anyhow::Result<String> {
    let mut plots = Vec::new();
    for (title, metrics) in TRAFFIC_AND_LATENCY.iter().chain(OTHER_METRICS) {
        if let Some(series) = by_replicas(sheets, metrics) {
            let title = format!("{title} by cluster size");
            plots.push(curves(&title, ("replicas", Unit::Count), Unit::of(metrics[0]), series).html()?);
            continue;
        }
        for (kind, metric) in metrics.iter().enumerate() {
            let bar = |sheet: &PageReport| Some(Bar::new(&sheet.name, *sheet.report.figures.get(*metric)?, kind));
            let rows = sheets.iter().filter_map(bar).filter(|row| row.value > 0.0);
            plots.push(Bars::new(format!("{title}: {}", label(metric)), Unit::of(metric), rows).html()?);
        }
    }
    Ok(plots.into_iter().flatten().collect())
}

/// Returns one series per metric over cluster size, or `None` unless the reports are different
/// sizes of the same scenario.
fn by_replicas(sheets: &[PageReport], metrics: &[&str]) -> Option<Vec<Series>> {
    let first = sheets.first()?;
    let is_one = sheets.iter().all(|sheet| sheet.scenario.title == first.scenario.title);
    let sizes: BTreeMap<u32, &PageReport> = sheets.iter().map(|sheet| (sheet.scenario.replicas(), sheet)).collect();
    if !is_one || sizes.len() < 2 || sizes.len() != sheets.len() {
        return None;
    }
    let series = metrics.iter().map(|metric| {
        let point =
            |(replicas, sheet): (&u32, &&PageReport)| Some((f64::from(*replicas), *sheet.report.figures.get(*metric)?));
        Series { name: label(metric), points: sizes.iter().filter_map(point).collect(), style: SeriesStyle::Dotted }
    });
    Some(series.filter(|series| series.points.iter().any(|point| point.1 > 0.0)).collect())
}

pub fn published(sheets: &[PageReport]) -> anyhow::Result<String> {
    let all = distinct(sheets.iter().flat_map(|sheet| &sheet.report.published));
    let mut names: Vec<&str> = all.iter().map(|published| published.figure.as_str()).collect();
    names.dedup();
    let mut plots = Vec::new();
    for name in names {
        let theirs: Vec<&PublishedResult> = all.iter().filter(|published| published.figure == name).copied().collect();
        let curves = published_curves(sheets, name, &theirs);
        // Skip the bar chart if curves over several cluster sizes already show the same data.
        let sizes: BTreeSet<u32> = sheets.iter().map(|sheet| sheet.scenario.replicas()).collect();
        if curves.is_none() || sizes.len() == 1 {
            plots.push(published_rows(sheets, name, &theirs).html()?);
        }
        if let Some(curves) = curves {
            plots.push(curves.html()?);
        }
    }
    Ok(plots.into_iter().flatten().collect())
}

/// Returns a caption with the sources of the published results and the duration of our runs, since
/// a shortened run is not comparable with a published one.
fn sources(sheets: &[PageReport], theirs: &[&PublishedResult]) -> String {
    let sources: BTreeSet<&str> = theirs.iter().map(|published| published.source.as_str()).collect();
    let mut counted: Vec<f64> = sheets.iter().map(|sheet| sheet.report.counted_s).collect();
    counted.sort_by(f64::total_cmp);
    counted.dedup();
    let counted: Vec<String> = counted.iter().map(f64::to_string).collect();
    let sources = Vec::from_iter(sources).join("; ");
    format!("Dashed: published by {sources}. Dayfly: measured over {} s of virtual time.", counted.join(", "))
}

fn ours(sheets: &[PageReport], name: &str) -> BTreeMap<String, Vec<(f64, f64)>> {
    let mut ours: BTreeMap<String, Vec<(f64, f64)>> = BTreeMap::new();
    for sheet in sheets {
        if let Some(value) = sheet.report.figures.get(name) {
            let points = ours.entry(sheet.scenario.title.clone()).or_default();
            points.push((f64::from(sheet.scenario.replicas()), *value));
        }
    }
    ours.values_mut().for_each(|points| points.sort_by(|one, other| one.0.total_cmp(&other.0)));
    ours
}

/// Plots published and measured values of a metric over cluster size. Returns `None` if no
/// published configuration has results for several sizes.
fn published_curves(sheets: &[PageReport], name: &str, theirs: &[&PublishedResult]) -> Option<Curves> {
    let mut by_name: BTreeMap<&str, Vec<(f64, f64)>> = BTreeMap::new();
    for metric in theirs {
        if let Some(replicas) = metric.replicas {
            by_name.entry(&metric.of).or_default().push((f64::from(replicas), metric.value));
        }
    }
    by_name.retain(|_, points| points.len() > 1);
    if by_name.is_empty() {
        return None;
    }
    let ours = ours(sheets, name).into_iter().map(|(name, points)| Series { name, points, style: SeriesStyle::Dotted });
    let theirs_drawn = by_name.into_iter().map(|(of, points)| Series {
        name: format!("published: {of}"),
        points,
        style: SeriesStyle::Reference,
    });
    Some(Curves {
        title: format!("{} by cluster size, compared with published results", label(name)),
        x: ("replicas", Unit::Count),
        y: Unit::of(name),
        series: ours.chain(theirs_drawn).collect(),
        note: sources(sheets, theirs),
    })
}

/// Builds a bar chart of the measured values, followed by the published results for the same
/// cluster size in ascending order.
fn published_rows(sheets: &[PageReport], name: &str, theirs: &[&PublishedResult]) -> Bars {
    let ours = sheets.iter().filter_map(|sheet| {
        let title = if sheets.len() == 1 { "this run" } else { &sheet.name };
        Some(Bar::new(title, *sheet.report.figures.get(name)?, 0))
    });
    let mut rows: Vec<Bar> = ours.filter(|row| row.value > 0.0).collect();
    let is_of_size = |published: &&&PublishedResult| {
        let of = |replicas| sheets.iter().any(|sheet| sheet.scenario.replicas() == replicas);
        published.replicas.is_none_or(of)
    };
    let mut references: Vec<Bar> = theirs
        .iter()
        .filter(is_of_size)
        .map(|published| Bar { name: published.of.clone(), value: published.value, kind: 1, is_reference: true })
        .collect();
    references.sort_by(|one, other| one.value.total_cmp(&other.value).then_with(|| one.name.cmp(&other.name)));
    if references.is_empty() {
        rows.clear();
    }
    rows.append(&mut references);
    let title = format!("{}, compared with published results for the same cluster size", label(name));
    Bars { title, unit: Unit::of(name), rows, note: sources(sheets, theirs) }
}

fn routes(sheet: &PageReport, title: &str, unit: Unit, of: fn(&Flow) -> u64) -> Bars {
    let rows = ModelRouteKind::ALL.into_iter().filter_map(|way| sheet.report.ways.get_key_value(way.name())).flat_map(
        |(way, flows)| {
            [("published", 0, &flows.published), ("delivered", 1, &flows.delivered)]
                .map(|(direction, kind, flow)| Bar::new(format!("{direction}, {}", to(way)), of(flow) as f64, kind))
        },
    );
    Bars::new(title, unit, rows.filter(|row| row.value > 0.0))
}

fn to(way: &str) -> String {
    format!("to {}", if matches!(way, "combiner" | "log") { format!("the {way}") } else { way.to_owned() })
}

/// Builds a bar chart of the named metrics. The chart is empty if all of them are 0.
fn bars(sheet: &PageReport, title: &str, metrics: &[&str]) -> Bars {
    let value = |metric: &&str| sheet.report.figures.get(*metric).copied();
    let has_some = metrics.iter().filter_map(value).any(|value| value != 0.0);
    let rows = metrics.iter().filter_map(|metric| Some(Bar::new(label(metric), value(metric)?, 0)));
    Bars::new(title, Unit::of(metrics[0]), rows.filter(|_| has_some))
}

fn summaries(sheet: &PageReport) -> Bars {
    let summaries = [
        ("convergence", sheet.report.convergence),
        ("staleness", sheet.report.staleness),
        ("bootstrap", sheet.report.fills),
    ];
    let rows = std::iter::zip(0.., summaries).filter(|(_, (_, summary))| summary.count > 0).flat_map(
        |(kind, (name, summary))| {
            [("p50", summary.p50_ms), ("p99", summary.p99_ms), ("max", summary.max_ms)]
                .map(|(share, value)| Bar::new(format!("{name}, {share}"), value, kind))
        },
    );
    Bars::new("Convergence, staleness and bootstrap time", Unit::Milliseconds, rows)
}

/// Plots the cumulative distributions of convergence, staleness and bootstrap times.
fn distribution(sheet: &PageReport) -> Curves {
    let of = &sheet.report.distributions;
    let series = [("convergence", &of.convergence_ms), ("staleness", &of.staleness_ms), ("bootstrap", &of.fill_ms)];
    let series = series.into_iter().filter(|(_, times)| !times.is_empty()).map(|(name, times)| {
        line(name, times.iter().enumerate().map(|(percentile, ms)| (*ms, percentile as f64)).collect())
    });
    let title = "Cumulative distribution of convergence, staleness and bootstrap time";
    curves(title, ("time", Unit::Milliseconds), Unit::Percent, series.collect())
}

/// Splits the report's time series into at most `POINTS_MAX` groups of intervals. Returns each
/// group with its length in seconds.
fn intervals(sheet: &PageReport) -> Vec<(f64, &[Interval])> {
    let series = &sheet.report.series;
    let together = series.len().div_ceil(POINTS_MAX).max(1);
    let mut from = 0.0;
    let lengths = series.chunks(together).map(|chunk| {
        let to = chunk.last().map_or(from, |interval| interval.to_s);
        let length = to - std::mem::replace(&mut from, to);
        (length, chunk)
    });
    lengths.filter(|(length, _)| *length > 0.0).collect()
}

fn over_time(sheet: &PageReport, of: impl Fn(f64, &[Interval]) -> Option<f64>) -> Vec<(f64, f64)> {
    intervals(sheet).into_iter().filter_map(|(length, chunk)| Some((chunk.last()?.to_s, of(length, chunk)?))).collect()
}

fn time_plot(title: &str, y: Unit, series: Vec<Series>) -> Curves {
    curves(title, ("seconds since warm-up ended", Unit::Seconds), y, series)
}

fn curves(title: &str, x: (&'static str, Unit), y: Unit, series: Vec<Series>) -> Curves {
    Curves { title: title.to_owned(), x, y, series, note: String::new() }
}

fn line(name: impl Into<String>, points: Vec<(f64, f64)>) -> Series {
    Series { name: name.into(), points, style: SeriesStyle::Line }
}

/// Plots how long writes took to reach another replica, by time of write. Where intervals are
/// merged into one point, it shows their worst value.
fn staleness(sheet: &PageReport) -> Curves {
    let worst = |of: fn(&DurationSummary) -> f64| {
        over_time(sheet, |_, chunk| {
            let summaries = chunk.iter().filter_map(|interval| interval.staleness.as_ref());
            summaries.map(of).reduce(f64::max)
        })
    };
    let series = vec![
        line("p50", worst(|summary| summary.p50_ms)),
        line("p99", worst(|summary| summary.p99_ms)),
        line("max", worst(|summary| summary.max_ms)),
    ];
    time_plot("Staleness at other replicas, by time of write", Unit::Milliseconds, series)
}

fn traffic(sheet: &PageReport) -> Curves {
    let rate = |of: &dyn Fn(&Interval) -> u64| {
        over_time(sheet, |length, chunk| Some(chunk.iter().map(of).sum::<u64>() as f64 / length))
    };
    let mut series = vec![line("published, total", rate(&|interval| interval.published.bytes))];
    for way in ModelRouteKind::ALL {
        let of = |interval: &Interval| interval.delivered_bytes.get(way.name()).copied().unwrap_or(0);
        if sheet.report.series.iter().any(|interval| of(interval) > 0) {
            series.push(line(format!("delivered, {}", to(way.name())), rate(&of)));
        }
    }
    time_plot("Bytes per second", Unit::BytesPerSecond, series)
}

fn replicas(sheet: &PageReport) -> Curves {
    let last = |of: fn(&Interval) -> u64| over_time(sheet, |_, chunk| Some(of(chunk.last()?) as f64));
    let series =
        vec![line("alive", last(|interval| interval.replicas)), line("awake", last(|interval| interval.awake))];
    time_plot("Replicas", Unit::Count, series)
}
