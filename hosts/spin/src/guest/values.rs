//! Performs the runtime's `store-*` commands on Spin's key-value store.
//!
//! With the default SQLite store, every call blocks its instance, and every write syncs the disk.
//! The reads and the deletions of one turn are therefore combined into one call each.
//!
//! A blocking call must not overlap an asynchronous one. Spin does not run an instance's other calls
//! meanwhile, and they keep their places in the queue of the Redis store's only connection. The
//! blocking call would wait behind them forever, and so would all other instances.

use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use dayfly_runtime::wit::Outcome;
use futures_util::future::join_all;
use spin_sdk::key_value::{Error, Store};

use super::blocking_store;
use super::clock::{sleep_ms, timeout_ms};

/// Label of the key-value store. `spin.toml` must grant access to it.
const LABEL: &str = "default";
/// Timeout of a store call, in milliseconds. Spin has none for a remote store.
const RESPONSE_MS: u64 = 10_000;
/// The key that [`ping`] looks up. It is never written.
const PING_KEY: &str = "dayfly:ping";

thread_local! {
    static STORE: OnceCell<Rc<Store>> = const { OnceCell::new() };
    /// The number of unfinished asynchronous calls, in all tasks.
    static OPEN_CALLS: Cell<usize> = const { Cell::new(0) };
}

/// Counts an asynchronous call until it has finished or was cancelled.
struct OpenCall;

impl OpenCall {
    fn begin() -> Self {
        OPEN_CALLS.set(OPEN_CALLS.get() + 1);
        Self
    }
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        OPEN_CALLS.set(OPEN_CALLS.get() - 1);
    }
}

/// The id of a command, and the key that it names.
pub type KeyCommand = (u32, String);

/// Store commands that are performed together.
#[derive(Default)]
pub struct StoreCommands {
    pub puts: Vec<(u32, String, Vec<u8>)>,
    pub gets: Vec<KeyCommand>,
    pub deletes: Vec<KeyCommand>,
    pub lists: Vec<u32>,
}

/// The outcome of the command with this id.
pub type Completion = (u32, Outcome);

impl StoreCommands {
    pub fn is_empty(&self) -> bool {
        self.puts.is_empty() && self.gets.is_empty() && self.deletes.is_empty() && self.lists.is_empty()
    }

    /// Performs the commands, and returns their outcomes.
    pub async fn perform(self) -> Vec<Completion> {
        let puts = self.puts.into_iter().map(async |(id, key, value)| completion(id, set(key, value).await));
        let mut completions = join_all(puts).await;
        completions.extend(get_all(self.gets).await);
        completions.extend(delete_all(self.deletes).await);
        for id in self.lists {
            completions.push(completion(id, keys().await));
        }
        completions
    }
}

/// Checks that the store responds.
pub async fn ping() -> Result<(), String> {
    call(store().await?.exists(PING_KEY)).await.map(drop)
}

async fn get_all(commands: Vec<KeyCommand>) -> Vec<Completion> {
    let mut found = BTreeMap::new();
    if commands.len() > 1 {
        found.extend(block(|| blocking_store::get_many(LABEL, &keys_of(&commands))).await.into_iter().flatten());
    }
    let gets = commands.into_iter().map(|(id, key)| {
        let value = found.remove(&key);
        async move {
            match value {
                Some(value) => (id, Outcome::Value(value)),
                None => completion(id, get(key).await),
            }
        }
    });
    join_all(gets).await
}

async fn delete_all(commands: Vec<KeyCommand>) -> Vec<Completion> {
    if commands.len() > 1 && block(|| blocking_store::delete_many(LABEL, &keys_of(&commands))).await == Ok(true) {
        return commands.into_iter().map(|(id, _)| (id, Outcome::Done)).collect();
    }
    join_all(commands.into_iter().map(async |(id, key)| completion(id, delete(key).await))).await
}

fn keys_of(commands: &[KeyCommand]) -> Vec<String> {
    commands.iter().map(|(_, key)| key.clone()).collect()
}

fn completion(id: u32, result: Result<Outcome, String>) -> Completion {
    (id, result.unwrap_or_else(Outcome::Failed))
}

async fn get(key: String) -> Result<Outcome, String> {
    call(store().await?.get(key)).await.map(|value| value.map_or(Outcome::Done, Outcome::Value))
}

async fn set(key: String, value: Vec<u8>) -> Result<Outcome, String> {
    call(store().await?.set(key, value)).await.map(|()| Outcome::Done)
}

async fn delete(key: String) -> Result<Outcome, String> {
    call(store().await?.delete(key)).await.map(|()| Outcome::Done)
}

async fn keys() -> Result<Outcome, String> {
    block(|| blocking_store::keys(LABEL)).await?.map(Outcome::Keys)
}

/// Makes a call that blocks the instance.
async fn block<T>(blocking_call: impl FnOnce() -> T) -> Result<T, String> {
    // The call cannot time out, so do not make it while a remote store is unresponsive.
    ping().await?;
    // The event loop performs one batch at a time, so only a health check can be in a call.
    while OPEN_CALLS.get() > 0 {
        sleep_ms(1).await;
    }
    Ok(blocking_call())
}

async fn store() -> Result<Rc<Store>, String> {
    if let Some(store) = STORE.with(|store| store.get().cloned()) {
        return Ok(store);
    }
    let opened = call(Store::open(LABEL)).await?;
    Ok(STORE.with(|store| Rc::clone(store.get_or_init(|| Rc::new(opened)))))
}

async fn call<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, String> {
    let _open = OpenCall::begin();
    let silent = || format!("the key-value store {LABEL} did not respond within {} s", RESPONSE_MS / 1_000);
    timeout_ms(RESPONSE_MS, request).await.ok_or_else(silent)?.map_err(describe_error)
}

fn describe_error(error: Error) -> String {
    let advice = match error {
        Error::AccessDenied | Error::NoSuchStore => {
            format!("; grant access in spin.toml: key_value_stores = [\"{LABEL}\"]")
        }
        Error::StoreTableFull | Error::Other(_) => String::new(),
    };
    format!("the key-value store {LABEL} failed: {error:?}{advice}")
}
