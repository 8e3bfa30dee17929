//! Installs Debian packages, including a fallback Rust toolchain for machines where rustup cannot
//! download the WebAssembly target.
//!
//! That toolchain lives in `/usr/bin`, alongside rustup's. It builds the standard library from
//! source and links with the `rust-lld` of the active toolchain.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::command;
use crate::os;
use crate::workspace::Workspace;

/// Time limit for each `apt-get` command. The toolchain packages are about 130 MB.
const APT_LIMIT: Duration = Duration::from_secs(600);

/// An installed Debian Rust toolchain.
pub struct Debian {
    /// Path of the active toolchain's `rust-lld`.
    linker: PathBuf,
    /// The directory of the standard library's source. It is listed once for each path by which the
    /// compiler may refer to it.
    pub sources: Vec<PathBuf>,
}

impl Debian {
    pub const PACKAGES: &str = "rustc-web cargo-web rust-web-src";

    pub const CARGO: &str = "/usr/bin/cargo";
    const RUSTC: &str = "/usr/bin/rustc";

    /// Finds Debian's toolchain, installing it if running as root. `sysroot` is that of the active
    /// toolchain.
    pub fn find_or_install(sysroot: &Path) -> Result<Self> {
        let reason = match Self::find(sysroot) {
            Ok(found) => return Ok(found),
            Err(reason) => format!("{reason:#}"),
        };
        install("Debian's Rust", Self::PACKAGES).context(reason)?;
        Self::find(sysroot).context("Debian's Rust toolchain was installed but is not usable")
    }

    pub fn find(sysroot: &Path) -> Result<Self> {
        for program in [Self::CARGO, Self::RUSTC] {
            if !Path::new(program).exists() {
                bail!("{program} does not exist");
            }
        }
        let verbose = command::capture(&mut Self::isolated(Self::RUSTC, &["-vV"]))?;
        let field = |name: &str| {
            let value = verbose.lines().find_map(|line| line.strip_prefix(name));
            value.with_context(|| format!("{} -vV did not print {name}", Self::RUSTC))
        };
        let (release, needed) = (field("release: ")?, env!("CARGO_PKG_RUST_VERSION"));
        if version(release) < version(needed) {
            bail!("{} is version {release}, but Dayfly needs {needed}", Self::RUSTC);
        }
        let directory = command::capture(&mut Self::isolated(Self::RUSTC, &["--print", "sysroot"]))?;
        let source = Path::new(directory.trim_end()).join("lib/rustlib/src/rust");
        if !source.join("library/std/Cargo.toml").exists() {
            bail!("the standard library source for {} is not installed", Self::RUSTC);
        }
        let linker = sysroot.join("lib/rustlib").join(field("host: ")?).join("bin/rust-lld");
        if !linker.exists() {
            bail!("the active toolchain has no rust-lld, which Debian's toolchain needs for linking");
        }
        Ok(Self { linker, sources: vec![source.canonicalize()?, source] })
    }

    /// Returns a command for Debian's cargo that can build the standard library. It uses a separate
    /// target directory, so that the two toolchains do not invalidate each other's builds.
    pub fn cargo(&self, workspace: &Workspace) -> Command {
        let mut command = Self::isolated(Self::CARGO, &[]);
        command
            .current_dir(&workspace.root)
            .env("CARGO_TARGET_DIR", Self::target(workspace))
            .env("CARGO_TARGET_WASM32_UNKNOWN_UNKNOWN_LINKER", &self.linker)
            // Allows the stable compiler to use the unstable features that `-Zbuild-std` needs.
            .env("RUSTC_BOOTSTRAP", "1")
            .env("RUSTC", Self::RUSTC);
        command
    }

    pub fn target(workspace: &Workspace) -> PathBuf {
        workspace.target.join("component-debian")
    }

    /// Returns a command for a Debian toolchain binary, without the environment variables that
    /// rustup's cargo has set.
    fn isolated(program: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(program);
        command.args(arguments);
        for variable in ["CARGO", "LD_LIBRARY_PATH", "RUSTDOC", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"] {
            command.env_remove(variable);
        }
        command
    }
}

/// Returns the `apt-get` command line that installs `packages`. `--no-remove` makes it fail instead
/// of removing conflicting packages, such as another Rust.
pub fn install_line(packages: &str) -> String {
    format!("apt-get install -y --no-install-recommends --no-remove {packages}")
}

/// Returns the result of `find`, installing `packages` and retrying if it finds nothing. The error
/// explains how to install them manually.
pub fn find_or_install<T>(
    what: &str,
    packages: &str,
    install: fn(&str, &str) -> Result<()>,
    find: impl Fn() -> Option<T>,
) -> Result<T> {
    if let Some(found) = find() {
        return Ok(found);
    }
    if !has_apt() {
        bail!("{what} not found; install it and put it on the PATH. Debian's packages are: {packages}");
    }
    let advice = format!("{what} not found; on Debian, as root, run `apt-get update && {}`", install_line(packages));
    install(what, packages).context(advice.clone())?;
    find().context(advice)
}

/// Installs the programs that are missing from the `PATH`, given as `(program, package)` pairs.
pub fn require(programs: &[(&str, &str)]) -> Result<()> {
    let missing = || programs.iter().copied().filter(|(program, _)| !command::is_installed(program));
    let (names, packages): (Vec<_>, Vec<_>) = missing().unzip();
    find_or_install(&names.join(", "), &packages.join(" "), install, || missing().next().is_none().then_some(()))
}

fn has_apt() -> bool {
    Path::new("/usr/bin/apt-get").exists()
}

pub fn is_root() -> Result<bool> {
    Ok(command::capture(Command::new("id").arg("-u"))?.trim_end() == "0")
}

/// Installs packages with `apt-get`. Fails if it is unavailable or the user is not root.
pub fn install(what: &str, packages: &str) -> Result<()> {
    if !has_apt() {
        bail!("cannot install {what}: apt-get not found");
    }
    if !is_root()? {
        bail!("cannot install {what}: not running as root");
    }
    eprintln!("xtask: installing {what}");
    for line in ["apt-get update", &install_line(packages)] {
        let mut apt = Command::new("apt-get");
        apt.args(line.split(' ').skip(1)).env("DEBIAN_FRONTEND", "noninteractive");
        command::run_within(&mut apt, APT_LIMIT)?;
    }
    Ok(())
}

/// Installs a server's package unless `program` is on the PATH.
pub fn require_server(program: &str, package: &str) -> Result<()> {
    find_or_install(program, package, install_servers, || command::is_installed(program).then_some(()))
}

/// Installs server packages, using a temporary `policy-rc.d` to stop Debian from starting them on
/// their default ports.
pub fn install_servers(what: &str, packages: &str) -> Result<()> {
    let policy = Path::new("/usr/sbin/policy-rc.d");
    let added = !policy.exists() && fs::write(policy, "#!/bin/sh\nexit 101\n").is_ok();
    if added {
        os::make_executable(policy)?;
    }
    let installed = install(what, packages);
    if added {
        fs::remove_file(policy)?;
    }
    installed
}

/// Parses the major and minor numbers of a version string.
fn version(text: &str) -> (u32, u32) {
    let mut numbers = text.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::version;

    #[test]
    fn versions_compare_by_number() {
        assert!(version("1.96.0") > version("1.95"));
        assert!(version("1.95.1") >= version("1.95"));
        assert!(version("1.100.0") > version("1.95"));
        assert!(version("1.85.0") < version("1.95"));
    }
}
