//! `cargo xtask test-install`: installs `dayfly` from a git URL and from the source package, as a
//! user would, and smoke-tests both.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::component::{self, BuiltComponent};
use crate::local::LocalCluster;
use crate::source;
use crate::test_build;
use crate::toolchain;
use crate::workspace::{Workspace, cargo_home};

/// Name of the temporary git repository. Cargo's cached clones of it have this prefix.
const REPOSITORY: &str = "dayfly-test-install";

/// The packages that are also checked alone: a host that uses the promised Rust API with default
/// features, and the host without a compiler. In the test build, other packages could enable a
/// feature that they lack.
const CHECKED_ALONE: [&str; 2] = ["dayfly-outside-host", "dayfly-lambda"];

/// Time limit for a write to reach the other replicas.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Installs `dayfly` from a git URL and from the source package, smoke-tests each binary, and
/// removes the installations. Both reuse the dependencies of the release build.
pub fn test_all(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    in_directory(workspace, Build::Release, |installer| {
        installer.install_from_git().context("from a git URL")?;
        installer.install_from_package(component).context("from the source package")
    })?;
    eprintln!("xtask: the installations from a git URL and from the source package both work");
    Ok(())
}

/// Like [`test_all`], but installs only the source package, which has the same tracked files. It
/// reuses the dependencies of the test build, and does not optimise the rest.
pub fn test_quickly(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    in_directory(workspace, Build::Test, |installer| installer.install_from_package(component))?;
    eprintln!("xtask: the installation from the source package works");
    Ok(())
}

/// The build whose dependencies an installation reuses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Build {
    Release,
    Test,
}

/// Runs `install` in a temporary directory. Its `target` has the compiled dependencies of `build`,
/// so that most of them, especially wasmtime's compiler, are not recompiled.
fn in_directory(workspace: &Workspace, build: Build, install: impl FnOnce(&Installer<'_>) -> Result<()>) -> Result<()> {
    let installer = Installer { workspace, build, directory: workspace.cleared("test-install")? };
    let profile = if build == Build::Release { "release" } else { "debug" };
    for part in [".fingerprint", "build", "deps"].map(|part| Path::new(profile).join(part)) {
        link_dependencies(&workspace.target.join(&part), &installer.directory.join("target").join(part))?;
    }
    let outcome = install(&installer);
    fs::remove_dir_all(installer.directory)?;
    outcome
}

struct Installer<'a> {
    workspace: &'a Workspace,
    build: Build,
    directory: PathBuf,
}

impl Installer<'_> {
    /// Tests `cargo install --git URL dayfly`, which also builds the component.
    fn install_from_git(&self) -> Result<()> {
        let (workspace, repository) = (self.workspace, self.directory.join(REPOSITORY));
        command::run(workspace.git().args(["init", "--quiet", "--bare", "--initial-branch", "main"]).arg(&repository))?;
        let branch = format!("{}:refs/heads/main", source::snapshot(workspace)?);
        command::run(workspace.git().args(["push", "--quiet", "--no-verify"]).arg(&repository).arg(branch))?;
        let url = format!("file://{}", repository.display());
        let outcome = self.install_and_smoke_test(self.cargo("install").args(["--git", &url, "dayfly"]));
        for clones in ["git/db", "git/checkouts"] {
            for clone in cargo_home()?.join(clones).read_dir().into_iter().flatten().flatten() {
                if clone.file_name().to_string_lossy().starts_with(REPOSITORY) {
                    fs::remove_dir_all(clone.path())?;
                }
            }
        }
        outcome
    }

    /// Tests `cargo install --path` on the source package, and checks [`CHECKED_ALONE`] in it.
    fn install_from_package(&self, component: &BuiltComponent) -> Result<()> {
        let package = source::package(self.workspace, component)?;
        command::run(Command::new("tar").arg("-xf").arg(package).arg("-C").arg(&self.directory))?;
        let cargo = |subcommand| {
            let mut cargo = self.cargo(subcommand);
            // The package includes the component. Set an invalid toolchain name, so that any
            // attempt to rebuild it fails.
            cargo.current_dir(self.directory.join(source::NAME)).env(toolchain::VARIABLE, "none");
            cargo
        };
        self.install_and_smoke_test(cargo("install").args(["--path", "hosts/native"]))?;
        for package in CHECKED_ALONE {
            command::run(&mut command::low_priority(cargo("check").args(["--package", package])))
                .with_context(|| format!("{package} does not compile alone"))?;
        }
        Ok(())
    }

    fn install_and_smoke_test(&self, install: &mut Command) -> Result<()> {
        let root = self.workspace.cleared(self.directory.join("root"))?;
        command::run(&mut command::low_priority(install.arg("--root").arg(&root)))?;
        smoke_test(&root.join("bin/dayfly"))
    }

    fn cargo(&self, subcommand: &str) -> Command {
        let mut cargo = self.workspace.cargo();
        cargo.current_dir(&self.directory).env("CARGO_TARGET_DIR", self.directory.join("target"));
        cargo.args([subcommand, "--locked"]).env_remove(component::VARIABLE);
        match self.build {
            Build::Release => cargo.args(["--profile", "release"]),
            Build::Test => cargo
                .args(["--profile", "dev"])
                .envs(test_build::ONE_OFF_SETTINGS)
                .env("RUSTC_WRAPPER", test_build::wrapper(self.workspace, "unoptimised")),
        };
        cargo
    }
}

/// Hard-links build artifacts into another target directory. Dayfly's own artifacts are skipped,
/// because rebuilding them through a link would overwrite the originals.
fn link_dependencies(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in from.read_dir()? {
        let (entry, to) = entry.map(|entry| (entry.path(), to.join(entry.file_name())))?;
        if to.file_name().is_some_and(|name| name.to_string_lossy().contains("dayfly")) {
            continue;
        }
        if entry.is_dir() { link_dependencies(&entry, &to)? } else { fs::hard_link(entry, to)? }
    }
    Ok(())
}

/// Starts a local cluster with the binary, writes to one replica, and reads the value from another.
fn smoke_test(program: &Path) -> Result<()> {
    let cluster = LocalCluster::start(program, &[])?;
    let address = &cluster.address;
    let path = |replica: &str| format!("/replicas/{replica}/v1/data/gcounter/visits");
    let expected = r#""value":3"#;
    let written = http_request(address, "POST", &path("local-1"), r#"{"increment": 3}"#)?;
    ensure!(written.contains(expected), "unexpected response to a write: {written}");
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    loop {
        let read = http_request(address, "GET", &path("local-3"), "")?;
        if read.contains(expected) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "the write did not reach another replica, which returned {read}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// Sends an HTTP request and returns the raw response, including its headers.
fn http_request(address: &str, method: &str, path: &str, body: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(REPLICATION_TIMEOUT))?;
    let length = body.len();
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
    )?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
