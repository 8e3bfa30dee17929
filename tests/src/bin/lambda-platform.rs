//! Runs a local emulation of AWS Lambda, for trying out Dayfly's Lambda function and the scheduler
//! that keeps some of its replicas awake (`dayfly keep`).

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Parser;
use dayfly_tests::function::{FunctionCode, PYTHON_VARIABLE, tokio};
use dayfly_tests::node::BROKER_VARIABLE;
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};

/// Emulate AWS Lambda locally, with the Invoke API, a function URL and frozen environments
///
/// The processes of an execution environment are suspended with SIGSTOP between invocations. By
/// default the function is Dayfly's `bootstrap` binary, which must be next to this one or named in
/// DAYFLY_BOOTSTRAP. Ctrl-C stops the emulator.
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
    /// An unpacked layer, whose extensions run in each environment. DAYFLY_LISTEN and DAYFLY_URL
    /// are set to a free port
    #[arg(long, value_name = "DIRECTORY")]
    layer: Option<PathBuf>,
    /// Run this Python handler instead of `bootstrap`
    #[arg(long, value_name = "DIRECTORY/MODULE.FUNCTION", conflicts_with = "runtime")]
    handler: Option<PathBuf>,
    /// The interpreter for --handler, which needs the package awslambdaric
    #[arg(long, value_name = "PROGRAM", env = PYTHON_VARIABLE, default_value = "python3")]
    python: OsString,
    /// Run this client of Lambda's Runtime API instead of `bootstrap`
    #[arg(last = true, value_name = "COMMAND")]
    runtime: Vec<OsString>,
}

fn variable(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(name, _)| !name.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or_else(|| "expected NAME=VALUE".to_owned())
}

fn main() -> Result<()> {
    let arguments = LambdaPlatformArguments::parse();
    // SAFETY: there are no other threads yet.
    unsafe {
        std::env::set_var(BROKER_VARIABLE, &arguments.broker);
        std::env::set_var(PYTHON_VARIABLE, &arguments.python);
    }
    let mut code = match &arguments.handler {
        Some(handler) => FunctionCode::python(handler)?,
        None => FunctionCode::command(arguments.runtime),
    };
    code.layer = arguments.layer;
    // Report a wrong path now instead of at the first invocation.
    code.extensions()?;
    let (program, is_bootstrap) = (code.program()?, code.runtime.is_empty());
    let reclaim_after = arguments.reclaim_after.map(Duration::from_secs);
    let platform = LambdaPlatform::start(LambdaPlatformSettings {
        function: arguments.function.clone(),
        code,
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
        program.display()
    );
    if is_bootstrap {
        println!("  keep it:   dayfly keep lambda:{}@local=4 --endpoint-url {url}", arguments.function);
        println!("  use it:    dayfly update gcounter visits increment 1 --url {url}");
    }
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
