//! Installs Debian packages.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::command;
use crate::os;

/// Time limit for each `apt-get` command.
const APT_LIMIT: Duration = Duration::from_secs(600);

/// Returns the `apt-get` command line that installs `packages`. `--no-remove` makes it fail instead
/// of removing conflicting packages.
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
