//! Emulates `spin up` of Spin 4.1 for an application with one component.
//!
//! The emulator reads `spin.toml`, composes the component with its dependencies, and provides WASI
//! 0.2 and 0.3 and Spin's key-value store and variables. It starts and drops instances on demand.
//!
//! Like Spin, it uses the request handler of `wasmtime-wasi-http`, so the same code decides which
//! instance gets a request and how long an instance lives. A manifest that needs an unsupported
//! feature (other triggers, several components, files, additional stores) is rejected.

mod batch;
mod client;
mod composition;
mod guest;
mod interfaces;
mod kv_store;
mod lifecycle;
mod manifest;
mod metrics;
mod outbound;
mod server;
mod store_access;
mod variables;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, anyhow};
use wasmtime_wasi_http::handler::ProxyHandler;

use self::guest::Template;
pub use self::kv_store::KeyValueStore;
use self::lifecycle::Instances;
pub use self::lifecycle::ReusePolicy;
use self::manifest::SpinManifest;
use self::metrics::EmulatorMetrics;
use self::server::{ServerState, serve_application, serve_control};
use self::store_access::StoreAccess;

/// The configuration of the emulator.
#[derive(Clone, Debug)]
pub struct EmulatorSettings {
    /// The directory that contains `spin.toml`.
    pub directory: PathBuf,
    /// The address on which to serve the application. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// Values that override the defaults of the application's variables.
    pub variables: BTreeMap<String, String>,
    /// The directory of the key-value store, or `None` to keep it in memory.
    pub state: Option<PathBuf>,
    /// The cache directory for compiled applications, or `None` to disable the cache.
    pub compiled: Option<PathBuf>,
    /// The limits on instance reuse and idle time.
    pub policy: ReusePolicy,
}

/// The addresses on which a running emulator listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The address of the application.
    pub listening: SocketAddr,
    /// The address of the control server. `GET /stats` returns the metrics, and `POST /evict` drops
    /// all instances, as scaling to zero does. `POST /stall` makes the key-value store stop
    /// responding until `POST /resume`.
    pub control: SocketAddr,
}

/// Starts the emulator on the current tokio runtime, which must be multi-threaded. It runs until
/// the runtime shuts down.
///
/// # Errors
/// Fails if the application is invalid or needs an unsupported feature, or if the address cannot be
/// bound.
pub async fn start(settings: &EmulatorSettings) -> Result<Addresses> {
    let application = SpinManifest::read(&settings.directory, &settings.variables)?;
    let metrics = Arc::new(EmulatorMetrics::default());
    let kv_store =
        settings.state.as_deref().map_or_else(|| Ok(KeyValueStore::in_memory()), KeyValueStore::in_directory)?;
    let (access, route) = (StoreAccess::new(kv_store.clone()), application.route.clone());
    let template = tokio::task::block_in_place(|| {
        let cache = settings.compiled.as_deref();
        Template::compile(&settings.directory, &application, cache, access.clone(), Arc::clone(&metrics))
    })?;
    let instances = Instances::new(template, settings.policy, Arc::clone(&metrics));
    let handler = ProxyHandler::new(instances.map_err(|error| anyhow!("{error:#}"))?);
    let state = Arc::new(ServerState { handler, route, kv_store, access, metrics });
    Ok(Addresses {
        listening: serve_application(&state, settings.listen).await?,
        control: serve_control(&state, SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?,
    })
}
