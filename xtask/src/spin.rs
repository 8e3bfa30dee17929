//! Packages the Fermyon Spin applications as directories for `spin up` or `spin registry push`.
//! Each contains the replica component and the guest component that hosts it.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use dayfly_common::settings::render;
use sha2::{Digest, Sha256};

use crate::component::{self, BuiltComponent, ComponentProfile};
use crate::quick_build;
use crate::workspace::Workspace;

/// Environment variable that passes tests the directory of the application for the newest Spin
/// release.
const PACKAGE_VARIABLE: &str = "DAYFLY_SPIN_PACKAGE";

/// The cargo package of the guest, the Wasm component that hosts a replica inside Spin.
pub const GUEST: &str = "dayfly-spin";

/// Directory of the manifest templates, relative to the workspace root.
const TEMPLATES: &str = "hosts/spin/templates";
const TEMPLATE_FILES: [&str; 2] = ["spin.toml", "spinapp.yaml"];

/// The only imports that a guest may have: the replica, the interfaces that Spin provides, and the
/// HTTP client for trigger webhooks.
pub const GUEST_IMPORTS: [&str; 13] = [
    "dayfly:replica",
    "fermyon:spin/key-value",
    "spin:key-value",
    "spin:variables",
    // Only stderr is used, for logging, but the bindings import other interfaces of this package
    // too.
    "wasi:cli",
    "wasi:clocks",
    "wasi:http/client",
    "wasi:http/types",
    // An instance blocks to leave requests to its siblings.
    "wasi:io/poll",
    "wasi:keyvalue/batch",
    "wasi:keyvalue/store",
    "wasi:random",
    "wasi:sockets",
];

/// A supported Spin release. Releases differ in their WASI version, so the guest is built once for
/// each.
pub struct Release {
    version: &'static str,
    feature: &'static str,
    directory: &'static str,
    /// Path of the golden file with the guest's WIT, relative to the workspace root.
    pub golden: &'static str,
    /// Prefix for the names of the guest's checks in the test output.
    pub tests: &'static str,
}

const RELEASES: [Release; 2] = [
    Release {
        version: "4.1",
        feature: "sdk-7",
        directory: "dayfly-spin",
        golden: "tests/fixtures/golden/spin.wit",
        tests: "spin_guest",
    },
    Release {
        version: "4.0",
        feature: "sdk-6",
        directory: "dayfly-spin-4.0",
        golden: "tests/fixtures/golden/spin-4.0.wit",
        tests: "spin_4_0_guest",
    },
];

pub struct SpinPackage {
    pub release: &'static Release,
    directory: PathBuf,
    /// The bytes of the guest component.
    pub guest: Vec<u8>,
}

impl SpinPackage {
    /// Packages an application for each supported Spin release, and returns them newest first.
    pub fn package_all(workspace: &Workspace, replica: &BuiltComponent) -> Result<Vec<Self>> {
        // Cargo caches only one build of the guest. Build the newest last, so that `package_newest`
        // need not rebuild it.
        let built = RELEASES.iter().rev().map(|release| Self::package(workspace, replica, release));
        let mut applications = built.collect::<Result<Vec<_>>>()?;
        applications.reverse();
        Ok(applications)
    }

    pub fn package_newest(workspace: &Workspace, replica: &BuiltComponent) -> Result<Self> {
        Self::package(workspace, replica, &RELEASES[0])
    }

    fn package(workspace: &Workspace, replica: &BuiltComponent, release: &'static Release) -> Result<Self> {
        let features = ["--no-default-features", "--features", release.feature];
        let guest = component::compile(workspace, replica.profile, GUEST, &features)?;
        // A quick build must not overwrite the application to deploy.
        let parent = match replica.profile {
            ComponentProfile::Shipped => workspace.target.clone(),
            ComponentProfile::Quick => quick_build::directory(workspace),
        };
        let directory = parent.join("spin").join(release.directory);
        fs::create_dir_all(&directory).with_context(|| format!("cannot create {}", directory.display()))?;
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
            let text = render_template(&text, &values).with_context(|| format!("{TEMPLATES}/{name}"))?;
            component::write_if_changed(&directory.join(name), text.as_bytes())?;
        }
        for (name, bytes) in [("guest.wasm", &guest), ("replica.wasm", &replica.bytes)] {
            component::write_if_changed(&directory.join(name), bytes)?;
            eprintln!("xtask: {:>8} kB  {}", bytes.len().div_ceil(1000), workspace.display_path(&directory.join(name)));
        }
        eprintln!("xtask: {} is for Spin {}", workspace.display_path(&directory), release.version);
        Ok(Self { release, directory, guest })
    }

    pub fn export_to(&self, command: &mut Command) {
        command.env(PACKAGE_VARIABLE, &self.directory);
    }

    /// Starts the emulator once, so that it compiles this application into the tests' cache. Beside
    /// the running tests, that can take longer than a test waits.
    pub fn warm_cache(&self, emulator: &Path) -> Result<()> {
        let mut command = Command::new(emulator);
        command.arg("--compiled").arg(self.directory.with_file_name("compiled")).arg("--from").arg(&self.directory);
        // The variable is required, but only a request would connect to the broker.
        command.args(["--variable", "broker=amqp://127.0.0.1:1/"]).stdout(Stdio::piped());
        let mut process = command.spawn().with_context(|| format!("cannot run {}", emulator.display()))?;
        let mut stdout = BufReader::new(process.stdout.take().context("stdout is not piped")?);
        let first_line = stdout.read_line(&mut String::new());
        process.kill()?;
        process.wait()?;
        ensure!(first_line? > 0, "the Spin emulator exited before it had compiled the application");
        Ok(())
    }
}

/// Substitutes the `@NAME@` placeholders in a template. Unused values are allowed, but a
/// placeholder without a value is an error.
fn render_template(template: &str, values: &[(&str, String)]) -> Result<String> {
    let text = values.iter().fold(template.to_owned(), |text, (name, value)| text.replace(name, value));
    let is_placeholder =
        |word: &&str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase() || byte == b'_');
    let pieces: Vec<&str> = text.split('@').collect();
    // The text was split at `@`. Its first and last pieces are not between two `@` signs, so they
    // cannot be placeholders.
    let unresolved = pieces[1..].iter().rev().skip(1).copied().find(is_placeholder);
    ensure!(unresolved.is_none(), "no value for the placeholder @{}@", unresolved.unwrap_or_default());
    Ok(text)
}

/// Returns the SHA-256 hash in lowercase hex, the format of the component hash in `/v1/status`.
fn hash_hex(bytes: &[u8]) -> String {
    hex::encode(Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_substituted_or_rejected() {
        let values = [("@A@", "1".to_owned()), ("@B_C@", "2".to_owned())];
        assert_eq!(
            render_template("x@A@ @B_C@ user@host @0.1.0@ @", &values).expect("filled"),
            "x1 2 user@host @0.1.0@ @"
        );
        let error = render_template("user@host @A@ @MISSING@", &values).expect_err("a placeholder has no value");
        assert!(format!("{error}").contains("@MISSING@"), "{error}");
    }

    #[test]
    fn hash_is_lowercase_hex_sha256() {
        let empty = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
        assert_eq!(hash_hex(b""), empty);
    }
}
