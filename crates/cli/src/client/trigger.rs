//! `dayfly trigger`: what is done once a key or view has reached a bound.

use std::io::{self, Write};

use clap::{Args, Subcommand};

use super::Failure;
use super::arguments::AskArgs;
use super::definition::{self, DefineArgs, Named, RemoveArgs};
use super::exact::{Exact, Members};
use super::listing::{self, ListArgs};
use super::server::Server;
use super::table::Table;
use super::text::{escaped, printable};

const HELP: &str = r#"A definition has "when": {"type", "key", "until"} or {"view", "until"}, and one action:
  "write": [OPERATION, …]       a batch, applied once
  "call": {"url": URL}          a POST, at least once, to a host in the replicas' --trigger-hosts
  "invoke": {"function": ARN}   the same for a function on AWS Lambda
It fires once for each definition; defining the same again changes nothing. See docs/guides/triggers.md.

Examples:
  dayfly trigger define stop '{"when": {"type": "gcounter", "key": "shown", "until": 1000},
                               "write": [{"type": "ewflag", "key": "enough", "enable": true}]}'
  dayfly trigger get stop
  dayfly trigger list

Exit codes: 0 done, 1 refused, 2 wrong usage, 3 not reachable, 4 no such trigger, 5 in doubt (it is safe to repeat)"#;

const KIND: &str = "trigger";

/// Define and read triggers: a write or a call, once a key or view has reached a bound
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct TriggerArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Define a trigger, or replace its definition
    #[command(after_help = HELP)]
    Define(DefineArgs),
    /// Print a trigger's definition and state: waiting, running, retrying or done
    Get {
        #[command(flatten)]
        named: Named,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// List the triggers and their states
    List(ListArgs),
    /// Delete a trigger; one that does not exist is no error
    Delete(RemoveArgs),
}

/// Runs `dayfly trigger`.
pub fn run(args: &TriggerArgs) -> anyhow::Result<()> {
    match &args.command {
        Command::Define(args) => definition::define(KIND, args),
        Command::Get { named, json, ask } => get(named, *json, ask),
        Command::List(args) => listing::definitions("triggers", [KIND, "state", "attempts", "error"], args),
        Command::Delete(args) => definition::delete(KIND, args),
    }
}

fn get(named: &Named, json: bool, ask: &AskArgs) -> anyhow::Result<()> {
    let answer = Server::new(&ask.cluster)?.read(&named.path(KIND), ask.after.as_deref())?;
    let body = answer.text()?;
    let foreign = |_| Failure::Foreign(format!("HTTP status {}, without a trigger", answer.status));
    let Members(members) = serde_json::from_str(body).map_err(foreign)?;
    if json {
        writeln!(io::stdout().lock(), "{}", escaped(body))?;
    } else {
        let mut table = Table::bare();
        members.into_iter().for_each(|(name, value)| table.push([printable(&name), Exact(value).plain()]));
        write!(io::stdout().lock(), "{table}")?;
    }
    answer.note_incomplete();
    Ok(())
}
