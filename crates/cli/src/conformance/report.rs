//! Collects the results of a conformance run. Prints a line per scenario as it finishes, and a
//! summary or JSON report at the end.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{Write, stdout};
use std::time::Duration;

use serde_json::{Value, json};

use super::deployment::TestedDeployment;

pub struct ScenarioResult {
    pub name: String,
    /// The file in `crates/conformance/scenarios` that defines the scenario.
    pub file: String,
    /// One-line description of the guarantee that the scenario checks.
    pub checks: String,
    pub outcome: ScenarioOutcome,
    pub took: Duration,
}

pub enum ScenarioOutcome {
    Passed,
    Failed(String),
    /// A request got no response, so the result is inconclusive.
    NoResponse(String),
    /// The scenario cannot run through the HTTP API alone, for the given reason.
    Skipped(String),
}

impl ScenarioOutcome {
    pub fn label(&self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed(_) => "failed",
            Self::NoResponse(_) => "no reply",
            Self::Skipped(_) => "skipped",
        }
    }

    /// Returns the `outcome` of the JSON report, whose values scripts depend on.
    fn json_label(&self) -> &'static str {
        match self {
            Self::Passed | Self::Failed(_) => self.label(),
            Self::NoResponse(_) => "no answer",
            Self::Skipped(_) => "not playable",
        }
    }

    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Passed => None,
            Self::Failed(reason) | Self::NoResponse(reason) | Self::Skipped(reason) => Some(reason),
        }
    }
}

pub struct ConformanceReport {
    pub url: String,
    pub cases: Vec<ScenarioResult>,
    component: String,
    is_json: bool,
    interrupted: bool,
    /// A warning with the key prefix and the error, if the final cleanup failed.
    cleanup_warning: Option<String>,
}

impl ConformanceReport {
    /// Starts a report for the deployment at `url`, given a replica's `/v1/status` response. Unless
    /// `is_json` is set, results are printed as they are added.
    pub fn begin(url: &str, status: &Value, is_json: bool) -> Self {
        let text = |name: &str| status[name].as_str().unwrap_or("?").to_owned();
        if !is_json {
            let (name, cluster, host) = (text("name"), text("cluster"), text("host"));
            println!("{url}: replica {name} on {host}, of cluster {cluster}, component {}", text("component"));
        }
        let component = text("component");
        Self { url: url.to_owned(), cases: Vec::new(), component, is_json, interrupted: false, cleanup_warning: None }
    }

    pub fn add(&mut self, case: ScenarioResult) -> anyhow::Result<()> {
        let was_run = !matches!(case.outcome, ScenarioOutcome::Skipped(_));
        if !self.is_json && was_run {
            let mut out = stdout().lock();
            writeln!(
                out,
                "{:9}  {:>6.2} s  {:44}  {}",
                case.outcome.label(),
                case.took.as_secs_f64(),
                case.name,
                case.checks
            )?;
            if let Some(reason) = case.outcome.reason() {
                writeln!(out, "           {}", reason.trim_end().replace('\n', "\n           "))?;
            }
        }
        self.cases.push(case);
        Ok(())
    }

    /// Finishes the run, and deletes any remaining test data from the deployment.
    pub fn end(&mut self, deployment: &TestedDeployment, interrupted: bool) {
        self.interrupted = interrupted;
        if let Err(error) = deployment.delete_keys(&deployment.run, None) {
            self.cleanup_warning = Some(format!(
                "keys that begin with {} may be left over; delete them manually: {error:#}",
                deployment.run
            ));
        }
    }

    pub fn count(&self, label: &str) -> usize {
        self.cases.iter().filter(|case| case.outcome.label() == label).count()
    }

    pub fn is_success(&self) -> bool {
        self.cleanup_warning.is_none() && self.count("passed") > 0 && self.count("failed") + self.count("no reply") == 0
    }

    pub fn tail(&self) -> String {
        if self.is_json { format!("{:#}\n", self.json()) } else { self.summary() }
    }

    fn json(&self) -> Value {
        let case = |case: &ScenarioResult| {
            json!({
                "name": case.name, "file": case.file, "checks": case.checks, "outcome": case.outcome.json_label(),
                "reason": case.outcome.reason(), "seconds": case.took.as_secs_f64(),
            })
        };
        json!({
            "url": self.url, "component": self.component, "passed": self.count("passed"), "failed": self.count("failed"),
            "no_answer": self.count("no reply"), "not_playable": self.count("skipped"),
            "interrupted": self.interrupted, "left": self.cleanup_warning, "scenarios": self.cases.iter().map(case).collect::<Vec<_>>(),
        })
    }

    fn summary(&self) -> String {
        let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
        for case in &self.cases {
            if let ScenarioOutcome::Skipped(reason) = &case.outcome {
                *reasons.entry(reason).or_default() += 1;
            }
        }
        let mut text = String::new();
        let [passed, failed, no_response, skipped] =
            ["passed", "failed", "no reply", "skipped"].map(|label| self.count(label));
        writeln!(text, "{passed} passed, {failed} failed, {no_response} without a response, {skipped} skipped")
            .unwrap_or_default();
        for (reason, count) in reasons {
            writeln!(text, "  {count:3} skipped: {reason}").unwrap_or_default();
        }
        let notes = [self.interrupted.then_some("interrupted"), self.cleanup_warning.as_deref()];
        for note in notes.into_iter().flatten() {
            writeln!(text, "{note}").unwrap_or_default();
        }
        text
    }
}
