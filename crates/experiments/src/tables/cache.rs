//! A directory that caches one report per run for `dayfly experiment tables`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use dayfly_engine::artefact::hash_hex;

use super::list::TableRun;
use crate::report::ExperimentReport;

pub struct ReportCache {
    directory: PathBuf,
    component: String,
}

impl ReportCache {
    pub fn new(directory: &Path, component: &[u8]) -> anyhow::Result<Self> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create directory {}", directory.display()))?;
        Ok(Self { directory: directory.to_owned(), component: hash_hex(component) })
    }

    fn path(&self, run: &TableRun) -> PathBuf {
        // Replace slashes and whitespace to turn the command line into a file name.
        let name: String = run.line.chars().map(|c| if c == '/' || c.is_whitespace() { '_' } else { c }).collect();
        self.directory.join(name).with_added_extension("json")
    }

    /// Returns the cached report of `run`, provided that it is from an uninterrupted run with the
    /// current component and scenario.
    pub fn report(&self, run: &TableRun) -> anyhow::Result<Option<ExperimentReport>> {
        let path = self.path(run);
        if !path.exists() {
            return Ok(None);
        }
        let cached = ExperimentReport::read(&path.to_string_lossy())?;
        let scenario = serde_json::to_value(&run.scenario)?;
        let is_current = cached.component == self.component && cached.scenario == scenario && !cached.interrupted;
        Ok(is_current.then_some(cached))
    }

    /// Performs `run` and caches its report. Uses a child process so that peak memory is measured
    /// for this run alone. Returns `false` if the run was interrupted.
    ///
    /// # Errors
    /// Fails if the run fails, in which case the child process has printed the reason.
    pub fn generate(&self, run: &TableRun, note: Option<&str>, threads: Option<u16>) -> anyhow::Result<bool> {
        let (path, part) = (self.path(run), self.path(run).with_added_extension("part"));
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["experiment", "run"]).args(run.line.split_whitespace()).arg("--out").arg(&part);
        command.args(note.into_iter().flat_map(|note| ["--note", note]));
        command.args(threads.map(|threads| format!("--threads={threads}")));
        let status = command.stdin(Stdio::null()).stdout(Stdio::null()).status()?;
        match status.code() {
            Some(0) => {}
            Some(130) => return Ok(false),
            // No exit code means that a signal killed the child, most likely from the out-of-memory
            // killer.
            Some(_) | None => bail!("`dayfly experiment run {}` failed with {status}", run.line),
        }
        fs::rename(&part, &path).with_context(|| format!("cannot write {}", path.display()))?;
        if self.report(run)?.is_none() {
            bail!("report {} does not match the listed scenario; this is a bug", path.display());
        }
        Ok(true)
    }
}
