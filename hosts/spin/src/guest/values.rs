//! Performs the runtime's `store-*` commands on Spin's key-value store.
//!
//! Keys are listed through Spin's older, synchronous interface. In the current one, the SQLite
//! store holds its process-wide lock until the guest has read the whole listing. Any other store
//! call blocks its instance until it gets that lock, so a write in the listing instance would
//! deadlock, and a listing instance that is merely busy would stall all others.

use std::cell::OnceCell;
use std::rc::Rc;

use dayfly_runtime::wit::Outcome;
use spin_sdk::key_value::{Error, Store};

use self::bindings::fermyon::spin::key_value as synchronous;
use super::clock::timeout_ms;

mod bindings {
    #![allow(missing_docs, reason = "Spin documents the interface")]
    spin_sdk::wit_bindgen::generate!({
        inline: "
            package dayfly:spin;
            world host {
                import fermyon:spin/key-value@2.0.0;
            }
            package fermyon:spin@2.0.0 {
                interface key-value {
                    resource store {
                        open: static func(label: string) -> result<store, error>;
                        get-keys: func() -> result<list<string>, error>;
                    }
                    variant error { store-table-full, no-such-store, access-denied, other(string) }
                }
            }
        ",
        runtime_path: "spin_sdk::wit_bindgen::rt",
        generate_all,
    });
}

/// Label of the key-value store. `spin.toml` must grant access to it.
const LABEL: &str = "default";
/// Timeout of a store call, in milliseconds. Spin has none for a remote store.
const RESPONSE_MS: u64 = 10_000;
/// The key that [`ping`] looks up. It is never written.
const PING_KEY: &str = "dayfly:ping";

thread_local! {
    static STORE: OnceCell<Rc<Store>> = const { OnceCell::new() };
}

/// Checks that the store responds.
pub async fn ping() -> Result<(), String> {
    call(store().await?.exists(PING_KEY)).await.map(drop)
}

pub async fn get(key: String) -> Result<Outcome, String> {
    call(store().await?.get(key)).await.map(|value| value.map_or(Outcome::Done, Outcome::Value))
}

pub async fn set(key: String, value: Vec<u8>) -> Result<Outcome, String> {
    call(store().await?.set(key, value)).await.map(|()| Outcome::Done)
}

pub async fn delete(key: String) -> Result<Outcome, String> {
    call(store().await?.delete(key)).await.map(|()| Outcome::Done)
}

pub async fn keys() -> Result<Outcome, String> {
    // A synchronous call blocks the instance and cannot time out, so do not make it while a remote
    // store is unresponsive.
    ping().await?;
    let keys = synchronous::Store::open(LABEL).and_then(|store| store.get_keys());
    keys.map(Outcome::Keys).map_err(|error| format!("the key-value store {LABEL} failed to list its keys: {error:?}"))
}

async fn store() -> Result<Rc<Store>, String> {
    if let Some(store) = STORE.with(|store| store.get().cloned()) {
        return Ok(store);
    }
    let opened = call(Store::open(LABEL)).await?;
    Ok(STORE.with(|store| Rc::clone(store.get_or_init(|| Rc::new(opened)))))
}

async fn call<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, String> {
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
