//! `dayfly up`: runs [`dayfly_local_cluster`] behind the HTTP server. `plan` interprets the settings.

mod plan;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use clap::Args;
use dayfly_engine::{Gate, Runtime, SystemWorld, World};
use dayfly_local_cluster::{FOUNDING_QUIET, Keeper, LocalPlatform, Platforms, Reporter};
use dayfly_server::clocks;
use dayfly_server::signals::Signals;
use dayfly_server::{Connections, Server, connection};
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::level_filters::LevelFilter;

use crate::settings::table::{CLUSTER, EPHEMERAL, REGIONS, REPLICAS_NUMBER, SEED};
use crate::settings::{Given, Up, Values};
use crate::{logging, replica};
use plan::Plan;

const AFTER_HELP: &str = "\
Paths:
  /v1/…                  to a replica, chosen as by a serverless platform: of those that are awake and answer fewer than
                         --concurrency, the most recently used; else a frozen one is thawed; else another is started; else
                         the request waits, and gets 503 no_replica if it waits too long. One that has not the whole
                         database yet answers only where nobody has it
  /replicas/NAME/v1/…    to the replica of this name (see `dayfly members`)
  POST /v1/wake          {\"seconds\":30} keeps one awake for so long: a frozen one, else another that no such wake
                         holds, else a new one; answered when it has the whole database (for `dayfly keep`)
  /healthz               200 while a replica lives
  /readyz                200 while one lives that is complete and linked to the broker, and one is stored (--data), else
                         503 and the reason
  /metrics               for Prometheus

With --ephemeral the database outlives its replicas: it lives while one that is complete does, awake or frozen. All
others may be killed in the same moment. A request under way on a replica that is killed gets 503 no_replica, and
whether it was applied is not known; any other that gets 503 no_replica was not.

With --data the first line comes, and requests are answered, when all that is stored is loaded. Ctrl-C ends it when all
is stored and sent, however long that takes; on stderr it says what it waits for. A broker that is away is waited for up
to 20 s. A second Ctrl-C gives all that up.

Examples:
  dayfly up                                             three replicas on 127.0.0.1:8080
  dayfly up --replicas 8 --regions eu,us --ephemeral    replicas that come and go
  dayfly up --ephemeral --mean-life 0 --idle 5          none killed at random, idle ones reclaimed soon
  dayfly up --data state                                what they hold is there again at the next start
  dayfly up --json --listen 127.0.0.1:0                 for programs: JSON lines, and any free port, which the first
                                                        line names

Exit codes:
  0    ended by a signal: all is stored, if there is --data, and sent
  1    a replica could not be started, or could not store or send all that it held when it ended
  2    wrong usage
  3    the broker cannot be reached
  130  ended by a second signal, which says what it gave up";

/// Run a cluster in this process.
///
/// Its replicas are instances of one WebAssembly component, joined by an in-process message broker, or by RabbitMQ with
/// --broker. It is served over HTTP, and a line a second tells how it fares. Ctrl-C ends it in good order, a second one
/// at once. Every setting can be a flag, an environment variable, or a line of a file: see `dayfly config`.
#[derive(Clone, Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct UpArgs {
    /// Report as JSON lines
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    given: Given<Up>,
}

/// How often whoever waits is told what for.
const TELL_EVERY: Duration = Duration::from_secs(5);

pub fn run(args: UpArgs) -> Result<()> {
    let values = crate::settings::load(&args.given)?;
    logging::start(&values, LevelFilter::WARN);
    let seed = values.number_given(&SEED).unwrap_or_else(|| SystemWorld.random_u64() >> 32);
    let plan = Plan::of(&values, seed)?;
    let runtime = replica::runtime(&values, plan.limits)?;
    replica::run_on_threads(None, None, |replicas| up(&values, args.json, plan, seed, runtime, replicas))
}

async fn up(
    values: &Values,
    json: bool,
    plan: Plan,
    seed: u64,
    runtime: Runtime,
    replicas: tokio::runtime::Handle,
) -> Result<()> {
    let mut end = Signals::new()?;
    let (listener, url) = replica::listen(values).await?;
    let broker = plan.broker.connect().map_err(|error| replica::broker_failure(&error))?;
    let gate = Gate::of(&runtime);
    let platform = LocalPlatform::new(runtime, broker, replicas.clone(), plan.settings);
    let reporter = Reporter::new(Arc::clone(&platform), json);

    // Whoever asks while the first replica loads what is stored is told that.
    let (tell_over, over) = watch::channel(false);
    let server = Server::new(Platforms(Arc::clone(&platform)), replica::strangers(values, &listener)?, gate);
    let connections = Connections::of(values);
    let serving = tokio::spawn(connection::serve(listener, server, connections, None, over));
    let is_loading = || platform.founding_since().map(|_| format!("{}; {url} answers 503", platform.founding_reason()));
    let founded = tokio::select! {
        founded = platform.found() => Some(founded.map_err(replica::start_failure)),
        never = tell_now_and_then(is_loading) => match never {},
        () = end.first() => None,
    };
    let outcome = match founded {
        Some(Ok(())) => {
            let ephemeral = values.switch(&EPHEMERAL);
            let memory_only = replica::memory_only_notice(values);
            let text = format!(
                "dayfly: cluster {} of {} replicas in {} at {url}{}; Ctrl-C ends it{}",
                values.text(&CLUSTER),
                values.number(&REPLICAS_NUMBER),
                values.list(&REGIONS).join(", "),
                if ephemeral { format!(", ephemeral with --seed {seed}") } else { String::new() },
                memory_only.map(|notice| format!("\ndayfly: {notice}")).unwrap_or_default(),
            );
            let object = json!({
                "listening": url,
                "cluster": values.text(&CLUSTER),
                "replicas": values.number(&REPLICAS_NUMBER),
                "regions": values.list(&REGIONS),
                "ephemeral": ephemeral,
                "seed": ephemeral.then_some(seed),
                "memory_only": memory_only.is_some(),
            });
            reporter.say(&text, &object)?;
            let tasks = [
                replicas.spawn(Keeper::new(Arc::clone(&platform), plan.policy).keep()),
                replicas.spawn(Arc::clone(&platform).reap()),
                // That nobody reads the lines any more is no reason to end.
                tokio::spawn(async move { drop(reporter.report().await) }),
                tokio::spawn(clocks::follow({
                    let platform = Arc::clone(&platform);
                    async move || platform.statuses().await.into_iter().map(|(_, status)| status).collect()
                })),
            ];
            end.first().await;
            tasks.iter().for_each(JoinHandle::abort);
            Ok(true)
        }
        Some(Err(error)) => Err(error),
        None => Ok(false),
    };

    let wind_down = async {
        // The server closes its connections first: what is under way is answered by replicas that still live.
        tell_over.send_replace(true);
        let _ = serving.await;
        platform.close().await
    };
    let is_ending = || platform.left_to_do().map(|left| format!("ending: {left}; Ctrl-C again gives that up"));
    let failures = tokio::select! {
        failures = wind_down => failures,
        never = tell_now_and_then(is_ending) => match never {},
        // A second signal does not wait for the good order.
        () = end.first() => {
            if let Some(given_up) = platform.given_up().await {
                eprintln!("dayfly: given up: {given_up}");
            }
            std::process::exit(130)
        }
    };
    if outcome? {
        let operations = platform.traffic.operations();
        let text = format!("dayfly: ended after {operations} operations");
        Reporter::new(Arc::clone(&platform), json).say(&text, &json!({ "ended": true, "operations": operations }))?;
    }
    if failures.is_empty() { Ok(()) } else { Err(anyhow!("not all ended well: {}", failures.join("; "))) }
}

/// Tells whoever waits at the terminal what is being waited for, if that takes longer than usual.
async fn tell_now_and_then(what: impl Fn() -> Option<String>) -> Infallible {
    let began = Instant::now();
    let mut pause = FOUNDING_QUIET;
    loop {
        sleep(pause).await;
        if let Some(what) = what() {
            eprintln!("dayfly: {what} ({} s)", began.elapsed().as_secs());
        }
        pause = TELL_EVERY;
    }
}
