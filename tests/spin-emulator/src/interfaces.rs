//! Implements Spin's key-value and variables interfaces, in the versions that `spin-sdk` 7 imports.

use std::collections::BTreeMap;
use std::future::ready;
use std::io;
use std::sync::Arc;

use wasmtime::component::{Accessor, FutureReader, HasData, Linker, Resource, ResourceTable, StreamReader};
use wasmtime::{AsContextMut, Result};

use self::spin::key_value::key_value;
use self::spin::variables::variables;
use super::guest::GuestState;
use super::kv_store::KeyValueStore;
use super::metrics::EmulatorMetrics;
use super::variables::check_name;

wasmtime::component::bindgen!({
    inline: "
        package dayfly:spin-emulator;

        world imports {
            import spin:key-value/key-value@3.0.0;
            import spin:variables/variables@3.0.0;
        }

        package spin:key-value@3.0.0 {
            interface key-value {
                resource store {
                    open: static async func(label: string) -> result<store, error>;
                    get: async func(key: string) -> result<option<list<u8>>, error>;
                    set: async func(key: string, value: list<u8>) -> result<_, error>;
                    delete: async func(key: string) -> result<_, error>;
                    exists: async func(key: string) -> result<bool, error>;
                    get-keys: async func() -> tuple<stream<string>, future<result<_, error>>>;
                }
                variant error {
                    store-table-full,
                    no-such-store,
                    access-denied,
                    other(string),
                }
            }
        }

        package spin:variables@3.0.0 {
            interface variables {
                get: async func(name: string) -> result<string, error>;
                variant error {
                    invalid-name(string),
                    undefined(string),
                    provider(string),
                    other(string),
                }
            }
        }
    ",
    world: "dayfly:spin-emulator/imports",
    imports: { default: trappable },
    with: { "spin:key-value/key-value.store": OpenStore },
    require_store_data_send: true,
});

/// The maximum number of key-value stores that an instance may have open, as in Spin.
const OPEN_STORES_MAX: u32 = 256;

/// A guest's handle to an open key-value store.
pub struct OpenStore;

/// Per-instance state for Spin's key-value and variables interfaces.
pub struct SpinState {
    /// The application's key-value store.
    pub kv_store: KeyValueStore,
    /// The labels of the key-value stores that the component may open.
    pub labels: Arc<[String]>,
    /// The component's variables, by name.
    pub variables: Arc<BTreeMap<String, String>>,
    /// The counters in which key-value operations are recorded.
    pub metrics: Arc<EmulatorMetrics>,
    /// The number of store handles that the instance has open.
    pub open: u32,
}

/// Borrows an instance's [`SpinState`] together with its resource table.
pub struct SpinStateView<'a> {
    state: &'a mut SpinState,
    table: &'a mut ResourceTable,
}

/// The marker type through which the linker obtains an [`SpinStateView`].
pub struct HasSpinState;

impl HasData for HasSpinState {
    type Data<'a> = SpinStateView<'a>;
}

/// Adds the key-value and variables interfaces to the linker.
///
/// # Errors
/// Fails if the linker already defines them.
pub fn add_to_linker(linker: &mut Linker<GuestState>) -> Result<()> {
    fn view(guest: &mut GuestState) -> SpinStateView<'_> {
        SpinStateView { state: &mut guest.spin, table: &mut guest.table }
    }
    key_value::add_to_linker::<_, HasSpinState>(linker, view)?;
    variables::add_to_linker::<_, HasSpinState>(linker, view)
}

/// Clones the handles to the key-value store and the metrics, for use in an asynchronous call.
fn kv_store<T>(accessor: &Accessor<T, HasSpinState>) -> (KeyValueStore, Arc<EmulatorMetrics>) {
    accessor.with(|mut access| {
        let view = access.get();
        (view.state.kv_store.clone(), Arc::clone(&view.state.metrics))
    })
}

/// Runs file I/O on the blocking thread pool, so that it does not stall other instances.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<Result<T, key_value::Error>> {
    let done = tokio::task::spawn_blocking(work).await?;
    Ok(done.map_err(|error| key_value::Error::Other(error.to_string())))
}

impl key_value::Host for SpinStateView<'_> {}

impl key_value::HostStore for SpinStateView<'_> {
    fn drop(&mut self, store: Resource<OpenStore>) -> Result<()> {
        self.table.delete(store)?;
        self.state.open -= 1;
        Ok(())
    }
}

impl<T: Send> key_value::HostStoreWithStore<T> for HasSpinState {
    async fn open(
        accessor: &Accessor<T, Self>,
        label: String,
    ) -> Result<Result<Resource<OpenStore>, key_value::Error>> {
        accessor.with(|mut access| {
            let view = access.get();
            // Unknown labels in the manifest are rejected at startup, so `no-such-store` cannot
            // occur here.
            if !view.state.labels.contains(&label) {
                return Ok(Err(key_value::Error::AccessDenied));
            }
            if view.state.open == OPEN_STORES_MAX {
                return Ok(Err(key_value::Error::StoreTableFull));
            }
            let store = view.table.push(OpenStore)?;
            view.state.open += 1;
            Ok(Ok(store))
        })
    }

    async fn get(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
        key: String,
    ) -> Result<Result<Option<Vec<u8>>, key_value::Error>> {
        let (kv_store, metrics) = kv_store(accessor);
        let value = run_blocking(move || kv_store.get(&key)).await?;
        if let Ok(value) = &value {
            let mut kv = metrics.kv.lock().unwrap();
            kv.gets += 1;
            kv.get_bytes += value.as_ref().map_or(0, |value| value.len() as u64);
        }
        Ok(value)
    }

    async fn set(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
        key: String,
        value: Vec<u8>,
    ) -> Result<Result<(), key_value::Error>> {
        let (kv_store, metrics) = kv_store(accessor);
        let bytes = value.len() as u64;
        let done = run_blocking(move || kv_store.set(&key, value)).await?;
        if done.is_ok() {
            let mut kv = metrics.kv.lock().unwrap();
            kv.sets += 1;
            kv.set_bytes += bytes;
        }
        Ok(done)
    }

    async fn delete(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
        key: String,
    ) -> Result<Result<(), key_value::Error>> {
        let (kv_store, metrics) = kv_store(accessor);
        let done = run_blocking(move || kv_store.delete(&key)).await?;
        if done.is_ok() {
            metrics.kv.lock().unwrap().deletes += 1;
        }
        Ok(done)
    }

    async fn exists(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
        key: String,
    ) -> Result<Result<bool, key_value::Error>> {
        let (kv_store, _) = kv_store(accessor);
        run_blocking(move || Ok(kv_store.get(&key)?.is_some())).await
    }

    async fn get_keys(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
    ) -> Result<(StreamReader<String>, FutureReader<Result<(), key_value::Error>>)> {
        let (kv_store, _) = kv_store(accessor);
        let (keys, end) = match run_blocking(move || kv_store.keys()).await? {
            Ok(keys) => (keys, Ok(())),
            Err(error) => (Vec::new(), Err(error)),
        };
        accessor.with(|mut access| {
            let keys = StreamReader::new(access.as_context_mut(), keys)?;
            let end = FutureReader::new(access.as_context_mut(), ready(Ok::<_, wasmtime::Error>(end)))?;
            Ok((keys, end))
        })
    }
}

impl variables::Host for SpinStateView<'_> {}

impl<T: Send> variables::HostWithStore<T> for HasSpinState {
    async fn get(accessor: &Accessor<T, Self>, name: String) -> Result<Result<String, variables::Error>> {
        if let Err(reason) = check_name(&name) {
            return Ok(Err(variables::Error::InvalidName(reason.to_string())));
        }
        let value = accessor.with(|mut access| access.get().state.variables.get(&name).cloned());
        Ok(value.ok_or_else(|| variables::Error::Undefined(format!("no variable for {name:?}"))))
    }
}
