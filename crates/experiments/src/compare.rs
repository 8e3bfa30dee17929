//! Formats the metrics of one or more reports side by side as a text table.

use std::collections::BTreeSet;
use std::fmt::Write;

use indicatif::HumanCount;
use serde_json::Value;

use super::published::{PublishedResult, distinct};
use super::report::ExperimentReport;

impl ExperimentReport {
    /// Formats the ratio of a result from the literature to this report's value for the same
    /// metric. Returns `None` unless the report cites that result, has the same cluster size and
    /// has a positive value.
    fn ratio_to(&self, theirs: &PublishedResult) -> Option<String> {
        let places = self.scenario.get("places").and_then(Value::as_array);
        let replicas = places.map(|places| places.iter().filter_map(|place| place.get("replicas")?.as_u64()).sum());
        let is_same_size = theirs.replicas.is_none_or(|count| replicas == Some(u64::from(count)));
        let ours = self.figures.get(&theirs.figure).filter(|ours| is_same_size && **ours > 0.0)?;
        self.published.contains(theirs).then(|| format!("x{:.3}", theirs.value / ours))
    }

    pub fn note(&self) -> Option<&str> {
        self.rest.get("wall")?.get("note")?.as_str()
    }

    fn title(&self) -> String {
        let text = |name| self.scenario.get(name).map(Value::to_string).unwrap_or_default();
        let title = self.scenario.get("title").and_then(Value::as_str).unwrap_or("?");
        let interrupted = if self.interrupted { ", interrupted" } else { "" };
        format!("{title} (seed {}{interrupted}, trace {})", text("seed"), self.trace)
    }
}

/// Formats a number for a table: integers with thousands separators, other values with three
/// decimals.
pub fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < 1e15 {
        let whole = HumanCount(number.abs() as u64);
        return if number < 0.0 { format!("-{whole}") } else { whole.to_string() };
    }
    format!("{number:.3}")
}

/// Formats a table with one row per metric and one column per report. With exactly two reports,
/// each row also shows the ratio of the second to the first.
pub fn table(reports: &[ExperimentReport]) -> String {
    let mut out = String::new();
    for (number, report) in reports.iter().enumerate() {
        // Writing to a `String` cannot fail.
        let _ = writeln!(out, "{}: {}", number + 1, report.title());
    }
    let names: BTreeSet<&String> = reports.iter().flat_map(|report| report.figures.keys()).collect();
    let width = names.iter().map(|name| name.len()).max().unwrap_or_default();
    for name in names {
        let _ = write!(out, "{name:width$}");
        for report in reports {
            let value = report.figures.get(name).map_or_else(|| "-".to_owned(), |value| format_number(*value));
            let _ = write!(out, "  {value:>18}");
        }
        if let [first, second] = reports
            && let (Some(first), Some(second)) = (first.figures.get(name), second.figures.get(name))
            && *first != 0.0
        {
            let _ = write!(out, "  x{:.3}", second / first);
        }
        out.push('\n');
    }
    let published = distinct(reports.iter().flat_map(|report| &report.published));
    let sources: BTreeSet<&String> = published.iter().map(|published| &published.source).collect();
    for source in sources {
        let _ = writeln!(out, "\nPublished by {source}, with the ratio to Dayfly's result:");
        for figure in published.iter().filter(|published| published.source == *source) {
            let _ = write!(out, "{:width$}  {:>18}", figure.figure, format_number(figure.value));
            for report in reports {
                let _ = write!(out, "  {:>9}", report.ratio_to(figure).unwrap_or_else(|| "-".to_owned()));
            }
            let _ = writeln!(out, "  {}", figure.label());
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_metrics_and_ratios() {
        let report = |bytes: f64| -> ExperimentReport {
            let mut report = serde_json::to_value(ExperimentReport::default()).expect("JSON");
            report["figures"] = serde_json::json!({ "a_bytes": bytes });
            report["scenario"] = serde_json::json!({ "title": "t", "seed": 1 });
            serde_json::from_value(report).expect("a report")
        };
        let published = PublishedResult {
            figure: "a_bytes".to_owned(),
            of: "their way".to_owned(),
            replicas: None,
            value: 9_000.0,
            source: "Them".to_owned(),
        };
        let table = table(&[ExperimentReport { published: vec![published], ..report(2_000.0) }, report(3_000.5)]);
        let last = table.lines().last().expect("there are lines");
        assert!(table.contains("\nPublished by Them, with the ratio to Dayfly's result:\na_bytes"), "{table}");
        // The second report does not reference the published result, so its column shows `-`.
        assert!(last.contains("9,000     x4.500          -") && last.ends_with("  their way"), "{table}");
        assert!(table.starts_with("1: t (seed 1, trace )\n2: t"), "{table}");
        assert!(table.contains("2,000") && table.contains("3000.500  x1.500"), "{table}");
    }
}
