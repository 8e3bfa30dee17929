//! Compiles for `wasm32-unknown-unknown`. This target is used instead of a WASI target so that a
//! component imports exactly what its WIT declares.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::command;
use crate::workspace::{Workspace, cargo_home};

pub const TARGET: &str = "wasm32-unknown-unknown";
/// Keeps functions with a large stack frame out of line. LLVM otherwise inlines nearly every
/// function that has one caller. V8 compiles a function on its first call, so Node would then
/// compile much code that never runs.
const INLINE_LIMIT: &str = "-Cllvm-args=-inline-max-stacksize=96";
/// The target has no RNG, so the Spin guest supplies WASI's to its TLS provider.
const CUSTOM_RNG: &str = r#"--cfg=getrandom_backend="custom""#;

/// Time limit for `rustup target add`, which downloads about 20 MB and can hang without network
/// access.
const TARGET_ADD_LIMIT: Duration = Duration::from_secs(180);

/// Returns a cargo command for [`TARGET`] that keeps local paths out of its output.
pub fn cargo(workspace: &Workspace, subcommand: &str) -> Result<Command> {
    require_target(workspace, TARGET)?;
    let mut command = workspace.cargo();
    command.args([subcommand, "--target", TARGET]);
    set_rustflags(&mut command, workspace, &[INLINE_LIMIT, CUSTOM_RNG])?;
    Ok(command)
}

/// Configures cargo to pass `extra` to rustc, and to remap local paths, which would otherwise be
/// embedded in panic messages.
pub fn set_rustflags(cargo: &mut Command, workspace: &Workspace, extra: &[&str]) -> Result<()> {
    let mut directories = vec![(workspace.root.clone(), "dayfly")];
    // Remap each registry directory, since its name reveals which mirror was used. The directories
    // already exist, because xtask itself has dependencies.
    let registries = cargo_home()?.join("registry").join("src");
    for registry in registries.read_dir().into_iter().flatten() {
        directories.push((registry?.path(), "crates"));
    }
    directories.push((sysroot(workspace)?.join("lib/rustlib/src/rust"), "rust"));
    let mut flags: Vec<String> = extra.iter().map(ToString::to_string).collect();
    for (from, to) in directories {
        let from = from.to_str().with_context(|| format!("{} is not UTF-8", from.display()))?;
        flags.push(format!("--remap-path-prefix={from}={to}"));
    }
    // Override any flags that the user has set, so that the build is reproducible.
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\u{1f}"));
    Ok(())
}

/// Adds `target` to the active toolchain unless it is installed.
pub fn require_target(workspace: &Workspace, target: &str) -> Result<()> {
    // Several threads may build at once, and rustup cannot install concurrently.
    static INSTALLING: Mutex<()> = Mutex::new(());
    let _installing = INSTALLING.lock().unwrap_or_else(PoisonError::into_inner);
    if has_target(workspace, target) {
        return Ok(());
    }
    eprintln!("xtask: adding the target {target} to the active toolchain");
    let missing = format!("the active toolchain cannot build for {target}: run `rustup target add {target}`");
    let mut add = Command::new("rustup");
    add.current_dir(&workspace.root).args(["target", "add", target]).env("RUST_BACKTRACE", "0");
    command::run_within(&mut add, TARGET_ADD_LIMIT).with_context(|| missing.clone())?;
    ensure!(has_target(workspace, target), missing);
    Ok(())
}

pub fn sysroot(workspace: &Workspace) -> Result<PathBuf> {
    let printed = command::capture(active_rustc(workspace).args(["--print", "sysroot"]))?;
    Ok(Path::new(printed.trim_end()).to_owned())
}

/// Returns whether the active toolchain has the standard library for `target`. `rustc` accepts a
/// target name even if it is not installed.
fn has_target(workspace: &Workspace, target: &str) -> bool {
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
