//! The equivalent of `#[ignore = "needs …"]` for tests with a custom harness.

use libtest_mimic::{Arguments, Completion, Trial};

/// Returns whether to run the tests that need external services. xtask passes `--include-ignored`.
pub fn are_requested(arguments: &Arguments) -> bool {
    arguments.include_ignored
}

/// Returns an ignored placeholder test that names the services a skipped group of tests needs.
pub fn skipped(name: &str, needs: &str) -> Trial {
    let reason = format!("needs {needs}: cargo xtask test --ci");
    Trial::ignorable_test(name, move || Ok(Completion::ignored_with(reason)))
}
