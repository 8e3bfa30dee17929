//! `dayfly status`: prints the status that one replica reports at `/v1/status`.

use std::io::{self, IsTerminal, Write};

use clap::Args;
use serde_json::{Map, Value};

use super::arguments::{ClusterArgs, RequestArgs};
use super::http::{ClusterClient, ClusterRequest};
use super::table::TextTable;
use super::{Failure, text, verdict};

const STATUS_HELP: &str = "\
The first lines say whether the replica is healthy, and what needs attention. All fields follow with
--all, or if the output is not a terminal.

Any awake replica may respond; use --replica to choose one. `root` is the state digest: replicas with
equal digests hold the same data. `writers` is the number of writers that the state still refers to.
Folding is the garbage collection of dead writers: `folding.folded` counts the writers it has removed,
and `folding.waits_for` and `folding.member` show what it is waiting for.
docs/reference/http-api.md describes all fields.

Examples:
  dayfly status
  dayfly status --replica r3 --json | jq -r .root

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable";

/// Show whether a replica is healthy, and what needs attention
#[derive(Debug, Args)]
#[command(after_help = STATUS_HELP)]
pub struct StatusArgs {
    /// Also print every field
    #[arg(long)]
    all: bool,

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
    let status: Map<String, Value> = serde_json::from_str(body).map_err(invalid_response)?;
    let mut out = io::stdout().lock();
    if args.json {
        writeln!(out, "{body}")?;
    } else {
        let mut table = TextTable::bare();
        rows(&status, "", &mut table);
        writeln!(out, "{}", verdict::summary(&status.into(), not_ready(&args.ask).as_deref()).join("\n"))?;
        // Scripts search the fields with grep.
        if args.all || !out.is_terminal() {
            write!(out, "\n{table}")?;
        }
    }
    response.warn_if_incomplete();
    Ok(())
}

/// Returns why the server is not ready, unless the status shows that too. Only the host knows
/// whether the broker is connected.
fn not_ready(args: &RequestArgs) -> Option<String> {
    let server = ClusterClient::new(&ClusterArgs { replica: None, ..args.cluster.clone() }).ok()?;
    let request = ClusterRequest { method: "GET", path: "/readyz", ..ClusterRequest::default() };
    let error = server.execute(request).ok()?.error_response().filter(|it| it.status == 503)?;
    (!matches!(error.code.as_deref(), Some("not_complete" | "not_stored"))).then_some(error.message)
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
