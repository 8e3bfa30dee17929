//! `dayfly view`: queries whose results follow the data.

use clap::{Args, Subcommand};

use super::data::{self, ReadArgs};
use super::definition::{self, DefineArgs, Named, RemoveArgs};
use super::listing::{self, ListArgs};
use super::watch::{self, FollowArgs};

const HELP: &str = r#"A definition is {"from": SOURCE, "steps": [STEP, …]}.
  SOURCE   {"prefix": P}, {"type": T, "key": K} or {"view": NAME}
  STEP     filter, map, distinct, count, sum, min, max, top, union, intersection, product; see docs/guides/views.md

Examples:
  dayfly view define leaders '{"from": {"prefix": "score/"}, "steps": [{"top": 3, "by": "/value"}]}'
  dayfly view define total - < total.json
  dayfly view get total --until 100 --wait 60
  dayfly view watch leaders

Exit codes: 0 done, 1 refused, 2 wrong usage, 3 not reachable, 4 no such view, 5 in doubt (it is safe to repeat)"#;

const KIND: &str = "view";

/// Define, read and watch views: queries whose results follow the data
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ViewArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Define a view, or replace its definition
    #[command(after_help = HELP)]
    Define(DefineArgs),
    /// Print the value of a view: a number, or one row a line
    Get {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        read: ReadArgs,
    },
    /// Print the value of a view whenever it changes, one line each
    Watch {
        #[command(flatten)]
        named: Named,
        #[command(flatten)]
        follow: FollowArgs,
    },
    /// List the views, with their memory at the replica that answers
    List(ListArgs),
    /// Delete a view; one that does not exist is no error
    Delete(RemoveArgs),
}

/// Runs `dayfly view`.
pub fn run(args: &ViewArgs) -> anyhow::Result<()> {
    match &args.command {
        Command::Define(args) => definition::define(KIND, args),
        Command::Get { named, read } => data::read(&named.path(KIND), read),
        Command::Watch { named, follow } => watch::follow(&named.path(KIND), follow),
        Command::List(args) => listing::definitions("views", [KIND, "bytes", "definition"], args),
        Command::Delete(args) => definition::delete(KIND, args),
    }
}
