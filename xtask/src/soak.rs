//! `cargo xtask soak`: builds and starts the soak test (tests/src/bin/soak.rs), which runs a
//! cluster of all three hosts under load and faults.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Error, Result};
use clap::Args;

use crate::component::Component;
use crate::faketime;
use crate::lambda::{Architecture, Packager};
use crate::rabbitmq::RabbitMq;
use crate::spin::Application;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;

#[derive(Args, Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// For how many minutes there is load; starting and the last comparison come on top.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: u64,
    /// Draw the same operations and faults again; without it, others each time. The report names
    /// the seed.
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
    /// Only these kinds of faults, as the report calls them.
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    only: Vec<String>,
    /// Print the report as JSON, with all samples.
    #[arg(long)]
    json: bool,
}

impl Choice {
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
pub fn become_soak(workspace: &Workspace, toolchain: &Toolchain, component: &Component, choice: &Choice) -> Error {
    let prepared = prepare(workspace, toolchain, component);
    let error = prepared.map(|mut soak| soak.args(choice.arguments()).exec());
    error.and_then(|error| Err::<(), _>(error).context("cannot run the soak test")).unwrap_err()
}

fn prepare(workspace: &Workspace, toolchain: &Toolchain, component: &Component) -> Result<Command> {
    let packager = Packager::find_or_install(workspace)?;
    // This builds all binaries, including the soak test and the Spin emulator.
    let zip = packager.build_all(component, Architecture::X86_64)?;
    let applications = Application::package_all(workspace, toolchain, component)?;
    let mut soak = Command::new(workspace.target.join("release").join("soak"));
    packager.announce_to(&zip, &mut soak)?;
    applications[0].announce_to(&mut soak);
    let rabbitmq = RabbitMq::start_anew(workspace, "rabbitmq-soak")?;
    rabbitmq.announce_to(&mut soak);
    faketime::announce_to(&mut soak)?;
    rabbitmq.hand_over_to(&mut soak);
    Ok(soak)
}

#[cfg(test)]
mod tests {
    use super::Choice;

    #[test]
    fn what_is_chosen_is_handed_on() {
        let choice = Choice { minutes: 60, seed: None, only: Vec::new(), json: false };
        assert_eq!(choice.arguments(), ["--minutes", "60"]);
        let all = Choice { seed: Some(7), only: vec!["clock".to_owned()], json: true, ..choice };
        assert_eq!(all.arguments(), ["--minutes", "60", "--seed", "7", "--only", "clock", "--json"]);
    }
}
