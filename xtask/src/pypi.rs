//! Installs tools from PyPI into virtualenvs under `target`, leaving the system's Python untouched.

use std::env;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;
use crate::debian;
use crate::workspace::Workspace;

/// Time limit for installing one virtualenv's packages. The largest download is about 110 MB.
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(480);

/// A Python virtualenv with a pinned set of tools.
pub struct Virtualenv {
    directory: PathBuf,
}

impl Virtualenv {
    /// Returns the virtualenv `name`, creating it unless it already has exactly these
    /// `NAME==VERSION` packages.
    pub fn find_or_install(workspace: &Workspace, name: &str, packages: &[&str]) -> Result<Self> {
        let directory = workspace.target.join("tools").join(name);
        // The package list is written last, so an interrupted or outdated installation is redone.
        let (installed, list) = (directory.join("installed"), packages.join("\n"));
        let venv = Self { directory };
        if fs::read_to_string(&installed).is_ok_and(|installed| installed == list) {
            return Ok(venv);
        }
        eprintln!("xtask: installing {} from PyPI", packages.join(", "));
        venv.create()?;
        let mut pip = venv.command("python")?;
        pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--only-binary", ":all:"]);
        // Skip bytecode compilation, since most of the installed files are never imported.
        pip.arg("--no-compile");
        command::run_within(pip.args(packages), DOWNLOAD_LIMIT)
            .with_context(|| format!("cannot install {} from PyPI", packages.join(", ")))?;
        fs::write(installed, list)?;
        Ok(venv)
    }

    /// Returns a command for a tool in the virtualenv, whose `bin` directory comes first on the
    /// `PATH`.
    pub fn command(&self, program: &str) -> Result<Command> {
        let path = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(std::iter::once(self.directory.join("bin")).chain(env::split_paths(&path)))?;
        let mut command = Command::new(self.path(program));
        command.env("PATH", path);
        Ok(command)
    }

    pub fn path(&self, program: &str) -> PathBuf {
        self.directory.join("bin").join(program)
    }

    /// Creates an empty virtualenv with pip.
    fn create(&self) -> Result<()> {
        // On Debian, `python3 -m venv` fails unless the package `python3-venv` is installed.
        let make = || command::run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&self.directory)).ok();
        debian::find_or_install("Python 3 with venv", "python3-venv", debian::install, make)
    }
}
