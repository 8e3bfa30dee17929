//! Installs tools from PyPI into virtualenvs under `target`, leaving the system's Python untouched.

use std::env;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::command;
use crate::debian;
use crate::os;
use crate::workspace::Workspace;

/// Time limit for installing one virtualenv's packages. The largest download is about 110 MB.
const DOWNLOAD_LIMIT: Duration = Duration::from_secs(480);

/// The installer, which takes a fraction of pip's CPU time.
const UV: &str = "uv==0.14.1";

/// A Python virtualenv with a pinned set of tools.
pub struct Virtualenv {
    directory: PathBuf,
}

impl Virtualenv {
    /// Returns the virtualenv `name`, creating it unless it already has exactly these
    /// `NAME==VERSION` packages.
    pub fn find_or_install(workspace: &Workspace, name: &str, packages: &[&str]) -> Result<Self> {
        Self::find_or_create(workspace, name, packages, |venv| {
            let uv = Self::find_or_create(workspace, "uv", &[UV], Self::install_uv)?;
            let index = uv.pip_index();
            let uv = |arguments: &[&str]| {
                let mut command = Command::new(uv.path("uv"));
                command.args(["--quiet", "--no-python-downloads", "--cache-dir"]).arg(uv.directory.join("cache"));
                command.args(arguments).env("UV_SYSTEM_CERTS", "1");
                command.envs(index.iter().map(|url| ("UV_DEFAULT_INDEX", url)));
                command
            };
            command::run(uv(&["venv", "--clear", "--no-project", "--python", os::PYTHON]).arg(&venv.directory))?;
            let mut install = uv(&["pip", "install", "--only-binary", ":all:", "--python"]);
            command::run_within(install.arg(venv.path("python")).args(packages), DOWNLOAD_LIMIT)
        })
    }

    fn find_or_create(
        workspace: &Workspace,
        name: &str,
        packages: &[&str],
        create: impl FnOnce(&Self) -> Result<()>,
    ) -> Result<Self> {
        let directory = workspace.target.join("tools").join(name);
        // The package list is written last, so an interrupted or outdated installation is redone.
        let (installed, list) = (directory.join("installed"), packages.join("\n"));
        let venv = Self { directory };
        if !fs::read_to_string(&installed).is_ok_and(|installed| installed == list) {
            eprintln!("xtask: installing {} from PyPI", packages.join(", "));
            create(&venv).with_context(|| format!("cannot install {} from PyPI", packages.join(", ")))?;
            fs::write(installed, list)?;
        }
        Ok(venv)
    }

    /// Returns a command for a tool in the virtualenv, whose programs come first on the
    /// `PATH`.
    pub fn command(&self, program: &str) -> Result<Command> {
        let path = env::var_os("PATH").unwrap_or_default();
        let path = env::join_paths(std::iter::once(self.programs()).chain(env::split_paths(&path)))?;
        let mut command = Command::new(self.path(program));
        command.env("PATH", path);
        Ok(command)
    }

    pub fn path(&self, program: &str) -> PathBuf {
        self.programs().join(os::executable(program))
    }

    fn programs(&self) -> PathBuf {
        self.directory.join(os::VIRTUALENV_PROGRAMS)
    }

    /// Creates this virtualenv with pip and uv.
    fn install_uv(&self) -> Result<()> {
        // On Debian, `python3 -m venv` fails unless the package `python3-venv` is installed.
        let make = || command::run(Command::new(os::PYTHON).args(["-m", "venv", "--clear"]).arg(&self.directory)).ok();
        debian::find_or_install("Python 3 with venv", "python3-venv", debian::install, make)?;
        let install = ["install", "--quiet", "--disable-pip-version-check", "--only-binary", ":all:", UV];
        command::run_within(self.command("pip")?.args(install), DOWNLOAD_LIMIT)
    }

    /// Returns the mirror of PyPI that pip is configured to use. uv does not read pip's settings.
    fn pip_index(&self) -> Option<String> {
        env::var("PIP_INDEX_URL").ok().or_else(|| {
            let output = Command::new(self.path("pip")).args(["config", "get", "global.index-url"]).output().ok()?;
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
        })
    }
}
