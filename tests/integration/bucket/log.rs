//! Tests the guarantees of `docs/guides/bucket-only.md` on every host, without RabbitMQ.

mod copying;
mod costs;
mod features;
mod safety;

use std::process::Command;

use anyhow::{Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::process::program_file;

fn dayfly(arguments: &[&str]) -> Result<String> {
    let output = Command::new(program_file()?).args(arguments).output()?;
    ensure!(output.status.success(), "{arguments:?}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn read(url: &str, path: &str) -> Result<TestResponse> {
    RawHttpClient::new(url)?.get(path)
}

fn read_fresh(url: &str, path: &str) -> Result<TestResponse> {
    RawHttpClient::new(url)?.send("GET", path, &[("dayfly-fresh".to_owned(), b"true".to_vec())], b"")
}
