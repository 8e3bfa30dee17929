//! Implements Spin's key-value and variables interfaces, in the versions that `spin-sdk` 7 imports,
//! and the listing of the older, synchronous key-value interface.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use wasmtime::component::{Accessor, FutureReader, HasData, Linker, Resource, ResourceTable, StreamReader};
use wasmtime::{AsContextMut, Result};

use self::fermyon::spin::key_value as synchronous;
pub use self::spin::key_value::key_value;
use self::spin::variables::variables;
use super::guest::GuestState;
use super::metrics::EmulatorMetrics;
use super::store_access::StoreAccess;
use super::variables::check_name;

wasmtime::component::bindgen!({
    inline: "
        package dayfly:spin-emulator;

        world imports {
            import spin:key-value/key-value@3.0.0;
            import spin:variables/variables@3.0.0;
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
    imports: { "fermyon:spin/key-value": async | trappable, default: trappable },
    with: { "spin:key-value/key-value.store": OpenStore, "fermyon:spin/key-value.store": OpenStore },
    require_store_data_send: true,
});

/// The maximum number of key-value stores that an instance may have open, as in Spin.
const OPEN_STORES_MAX: u32 = 256;

/// A guest's handle to an open key-value store.
pub struct OpenStore;

/// Per-instance state for Spin's key-value and variables interfaces.
pub struct SpinState {
    /// The application's key-value store.
    pub kv_store: StoreAccess,
    /// The labels of the key-value stores that the component may open.
    pub labels: Arc<[String]>,
    /// The component's variables, by name.
    pub variables: Arc<BTreeMap<String, String>>,
    /// The counters in which key-value operations are recorded.
    pub metrics: Arc<EmulatorMetrics>,
    /// The number of store handles that the instance has open.
    pub open: u32,
    /// Each unfinished asynchronous call of the instance holds a clone.
    pub open_calls: Arc<()>,
}

/// Borrows an instance's [`SpinState`] together with its resource table.
pub struct SpinStateView<'a> {
    pub state: &'a mut SpinState,
    pub table: &'a mut ResourceTable,
}

/// Borrows the parts of a guest's state that Spin's interfaces use.
pub fn view(guest: &mut GuestState) -> SpinStateView<'_> {
    SpinStateView { state: &mut guest.spin, table: &mut guest.table }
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
    key_value::add_to_linker::<_, HasSpinState>(linker, view)?;
    synchronous::add_to_linker::<_, HasSpinState>(linker, view)?;
    variables::add_to_linker::<_, HasSpinState>(linker, view)
}

/// What an asynchronous call of the store uses until it finishes.
struct OpenCall {
    kv_store: StoreAccess,
    metrics: Arc<EmulatorMetrics>,
    _open: Arc<()>,
}

impl OpenCall {
    /// Lets the instance run first, as a call to a remote store does.
    async fn begin<T>(accessor: &Accessor<T, HasSpinState>) -> Self {
        let call = accessor.with(|mut access| {
            let SpinState { kv_store, metrics, open_calls, .. } = access.get().state;
            Self { kv_store: kv_store.clone(), metrics: Arc::clone(metrics), _open: Arc::clone(open_calls) }
        });
        tokio::task::yield_now().await;
        call
    }
}

fn other(error: io::Error) -> key_value::Error {
    key_value::Error::Other(error.to_string())
}

impl SpinStateView<'_> {
    /// Opens the store for a blocking call. With Spin's Redis store, such a call can wait forever
    /// behind the instance's asynchronous ones, so this traps if there are any.
    pub fn open_blocking(&mut self, label: &String) -> Result<Result<Resource<OpenStore>, key_value::Error>> {
        wasmtime::ensure!(
            Arc::strong_count(&self.state.open_calls) == 1,
            "a blocking store call overlaps another call"
        );
        self.open_store(label)
    }

    /// Opens the store with this label, if the manifest allows that.
    fn open_store(&mut self, label: &String) -> Result<Result<Resource<OpenStore>, key_value::Error>> {
        // Unknown labels in the manifest are rejected at startup, so `no-such-store` cannot occur.
        if !self.state.labels.contains(label) {
            return Ok(Err(key_value::Error::AccessDenied));
        }
        if self.state.open == OPEN_STORES_MAX {
            return Ok(Err(key_value::Error::StoreTableFull));
        }
        let store = self.table.push(OpenStore)?;
        self.state.open += 1;
        Ok(Ok(store))
    }
}

impl synchronous::Host for SpinStateView<'_> {}

/// These calls block the whole instance until they return.
impl synchronous::HostStore for SpinStateView<'_> {
    async fn open(&mut self, label: String) -> Result<Result<Resource<OpenStore>, synchronous::Error>> {
        Ok(self.open_blocking(&label)?.map_err(|error| match error {
            key_value::Error::StoreTableFull => synchronous::Error::StoreTableFull,
            key_value::Error::NoSuchStore => synchronous::Error::NoSuchStore,
            key_value::Error::AccessDenied => synchronous::Error::AccessDenied,
            key_value::Error::Other(text) => synchronous::Error::Other(text),
        }))
    }

    async fn get_keys(&mut self, _store: Resource<OpenStore>) -> Result<Result<Vec<String>, synchronous::Error>> {
        let keys = self.state.kv_store.call(|store| store.keys()).await;
        Ok(keys.map_err(|error| synchronous::Error::Other(error.to_string())))
    }

    async fn drop(&mut self, store: Resource<OpenStore>) -> Result<()> {
        key_value::HostStore::drop(self, store)
    }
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
        accessor.with(|mut access| access.get().open_store(&label))
    }

    async fn get(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
        key: String,
    ) -> Result<Result<Option<Vec<u8>>, key_value::Error>> {
        let OpenCall { kv_store, metrics, _open } = OpenCall::begin(accessor).await;
        let value = kv_store.call(|store| store.get(&key)).await.map_err(other);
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
        let OpenCall { kv_store, metrics, _open } = OpenCall::begin(accessor).await;
        let bytes = value.len() as u64;
        let done = kv_store.write(|store| store.set(&key, value)).await.map_err(other);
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
        let OpenCall { kv_store, metrics, _open } = OpenCall::begin(accessor).await;
        let (keys, metrics) = ([key], &metrics.kv);
        Ok(kv_store.delete(&keys, metrics).await.map_err(other))
    }

    async fn exists(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
        key: String,
    ) -> Result<Result<bool, key_value::Error>> {
        let OpenCall { kv_store, _open, .. } = OpenCall::begin(accessor).await;
        Ok(kv_store.call(|store| store.get(&key)).await.map(|value| value.is_some()).map_err(other))
    }

    async fn get_keys(
        accessor: &Accessor<T, Self>,
        _store: Resource<OpenStore>,
    ) -> Result<(StreamReader<String>, FutureReader<Result<(), key_value::Error>>)> {
        let OpenCall { kv_store, _open, .. } = OpenCall::begin(accessor).await;
        let (keys, listing) = kv_store.list();
        let end = async { Ok::<_, wasmtime::Error>(listing.await?.map_err(other)) };
        accessor.with(|mut access| {
            let keys = StreamReader::new(access.as_context_mut(), keys)?;
            let end = FutureReader::new(access.as_context_mut(), end)?;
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
