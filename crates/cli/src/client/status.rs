//! `dayfly status`: prints the status that one replica reports at `/v1/status`.

use std::io::{self, Write};

use clap::Args;
use serde_json::{Map, Value};

use super::arguments::RequestArgs;
use super::http::ClusterClient;
use super::table::TextTable;
use super::{Failure, text};

const STATUS_HELP: &str = "\
Any awake replica may respond; use --replica to choose one. `root` is the state digest: replicas with
equal digests hold the same data. `writers` is the number of writers that the state still refers to.
Folding is the garbage collection of dead writers: `folding.folded` counts the writers it has removed,
and `folding.waits_for` and `folding.member` show what it is waiting for.
docs/reference/http-api.md describes all fields.

Examples:
  dayfly status
  dayfly status --replica r3 --json | jq -r .root

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable";

/// Show a replica's status: state digest, counts, and frame and repair statistics
#[derive(Debug, Args)]
#[command(after_help = STATUS_HELP)]
pub struct StatusArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    ask: RequestArgs,
}

/// Runs `dayfly status`.
pub fn status(args: &StatusArgs) -> anyhow::Result<()> {
    let server = ClusterClient::new(&args.ask.cluster)?;
    let response = server.read("/v1/status", args.ask.after.as_deref())?;
    let body = response.text()?;
    let invalid_response = |_| {
        Failure::InvalidResponse(format!(
            "the server returned HTTP status {}, but the body is not a JSON object",
            response.status
        ))
    };
    let status = serde_json::from_str(body).map_err(invalid_response)?;
    let mut out = io::stdout().lock();
    if args.json {
        writeln!(out, "{body}")?;
    } else {
        let mut table = TextTable::bare();
        rows(&status, "", &mut table);
        write!(out, "{table}")?;
    }
    response.warn_if_incomplete();
    Ok(())
}

/// Adds a table row for each field of `object`, flattening nested objects to `outer.inner`.
fn rows(object: &Map<String, Value>, prefix: &str, table: &mut TextTable<2>) {
    for (name, value) in object {
        let name = format!("{prefix}{}", text::printable(name));
        match value {
            Value::Object(inner) => rows(inner, &format!("{name}."), table),
            Value::String(content) => table.push([name, text::printable(content)]),
            other => table.push([name, other.to_string()]),
        }
    }
}
