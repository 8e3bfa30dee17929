//! The program `dayfly`: local clusters of replicas, and a client for any cluster.
//!
//! This file knows the commands and nothing else. Every command is a struct of arguments and a function, which returns
//! the exit code or the error that this file prints; what an error's exit code is, the error knows.

use std::io;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};
use dayfly_cli::{self as commands, Failure};
use dayfly_embed::COMPONENT;
use dayfly_experiments::{ExperimentArgs, Wrong};

mod doctor;
mod logging;
mod manual;
mod node;
mod precompile;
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
  dayfly up --replicas 8                         a cluster of eight replicas on 127.0.0.1:8080
  dayfly update pncounter visits increment 3     count
  dayfly update orset tags add red green         add two elements
  dayfly get orset tags                          read them, one a line
  dayfly get orset tags --json                   the same as JSON
  dayfly watch orset tags                        the same again whenever it changes
  dayfly keys --prefix vis                       which keys there are
  dayfly view watch leaders                      the result of a query, whenever it changes
  dayfly load operations.jsonl                   many operations from a file
  dayfly node --broker amqp://me:secret@host/    one replica of a cluster that spans machines, over RabbitMQ
  dayfly keep lambda:dayfly@eu-west-1=4          four replicas of a function on AWS Lambda, kept awake
  dayfly doctor --broker amqp://me:secret@host/  whether that broker can carry it
  dayfly experiment run gset                     a replication experiment: real replicas in a modelled world
  dayfly conformance --url https://host/         whether a deployment keeps what docs/reference/http-api.md promises
  dayfly token make --may read --prefix cart/    an access token, for a cluster with --token-keys
  dayfly config                                  what holds, and where it came from

Exit codes:
  0    done
  1    the cluster or the broker refused, or answered with an error; `load`: some lines were refused; `doctor`:
       something is wrong; `keep`: every target refused; `conformance`: a scenario failed
  2    wrong usage: nothing was sent
  3    not reachable: nothing listens at the URL, or the answer to a reading request did not come
  4    no such key, view or trigger (`get`)
  5    in doubt: a write was sent and its outcome is not known, or it is applied but not confirmed yet
  6    another replica took the name (`node`)
  130  interrupted (`load`, `experiment`, `conformance`), or ended by a second signal (`node`, `up`, `keep`)";

/// Dayfly, a database of counters, sets, registers, flags and maps that merge. Its replicas are short-lived functions.
///
/// `up` runs a cluster in one process, `node` one replica of a cluster that is joined by RabbitMQ; `keep` keeps
/// replicas on AWS Lambda and elsewhere awake; `precompile` makes what a host without a compiler runs; `experiment` runs
/// thousands of replicas in a modelled world; `conformance` checks any deployment. `doctor` and `purge` look after the broker, `config` after the settings. The other commands are a client and speak HTTP to any
/// Dayfly cluster, by default the one that `up` runs on this machine. The full HTTP interface is described in
/// docs/reference/http-api.md.
#[derive(Debug, Parser)]
#[command(name = "dayfly", version, after_help = AFTER_HELP, arg_required_else_help = true)]
struct Program {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Up(Box<UpArgs>),
    Node(Box<NodeArgs>),
    Keep(Box<commands::KeepArgs>),
    Get(commands::GetArgs),
    Update(commands::UpdateArgs),
    Delete(commands::DeleteArgs),
    Watch(commands::WatchArgs),
    Keys(commands::KeysArgs),
    View(commands::ViewArgs),
    Trigger(commands::TriggerArgs),
    Members(commands::MembersArgs),
    Status(commands::StatusArgs),
    Usage(commands::UsageArgs),
    Load(commands::LoadArgs),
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

/// Those that say no more than that all is done have the exit code 0.
fn run(command: Command) -> anyhow::Result<ExitCode> {
    // These two report them through their logger, which may write JSON.
    if !matches!(command, Command::Up(_) | Command::Node(_)) {
        settings::warnings().iter().for_each(|warning| eprintln!("dayfly: {warning}"));
    }
    match command {
        Command::Up(args) => up::run(*args)?,
        Command::Node(args) => node::run(&args)?,
        Command::Keep(args) => commands::keep(&args)?,
        Command::Get(args) => commands::get(&args)?,
        Command::Update(args) => commands::update(&args)?,
        Command::Delete(args) => commands::delete(&args)?,
        Command::Watch(args) => commands::watch(&args)?,
        Command::Keys(args) => commands::keys(&args)?,
        Command::View(args) => commands::view(&args)?,
        Command::Trigger(args) => commands::trigger(&args)?,
        Command::Members(args) => commands::members(&args)?,
        Command::Status(args) => commands::status(&args)?,
        Command::Usage(args) => commands::usage(&args)?,
        Command::Precompile(args) => precompile::run(&args)?,
        Command::Token(args) => token::run(&args)?,
        Command::Config(args) => settings::config(&args)?,
        Command::Completions(args) => manual::completions(&args, Program::command())?,
        Command::Man(args) => manual::man(&args, Program::command())?,
        Command::Load(args) => return commands::load(&args),
        Command::Doctor(args) => return doctor::run(&args),
        Command::Purge(args) => return purge::run(&args),
        Command::Experiment(args) => return dayfly_experiments::experiment(&args, COMPONENT),
        Command::Conformance(args) => return commands::conformance(&args),
    }
    Ok(ExitCode::SUCCESS)
}

fn main() -> ExitCode {
    run(Program::parse().command).unwrap_or_else(|error| {
        // Whoever reads our output has had enough of it (`dayfly keys | head`): that is no failure.
        let hung_up = |cause: &io::Error| cause.kind() == io::ErrorKind::BrokenPipe;
        if error.downcast_ref::<io::Error>().is_some_and(hung_up) {
            return ExitCode::SUCCESS;
        }
        eprintln!("dayfly: {error:#}");
        match error.downcast_ref::<Failure>() {
            Some(failure) => ExitCode::from(failure.exit_code()),
            None if error.is::<Wrong>() || error.is::<settings::SettingError>() => ExitCode::from(2),
            None => ExitCode::FAILURE,
        }
    })
}
