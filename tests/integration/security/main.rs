//! What docs/guides/security.md promises, on the real programs and a real RabbitMQ.

mod sealing;
mod secrets;
mod tokens;

use std::process::{Command, Output};

use anyhow::{Result, ensure};
use dayfly_conformance::http::Answer;
use dayfly_tests::client::Client;
use dayfly_tests::process::program_file;

/// Runs the program with these words as its arguments, for a minute at most.
fn run(words: &str) -> Result<Output> {
    Ok(Command::new("timeout").arg("60").arg(program_file()?).args(words.split_whitespace()).output()?)
}

/// What a command prints that succeeds.
fn printed(words: &str) -> Result<String> {
    let output = run(words)?;
    ensure!(output.status.success(), "{words}: {output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// What a command says on stderr that ends with 1.
fn refusal(words: &str) -> Result<String> {
    let output = run(words)?;
    ensure!(output.status.code() == Some(1), "{words}: {output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

/// Sends `METHOD TARGET BODY`.
fn ask(url: &str, request: &str, headers: &[(&str, &str)]) -> Result<Answer> {
    let mut parts = request.splitn(3, ' ');
    let [method, target, body] = [(); 3].map(|()| parts.next().unwrap_or_default());
    let headers: Vec<_> = headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
    Client::new(url)?.send(method, target, &headers, body.as_bytes())
}

/// The same, where the answer must have this status, and this text in its body.
fn expect(url: &str, request: &str, headers: &[(&str, &str)], status: u16, text: &str) -> Result<Answer> {
    let answer = ask(url, request, headers)?;
    let body = String::from_utf8_lossy(&answer.body);
    ensure!(answer.status == status && body.contains(text), "{request}: {} {body}, not {status} {text}", answer.status);
    Ok(answer)
}
