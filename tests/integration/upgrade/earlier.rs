//! Loads the earlier components that xtask builds for the upgrade tests.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, ensure};
use dayfly_engine::{Limits, Runtime};
use serde::Deserialize;

use crate::cluster::Side;
use crate::stubs;

/// Environment variable that lists the component files, separated as in `PATH`. Each file is in a
/// directory named after its commit.
const VARIABLE: &str = "DAYFLY_TEST_EARLIER";

/// A component built from an earlier commit, compiled on first use.
pub struct EarlierComponent {
    /// The full commit hash.
    pub commit: String,
    file: PathBuf,
    runtime: OnceLock<Result<Runtime, String>>,
}

/// The contents of `tests/upgrade.toml`, which describes the previous release.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PinnedRelease {
    /// The release's version.
    pub release: String,
    commit: String,
    /// The wire format version, which is the first byte of the component's frames.
    pub wire: u8,
}

impl EarlierComponent {
    /// Returns the components listed in `DAYFLY_TEST_EARLIER`.
    ///
    /// # Errors
    /// Fails if the variable is unset or names a missing file.
    pub fn from_env() -> Result<Vec<Self>> {
        let listed = env::var_os(VARIABLE).with_context(|| {
            format!("{VARIABLE} names no earlier component: run `cargo xtask upgrade`, which builds some, or `cargo xtask test --ci`")
        })?;
        let listed: Vec<Self> = env::split_paths(&listed).map(Self::at).collect::<Result<_>>()?;
        ensure!(!listed.is_empty(), "{VARIABLE} is empty: run `cargo xtask upgrade`");
        Ok(listed)
    }

    /// Returns the component of `commit` in `tests/fixtures/components`.
    pub fn stored(commit: &str) -> Result<Self> {
        let components = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/components");
        Self::at(components.join(commit).join("dayfly-replica.wasm"))
    }

    fn at(file: PathBuf) -> Result<Self> {
        let commit = file.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        let commit =
            commit.with_context(|| format!("{} is not in a directory named after a commit", file.display()))?;
        ensure!(file.is_file(), "there is no {}: run `cargo xtask upgrade`", file.display());
        Ok(Self { commit: commit.to_owned(), runtime: OnceLock::new(), file })
    }

    /// Returns the abbreviated commit hash, which prefixes the test names.
    pub fn short_name(&self) -> &str {
        self.commit.get(..7).unwrap_or(&self.commit)
    }

    /// Returns the pin in `tests/upgrade.toml`, if it names this commit.
    pub fn pin(&self) -> Result<Option<PinnedRelease>> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("upgrade.toml");
        let pin: PinnedRelease = toml::from_str(&fs::read_to_string(path)?)?;
        Ok((pin.commit == self.commit).then_some(pin))
    }

    /// Returns the compiled component for `side`.
    pub fn runtime(&self, side: Side) -> Result<Runtime> {
        if side == Side::Current {
            return dayfly_tests::component::runtime();
        }
        let compile = || {
            let bytes = fs::read(&self.file).map_err(|error| format!("{}: {error}", self.file.display()))?;
            let bytes = stubs::complete(bytes).map_err(|error| format!("{}: {error:#}", self.file.display()))?;
            let runtime = Runtime::new(&bytes, Limits { instances: 200, call_ms: 30_000, ..Limits::default() });
            runtime.map_err(|error| format!("the current engine cannot host the component of {}: {error}", self.commit))
        };
        self.runtime.get_or_init(compile).clone().map_err(|error| anyhow!(error))
    }
}
