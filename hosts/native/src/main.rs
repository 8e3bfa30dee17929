//! The `dayfly` binary, which runs replicas and local clusters, and is a client for any cluster.
//!
//! This file only dispatches subcommands. Each consists of an argument struct and a function.

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use dayfly_cli as commands;
use dayfly_embed::COMPONENT;
use dayfly_experiments::ExperimentArgs;

mod doctor;
mod errors;
mod help;
mod logging;
mod manual;
mod node;
mod precompile;
mod provider;
mod purge;
mod replica;
mod settings;
mod token;
mod up;

use doctor::DoctorArgs;
use manual::{CompletionsArgs, ManArgs};
use node::NodeArgs;
use precompile::PrecompileArgs;
use purge::PurgeArgs;
use settings::ConfigArgs;
use token::TokenArgs;
use up::UpArgs;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const AFTER_HELP: &str = "\
Examples:
  dayfly up --replicas 8                         run eight replicas on 127.0.0.1:8080
  dayfly update pncounter visits increment 3     increment a counter
  dayfly update orset tags add red green         add two elements to a set
  dayfly get orset tags                          print the set, one element per line
  dayfly get orset tags --json                   print the set as JSON
  dayfly watch orset tags                        print the set whenever it changes
  dayfly keys --prefix vis                       list the keys with a prefix
  dayfly view watch leaders                      print the result of a view whenever it changes
  dayfly load operations.jsonl                   apply operations from a file
  dayfly export --output backup.jsonl            back up the database, for `dayfly import`
  dayfly node --broker amqp://me:secret@host/    run one replica of a RabbitMQ-connected cluster
  dayfly keep lambda:dayfly@eu-west-1=4          keep four replicas awake on AWS Lambda
  dayfly doctor --broker amqp://me:secret@host/  check that a broker is set up for Dayfly
  dayfly experiment run gset                     run real replicas on a simulated network
  dayfly conformance --url https://host/         test a deployment against the HTTP API specification
  dayfly token make --may read --prefix cart/    create an access token for a cluster with --token-keys
  dayfly config                                  show each setting and its source

Exit codes:
  0    success
  1    the cluster or the broker returned an error; `load`: some lines were rejected; `doctor`: a check
       failed; `keep`: every target rejected its requests; `conformance`: a scenario failed
  2    usage error; nothing was sent
  3    unreachable: the connection failed, or a read got no response
  4    no such key, view or trigger (`get`)
  5    a write was sent but its outcome is unknown, or it was applied but is not confirmed yet
  6    another replica took over this replica's name (`node`)
  130  interrupted (`load`, `experiment`, `conformance`), or stopped by a second signal (`node`, `up`, `keep`)";

/// Dayfly is a replicated CRDT database whose replicas can run in short-lived serverless functions.
///
/// Commands such as `get`, `update` and `watch` are HTTP clients for any Dayfly cluster, by default
/// the local one that `up` runs. docs/reference/http-api.md describes the HTTP API.
#[derive(Debug, Parser)]
#[command(name = "dayfly", version, after_help = AFTER_HELP, arg_required_else_help = true)]
struct DayflyCli {
    #[command(subcommand)]
    command: DayflyCommand,
}

#[derive(Debug, Subcommand)]
enum DayflyCommand {
    Up(Box<UpArgs>),
    Node(Box<NodeArgs>),
    Keep(Box<commands::KeepArgs>),
    Get(commands::GetArgs),
    Update(commands::UpdateArgs),
    Delete(commands::DeleteArgs),
    Watch(commands::WatchArgs),
    Keys(commands::KeysArgs),
    #[command(flatten)]
    Collection(commands::CollectionCommand),
    View(commands::ViewArgs),
    Trigger(commands::TriggerArgs),
    Members(commands::MembersArgs),
    Status(commands::StatusArgs),
    Usage(commands::UsageArgs),
    Load(commands::LoadArgs),
    Export(commands::ExportArgs),
    Import(commands::ImportArgs),
    Save(commands::SaveArgs),
    Token(Box<TokenArgs>),
    Config(Box<ConfigArgs>),
    Doctor(Box<DoctorArgs>),
    Purge(Box<PurgeArgs>),
    Precompile(PrecompileArgs),
    Experiment(ExperimentArgs),
    Conformance(commands::ConformanceArgs),
    Completions(CompletionsArgs),
    Man(ManArgs),
}

/// Runs a subcommand. Commands that return `()` exit with code 0 on success.
fn run(command: DayflyCommand) -> anyhow::Result<ExitCode> {
    // Print warnings about unknown `DAYFLY_*` variables. `up` and `node` instead report them
    // through their logger, which may write JSON.
    if !matches!(command, DayflyCommand::Up(_) | DayflyCommand::Node(_)) {
        settings::warnings().iter().for_each(|warning| eprintln!("dayfly: {warning}"));
    }
    match command {
        DayflyCommand::Up(args) => up::run(*args)?,
        DayflyCommand::Node(args) => node::run(&args)?,
        DayflyCommand::Keep(args) => commands::keep(&args)?,
        DayflyCommand::Get(args) => commands::get(&args)?,
        DayflyCommand::Update(args) => commands::update(&args)?,
        DayflyCommand::Delete(args) => commands::delete(&args)?,
        DayflyCommand::Watch(args) => commands::watch(&args)?,
        DayflyCommand::Keys(args) => commands::keys(&args)?,
        DayflyCommand::Collection(command) => commands::collection(&command)?,
        DayflyCommand::View(args) => commands::view(&args)?,
        DayflyCommand::Trigger(args) => commands::trigger(&args)?,
        DayflyCommand::Members(args) => commands::members(&args)?,
        DayflyCommand::Status(args) => commands::status(&args)?,
        DayflyCommand::Export(args) => commands::export(&args)?,
        DayflyCommand::Import(args) => commands::import(&args)?,
        DayflyCommand::Usage(args) => commands::usage(&args)?,
        DayflyCommand::Save(args) => commands::save(&args)?,
        DayflyCommand::Precompile(args) => precompile::run(&args)?,
        DayflyCommand::Token(args) => token::run(&args)?,
        DayflyCommand::Config(args) => settings::config(&args)?,
        DayflyCommand::Completions(args) => manual::completions(&args, DayflyCli::command())?,
        DayflyCommand::Man(args) => manual::man(&args, DayflyCli::command())?,
        DayflyCommand::Load(args) => return commands::load(&args),
        DayflyCommand::Doctor(args) => return doctor::run(&args),
        DayflyCommand::Purge(args) => return purge::run(&args),
        DayflyCommand::Experiment(args) => return dayfly_experiments::experiment(&args, COMPONENT),
        DayflyCommand::Conformance(args) => return commands::conformance(&args),
    }
    Ok(ExitCode::SUCCESS)
}

fn main() -> ExitCode {
    let matches = help::with_groups(DayflyCli::command()).try_get_matches();
    match matches.and_then(|matches| DayflyCli::from_arg_matches(&matches)) {
        Ok(cli) => run(cli.command).unwrap_or_else(|error| errors::report(&error)),
        Err(error) => errors::report_arguments(&error),
    }
}
