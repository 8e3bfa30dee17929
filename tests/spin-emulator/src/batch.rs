//! Implements the batch calls of `wasi:keyvalue`, which block the whole instance until they return.

use std::io;

use wasmtime::Result;
use wasmtime::component::{Linker, Resource};

use self::wasi::keyvalue::{batch, store};
use super::guest::GuestState;
use super::interfaces::{HasSpinState, OpenStore, SpinStateView, key_value, view};
use super::kv_store::KeyValueStore;

wasmtime::component::bindgen!({
    inline: "
        package dayfly:spin-emulator;

        world batch-imports {
            import wasi:keyvalue/batch@0.2.0-draft2;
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
    world: "dayfly:spin-emulator/batch-imports",
    imports: { default: async | trappable },
    with: { "wasi:keyvalue/store.bucket": crate::interfaces::OpenStore },
    require_store_data_send: true,
});

type FoundValues = Vec<(String, Option<Vec<u8>>)>;

/// Adds the interfaces to the linker.
///
/// # Errors
/// Fails if the linker already defines them.
pub fn add_to_linker(linker: &mut Linker<GuestState>) -> Result<()> {
    store::add_to_linker::<_, HasSpinState>(linker, view)?;
    batch::add_to_linker::<_, HasSpinState>(linker, view)
}

impl store::Host for SpinStateView<'_> {
    async fn open(&mut self, label: String) -> Result<Result<Resource<OpenStore>, store::Error>> {
        Ok(self.open_blocking(&label)?.map_err(|error| match error {
            key_value::Error::NoSuchStore => store::Error::NoSuchStore,
            key_value::Error::AccessDenied => store::Error::AccessDenied,
            key_value::Error::StoreTableFull | key_value::Error::Other(_) => store::Error::Other(format!("{error:?}")),
        }))
    }
}

impl store::HostBucket for SpinStateView<'_> {
    async fn drop(&mut self, bucket: Resource<OpenStore>) -> Result<()> {
        key_value::HostStore::drop(self, bucket)
    }
}

impl batch::Host for SpinStateView<'_> {
    async fn get_many(
        &mut self,
        _: Resource<OpenStore>,
        keys: Vec<String>,
    ) -> Result<Result<FoundValues, store::Error>> {
        let found = self.state.kv_store.call(|store| existing_values(store, keys)).await;
        if let Ok(found) = &found {
            let mut kv = self.state.metrics.kv.lock().unwrap();
            kv.gets += 1;
            kv.get_bytes += found.iter().flat_map(|(_, value)| value).map(|value| value.len() as u64).sum::<u64>();
        }
        Ok(found.map_err(other))
    }

    async fn delete_many(&mut self, _: Resource<OpenStore>, keys: Vec<String>) -> Result<Result<(), store::Error>> {
        Ok(self.state.kv_store.delete(&keys, &self.state.metrics.kv).await.map_err(other))
    }
}

/// Omits the missing keys, as Spin's SQLite store does.
fn existing_values(store: &KeyValueStore, keys: Vec<String>) -> io::Result<FoundValues> {
    let mut found = Vec::new();
    for key in keys {
        found.extend(store.get(&key)?.map(|value| (key, Some(value))));
    }
    Ok(found)
}

fn other(error: io::Error) -> store::Error {
    store::Error::Other(error.to_string())
}
