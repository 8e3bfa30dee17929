//! `dayfly trigger`: manages triggers, which run an action when a key or view reaches a threshold.

use std::io::{self, Write};

use clap::{Args, Subcommand};

use super::Failure;
use super::arguments::RequestArgs;
use super::definition::{self, DefineArgs, NameArgs, RemoveArgs};
use super::exact::{ExactJson, JsonFields};
use super::http::ClusterClient;
use super::listing::{self, ListArgs};
use super::table::TextTable;
use super::text::{escaped, printable};

const HELP: &str = r#"A definition has "when": {"type", "key", "until"} or {"view", "until"}, and one action:
  "write": [OPERATION, …]       apply a batch, once
  "call": {"url": URL}          send a POST, at least once, to a host listed in the replicas' --trigger-hosts
  "invoke": {"function": ARN}   invoke an AWS Lambda function, in the same way as "call"
A trigger fires once per definition. Submitting an identical definition again has no effect.
See docs/guides/triggers.md.

Examples:
  dayfly trigger define stop '{"when": {"type": "gcounter", "key": "shown", "until": 1000},
                               "write": [{"type": "ewflag", "key": "enough", "enable": true}]}'
  dayfly trigger get stop
  dayfly trigger list

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable, 4 no such trigger,
5 outcome unknown (safe to retry)"#;

const KIND: &str = "trigger";

/// Manage triggers, which write or call out when a key or view reaches a threshold
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct TriggerArgs {
    #[command(subcommand)]
    command: TriggerCommand,
}

#[derive(Debug, Subcommand)]
enum TriggerCommand {
    /// Define a trigger, or replace its definition
    #[command(after_help = HELP)]
    Define(DefineArgs),
    /// Print a trigger's definition and state: waiting, running, retrying or done
    Get {
        #[command(flatten)]
        named: NameArgs,
        /// Print JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        ask: RequestArgs,
    },
    /// List the triggers and their states
    List(ListArgs),
    /// Delete a trigger; succeeds even if it does not exist
    Delete(RemoveArgs),
}

/// Runs `dayfly trigger`.
pub fn run(args: &TriggerArgs) -> anyhow::Result<()> {
    match &args.command {
        TriggerCommand::Define(args) => definition::define(KIND, args),
        TriggerCommand::Get { named, json, ask } => get(named, *json, ask),
        TriggerCommand::List(args) => listing::definitions("triggers", [KIND, "state", "attempts", "error"], args),
        TriggerCommand::Delete(args) => definition::delete(KIND, args),
    }
}

fn get(named: &NameArgs, json: bool, args: &RequestArgs) -> anyhow::Result<()> {
    let response = ClusterClient::for_reads(args)?.read(&named.path(KIND), args.after.as_deref())?;
    let body = response.text()?;
    let invalid_response = |_| {
        Failure::InvalidResponse(format!(
            "the server returned HTTP status {}, but the body does not describe a trigger",
            response.status
        ))
    };
    let JsonFields(members) = serde_json::from_str(body).map_err(invalid_response)?;
    if json {
        writeln!(io::stdout().lock(), "{}", escaped(body))?;
    } else {
        let mut table = TextTable::bare();
        members.into_iter().for_each(|(name, value)| table.push([printable(&name), ExactJson(value).plain()]));
        write!(io::stdout().lock(), "{table}")?;
    }
    response.warn_if_incomplete();
    Ok(())
}
