//! Builds the replica and the Spin guests by compiling each to a core WebAssembly module and
//! encoding it as a component.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use wit_component::ComponentEncoder;

use crate::command;
use crate::toolchain;
use crate::workspace::{Workspace, cargo_home};

/// How much a component is optimised.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ComponentProfile {
    /// As in release builds and packages.
    Shipped,
    /// Without LTO, for the dev profile.
    Quick,
}

impl ComponentProfile {
    /// Returns the name of the cargo profile, and of its directory in `target`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Shipped => "component",
            Self::Quick => "quick-component",
        }
    }

    pub fn replica_path(self, workspace: &Workspace) -> PathBuf {
        workspace.target.join(self.name()).join("dayfly-replica.wasm")
    }
}

/// Environment variable that passes the component's path to the builds of the binary, tests and
/// benchmarks.
pub const VARIABLE: &str = "DAYFLY_COMPONENT";

pub struct BuiltComponent {
    pub profile: ComponentProfile,
    pub path: PathBuf,
    pub bytes: Vec<u8>,
}

impl BuiltComponent {
    /// Builds the replica component that is shipped.
    pub fn build(workspace: &Workspace) -> Result<Self> {
        Self::build_as(workspace, ComponentProfile::Shipped)
    }

    /// Builds the replica component. The file is only rewritten if it changed, to avoid rebuilding
    /// the crates that embed it.
    pub fn build_as(workspace: &Workspace, profile: ComponentProfile) -> Result<Self> {
        let bytes = compile(workspace, profile, "dayfly-replica", &[])?;
        let path = profile.replica_path(workspace);
        let is_new = write_if_changed(&path, &bytes)?;
        eprintln!(
            "xtask: {} {}, {} kB",
            workspace.display_path(&path),
            if is_new { "updated" } else { "unchanged" },
            bytes.len().div_ceil(1000),
        );
        Ok(Self { profile, path, bytes })
    }
}

/// Compiles a package to a core module and returns it encoded as a component.
pub fn compile(workspace: &Workspace, profile: ComponentProfile, package: &str, features: &[&str]) -> Result<Vec<u8>> {
    let mut build = toolchain::cargo(workspace, "build")?;
    // The build script of `dayfly-embed` does not see this variable, and must get the same build.
    build.env_remove("CARGO_INCREMENTAL");
    command::run(build.args(["--package", package, "--profile", profile.name()]).args(features))?;
    let output = workspace.target.join(toolchain::TARGET).join(profile.name());
    let module = output.join(package.replace('-', "_")).with_extension("wasm");
    let module = fs::read(&module).with_context(|| format!("cannot read {}", module.display()))?;
    // Validate, so that an invalid component fails the build instead of failing later in a host.
    ComponentEncoder::default().validate(true).module(&module)?.encode()
}

/// Writes a file unless it already has this content. Returns whether it was written.
pub fn write_if_changed(path: &Path, bytes: &[u8]) -> Result<bool> {
    // Two threads may build the same component, and they share the temporary name below.
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = WRITING.lock().unwrap_or_else(PoisonError::into_inner);
    if fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(false);
    }
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    // Write to a temporary file and rename it, so that readers never see a partial file. Another
    // process may be writing the same file.
    let temporary = path.with_added_extension(std::process::id().to_string());
    let outcome = fs::write(&temporary, bytes).and_then(|()| fs::rename(&temporary, path));
    outcome.with_context(|| format!("cannot write {}", path.display()))?;
    Ok(true)
}

/// Returns the local path prefixes that must not appear in a built component. Each is a
/// subdirectory, because a short workspace root such as `/src` would also match unrelated paths.
pub fn machine_paths(workspace: &Workspace) -> Result<Vec<String>> {
    let sources = ["component", "crates", "hosts"].map(|directory| workspace.root.join(directory));
    let mut directories = sources.to_vec();
    directories.extend([workspace.target.clone(), cargo_home()?.join("registry")]);
    directories.push(toolchain::sysroot(workspace)?.join("lib"));
    Ok(directories.into_iter().map(|directory| format!("{}/", directory.display())).collect())
}

#[cfg(test)]
mod tests {
    use std::{env, fs, process, thread};

    use super::write_if_changed;

    #[test]
    fn threads_can_write_one_file() {
        let path = &env::temp_dir().join(format!("dayfly-xtask-{}.wasm", process::id()));
        thread::scope(|scope| {
            for first in [0, 1] {
                scope
                    .spawn(move || (first..200_u8).for_each(|byte| _ = write_if_changed(path, &[byte; 4096]).unwrap()));
            }
        });
        assert_eq!(fs::read(path).unwrap(), [199; 4096]);
        fs::remove_file(path).unwrap();
    }
}
