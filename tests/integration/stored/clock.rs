//! Runs a test at a fixed time after its fixture was written.
//!
//! Fixtures contain deadlines and idempotency keys, so the expected contents depend on the date.
//! The test program therefore reruns itself under libfaketime, and every server that it starts
//! inherits the shifted clock. The results do not change as the fixtures age.

use std::env;
use std::process::Command;
use std::sync::Once;

use anyhow::{Context, Result, ensure};
use dayfly_engine::world::system_now_ms;
use dayfly_tests::program::UpProcess;

use crate::fixture::FixtureManifest;

/// Path of libfaketime, set by xtask.
const FAKETIME_VARIABLE: &str = "DAYFLY_TEST_FAKETIME";
/// Environment variable that passes the [`OpenTime`] to the child process.
const MOMENT_VARIABLE: &str = "DAYFLY_TEST_MOMENT";

const HOUR_MS: u64 = 3_600_000;

/// The simulated time at which a fixture is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenTime {
    /// Two hours after the fixture was written: short TTLs have expired, idempotency keys have not.
    SameDay,
    /// Five years after the fixture was written.
    YearsLater,
    /// One hour after the deadline in the fixture's manifest.
    AfterDeadline,
}

impl OpenTime {
    /// All times at which a fixture is opened, in chronological order.
    pub const ALL: [Self; 3] = [Self::SameDay, Self::YearsLater, Self::AfterDeadline];

    fn time_ms(self, manifest: &FixtureManifest) -> u64 {
        match self {
            Self::SameDay => manifest.written_at + 2 * HOUR_MS,
            Self::YearsLater => manifest.written_at + 5 * 365 * 24 * HOUR_MS,
            Self::AfterDeadline => manifest.deadline + HOUR_MS,
        }
    }
}

/// Reruns the test named `test` in a child process at each of `moments`. In the child, calls
/// `body`.
pub fn run_at(
    test: &str,
    manifest: &FixtureManifest,
    moments: &[OpenTime],
    body: impl Fn(OpenTime) -> Result<()>,
) -> Result<()> {
    if let Ok(name) = env::var(MOMENT_VARIABLE) {
        let moment = *moments.iter().find(|moment| format!("{moment:?}") == name).context("unknown moment")?;
        let error_ms = system_now_ms().abs_diff(moment.time_ms(manifest));
        ensure!(error_ms < HOUR_MS / 2, "libfaketime did not shift the clock");
        return body(moment);
    }
    let library = env::var_os(FAKETIME_VARIABLE)
        .with_context(|| format!("{FAKETIME_VARIABLE} is not set: run the tests with `cargo xtask test`"))?;
    fill_compilation_cache();
    for moment in moments {
        let offset_s = (i128::from(moment.time_ms(manifest)) - i128::from(system_now_ms())) / 1_000;
        let output = Command::new(env::current_exe()?)
            .args(["--include-ignored", "--exact", test])
            .env(MOMENT_VARIABLE, format!("{moment:?}"))
            .env("LD_PRELOAD", &library)
            .env("FAKETIME", format!("{offset_s:+}"))
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .output()?;
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        // Omit the child's summary line, which xtask would count as another test.
        let report = printed.lines().filter(|line| !line.is_empty() && !line.starts_with("test result:"));
        let has_passed = output.status.success() && printed.contains(" 1 passed;");
        ensure!(has_passed, "at {moment:?}:\n{}", report.collect::<Vec<_>>().join("\n"));
    }
    Ok(())
}

/// Fills the compilation cache under the real clock. On a cache miss `dayfly` evicts old entries,
/// and under a shifted clock all entries look old.
fn fill_compilation_cache() {
    static FILLED: Once = Once::new();
    // If the binary cannot start, the test itself reports that.
    FILLED.call_once(|| drop(UpProcess::up(&["--replicas", "1"])));
}
