//! Checks deduplication when one request reaches several replicas at once, as when a platform
//! retries a function that is still running.

use std::sync::Barrier;
use std::thread;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::poll::await_that;
use serde_json::{Value, json};

use crate::hosted::{json_of, send_request};

/// Required number of races, in which two replicas both apply a request before receiving the
/// other's write.
const RACES: u32 = 3;

/// Sends each increment of `counter` to all `urls` at once, and checks that it is counted once.
pub fn count_once(urls: &[&str], counter: &str) -> Result<()> {
    let (mut requests, mut races, mut last) = (0, 0, Vec::new());
    await_that("two replicas write", || {
        requests += 1;
        last = increment_at_once(urls, counter, &format!("{counter}-{requests}"))?;
        races += u32::from(last.iter().filter(|response| json_of(response)["changed"] == json!([true])).count() >= 2);
        Ok(races == RACES)
    })?;
    // Poll, because a replica that receives the same increment from several peers counts it several
    // times until the duplicates are undone.
    for (url, write) in urls.iter().flat_map(|url| last.iter().map(move |write| (url, write))) {
        let token = write.header("dayfly-context").context("a write has a token")?;
        let (path, mut read) = (format!("/v1/data/gcounter/{counter}"), Value::Null);
        let is_exact = await_that("each request counts once", || {
            read = json_of(&send_request(url, "GET", &path, &[("dayfly-after", token)], &Value::Null)?);
            Ok(read["value"] == requests)
        });
        is_exact.with_context(|| format!("{url} reads {read} after {requests} requests"))?;
    }
    Ok(())
}

fn increment_at_once(urls: &[&str], counter: &str, key: &str) -> Result<Vec<TestResponse>> {
    let (start, batch) = (Barrier::new(urls.len()), json!([{"type": "gcounter", "key": counter, "increment": 1}]));
    let increment = |url: &str| {
        start.wait();
        // The host holds the request while a new replica bootstraps.
        let headers = [("idempotency-key", key), ("prefer", "return=representation, wait=20")];
        let response = send_request(url, "POST", "/v1/batch", &headers, &batch)?;
        ensure!(response.status == 200, "{url}: {} {}", response.status, json_of(&response));
        Ok(response)
    };
    thread::scope(|threads| {
        let increments: Vec<_> = urls.iter().map(|url| threads.spawn(move || increment(url))).collect();
        increments.into_iter().map(|increment| increment.join().expect("a client thread panicked")).collect()
    })
}
