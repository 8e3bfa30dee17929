//! `cargo xtask soak`: builds and starts the soak test (tests/src/bin/soak.rs), which runs a
//! cluster of all hosts under load and faults.

use std::process::Command;

use anyhow::{Context, Error, Result};
use clap::Args;

use crate::component::BuiltComponent;
use crate::embedded;
use crate::faketime;
use crate::lambda::{Bootstrap, Packager};
use crate::os;
use crate::program::DayflyBinary;
use crate::quick_build;
use crate::rabbitmq::RabbitMq;
use crate::spin::SpinPackage;
use crate::workspace::Workspace;

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct XtaskSoakArgs {
    /// Duration of the load in minutes, excluding startup and the final comparison.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: u64,
    /// Seed for reproducing the same operations and faults; random by default. The report includes
    /// the seed.
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Inject only these kinds of faults, named as in the report.
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    only: Vec<String>,
    /// Print the report as JSON, with all samples.
    #[arg(long)]
    json: bool,
}

impl XtaskSoakArgs {
    fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--minutes".to_owned(), self.minutes.to_string()];
        arguments.extend(self.seed.iter().flat_map(|seed| ["--seed".to_owned(), seed.to_string()]));
        arguments.extend(self.only.iter().flat_map(|kind| ["--only".to_owned(), kind.clone()]));
        arguments.extend(self.json.then(|| "--json".to_owned()));
        arguments
    }
}

/// Builds the packages, starts RabbitMQ, and replaces this process with the soak test, so that it
/// receives Ctrl-C and sets the exit code. Returns only on failure.
pub fn exec_soak(
    workspace: &Workspace,
    component: &BuiltComponent,
    program: &DayflyBinary,
    args: &XtaskSoakArgs,
) -> Error {
    let prepared = prepare(workspace, component, program);
    let error = prepared.map(|mut soak| os::exec(soak.args(args.arguments())));
    error.and_then(|error| Err::<(), _>(error).context("cannot run the soak test")).unwrap_err()
}

fn prepare(workspace: &Workspace, component: &BuiltComponent, program: &DayflyBinary) -> Result<Command> {
    let packager = Packager::new(workspace, Bootstrap::Deployed);
    // The soak test itself and the Spin emulator are part of the quick build.
    quick_build::build_binaries(workspace, component)?;
    let zip = packager.package_local(program)?;
    let applications = SpinPackage::package_all(workspace, component)?;
    embedded::build(workspace)?;
    let mut soak = Command::new(quick_build::directory(workspace).join("soak"));
    soak.env("DAYFLY_PROGRAM", program.path());
    packager.export_to(&zip, &mut soak)?;
    applications[0].export_to(&mut soak);
    let rabbitmq = RabbitMq::start_fresh(workspace, "rabbitmq-soak")?;
    rabbitmq.export_to(&mut soak);
    faketime::export_to(&mut soak)?;
    rabbitmq.tie_lifetime_to(&mut soak);
    Ok(soak)
}

#[cfg(test)]
mod tests {
    use super::XtaskSoakArgs;

    #[test]
    fn options_are_forwarded() {
        let args = XtaskSoakArgs { minutes: 60, seed: None, only: Vec::new(), json: false };
        assert_eq!(args.arguments(), ["--minutes", "60"]);
        let all = XtaskSoakArgs { seed: Some(7), only: vec!["clock".to_owned()], json: true, ..args };
        assert_eq!(all.arguments(), ["--minutes", "60", "--seed", "7", "--only", "clock", "--json"]);
    }
}
