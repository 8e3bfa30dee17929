//! The applications for Fermyon Spin: folders that `spin up` runs and `spin registry push` publishes. In each are a guest,
//! which is the host of the replica there, and the replica component itself.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dayfly_host::settings::render;
use sha2::{Digest, Sha256};

use crate::command;
use crate::component::{self, Component};
use crate::toolchain::{TARGET, Toolchain};
use crate::workspace::Workspace;

/// Tells tests the folder of the application for the newer Spin.
const PACKAGE_VARIABLE: &str = "DAYFLY_SPIN_PACKAGE";

/// The guest's package.
const GUEST: &str = "dayfly-spin";

/// Where the templates stand in the checkout, and their files.
const TEMPLATES: &str = "hosts/spin/templates";
const TEMPLATE_FILES: [&str; 2] = ["spin.toml", "spinapp.yaml"];

/// All that a guest may import: the replica, what Spin gives a component, and HTTP, whose client makes the calls of triggers.
pub const GUEST_IMPORTS: [&str; 9] = [
    "dayfly:replica",
    "spin:key-value",
    "spin:variables",
    // The standard error, for whoever runs it; the bindings bring its neighbours.
    "wasi:cli",
    "wasi:clocks",
    "wasi:http/client",
    "wasi:http/types",
    "wasi:random",
    "wasi:sockets",
];

/// A release of Spin. They differ in the WASI that they have, and the guest is built for each from one source.
pub struct Release {
    version: &'static str,
    feature: &'static str,
    folder: &'static str,
    /// The golden file of the guest's own WIT, in the checkout.
    pub golden: &'static str,
    /// What tests of its guest are called after.
    pub tests: &'static str,
}

const RELEASES: [Release; 2] = [
    Release {
        version: "4.1",
        feature: "sdk-7",
        folder: "dayfly-spin",
        golden: "tests/fixtures/golden/spin.wit",
        tests: "spin_guest",
    },
    Release {
        version: "4.0",
        feature: "sdk-6",
        folder: "dayfly-spin-4.0",
        golden: "tests/fixtures/golden/spin-4.0.wit",
        tests: "spin_4_0_guest",
    },
];

pub struct Application {
    pub release: &'static Release,
    folder: PathBuf,
    /// What stands in the file of its guest.
    pub guest: Vec<u8>,
}

impl Application {
    /// Builds the guests, lays out their applications, that for the newest release first, and tells sizes.
    pub fn package_all(workspace: &Workspace, toolchain: &Toolchain, replica: &Component) -> Result<Vec<Self>> {
        // Cargo keeps one build of the guest. The newest is built last, so that `package_newest` finds it fresh.
        let built = RELEASES.iter().rev().map(|release| Self::package(workspace, toolchain, replica, release));
        let mut applications = built.collect::<Result<Vec<_>>>()?;
        applications.reverse();
        Ok(applications)
    }

    pub fn package_newest(workspace: &Workspace, toolchain: &Toolchain, replica: &Component) -> Result<Self> {
        Self::package(workspace, toolchain, replica, &RELEASES[0])
    }

    fn package(
        workspace: &Workspace,
        toolchain: &Toolchain,
        replica: &Component,
        release: &'static Release,
    ) -> Result<Self> {
        let features = ["--no-default-features", "--features", release.feature];
        let guest = component::build(workspace, toolchain, GUEST, &features)?;
        let folder = workspace.target.join("spin").join(release.folder);
        fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
        let values = [
            ("@COMPONENT_HASH@", hash_hex(&replica.bytes)),
            ("@VARIABLES@", render::spin_variables()),
            ("@BINDINGS@", render::spin_bindings()),
            ("@SPIN@", release.version.to_owned()),
            ("@VERSION@", env!("CARGO_PKG_VERSION").to_owned()),
        ];
        for name in TEMPLATE_FILES {
            let template = workspace.root.join(TEMPLATES).join(name);
            let text = fs::read_to_string(&template).with_context(|| format!("cannot read {}", template.display()))?;
            let text = filled(&text, &values).with_context(|| format!("{TEMPLATES}/{name}"))?;
            component::write_if_new(&folder.join(name), text.as_bytes())?;
        }
        for (name, bytes) in [("guest.wasm", &guest), ("replica.wasm", &replica.bytes)] {
            component::write_if_new(&folder.join(name), bytes)?;
            eprintln!("xtask: {:>8} kB  {}", bytes.len().div_ceil(1000), workspace.shown(&folder.join(name)));
        }
        eprintln!("xtask: {} is for Spin {}", workspace.shown(&folder), release.version);
        Ok(Self { release, folder, guest })
    }

    pub fn announce_to(&self, command: &mut Command) {
        command.env(PACKAGE_VARIABLE, &self.folder);
    }
}

/// Lints the part of the guest that is compiled for the platform alone. Debian's toolchain has no clippy.
pub fn lint_guest(workspace: &Workspace, toolchain: &Toolchain) -> Result<()> {
    if !matches!(toolchain, Toolchain::Rustup { .. }) {
        eprintln!("xtask: the guest for Spin is not linted, for {} has no clippy", toolchain.shown());
        return Ok(());
    }
    let mut clippy = workspace.cargo();
    clippy.args(["clippy", "--package", GUEST, "--lib", "--target", TARGET, "--profile", component::PROFILE]);
    command::run(&mut command::yielding(clippy.args(["--", "-D", "warnings"])))
}

/// A template with its placeholders filled in. It need not name all of them, and must not name others.
fn filled(template: &str, values: &[(&str, String)]) -> Result<String> {
    let text = values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(name, value));
    let is_placeholder =
        |word: &&str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    let pieces: Vec<&str> = text.split('@').collect();
    // What is before the first sign and after the last one stands between no two.
    let left = pieces[1..].iter().rev().skip(1).copied().find(is_placeholder);
    ensure!(left.is_none(), "nothing is filled in for @{}@", left.unwrap_or_default());
    Ok(text)
}

/// A hash as hosts write it: that of the component's bytes is shown in `/v1/status`.
fn hash_hex(bytes: &[u8]) -> String {
    format!("{:x}", Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_filled_in_and_none_is_forgotten() {
        let values = [("@A@", "1".to_owned()), ("@B_C@", "2".to_owned())];
        assert_eq!(filled("x@A@ @B_C@ user@host @0.1.0@ @", &values).expect("filled"), "x1 2 user@host @0.1.0@ @");
        let error = filled("user@host @A@ @MISSING@", &values).expect_err("nobody fills it in");
        assert!(format!("{error}").contains("@MISSING@"), "{error}");
    }

    #[test]
    fn hashes_are_written_as_hosts_do() {
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(hash_hex(b""), empty);
    }
}
