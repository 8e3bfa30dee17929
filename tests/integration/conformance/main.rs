//! Runs the conformance suite, with one test named `runner::scenario` for each runner and scenario.
//!
//! A scenario that a runner does not support is not a test, and appears only in the result matrix.
//! A runner that is not installed is one ignored test. A scenario listed in
//! `known-differences.toml` is run, and must fail in the documented way.

use std::env;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Result, ensure};
use dayfly_conformance::backend::Runner;
use dayfly_conformance::executor::run_scenario;
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_tests::difference::{KnownDifference, read_differences};
use dayfly_tests::matrix::{self, MatrixCell, ResultMatrix};
use dayfly_tests::native::NativeRunner;
use dayfly_tests::node::NodeRunner;
use dayfly_tests::program::ProgramRunner;
use dayfly_tests::stepped::SteppedRunner;
use dayfly_tests::{sample, services};
use libtest_mimic::{Arguments, Completion, Failed, Trial};

/// Environment variable with a comma-separated list of runners to use. If unset, all runners are
/// used.
const RUNNERS_VARIABLE: &str = "DAYFLY_TEST_RUNNERS";
/// The runners that need no external service.
const SELF_CONTAINED: [&str; 4] = ["core", "component", "native", "program"];
/// The runners that this build lacks.
const UNBUILT: &[&str] =
    if cfg!(feature = "all-hosts") { &[] } else { &["embedded", "lambda", "layer", "spin", "spin-real"] };

fn main() -> Result<()> {
    let mut arguments = Arguments::from_args();
    // The scenarios mostly wait, so use more threads than cores.
    arguments.test_threads.get_or_insert(8);
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"));
    let scenarios = dayfly_conformance::embedded::scenarios()?;
    let program = Arc::new(ProgramRunner::new());
    let mut runners: Vec<Arc<dyn Runner>> = vec![
        Arc::new(SteppedRunner::core()),
        Arc::new(SteppedRunner::component()),
        Arc::new(NativeRunner),
        program.clone(),
        Arc::new(NodeRunner),
    ];
    runners.extend(other_hosts());
    let mut runner_names: Vec<&str> = runners.iter().map(|runner| runner.name()).collect();
    let known_names = [&runner_names, UNBUILT].concat();
    let scenario_names: Vec<&str> = scenarios.iter().map(|scenario| scenario.name.as_str()).collect();
    let differences = read_differences(&directory.join("known-differences.toml"), &known_names, &scenario_names)?;
    let all_runners = runners.clone();
    for name in sample::SAMPLED.into_iter().flat_map(<[&str; 2]>::from) {
        ensure!(known_names.contains(&name), "{name} is sampled, but the runners are {known_names:?}");
    }
    if let Ok(chosen) = env::var(RUNNERS_VARIABLE) {
        let chosen: Vec<&str> = chosen.split(',').collect();
        let are_known = chosen.iter().all(|name| runner_names.contains(name));
        ensure!(are_known, "{RUNNERS_VARIABLE} has {chosen:?}, and the runners are {runner_names:?}");
        runner_names.retain(|name| chosen.contains(name));
        runners.retain(|runner| chosen.contains(&runner.name()));
    }
    let matrix = Arc::new(ResultMatrix::new(scenarios.len(), runners.len()));
    let mut trials: Vec<Trial> = UNBUILT.iter().map(|name| services::skipped(name, "the packaged hosts")).collect();
    for (runner_at, runner) in runners.iter().enumerate() {
        if !services::are_requested(&arguments) && !SELF_CONTAINED.contains(&runner.name()) {
            trials.push(services::skipped(runner.name(), "RabbitMQ and the packaged hosts"));
            continue;
        }
        if let Some(reason) = runner.unavailable_reason() {
            trials.push(Trial::ignorable_test(runner.name(), move || Ok(Completion::ignored_with(reason))));
            continue;
        }
        let full = sample::SAMPLED.iter().find(|(name, _)| *name == runner.name());
        let full = full.filter(|_| env::var_os(sample::VARIABLE).is_some());
        let full = full.and_then(|(_, name)| all_runners.iter().find(|other| other.name() == *name));
        for (scenario_at, scenario) in scenarios.iter().enumerate() {
            let name = format!("{}::{}", runner.name(), scenario.name);
            let matches_trial =
                |known: &&KnownDifference| known.runner == runner.name() && known.scenario == scenario.name;
            let known = differences.iter().find(matches_trial).cloned();
            if let Some(reason) = runner.skip_reason(scenario) {
                ensure!(known.is_none(), "{name} is in tests/known-differences.toml, but is not run: {reason}");
                matrix.record(scenario_at, runner_at, MatrixCell::Unsupported(reason));
                continue;
            }
            if known.is_none()
                && full.is_some_and(|full| !sample::includes(runner.name(), &**full, scenario, scenario_at))
            {
                continue;
            }
            let (runner, scenario, matrix) = (runner.clone(), scenario.clone(), matrix.clone());
            trials.push(Trial::test(name, move || {
                // Record a failure first, in case the scenario panics.
                matrix.record(scenario_at, runner_at, MatrixCell::Failed);
                let outcome =
                    run(&*runner, &scenario, known.as_ref()).map_err(|error| Failed::from(format!("{error:#}")))?;
                matrix.record(scenario_at, runner_at, outcome);
                Ok(())
            }));
        }
    }
    let conclusion = libtest_mimic::run(&arguments, trials);
    // `exit` below skips destructors, which would leave the child processes running.
    program.kill_idle();
    if let Some(file) = env::var_os(matrix::VARIABLE) {
        matrix.write(Path::new(&file), &scenario_names, &runner_names)?;
    }
    conclusion.exit()
}

#[cfg(feature = "all-hosts")]
fn other_hosts() -> Vec<Arc<dyn Runner>> {
    use dayfly_tests::application::SpinRuntime;
    use dayfly_tests::embedded::EmbeddedRunner;
    use dayfly_tests::lambda::LambdaRunner;
    use dayfly_tests::spin::SpinRunner;

    vec![
        Arc::new(EmbeddedRunner),
        Arc::new(LambdaRunner::Simulator),
        Arc::new(LambdaRunner::Layer),
        Arc::new(SpinRunner(SpinRuntime::Emulator)),
        Arc::new(SpinRunner(SpinRuntime::Real)),
    ]
}

#[cfg(not(feature = "all-hosts"))]
fn other_hosts() -> Vec<Arc<dyn Runner>> {
    Vec::new()
}

/// Runs a scenario. Returns an error for any failure except a known difference.
fn run(runner: &dyn Runner, scenario: &ConformanceScenario, known: Option<&KnownDifference>) -> Result<MatrixCell> {
    let outcome = run_scenario(runner, scenario);
    match known {
        Some(known) => known.check(outcome).map(|()| MatrixCell::Known(known.reason.clone())),
        None => outcome.map(|_| MatrixCell::Passed),
    }
}
