//! The Lambda layer: an external extension that runs a replica beside a function in any language,
//! and serves the HTTP API on localhost.
//!
//! The handler's first request wakes the replica. The extension delays Lambda's freeze until the
//! Telemetry API reports that the handler is done and the replica has suspended.

mod backend;
mod telemetry;

use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dayfly_common::http::origin::OriginPolicy;
use dayfly_common::settings::table;
use dayfly_server::{ConnectionLimits, HttpServer, connection};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout_at;
use tracing::{debug, error, warn};

use self::backend::{EnvironmentPhase, LayerBackend};
use self::telemetry::InvocationTelemetry;
use crate::environment::LambdaSettings;
use crate::host::{LambdaHost, absolute_deadline_ms};
use crate::lifecycle::{DEADLINE_MARGIN_MS, instant, now_ms};
use crate::platform::{ExtensionEvent, InvokeEvent, RuntimeApi};
use crate::{InitError, environment, prepare, variable};

/// The `host` that the layer's replicas report in the member list.
const HOST: &str = "layer";
/// The limits of the HTTP server, whose only client is one function.
/// `ReplicaManager` makes requests wait for the bootstrap, so the server need not.
const LIMITS: ConnectionLimits =
    ConnectionLimits { served: 256, waiting: 256, buffer_bytes: 64 << 20, bootstrap_wait: Duration::ZERO };
/// How long before the invocation's deadline the extension stops waiting for the handler. The
/// replica starts to suspend soon after, and would reject the handler's last requests.
const HANDLER_MARGIN_MS: u64 = 2 * DEADLINE_MARGIN_MS;
/// Time reserved for exiting before the shutdown deadline, at which Lambda sends SIGKILL.
const EXIT_MARGIN_MS: u64 = 100;

/// The files of an unpacked layer.
pub struct LayerFiles {
    /// The executable's file name, under which Lambda requires the extension to register.
    name: String,
    /// The directory of the precompiled component.
    component_dir: PathBuf,
}

impl LayerFiles {
    /// Returns the layer if this program was started from a directory named `extensions`.
    pub fn detect() -> Option<Self> {
        Self::of_program(Path::new(&env::args_os().next()?))
    }

    /// Reads the settings, with the layer's defaults.
    pub fn settings(&self) -> Result<LambdaSettings, String> {
        // With this default, a variable LINGER of the user's function is not rejected.
        let default = |name: &str| (name == "DAYFLY_LINGER").then(|| "confirmed".to_owned());
        let mut settings = LambdaSettings::read(|name| variable(name).or_else(|| default(name)))?;
        settings.config.host = HOST.to_owned();
        settings.component_dir.get_or_insert_with(|| self.component_dir.clone());
        Ok(settings)
    }

    fn of_program(program: &Path) -> Option<Self> {
        let root = program.parent().filter(|directory| directory.ends_with("extensions"))?.parent()?;
        Some(Self { name: program.file_name()?.to_str()?.to_owned(), component_dir: root.join("dayfly") })
    }
}

/// Runs the extension until Lambda shuts the environment down.
pub async fn run(platform: RuntimeApi, files: &LayerFiles) -> Result<(), String> {
    let (_keep_serving, shutdown) = watch::channel(false);
    // Listen before registering, because Lambda then starts the function's own code. An error can
    // only be reported after registering.
    let served = serve(files, shutdown).await;
    let registered = platform.register_external(&files.name).await;
    let extension = registered.map_err(|error| served.as_ref().err().map_or(error, |init| init.reason.clone()))?;
    let backend = match served {
        Ok(backend) => backend,
        Err(InitError { kind, reason }) => {
            if let Err(error) = extension.report_init_error(kind, &reason).await {
                error!("{error}");
            }
            return Err(reason);
        }
    };
    let telemetry = InvocationTelemetry::subscribe(&extension).await.inspect_err(|error| {
        warn!("cannot subscribe to the Telemetry API, so each response waits until the replica is suspended: {error}");
    });
    loop {
        match (extension.next_event().await?, &telemetry) {
            (ExtensionEvent::Invoke(invoked), Ok(telemetry)) => {
                follow_invocation(&backend, telemetry, &invoked).await;
                telemetry.forget(&invoked.request_id);
            }
            (ExtensionEvent::Invoke(_), Err(_)) => backend.enter(EnvironmentPhase::Untracked),
            (ExtensionEvent::Shutdown { deadline_ms }, _) => {
                let deadline_ms = absolute_deadline_ms(deadline_ms, now_ms());
                backend.shut_down(instant(deadline_ms.saturating_sub(EXIT_MARGIN_MS))).await;
                return Ok(());
            }
        }
    }
}

/// Reads the settings and starts the HTTP server. No replica is started yet.
async fn serve(files: &LayerFiles, shutdown: watch::Receiver<bool>) -> Result<LayerBackend, InitError> {
    let bad = |reason: String| InitError { kind: "Dayfly.Environment", reason };
    let (manager, gate, linger) = prepare(Some(files))?;
    let values = environment::values(variable).map_err(|error| bad(error.into()))?;
    let address = values.address(&table::LISTEN);
    dayfly_common::settings::access::check_listener(&values, address).map_err(|error| bad(error.into()))?;
    if address.port() == 0 {
        return Err(bad("DAYFLY_LISTEN cannot have port 0, because the handler must know the port".to_owned()));
    }
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| bad(format!("DAYFLY_LISTEN: cannot listen on {address}: {error}")))?;
    let phase = match variable("AWS_LAMBDA_INITIALIZATION_TYPE").as_deref() {
        Some("snap-start") => EnvironmentPhase::Snapshot,
        _ => EnvironmentPhase::Untracked,
    };
    let backend = LayerBackend::new(LambdaHost::new(manager, None, linger), phase);
    let origins = OriginPolicy { check_host: address.ip().is_loopback(), ..OriginPolicy::default() };
    let server = HttpServer::new(backend.clone(), origins, gate).without_idle_timeout();
    tokio::spawn(connection::serve(listener, server, LIMITS, None, shutdown));
    Ok(backend)
}

/// Waits until the handler is done and the replica is suspended.
async fn follow_invocation(backend: &LayerBackend, telemetry: &InvocationTelemetry, invoked: &InvokeEvent) {
    let (request_id, deadline_ms) = (&invoked.request_id, absolute_deadline_ms(invoked.deadline_ms, now_ms()));
    let wait_until_ms = deadline_ms.saturating_sub(HANDLER_MARGIN_MS);
    if wait_until_ms <= now_ms() {
        return backend.enter(EnvironmentPhase::Untracked);
    }
    backend.set_timeout(Some(deadline_ms));
    backend.enter(EnvironmentPhase::Invocation { deadline_ms: deadline_ms - DEADLINE_MARGIN_MS });
    let done = timeout_at(instant(wait_until_ms), telemetry.done(request_id)).await;
    if done.is_ok() {
        backend.set_timeout(None);
    }
    if let Ok(Err(reason)) = done {
        warn!(request_id, "{reason}, so each response waits until the replica is suspended");
    }
    let is_done = done == Ok(Ok(()));
    debug!(request_id, is_done, "stopped waiting for the handler");
    let deadline = instant(deadline_ms - DEADLINE_MARGIN_MS);
    if is_done {
        backend.enter(EnvironmentPhase::Idle);
        backend.finish_invocation(invoked, deadline).await;
    } else {
        backend.enter(EnvironmentPhase::Untracked);
        backend.suspend_outside_invocation(deadline).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_program_in_the_extensions_directory_is_a_layer() {
        let files = LayerFiles::of_program(Path::new("/opt/extensions/renamed")).expect("a layer");
        assert_eq!((&*files.name, &*files.component_dir), ("renamed", Path::new("/opt/dayfly")));
        for program in ["/var/task/bootstrap", "bootstrap", "/my-extensions/dayfly", "/extensions/a/bootstrap"] {
            assert!(LayerFiles::of_program(Path::new(program)).is_none(), "{program}");
        }
    }
}
