//! `dayfly size`, `contains`, `page`, `top` and `rank`, which read part of a large collection or
//! leaderboard.

use std::io::{self, Write};

use clap::{ArgGroup, Args, Subcommand};
use serde::Deserialize;
use serde_json::Value;

use super::arguments::RequestArgs;
use super::data::{self, key_name};
use super::exact::ExactJson;
use super::http::ClusterClient;
use super::table::TextTable;
use super::text::{escaped, printable};
use super::watch::{self, FollowArgs};
use super::{Failure, operation, path};

const HELP: &str = "\
Examples:
  dayfly size orset online
  dayfly contains orset online anna ben        print true or false for each
  dayfly page map scores --limit 50
  dayfly top 10 --map scores
  dayfly top 3 --prefix lap/ --order asc       the three keys with the lowest values
  dayfly rank anna --map scores --watch

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable, 4 no such key (`page` and `top`)";

// The commands that read part of a collection. A doc comment would replace the binary's help text.
#[allow(missing_docs, reason = "clap turns doc comments into help text")]
#[derive(Debug, Subcommand)]
pub enum CollectionCommand {
    /// Print the number of elements in a set, or of fields in a map
    #[command(after_help = HELP)]
    Size {
        #[command(flatten)]
        key: CollectionKeyArgs,
        #[command(flatten)]
        output: CollectionOutputArgs,
    },
    /// Print whether a set has these elements, or a map these fields
    #[command(after_help = HELP)]
    Contains {
        #[command(flatten)]
        key: CollectionKeyArgs,
        /// Elements, written as for `update … add`, or field names
        #[arg(value_name = "ITEM", required = true, allow_negative_numbers = true)]
        items: Vec<String>,
        /// Treat every element as a string, even if it is valid JSON
        #[arg(long)]
        text: bool,
        #[command(flatten)]
        output: CollectionOutputArgs,
    },
    /// Print one page of a set or map
    #[command(after_help = HELP)]
    Page {
        #[command(flatten)]
        key: CollectionKeyArgs,
        /// Maximum number of elements or fields (1 to 10,000)
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=10_000))]
        limit: u16,
        /// Continue from the "next" cursor of an earlier page
        #[arg(long, value_name = "NEXT")]
        from: Option<String>,
        #[command(flatten)]
        output: CollectionOutputArgs,
    },
    /// List the fields or keys with the highest or lowest numeric values
    #[command(after_help = HELP)]
    Top {
        /// How many to list (1 to 1,000)
        #[arg(value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1000))]
        length: u16,
        #[command(flatten)]
        board: LeaderboardArgs,
        #[command(flatten)]
        output: CollectionOutputArgs,
    },
    /// Print the position of a field or key in the order of `top`, or null if it has no number
    #[command(after_help = HELP)]
    Rank {
        /// The name of the field, or the whole name of the key
        #[arg(value_parser = key_name)]
        name: String,
        #[command(flatten)]
        board: LeaderboardArgs,
        #[command(flatten)]
        output: CollectionOutputArgs,
    },
}

#[derive(Debug, Args)]
pub struct CollectionKeyArgs {
    /// Data type
    #[arg(value_name = "TYPE", value_parser = ["gset", "orset", "rwset", "twopset", "map", "pair"])]
    type_name: String,

    /// Key name
    #[arg(value_parser = key_name)]
    key: String,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("leaderboard").required(true).args(["map", "prefix"])))]
pub struct LeaderboardArgs {
    /// Rank the fields of this map
    #[arg(long, value_name = "KEY", value_parser = key_name)]
    map: Option<String>,

    /// Rank the keys with this prefix
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,

    /// With --prefix, rank only the keys of this type
    #[arg(long = "type", value_name = "TYPE", conflicts_with = "map")]
    type_name: Option<String>,

    /// Put the lowest (asc) or the highest (desc, the default) value first
    #[arg(long, value_parser = ["asc", "desc"])]
    order: Option<String>,
}

#[derive(Debug, Args)]
pub struct CollectionOutputArgs {
    /// Print the full response as JSON
    #[arg(long)]
    json: bool,

    /// Print the response as one line of JSON, and again whenever it changes
    #[arg(long, conflicts_with_all = ["after", "fresh"])]
    watch: bool,

    /// With --watch, exit after printing this many lines
    #[arg(long, value_name = "N", requires = "watch", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,

    #[command(flatten)]
    ask: RequestArgs,
}

/// An item of the response to `top`.
#[derive(Deserialize)]
struct LeaderboardRow<'a> {
    #[serde(alias = "field")]
    key: String,
    #[serde(borrow)]
    value: ExactJson<'a>,
}

/// Runs `dayfly size`, `contains`, `page`, `top` or `rank`.
pub fn run(command: &CollectionCommand) -> anyhow::Result<()> {
    let (target, output) = command.request();
    if output.watch {
        return watch::follow(&target, &FollowArgs::json(output.count, output.ask.cluster.clone()));
    }
    let response = ClusterClient::for_reads(&output.ask)?.read(&target, output.ask.after.as_deref())?;
    let body = response.text()?;
    let printed = match command {
        _ if output.json => format!("{}\n", escaped(body)),
        CollectionCommand::Size { .. } => format!("{}\n", member::<u64>(body, "size")?),
        CollectionCommand::Contains { .. } => {
            member::<Vec<bool>>(body, "contains")?.iter().map(|found| found.to_string() + "\n").collect()
        }
        CollectionCommand::Page { .. } => {
            data::print(&response, body, false, None)?;
            if let Ok(next) = member::<String>(body, "next") {
                eprintln!("dayfly: there is more: continue with --from {}", printable(&next));
            }
            return Ok(());
        }
        CollectionCommand::Top { board, .. } => {
            let rows: Vec<LeaderboardRow<'_>> = member(body, if board.map.is_some() { "top" } else { "values" })?;
            let mut table = TextTable::titled(["RANK", "NAME", "VALUE"]);
            for (rank, row) in (1..).zip(rows) {
                table.push([format!("{rank}"), printable(&row.key), row.value.plain()]);
            }
            table.to_string()
        }
        CollectionCommand::Rank { .. } => format!("{}\n", Value::from(member::<Option<u64>>(body, "rank")?)),
    };
    io::stdout().lock().write_all(printed.as_bytes())?;
    response.warn_if_incomplete();
    Ok(())
}

impl CollectionCommand {
    /// Returns the path and query to read, and the output options.
    fn request(&self) -> (String, &CollectionOutputArgs) {
        match self {
            Self::Size { key, output } => (key.target(&[("size", Some("true".into()))]), output),
            Self::Contains { key, items, text, output } => {
                let as_text = *text || matches!(&*key.type_name, "map" | "pair");
                let items: Vec<String> =
                    items.iter().map(|word| operation::element(&key.type_name, word, as_text)).collect();
                (key.target(&[("contains", Some(format!("[{}]", items.join(","))))]), output)
            }
            Self::Page { key, limit, from, output } => {
                (key.target(&[("limit", Some(limit.to_string())), ("after", from.clone())]), output)
            }
            Self::Top { length, board, output } => (board.target("top", length.to_string()), output),
            Self::Rank { name, board, output } => (board.target("rank", name.clone()), output),
        }
    }
}

impl CollectionKeyArgs {
    fn target(&self, parameters: &[(&str, Option<String>)]) -> String {
        path::with_query(&path::data(&self.type_name, &self.key), parameters)
    }
}

impl LeaderboardArgs {
    fn target(&self, parameter: &str, value: String) -> String {
        let base = self.map.as_ref().map_or_else(|| "/v1/data".to_owned(), |map| path::data("map", map));
        let parameters = [
            ("prefix", self.prefix.clone()),
            ("type", self.type_name.clone()),
            (parameter, Some(value)),
            ("order", self.order.clone()),
        ];
        path::with_query(&base, &parameters)
    }
}

fn member<'a, T: Deserialize<'a>>(body: &'a str, name: &str) -> Result<T, Failure> {
    let parsed = super::paging::field(body, name).and_then(|value| serde_json::from_str(value.get()).ok());
    parsed.ok_or_else(|| Failure::InvalidResponse(format!("the response has no valid `{name}` field")))
}
