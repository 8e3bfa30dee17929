//! Builds the installable packages and runs their tests (packaging/tests).

mod deb;
mod image;
mod npm;
mod wheel;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::component::BuiltComponent;
use crate::harness::{self, Job};
use crate::lambda::{Bootstrap, Packager};
use crate::program::DayflyBinary;
use crate::rabbitmq::RabbitMq;
use crate::spin::SpinPackage;
use crate::test_counts::TestCounts;
use crate::workspace::Workspace;
use crate::{clients, command, debian, embedded, os, quick_build};

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub const NEEDS_ROOT: &str = "needs root, for dpkg, chroot and runc";

/// Inputs and directories shared by all package builders.
struct Staging<'a> {
    workspace: &'a Workspace,
    /// The `dayfly` binary, stripped of symbols and bundled with its machine code.
    program: PathBuf,
    /// Directory for intermediate files.
    scratch: PathBuf,
    /// Directory for the finished packages.
    output: PathBuf,
}

/// Builds the packages that contain no native code in `directory`: both clients, and the embedded
/// replica.
pub fn make_portable(workspace: &Workspace, directory: &Path) -> Result<()> {
    for client in [npm::make_client(workspace, directory)?, wheel::make_client(workspace, directory)?] {
        eprintln!("xtask: {} is ready", workspace.display_path(&client));
    }
    embedded::build(workspace)?;
    embedded::pack(workspace, directory).map(drop)
}

/// Builds the packages of `program` in `directory`. If a build fails, existing packages are left
/// untouched.
pub fn make(workspace: &Workspace, program: &DayflyBinary, directory: &Path) -> Result<()> {
    let version = command::capture(program.command().arg("--version"))?;
    ensure!(version.split_whitespace().take(2).eq(["dayfly", VERSION]), "the binary is not dayfly {VERSION}");
    debian::require(&[("strip", "binutils"), ("dpkg-shlibdeps", "dpkg-dev"), ("buildah", "buildah")])?;
    let scratch = workspace.cleared("package-staging")?;
    let staging = Staging { workspace, program: scratch.join("dayfly"), output: scratch.join("output"), scratch };
    fs::create_dir_all(&staging.output)?;
    command::run(Command::new("strip").arg("-o").arg(&staging.program).arg(program.path()))?;
    command::capture(Command::new(&staging.program).args(["precompile", "--bundle"]).arg(&staging.scratch))?;
    deb::make(&staging).context("cannot build the Debian package")?;
    wheel::make(&staging).context("cannot build the wheels")?;
    npm::make(&staging).context("cannot build the npm tarballs")?;
    image::make(&staging).context("cannot build the container image")?;

    fs::create_dir_all(directory)?;
    for old in entries(directory)? {
        // Delete old wheels: the file name includes the platform tag, so a new wheel may not
        // overwrite the old one.
        if old.extension().is_some_and(|extension| extension == "whl") {
            fs::remove_file(old)?;
        }
    }
    for made in entries(&staging.output)? {
        let path = directory.join(made.strip_prefix(&staging.output)?);
        if path.is_dir() {
            workspace.cleared(&path)?;
        }
        fs::rename(made, &path)?;
        eprintln!("xtask: {} is ready", workspace.display_path(&path));
    }
    Ok(fs::remove_dir_all(&staging.scratch)?)
}

/// `cargo xtask test-packages`: builds everything that [`job`] needs, and runs it.
pub fn test(workspace: &Workspace, program: &DayflyBinary) -> Result<()> {
    ensure!(debian::is_root()?, "this command {NEEDS_ROOT}");
    install_test_tools()?;
    embedded::build(workspace)?;
    let (mut common, mut lane) = (Command::new("none"), Command::new("none"));
    export_platforms(workspace, &mut common)?;
    let job = job(workspace, program)?;
    let rabbitmq = RabbitMq::start_fresh(workspace, "rabbitmq-packages")?;
    rabbitmq.export_to(&mut lane);
    harness::run_all(workspace, vec![job], &common, &[lane], &mut TestCounts::default())
}

/// Builds the Lambda and Spin packages and their emulators, and exports the package paths to
/// `command`. Some of the examples run on these platforms.
fn export_platforms(workspace: &Workspace, command: &mut Command) -> Result<()> {
    let component = BuiltComponent::build(workspace)?;
    let program = DayflyBinary::build_for_tests(workspace, &component)?;
    let packager = Packager::new(workspace, Bootstrap::OfQuickBuild);
    packager.export_to(&packager.package_local(&program)?, command)?;
    SpinPackage::package_newest(workspace, &component)?.export_to(command);
    Ok(())
}

pub fn install_test_tools() -> Result<()> {
    let mut tools =
        ["buildah", "docker-compose", "fish", "runc", "umoci", "unzip", "zsh"].map(|name| (name, name)).to_vec();
    tools.push(("man", "man-db"));
    debian::require(&tools)
}

/// Builds the packages, and returns a job that installs each in a clean environment and runs a
/// cluster there. The caller builds the Node.js host and the packages of Lambda and Spin.
pub fn job<'a>(workspace: &'a Workspace, program: &DayflyBinary) -> Result<Job<'a>> {
    let directory = quick_build::directory(workspace).join("package");
    make(workspace, program, &directory)?;
    embedded::pack(workspace, &directory)?;
    let mut pytest = clients::python_tools(workspace)?.command("pytest")?;
    pytest.current_dir(workspace.root.join("packaging")).args(["--verbose", "-rfEs", "--timeout", "600", "--basetemp"]);
    pytest.arg(workspace.cleared("test-packages")?);
    let mut applications = Command::new("node");
    applications.current_dir(&workspace.root);
    applications.args(["--test", "--test-reporter=spec", "tests/applications/applications.test.mjs"]);
    applications.env("DAYFLY_TEST_PACKAGES", &directory).env("DAYFLY", program.path());
    pytest.env("DAYFLY_TEST_PACKAGES", directory).env("DAYFLY_TEST_VERSION", VERSION);
    Ok(Job::new("packages", move |runner| {
        runner.run(&mut pytest)?;
        runner.run(&mut applications)?;
        workspace.cleared("test-packages").map(drop)
    }))
}

impl Staging<'_> {
    /// Copies a file, given relative to the workspace root.
    fn copy(&self, source: &str, to: &Path) -> Result<()> {
        write(to, fs::read(self.workspace.root.join(source)).with_context(|| format!("cannot read {source}"))?)
    }

    fn copy_program(&self, directory: &Path) -> Result<()> {
        let path = directory.join("dayfly");
        write(&path, fs::read(&self.program)?)?;
        Ok(os::make_executable(&path)?)
    }
}

/// Writes a file, creating its parent directories.
fn write(path: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    let written = fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, content));
    written.with_context(|| format!("cannot write {}", path.display()))
}

fn entries(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = directory.read_dir()?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
