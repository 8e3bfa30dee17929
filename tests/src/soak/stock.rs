//! Keys that every replica has had since before the load began, and that nobody changes: whoever says that one does not exist,
//! and not that it lacks a part of the database, takes what it has for the whole.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::Answer;
use dayfly_core::cell::DataType;
use serde_json::{Value, json};

use super::finding::Key;
use crate::client::Client;

/// How many there are.
const KEYS: u64 = 100;
/// For how long a newcomer is asked, and how often at least.
const NEWCOMER: Duration = Duration::from_secs(2);
const QUESTIONS_MIN: usize = 20;

/// One of the keys of a generation.
pub fn key(generation: u64, number: u64) -> Key {
    (format!("g{generation}.stock.{}", number % KEYS), DataType::LwwRegister)
}

/// All of them.
pub fn keys(generation: u64) -> impl Iterator<Item = Key> {
    (0..KEYS).map(move |number| key(generation, number))
}

/// Writes them.
///
/// # Errors
/// The replica at this URL does not take them.
pub fn lay(url: &str, generation: u64) -> Result<()> {
    let set = |(name, data_type): Key| json!({"type": data_type.name(), "key": name, "set": name});
    write(url, &keys(generation).map(set).collect())
}

/// Applies a batch.
///
/// # Errors
/// It is not answered with success.
pub fn write(url: &str, batch: &Value) -> Result<()> {
    send(url, "POST", "/v1/batch", batch)
}

/// Makes a request with this body.
///
/// # Errors
/// It is not answered with success.
pub fn send(url: &str, method: &str, path: &str, body: &Value) -> Result<()> {
    let headers = [("content-type".to_owned(), b"application/json".to_vec())];
    let answer = Client::new(url)?.send(method, path, &headers, body.to_string().as_bytes())?;
    success(answer).with_context(|| format!("{method} {url}{path}"))
}

/// Demands success.
///
/// # Errors
/// The answer's status and body.
pub fn success(answer: Answer) -> Result<()> {
    ensure!(matches!(answer.status, 200 | 204), "{} {}", answer.status, String::from_utf8_lossy(&answer.body));
    Ok(())
}

/// Whether this answer to a read of a key that exists says that there is none.
pub fn is_denial(answer: &Answer) -> bool {
    answer.status == 404 && answer.header("dayfly-complete") != Some("false")
}

/// What a replica denied, and what it told of itself right after the first time.
pub struct Denial {
    /// The keys.
    pub names: Vec<String>,
    /// Its status.
    pub status: Value,
}

/// Asks a replica that was just started for keys that exist, until it says that it is complete.
///
/// # Errors
/// It cannot be asked.
pub fn ask_newcomer(url: &str, keys: impl Iterator<Item = Key>) -> Result<Option<Denial>> {
    let (begun, mut denial) = (Instant::now(), None);
    let mut client = Client::new(url)?;
    for (number, (name, data_type)) in keys.enumerate() {
        let is_denied = is_denial(&client.get(&format!("/v1/data/{}/{name}", data_type.name()))?);
        let status: Value = client.get("/v1/status")?.json().context("no status")?;
        if is_denied {
            denial.get_or_insert_with(|| Denial { names: Vec::new(), status: status.clone() }).names.push(name);
        }
        let is_complete = number >= QUESTIONS_MIN && status["complete"] == true;
        if is_complete || begun.elapsed() >= NEWCOMER {
            break;
        }
    }
    Ok(denial)
}
