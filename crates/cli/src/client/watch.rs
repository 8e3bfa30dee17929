//! `dayfly watch`: subscribes to a server-sent event stream and prints a value whenever it changes.

use std::io::{self, BufRead, Write};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Deserialize;

use super::arguments::ClusterArgs;
use super::exact::ExactJson;
use super::http::ClusterClient;
use super::text::escaped;
use super::{Failure, path};

const WATCH_HELP: &str = "\
Prints the current value, then one line each time it changes. Strings are printed without quotes, and
other values as JSON. Changes in quick succession may be merged into one line. If the replica stops,
the command reconnects to another one. It exits if no replica responds for six times --timeout.

Examples:
  dayfly watch gcounter visits
  dayfly watch --prefix cart: --json            print all matching keys and their values on each change
  dayfly watch orset online --count 1           print one line and exit

Exit codes: 0 success (with --count), 1 rejected, 2 usage error, 3 unreachable";

/// Print values whenever they change
#[derive(Debug, Args)]
#[command(after_help = WATCH_HELP)]
pub struct WatchArgs {
    /// Data type of the key
    #[arg(value_name = "TYPE", requires = "key")]
    type_name: Option<String>,

    /// Key name
    #[arg(value_parser = super::data::key_name, required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<String>,

    /// Watch all keys with this prefix (up to 1,000) instead of a single key
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

    #[command(flatten)]
    follow: FollowArgs,
}

/// Options shared by `watch` and `view watch`.
#[derive(Debug, Args)]
pub struct FollowArgs {
    /// Exit after printing this many lines
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,

    /// Print the full responses as JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    cluster: ClusterArgs,
}

/// How long to keep reconnecting after an established watch fails, as a multiple of `--timeout`.
const OUTAGE_TIMEOUT_FACTOR: u32 = 6;
/// Delay before reconnecting after a stream ends or a connection attempt fails.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// The event data for a single key or view. Events of a prefix watch have no `value` field and are
/// printed in full.
#[derive(Deserialize)]
struct WatchedValue<'a> {
    #[serde(borrow)]
    value: ExactJson<'a>,
}

/// Runs `dayfly watch`.
pub fn watch(args: &WatchArgs) -> anyhow::Result<()> {
    let path = match (&args.type_name, &args.key) {
        (Some(type_name), Some(key)) => path::data(type_name, key),
        _ => path::with_query("/v1/data", &[("prefix", args.prefix.clone()), ("limit", Some("1000".to_owned()))]),
    };
    follow(&path, &args.follow)
}

/// Watches `path` and prints its value on every change, reconnecting if the stream ends.
pub fn follow(path: &str, args: &FollowArgs) -> anyhow::Result<()> {
    let server = ClusterClient::new(&args.cluster)?;
    let mut left = args.count.unwrap_or(u64::MAX);
    let (mut last, mut unavailable_since) = (None, None);
    loop {
        let stream = match server.follow(path, last.as_deref()) {
            Ok(stream) => stream,
            // An earlier connection delivered at least one event, so treat this failure as a
            // temporary outage and keep reconnecting.
            Err(failure) if last.is_some() && is_transient(&failure) => {
                if unavailable_since.is_none() {
                    eprintln!("dayfly: note: no replica is responding; retrying");
                }
                if unavailable_since.get_or_insert_with(Instant::now).elapsed()
                    >= args.cluster.timeout * OUTAGE_TIMEOUT_FACTOR
                {
                    return Err(failure.into());
                }
                thread::sleep(RECONNECT_DELAY);
                continue;
            }
            Err(failure) => return Err(failure.into()),
        };
        unavailable_since = None;
        let mut events = StreamEvent::default();
        // A read error ends this loop, and the outer loop reconnects.
        for line in stream.lines().map_while(Result::ok) {
            let Some(event) = events.push_line(&line) else { continue };
            print(&event.data, args.json)?;
            last = event.id;
            left -= 1;
            if left == 0 {
                return Ok(());
            }
        }
        thread::sleep(RECONNECT_DELAY);
    }
}

/// Returns whether the failure is temporary, so that reconnecting may succeed.
fn is_transient(failure: &Failure) -> bool {
    match failure {
        Failure::Unreachable { .. } | Failure::NoResponse { .. } => true,
        Failure::Rejected(refusal) => refusal.status == 503,
        _ => false,
    }
}

fn print(response: &str, json: bool) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match serde_json::from_str::<WatchedValue<'_>>(response) {
        Ok(keyed) if !json => writeln!(out, "{}", keyed.value.plain())?,
        _ => writeln!(out, "{}", escaped(response))?,
    }
    Ok(out.flush()?)
}

/// A server-sent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct StreamEvent {
    id: Option<String>,
    data: String,
}

impl StreamEvent {
    /// Parses one line of the stream, ignoring fields other than `id` and `data`. Returns the event
    /// when a blank line completes it.
    fn push_line(&mut self, line: &str) -> Option<Self> {
        if line.is_empty() {
            let event = Self { id: self.id.clone(), data: std::mem::take(&mut self.data) };
            return (!event.data.is_empty()).then_some(event);
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "id" => self.id = Some(value.to_owned()),
            "data" => self.data.push_str(value),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_read_from_their_lines() {
        let mut events = StreamEvent::default();
        let lines = "retry: 1000\n\n:\n\nid: a1\ndata: {\"value\":1}\n\ndata:{\"value\":2}\n\n";
        let read: Vec<StreamEvent> = lines.lines().filter_map(|line| events.push_line(line)).collect();
        let event = |data: &str| StreamEvent { id: Some("a1".to_owned()), data: data.to_owned() };
        assert_eq!(read, [event("{\"value\":1}"), event("{\"value\":2}")]);
    }
}
