//! The `bootstrap` binary, which runs a replica as an AWS Lambda function. Lambda starts it in an
//! execution environment, passes it events, and freezes it whenever both the runtime and its
//! extension are waiting for the next event.
//!
//! Before the first event, it only reads the settings and maps the precompiled component. Lambda
//! may snapshot and clone the process at that point, so it must not have an identity, random state
//! or connections yet.
//!
//! When it is started from a directory named `extensions`, the same binary is the [`layer`].

mod delivered;
mod environment;
mod event;
mod host;
mod layer;
mod lifecycle;
mod logging;
mod metrics;
mod platform;
mod response;

use std::env;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dayfly_engine::{Gate, Limits, Runtime, SystemWorld, jwks};
use lambda_runtime::service_fn;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{debug, error, warn};

use crate::delivered::DeliveryLayer;
use crate::environment::{LambdaSettings, Linger, Logging};
use crate::host::LambdaHost;
use crate::layer::LayerFiles;
use crate::lifecycle::ReplicaManager;
use crate::platform::RuntimeApi;

const API_VARIABLE: &str = "AWS_LAMBDA_RUNTIME_API";
/// The variables besides `API_VARIABLE` that Lambda sets and `lambda_runtime` requires.
const LAMBDA_VARIABLES: [&str; 3] =
    ["AWS_LAMBDA_FUNCTION_NAME", "AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "AWS_LAMBDA_FUNCTION_VERSION"];
const MANAGED_INSTANCES: &str = "Lambda Managed Instances are not supported, because they do not report invocations to \
    extensions: use the default compute type, or connect to a `dayfly node`";
/// The maximum number of WebAssembly instances: the current replica, a failed replica that has not
/// been dropped yet, and the instance that checks access tokens.
const INSTANCES: u32 = 3;
/// Tokio worker threads: one calls the component while the other does broker and Lambda I/O.
const WORKERS: usize = 2;

/// Time limit for a graceful shutdown, just under the 500 ms that Lambda allows a function with an
/// extension.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(400);

struct InitError {
    kind: &'static str,
    reason: String,
}

fn main() -> ExitCode {
    let began = Instant::now();
    let Some(address) = variable(API_VARIABLE) else {
        eprintln!(
            "bootstrap: {API_VARIABLE} is missing. This is Dayfly's AWS Lambda host, which Lambda starts as the \
             `bootstrap` of a function with the provided.al2023 runtime. To run it locally, use an emulator such as \
             `cargo lambda watch`. It reads its settings from DAYFLY_BROKER, DAYFLY_CLUSTER and other variables"
        );
        return ExitCode::from(2);
    };
    let tokio = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKERS).enable_all().build();
    let outcome = match tokio {
        Ok(tokio) => {
            let outcome = tokio.block_on(run(&address, began));
            // A blocked webhook call or upload must not delay the exit past Lambda's deadline.
            tokio.shutdown_background();
            outcome
        }
        Err(error) => Err(format!("cannot start the async runtime: {error}")),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("bootstrap: {reason}");
            ExitCode::FAILURE
        }
    }
}

async fn run(address: &str, began: Instant) -> Result<(), String> {
    let platform = RuntimeApi::new(address).map_err(|error| format!("{API_VARIABLE}: {error}"))?;
    if let Some(files) = LayerFiles::detect() {
        return layer::run(platform, &files).await;
    }
    let host = match prepare(None) {
        Ok((manager, gate, linger)) => {
            let closed = dayfly_common::settings::access::closed_error(&environment::values(variable)?);
            Arc::new(LambdaHost::new(manager, gate, linger).rejecting_anonymous(closed))
        }
        Err(InitError { kind, reason }) => {
            if let Err(error) = platform.report_init_error(kind, &reason).await {
                error!("{error}");
            }
            return Err(reason);
        }
    };
    match platform.register().await {
        Ok(extension) => {
            host.enable_linger();
            let host = Arc::clone(&host);
            tokio::spawn(async move { host.linger(&extension).await });
        }
        // Some emulators do not implement the Extensions API.
        Err(error) => {
            warn!(
                "cannot register the Lambda extension, so the replica cannot run after a \
                 response is sent; each response will wait until the replica is suspended: {error}"
            )
        }
    }
    tokio::spawn(shut_down_on_sigterm(Arc::clone(&host)));
    debug!(ms = began.elapsed().as_secs_f64() * 1_000.0, "ready for events");
    let delivered = DeliveryLayer { host: Arc::clone(&host) };
    let handler = move |event| {
        let host = Arc::clone(&host);
        async move { host.handle_event(event).await }
    };
    let runtime = lambda_runtime::Runtime::new(service_fn(handler)).layer(delivered);
    runtime.run().await.map_err(|error| error.to_string())
}

/// Shuts down gracefully on SIGTERM, which Lambda sends to a function with an extension 500 ms
/// before it terminates the environment.
async fn shut_down_on_sigterm(host: Arc<LambdaHost>) {
    // If the signal handler cannot be installed, carry on without it. The replica then exits
    // without notifying its peers, which treat it as paused by Lambda.
    let Ok(mut sigterm) = signal(SignalKind::terminate()) else { return };
    sigterm.recv().await;
    host.leave(tokio::time::Instant::now() + SHUTDOWN_TIMEOUT).await;
    std::process::exit(0);
}

/// Reads the settings of the function or the layer, and maps the component.
fn prepare(layer: Option<&LayerFiles>) -> Result<(ReplicaManager, Option<Gate>, Linger), InitError> {
    let bad = |reason: String| InitError { kind: "Dayfly.Environment", reason };
    let logging = Logging::read(variable);
    logging::start(logging.as_ref().unwrap_or(&Logging::default()));
    let names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    dayfly_common::settings::unknown_variables(names).iter().for_each(|warning| warn!("{warning}"));
    logging.map_err(bad)?;
    if let Some(name) = LAMBDA_VARIABLES.iter().find(|name| variable(name).is_none()) {
        return Err(bad(format!("{name} is missing: Lambda and its emulators set it")));
    }
    if variable("AWS_LAMBDA_INITIALIZATION_TYPE").as_deref() == Some("lambda-managed-instances") {
        return Err(bad(MANAGED_INSTANCES.to_owned()));
    }
    let environment = layer.map_or_else(|| LambdaSettings::read(variable), LayerFiles::settings).map_err(bad)?;
    let limits = Limits::for_store(INSTANCES, environment.config.store_bytes, environment.key_limits);
    // A full database with its materialized views needs up to four times `store_bytes`, so warn if
    // the Lambda function has less memory. Comparing with the memory limit in `limits` would warn
    // too often, because that limit covers the worst case.
    let memory_bytes = 4 * environment.config.store_bytes;
    let given_mib = variable("AWS_LAMBDA_FUNCTION_MEMORY_SIZE").and_then(|mib| mib.parse::<u64>().ok());
    if let Some(given_mib) = given_mib.filter(|mib| *mib < memory_bytes >> 20) {
        warn!(
            "the function has {given_mib} MiB of memory, but a full store with views may need {} MiB: increase the \
             memory or lower DAYFLY_STORE_MIB",
            memory_bytes >> 20
        );
    }
    let directory =
        component_directory(&environment).map_err(|reason| InitError { kind: "Dayfly.Component", reason })?;
    // SAFETY: the artifact was produced by `Runtime::precompile` and cannot change, because Lambda
    // mounts the package read-only.
    let runtime = unsafe { Runtime::map(&directory, limits) };
    let runtime = runtime.map_err(|error| InitError { kind: "Dayfly.Component", reason: error.to_string() })?;
    let runtime = runtime.with_key_limits(environment.key_limits).with_strict_confirm(environment.strict_confirm);
    let runtime = runtime.with_keys(environment.keys.clone()).map_err(bad)?;
    if let Some(hosts) = &environment.trigger_hosts {
        let mut instance = runtime.instantiate(SystemWorld).map_err(|lost| bad(lost.to_string()))?;
        instance.allow_calls(hosts).map_err(|error| bad(format!("DAYFLY_TRIGGER_HOSTS: {error}")))?;
    }
    let gate = Gate::with_provider(&runtime, environment.provider.clone(), jwks::LOADER).map_err(bad)?;
    let linger = environment.linger;
    let manager = ReplicaManager::new(runtime, environment).map_err(|error| bad(format!("DAYFLY_BROKER: {error}")))?;
    Ok((manager, gate, linger))
}

fn component_directory(environment: &LambdaSettings) -> Result<PathBuf, String> {
    if let Some(directory) = &environment.component_dir {
        return Ok(directory.clone());
    }
    let program =
        env::current_exe().map_err(|error| format!("cannot determine the path of this executable: {error}"))?;
    Ok(program.parent().map(PathBuf::from).unwrap_or_default())
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
