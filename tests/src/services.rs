//! The equivalent of `#[ignore = "needs …"]` for tests with a custom harness.

use libtest_mimic::{Arguments, Completion, Trial};

/// Whether the tests that need services are to run. xtask passes `--include-ignored`.
pub fn are_requested(arguments: &Arguments) -> bool {
    arguments.include_ignored
}

/// A test that reports what a skipped group of tests needs.
pub fn skipped(name: &str, needs: &str) -> Trial {
    let reason = format!("needs {needs}: cargo xtask test --all");
    Trial::ignorable_test(name, move || Ok(Completion::ignored_with(reason)))
}
