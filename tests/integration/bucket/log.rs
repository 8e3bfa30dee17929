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

/// Repeats a read that gets 503, as the clients do. A busy machine can stall the store for seconds.
fn read_fresh_with_retries(url: &str, path: &str) -> Result<TestResponse> {
    for _ in 0..2 {
        let response = read_fresh(url, path)?;
        if response.status != 503 {
            return Ok(response);
        }
    }
    read_fresh(url, path)
}
