//! `dayfly usage`: the keys and prefixes that take the most memory.

use std::io::{self, Write};

use clap::Args;
use serde::Deserialize;

use super::arguments::RequestArgs;
use super::http::ClusterClient;
use super::table::TextTable;
use super::{Failure, path, text};

const USAGE_HELP: &str = "\
A prefix ends at the first / or : after --prefix. Sizes are estimates of the memory in the store,
and include expired values that are not freed yet. `dayfly status` shows how full the store is.

Examples:
  dayfly usage
  dayfly usage --prefix user/ --limit 5 --json

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable";

/// List the largest keys and prefixes
#[derive(Debug, Args)]
#[command(after_help = USAGE_HELP)]
pub struct UsageArgs {
    /// Count only keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

    /// Number of keys and of prefixes to list (1 to 1,000)
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..=1000))]
    limit: u64,

    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    ask: RequestArgs,
}

#[derive(Deserialize)]
struct UsageListing {
    keys: Vec<KeyUsageRow>,
    prefixes: Vec<PrefixUsageRow>,
}

#[derive(Deserialize)]
struct KeyUsageRow {
    key: String,
    #[serde(rename = "type")]
    data_type: String,
    bytes: u64,
}

#[derive(Deserialize)]
struct PrefixUsageRow {
    prefix: String,
    keys: u64,
    bytes: u64,
}

/// Runs `dayfly usage`.
pub fn usage(args: &UsageArgs) -> anyhow::Result<()> {
    let query = [("prefix", args.prefix.clone()), ("limit", Some(args.limit.to_string()))];
    let server = ClusterClient::for_reads(&args.ask)?;
    let response = server.read(&path::with_query("/v1/usage", &query), args.ask.after.as_deref())?;
    let body = response.text()?;
    let invalid_response = |_| {
        Failure::InvalidResponse(format!(
            "the server returned HTTP status {}, but the body has no list of keys",
            response.status
        ))
    };
    let usage: UsageListing = serde_json::from_str(body).map_err(invalid_response)?;
    let mut out = io::stdout().lock();
    if args.json {
        writeln!(out, "{body}")?;
    } else {
        let mut keys = TextTable::titled(["BYTES", "TYPE", "KEY"]);
        for KeyUsageRow { key, data_type, bytes } in &usage.keys {
            keys.push([bytes.to_string(), text::printable(data_type), text::printable(key)]);
        }
        let mut prefixes = TextTable::titled(["BYTES", "KEYS", "PREFIX"]);
        for PrefixUsageRow { prefix, keys, bytes } in &usage.prefixes {
            prefixes.push([bytes.to_string(), keys.to_string(), text::printable(prefix)]);
        }
        write!(out, "{keys}\n{prefixes}")?;
    }
    response.warn_if_incomplete();
    Ok(())
}
