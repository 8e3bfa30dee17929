//! Formats the results as a table, with one row per metric and one column per case.

use std::fmt::Write;

use crate::percentiles::DurationPercentiles;
use crate::results::{AnomalyCounts, CaseResults, TrafficPerWrite};

/// A row label and the function that extracts the row's value.
type TrafficRow = (&'static str, fn(TrafficPerWrite) -> f64);

const LABEL_WIDTH: usize = 37;
const COLUMN_WIDTH: usize = 9;

/// Renders the results table for `cases`.
pub fn table(cases: &[CaseResults]) -> String {
    let mut table = DisseminationTable { cases, text: String::new() };
    table.line("replicas", |case| case.replicas.to_string());
    table.line("", |case| case.way.clone());
    table.heading("single writes, ms");
    table.line("  writes timed", |case| or_none(case.latency.to_all, |percentiles| percentiles.samples.to_string()));
    table.percentiles("  response time", |case| case.latency.to_confirmed);
    table.percentiles("  response until all have it", |case| case.latency.confirmed_to_all);
    table.percentiles("  time until all have it", |case| case.latency.to_all);
    table.heading("traffic of a single write");
    table.cost(|case| case.spaced);
    table.heading("under load");
    table.line("  clients", |case| case.load.clients.to_string());
    table.line("  confirmed writes per second", |case| number(case.load.confirmed_a_second));
    table.line("  replicated writes per second", |case| or_none(case.load.everywhere_a_second, number));
    table.percentiles("  response time, ms", |case| case.load.to_confirmed);
    table.line("  time to converge, s", |case| or_none(case.load.catch_up_s, number));
    table.line("  further time until idle, s", |case| or_none(case.load.rest_s, number));
    table.line("  messages undelivered at the end", |case| case.load.waiting.to_string());
    table.line("  longest broadcast gap, ms", |case| number(case.load.longest_pause_ms));
    table.line("  writes rejected", |case| case.load.refused.to_string());
    table.line("  repair requests", |case| case.load.repairs_asked.to_string());
    table.cost(|case| Some(case.load.cost));
    table.heading("should be zero");
    table.anomalies("  repair requests without load", |anomalies| anomalies.repairs_at_leisure);
    table.anomalies("  frames failed or returned", |anomalies| anomalies.unsent);
    table.anomalies("  messages redelivered", |anomalies| anomalies.redelivered);
    table.anomalies("  messages never delivered", |anomalies| anomalies.undelivered);
    table.anomalies("  broker reconnections", |anomalies| anomalies.reconnections);
    table.anomalies("  process pauses over 2 s", |anomalies| anomalies.freeze_gaps);
    table.heading("benchmark duration, s");
    table.line("  cluster startup", |case| number(case.start_s));
    table.line("  total", |case| number(case.took_s));
    table.text
}

struct DisseminationTable<'a> {
    cases: &'a [CaseResults],
    text: String,
}

impl DisseminationTable<'_> {
    fn heading(&mut self, heading: &str) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.text, "{heading}");
    }

    fn line(&mut self, label: &str, cell: impl Fn(&CaseResults) -> String) {
        let _ = write!(self.text, "{label:<LABEL_WIDTH$}");
        for case in self.cases {
            let _ = write!(self.text, " {:>COLUMN_WIDTH$}", cell(case));
        }
        self.text.push('\n');
    }

    fn percentiles(&mut self, label: &str, percentiles: impl Fn(&CaseResults) -> Option<DurationPercentiles>) {
        self.line(&format!("{label}, p50"), |case| {
            or_none(percentiles(case), |percentiles| number(percentiles.p50_ms))
        });
        self.line(&format!("{label}, p99"), |case| {
            or_none(percentiles(case), |percentiles| number(percentiles.p99_ms))
        });
    }

    fn cost(&mut self, cost: impl Fn(&CaseResults) -> Option<TrafficPerWrite>) {
        let quantities: [TrafficRow; 5] = [
            ("  messages published per write", |cost| cost.published),
            ("  messages delivered per write", |cost| cost.delivered),
            ("  bytes published per write", |cost| cost.published_bytes),
            ("  bytes delivered per write", |cost| cost.delivered_bytes),
            ("    of which repair", |cost| cost.repair_bytes),
        ];
        for (label, quantity) in quantities {
            self.line(label, |case| or_none(cost(case), |cost| number(quantity(cost))));
        }
    }

    fn anomalies(&mut self, label: &str, count: impl Fn(&AnomalyCounts) -> u64) {
        self.line(label, |case| count(&case.trouble).to_string());
    }
}

fn or_none<T>(value: Option<T>, format: impl Fn(T) -> String) -> String {
    value.map_or_else(|| "none".to_owned(), format)
}

/// Formats `value` with up to three decimals, using fewer as the value grows.
fn number(value: f64) -> String {
    match value {
        value if value < 0.000_5 => "0".to_owned(),
        value if value < 1.0 => format!("{value:.3}"),
        value if value < 10.0 => format!("{value:.2}"),
        value if value < 100.0 => format!("{value:.1}"),
        value => format!("{value:.0}"),
    }
}
