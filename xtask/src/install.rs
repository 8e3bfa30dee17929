//! `cargo xtask test-install`: installs `dayfly` from a git URL and from the source package, as a
//! user would, and smoke-tests both.

use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::component::{self, BuiltComponent};
use crate::local::LocalCluster;
use crate::source;
use crate::toolchain;
use crate::workspace::{Workspace, cargo_home};

/// Name of the temporary git repository. Cargo's cached clones of it have this prefix.
const REPOSITORY: &str = "dayfly-test-install";

/// Large packages that are recompiled for the installation, because their source path or features
/// differ from the cached build. They are built unoptimised to save time.
const UNOPTIMISED: [&str; 18] = [
    "chrono",
    "dayfly",
    "dayfly-cli",
    "dayfly-conformance",
    "dayfly-engine",
    "dayfly-experiments",
    "dayfly-host",
    "dayfly-local-cluster",
    "dayfly-server",
    "hyper",
    "lapin",
    "object_store",
    "p12-keystore",
    "rustix",
    "tokio",
    "ureq",
    "wasmtime",
    "x509-parser",
];

/// Time limit for a write to reach the other replicas.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Installs `dayfly` from a git URL and from the source package, smoke-tests each binary, and
/// removes the installations. With `reuses_component`, neither installation compiles the component.
pub fn test(workspace: &Workspace, component: &BuiltComponent, reuses_component: bool) -> Result<()> {
    let directory = workspace.cleared("test-install")?;
    // Reuse the existing release build, so that most dependencies, especially wasmtime's compiler,
    // are not recompiled.
    for part in [".fingerprint", "build", "deps"].map(|part| Path::new("release").join(part)) {
        link_dependencies(&workspace.target.join(&part), &directory.join("target").join(part))?;
    }
    let outcome = from_git(workspace, &directory, reuses_component.then_some(component))
        .context("from a git URL")
        .and_then(|()| {
            let package = source::package(workspace, component)?;
            from_package(workspace, &directory, &package).context("from the source package")
        });
    fs::remove_dir_all(directory)?;
    outcome?;
    eprintln!("xtask: the installations from a git URL and from the source package both work");
    Ok(())
}

/// Tests `cargo install --git URL dayfly`, which also builds the component unless it is given.
fn from_git(workspace: &Workspace, directory: &Path, component: Option<&BuiltComponent>) -> Result<()> {
    let repository = directory.join(REPOSITORY);
    command::run(workspace.git().args(["init", "--quiet", "--bare", "--initial-branch", "main"]).arg(&repository))?;
    let branch = format!("{}:refs/heads/main", source::snapshot(workspace)?);
    command::run(workspace.git().args(["push", "--quiet", "--no-verify"]).arg(&repository).arg(branch))?;
    let url = format!("file://{}", repository.display());
    let outcome = install_and_smoke_test(workspace, directory, |install| {
        install.args(["--git", &url, "dayfly"]).envs(component.map(|it| (component::VARIABLE, &it.path)))
    });
    for clones in ["git/db", "git/checkouts"] {
        for clone in cargo_home()?.join(clones).read_dir().into_iter().flatten().flatten() {
            if clone.file_name().to_string_lossy().starts_with(REPOSITORY) {
                fs::remove_dir_all(clone.path())?;
            }
        }
    }
    outcome
}

/// Tests `cargo install --path` on the unpacked source package.
fn from_package(workspace: &Workspace, directory: &Path, package: &Path) -> Result<()> {
    command::run(Command::new("tar").arg("-xf").arg(package).arg("-C").arg(directory))?;
    let path = directory.join(source::NAME).join("hosts/native");
    // The package includes the component. Set an invalid toolchain name, so that any attempt to
    // rebuild it fails.
    install_and_smoke_test(workspace, directory, |install| {
        install.env(toolchain::VARIABLE, "none").arg("--path").arg(path)
    })
}

fn install_and_smoke_test(
    workspace: &Workspace,
    directory: &Path,
    source: impl FnOnce(&mut Command) -> &mut Command,
) -> Result<()> {
    let root = workspace.cleared(directory.join("root"))?;
    let mut install = workspace.cargo();
    install.current_dir(directory).env("CARGO_TARGET_DIR", directory.join("target")).env_remove(component::VARIABLE);
    for package in UNOPTIMISED {
        install.arg("--config").arg(format!("profile.release.package.{package}.opt-level=0"));
    }
    command::run(source(install.args(["install", "--locked", "--root"]).arg(&root)))?;
    smoke_test(&root.join("bin/dayfly"))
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
