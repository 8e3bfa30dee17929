//! Finds or installs a toolchain for `wasm32-unknown-unknown`. This target is used instead of a
//! WASI target so that a component imports exactly what its WIT declares.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use crate::command;
use crate::debian::{Debian, install_line};
use crate::workspace::{Workspace, cargo_home};

pub const TARGET: &str = "wasm32-unknown-unknown";
/// Keeps functions with a large stack frame out of line. LLVM otherwise inlines nearly every
/// function that has one caller. V8 compiles a function on its first call, so Node would then
/// compile much code that never runs.
const INLINE_LIMIT: &str = "-Cllvm-args=-inline-max-stacksize=96";

/// The environment variable that forces a [`ToolchainKind`].
pub const VARIABLE: &str = "DAYFLY_WASM_TOOLCHAIN";

/// Time limit for `rustup target add`, which downloads about 20 MB and can hang without network
/// access.
pub const TARGET_ADD_LIMIT: Duration = Duration::from_secs(180);

/// Shorter limit for `rustup target add` when Debian's toolchain is already installed as a
/// fallback.
const TARGET_ADD_LIMIT_WITH_FALLBACK: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ToolchainKind {
    /// The active Rust toolchain, with the target installed by rustup.
    Rustup,
    /// Debian's packages rustc-web, cargo-web and rust-web-src.
    Debian,
}

/// A toolchain that can compile for [`TARGET`].
pub enum Toolchain {
    /// The active toolchain, which has a precompiled standard library for the target.
    Rustup { sysroot: PathBuf },
    /// Debian's toolchain, which builds the target's standard library from source.
    Debian(Debian),
}

impl Toolchain {
    /// Finds a toolchain, installing one if possible. The error explains what to install.
    pub fn find(workspace: &Workspace, forced: Option<ToolchainKind>) -> Result<Self> {
        let sysroot = sysroot(workspace)?;
        if forced != Some(ToolchainKind::Debian) {
            if has_target(workspace, TARGET) {
                return Ok(Self::Rustup { sysroot });
            }
            eprintln!("xtask: adding the target {TARGET} to the active toolchain");
            let has_fallback = forced.is_none() && Debian::find(&sysroot).is_ok();
            let limit = if has_fallback { TARGET_ADD_LIMIT_WITH_FALLBACK } else { TARGET_ADD_LIMIT };
            match add_target(workspace, TARGET, limit) {
                Ok(()) if has_target(workspace, TARGET) => return Ok(Self::Rustup { sysroot }),
                Ok(()) => eprintln!("xtask: rustup added the target to a toolchain that is not the active one"),
                Err(error) => eprintln!("xtask: {error:#}"),
            }
        }
        if forced != Some(ToolchainKind::Rustup) {
            match Debian::find_or_install(&sysroot) {
                Ok(debian) => return Ok(Self::Debian(debian)),
                Err(error) => eprintln!("xtask: {error:#}"),
            }
        }
        let by_rustup = format!("run `rustup target add {TARGET}`");
        let by_debian = format!("on Debian, as root, run `apt-get update && {}`", install_line(Debian::PACKAGES));
        let advice = match forced {
            Some(ToolchainKind::Rustup) => by_rustup,
            Some(ToolchainKind::Debian) => by_debian,
            None => format!("{by_rustup}, or {by_debian}"),
        };
        bail!("no installed toolchain can compile for {TARGET}: {advice}")
    }

    /// Returns a cargo command for [`TARGET`] that keeps local paths out of its output.
    pub fn cargo(&self, workspace: &Workspace, subcommand: &str) -> Result<Command> {
        let (mut command, source) = match self {
            Self::Rustup { sysroot } => (workspace.cargo(), vec![sysroot.join("lib/rustlib/src/rust")]),
            Self::Debian(debian) => (debian.cargo(workspace), debian.sources.clone()),
        };
        command.arg(subcommand).args(matches!(self, Self::Debian(_)).then_some("-Zbuild-std=std,panic_abort"));
        set_rustflags(&mut command, workspace, &source, &[INLINE_LIMIT])?;
        command.args(["--target", TARGET]);
        Ok(command)
    }

    /// Returns the directory in which [`Self::cargo`] puts the artifacts of `profile`.
    pub fn output(&self, workspace: &Workspace, profile: &str) -> PathBuf {
        let target = match self {
            Self::Rustup { .. } => workspace.target.clone(),
            Self::Debian(_) => Debian::target(workspace),
        };
        target.join(TARGET).join(profile)
    }

    /// Returns the value of [`VARIABLE`] that selects this toolchain.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Rustup { .. } => "rustup",
            Self::Debian(_) => "debian",
        }
    }

    pub fn description(&self) -> &'static str {
        match self {
            Self::Rustup { .. } => "the active toolchain",
            Self::Debian(_) => "Debian's toolchain",
        }
    }
}

/// Configures cargo to pass `extra` to rustc, and to remap local paths, which would otherwise be
/// embedded in panic messages. `source` lists the possible locations of the standard library's
/// source.
pub fn set_rustflags(cargo: &mut Command, workspace: &Workspace, source: &[PathBuf], extra: &[&str]) -> Result<()> {
    let mut directories = vec![(workspace.root.clone(), "dayfly")];
    // Remap each registry directory, since its name reveals which mirror was used. The directories
    // already exist, because xtask itself has dependencies.
    let registries = cargo_home()?.join("registry").join("src");
    for registry in registries.read_dir().into_iter().flatten() {
        directories.push((registry?.path(), "crates"));
    }
    directories.extend(source.iter().map(|source| (source.clone(), "rust")));
    let mut flags: Vec<String> = extra.iter().map(ToString::to_string).collect();
    for (from, to) in directories {
        let from = from.to_str().with_context(|| format!("{} is not UTF-8", from.display()))?;
        flags.push(format!("--remap-path-prefix={from}={to}"));
    }
    // Override any flags that the user has set, so that the build is reproducible.
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\u{1f}"));
    Ok(())
}

/// Runs `rustup target add` for the active toolchain.
pub fn add_target(workspace: &Workspace, target: &str, limit: Duration) -> Result<()> {
    let mut add = Command::new("rustup");
    add.current_dir(&workspace.root).args(["target", "add", target]).env("RUST_BACKTRACE", "0");
    command::run_within(&mut add, limit)
}

pub fn sysroot(workspace: &Workspace) -> Result<PathBuf> {
    let printed = command::capture(active_rustc(workspace).args(["--print", "sysroot"]))?;
    Ok(Path::new(printed.trim_end()).to_owned())
}

/// Returns whether the active toolchain has the standard library for `target`. `rustc` accepts a
/// target name even if it is not installed.
pub fn has_target(workspace: &Workspace, target: &str) -> bool {
    command::capture(active_rustc(workspace).args(["--target", target, "--print", "target-libdir"])).is_ok_and(
        |directory| {
            let files = Path::new(directory.trim_end()).read_dir().into_iter().flatten().flatten();
            files.into_iter().any(|file| file.file_name().to_string_lossy().starts_with("libstd-"))
        },
    )
}

fn active_rustc(workspace: &Workspace) -> Command {
    let mut command = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    command.current_dir(&workspace.root);
    command
}
