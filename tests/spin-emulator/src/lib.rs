//! Emulates `spin up` of Spin 4.1 for an application with one component.
//!
//! The emulator reads `spin.toml`, composes the component with its dependencies, and provides WASI
//! 0.2 and 0.3 and Spin's key-value store and variables. It starts and drops instances on demand.
//!
//! Like Spin, it uses the request handler of `wasmtime-wasi-http`, so the same code decides which
//! instance gets a request and how long an instance lives. A manifest that needs an unsupported
//! feature (other triggers, several components, files, additional stores) is rejected.

mod client;
mod composition;
mod front;
mod guest;
mod interfaces;
mod life;
mod manifest;
mod outbound;
mod shelf;
mod tally;
mod variables;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use wasmtime_wasi_http::handler::ProxyHandler;

use self::front::{Served, serve_application, serve_control};
use self::guest::Template;
use self::life::Instances;
pub use self::life::Keeping;
use self::manifest::Application;
pub use self::shelf::Shelf;
use self::tally::Tally;

/// The time for which a guest may compute before it must yield to other tasks.
const TURN: Duration = Duration::from_millis(10);

/// The configuration of the emulator.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The directory that contains `spin.toml`.
    pub folder: PathBuf,
    /// The address on which to serve the application. Port 0 picks a free port.
    pub listen: SocketAddr,
    /// Values that override the defaults of the application's variables.
    pub variables: BTreeMap<String, String>,
    /// The directory of the key-value store, or `None` to keep it in memory.
    pub state: Option<PathBuf>,
    /// The cache directory for compiled applications, or `None` to disable the cache.
    pub compiled: Option<PathBuf>,
    /// The limits on instance reuse and idle time.
    pub keeping: Keeping,
}

/// The addresses on which a running emulator listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// The address of the application.
    pub listening: SocketAddr,
    /// The address of the control server. `GET /stats` returns the metrics, and `POST /evict` drops
    /// all instances, as scaling to zero does.
    pub control: SocketAddr,
}

/// Starts the emulator on the current tokio runtime. It runs until the runtime shuts down.
///
/// # Errors
/// Fails if the application is invalid or needs an unsupported feature, or if the address cannot be
/// bound.
pub async fn start(settings: &Settings) -> Result<Addresses> {
    let application = Application::read(&settings.folder, &settings.variables)?;
    let tally = Arc::new(Tally::default());
    let shelf = settings.state.as_deref().map_or_else(|| Ok(Shelf::in_memory()), Shelf::in_folder)?;
    let (folder, route) = (settings.folder.clone(), application.route.clone());
    let template = compiled(&folder, application, settings.compiled.clone(), &shelf, &tally).await?;
    let instances = Instances::new(template, settings.keeping, Arc::clone(&tally));
    let handler = ProxyHandler::new(instances.map_err(|error| anyhow!("{error:#}"))?);
    let served = Arc::new(Served { handler, route, shelf, tally });
    Ok(Addresses {
        listening: serve_application(&served, settings.listen).await?,
        control: serve_control(&served, SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).await?,
    })
}

async fn compiled(
    folder: &Path,
    application: Application,
    kept: Option<PathBuf>,
    shelf: &Shelf,
    tally: &Arc<Tally>,
) -> Result<Template> {
    let (folder, shelf, tally) = (folder.to_owned(), shelf.clone(), Arc::clone(tally));
    let compile = move || Template::compile(&folder, &application, kept.as_deref(), shelf, tally);
    let (engine, template) = tokio::task::spawn_blocking(compile).await??;
    let weak = engine.weak();
    thread::Builder::new().name("turns".to_owned()).spawn(move || {
        while let Some(engine) = weak.upgrade() {
            engine.increment_epoch();
            drop(engine);
            thread::sleep(TURN);
        }
    })?;
    Ok(template)
}
