//! `cargo xtask bench`: selects benchmarks, sets up the broker, packages and servers that they
//! need, and runs them.

use std::process::Command;

use anyhow::{Result, bail, ensure};
use clap::Args;

use crate::clients;
use crate::command;
use crate::component::BuiltComponent;
use crate::debian;
use crate::embedded;
use crate::lambda::{Bootstrap, PackageArchitecture, Packager};
use crate::object_stores;
use crate::program::DayflyBinary;
use crate::rabbitmq::RabbitMq;
use crate::spin::SpinPackage;
use crate::workspace::Workspace;

/// Benchmarks operations, natively and through the component.
const OPERATIONS: &str = "operations";
const DISSEMINATION: &str = "dissemination";
// The remaining benchmarks are slow, so they run only if the filter selects them.
/// Benchmarks HTTP requests and compares them with Redis.
const HTTP: &str = "http";
/// Benchmarks the packaged Lambda function.
const LAMBDA: &str = "lambda";
/// Benchmarks the packaged Spin application.
const SPIN: &str = "spin";
/// Benchmarks clients that watch a value.
const WATCHES: &str = "watches";
/// Benchmarks incremental view maintenance.
const VIEWS: &str = "views";
/// Benchmarks small changes to large values.
const COSTS: &str = "costs";
/// Benchmarks the memory and the start of the npm package's embedded replica, and its Worker.
const EMBEDDED: &str = "embedded";
/// Benchmarks each feature through each interface, and compares it with Redis.
const FEATURES: &str = "features";
const STORED: &str = "embedded/stored";
/// Benchmarks functions that write to one bucket.
const BUCKET: &str = "bucket";
const BENCHES: [&str; 11] =
    [OPERATIONS, DISSEMINATION, HTTP, LAMBDA, SPIN, WATCHES, VIEWS, COSTS, EMBEDDED, FEATURES, BUCKET];

/// The load generator and comparison servers for the HTTP benchmark. Each is also the name of its
/// Debian package.
const HTTP_TOOLS: [&str; 3] = ["wrk", "redis-server", "webdis"];
/// Environment variable that passes the path of the Lambda zip to the benchmark.
const ZIP_VARIABLE: &str = "DAYFLY_BENCH_ZIP";

#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
pub struct BenchArgs {
    /// Run only benchmarks whose name contains this text. A filter that starts with "dissemination"
    /// (as in `dissemination/direct/8`), "lambda" (`lambda/start`), "spin" (`spin/cold/1MB`) or
    /// "http" selects benchmarks that need RabbitMQ, which is started for them. Any other filter
    /// selects among the rest: "watches" for clients that watch a value, "views" for views, and
    /// "costs" for small changes to large data. By default, only the operation and dissemination
    /// benchmarks run, because the others are slow. "features" compares each feature with Redis,
    /// and "features/TEXT" the jobs whose name contains that text. "embedded/memory" compares the
    /// npm package's memory per item with Redis, and "embedded/start" its start.
    /// "embedded/stored" measures writes to a directory.
    /// "embedded/workers" compares a Cloudflare Worker's calls with a plain Durable Object.
    /// "bucket" measures functions that write to one bucket.
    #[arg(verbatim_doc_comment)]
    filter: Option<String>,
    /// Take fewer measurements, to finish sooner.
    #[arg(long)]
    quick: bool,
    /// Run only the RabbitMQ benchmarks, and print their results as JSON.
    #[arg(long)]
    json: bool,
}

impl BenchArgs {
    /// Returns whether the filter selects `bench`. A filter that starts with a benchmark's name
    /// selects that benchmark. Any other filter selects `operations`.
    fn selects(&self, bench: &str) -> bool {
        if self.json && [OPERATIONS, EMBEDDED, FEATURES].contains(&bench) {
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

pub fn run(workspace: &Workspace, args: &BenchArgs) -> Result<()> {
    // Both commands select the same packages, so that they share their dependencies.
    let cargo_on_tests = |subcommand| {
        let mut cargo = workspace.cargo();
        cargo.args([subcommand, "--package", "dayfly-benches", "--package", "dayfly-spin-emulator"]);
        cargo
    };
    for bench in BENCHES.into_iter().filter(|bench| args.selects(bench)) {
        if [EMBEDDED, FEATURES].contains(&bench) {
            run_in_node(workspace, args)?;
            continue;
        }
        let mut cargo = cargo_on_tests("bench");
        cargo.args(["--bench", bench, "--"]).args(args.arguments());
        if [LAMBDA, BUCKET].contains(&bench) {
            let packager = Packager::new(workspace, Bootstrap::Deployed);
            let zip = packager.build(PackageArchitecture::X86_64)?;
            packager.export_to(&zip, &mut cargo)?;
            cargo.env(ZIP_VARIABLE, &zip);
            embedded::build(workspace)?;
        }
        if bench == BUCKET {
            ensure!(object_stores::export_to(workspace, &mut cargo)?, "this benchmark {}", object_stores::MISSING);
        }
        if bench == HTTP && HTTP_TOOLS.iter().any(|program| !command::is_installed(program)) {
            debian::install_servers("the tools for the HTTP benchmark", &HTTP_TOOLS.join(" "))?;
        }
        if [HTTP, WATCHES, COSTS].contains(&bench) {
            DayflyBinary::build(workspace, &[])?;
        }
        if bench == SPIN {
            // `--examples` enables the features of dev-dependencies, as `cargo bench` does.
            command::run(cargo_on_tests("build").args(["--release", "--examples", "--bin", "spin-emulator"]))?;
            let component = BuiltComponent::build(workspace)?;
            SpinPackage::package_all(workspace, &component)?[0].export_to(&mut cargo);
        }
        // The broker stops when it is dropped, even if the benchmark fails.
        let needs_broker = ![OPERATIONS, WATCHES, VIEWS, COSTS, BUCKET].contains(&bench);
        let rabbitmq = needs_broker.then(|| RabbitMq::start_fresh(workspace, "rabbitmq-benches")).transpose()?;
        rabbitmq.iter().for_each(|rabbitmq| rabbitmq.export_to(&mut cargo));
        command::run(&mut cargo)?;
    }
    Ok(())
}

fn run_in_node(workspace: &Workspace, args: &BenchArgs) -> Result<()> {
    let filter = args.filter.as_deref().unwrap_or_default();
    let (script, needs_broker) = match filter {
        "embedded/memory" => ("bench/memory.js", false),
        "embedded/workers" => ("bench/workers.js", false),
        STORED => ("bench/stored.js", false),
        "embedded/start" => ("bench/start.js", true),
        _ if filter.starts_with(FEATURES) => ("bench/features/index.js", true),
        _ => bail!("select embedded/memory, embedded/start, embedded/stored or embedded/workers"),
    };
    debian::require_server("redis-server", "redis-server")?;
    let mut node = Command::new("node");
    node.current_dir(embedded::build(workspace)?).arg(script).args(args.arguments());
    if filter == STORED {
        debian::require_server("strace", "strace")?;
    }
    if filter == STORED || filter.starts_with(FEATURES) {
        node.env("DAYFLY", DayflyBinary::build(workspace, &[])?.path());
    }
    if filter.starts_with(FEATURES) {
        node.env("DAYFLY_TEST_PYTHON", clients::python_tools(workspace)?.path("python"));
    }
    let rabbitmq = needs_broker.then(|| RabbitMq::start_fresh(workspace, "rabbitmq-benches")).transpose()?;
    if let Some(rabbitmq) = &rabbitmq {
        rabbitmq.export_to(&mut node);
        node.env("DAYFLY_BENCH_BROKER_PID_FILE", rabbitmq.pid_file());
    }
    command::run(&mut node)
}

#[cfg(test)]
mod tests {
    use super::{BENCHES, BenchArgs, DISSEMINATION, HTTP, LAMBDA, OPERATIONS, SPIN, WATCHES};

    fn selected(args: &BenchArgs) -> Vec<&'static str> {
        BENCHES.into_iter().filter(|bench| args.selects(bench)).collect()
    }

    #[test]
    fn filter_selects_benchmarks() {
        let with_filter = |filter: &str| BenchArgs { filter: Some(filter.to_owned()), ..BenchArgs::default() };
        assert_eq!(selected(&BenchArgs::default()), [OPERATIONS, DISSEMINATION]);
        assert_eq!(selected(&with_filter("dissemination")), [DISSEMINATION]);
        assert_eq!(selected(&with_filter("dissemination/direct/8")), [DISSEMINATION]);
        assert_eq!(selected(&with_filter("add/component")), [OPERATIONS]);
        assert_eq!(selected(&with_filter("lambda/hour/quiet")), [LAMBDA]);
        assert_eq!(selected(&with_filter("spin/cold")), [SPIN]);
        assert_eq!(selected(&with_filter("http")), [HTTP]);
        assert_eq!(selected(&with_filter("watches")), [WATCHES]);
    }

    #[test]
    fn json_flag_skips_benchmarks_without_json() {
        let args = BenchArgs { json: true, quick: true, filter: None };
        assert_eq!(selected(&args), [DISSEMINATION]);
        assert_eq!(args.arguments().collect::<Vec<_>>(), ["--quick", "--json"]);
        assert_eq!(selected(&BenchArgs { filter: Some("lambda".to_owned()), ..args }), [LAMBDA]);
    }
}
