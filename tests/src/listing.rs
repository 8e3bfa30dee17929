//! Lists the keys of a server.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::expectation::percent_encode;
use dayfly_conformance::http::TestResponse;
use serde_json::Value;

/// A key, as its type name and its key name.
pub type Key = (String, String);

/// Returns all keys of a server by paging through `/v1/keys`. `get` performs each request.
///
/// # Errors
/// Fails if a request fails or does not return a page of keys.
pub fn list_keys(mut get: impl FnMut(&str) -> Result<TestResponse>) -> Result<BTreeSet<Key>> {
    let mut keys = BTreeSet::new();
    let mut target = "/v1/keys?limit=1000".to_owned();
    loop {
        let response = get(&target)?;
        ensure!(
            response.status == 200,
            "GET {target}: {} {}",
            response.status,
            String::from_utf8_lossy(&response.body)
        );
        let page: Value = serde_json::from_slice(&response.body)?;
        for key in page["keys"].as_array().context("no keys in a page of keys")? {
            let text = |member: &str| key[member].as_str().map(str::to_owned).context("a key without type or name");
            keys.insert((text("type")?, text("key")?));
        }
        match page["next"].as_str() {
            Some(next) => target = format!("/v1/keys?limit=1000&after={}", percent_encode(next)),
            None => return Ok(keys),
        }
    }
}
