//! Loads the earlier components that xtask builds for the upgrade tests.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, ensure};
use dayfly_engine::{Limits, Runtime};
use serde::Deserialize;

use crate::cluster::Side;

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
            let bytes = with_recovery(bytes).map_err(|error| format!("{}: {error:#}", self.file.display()))?;
            let runtime = Runtime::new(&bytes, Limits { instances: 200, call_ms: 30_000, ..Limits::default() });
            runtime.map_err(|error| format!("the current engine cannot host the component of {}: {error}", self.commit))
        };
        self.runtime.get_or_init(compile).clone().map_err(|error| anyhow!(error))
    }
}

/// Adds the interface `recovery` to a component that lacks it, as that of 0.3.0 does. The engine
/// requires it, but calls it only for damaged state, so the added functions trap.
///
/// The engine allows one memory per component, which rules out a composition with a second one.
/// The definitions are therefore appended, and their indices continue those of the component.
fn with_recovery(mut component: Vec<u8>) -> Result<Vec<u8>> {
    const INTERFACE: &str = "dayfly:replica/recovery@0.1.0";
    const PREAMBLE_BYTES: usize = 8;
    if component.windows(INTERFACE.len()).any(|bytes| bytes == INTERFACE.as_bytes()) {
        return Ok(component);
    }
    let types = wasmparser::Validator::new().validate_all(&component)?;
    let types = types.as_ref();
    let (module, core_instance, instance) =
        (types.module_count(), types.core_instance_count(), types.component_instance_count());
    let [realloc, core_has_writer, core_has_seen] = [0, 1, 2].map(|at| types.function_count() + at);
    let [key, chunk, has_writer_type, has_seen_type] = [0, 1, 2, 3].map(|at| types.component_type_count() + at);
    let [has_writer, has_seen] = [0, 1].map(|at| types.component_function_count() + at);
    let added = wat::parse_str(format!(
        r#"(component
            (core module
                (func (export "realloc") (param i32 i32 i32 i32) (result i32) unreachable)
                (func (export "has-writer") (param i32 i32 i32) (result i32) unreachable)
                (func (export "has-seen") (param i32 i32) (result i32) unreachable))
            (core instance (instantiate {module}))
            (alias core export {core_instance} "realloc" (core func))
            (alias core export {core_instance} "has-writer" (core func))
            (alias core export {core_instance} "has-seen" (core func))
            (type (option string))
            (type (list u8))
            (type (func (param "key" {key}) (result bool)))
            (type (func (param "chunk" {chunk}) (result bool)))
            (func (type {has_writer_type}) (canon lift (core func {core_has_writer}) (memory 0) (realloc {realloc})))
            (func (type {has_seen_type}) (canon lift (core func {core_has_seen}) (memory 0) (realloc {realloc})))
            (instance (export "has-writer" (func {has_writer})) (export "has-seen" (func {has_seen})))
            (export "{INTERFACE}" (instance {instance})))"#
    ))?;
    component.extend(&added[PREAMBLE_BYTES..]);
    Ok(component)
}
