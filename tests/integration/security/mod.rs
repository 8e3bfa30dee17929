//! Tests the guarantees of `docs/guides/security.md` with the real binaries and RabbitMQ.

mod provider;
mod provider_rig;
mod sealing;
mod secrets;
mod tokens;

use std::process::{Command, Output};

use anyhow::{Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::process::program_file;

/// Runs `dayfly` with whitespace-separated arguments and a one-minute timeout.
fn run(arguments: &str) -> Result<Output> {
    Ok(Command::new("timeout").arg("60").arg(program_file()?).args(arguments.split_whitespace()).output()?)
}

/// Runs `dayfly`, checks that it succeeds, and returns its trimmed stdout.
fn stdout_of(arguments: &str) -> Result<String> {
    let output = run(arguments)?;
    ensure!(output.status.success(), "{arguments}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Runs `dayfly`, checks that it exits with code 1, and returns its stderr.
fn stderr_of_failure(arguments: &str) -> Result<String> {
    let output = run(arguments)?;
    ensure!(output.status.code() == Some(1), "{arguments}: {output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

/// Sends `request`, which has the form `METHOD TARGET BODY`.
fn send_request(url: &str, request: &str, headers: &[(&str, &str)]) -> Result<TestResponse> {
    let mut parts = request.splitn(3, ' ');
    let [method, target, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let headers: Vec<_> = headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
    RawHttpClient::new(url)?.send(method, target, &headers, body.as_bytes())
}

/// Sends `request`, and checks that the response has `status` and that its body contains `text`.
fn expect(url: &str, request: &str, headers: &[(&str, &str)], status: u16, text: &str) -> Result<TestResponse> {
    let response = send_request(url, request, headers)?;
    let body = String::from_utf8_lossy(&response.body);
    ensure!(
        response.status == status && body.contains(text),
        "{request}: {} {body}, not {status} {text}",
        response.status
    );
    Ok(response)
}
