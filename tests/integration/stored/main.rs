//! Checks that the current binaries open data stored by earlier releases. Each directory in
//! `tests/fixtures/stored` holds what one release wrote to a data directory, the broker log, Spin's
//! key-value store, a bucket, a bucket log, the npm package's directory and an export file. There
//! is one test per release and store.
//!
//! With `DAYFLY_STORE`, which `cargo xtask store` sets, this program writes a fixture instead.

mod clock;
mod fixture;
mod make;
mod open;
mod proxy;
mod s3;
mod script;
mod stream;

use std::env;
use std::process::ExitCode;

use anyhow::Result;
use dayfly_tests::services;
use libtest_mimic::{Arguments, Failed, Trial};

use crate::clock::OpenTime;
use crate::fixture::{BUCKET_LOG, EMBEDDED, EXPORT, Fixture};

/// Environment variable of the form `NAME:LIKE`: the fixture to write, and the one whose script to
/// copy.
const MAKE_VARIABLE: &str = "DAYFLY_STORE";

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    // The tests mostly wait, so run several at once even on a small machine.
    arguments.test_threads.get_or_insert(6);
    if !services::are_requested(&arguments) {
        return libtest_mimic::run(
            &arguments,
            vec![services::skipped("stored", "RabbitMQ, libfaketime, and the Spin and npm packages")],
        )
        .exit_code();
    }
    let trials = match env::var(MAKE_VARIABLE) {
        Ok(names) => make::fixtures(&names).map(|fixtures| fixtures.iter().flat_map(write_trials).collect()),
        Err(_) => Fixture::all().map(|fixtures| fixtures.iter().flat_map(open_trials).collect()),
    };
    // Missing fixtures must fail the suite rather than shrink it.
    let trials =
        trials.unwrap_or_else(|error| vec![Trial::test("fixtures_are_present", move || Err(to_failure(error)))]);
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn write_trials(fixture: &Fixture) -> Vec<Trial> {
    let trial = |(file, make): (&str, make::Make)| {
        let fixture = fixture.clone();
        Trial::test(format!("{}::{file}", fixture.label()), move || make(&fixture).map_err(to_failure))
    };
    make::STORES
        .into_iter()
        .filter(|(file, _)| fixture.has(file) && !fixture.stored(file).exists())
        .map(trial)
        .collect()
}

fn open_trials(fixture: &Fixture) -> Vec<Trial> {
    let trial = |name: &str, moments: &'static [OpenTime], open: fn(&Fixture, OpenTime) -> Result<()>| {
        let (fixture, name) = (fixture.clone(), format!("{}::{name}", fixture.label()));
        Trial::test(name.clone(), move || {
            match &fixture.manifest {
                Some(manifest) => clock::run_at(&name, manifest, moments, |moment| open(&fixture, moment)),
                None => open(&fixture, OpenTime::YearsLater),
            }
            .map_err(to_failure)
        })
    };
    let mut trials = vec![
        trial("up_opens_the_directory", &OpenTime::ALL, open::directory_by_up),
        trial("node_opens_each_replica_directory", &[OpenTime::SameDay], open::directory_by_node),
        trial("npm_package_migrates_the_directory", &[OpenTime::SameDay], open::directory_by_npm_package),
        trial("node_recovers_from_the_log", &OpenTime::ALL, open::log),
        trial("spin_starts_from_its_store", &OpenTime::ALL, open::spin),
    ];
    if fixture.has("bucket.jsonl") {
        trials.push(trial("up_opens_the_bucket", &OpenTime::ALL, open::bucket));
    }
    if fixture.has(BUCKET_LOG) {
        trials.push(trial("node_opens_the_bucket_log", &OpenTime::ALL, open::bucket_log));
    }
    if fixture.has(EMBEDDED) {
        trials.push(trial("npm_package_opens_its_directory", &OpenTime::ALL, open::embedded));
    }
    if fixture.has(EXPORT) {
        trials.push(trial("export_is_imported", &OpenTime::ALL, open::export));
    }
    if !fixture.is_sealed {
        // The test of folding waits for about a minute, so schedule it first.
        trials.insert(0, trial("the_directory_is_folded_and_reopened", &[OpenTime::SameDay], open::folded));
    }
    trials
}

fn to_failure(error: anyhow::Error) -> Failed {
    Failed::from(format!("{error:#}"))
}
