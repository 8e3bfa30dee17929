//! Prints the error of a failed command to stderr, as text or JSON, and chooses the exit code.

use std::io::Write;
use std::process::ExitCode;
use std::{env, io};

use dayfly_cli::{Failure, text};
use dayfly_common::http::error_body;
use dayfly_experiments::InvalidExperimentInput;

use crate::logging;
use crate::settings::SettingError;

/// Reports invalid arguments. clap also returns `--help` and `--version` as errors.
pub fn report_arguments(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() || !wants_json() {
        error.exit();
    }
    let text = error.to_string();
    let is_reason = |line: &&str| !line.starts_with("Usage:") && !line.starts_with("For more information");
    let lines = text.trim_start_matches("error: ").lines().take_while(is_reason);
    let reason: Vec<&str> = lines.map(str::trim).filter(|line| !line.is_empty()).collect();
    report(&Failure::Usage(reason.join(" ")).into())
}

/// Reports the error that a command returned.
pub fn report(error: &anyhow::Error) -> ExitCode {
    // A closed stdout, as in `dayfly keys | head`, is not an error.
    if error.downcast_ref::<io::Error>().is_some_and(|cause| cause.kind() == io::ErrorKind::BrokenPipe) {
        return ExitCode::SUCCESS;
    }
    let failure = error.downcast_ref::<Failure>();
    let (code, exit_code) = match failure {
        Some(failure) => (failure.code(), failure.exit_code()),
        None if error.is::<InvalidExperimentInput>() || error.is::<SettingError>() => ("usage", 2),
        None => ("failed", 1),
    };
    if wants_json() {
        let mut body = error_body(code, &format!("{error:#}"));
        if let Some(Failure::Rejected(response) | Failure::Unconfirmed(response)) = failure {
            body["error"]["status"] = response.status.into();
        }
        let _ = writeln!(io::stderr(), "{}", text::escaped(&body.to_string()));
    } else {
        logging::print(format_args!("{error:#}"));
    }
    ExitCode::from(exit_code)
}

/// Looks for `--json` in the raw arguments, so that it also applies if they cannot be parsed.
fn wants_json() -> bool {
    env::args_os().skip(1).take_while(|argument| argument != "--").any(|argument| argument == "--json")
}
