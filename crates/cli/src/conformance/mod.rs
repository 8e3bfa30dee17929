//! `dayfly conformance`: tests a live deployment with the conformance scenarios that need only HTTP
//! access.
//!
//! `deployment` sends the requests, `namespace` isolates each scenario under a key prefix, `awake`
//! keeps serverless replicas awake, and `report` and `junit` format the results.

mod awake;
mod deployment;
mod junit;
mod namespace;
mod report;

use std::fs;
use std::io::{Write, stdout};
use std::path::PathBuf;
use std::process::{ExitCode, exit};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Args;
use dayfly_amqp::masked;
use dayfly_conformance::backend::Runner;
use dayfly_conformance::embedded::scenarios;
use dayfly_conformance::executor::run_scenario;
use dayfly_conformance::http::TestRequest;
use dayfly_conformance::scenario::ConformanceScenario;
use serde_json::Value;

use self::awake::keep_awake;
use self::deployment::{DeploymentRunner, TestedDeployment};
use self::report::{ConformanceReport, ScenarioOutcome, ScenarioResult};
use crate::client::http::TransportError;
use crate::client::{Failure, url};
use crate::keep::target::WakeTarget;

const HELP: &str = "\
Runs the project's conformance scenarios over HTTP. Scenarios that need control over the replicas or
the broker (to kill, freeze or drop messages) are reported as skipped, with the reason.

Scenarios are isolated from your data. Their keys, views and triggers have a prefix made of
`conformance-`, a random number and the scenario's number, and are deleted after each scenario.
Nothing else is written or deleted. Idempotency keys get the same prefix, so runs can be repeated, and
several can use one deployment at the same time. If the deployment requires access tokens, the view
and trigger scenarios need the `admin` right.

Any number of replicas may serve the URL. Each request carries the session token of the earlier writes
(dayfly-context, dayfly-after), so the replica that responds has seen them. If it has not received
them yet, the request is retried for up to --timeout.

Examples:
  dayfly conformance                                        test the local `dayfly up` cluster
  dayfly conformance --url https://abc.lambda-url.eu-west-1.on.aws --wake lambda:dayfly@eu-west-1
  dayfly conformance --url http://127.0.0.1:3000 --wake http://127.0.0.1:3000 --junit report.xml
  dayfly conformance --header 'authorization: Bearer …' --filter orset --json

Exit codes:
  0    every scenario that ran passed, and the test data was deleted
  1    a scenario failed or got no response, or test keys could not be deleted
  2    usage error; nothing was sent
  3    the deployment or a --wake target was unreachable; no scenario ran
  130  interrupted; the results so far were reported and the test keys deleted";

/// Test a deployment against the conformance scenarios
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ConformanceArgs {
    /// Base URL of the deployment, without `/v1/`
    #[arg(long, env = "DAYFLY_URL", hide_env_values = true, value_name = "URL", default_value = url::DEFAULT_URL)]
    url: String,

    /// Keep a replica of this target awake during the run: `lambda:FUNCTION@REGION`, `http://…` or
    /// `https://…`, as for `dayfly keep`; repeatable
    #[arg(long, value_name = "TARGET")]
    wake: Vec<WakeTarget>,

    /// Run only scenarios whose name contains this text
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,

    /// Timeout in seconds for each response, and for retries while no replica can serve a request
    /// (0.1 to 3600)
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = crate::client::arguments::seconds)]
    timeout: Duration,

    /// Print the report as JSON instead of a table
    #[arg(long)]
    json: bool,

    /// Also write the report to this file as JUnit XML
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,

    #[command(flatten)]
    access: crate::client::access::AccessArgs,
}

/// Runs `dayfly conformance`.
pub fn run(args: &ConformanceArgs) -> anyhow::Result<ExitCode> {
    let shown = masked(&args.url);
    let (_, base) = url::parse(&args.url).map_err(|why| Failure::Usage(format!("--url {shown}: {why}")))?;
    let mut chosen = scenarios()?;
    if let Some(filter) = &args.filter {
        chosen.retain(|scenario| scenario.name.contains(filter));
    }
    let no_match =
        || Failure::Usage("--filter: no scenario name matches; run without --filter to see all scenarios".to_owned());
    ensure!(!chosen.is_empty(), no_match());
    let run_prefix = format!("conformance-{:08x}-", getrandom::u64().expect("the system provides randomness") >> 32);
    let stop = Arc::new(AtomicBool::new(false));
    let (raised, prefix) = (Arc::clone(&stop), run_prefix.clone());
    let on_signal = move || {
        if raised.swap(true, Ordering::Relaxed) {
            eprintln!("dayfly: keys that begin with {prefix} may be left over; delete them manually");
            exit(130);
        }
        eprintln!("dayfly: finishing the current scenario; send another signal to exit immediately");
    };
    ctrlc::set_handler(on_signal).context("cannot install the signal handler")?;
    let access = args.access.check(args.wake.iter().filter_map(WakeTarget::url).chain([&*base]))?;
    let deployment = Arc::new(TestedDeployment::new(&base, access.clone(), args.timeout, run_prefix));
    keep_awake(&args.wake, access)?;
    let status = fetch_status(&deployment)?;
    let mut report = ConformanceReport::begin(&shown, &status, args.json);
    let runner = DeploymentRunner::on(Arc::clone(&deployment));
    for scenario in &chosen {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        report.add(run_and_clean_up(&runner, scenario))?;
    }
    // Finishing the report deletes all keys of this run once more, in case a scenario's own cleanup
    // failed during a temporary outage.
    report.end(&deployment, stop.load(Ordering::Relaxed));
    if let Some(file) = &args.junit {
        fs::write(file, junit::document(&report)?).with_context(|| format!("cannot write {}", file.display()))?;
    }
    stdout().write_all(report.tail().as_bytes())?;
    Ok(match (stop.load(Ordering::Relaxed), report.is_success()) {
        (true, _) => ExitCode::from(130),
        (false, true) => ExitCode::SUCCESS,
        (false, false) => ExitCode::FAILURE,
    })
}

fn fetch_status(deployment: &TestedDeployment) -> Result<Value, Failure> {
    let status = TestRequest { method: "GET".into(), path: "/v1/status".into(), ..TestRequest::default() };
    let response = deployment.execute(&status).map_err(|error| error.failure(&deployment.base, false))?;
    let reported = response.json().ok().filter(|status| response.status == 200 && status["name"].is_string());
    reported.ok_or_else(|| {
        let body: String = String::from_utf8_lossy(&response.body).chars().take(200).collect();
        Failure::InvalidResponse(format!("GET /v1/status: {} {body}", response.status))
    })
}

fn run_and_clean_up(runner: &DeploymentRunner, scenario: &ConformanceScenario) -> ScenarioResult {
    let begun = Instant::now();
    let outcome = match runner.skip_reason(scenario) {
        Some(reason) => ScenarioOutcome::Skipped(reason),
        None => {
            let result = run_scenario(runner, scenario);
            let cleared = runner.clear().context("cannot delete the scenario's test data");
            match result.and(cleared) {
                Ok(_) => ScenarioOutcome::Passed,
                Err(error) if error.downcast_ref::<TransportError>().is_some() => {
                    ScenarioOutcome::NoResponse(format!("{error:#}"))
                }
                Err(error) => ScenarioOutcome::Failed(format!("{error:#}")),
            }
        }
    };
    let (name, file, checks) = (scenario.name.clone(), scenario.file.clone(), scenario.checks.clone());
    ScenarioResult { name, file, checks, outcome, took: begun.elapsed() }
}
