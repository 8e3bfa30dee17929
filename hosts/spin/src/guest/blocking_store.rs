//! The calls of Spin's key-value store that exist only in synchronous interfaces. Each blocks the
//! instance and cannot time out.
//!
//! The asynchronous listing is unusable, because the SQLite store holds its process-wide lock until
//! the guest has read all keys. Any other call blocks its instance until it gets that lock, so a
//! write in the listing instance would deadlock, and a busy instance would stall all others.

use self::bindings::fermyon::spin::key_value;
use self::bindings::wasi::keyvalue::{batch, store};

mod bindings {
    #![allow(missing_docs, reason = "Spin documents the interfaces")]
    spin_sdk::wit_bindgen::generate!({
        inline: "
            package dayfly:spin;
            world host {
                import fermyon:spin/key-value@2.0.0;
                import wasi:keyvalue/batch@0.2.0-draft2;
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
            package wasi:keyvalue@0.2.0-draft2 {
                interface store {
                    variant error { no-such-store, access-denied, other(string) }
                    resource bucket;
                    open: func(identifier: string) -> result<bucket, error>;
                }
                interface batch {
                    use store.{bucket, error};
                    get-many: func(bucket: borrow<bucket>, keys: list<string>)
                        -> result<list<tuple<string, option<list<u8>>>>, error>;
                    delete-many: func(bucket: borrow<bucket>, keys: list<string>) -> result<_, error>;
                }
            }
        ",
        runtime_path: "spin_sdk::wit_bindgen::rt",
        generate_all,
    });
}

/// Lists all keys.
pub fn keys(label: &str) -> Result<Vec<String>, String> {
    let keys = key_value::Store::open(label).and_then(|store| store.get_keys());
    keys.map_err(|error| format!("the key-value store {label} failed to list its keys: {error:?}"))
}

/// Returns the values that one call finds. It finds none in Spin's Redis store, which rejects the
/// call, so a key without a value may still exist.
pub fn get_many(label: &str, keys: &[String]) -> impl Iterator<Item = (String, Vec<u8>)> + use<> {
    let found = store::open(label).and_then(|bucket| batch::get_many(&bucket, keys)).unwrap_or_default();
    found.into_iter().filter_map(|(key, value)| Some((key, value?)))
}

/// Deletes keys in one call, and returns whether it succeeded. DynamoDB rejects more than 25.
pub fn delete_many(label: &str, keys: &[String]) -> bool {
    store::open(label).and_then(|bucket| batch::delete_many(&bucket, keys)).is_ok()
}
