//! The versioned JSON report of a run.
//!
//! Every field except `wall` is determined by the scenario, the seed and the component.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::Context;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::broker::Flow;
use super::clients::{VIEW_PATH, number, stock_name, texts};
use super::coordinator::ModelCoordinator;
use super::measure::{DurationSummary, Interval};
use super::message::ModelRouteKind;
use super::published::PublishedResult;
use super::run::CompletedRun;
use crate::InvalidExperimentInput;

/// Version of the report format. Increment it when a metric is removed or changes its meaning.
const SCHEMA: u32 = 1;

/// A disclaimer included in every report, so that results are not mistaken for cloud measurements.
const DISCLAIMER: &str = "Each replica was a real instance of the component. The broker, network, platform, clients and time were simulated.";

/// The results of one run.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct ExperimentReport {
    pub schema: u32,
    pub nature: String,
    pub version: String,
    pub component: String,
    /// Whether the run was interrupted, in which case the metrics cover only the completed part.
    pub interrupted: bool,
    /// Length of the measured period, in virtual seconds.
    pub counted_s: f64,
    /// The scalar metrics, which `dayfly experiment compare` lists.
    pub figures: ReportMetrics,
    pub trace: String,
    pub scenario: Value,
    pub ways: BTreeMap<String, Directions>,
    pub convergence: DurationSummary,
    pub staleness: DurationSummary,
    pub fills: DurationSummary,
    pub distributions: Distributions,
    pub series: Vec<Interval>,
    pub published: Vec<PublishedResult>,
    /// Untyped sections such as `requests`, `broker`, `platform` and `cost`. They include `wall`,
    /// which holds real resource use and differs between runs.
    #[serde(flatten)]
    pub rest: BTreeMap<String, Value>,
}

/// Scalar metrics, sorted by name. Each name includes its unit.
pub type ReportMetrics = BTreeMap<String, f64>;

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Directions {
    pub published: Flow,
    pub delivered: Flow,
}

/// Percentiles 0 to 100 of the measured durations, in milliseconds. A list is empty if there were
/// no samples.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Distributions {
    /// Time until all awake replicas had seen a write.
    pub convergence_ms: Vec<f64>,
    /// Time until a given other replica had seen a write.
    pub staleness_ms: Vec<f64>,
    /// Time until a new replica had finished bootstrapping.
    pub fill_ms: Vec<f64>,
}

impl ExperimentReport {
    pub fn read(path: &str) -> anyhow::Result<Self> {
        let text = fs::read_to_string(path).with_context(|| path.to_owned())?;
        let report: Self = serde_json::from_str(&text)
            .map_err(|error| InvalidExperimentInput(format!("{path} is not an experiment report: {error}")))?;
        if report.schema != SCHEMA {
            let message =
                format!("{path} has report schema {}, but this version of dayfly reads schema {SCHEMA}", report.schema);
            return Err(InvalidExperimentInput(message).into());
        }
        Ok(report)
    }
}

fn final_replica_metrics(run: &mut CompletedRun) -> ReportMetrics {
    let mut figures = ReportMetrics::new();
    let mut roots = BTreeSet::new();
    let (mut living, mut awake, mut complete, mut memory, mut repair_requests) = (0, 0, 0, 0, 0);
    for node in run.nodes.iter_mut().filter(|node| !node.is_dead()) {
        let (memory_bytes, is_awake, is_complete) = (node.memory_bytes(), node.is_awake(), node.is_complete());
        let Some((200, body)) = node.inspect("/v1/status") else { continue };
        let status: Value = serde_json::from_slice(&body).unwrap_or_default();
        let field = |name: &str| status[name].as_u64().unwrap_or_default();
        living += 1;
        memory += memory_bytes;
        awake += u64::from(is_awake);
        complete += u64::from(is_complete);
        repair_requests += status["repair"]["asked"].as_u64().unwrap_or_default();
        if is_awake {
            roots.insert(status["root"].to_string());
        }
        for (name, value) in [
            ("entries", field("entries")),
            ("context_writers", field("writers")),
            ("members", field("members")),
            ("store_bytes", field("store_bytes")),
            ("memory_bytes", memory_bytes),
        ] {
            let most = figures.entry(format!("replica_{name}_max")).or_insert(0.0);
            *most = most.max(value as f64);
        }
    }
    let counts = [
        ("replicas_living", living),
        ("replicas_awake", awake),
        ("replicas_complete", complete),
        ("replicas_roots", roots.len() as u64),
        ("replicas_memory_bytes", memory),
        ("repair_asked", repair_requests),
    ];
    figures.extend(counts.map(|(name, count)| (name.to_owned(), count as f64)));
    figures
}

/// Returns the impression limit and each advertisement's final impression count. Grow-only counters
/// are read from a bootstrapped replica. With bounded counters, the clients' successful decrements
/// are counted instead, because the counter's value would hide any excess over the limit.
fn advertisements(run: &mut CompletedRun) -> (u64, Vec<u64>) {
    let Some((count, limit)) = run.coordinator.clients.advertised() else { return (0, Vec::new()) };
    let sold = &run.coordinator.clients.decrements;
    if !sold.is_empty() {
        return (limit, (0..count).map(|number| sold.get(&stock_name(number)).copied().unwrap_or(0)).collect());
    }
    let Some(node) = run.nodes.iter_mut().find(|node| node.is_complete()) else { return (0, Vec::new()) };
    let mut shown = |advertisement| match node.inspect(&format!("/v1/data/gcounter/shown-{advertisement}")) {
        Some((200, body)) => number(&body),
        Some(_) | None => 0,
    };
    (limit, (0..count).map(&mut shown).collect())
}

/// Returns the largest number of advertisements left in any replica's view, or `None` if the view
/// does not exist.
fn offered(run: &mut CompletedRun) -> Option<usize> {
    let views = run.nodes.iter_mut().filter_map(|node| node.inspect(VIEW_PATH));
    views.filter(|(status, _)| *status == 200).map(|(_, body)| texts(&body).len()).max()
}

pub fn report(run: &mut CompletedRun, note: Option<&str>) -> anyhow::Result<ExperimentReport> {
    let mut figures = final_replica_metrics(run);
    let (limit, shown) = advertisements(run);
    figures.extend(offered(run).map(|left| ("advertisements_left".to_owned(), left as f64)));
    let ModelCoordinator { metrics: books, broker, platform, .. } = &run.coordinator;
    let (waiting, unacknowledged) = broker.waiting();
    let accounted = broker.stats().accounts_for(waiting + unacknowledged);
    let stats = broker.stats().since(&books.before);
    let cost = platform.cost(run.now);
    let convergence = books.visibility.convergence.summary();
    let staleness = books.visibility.staleness.summary();
    let distributions = Distributions {
        convergence_ms: books.visibility.convergence.percentiles_ms(),
        staleness_ms: books.visibility.staleness.percentiles_ms(),
        fill_ms: books.bootstraps.percentiles_ms(),
    };
    let directions = |way: ModelRouteKind| {
        let (published, delivered) = (stats.published[way as usize], stats.delivered[way as usize]);
        (way.name().to_owned(), Directions { published, delivered })
    };

    let mut set = |name: &str, value: f64| figures.insert(name.to_owned(), value);
    let sum = |flows: &[Flow]| flows.iter().sum::<Flow>();
    let others = sum(&stats.delivered).since(stats.delivered_own);
    let mut flows = vec![
        ("published", sum(&stats.published)),
        ("delivered", sum(&stats.delivered)),
        ("delivered_to_others", others),
    ];
    if run.scenario.active_overlay().is_none() {
        // This metric counts every message addressed to a single replica as repair traffic. In a
        // gossip topology, ordinary deltas are also addressed to single replicas and would be
        // miscounted, so the metric is omitted there.
        flows.push((
            "repair_delivered",
            sum(&stats.delivered[ModelRouteKind::One as usize..=ModelRouteKind::Anyone as usize]),
        ));
    }
    for (name, flow) in flows {
        set(&format!("{name}_messages"), flow.messages as f64);
        set(&format!("{name}_bytes"), flow.bytes as f64);
        set(&format!("{name}_elements"), flow.elements as f64);
    }
    for (name, summary) in
        [("convergence", convergence), ("staleness", staleness), ("fill", books.bootstraps.summary())]
    {
        set(&format!("{name}_count"), summary.count as f64);
        set(&format!("{name}_p50_ms"), summary.p50_ms);
        set(&format!("{name}_p99_ms"), summary.p99_ms);
        set(&format!("{name}_max_ms"), summary.max_ms);
    }
    set("convergence_unseen_writes", books.visibility.open() as f64);
    set("staleness_asleep", books.visibility.gone as f64);
    set("fill_periods_max", f64::from(books.bootstrap_periods_max));
    set("invocations", platform.stats.invocations as f64);
    if let Some(cost) = cost {
        set("cost_gb_s", cost.gb_s);
        set("cost_usd", cost.usd);
        set("cost_usd_a_month", cost.usd_a_month);
        set("cost_usd_a_month_beyond_free", cost.usd_a_month_beyond_free);
    }
    if let Some(frozen) = platform.frozen_share(run.now) {
        set("frozen_percent", frozen.percent);
        if let Some((least, most)) = frozen.of_whole_lives {
            set("frozen_percent_min", least);
            set("frozen_percent_max", most);
        }
    }
    if !shown.is_empty() {
        set("overcount", shown.iter().map(|shown| shown.saturating_sub(limit)).sum::<u64>() as f64);
        set("shown", shown.iter().sum::<u64>() as f64);
    }

    let series = books.series.iter().enumerate().map(|(index, interval)| Interval {
        staleness: books.visibility.staleness_in(index as u64),
        ..interval.clone()
    });
    let requests = std::iter::zip(run.scenario.clients.iter().map(|spec| &spec.name), &books.requests);
    let advertisements = shown.iter().map(|shown| json!({ "wanted": limit, "shown": shown }));
    let rest = json!({
        "requests": requests.collect::<BTreeMap<_, _>>(),
        "broker": stats,
        // These message counts cover the whole run, whereas the `broker` section excludes the
        // warm-up.
        "copies": { "accounted": accounted, "waiting": waiting, "unacknowledged": unacknowledged },
        "platform": platform.stats,
        "cost": cost,
        "advertisements": advertisements.collect::<Vec<_>>(),
        "lost_reasons": books.lost_reasons,
        "wall": {
            "seconds": (run.took.as_secs_f64() * 1_000.0).round() / 1_000.0,
            "processor_seconds": cpu_seconds(),
            "threads": run.threads,
            "calls": run.nodes.iter().map(|node| node.calls).sum::<u64>(),
            "windows": run.windows.0,
            "turns": run.windows.1,
            "note": note,
            "memory_peak_bytes": fs::read_to_string("/proc/self/status").ok().as_deref().and_then(memory_peak_bytes),
        },
    });
    Ok(ExperimentReport {
        schema: SCHEMA,
        nature: DISCLAIMER.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        component: run.component_hash.clone(),
        interrupted: run.interrupted,
        counted_s: (run.now.as_s() - run.scenario.warmup_s).max(0.0),
        figures,
        trace: run.trace().to_string(),
        scenario: serde_json::to_value(&run.scenario)?,
        ways: ModelRouteKind::ALL.into_iter().map(directions).collect(),
        convergence,
        staleness,
        fills: books.bootstraps.summary(),
        distributions,
        series: series.collect(),
        published: run.scenario.all_published().map_err(InvalidExperimentInput)?,
        rest: serde_json::from_value(rest)?,
    })
}

/// Returns the user and system CPU time of this process in seconds, from Linux's `/proc`.
fn cpu_seconds() -> Option<f64> {
    /// `USER_HZ`, the clock tick rate used in `/proc`, which is fixed by the kernel ABI.
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The command name in parentheses may contain spaces. `utime` and `stime` are the 12th and 13th
    // fields after it.
    let times = stat.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    Some(times.map(|ticks| ticks.parse::<f64>().ok()).sum::<Option<f64>>()? / TICKS_PER_SECOND)
}

/// Returns the peak private memory of a process, given its `/proc/PID/status`. Mapped files and
/// shared memory are subtracted, because Linux counts the component's read-only data once per
/// replica. That data is a file mapping if the compiled code is cached, and shared memory if not.
fn memory_peak_bytes(status: &str) -> Option<u64> {
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib * 1_024)
    };
    Some(bytes("VmHWM:")?.saturating_sub(bytes("RssShmem:")? + bytes("RssFile:")?))
}

#[cfg(test)]
mod tests {
    use super::memory_peak_bytes;

    #[test]
    fn peak_memory_does_not_depend_on_how_the_component_is_mapped() {
        for (file, shared) in [(300, 0), (20, 280)] {
            let status = format!("VmHWM:\t 1000 kB\nRssFile:\t {file} kB\nRssShmem:\t {shared} kB\n");
            assert_eq!(memory_peak_bytes(&status), Some(700 * 1_024));
        }
    }
}
