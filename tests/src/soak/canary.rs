//! Canary keys, which are written before the load starts and never change. A replica that returns
//! 404 for one has mistaken a partial database for a complete one.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_core::cell::DataType;
use serde_json::{Value, json};

use super::finding::Key;
use crate::client::RawHttpClient;

/// The number of canary keys (constant keys that must always be readable) in each test round.
const KEYS: u64 = 100;
/// The time limit for reading keys from a newly started replica. Within that limit, at least
/// `PROBES_MIN` keys are read, even if the replica has already bootstrapped.
const PROBE_DURATION: Duration = Duration::from_secs(2);
const PROBES_MIN: usize = 20;

/// Returns one of the canary keys of test round `generation`. `number` is taken modulo the key
/// count.
pub fn key(generation: u64, number: u64) -> Key {
    (format!("g{generation}.stock.{}", number % KEYS), DataType::LwwRegister)
}

/// Returns all canary keys (constant keys that must always be readable) of test round `generation`.
pub fn keys(generation: u64) -> impl Iterator<Item = Key> {
    (0..KEYS).map(move |number| key(generation, number))
}

/// Writes the canary keys (constant keys that must always be readable) of test round `generation`.
///
/// # Errors
/// Fails if the replica at `url` rejects the write.
pub fn populate(url: &str, generation: u64) -> Result<()> {
    let set = |(name, data_type): Key| json!({"type": data_type.name(), "key": name, "set": name});
    write(url, &keys(generation).map(set).collect())
}

/// Sends a batch of operations to the replica at `url`.
///
/// # Errors
/// Fails unless the response is a success.
pub fn write(url: &str, batch: &Value) -> Result<()> {
    send(url, "POST", "/v1/batch", batch)
}

/// Sends a request with a JSON body to the replica at `url`.
///
/// # Errors
/// Fails unless the response is a success.
pub fn send(url: &str, method: &str, path: &str, body: &Value) -> Result<()> {
    let headers = [("content-type".to_owned(), b"application/json".to_vec())];
    let response = RawHttpClient::new(url)?.send(method, path, &headers, body.to_string().as_bytes())?;
    success(response).with_context(|| format!("{method} {url}{path}"))
}

/// Checks that a response has status 200 or 204.
///
/// # Errors
/// Returns the status and body of any other response.
pub fn success(response: TestResponse) -> Result<()> {
    ensure!(matches!(response.status, 200 | 204), "{} {}", response.status, String::from_utf8_lossy(&response.body));
    Ok(())
}

/// Returns whether a response claims that the key does not exist.
pub fn is_denial(response: &TestResponse) -> bool {
    response.status == 404
}

/// Existing keys that a replica wrongly reported as missing.
pub struct Denial {
    /// The names of the keys.
    pub names: Vec<String>,
    /// The replica's status right after it first reported an existing key as missing.
    pub status: Value,
}

/// Reads existing keys from a newly started replica until it has bootstrapped. Returns the keys
/// that it wrongly reported as missing, if any.
///
/// # Errors
/// Fails if the replica does not respond.
pub fn probe_new_replica(url: &str, keys: impl Iterator<Item = Key>) -> Result<Option<Denial>> {
    let (begun, mut denial) = (Instant::now(), None);
    let mut client = RawHttpClient::new(url)?;
    for (number, (name, data_type)) in keys.enumerate() {
        let is_denied = is_denial(&client.get(&format!("/v1/data/{}/{name}", data_type.name()))?);
        let status: Value = client.get("/v1/status")?.json().context("no status")?;
        if is_denied {
            denial.get_or_insert_with(|| Denial { names: Vec::new(), status: status.clone() }).names.push(name);
        }
        let is_complete = number >= PROBES_MIN && status["complete"] == true;
        if is_complete || begun.elapsed() >= PROBE_DURATION {
            break;
        }
    }
    Ok(denial)
}
