//! Builds the replica component whenever its sources change: the quick one in the dev profile, and
//! otherwise the one that is shipped. `DAYFLY_COMPONENT` names a file to embed instead.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

const FILE: &str = "dayfly-replica.wasm";
/// The inputs of the component, relative to the workspace.
const SOURCES: [&str; 12] = [
    "Cargo.lock",
    "Cargo.toml",
    "component/Cargo.toml",
    "component/src",
    "component/core/Cargo.toml",
    "component/core/src",
    "component/crypto/Cargo.toml",
    "component/crypto/src",
    "wit",
    "rust-toolchain.toml",
    "xtask/src/component.rs",
    "xtask/src/toolchain.rs",
];

fn main() {
    let [package, out] =
        ["CARGO_MANIFEST_DIR", "OUT_DIR"].map(|name| PathBuf::from(env::var_os(name).expect("cargo sets it")));
    println!("cargo:rerun-if-env-changed=DAYFLY_COMPONENT");
    // The source package ships a prebuilt component, so that installing it needs no WebAssembly
    // toolchain. The file does not exist elsewhere.
    let packaged = Some(package.join(FILE)).filter(|file| file.exists());
    let prebuilt = env::var_os("DAYFLY_COMPONENT").map(PathBuf::from).or(packaged).inspect(|file| watch(file));
    let component = prebuilt.unwrap_or_else(|| build(&package.join("../.."), &out));
    if let Err(error) = fs::copy(&component, out.join(FILE)) {
        panic!("cannot read the replica component {}: {error}", component.display());
    }
}

fn watch(path: &Path) {
    println!("cargo:rerun-if-changed={}", path.display());
}

/// Runs `cargo xtask component`, and returns the file that it writes.
fn build(root: &Path, out: &Path) -> PathBuf {
    SOURCES.iter().for_each(|source| watch(&root.join(source)));
    let mut cargo = Command::new(env::var_os("CARGO").expect("cargo sets it"));
    // Remove the outer build's Cargo variables, which are wrong for the nested WebAssembly build.
    for name in env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        let is_for_downloads =
            ["CARGO_HOME", "CARGO_HTTP_", "CARGO_NET_", "CARGO_REGISTR"].iter().any(|it| name.starts_with(it));
        if (name.starts_with("CARGO_") && !is_for_downloads) || name.starts_with("RUSTC") {
            cargo.env_remove(name);
        }
    }
    let target = target_directory(out);
    cargo.current_dir(root).env("CARGO_TARGET_DIR", &target);
    cargo.args(["run", "--profile", "xtask", "--package", "xtask", "--", "component"]);
    let is_quick = env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    let built = cargo.args(is_quick.then_some("--quick")).status();
    assert!(built.is_ok_and(|status| status.success()), "the replica component could not be built: see above");
    target.join(if is_quick { "quick-component" } else { "component" }).join(FILE)
}

/// Returns the target directory for the nested build.
///
/// Cargo locks one directory per profile, and the nested build uses separate profiles. It can
/// therefore share the outer target directory, so that `build`, `check` and xtask compile the
/// component only once.
fn target_directory(out: &Path) -> PathBuf {
    let builds = out.ancestors().find(|it| it.ends_with("debug/build") || it.ends_with("release/build"));
    builds.and_then(|it| it.ancestors().nth(2)).map_or_else(|| out.join("target"), Path::to_owned)
}
