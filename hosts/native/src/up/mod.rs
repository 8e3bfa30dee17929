//! `dayfly up`: runs [`dayfly_local_cluster`] behind the HTTP server. `plan` interprets the
//! settings.

mod plan;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use clap::Args;
use dayfly_engine::{Runtime, SystemWorld, World};
use dayfly_local_cluster::{LocalClusterBackend, LocalKeeper, LocalPlatform, STARTUP_NOTICE_DELAY, StatusLinePrinter};
use dayfly_server::signals::Signals;
use dayfly_server::{ConnectionLimits, HttpServer, connection};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::level_filters::LevelFilter;

use crate::settings::table::{CLUSTER, EPHEMERAL, REGIONS, REPLICAS_NUMBER, SEED};
use crate::settings::{SettingValues, SettingsArgs, Up};
use crate::{logging, replica};
use plan::UpPlan;

const AFTER_HELP: &str = "\
Paths:
  /v1/…                  the HTTP API. Requests are routed as on a serverless platform: to the most recently
                         used awake replica with fewer than --concurrency requests in flight. If there is
                         none, a frozen replica is thawed or a new one is started. Failing that, the request
                         is queued, and gets 503 no_replica if it waits too long. A bootstrapping replica
                         serves requests only if no replica has the whole database
  /replicas/NAME/v1/…    the HTTP API of one replica (`dayfly members` lists the names)
  POST /v1/wake          with {\"seconds\":30}: keeps a replica awake for that long, and responds once it has
                         the whole database (used by `dayfly keep`). Prefers a frozen replica, then one that
                         no other wake request is keeping awake, then a new one
  POST /v1/save          saves to --data, and responds once the save is complete (`dayfly save`)
  /healthz               200 while any replica is running
  /readyz                200 if a complete replica is connected to the broker and, with --data, a replica
                         is saved; otherwise 503 with the reason
  /metrics               Prometheus metrics

With --ephemeral, the database survives as long as one complete replica does, awake or frozen, even if all
others are killed at once. A request in flight on a killed replica gets 503 no_replica, and may or may not
have been applied. Any other request that gets 503 no_replica was not applied.

Without --broker or --ephemeral, the data is kept in ./dayfly-data, unless --data names another place.
Stored data is loaded before the start-up line is printed and requests are served.

On Ctrl-C, the process exits once all writes are saved and published, and reports on stderr what it is
waiting for. Saving has no time limit; the wait for an unavailable broker is limited to 20 s. A second
Ctrl-C exits immediately.

Examples:
  dayfly up                                             run three replicas on 127.0.0.1:8080
  dayfly up --replicas 8 --regions eu,us --ephemeral    freeze, kill and replace replicas continually
  dayfly up --ephemeral --mean-life 0 --idle 5          no random kills; reclaim idle replicas after 5 s
  dayfly up --data :memory:                             keep nothing, as for a test
  dayfly up --json --listen 127.0.0.1:0                 for scripts: print JSON lines and use a free port,
                                                        which the first line reports

Exit codes:
  0    graceful shutdown: all writes were published and, with --data, saved
  1    a replica failed to start, or could not save or publish all of its writes at shutdown
  2    usage error
  3    the broker is unreachable, and --data holds nothing to serve meanwhile
  130  stopped by a second signal; stderr reports what was abandoned";

/// Run a local cluster in this process
///
/// The replicas are instances of one WebAssembly component, connected by an in-process message
/// broker, or by the one in --broker. The command serves the HTTP API and prints a status line
/// whenever the status changes. Ctrl-C starts a graceful shutdown, and a second Ctrl-C exits
/// immediately. Each setting can be a flag, an environment variable or a line in the settings file:
/// see `dayfly config`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct UpArgs {
    /// Print JSON: the start-up line, and a status line every second
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    given: SettingsArgs<Up>,
}

/// Interval between progress messages during a slow startup or shutdown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub fn run(args: UpArgs) -> Result<()> {
    let values = crate::settings::load(&args.given)?;
    logging::start(&values, LevelFilter::WARN);
    let seed = values.number_given(&SEED).unwrap_or_else(|| SystemWorld.random_u64() >> 32);
    let plan = UpPlan::of(&values, seed)?;
    let runtime = replica::runtime(&values, plan.limits)?;
    replica::run_on_threads(None, None, |replicas| up(&values, args.json, plan, seed, runtime, replicas))
}

async fn up(
    values: &SettingValues,
    json: bool,
    plan: UpPlan,
    seed: u64,
    runtime: Runtime,
    replicas: tokio::runtime::Handle,
) -> Result<()> {
    let mut signals = Signals::new()?;
    let (listener, url) = replica::listen(values).await?;
    let broker = plan.broker.connect().map_err(|error| replica::broker_failure(&error))?;
    let gate = crate::provider::gate(values, &runtime)?;
    let platform = LocalPlatform::new(runtime, broker, replicas.clone(), plan.settings);
    let reporter = StatusLinePrinter::new(Arc::clone(&platform), json);

    // Start serving before the first replica has loaded its checkpoint, so that early requests get
    // a 503 with the reason.
    let (shutdown_sender, shutdown_receiver) = watch::channel(false);
    let server =
        HttpServer::new(LocalClusterBackend(Arc::clone(&platform)), replica::origin_policy(values, &listener)?, gate);
    let connections = ConnectionLimits::of(values);
    let serving = tokio::spawn(connection::serve(listener, server, connections, None, shutdown_receiver));
    let loading_message =
        || platform.starting_since().map(|_| format!("{}; {url} returns 503", platform.starting_reason()));
    let founded = tokio::select! {
        founded = platform.start_cluster() => Some(founded.map_err(replica::start_failure)),
        never = report_progress(loading_message) => match never {},
        () = signals.first() => None,
    };
    let outcome = match founded {
        Some(Ok(())) => {
            let ephemeral = values.switch(&EPHEMERAL);
            let storage = replica::storage(values)?;
            let text = format!(
                "dayfly: cluster {} of {} replicas in {} at {url}{}; press Ctrl-C to stop\ndayfly: data is kept in {}",
                values.text(&CLUSTER),
                values.number(&REPLICAS_NUMBER),
                values.list(&REGIONS).join(", "),
                if ephemeral { format!(", ephemeral with --seed {seed}") } else { String::new() },
                storage.as_deref().unwrap_or("memory only"),
            );
            let object = json!({
                "listening": url,
                "cluster": values.text(&CLUSTER),
                "replicas": values.number(&REPLICAS_NUMBER),
                "regions": values.list(&REGIONS),
                "ephemeral": ephemeral,
                "seed": ephemeral.then_some(seed),
                "storage": storage,
                "memory_only": storage.is_none(),
            });
            reporter.print(&text, &object)?;
            let tasks = [
                replicas.spawn(LocalKeeper::new(Arc::clone(&platform), plan.policy).keep()),
                replicas.spawn(Arc::clone(&platform).reap()),
                // Keep running even if status lines can no longer be written, for example to a
                // closed pipe.
                tokio::spawn(async move { drop(reporter.report().await) }),
            ];
            let outcome = tokio::select! {
                () = signals.first() => Ok(true),
                error = platform.bucket_failure.wait() => Err(replica::broker_failure(error).into()),
            };
            tasks.iter().for_each(JoinHandle::abort);
            outcome
        }
        Some(Err(error)) => Err(error),
        None => Ok(false),
    };

    let graceful_shutdown = async {
        // Drain the HTTP server first, while the replicas can still respond to requests in flight.
        shutdown_sender.send_replace(true);
        let _ = serving.await;
        platform.close().await
    };
    let shutdown_message = || {
        platform
            .pending_shutdown_work()
            .map(|left| format!("shutting down: {left}; press Ctrl-C again to exit without waiting"))
    };
    let failures = tokio::select! {
        failures = graceful_shutdown => failures,
        never = report_progress(shutdown_message) => match never {},
        // A second signal aborts the graceful shutdown.
        () = signals.first() => {
            if let Some(abandoned) = platform.data_at_risk().await {
                logging::print(format_args!("shutdown interrupted: {abandoned}"));
            }
            std::process::exit(130)
        }
    };
    if outcome? {
        let operations = platform.traffic.operations();
        let text = format!("dayfly: stopped after {operations} operations");
        // The terminal may be closed by now.
        let _ = StatusLinePrinter::new(Arc::clone(&platform), json)
            .print(&text, &json!({ "ended": true, "operations": operations }));
    }
    if failures.is_empty() {
        Ok(())
    } else {
        Err(anyhow!("some replicas did not shut down cleanly: {}", failures.join("; ")))
    }
}

/// Periodically prints the message from `what` to stderr, after an initial quiet period. Never
/// returns, so it is meant to be raced against the slow operation.
async fn report_progress(what: impl Fn() -> Option<String>) -> Infallible {
    let began = Instant::now();
    let mut pause = STARTUP_NOTICE_DELAY;
    loop {
        sleep(pause).await;
        if let Some(what) = what() {
            logging::print(format_args!("{what} ({} s)", began.elapsed().as_secs()));
        }
        pause = PROGRESS_INTERVAL;
    }
}
