//! `dayfly node`: runs one replica as a process, which communicates with its peers only through the
//! broker.

mod backend;
mod restarts;
mod shutdown;

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, anyhow, bail};
use clap::Args;
use dayfly_cli::Failure;
use dayfly_common::settings::durability;
use dayfly_engine::{
    BrokerError, Cause, Confirm, DataDirectory, Ended, Lease, Replica, ReplicaOptions, Runtime, SystemWorld,
};
use dayfly_server::signals::Signals;
use dayfly_server::{ConnectionLimits, HttpServer, ResponseSender, connection};
use serde_json::json;
use tokio::sync::watch;
use tracing::level_filters::LevelFilter;

use crate::settings::table::{CLUSTER, KEEP, NAME, REGION, REQUEST_BACKLOG, ZONE};
use crate::settings::{Node, SettingValues, SettingsArgs};
use crate::{logging, replica};
use backend::NodeBackend;
use restarts::Restarts;
use shutdown::NodeShutdown;

const AFTER_HELP: &str = "\
Once it accepts requests, the node prints its name and URL to stdout (as an object with --json). Logs go
to stderr. The replica may still be bootstrapping at that point; /readyz shows when it has finished.

Paths:
  /v1/…                  the HTTP API
  /replicas/NAME/v1/…    the HTTP API, if NAME is this replica's name
  POST /v1/wake          with {\"seconds\":30}: responds once the replica has the whole database
  POST /v1/save          saves to --data, and responds once the save is complete (`dayfly save`)
  /healthz               200 while the replica is running
  /readyz                200 if the replica is complete, connected to the broker and saved (with --data);
                         otherwise 503 with the reason
  /metrics               Prometheus metrics

Shutdown:
  Ctrl-C, SIGTERM or a closed terminal starts a graceful shutdown. The node finishes requests in flight,
  publishes pending writes and leaves the cluster. With --freeze-on-exit it freezes instead, so that it
  can resume under the same name.
  If the broker is unavailable, the node waits up to 20 s to publish pending writes and logs how many
  remain. Allow 30 s before killing the process. A second signal exits immediately and reports the writes
  that were not sent.

Examples:
  dayfly node --broker amqp://me:secret@broker.example/ --region eu
  DAYFLY_BROKER=amqp://… dayfly node --name eu-1 --data state --freeze-on-exit --listen 127.0.0.1:8081
  DAYFLY_BROKER=amqp://… dayfly node --data s3://my-bucket/dayfly --confirm stored
  dayfly node --broker s3://my-bucket/dayfly
  dayfly node --config eu.toml --log-format json --json

Exit codes:
  0    graceful shutdown: all writes were published, or saved in --data
  1    the broker rejected the replica; --data is in use, damaged or unwritable; the replica trapped
       more than five times in a minute; or pending writes could not be published before the timeout
  2    usage error
  3    the broker is unreachable, and --data holds nothing to serve meanwhile
  6    another replica with the same name took over the inbox
  130  stopped by a second signal";

/// Run one replica as a process, connected to its cluster by RabbitMQ or a bucket
///
/// The replica is always awake and serves HTTP. All replicas with the same broker and cluster name
/// form one cluster, wherever they run. Each setting can be a flag, an environment variable or a
/// line in the settings file: see `dayfly config`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct NodeArgs {
    /// Print the start-up line as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    given: SettingsArgs<Node>,
}

/// Maximum number of HTTP threads. The single replica is the bottleneck, so more would not help.
const HTTP_THREADS_MAX: usize = 4;
/// Component instance slots: one for the running replica, and one for its replacement after a
/// crash.
const INSTANCES: u32 = 2;

pub fn run(args: &NodeArgs) -> Result<()> {
    let values = crate::settings::load(&args.given)?;
    if replica::bucket_broker(&values)?.is_none() {
        replica::require_amqp(&values)?;
    }
    let mut options = replica::options(&values)?;
    let lease = replica::awake_period(&values)?;
    logging::start(&values, LevelFilter::INFO);
    let runtime = replica::runtime(&values, replica::limits(&values, INSTANCES))?;
    options.config.name = values.text_given(&NAME).map(str::to_owned);
    options.config.region = values.text(&REGION).to_owned();
    options.config.zone = values.text(&ZONE).to_owned();
    if let Some(lease) = lease {
        options.lease = Lease::Standing { lease_ms: lease.as_millis() as u64 };
    }
    options.objects = replica::bucket(&values)?;
    options.directory = replica::directory(&values).map(DataDirectory::open).transpose()?;
    // The replica is single-threaded, and extra threads that share a CPU only add context switches.
    // With two CPUs, one thread reads requests and runs the replica, and the other only sends
    // responses.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let run = |replica_threads| node(&values, args.json, runtime, options, replica_threads, processors == 2);
    match processors {
        1 | 2 => replica::run_on_this_thread(run),
        _ => replica::run_on_threads(Some(1), Some(processors.div_ceil(2).min(HTTP_THREADS_MAX)), run),
    }
}

async fn node(
    values: &SettingValues,
    json: bool,
    runtime: Runtime,
    mut options: ReplicaOptions,
    replica_threads: tokio::runtime::Handle,
    has_sender: bool,
) -> Result<()> {
    let mut signals = Signals::new()?;
    let (listener, url) = replica::listen(values).await?;
    let broker = replica::BrokerChoice::of(values)?.connect().map_err(|error| replica::broker_failure(&error))?;
    let sender = has_sender.then(|| ResponseSender::start(options.confirm == Confirm::Local));
    let sender = sender.transpose().context("cannot start a thread")?;
    let gate = crate::provider::gate(values, &runtime)?;
    let start = async |options: ReplicaOptions| {
        let (runtime, broker) = (runtime.clone(), Arc::clone(&broker));
        let starting =
            replica_threads.spawn(async move { Replica::start(&runtime, broker, SystemWorld, options).await });
        // A join error is not expected: the task does not panic, and is cancelled only when its
        // runtime shuts down.
        starting.await.context("the replica could not be started")?.map_err(replica::start_failure)
    };
    let mut replica = tokio::select! {
        started = start(options.clone()) => started?,
        () = signals.first() => return Ok(()),
    };
    let cluster = values.text(&CLUSTER);
    let name = replica.name().to_owned();
    // Reuse the replica name after a crash, so that the new instance takes over the crashed one's
    // inbox.
    options.config.name = Some(name.clone());
    let memory_only = replica::storage(values)?.is_none();
    // The terminal may be closed by now.
    if json {
        let pid = std::process::id();
        let line =
            json!({ "name": name, "cluster": cluster, "listening": url, "pid": pid, "memory_only": memory_only });
        let _ = writeln!(io::stdout(), "{line}");
    } else {
        let _ = writeln!(io::stdout(), "dayfly: replica {name} of cluster {cluster} at {url}; press Ctrl-C to stop");
    }

    let (shutdown_sender, shutdown_receiver) = watch::channel(false);
    let backend = NodeBackend::new(replica.clone(), values.number(&REQUEST_BACKLOG) as usize);
    let connections = ConnectionLimits::of(values);
    let server = HttpServer::new(backend.clone(), replica::origin_policy(values, &listener)?, gate);
    let serving = tokio::spawn(connection::serve(listener, server, connections, sender, shutdown_receiver));
    let mut restarts = Restarts::default();
    loop {
        tokio::select! {
            () = signals.first() => break,
            ended = replica.ended() => match ended {
                Ended::Lost(lost) if lost.cause != Cause::NotStarted && restarts.admit(Instant::now()) => {
                    tracing::warn!(replica = name, "starting a fresh instance of the crashed replica, which will reload its \
                         data from peers and stored state");
                }
                ended => return Err(end_failure(&name, ended)),
            },
        }
        replica = tokio::select! {
            started = start(options.clone()) => started?,
            () = signals.first() => bail!("the replica {name} crashed, and a signal arrived before it had restarted"),
        };
        backend.replace(replica.clone());
    }

    let kind = if replica::directory(values).is_some() { "directory" } else { "bucket" };
    let data = durability::data(values).map(|data| format!("the {kind} {data}"));
    let shutdown = NodeShutdown { replica: &replica, keep: values.switch(&KEEP), data: data.as_deref() };
    let graceful_shutdown = async {
        // Drain the HTTP server first, so that requests in flight get their responses.
        shutdown_sender.send_replace(true);
        let _ = serving.await;
        shutdown.run().await
    };
    tokio::select! {
        ended = graceful_shutdown => ended,
        () = signals.first() => {
            logging::print(shutdown.interrupted_message().await);
            std::process::exit(130)
        }
    }
}

fn end_failure(name: &str, ended: Ended) -> anyhow::Error {
    match ended {
        Ended::Refused(BrokerError::TakenOver) => Failure::TakenOver(format!(
            "another replica named {name} took over the inbox, so this one has stopped; use a unique --name \
             for each replica"
        ))
        .into(),
        Ended::Refused(error) => replica::broker_failure(&error).into(),
        Ended::Killed | Ended::Left | Ended::Lost(_) => anyhow!("the replica {name} has stopped: {ended}"),
    }
}
