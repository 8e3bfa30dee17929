//! `dayfly keep`: keeps serverless replicas awake. Each replica runs for a limited time, so its
//! replacement is woken early enough to copy the data from it.
//!
//! - `target` parses the Lambda functions and URLs to keep awake.
//! - `planner` schedules wake requests, using `backoff` after failures.
//! - `call` sends the requests through `lambda` or `url`.
//! - `keeper` is the event loop that connects these parts, and `environment` its clock and input.
//! - `status` and `reporter` print progress and cost, and `schedule` implements `--dry-run`.

mod backoff;
pub mod call;
mod environment;
mod keeper;
mod lambda;
mod planner;
mod reporter;
pub mod response;
mod schedule;
mod status;
pub mod target;
mod url;

use std::io::{self, Write};
use std::time::Duration;

use anyhow::ensure;
use clap::Args;
use serde_json::json;

use crate::client::Failure;
use crate::client::access::AccessArgs;
use crate::client::arguments::duration;
use crate::pricing::{LambdaArchitecture, Prices};
use call::WakeClient;
use environment::ProcessEnvironment;
use keeper::{KeeperOptions, RemoteKeeper};
use planner::WakePolicy;
use reporter::KeeperReporter;
use schedule::DryRunSchedule;
use target::{REPLICAS_MAX, TargetSpec};

const AFTER_HELP: &str = "\
Targets (N is the number of replicas to keep awake):
  lambda:FUNCTION@REGION=N   an AWS Lambda function. FUNCTION is a name, optionally with :ALIAS or :VERSION,
                             or an ARN. Needs the IAM action lambda:InvokeFunction, and a concurrency limit
                             of at least 2N, because each replica overlaps with its successor
  http://HOST=N, https://…   any host that serves POST /v1/wake: `dayfly up`, a function URL or Spin. On
                             Spin, the request stays open while the replica is awake

Scheduling:
  Each replica is woken for --seconds. Its successor is woken early enough to finish bootstrapping
  before that period ends. This overlap is one second plus twice the longest of the last 32 bootstraps,
  measured from wake request to response. It is at least --overlap and at most half of --seconds; the
  maximum applies until the first bootstrap has been measured. Renewals are spread evenly over time.
  A failed wake request is retried with exponential backoff from 0.5 s to 10 s, reduced by up to half at
  random, or after the target's retry-after (at most 60 s). While a target is failing, it gets one
  request per backoff interval.
  If no complete replica is awake, the keeper warns: DATA AT RISK.
  The keeper cannot detect a replica that is killed after it has responded. Keep two or more awake if
  that can happen.

While it runs:
  Write a line TARGET=N to standard input to change a replica count or add a target. Additional replicas
  are woken immediately, and surplus ones are not renewed. (In a background job, add </dev/null.)
  Ctrl-C or SIGTERM starts a graceful shutdown: the keeper stops renewing and waits for pending
  responses. Replicas stay awake until their period ends, except those held awake by an open request.
  A second signal exits immediately.

Credentials (reloaded for each call):
  The keeper uses AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN. If they are unset, it
  uses the key pair of the profile AWS_PROFILE (or `default`) in ~/.aws/credentials or
  AWS_SHARED_CREDENTIALS_FILE, and then the role of a container or a web identity. For the role of an EC2
  instance, set AWS_EC2_METADATA_DISABLED=false. For single sign-on or credential_process, export the
  credentials first:
    eval \"$(aws configure export-credentials --format env)\"
  No credentials are needed with --endpoint-url.

Costs:
  Costs are estimates: each invocation is counted from its wake request to the end of its awake period.
  The function's memory size is not queried from AWS, so set --memory-mb. Prices are those of us-east-1
  in November 2025: USD 0.0000166667 per GB-second on x86-64, 0.0000133334 on arm64, and 0.20 per million
  requests. The monthly free tier is 400,000 GB-seconds and one million requests. A month counts as 30
  days. The cost of the broker is not included.

Examples:
  dayfly keep lambda:dayfly@eu-west-1=4 --dry-run                 print the schedule and its cost
  dayfly keep lambda:dayfly@eu-west-1=4 lambda:dayfly@us-east-1=2
  dayfly keep lambda:f@local=2 --endpoint-url http://127.0.0.1:9001   use a Lambda emulator
  dayfly keep http://127.0.0.1:8080=3 --seconds 10 --for 5m       use a local `dayfly up --ephemeral`
  echo lambda:dayfly@eu-west-1=8 > pipe                           scale a keeper that reads from this pipe

Exit codes:
  0    graceful shutdown after a signal or --for; or --dry-run
  1    every target rejected its requests and none ever succeeded: unknown function, no permission or
       no credentials
  2    usage error; nothing was sent
  3    no target had responded by the time the keeper stopped
  130  stopped by a second signal";

/// Keep serverless replicas awake so that the data stays in memory
///
/// Serverless functions are frozen between invocations and killed without notice. This command, the
/// keeper, wakes the requested number of replicas on each target. It wakes a successor before each
/// one freezes, so that a replica with the complete database is always awake.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP)]
pub struct KeepArgs {
    /// A target and the number of replicas to keep awake there (see below)
    #[arg(value_name = "TARGET=N", required = true)]
    targets: Vec<TargetSpec>,

    /// Length of each awake period in seconds (5 to 840); the function's timeout must be longer
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(5..=840))]
    seconds: u64,

    /// Minimum overlap between a replica and its successor, in seconds (0.1 to half of --seconds)
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = crate::client::arguments::seconds)]
    overlap: Duration,

    /// Stop after this duration, in seconds or with a unit: 90s, 10m, 2h
    #[arg(long = "for", value_name = "DURATION", value_parser = duration)]
    lasts: Option<Duration>,

    /// URL of a Lambda emulator to use instead of AWS
    #[arg(long, value_name = "URL", value_parser = endpoint)]
    endpoint_url: Option<String>,

    /// Memory size of the functions in MB, for the cost estimate; the templates use 256
    #[arg(long, value_name = "MB", default_value_t = 256, value_parser = clap::value_parser!(u32).range(128..=10_240))]
    memory_mb: u32,

    /// CPU architecture of the functions, for the cost estimate
    #[arg(long, value_name = "NAME", default_value = "x86-64")]
    arch: LambdaArchitecture,

    /// Price of a GB-second in USD, overriding the list price
    #[arg(long, value_name = "USD", value_parser = price)]
    price_gb_s: Option<f64>,

    /// Price of a million requests in USD, overriding the list price
    #[arg(long, value_name = "USD", value_parser = price)]
    price_requests: Option<f64>,

    /// Seconds between status reports; ignored when a live table is shown on a terminal
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = crate::client::arguments::seconds)]
    every: Duration,

    /// Print the schedule of one awake period and the daily and monthly cost, without sending
    /// requests
    #[arg(long)]
    dry_run: bool,

    /// Print one JSON object per line
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    access: AccessArgs,
}

/// Runs `dayfly keep`.
pub fn run(args: &KeepArgs) -> anyhow::Result<()> {
    check(args)?;
    let policy = WakePolicy { awake: Duration::from_secs(args.seconds), overlap_min: args.overlap };
    let prices = Prices::new(args.arch, args.price_gb_s, args.price_requests);
    if args.dry_run {
        let schedule = DryRunSchedule::new(policy, &args.targets, args.memory_mb, prices);
        let text = if args.json { schedule.to_json().to_string() } else { schedule.to_text() };
        return Ok(writeln!(io::stdout().lock(), "{text}")?);
    }
    let access = args.access.check(args.targets.iter().filter_map(|spec| spec.target.url()))?;
    let environment = ProcessEnvironment::new(WakeClient::new(args.seconds, args.endpoint_url.clone(), access))?;
    let reporter = KeeperReporter::new(args.json, args.every);
    let text = format!("dayfly: keeping {}; press Ctrl-C to stop", listed(&args.targets));
    let targets: Vec<_> =
        args.targets.iter().map(|spec| json!({ "target": spec.target.to_string(), "wanted": spec.wanted })).collect();
    reporter.report_event(
        false,
        Some(&text),
        &json!({ "event": "keeping", "seconds": args.seconds, "targets": targets }),
    )?;
    let options = KeeperOptions {
        policy,
        memory_mib: args.memory_mb,
        prices,
        run_duration: args.lasts,
        seed: getrandom::u64().expect("the system provides randomness"),
    };
    RemoteKeeper::new(options, environment, args.targets.clone(), reporter).keep()
}

fn check(args: &KeepArgs) -> anyhow::Result<()> {
    let is_short = args.overlap <= Duration::from_secs(args.seconds) / 2;
    ensure!(is_short, Failure::Usage("--overlap must be at most half of --seconds".to_owned()));
    for (index, TargetSpec { target, .. }) in args.targets.iter().enumerate() {
        let is_new = args.targets[..index].iter().all(|other| other.target != *target);
        ensure!(is_new, Failure::Usage(format!("{target} is given twice")));
    }
    let wanted: usize = args.targets.iter().map(|spec| spec.wanted).sum();
    let message = || format!("the total number of replicas cannot exceed {REPLICAS_MAX}, but is {wanted}");
    ensure!(wanted <= REPLICAS_MAX, Failure::Usage(message()));
    Ok(())
}

fn listed(specs: &[TargetSpec]) -> String {
    let texts: Vec<String> = specs.iter().map(|spec| format!("{} of {}", spec.wanted, spec.target)).collect();
    texts.join(", ")
}

fn price(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(price) if (0.0..=1_000.0).contains(&price) => Ok(price),
        _ => Err("expected a price in USD, from 0 to 1000".to_owned()),
    }
}

/// Parses the URL of a Lambda emulator, removing any trailing slash.
fn endpoint(text: &str) -> Result<String, String> {
    match text.parse() {
        Ok(target::WakeTarget::Url(url)) => Ok(url),
        _ => Err("expected a URL such as http://127.0.0.1:9001".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_accept_units() {
        for (text, seconds) in [("90", 90), ("90s", 90), ("1.5m", 90), ("2h", 7_200)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)));
        }
        for wrong in ["", "s", "0", "1d", "-5s", "9000h", "NaN", "ü"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_endpoint_is_a_url() {
        assert_eq!(endpoint("http://127.0.0.1:9001/"), Ok("http://127.0.0.1:9001".to_owned()));
        assert!(endpoint("127.0.0.1:9001").is_err() && endpoint("lambda:f@r").is_err());
    }
}
