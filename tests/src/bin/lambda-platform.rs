//! Runs a local emulation of AWS Lambda, for trying out Dayfly's Lambda function and the scheduler
//! that keeps some of its replicas awake (`dayfly keep`).

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use dayfly_tests::function::{bootstrap_file, tokio};
use dayfly_tests::node::BROKER_VARIABLE;
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};

/// Emulate AWS Lambda locally, with the Invoke API, a function URL and frozen environments
///
/// Each execution environment is a `bootstrap` process, suspended with SIGSTOP between invocations.
/// The `bootstrap` binary must be next to this one, or its path must be in DAYFLY_BOOTSTRAP. Ctrl-C
/// stops the emulator.
#[derive(Debug, Parser)]
#[command(name = "lambda-platform", max_term_width = 100)]
struct LambdaPlatformArguments {
    /// URL of the RabbitMQ broker that the replicas use
    #[arg(long, value_name = "URL", env = BROKER_VARIABLE)]
    broker: String,
    /// Name of the cluster that the replicas join
    #[arg(long, default_value = "local")]
    cluster: String,
    /// Listen address for the Invoke API, /platform (usage counters) and the function URL (all
    /// other paths)
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9000")]
    listen: SocketAddr,
    /// The function's name
    #[arg(long, value_name = "NAME", default_value = "dayfly")]
    function: String,
    /// Kill an environment at this age, as soon as it is frozen
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..))]
    reclaim_after: Option<u64>,
    /// Maximum number of concurrent invocations; further ones are throttled (429)
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    concurrency: u16,
    /// The function's memory in MB; reported to the function and used for billing, but not enforced
    #[arg(long, value_name = "MB", default_value_t = 256, value_parser = clap::value_parser!(u32).range(128..=10_240))]
    memory_mb: u32,
    /// An environment variable for the function, such as DAYFLY_LINGER=10
    #[arg(long = "env", value_name = "NAME=VALUE", value_parser = variable)]
    variables: Vec<(String, String)>,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or_else(|| "expected NAME=VALUE".to_owned())
}

fn main() -> Result<()> {
    let arguments = LambdaPlatformArguments::parse();
    // SAFETY: there are no other threads yet.
    unsafe { std::env::set_var(BROKER_VARIABLE, &arguments.broker) };
    let bootstrap = bootstrap_file()?;
    let reclaim_after = arguments.reclaim_after.map(Duration::from_secs);
    let platform = LambdaPlatform::start(LambdaPlatformSettings {
        function: arguments.function.clone(),
        cluster: arguments.cluster.clone(),
        variables: arguments.variables,
        memory_mib: arguments.memory_mb,
        concurrency: usize::from(arguments.concurrency),
        reclaim_after,
    });
    let front = LambdaPlatformServer::listen(&platform, arguments.listen)?;
    let url = front.url();
    println!(
        "The function {} of cluster {} is at {url}; its program: {}",
        arguments.function,
        arguments.cluster,
        bootstrap.display()
    );
    println!("  keep it:   dayfly keep lambda:{}@local=4 --endpoint-url {url}", arguments.function);
    println!("  use it:    dayfly update gcounter visits increment 1 --url {url}");
    println!("  counted:   curl {url}/platform");
    tokio().block_on(tokio::signal::ctrl_c()).context("cannot wait for Ctrl-C")?;
    drop(front);
    let stats = platform.stats();
    let (bill, gb_s) = (stats.bill, stats.gb_s);
    println!(
        "{} requests, {} throttled, {} errors, {:.1} GB-s; {} environments started, {} reclaimed, {} ended by \
         themselves",
        bill.requests, bill.throttled, bill.errors, gb_s, bill.cold_starts, bill.reclaimed, bill.died
    );
    Ok(())
}
