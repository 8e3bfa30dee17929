//! Loads the earlier components that xtask builds for the upgrade tests.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, ensure};
use dayfly_engine::{Limits, Runtime};
use serde::Deserialize;

use crate::cluster::{MixedCluster, Side, config, get};
use crate::scenarios::block_on;

/// Environment variable that lists the component files, separated as in `PATH`. Each file is in a
/// directory named after its commit.
const VARIABLE: &str = "DAYFLY_TEST_EARLIER";

/// A component built from an earlier commit, compiled on first use.
pub struct EarlierComponent {
    /// The full commit hash.
    pub commit: String,
    file: PathBuf,
    runtime: OnceLock<Result<Runtime, String>>,
    has_all_features: OnceLock<bool>,
}

/// An entry in `tests/upgrade.toml`, which describes a commit that is always tested.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PinnedCommit {
    commit: String,
    /// The wire format version, which is the first byte of the component's frames.
    pub wire: u8,
    /// The expected result of `EarlierComponent::has_all_features`, which decides which tests run
    /// for this commit.
    pub all_features: bool,
    why: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PinnedCommits {
    earlier: Vec<PinnedCommit>,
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

    fn at(file: PathBuf) -> Result<Self> {
        let commit = file.parent().and_then(Path::file_name).and_then(|name| name.to_str());
        let commit =
            commit.with_context(|| format!("{} is not in a directory named after a commit", file.display()))?;
        ensure!(file.is_file(), "there is no {}: run `cargo xtask upgrade`", file.display());
        Ok(Self { commit: commit.to_owned(), runtime: OnceLock::new(), has_all_features: OnceLock::new(), file })
    }

    /// Returns the abbreviated commit hash, which prefixes the test names.
    pub fn short_name(&self) -> &str {
        self.commit.get(..7).unwrap_or(&self.commit)
    }

    /// Returns this commit's entry in `tests/upgrade.toml`, if it has one.
    pub fn pin(&self) -> Result<Option<PinnedCommit>> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("upgrade.toml");
        let pins: PinnedCommits = toml::from_str(&fs::read_to_string(path)?)?;
        for pin in &pins.earlier {
            ensure!(!pin.why.trim().is_empty(), "upgrade.toml does not say why {} is pinned", pin.commit);
        }
        Ok(pins.earlier.into_iter().find(|pin| pin.commit == self.commit))
    }

    /// Returns whether the component supports TTLs, idempotency keys, folding, views and triggers.
    ///
    /// Triggers are the newest of these features, so the first call starts a replica and tries to
    /// list its triggers. That call must be made outside a Tokio runtime.
    pub fn has_all_features(&self) -> Result<bool> {
        if let Some(known) = self.has_all_features.get() {
            return Ok(*known);
        }
        let has_triggers = block_on(async {
            let mut cluster = MixedCluster::new(self, config());
            let replica = cluster.start(Side::Earlier).await?;
            let has_triggers = get(&replica, "/v1/triggers").await.is_ok();
            cluster.leave(&replica).await.map(|()| has_triggers)
        })?;
        Ok(*self.has_all_features.get_or_init(|| has_triggers))
    }

    /// Returns whether the component's sources are unchanged since this commit, according to git.
    pub fn has_current_sources(&self) -> Result<bool> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().context("the tests are not in a workspace")?;
        let mut git = Command::new("git");
        git.current_dir(root).arg("-c").arg(format!("safe.directory={}", root.display()));
        git.args(["diff", "--quiet", &self.commit, "--", "component/src", "component/*/src/*", "wit/*.wit"]);
        Ok(git.status().context("cannot run git")?.success())
    }

    /// Returns the compiled component for `side`.
    pub fn runtime(&self, side: Side) -> Result<Runtime> {
        if side == Side::Current {
            return dayfly_tests::component::runtime();
        }
        let compile = || {
            let bytes = fs::read(&self.file).map_err(|error| format!("{}: {error}", self.file.display()))?;
            let runtime = Runtime::new(&bytes, Limits { instances: 200, call_ms: 30_000, ..Limits::default() });
            runtime.map_err(|error| format!("the current engine cannot host the component of {}: {error}", self.commit))
        };
        self.runtime.get_or_init(compile).clone().map_err(|error| anyhow!(error))
    }
}
