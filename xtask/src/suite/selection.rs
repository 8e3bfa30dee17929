//! Decides which jobs a run includes: all those of a level, or the ones that `--only` or `--failed`
//! names.

use std::collections::BTreeMap;
use std::str::FromStr;

use anyhow::{Error, Result, ensure};
use clap::ValueEnum;

use super::needs::{self, Need};
use super::plan::Level;
use crate::clients::ClientSuite;
use crate::members;
use crate::workspace::Workspace;

/// The jobs that are neither a Rust test binary nor a client suite.
const OTHER_JOBS: [&str; 7] =
    ["broker-tests", "doctests", "installation", "lints", "other-systems", "packages", "source-package"];

/// A value of `--only`: `JOB` or `JOB::TEST`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JobFilter {
    /// A label, or part of several.
    job: String,
    /// Part of the name of a test. In JavaScript, it is part of the name of a test file.
    test: String,
}

impl FromStr for JobFilter {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let (job, test) = text.split_once("::").unwrap_or((text, ""));
        ensure!(!job.is_empty(), "name a job, as in native-keep or clients-js::groups");
        Ok(Self { job: job.to_owned(), test: test.to_owned() })
    }
}

pub(super) struct Selection {
    pub(super) level: Level,
    /// The test filters of each selected job, or `None` if the whole level runs.
    only: Option<BTreeMap<String, Vec<String>>>,
}

impl Selection {
    pub(super) fn whole(level: Level) -> Self {
        Self { level, only: None }
    }

    /// Selects the jobs among `labels` that match a filter. Fails if a filter matches none.
    pub(super) fn only(level: Level, filters: &[JobFilter], labels: &[String]) -> Result<Self> {
        let mut only: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for JobFilter { job, test } in filters {
            let is_label = labels.contains(job);
            let mut matching = labels.to_vec();
            matching.retain(|label| if is_label { label == job } else { label.contains(job) });
            ensure!(!matching.is_empty(), "no job has {job:?} in its name. The jobs are:\n  {}", labels.join("\n  "));
            for label in matching {
                only.entry(label).or_default().push(test.clone());
            }
        }
        Ok(Self { level: level.max(Level::Ci), only: Some(only) })
    }

    pub(super) fn is_partial(&self) -> bool {
        self.only.is_some()
    }

    pub(super) fn includes(&self, label: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains_key(label))
    }

    /// Returns the texts of which a test's name must contain one. An empty text selects all of the
    /// job's tests, and a job that is not included has no filter.
    pub(super) fn test_filters(&self, label: &str) -> Vec<&str> {
        let Some(only) = &self.only else { return vec![""] };
        let filters: Vec<&str> = only.get(label).into_iter().flatten().map(String::as_str).collect();
        if filters.contains(&"") { vec![""] } else { filters }
    }

    /// Returns whether all tests of a job run.
    pub(super) fn includes_all_of(&self, label: &str) -> bool {
        self.test_filters(label) == [""]
    }

    pub(super) fn needs(&self, need: Need) -> bool {
        match &self.only {
            _ if need == Need::BrokerNodes && self.level < Level::All => false,
            Some(only) => only.keys().any(|label| needs::of_job(label).contains(&need)),
            None => self.level > Level::Native || [Need::Broker, Need::Program].contains(&need),
        }
    }

    /// Returns how many brokers the jobs can use at once, if each may have its own.
    pub(super) fn brokers_wanted(&self) -> usize {
        let Some(only) = &self.only else { return usize::MAX };
        // Any lane may run any job, so either all lanes have a broker or none.
        if self.needs(Need::Broker) { only.len() } else { 0 }
    }
}

/// Returns the labels of all jobs, without building anything.
pub(super) fn job_labels(workspace: &Workspace) -> Result<Vec<String>> {
    let mut labels: Vec<String> = OTHER_JOBS.map(str::to_owned).into();
    labels.extend(ClientSuite::value_variants().iter().map(|suite| suite.label()));
    labels.extend(members::test_targets(workspace)?.into_iter().flat_map(|target| target.job_labels));
    labels.sort();
    Ok(labels)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(filters: &[&str]) -> Result<Selection> {
        let labels = ["clients-js", "core-integration", "tests-spin", "tests-spin_restart"].map(str::to_owned);
        let filters = filters.iter().map(|filter| filter.parse()).collect::<Result<Vec<_>>>()?;
        Selection::only(Level::Native, &filters, &labels)
    }

    #[test]
    fn a_label_selects_one_job_and_a_part_selects_all_that_contain_it() -> Result<()> {
        assert!(!select(&["tests-spin"])?.includes("tests-spin_restart"));
        let selection = select(&["spin"])?;
        assert!(selection.includes("tests-spin") && selection.includes("tests-spin_restart"));
        assert!(!selection.includes("clients-js"));
        Ok(())
    }

    #[test]
    fn test_filters_belong_to_their_job() -> Result<()> {
        let selection = select(&["core::a::b", "core::c", "js::groups", "js"])?;
        assert_eq!(selection.test_filters("core-integration"), ["a::b", "c"]);
        assert!(selection.includes_all_of("clients-js") && !selection.includes_all_of("core-integration"));
        assert!(selection.test_filters("tests-spin").is_empty());
        Ok(())
    }

    #[test]
    fn only_the_selected_jobs_have_needs() -> Result<()> {
        assert_eq!(select(&["core"])?.brokers_wanted(), 0);
        let selection = select(&["js"])?;
        assert!(selection.needs(Need::Broker) && !selection.needs(Need::Spin));
        assert!(!selection.needs(Need::ShippedComponent));
        Ok(())
    }

    #[test]
    fn a_filter_without_a_job_is_rejected() {
        let error = select(&["js", "typo"]).err().expect("no job matches").to_string();
        assert!(error.contains("\"typo\"") && error.contains("core-integration"), "{error}");
        assert!(select(&["::test"]).is_err());
    }
}
