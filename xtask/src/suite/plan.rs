//! Divides the Rust tests into jobs, and decides from which level on each test runs.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::selection::Selection;
use crate::harness::Job;
use crate::test_binary::TestBinary;

/// How much of the suite runs. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    /// The core, the component and the `dayfly` binary.
    Native,
    /// `--ci`
    Ci,
    /// `--all`
    All,
}

/// The integration tests that a lower level builds but does not run, by the start of their full
/// name: the package's directory, the module, and the test.
const DEFERRED: [(&str, Level); 11] = [
    // These measure the shipped component.
    ("engine::instance::a_thousand_replicas_", Level::Ci),
    ("tests::sizes::work::", Level::Ci),
    // This fills a store several times.
    ("engine::memory_limits::", Level::Ci),
    // This needs the Spin 4.0 guest.
    ("tests::spin::manifest_for_spin_4_0_", Level::All),
    // These need the three-node broker.
    ("engine::amqp::nodes::", Level::All),
    ("tests::hosted::outage::every_host_survives_", Level::All),
    ("tests::rabbitmq::failover::", Level::All),
    // These run in real time for minutes.
    ("tests::keeper::", Level::All),
    ("tests::mixed::", Level::All),
    ("tests::restart::", Level::All),
    // These simulate large clusters.
    ("native::experiment::", Level::All),
];

/// The tests of the lowest level that run only on Linux, by the start of their full name, with the
/// reason.
const LINUX_ONLY: [(&str, &str); 3] = [
    ("native::commands::precompile::precompiled_artefact_runs", "needs Linux, for which the code is compiled"),
    ("native::node::clocks::", "needs Linux, for libfaketime"),
    ("native::up::data_directory::failing_saves_", "needs Linux, for prlimit"),
];

/// The jobs of one level.
pub(super) struct Plan<'a> {
    pub(super) jobs: Vec<Job<'a>>,
    /// The full names of the tests that were built but need a higher level.
    pub(super) deferred: Vec<String>,
    /// The full names of the tests that cannot run on this system, with the reason.
    pub(super) skipped: Vec<(String, &'static str)>,
}

impl Plan<'_> {
    /// Makes a job of each selected module of an integration test binary, and of each other
    /// selected binary.
    pub(super) fn new(binaries: &[TestBinary], selection: &Selection) -> Result<Self> {
        let mut plan = Self { jobs: Vec::new(), deferred: Vec::new(), skipped: Vec::new() };
        let mut full_names = Vec::new();
        for binary in binaries {
            if binary.has_job_per_module() {
                let tests = binary.list()?;
                full_names.extend(tests.iter().map(|test| format!("{}::{test}", binary.package())));
                plan.add_modules(binary, tests, selection);
            } else if selection.includes(&binary.label()) {
                plan.jobs.push(binary.job(&selection.test_filters(&binary.label())));
            }
        }
        // Other runs do not build all tests.
        if selection.level > Level::Native && !selection.is_partial() {
            check_prefixes(&full_names)?;
        }
        Ok(plan)
    }

    fn add_modules(&mut self, binary: &TestBinary, tests: Vec<String>, selection: &Selection) {
        let mut jobs: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for test in tests {
            let label = format!("{}-{}", binary.package(), test.split("::").next().unwrap_or_default());
            if !selection.test_filters(&label).iter().any(|filter| test.contains(filter)) {
                continue;
            }
            let full_name = format!("{}::{test}", binary.package());
            if selection.level < lowest_level(&full_name) {
                self.deferred.push(full_name);
            } else if let Some(reason) = reason_to_skip(&full_name, std::env::consts::OS) {
                self.skipped.push((full_name, reason));
            } else {
                jobs.entry(label).or_default().push(test);
            }
        }
        self.jobs.extend(jobs.into_iter().map(|(label, tests)| binary.module_job(label, &tests)));
    }
}

fn lowest_level(full_name: &str) -> Level {
    DEFERRED.iter().find(|(prefix, _)| full_name.starts_with(prefix)).map_or(Level::Native, |(_, level)| *level)
}

fn reason_to_skip(full_name: &str, system: &str) -> Option<&'static str> {
    let entry = LINUX_ONLY.iter().find(|(prefix, _)| system != "linux" && full_name.starts_with(prefix));
    entry.map(|(_, reason)| *reason)
}

fn prefixes() -> impl Iterator<Item = &'static str> {
    DEFERRED.map(|(prefix, _)| prefix).into_iter().chain(LINUX_ONLY.map(|(prefix, _)| prefix))
}

/// Fails if an entry of [`DEFERRED`] or [`LINUX_ONLY`] is outdated, as after a test was renamed.
fn check_prefixes(full_names: &[String]) -> Result<()> {
    for prefix in prefixes() {
        let has_match = full_names.iter().any(|name| name.starts_with(prefix));
        ensure!(has_match, "no test's name starts with {prefix}: update xtask/src/suite/plan.rs");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_runs_at_every_level_unless_it_is_deferred() {
        assert_eq!(lowest_level("native::experiment::month::totals"), Level::All);
        assert_eq!(lowest_level("tests::sizes::work::fuel"), Level::Ci);
        assert_eq!(lowest_level("tests::sizes::entries"), Level::Native);
        assert_eq!(lowest_level("native::up::native::experiment::x"), Level::Native);
    }

    #[test]
    fn a_test_that_needs_linux_is_skipped_only_elsewhere() {
        assert_eq!(reason_to_skip("native::node::clocks::skew", "macos"), Some("needs Linux, for libfaketime"));
        assert_eq!(reason_to_skip("native::node::clocks::skew", "linux"), None);
        assert_eq!(reason_to_skip("native::node::backup::copy", "macos"), None);
    }

    #[test]
    fn an_outdated_prefix_is_rejected() {
        let mut names = prefixes().map(|prefix| format!("{prefix}test")).collect::<Vec<_>>();
        assert!(check_prefixes(&names).is_ok());
        names.pop();
        assert!(check_prefixes(&names).is_err());
    }
}
