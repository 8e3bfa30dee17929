//! Compiles and links the application, and creates the host state for each guest instance.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use sha2::{Digest, Sha256};
use wasmtime::component::{Component, InstancePre, Linker, ResourceTable};
use wasmtime::{Config, Engine, Store};
use wasmtime_wasi::p2::add_to_linker_async;
use wasmtime_wasi::sockets::SocketAddrUse;
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};
use wasmtime_wasi_http::{WasiHttpCtx, WasiHttpCtxView, WasiHttpView};

use super::batch;
use super::client::OutboundClient;
use super::composition::compose;
use super::interfaces::{self, SpinState};
use super::manifest::SpinManifest;
use super::metrics::{EmulatorMetrics, count};
use super::outbound::AllowedHosts;
use super::store_access::StoreAccess;

/// The host state of one guest instance.
pub struct GuestState {
    /// State for Spin's key-value and variables interfaces.
    pub spin: SpinState,
    /// The resources to which the guest holds handles.
    pub table: ResourceTable,
    wasi: WasiCtx,
    http: WasiHttpCtx,
    client: OutboundClient,
}

impl WasiView for GuestState {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        WasiCtxView { ctx: &mut self.wasi, table: &mut self.table }
    }
}

impl WasiHttpView for GuestState {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        WasiHttpCtxView { hooks: &mut self.client, table: &mut self.table, ctx: &mut self.http }
    }
}

/// A compiled and linked application, from which instances are created.
pub struct Template {
    pre: InstancePre<GuestState>,
    kv_store: StoreAccess,
    labels: Arc<[String]>,
    variables: Arc<BTreeMap<String, String>>,
    environment: BTreeMap<String, String>,
    allowed_hosts: Arc<AllowedHosts>,
    metrics: Arc<EmulatorMetrics>,
}

/// Loads the compiled application from the cache directory, composing and compiling it on a miss.
/// The cache key is a hash of the inputs, since composition alone takes seconds.
fn load_or_compile(
    engine: &Engine,
    source: Vec<u8>,
    dependencies: &BTreeMap<String, Vec<u8>>,
    directory: &Path,
) -> Result<Component> {
    let mut engine_hash = DefaultHasher::new();
    engine.precompile_compatibility_hash().hash(&mut engine_hash);
    let mut parts = Sha256::new_with_prefix(&source);
    for (name, bytes) in dependencies {
        parts.update(name);
        parts.update(bytes);
    }
    let name: String = hex::encode(parts.finalize());
    let path = directory.join(format!("{name}-{:016x}.cwasm", engine_hash.finish()));
    fs::create_dir_all(directory)?;
    // Tests start many emulators at once. The lock lets one compile while the others wait.
    let lock = fs::File::create(path.with_extension("lock"))?;
    if !path.exists() {
        lock.lock()?;
    }
    if !path.exists() {
        // Rename into place, so that a killed process cannot leave a partial file in the cache.
        let temporary = path.with_extension(std::process::id().to_string());
        fs::write(&temporary, engine.precompile_component(&compose(source, dependencies)?).map_err(to_anyhow)?)?;
        fs::rename(&temporary, &path)?;
    }
    // SAFETY: only this emulator writes the cache. Each file is written atomically, and its name
    // includes the hashes of its inputs and of the engine configuration.
    unsafe { Component::deserialize_file(engine, &path) }.map_err(to_anyhow)
}

impl Template {
    /// Composes and compiles the application. This takes about ten seconds, unless `compiled` is a
    /// cache directory that an earlier run has filled.
    ///
    /// # Errors
    /// Fails if a file is missing or is not a component, if the components are incompatible, or if
    /// they import an interface that the emulator lacks.
    pub fn compile(
        directory: &Path,
        application: &SpinManifest,
        compiled: Option<&Path>,
        kv_store: StoreAccess,
        metrics: Arc<EmulatorMetrics>,
    ) -> Result<Self> {
        let read = |file: &String| {
            let path = directory.join(file);
            std::fs::read(&path).map_err(|error| anyhow!("{}: {error}", path.display()))
        };
        let dependencies = application.dependencies.iter().map(|(name, file)| Ok((name.clone(), read(file)?)));
        let (source, dependencies) = (read(&application.source)?, dependencies.collect::<Result<_>>()?);
        let engine = engine().map_err(to_anyhow)?;
        let component = match compiled {
            Some(directory) => load_or_compile(&engine, source, &dependencies, directory)?,
            None => Component::new(&engine, compose(source, &dependencies)?).map_err(to_anyhow)?,
        };
        let mut linker = Linker::new(&engine);
        link(&mut linker).map_err(to_anyhow)?;
        Ok(Self {
            pre: linker.instantiate_pre(&component).map_err(to_anyhow)?,
            kv_store,
            labels: application.key_value_stores.clone().into(),
            variables: Arc::new(application.variables.clone()),
            environment: application.environment.clone(),
            allowed_hosts: Arc::new(application.allowed_hosts.clone()),
            metrics,
        })
    }

    /// Returns the linked component, ready to be instantiated.
    pub fn pre(&self) -> &InstancePre<GuestState> {
        &self.pre
    }

    /// Creates the wasmtime store for a new instance.
    pub fn store(&self) -> Store<GuestState> {
        let environment: Vec<_> = self.environment.iter().collect();
        let (allowed, metrics) = (Arc::clone(&self.allowed_hosts), Arc::clone(&self.metrics));
        let mut wasi = WasiCtx::builder();
        wasi.stdout(wasmtime_wasi::cli::stderr())
            .stderr(wasmtime_wasi::cli::stderr())
            .envs(&environment)
            .allow_tcp(true)
            // Spin keeps this default of Wasmtime, whatever the manifest allows.
            .allow_ip_name_lookup(false)
            .socket_addr_check(move |address, purpose| {
                let is_allowed = is_socket_use_allowed(&allowed, address, purpose, &metrics);
                Box::pin(std::future::ready(is_allowed))
            });
        let guest = GuestState {
            spin: SpinState {
                kv_store: self.kv_store.clone(),
                labels: Arc::clone(&self.labels),
                variables: Arc::clone(&self.variables),
                metrics: Arc::clone(&self.metrics),
                open: 0,
                open_calls: Arc::default(),
            },
            table: ResourceTable::new(),
            wasi: wasi.build(),
            http: WasiHttpCtx::new(),
            client: OutboundClient(Arc::clone(&self.allowed_hosts)),
        };
        // As in Spin, a guest that computes keeps its thread and never yields.
        Store::new(self.pre.engine(), guest)
    }
}

/// Returns whether a guest may use a socket address for `purpose`. Counts allowed connection
/// attempts and logs denied ones.
fn is_socket_use_allowed(
    allowed: &AllowedHosts,
    address: SocketAddr,
    purpose: SocketAddrUse,
    metrics: &EmulatorMetrics,
) -> bool {
    match purpose {
        SocketAddrUse::TcpConnect if allowed.allow(address) => {
            count(&metrics.connections);
            true
        }
        SocketAddrUse::TcpConnect => {
            eprintln!("a component tried to connect to {address}, which allowed_outbound_hosts does not allow");
            false
        }
        // An outgoing connection first binds to an ephemeral port, so allow that bind.
        SocketAddrUse::TcpBind => address.ip().is_unspecified() && address.port() == 0,
        SocketAddrUse::TcpListen
        | SocketAddrUse::TcpAccept
        | SocketAddrUse::UdpBind
        | SocketAddrUse::UdpSend
        | SocketAddrUse::UdpReceive => false,
    }
}

fn engine() -> wasmtime::Result<Engine> {
    let mut config = Config::new();
    config.wasm_component_model_async(true);
    Engine::new(&config)
}

/// Adds WASI 0.2, WASI 0.3, WASI HTTP 0.3 and Spin's interfaces to the linker.
fn link(linker: &mut Linker<GuestState>) -> wasmtime::Result<()> {
    add_to_linker_async(linker)?;
    wasmtime_wasi::p3::add_to_linker(linker)?;
    wasmtime_wasi_http::p3::add_to_linker(linker)?;
    batch::add_to_linker(linker)?;
    interfaces::add_to_linker(linker)
}

/// Converts a wasmtime error to an `anyhow` error.
fn to_anyhow(error: wasmtime::Error) -> anyhow::Error {
    anyhow!("{error:#}")
}
