//! The paginated listings: `dayfly keys`, `members`, `view list` and `trigger list`.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use super::arguments::RequestArgs;
use super::http::ClusterClient;
use super::table::TextTable;
use super::{Failure, path, text};

/// Maximum number of keys that the API returns per page.
const KEYS_PAGE: u64 = 1000;

/// Width of the TYPE column, which fits the longest type name, `maxregister`.
const TYPE_CHARS: usize = 11;

/// Placeholder for a value that the server omits from a listing because of its size.
const TOO_LARGE: &str = "(more than 4 MiB: use dayfly get)";

const KEYS_HELP: &str = "\
Keys are sorted by name, then by type.

Examples:
  dayfly keys --prefix user: --limit 20
  dayfly keys --all --json | jq -r '.keys[].key'

With --json, the output is {\"keys\":[{\"key\",\"type\"},…]}, plus a \"next\" cursor if there are more keys.

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable";

const MEMBERS_HELP: &str = "\
Each replica announces how long it will stay awake. It is `awake` until that time, then `dormant`
(frozen, but it may resume), and finally `gone`. Times are shown relative to this machine's clock.

Examples:
  dayfly members
  dayfly members --json --replica r3

With --json, the output is
  {\"members\":[{\"name\",\"state\",\"host\",\"region\",\"zone\",\"awake_until\",\"incarnation\"},…]}.
awake_until is a Unix time in milliseconds.

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable";

/// List the keys
#[derive(Debug, Args)]
#[command(after_help = KEYS_HELP)]
pub struct KeysArgs {
    /// List only keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

    /// Maximum number of keys to list
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,

    /// List all keys
    #[arg(long, conflicts_with = "limit")]
    all: bool,

    /// Also print each value, as one line of JSON
    #[arg(long)]
    values: bool,

    /// Also print each key's memory, size and deadline, and its value if that is small
    #[arg(long, conflicts_with = "values")]
    details: bool,

    /// Continue an earlier listing from its "next" cursor
    #[arg(long, value_name = "NEXT")]
    from: Option<String>,

    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    ask: RequestArgs,
}

/// List the known replicas of the cluster
#[derive(Debug, Args)]
#[command(after_help = MEMBERS_HELP)]
pub struct MembersArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    ask: RequestArgs,
}

/// Options of `view list` and `trigger list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    ask: RequestArgs,
}

/// One item of a listing. Field values are kept as raw JSON, so that numbers are not rounded.
type ListingRow = BTreeMap<String, Box<RawValue>>;

/// Runs `dayfly keys`.
pub fn keys(args: &KeysArgs) -> anyhow::Result<()> {
    let (list, field) = if args.values { ("/v1/data", "values") } else { ("/v1/keys", "keys") };
    let path = |from: Option<String>, left: u64| {
        let limit = Some(left.min(KEYS_PAGE).to_string());
        let details = args.details.then(|| "true".to_owned());
        path::with_query(
            list,
            &[("prefix", args.prefix.clone()), ("after", from), ("limit", limit), ("details", details)],
        )
    };
    let max_rows = if args.all { u64::MAX } else { args.limit };
    let listing = PagedListing { ask: &args.ask, json: args.json, field, from: args.from.clone(), max_rows };
    // Each page is printed as a separate table, so pad to a fixed width to keep pages aligned.
    let type_cell = |row: &ListingRow| format!("{:TYPE_CHARS$}", cell(row, "type"));
    let next = if args.values {
        // Print raw JSON, so that quotes distinguish strings from numbers.
        let value = |row: &ListingRow| text::printable(row.get("value").map_or(TOO_LARGE, |value| value.get()));
        listing.print(path, ["TYPE", "KEY", "VALUE"], |row| [type_cell(row), cell(row, "key"), value(row)])?
    } else if args.details {
        listing.print(path, ["TYPE", "KEY", "BYTES", "SIZE", "EXPIRES", "VALUE"], |row| {
            let expires = read(row, "expires_at").map_or_else(String::new, |at_ms| relative(at_ms, now_ms()));
            let value = text::printable(row.get("value").map_or("…", |value| value.get()));
            [type_cell(row), cell(row, "key"), cell(row, "bytes"), cell(row, "size"), expires, value]
        })?
    } else {
        listing.print(path, ["TYPE", "KEY"], |row| [type_cell(row), cell(row, "key")])?
    };
    if let (Some(next), false) = (next, args.json) {
        eprintln!("dayfly: there are more keys: use --all, or continue with --from {}", text::printable(&next));
    }
    Ok(())
}

/// Runs `dayfly members`.
pub fn members(args: &MembersArgs) -> anyhow::Result<()> {
    let now_ms = now_ms();
    let path = |from, _| path::with_query("/v1/members", &[("after", from)]);
    let listing = PagedListing { ask: &args.ask, json: args.json, field: "members", from: None, max_rows: u64::MAX };
    listing.print(path, ["NAME", "STATE", "HOST", "REGION", "ZONE", "AWAKE UNTIL"], |row| {
        let awake_until = read::<u64>(row, "awake_until");
        let awake_until = awake_until.map_or_else(String::new, |until_ms| relative(until_ms, now_ms));
        let [name, state, host, region, zone] = ["name", "state", "host", "region", "zone"].map(|m| cell(row, m));
        [name, state, host, region, zone, awake_until]
    })?;
    Ok(())
}

/// Lists all views or triggers (`field` is `"views"` or `"triggers"`), showing the JSON fields in
/// `columns`.
pub fn definitions<const N: usize>(field: &'static str, columns: [&str; N], args: &ListArgs) -> anyhow::Result<()> {
    let path = |from, _| path::with_query(&format!("/v1/{field}"), &[("after", from)]);
    let listing = PagedListing { ask: &args.ask, json: args.json, field, from: None, max_rows: u64::MAX };
    let titles = columns.map(str::to_uppercase);
    listing.print(path, titles.each_ref().map(String::as_str), |row| columns.map(|column| cell(row, column)))?;
    Ok(())
}

struct PagedListing<'a> {
    ask: &'a RequestArgs,
    json: bool,
    /// Name of the response field that contains the rows.
    field: &'static str,
    from: Option<String>,
    max_rows: u64,
}

impl PagedListing<'_> {
    /// Fetches and prints the listing one page at a time, so memory use is bounded. Returns the
    /// cursor of the next page if rows remain.
    ///
    /// `path` builds the request path from a cursor and the maximum number of rows.
    fn print<const N: usize>(
        mut self,
        path: impl Fn(Option<String>, u64) -> String,
        titles: [&str; N],
        cells: impl Fn(&ListingRow) -> [String; N],
    ) -> anyhow::Result<Option<String>> {
        let server = ClusterClient::for_reads(self.ask)?;
        let mut count = 0;
        loop {
            let (rows, next) = self.page(&server, &path(self.from.clone(), self.max_rows - count))?;
            let mut out = io::stdout().lock();
            if self.json {
                if count == 0 {
                    write!(out, "{{\"{}\":[", self.field)?;
                }
                for (number, row) in (count..).zip(&rows) {
                    write!(out, "{}\n{}", if number == 0 { "" } else { "," }, serde_json::to_string(row)?)?;
                }
            } else if !rows.is_empty() {
                let mut table = if count == 0 { TextTable::titled(titles) } else { TextTable::bare() };
                rows.iter().for_each(|row| table.push(cells(row)));
                write!(out, "{table}")?;
            }
            count += rows.len() as u64;
            self.from = next;
            if self.from.is_none() || count >= self.max_rows {
                break;
            }
        }
        if self.json {
            let next = self.from.iter().map(|next| format!(",\"next\":{}", Value::from(next.as_str())));
            writeln!(io::stdout().lock(), "\n]{}}}", next.collect::<String>())?;
        }
        Ok(self.from)
    }

    /// Fetches one page and returns its rows and the next cursor.
    ///
    /// Rejects a page that has a cursor but is empty or repeats the previous cursor, because the
    /// listing would never terminate.
    fn page(&self, server: &ClusterClient, path: &str) -> anyhow::Result<(Vec<ListingRow>, Option<String>)> {
        let response = server.read(path, self.ask.after.as_deref())?;
        let body: ListingRow = serde_json::from_str(response.text()?).unwrap_or_default();
        let next: Option<String> = read(&body, "next");
        match read::<Vec<ListingRow>>(&body, self.field) {
            Some(rows) if next.is_none() || (!rows.is_empty() && next != self.from) => {
                response.warn_if_incomplete();
                Ok((rows, next))
            }
            _ => Err(Failure::InvalidResponse(format!(
                "the server returned HTTP status {}, but the body has no valid list of {}",
                response.status, self.field
            ))
            .into()),
        }
    }
}

/// Deserializes a field of `row`. Returns `None` if it is missing or has another type.
fn read<T: DeserializeOwned>(row: &ListingRow, field: &str) -> Option<T> {
    serde_json::from_str(row.get(field)?.get()).ok()
}

/// Formats a field of `row` as a table cell, escaping control characters.
fn cell(row: &ListingRow, field: &str) -> String {
    let value = row.get(field).map_or("", |value| value.get());
    text::printable(&read::<String>(row, field).unwrap_or_else(|| value.to_owned()))
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Formats a timestamp relative to `now_ms`, such as `in 12 s` or `3 min ago`.
fn relative(time_ms: u64, now_ms: u64) -> String {
    let seconds = time_ms.abs_diff(now_ms) / 1000;
    let span = match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    };
    if time_ms >= now_ms { format!("in {span}") } else { format!("{span} ago") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_relative_to_now() {
        let now_ms = 1_800_000_000_000;
        let cases = [
            (now_ms, "in 0 s"),
            (now_ms + 12_900, "in 12 s"),
            (now_ms - 119_000, "119 s ago"),
            (now_ms - 120_000, "2 min ago"),
            (now_ms + 7_200_000, "in 2 h"),
            (0, "20833 days ago"),
        ];
        for (time_ms, shown) in cases {
            assert_eq!(relative(time_ms, now_ms), shown);
        }
    }
}
