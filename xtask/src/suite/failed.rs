//! Remembers the jobs that have failed, for `--failed`. A job is forgotten once all its tests pass
//! at the level at which it failed.

use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context, Result};

use super::plan::Level;
use super::selection::Selection;
use crate::test_counts::FinishedJob;
use crate::workspace::Workspace;

/// The first line of the file if a job failed with `--all`. The other lines are labels.
const ALL_FLAG: &str = "--all";

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct FailedJobs {
    pub(super) labels: Vec<String>,
    needs_all: bool,
}

impl FailedJobs {
    pub(super) fn read(workspace: &Workspace) -> Result<Self> {
        let text = match fs::read_to_string(path(workspace)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read.context("cannot read the list of failed jobs")?,
        };
        let labels = text.lines().filter(|line| *line != ALL_FLAG).map(str::to_owned).collect();
        Ok(Self { labels, needs_all: text.starts_with(ALL_FLAG) })
    }

    /// Returns the level at which the jobs run the tests that failed.
    pub(super) fn level(&self) -> Level {
        if self.needs_all { Level::All } else { Level::Ci }
    }

    /// Adds the results of a run. Those of a whole level replace all earlier ones.
    pub(super) fn update(&mut self, selection: &Selection, finished: &[FinishedJob]) {
        if !selection.is_partial() {
            self.labels.clear();
        } else if selection.level >= self.level() {
            let has_run = |label: &str| finished.iter().any(|job| job.label == label);
            self.labels.retain(|label| !(has_run(label) && selection.includes_all_of(label)));
        }
        self.needs_all &= !self.labels.is_empty();
        for job in finished.iter().filter(|job| !job.has_passed) {
            self.needs_all |= selection.level == Level::All;
            if !self.labels.contains(&job.label) {
                self.labels.push(job.label.clone());
            }
        }
    }

    pub(super) fn write(&self, workspace: &Workspace) -> Result<()> {
        let lines = self.needs_all.then_some(ALL_FLAG).into_iter().chain(self.labels.iter().map(String::as_str));
        let text: String = lines.flat_map(|line| [line, "\n"]).collect();
        fs::write(path(workspace), text).context("cannot write the list of failed jobs")
    }
}

fn path(workspace: &Workspace) -> PathBuf {
    workspace.target.join("failed-jobs.txt")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dayfly_test_support::ScratchPath;

    use super::*;

    fn finished(label: &str, has_passed: bool) -> FinishedJob {
        FinishedJob { label: label.to_owned(), time: Duration::ZERO, has_passed }
    }

    fn only(level: Level, filter: &str) -> Result<Selection> {
        Selection::only(level, &[filter.parse()?], &["a", "b", "c"].map(str::to_owned))
    }

    #[test]
    fn a_job_is_remembered_until_all_its_tests_pass() -> Result<()> {
        let directory = ScratchPath::new("failed-jobs");
        fs::create_dir_all(&directory)?;
        let workspace = Workspace { root: directory.to_path_buf(), target: directory.to_path_buf() };
        let run = |selection: Selection, results: &[FinishedJob]| {
            let mut failed = FailedJobs::read(&workspace)?;
            failed.update(&selection, results);
            failed.write(&workspace).and_then(|()| FailedJobs::read(&workspace))
        };
        let failed =
            run(Selection::whole(Level::All), &[finished("a", false), finished("b", false), finished("c", true)])?;
        assert_eq!((failed.level(), failed.labels), (Level::All, vec!["a".to_owned(), "b".to_owned()]));
        assert_eq!(run(only(Level::All, "a::one_test")?, &[finished("a", true)])?.labels, ["a", "b"]);
        assert_eq!(run(only(Level::Ci, "a")?, &[finished("a", true)])?.labels, ["a", "b"]);
        assert_eq!(run(only(Level::All, "a")?, &[finished("a", true)])?.labels, ["b"]);
        assert_eq!(run(Selection::whole(Level::Native), &[finished("c", true)])?, FailedJobs::default());
        Ok(())
    }
}
