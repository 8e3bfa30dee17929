//! Renders reports as one self-contained HTML page, without scripts or external resources. The
//! output depends only on the reports, and is also well-formed XML.

mod plot;
mod plots;
mod unit;

use std::collections::BTreeSet;
use std::fmt::Write;

use quick_xml::escape::escape;
use serde_json::Value;

pub use self::plot::{Curves, Series, SeriesStyle, panels};
pub use self::unit::Unit;
use super::compare::format_number;
use super::published::{PublishedResult, distinct};
use super::report::ExperimentReport;
use super::scenario::ExperimentScenario;
use crate::InvalidExperimentInput;

/// The start of every page. Its content security policy blocks all external resources.
const HEAD: &str = r#"<!DOCTYPE html>
<html lang="en">
<head>
<meta charset="utf-8"/>
<meta name="viewport" content="width=device-width, initial-scale=1"/>
<meta name="color-scheme" content="light dark"/>
<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'"/>
"#;

const STYLE: &str = include_str!("page/style.css");

pub struct PageReport {
    report: ExperimentReport,
    scenario: ExperimentScenario,
    name: String,
}

impl PageReport {
    pub fn of(report: ExperimentReport, path: &str) -> Result<Self, InvalidExperimentInput> {
        let scenario: ExperimentScenario = serde_json::from_value(report.scenario.clone()).map_err(|error| {
            InvalidExperimentInput(format!(
                "{path}: its scenario cannot be read ({error}); repeat the run with this version of dayfly"
            ))
        })?;
        Ok(Self { report, scenario, name: String::new() })
    }

    /// Sorts the reports by title, cluster size and seed, and labels each with its position in that
    /// order.
    pub fn sorted(mut sheets: Vec<Self>) -> Vec<Self> {
        sheets.sort_by_cached_key(|sheet| {
            (sheet.scenario.title.clone(), sheet.scenario.replicas(), sheet.scenario.seed, sheet.report.trace.clone())
        });
        for (sheet, number) in sheets.iter_mut().zip(1..) {
            let scenario = &sheet.scenario;
            let overlay = scenario.overlay.as_ref().map(|name| format!(", over the {name}")).unwrap_or_default();
            sheet.name = format!("{number}: {} replicas, seed {}{overlay}", scenario.replicas(), scenario.seed);
        }
        sheets
    }

    fn heading(&self) -> String {
        let interrupted = if self.report.interrupted { ", interrupted" } else { "" };
        format!(
            "{} ({} replicas, seed {}{interrupted})",
            self.scenario.title,
            self.scenario.replicas(),
            self.scenario.seed
        )
    }
}

/// Escapes `text` for XML and removes characters that XML cannot represent.
fn escaped(text: &str) -> String {
    let is_allowed = |c: &char| matches!(c, '\n' | '\t') || !(c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}'));
    escape(text.chars().filter(is_allowed).collect::<String>()).into_owned()
}

pub fn page(sheets: &[PageReport]) -> anyhow::Result<String> {
    let title = match sheets {
        [sheet] => sheet.heading(),
        _ => format!("{} experiments", sheets.len()),
    };
    let mut out = opening(&title);
    if let Some(first) = sheets.first() {
        paragraph(&mut out, "nature", &first.report.nature);
    }
    match sheets {
        [sheet] => {
            paragraph(&mut out, "about", &sheet.scenario.about);
            facts(&mut out, sheet);
            section(&mut out, "Plots", &(plots::published(sheets)? + &plots::single_report_plots(sheet)?));
        }
        _ => {
            list(&mut out, sheets);
            section(&mut out, "Compared", &(plots::published(sheets)? + &plots::comparison_plots(sheets)?));
        }
    }
    figures(&mut out, sheets);
    published(&mut out, sheets);
    for sheet in sheets {
        if sheets.len() > 1 {
            let _ = writeln!(
                out,
                "<details>\n<summary>{}</summary>",
                escaped(&format!("{}: {}", sheet.name, sheet.scenario.title))
            );
            paragraph(&mut out, "about", &sheet.scenario.about);
            facts(&mut out, sheet);
            section(&mut out, "Plots", &plots::single_report_plots(sheet)?);
        }
        rest(&mut out, sheet);
        let text = toml::to_string_pretty(&sheet.scenario)?;
        let _ = writeln!(out, "<h2>Scenario, including defaults</h2>\n<pre>{}</pre>", escaped(&text));
        if sheets.len() > 1 {
            out.push_str("</details>\n");
        }
    }
    out.push_str("</body>\n</html>\n");
    Ok(out)
}

/// Renders a page with one SVG image and a block of preformatted text.
pub fn plain_page(title: &str, svg: &str, text: &str) -> String {
    format!("{}{svg}<pre>{}</pre>\n</body>\n</html>\n", opening(title), escaped(text))
}

fn opening(title: &str) -> String {
    let title = escaped(title);
    format!("{HEAD}<title>{title}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n<h1>{title}</h1>\n")
}

fn paragraph(out: &mut String, class: &str, text: &str) {
    if !text.is_empty() {
        // Writing to a `String` cannot fail, so this module ignores the result of `writeln!`.
        let _ = writeln!(out, "<p class=\"{class}\">{}</p>", escaped(text));
    }
}

fn section(out: &mut String, title: &str, plots: &str) {
    let _ = writeln!(out, "<h2>{title}</h2>\n<div class=\"plots\">\n{plots}</div>");
}

/// A table row: its heading and its cells.
type HtmlRow = (String, Vec<String>);

fn row((head, cells): HtmlRow) -> String {
    let cells: String = cells.iter().map(|cell| format!("<td>{}</td>", escaped(cell))).collect();
    format!("<tr><th scope=\"row\">{}</th>{cells}</tr>\n", escaped(&head))
}

fn table(out: &mut String, head: &[&str], rows: impl Iterator<Item = HtmlRow>) {
    let head: String = head.iter().map(|cell| format!("<th scope=\"col\">{}</th>", escaped(cell))).collect();
    let rows: String = rows.map(row).collect();
    let _ = writeln!(
        out,
        "<div class=\"wide\">\n<table>\n<thead><tr>{head}</tr></thead>\n<tbody>\n{rows}</tbody>\n</table>\n</div>"
    );
}

/// Writes a table of the parameters needed to reproduce the run, such as the seed and component
/// hash.
fn facts(out: &mut String, sheet: &PageReport) {
    let report = &sheet.report;
    let facts = [
        ("seed", sheet.scenario.seed.to_string()),
        ("replicas", sheet.scenario.replicas().to_string()),
        ("measured", format!("{} s of virtual time", report.counted_s)),
        ("program", format!("dayfly {}", report.version)),
        ("component", report.component.clone()),
        ("trace", report.trace.clone()),
    ];
    let rows: String = facts.map(|(name, value)| row((name.to_owned(), vec![value]))).concat();
    let _ = writeln!(out, "<table class=\"facts\">\n<tbody>\n{rows}</tbody>\n</table>");
}

fn list(out: &mut String, sheets: &[PageReport]) {
    let rows = sheets.iter().map(|PageReport { report, scenario, name }| {
        let title = format!("{}{}", scenario.title, if report.interrupted { " (interrupted)" } else { "" });
        let component = report.component.chars().take(12).collect();
        (name.clone(), vec![title, report.version.clone(), component, report.trace.clone()])
    });
    table(out, &["experiment", "title", "program", "component", "trace"], rows);
}

fn figures(out: &mut String, sheets: &[PageReport]) {
    let names: BTreeSet<&String> = sheets.iter().flat_map(|sheet| sheet.report.figures.keys()).collect();
    let columns = sheets.iter().map(|sheet| if sheets.len() == 1 { "value" } else { &sheet.name });
    let head: Vec<&str> = std::iter::once("metric").chain(columns).collect();
    let row = |name: &String| {
        let values = sheets.iter().map(|sheet| sheet.report.figures.get(name).copied());
        (name.clone(), values.map(|value| value.map_or_else(|| "-".to_owned(), format_number)).collect())
    };
    out.push_str("<h2>All metrics</h2>\n");
    table(out, &head, names.into_iter().map(row));
}

/// Writes a table that compares each published result with the run of the same cluster size.
fn published(out: &mut String, sheets: &[PageReport]) {
    let all = distinct(sheets.iter().flat_map(|sheet| &sheet.report.published));
    if all.is_empty() {
        return;
    }
    let row = |theirs: &PublishedResult| {
        let is_comparable = |sheet: &&PageReport| {
            theirs.replicas.is_none_or(|replicas| replicas == sheet.scenario.replicas())
                && sheet.report.published.contains(theirs)
        };
        // Several runs may be compared with this published result. Choose the run that lists the
        // fewest published results: a run that lists only the results for its own gossip topology
        // is the closest match.
        let ours = sheets.iter().filter(is_comparable).min_by_key(|sheet| sheet.report.published.len());
        let ours = ours.and_then(|sheet| sheet.report.figures.get(&theirs.figure));
        let ratio = ours.filter(|ours| **ours > 0.0).map(|ours| format!("{:.2}", theirs.value / ours));
        let cells = vec![
            theirs.of.clone(),
            theirs.replicas.map_or_else(String::new, |replicas| replicas.to_string()),
            format_number(theirs.value),
            ours.map_or_else(|| "-".to_owned(), |ours| format_number(*ours)),
            ratio.unwrap_or_else(|| "-".to_owned()),
            theirs.source.clone(),
        ];
        (theirs.figure.clone(), cells)
    };
    out.push_str("<h2>Published results</h2>\n");
    let head = ["metric", "configuration", "replicas", "published", "Dayfly", "published / Dayfly", "source"];
    table(out, &head, all.into_iter().map(row));
}

/// Writes a table of the report's remaining fields, one row per value.
fn rest(out: &mut String, sheet: &PageReport) {
    out.push_str("<h2>Other report fields</h2>\n");
    // Omit the `wall` section (real time and memory use), which differs between runs, so that the
    // page is reproducible.
    let report = sheet.report.rest.iter().filter(|(name, _)| *name != "wall");
    table(out, &["name", "value"], report.flat_map(|(name, value)| values(name, value)));
}

fn values(name: &str, value: &Value) -> Vec<HtmlRow> {
    let text = match value {
        Value::Object(members) => {
            return members.iter().flat_map(|(member, value)| values(&format!("{name}.{member}"), value)).collect();
        }
        Value::Array(items) => {
            let items = items.iter().enumerate();
            return items.flat_map(|(index, value)| values(&format!("{name}[{index}]"), value)).collect();
        }
        Value::String(text) => text.clone(),
        Value::Number(number) => number.as_f64().map_or_else(|| number.to_string(), format_number),
        Value::Bool(_) | Value::Null => value.to_string(),
    };
    vec![(name.to_owned(), vec![text])]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaping_removes_invalid_xml_characters() {
        assert_eq!(escaped("a\u{0}\u{b}<b>\n\"&'\u{ffff}é"), "a&lt;b&gt;\n&quot;&amp;&apos;é");
    }
}
