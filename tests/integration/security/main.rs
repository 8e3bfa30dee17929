//! Tests the guarantees of `docs/guides/security.md` with the real binaries and RabbitMQ.

mod sealing;
mod secrets;
mod tokens;

use std::process::{Command, Output};

use anyhow::{Result, ensure};
use dayfly_conformance::http::Answer;
use dayfly_tests::client::Client;
use dayfly_tests::process::program_file;

/// Runs `dayfly` with whitespace-separated arguments and a one-minute timeout.
fn run(words: &str) -> Result<Output> {
    Ok(Command::new("timeout").arg("60").arg(program_file()?).args(words.split_whitespace()).output()?)
}

/// Runs `dayfly`, checks that it succeeds, and returns its trimmed stdout.
fn printed(words: &str) -> Result<String> {
    let output = run(words)?;
    ensure!(output.status.success(), "{words}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Runs `dayfly`, checks that it exits with code 1, and returns its stderr.
fn refusal(words: &str) -> Result<String> {
    let output = run(words)?;
    ensure!(output.status.code() == Some(1), "{words}: {output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

/// Sends `request`, which has the form `METHOD TARGET BODY`.
fn ask(url: &str, request: &str, headers: &[(&str, &str)]) -> Result<Answer> {
    let mut parts = request.splitn(3, ' ');
    let [method, target, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let headers: Vec<_> = headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
    Client::new(url)?.send(method, target, &headers, body.as_bytes())
}

/// Sends `request`, and checks that the response has `status` and that its body contains `text`.
fn expect(url: &str, request: &str, headers: &[(&str, &str)], status: u16, text: &str) -> Result<Answer> {
    let answer = ask(url, request, headers)?;
    let body = String::from_utf8_lossy(&answer.body);
    ensure!(answer.status == status && body.contains(text), "{request}: {} {body}, not {status} {text}", answer.status);
    Ok(answer)
}
