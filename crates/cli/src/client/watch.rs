//! `dayfly watch`: subscribes to a server-sent event stream and prints a value whenever it changes.

use std::io::{self, BufRead, Write};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Deserialize;

use super::arguments::ClusterArgs;
use super::exact::ExactJson;
use super::http::ClusterClient;
use super::text::{escaped, printable};
use super::watch_many::{self, WatchTarget};
use super::{Failure, path};

const WATCH_HELP: &str = "\
Prints the current value, then one line each time it changes. Strings are printed without quotes, and
other values as JSON. Changes in quick succession may be merged into one line. If the replica stops,
the command reconnects to another one. It exits if no replica responds for six times --timeout.

Several keys and views share one connection. Each line then starts with the type, the name and a tab.
If one of them is rejected, the others continue.

Examples:
  dayfly watch gcounter visits
  dayfly watch gcounter visits orset online --view total
  dayfly watch --prefix cart: --json            print all matching keys and their values on each change
  dayfly watch orset online --count 1           print one line and exit

Exit codes: 0 success (with --count), 1 rejected, 2 usage error, 3 unreachable, 4 no such view";

/// Print values whenever they change
#[derive(Debug, Args)]
#[command(after_help = WATCH_HELP)]
pub struct WatchArgs {
    /// Data type of the key
    #[arg(value_name = "TYPE", requires = "key")]
    type_name: Option<String>,

    /// Key name
    #[arg(value_parser = super::data::key_name, required_unless_present_any = ["prefix", "view"], conflicts_with = "prefix")]
    key: Option<String>,

    /// Types and names of further keys
    #[arg(value_name = "TYPE KEY", value_parser = super::data::key_name)]
    more: Vec<String>,

    /// Watch this view as well; may be repeated
    #[arg(long, value_name = "NAME", value_parser = super::data::key_name, conflicts_with = "prefix")]
    view: Vec<String>,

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
    pub(super) count: Option<u64>,

    /// Print the full responses as JSON
    #[arg(long)]
    pub(super) json: bool,

    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
}

impl FollowArgs {
    /// Returns the options of a watch that prints full responses.
    pub fn json(count: Option<u64>, cluster: ClusterArgs) -> Self {
        Self { count, json: true, cluster }
    }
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
    if args.prefix.is_some() {
        let query = [("prefix", args.prefix.clone()), ("limit", Some("1000".to_owned()))];
        return follow(&path::with_query("/v1/data", &query), &args.follow);
    }
    let words: Vec<&String> = args.type_name.iter().chain(&args.key).chain(&args.more).collect();
    let mut targets = Vec::new();
    for pair in words.chunks(2) {
        let [type_name, key] = pair else {
            return Err(Failure::Usage(
                "each key needs its own type, as in: dayfly watch gcounter a gcounter b".into(),
            )
            .into());
        };
        targets
            .push(WatchTarget { label: format!("{type_name} {}", printable(key)), path: path::data(type_name, key) });
    }
    for name in &args.view {
        targets.push(WatchTarget {
            label: format!("view {}", printable(name)),
            path: format!("/v1/views/{}", path::segment(name)),
        });
    }
    match &targets[..] {
        [only] => follow(&only.path, &args.follow),
        _ => watch_many::follow(targets, &args.follow),
    }
}

/// Watches `path` and prints its value on every change.
pub fn follow(path: &str, args: &FollowArgs) -> anyhow::Result<()> {
    let mut left = args.count.unwrap_or(u64::MAX);
    stream(&ClusterClient::new(&args.cluster)?, path, args.cluster.timeout, |body| {
        print(body, args.json)?;
        left -= 1;
        Ok(left > 0)
    })
}

/// Passes each event to `receive`, until that returns false. Reconnects if the stream ends.
fn stream(
    server: &ClusterClient,
    path: &str,
    timeout: Duration,
    mut receive: impl FnMut(&str) -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let (mut last, mut outage) = (None::<String>, WatchOutage::new(timeout));
    loop {
        let stream = match server.follow(path, last.as_deref()) {
            Ok(stream) => stream,
            Err(failure) if last.is_some() => {
                outage.pause(failure)?;
                continue;
            }
            Err(failure) => return Err(failure.into()),
        };
        outage = WatchOutage::new(timeout);
        let mut events = StreamEvent::default();
        // A read error ends this loop, and the outer loop reconnects.
        for line in stream.lines().map_while(Result::ok) {
            let Some(event) = events.push_line(&line) else { continue };
            if !receive(&event.data)? {
                return Ok(());
            }
            last = event.id;
        }
        thread::sleep(RECONNECT_DELAY);
    }
}

/// Limits how long a watch that has already had a value keeps reconnecting.
pub(super) struct WatchOutage {
    limit: Duration,
    since: Option<Instant>,
}

impl WatchOutage {
    pub fn new(timeout: Duration) -> Self {
        Self { limit: timeout * OUTAGE_TIMEOUT_FACTOR, since: None }
    }

    /// Sleeps until the next attempt, or returns the failure if the watch should end.
    pub fn pause(&mut self, failure: Failure) -> Result<(), Failure> {
        if !is_transient(&failure) || self.since.is_some_and(|since| since.elapsed() >= self.limit) {
            return Err(failure);
        }
        if self.since.is_none() {
            eprintln!("dayfly: note: no replica is responding; retrying");
            self.since = Some(Instant::now());
        }
        thread::sleep(RECONNECT_DELAY);
        Ok(())
    }
}

/// Returns whether the failure is temporary, so that reconnecting may succeed.
fn is_transient(failure: &Failure) -> bool {
    match failure {
        Failure::Unreachable { .. } | Failure::NoResponse { .. } => true,
        // A proxy responds with 502 or 504 while it cannot reach a replica.
        Failure::Rejected(rejection) => matches!(rejection.status, 502..=504),
        _ => false,
    }
}

pub(super) fn print(response: &str, json: bool) -> anyhow::Result<()> {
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
