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
use crate::workspace::{Workspace, cargo_home};

/// Name of the temporary git repository. Cargo's cached clones of it have this prefix.
const REPOSITORY: &str = "dayfly-test-install";

/// Time limit for a write to reach the other replicas.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Installs `dayfly` from a git URL and from the source package, smoke-tests each binary, and
/// removes the installations. Both reuse the dependencies of the release build.
pub fn test(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    in_directory(workspace, |installer| {
        // Most dependencies, especially wasmtime's compiler, then need no recompilation.
        let builds = Path::new("release").join("build");
        link_dependencies(&workspace.target.join(&builds), &installer.directory.join("target").join(builds))?;
        installer.install_from_git().context("from a git URL")?;
        let mut install = installer.cargo_in_package(component, "install")?;
        installer.install_and_smoke_test(install.args(["--path", "hosts/native"])).context("from the source package")
    })?;
    eprintln!("xtask: the installations from a git URL and from the source package both work");
    Ok(())
}

/// Checks only what distinguishes the source package from the checkout: cargo accepts its workspace
/// and lock file, and embeds its component without a WebAssembly toolchain.
pub fn check_source_package(workspace: &Workspace, component: &BuiltComponent) -> Result<()> {
    in_directory(workspace, |installer| {
        command::run(installer.cargo_in_package(component, "check")?.args(["--package", "dayfly-embed"]))
    })
}

/// Runs `install` in a temporary directory.
fn in_directory(workspace: &Workspace, install: impl FnOnce(&Installer<'_>) -> Result<()>) -> Result<()> {
    let installer = Installer { workspace, directory: workspace.cleared("test-install")? };
    fs::create_dir_all(&installer.directory)?;
    let outcome = install(&installer);
    fs::remove_dir_all(installer.directory)?;
    outcome
}

struct Installer<'a> {
    workspace: &'a Workspace,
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

    /// Unpacks the source package, and returns a cargo command that runs in it.
    fn cargo_in_package(&self, component: &BuiltComponent, subcommand: &str) -> Result<Command> {
        let package = source::package(self.workspace, component)?;
        command::run(Command::new("tar").arg("-xf").arg(package).arg("-C").arg(&self.directory))?;
        let mut cargo = self.cargo(subcommand);
        cargo.current_dir(self.directory.join(source::NAME));
        Ok(cargo)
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
