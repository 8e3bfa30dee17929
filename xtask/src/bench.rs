//! The benchmarks: those of operations, and those that need a broker; some need a package or other servers as well.

use anyhow::Result;
use clap::Args;

use crate::command;
use crate::component::Component;
use crate::debian;
use crate::lambda::{Architecture, Packager};
use crate::program::{cargo_build, cargo_on_hosts};
use crate::rabbitmq::RabbitMq;
use crate::spin::Application;
use crate::toolchain::Toolchain;
use crate::workspace::Workspace;

/// Of operations, natively and through the component: the only bench that prints no JSON.
const OPERATIONS: &str = "operations";
const DISSEMINATION: &str = "dissemination";
// Those that follow take long, and are run only where they are asked for.
/// Of requests over HTTP, beside Redis.
const HTTP: &str = "http";
/// Of the packaged function.
const LAMBDA: &str = "lambda";
/// Of the packaged application for Spin.
const SPIN: &str = "spin";
/// Of clients that follow a value.
const WATCHES: &str = "watches";
/// Of a change that a view follows.
const VIEWS: &str = "views";
/// Of a small change beside something large.
const COSTS: &str = "costs";
const BENCHES: [&str; 8] = [OPERATIONS, DISSEMINATION, HTTP, LAMBDA, SPIN, WATCHES, VIEWS, COSTS];

/// What the bench of HTTP compares with and loads by: programs, and Debian's packages of the same names.
const PEERS: [&str; 3] = ["wrk", "redis-server", "webdis"];
/// Tells the bench of the function where the zip is.
const ZIP_VARIABLE: &str = "DAYFLY_BENCH_ZIP";

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// Only benchmarks whose name contains this. Those over a RabbitMQ, which is started for them, are run if it
    /// begins with "dissemination", as in `dissemination/direct/8`, with "lambda", as in `lambda/start`, with "spin", as
    /// in `spin/cold/1MB`, or with "http"; the others if it does not, that of clients that follow a value with
    /// "watches", that of views with "views", and that of small changes to large data with "costs";
    /// without it those of operations and of dissemination, since the others take long.
    #[arg(verbatim_doc_comment)]
    filter: Option<String>,
    /// Measure less, in less time.
    #[arg(long)]
    quick: bool,
    /// Print what was measured over RabbitMQ as JSON, and run none of the others.
    #[arg(long)]
    json: bool,
}

impl Choice {
    /// Whether a bench has anything to do. The names of its cases begin with its own, but for those of operations.
    fn takes(&self, bench: &str) -> bool {
        if self.json && bench == OPERATIONS {
            return false;
        }
        let Some(filter) = &self.filter else { return [OPERATIONS, DISSEMINATION].contains(&bench) };
        let named = BENCHES[1..].iter().find(|name| filter.starts_with(**name));
        bench == *named.unwrap_or(&OPERATIONS)
    }

    fn arguments(&self) -> impl Iterator<Item = &str> {
        let flags = [("--quick", self.quick), ("--json", self.json)];
        let flags = flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag);
        flags.chain(self.filter.as_deref())
    }
}

pub fn run(workspace: &Workspace, toolchain: &Toolchain, component: &Component, choice: &Choice) -> Result<()> {
    for bench in BENCHES.into_iter().filter(|bench| choice.takes(bench)) {
        let mut cargo = cargo_on_hosts(workspace, component, "bench");
        cargo.args(["--bench", bench, "--"]).args(choice.arguments());
        if bench == LAMBDA {
            let packager = Packager::find_or_install(workspace)?;
            let zip = packager.build_all(component, Architecture::X86_64)?;
            packager.announce_to(&zip, &mut cargo)?;
            cargo.env(ZIP_VARIABLE, &zip);
        }
        if bench == HTTP && PEERS.iter().any(|program| !command::is_installed(program)) {
            debian::install_servers("what the bench compares with", &PEERS.join(" "))?;
        }
        // What it runs is a program beside the bench, and optimised like it.
        if let Some((_, program)) = [(HTTP, "dayfly"), (WATCHES, "dayfly"), (COSTS, "dayfly"), (SPIN, "spin-emulator")]
            .iter()
            .find(|(name, _)| *name == bench)
        {
            command::run(cargo_build(workspace, component, "bench").args(["--bin", program]))?;
        }
        if bench == SPIN {
            Application::package_all(workspace, toolchain, component)?[0].announce_to(&mut cargo);
        }
        // It is ended when it is dropped, also if the bench fails.
        let needs_broker = ![OPERATIONS, WATCHES, VIEWS, COSTS].contains(&bench);
        let rabbitmq = needs_broker.then(|| RabbitMq::start_anew(workspace, "rabbitmq-benches")).transpose()?;
        rabbitmq.iter().for_each(|rabbitmq| rabbitmq.announce_to(&mut cargo));
        command::run(&mut cargo)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{BENCHES, Choice, DISSEMINATION, HTTP, LAMBDA, OPERATIONS, SPIN, WATCHES};

    fn taken(choice: &Choice) -> Vec<&'static str> {
        BENCHES.into_iter().filter(|bench| choice.takes(bench)).collect()
    }

    #[test]
    fn a_filter_says_whether_a_broker_is_needed() {
        let of = |filter: &str| Choice { filter: Some(filter.to_owned()), ..Choice::default() };
        assert_eq!(taken(&Choice::default()), [OPERATIONS, DISSEMINATION]);
        assert_eq!(taken(&of("dissemination")), [DISSEMINATION]);
        assert_eq!(taken(&of("dissemination/direct/8")), [DISSEMINATION]);
        assert_eq!(taken(&of("add/component")), [OPERATIONS]);
        assert_eq!(taken(&of("lambda/hour/quiet")), [LAMBDA]);
        assert_eq!(taken(&of("spin/cold")), [SPIN]);
        assert_eq!(taken(&of("http")), [HTTP]);
        assert_eq!(taken(&of("watches")), [WATCHES]);
    }

    #[test]
    fn json_is_printed_alone() {
        let choice = Choice { json: true, quick: true, filter: None };
        assert_eq!(taken(&choice), [DISSEMINATION]);
        assert_eq!(choice.arguments().collect::<Vec<_>>(), ["--quick", "--json"]);
        assert_eq!(taken(&Choice { filter: Some("lambda".to_owned()), ..choice }), [LAMBDA]);
    }
}
