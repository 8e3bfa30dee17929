//! The final report of a soak run, as text or JSON.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::event_log::SoakEvent;
use super::finding::Finding;
use super::sample::{Growth, ResourceSample};

/// A table of counts, by row name and column name.
pub type CountTable = BTreeMap<String, BTreeMap<String, u64>>;

/// A set of named counters.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NamedCounts(BTreeMap<&'static str, u64>);

impl NamedCounts {
    /// Adds `more` to the counter `what`.
    pub fn add(&mut self, what: &'static str, more: u64) {
        *self.0.entry(what).or_default() += more;
    }

    /// Returns the value of the counter `what`, or 0 if it was never incremented.
    pub fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }
}

/// The maximum number of findings in the text report. The JSON report has all of them.
const FINDINGS_SHOWN: usize = 40;

/// Describes the durability setup of every run, for the report's first line.
const GUARANTEE: &str =
    "the broker keeps a log, applications keep their key-value stores, and one native replica is never killed";

/// The statistics and findings of a soak run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SoakReport {
    /// The seed from which the operations and faults were generated.
    pub seed: u64,
    /// The planned duration of the load in seconds.
    pub wanted_seconds: u64,
    /// The actual duration of the run in seconds.
    pub seconds: u64,
    /// Whether the run was stopped before its planned end.
    pub was_ended_early: bool,
    /// A description of the mechanisms that keep the cluster's data durable during the run.
    pub guarantee: &'static str,
    /// Write counts by data type and outcome.
    pub writes: CountTable,
    /// Write counts by host and outcome.
    pub writes_by_host: CountTable,
    /// Counts of bounded counter decrements, by host and outcome.
    pub purchases: CountTable,
    /// Statistics on bounded counters, triggers and views, collected whenever the data is verified.
    pub programs: NamedCounts,
    /// Counts of reads, grouped by the guarantee that the read checked and then by outcome.
    pub reads: CountTable,
    /// Counts of injected faults, grouped by the affected part of the system and then by kind.
    pub faults: CountTable,
    /// The number of replicas started, by host.
    pub lives: BTreeMap<String, u64>,
    /// The number of times that the load was paused, the replicas converged and the data was
    /// verified.
    pub checkpoints: u64,
    /// The number of replicas that had converged when the data was last verified.
    pub replicas: u64,
    /// The number of keys read and verified.
    pub keys: u64,
    /// The number of write sequences verified. A sequence counts once for
    /// each host at which it was read.
    pub sequences: u64,
    /// The events of the run in chronological order.
    pub events: Vec<SoakEvent>,
    /// The violations detected. Empty if the run passed.
    pub findings: Vec<Finding>,
    /// The number of replicas by host and by the hash of the Wasm component that they ran.
    pub components: BTreeMap<String, BTreeMap<String, usize>>,
    /// The result of the leak check for each metric. Empty if there were too few samples.
    pub growth: Vec<Growth>,
    /// The periodic samples of resource use.
    pub samples: Vec<ResourceSample>,
}

impl SoakReport {
    /// Creates an empty report for a run with this seed and planned duration.
    pub fn new(seed: u64, wanted_seconds: u64) -> Self {
        Self { seed, wanted_seconds, guarantee: GUARANTEE, ..Self::default() }
    }

    /// Returns the number of writes with this outcome.
    pub fn writes_with_outcome(&self, outcome: &str) -> u64 {
        self.writes_by_host.values().filter_map(|outcomes| outcomes.get(outcome)).sum()
    }

    /// Returns the total number of faults.
    pub fn faults(&self) -> u64 {
        self.faults.values().flat_map(BTreeMap::values).sum()
    }

    /// Returns whether all replicas ran the same build of Dayfly's Wasm component, by its hash.
    pub fn is_one_component(&self) -> bool {
        let mut hashes: Vec<&String> = self.components.values().flat_map(BTreeMap::keys).collect();
        hashes.sort_unstable();
        hashes.dedup();
        hashes.len() == 1
    }

    /// Returns whether the run passed: no guarantee was violated, no resource grew beyond its
    /// limit, and all replicas ran the same build of Dayfly's Wasm component.
    pub fn has_passed(&self) -> bool {
        self.findings.is_empty() && !self.growth.iter().any(Growth::is_growth) && self.is_one_component()
    }
}

impl fmt::Display for SoakReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let early = if self.was_ended_early { ", stopped early" } else { "" };
        writeln!(f, "{} s of {} s{early}, seed {}; {}", self.seconds, self.wanted_seconds, self.seed, self.guarantee)?;
        table(f, "writes by type", &self.writes)?;
        table(f, "writes by host", &self.writes_by_host)?;
        table(f, "purchases by host", &self.purchases)?;
        writeln!(f, "\nbounded counters, triggers and views")?;
        self.programs.0.iter().try_for_each(|(what, number)| writeln!(f, "  {what:<40} {number:>9}"))?;
        table(f, "reads", &self.reads)?;
        table(f, "faults", &self.faults)?;
        let lives: Vec<String> = self.lives.iter().map(|(host, lives)| format!("{host} {lives}")).collect();
        writeln!(f, "\nreplicas started: {}", lives.join(", "))?;
        writeln!(
            f,
            "{} checkpoints; {} replicas converged at the last; {} keys and {} sequences compared",
            self.checkpoints, self.replicas, self.keys, self.sequences
        )?;
        self.growth(f)?;
        writeln!(f, "\ncomponent")?;
        for (host, hashes) in &self.components {
            for (hash, replicas) in hashes {
                writeln!(f, "  {host:<10} {hash} ({replicas} replicas)")?;
            }
        }
        self.summary(f)
    }
}

impl SoakReport {
    fn growth(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.growth.is_empty() {
            return writeln!(f, "\ngrowth: {} samples are too few for a leak check", self.samples.len());
        }
        let width = self.growth.iter().map(|growth| growth.what.len()).max().unwrap_or(0);
        writeln!(
            f,
            "\n{:<width$} {:>9} {:>9} {:>9} {:>9} {:>9} {:>9}",
            "growth", "first", "median", "last", "early", "late", "bound"
        )?;
        for Growth { what, first, median, last, early, late, bound, .. } in &self.growth {
            let bound = bound.map_or_else(|| "none".to_owned(), |bound| bound.to_string());
            writeln!(f, "{what:<width$} {first:>9} {median:>9} {last:>9} {early:>9} {late:>9} {bound:>9}")?;
        }
        for growth in self.growth.iter().filter(|growth| growth.is_growth()) {
            writeln!(f, "GROWTH: {}; its bound is {}", growth.what, growth.reason)?;
        }
        Ok(())
    }

    fn summary(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.findings.is_empty() {
            writeln!(f, "\nno findings")?;
        } else {
            writeln!(f, "\n{} findings; to repeat: --seed {}", self.findings.len(), self.seed)?;
        }
        for finding in self.findings.iter().take(FINDINGS_SHOWN) {
            writeln!(f, "  {finding}")?;
        }
        if !self.findings.is_empty() {
            writeln!(f, "\nevent log")?;
            self.events.iter().try_for_each(|event| writeln!(f, "{event}"))?;
        }
        let growth = match self.growth.iter().any(Growth::is_growth) {
            true => "growth",
            false if self.growth.is_empty() => "growth not checked",
            false => "no growth",
        };
        let component = if self.is_one_component() { "one component" } else { "DIFFERENT COMPONENTS" };
        let well = if self.has_passed() { "well" } else { "NOT WELL" };
        write!(f, "verdict: {well}; {growth}; {component}; seed {}", self.seed)
    }
}

fn table(f: &mut fmt::Formatter<'_>, title: &str, table: &CountTable) -> fmt::Result {
    let mut columns: Vec<&str> = table.values().flat_map(|row| row.keys().map(String::as_str)).collect();
    columns.sort_unstable();
    columns.dedup();
    if columns.len() > 6 {
        // The table is too wide, so print one line per cell.
        writeln!(f, "\n{title}")?;
        for (row, cells) in table {
            for (column, number) in cells {
                writeln!(f, "  {row:<10} {column:<40} {number:>9}")?;
            }
        }
        return Ok(());
    }
    let width = table.keys().map(String::len).max().unwrap_or(0).max(title.len());
    write!(f, "\n{title:<width$}")?;
    columns.iter().try_for_each(|column| write!(f, " {column:>12}"))?;
    writeln!(f)?;
    for (row, cells) in table {
        write!(f, "{row:<width$}")?;
        for column in &columns {
            write!(f, " {:>12}", cells.get(*column).copied().unwrap_or(0))?;
        }
        writeln!(f)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::finding::FindingKind;

    #[test]
    fn findings_or_mixed_components_fail_the_run() {
        let hash = |hash: &str| BTreeMap::from([(hash.to_owned(), 1)]);
        let mut report = SoakReport::new(7, 60);
        assert!(!report.has_passed());
        report.components = BTreeMap::from([("native".to_owned(), hash("a")), ("spin".to_owned(), hash("a"))]);
        assert!(report.has_passed() && report.to_string().contains("verdict: well"), "{report}");
        let mut other = report.clone();
        other.components.insert("lambda".to_owned(), hash("b"));
        assert!(!other.has_passed());
        let key = ("k".to_owned(), dayfly_core::cell::DataType::GSet);
        report.findings.push(Finding::of_key(FindingKind::Lost, &key, "x is not there".to_owned()));
        assert!(!report.has_passed() && report.to_string().contains("--seed 7"), "{report}");
    }
}
