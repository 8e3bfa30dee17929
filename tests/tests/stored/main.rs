//! What earlier versions stored is opened by the present programs: each folder of `tests/stored` is what one version left in a
//! folder of `dayfly up --data`, in the broker's log, and in the key-value store of an application for Spin. Every key is
//! read and compared, and nothing else may be there. One test a version and way to open.
//!
//! With `DAYFLY_STORE`, as `cargo xtask store` runs it, it makes such a folder instead.

mod fixture;
mod make;
mod open;
mod stream;

use std::env;
use std::process::ExitCode;

use libtest_mimic::{Arguments, Failed, Trial};

use crate::fixture::Fixture;

/// Names the folder to make, and the one whose content it is to have, with a `:` between.
const MAKE_VARIABLE: &str = "DAYFLY_STORE";

fn main() -> ExitCode {
    let arguments = Arguments::from_args();
    let trials = match env::var(MAKE_VARIABLE) {
        Ok(names) => vec![Trial::test("store", move || make::make(&names).map_err(failed))],
        Err(_) => match Fixture::all() {
            Ok(fixtures) => fixtures.into_iter().flat_map(trials).collect(),
            // Not silence: a suite without these tests must not pass.
            Err(error) => vec![Trial::test("what_was_stored_is_here", move || Err(failed(error)))],
        },
    };
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn trials(fixture: Fixture) -> Vec<Trial> {
    let trial = |name: &str, open: fn(&Fixture) -> anyhow::Result<()>| {
        let fixture = fixture.clone();
        Trial::test(format!("{}::{name}", fixture.name), move || open(&fixture).map_err(failed))
    };
    vec![
        trial("up_opens_the_folder", open::folder_by_up),
        trial("node_opens_each_replicas_folder", open::folder_by_node),
        trial("the_folder_is_folded_and_opens_again", open::folded),
        trial("a_node_that_finds_nobody_reads_the_log", open::log),
        trial("an_application_starts_from_its_store", open::spin),
    ]
}

fn failed(error: anyhow::Error) -> Failed {
    Failed::from(format!("{error:#}"))
}
