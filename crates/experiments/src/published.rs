//! Results from published papers, embedded as CSV tables so that reports can be compared with them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct PublishedResult {
    /// The name of the corresponding report metric, such as `delivered_bytes`.
    pub figure: String,
    pub of: String,
    /// The cluster size of the result, or `None` if it applies to the scenario's own size.
    pub replicas: Option<u32>,
    /// The published value, in the unit of the report metric.
    pub value: f64,
    pub source: String,
}

impl PublishedResult {
    pub fn label(&self) -> String {
        self.replicas.map_or_else(|| self.of.clone(), |replicas| format!("{}, {replicas} replicas", self.of))
    }
}

/// The embedded CSV tables by name. `published/README.md` describes them.
const TABLES: &[(&str, &str)] = &[
    ("enes-icde19", include_str!("../published/enes-icde19.csv")),
    ("lasp-ppdp17", include_str!("../published/lasp-ppdp17.csv")),
];

const COLUMNS: &str = "workload,overlay,algorithm,replicas,figure,value";

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct PublishedRow<'a> {
    pub workload: &'a str,
    pub overlay: &'a str,
    pub algorithm: &'a str,
    pub replicas: u32,
    /// The name of the report metric that this result corresponds to.
    pub figure: &'a str,
    /// The published value, or `None` if the paper reports that the run failed.
    pub value: Option<f64>,
}

impl<'a> PublishedRow<'a> {
    fn read(line: &'a str) -> Option<Self> {
        let [workload, overlay, algorithm, replicas, figure, value] = *line.split(',').collect::<Vec<_>>() else {
            return None;
        };
        let value = if value == "failed" { None } else { Some(value.parse().ok()?) };
        Some(Self { workload, overlay, algorithm, replicas: replicas.parse().ok()?, figure, value })
    }
}

fn read(text: &str) -> Result<(&str, Vec<PublishedRow<'_>>), String> {
    let mut lines = text.lines();
    let source = lines
        .next()
        .and_then(|line| line.strip_prefix("# "))
        .ok_or("the first line must be a # comment that names the source")?;
    if lines.next() != Some(COLUMNS) {
        return Err(format!("the header must be {COLUMNS}"));
    }
    let rows = lines.map(|line| PublishedRow::read(line).ok_or_else(|| format!("{line:?} is not a valid row")));
    Ok((source, rows.collect::<Result<_, _>>()?))
}

/// Returns the citation and the rows selected by `reference`, which has the form `TABLE: WORKLOAD
/// [OVERLAY [ALGORITHM]]`.
pub fn rows(reference: &str) -> Result<(&'static str, Vec<PublishedRow<'static>>), String> {
    let (name, rest) = reference.split_once(": ").ok_or_else(|| {
        format!(
            "{reference:?} is not of the form \"TABLE: WORKLOAD\", \"TABLE: WORKLOAD OVERLAY\" or \
             \"TABLE: WORKLOAD OVERLAY ALGORITHM\""
        )
    })?;
    let (_, text) = TABLES.iter().find(|(table, _)| *table == name).ok_or_else(|| {
        let names: Vec<&str> = TABLES.iter().map(|(table, _)| *table).collect();
        format!("there is no table {name:?} of published results; available: {}", names.join(", "))
    })?;
    let (source, all) = read(text).map_err(|error| format!("{name}: {error}"))?;
    let mut words = rest.splitn(3, ' ');
    let [workload, overlay, algorithm] = std::array::from_fn(|_| words.next());
    let is_selected = |row: &&PublishedRow| {
        let named = [(workload, row.workload), (overlay, row.overlay), (algorithm, row.algorithm)];
        named.iter().all(|(name, of_row)| name.is_none_or(|name| name == *of_row))
    };
    let selected: Vec<PublishedRow> = all.iter().filter(is_selected).copied().collect();
    if selected.is_empty() {
        let known: BTreeSet<String> = all.iter().map(|row| format!("{} {}", row.workload, row.overlay)).collect();
        let known: Vec<String> = known.into_iter().collect();
        return Err(format!("{name} has no results for {rest:?}; it has {}", known.join(", ")));
    }
    Ok((source, selected))
}

/// Returns the published results selected by `reference`, omitting runs that failed.
pub fn named(reference: &str) -> Result<Vec<PublishedResult>, String> {
    let (source, rows) = rows(reference)?;
    let figures: Vec<PublishedResult> = rows.iter().filter_map(|row| published(row, source)).collect();
    if figures.is_empty() {
        Err(format!("{reference:?} has no results, because all of its published runs failed"))
    } else {
        Ok(figures)
    }
}

/// Removes duplicate results and sorts the rest into display order.
pub fn distinct<'a>(all: impl Iterator<Item = &'a PublishedResult>) -> Vec<&'a PublishedResult> {
    let mut distinct: Vec<&PublishedResult> = Vec::new();
    for figure in all {
        if !distinct.contains(&figure) {
            distinct.push(figure);
        }
    }
    distinct.sort_by_key(|published| order(&published.figure));
    distinct
}

/// Returns the sort key of a metric. Element counts come first because, unlike byte counts, they do
/// not depend on the encoding.
fn order(figure: &str) -> (bool, &str) {
    (!figure.ends_with("_elements"), figure)
}

fn published(row: &PublishedRow<'_>, source: &str) -> Option<PublishedResult> {
    Some(PublishedResult {
        figure: row.figure.to_owned(),
        of: format!("{}, {}", row.overlay, row.algorithm),
        replicas: Some(row.replicas),
        value: row.value?,
        source: source.to_owned(),
    })
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// The report metrics for which published results exist.
    const FIGURES: &[&str] = &["delivered_bytes", "delivered_to_others_bytes", "delivered_to_others_elements"];

    /// Returns the rows of all embedded tables, each with its table's name.
    pub fn all() -> Vec<(&'static str, PublishedRow<'static>)> {
        let of_table = |(name, text): &(&'static str, &'static str)| {
            let rows = read(text).expect("the table is valid").1;
            rows.into_iter().map(|row| (*name, row)).collect::<Vec<_>>()
        };
        TABLES.iter().flat_map(of_table).collect()
    }

    #[test]
    fn tables_are_valid_and_name_report_metrics() {
        for (name, text) in TABLES {
            let (source, rows) = read(text).unwrap_or_else(|error| panic!("{name}: {error}"));
            assert!(source.contains("arXiv") && source.len() > 60, "{name}: {source}");
            for row in rows {
                assert!(FIGURES.contains(&row.figure), "{name}: {}", row.figure);
                assert!(row.value.is_none_or(|value| value > 0.0) && row.replicas > 1, "{name}: {}", row.workload);
            }
        }
        assert_eq!(read("workload").err().as_deref(), Some("the first line must be a # comment that names the source"));
        assert!(read("# x\nworkload,value\n").is_err_and(|error| error.contains(COLUMNS)));
        for row in ["a,b,c,1,d", "a,b,c,1,d,e", "a,b,c,x,d,1", "a,b,c,1,d,1,2"] {
            assert!(
                read(&format!("# x\n{COLUMNS}\n{row}\n")).is_err_and(|error| error.contains("is not a valid row")),
                "{row}"
            );
        }
    }

    #[test]
    fn references_select_workload_overlay_and_algorithm() {
        let lasp = named("lasp-ppdp17: advertisement-counter").expect("it is there");
        let most = lasp.iter().map(|figure| figure.value).fold(0.0, f64::max);
        // The paper has three curves with six cluster sizes each, and two of those runs failed.
        assert_eq!((lasp.len(), most), (16, 41.6e9));
        // The smallest published count must be the theoretical minimum of 21,000 elements, reached
        // when each update is delivered exactly once to every other node.
        let tree = named("enes-icde19: gset tree").expect("it is there");
        let elements = tree.iter().filter(|figure| figure.figure == "delivered_to_others_elements");
        assert_eq!(elements.map(|figure| figure.value).fold(f64::MAX, f64::min), 21_000.0);
        assert!(tree.len() < named("enes-icde19: gset").expect("it is there").len());
        let one = named("lasp-ppdp17: advertisement-counter hyparview whole states").expect("it is there");
        assert_eq!((one.len(), one[0].of.as_str()), (6, "hyparview, whole states"));
        for (reference, part) in [
            ("gset", "TABLE: WORKLOAD"),
            ("lasp: gset", "enes-icde19, lasp-ppdp17"),
            ("enes-icde19: orset", "gset tree, retwis-0.25 partialmesh"),
            ("enes-icde19: gset ring", "no results for \"gset ring\""),
            ("enes-icde19: gset tree delta+XX", "no results for \"gset tree delta+XX\""),
        ] {
            let error = named(reference).expect_err("there is none");
            assert!(error.contains(part), "{part:?} is missing in: {error}");
        }
    }
}
