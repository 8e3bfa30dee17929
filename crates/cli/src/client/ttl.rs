//! The TTL options of `dayfly update`, and the output of `dayfly get --ttls`.

use std::time::{SystemTime, UNIX_EPOCH};

use clap::{ArgGroup, Args};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::error_response::HttpErrorResponse;
use super::table::TextTable;
use super::text::escaped;
use super::{Failure, paging};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("deadline")))]
pub struct TtlArgs {
    /// TTL of the written data in seconds; `never` removes an earlier TTL
    #[arg(long, value_name = "SECONDS", value_parser = expires_in, group = "deadline")]
    expires_in: Option<String>,

    /// Deadline of the written data, in milliseconds since 1970
    #[arg(long, value_name = "MILLISECONDS", group = "deadline")]
    expires_at: Option<u64>,

    /// Set the TTL only where there is none yet
    #[arg(long, requires = "deadline")]
    ttl_if_none: bool,
}

/// Parses `--expires-in` into the JSON value of `expires_in`: seconds, or `null` for `never`.
fn expires_in(text: &str) -> Result<String, String> {
    match text.parse::<f64>() {
        _ if text == "never" => Ok("null".to_owned()),
        Ok(seconds) if seconds > 0.0 && seconds.is_finite() => Ok(seconds.to_string()),
        _ => Err("expected a number of seconds, or `never`".to_owned()),
    }
}

impl TtlArgs {
    /// Adds the TTL to `operation`, the JSON object that was built from the arguments `words`.
    pub fn add_to(&self, mut operation: String, words: &[String]) -> Result<String, Failure> {
        // `expire` on one half of a pair needs the TTL in the inner object.
        let expire_depth = match words {
            [verb, ..] if verb == "expire" => Some(0),
            [half, _, verb, ..] if matches!(&**half, "fst" | "snd") && verb == "expire" => Some(1),
            _ => None,
        };
        let ttl = match (&self.expires_in, self.expires_at) {
            (Some(seconds), _) => format!(r#","expires_in":{seconds}"#),
            (None, Some(at)) => format!(r#","expires_at":{at}"#),
            (None, None) if expire_depth.is_none() => return Ok(operation),
            (None, None) => return Err(Failure::Usage("`expire` needs --expires-in or --expires-at".to_owned())),
        };
        let end = operation.trim_end().len() - 1 - expire_depth.unwrap_or(0);
        operation.insert_str(end, &(ttl + if self.ttl_if_none { r#","ttl_if_none":true"# } else { "" }));
        Ok(operation)
    }
}

/// Fails like a read of a missing key if `body` is the response to an `expire` that found no key.
pub fn check_exists(body: &str) -> Result<(), Failure> {
    if paging::field(body, "exists").is_none_or(|exists| exists.get() != "false") {
        return Ok(());
    }
    Err(Failure::Rejected(HttpErrorResponse {
        status: 404,
        code: Some("no_such_key".to_owned()),
        message: "the key does not exist, so no TTL was set".to_owned(),
        has_retry_after: false,
    }))
}

#[derive(Deserialize)]
struct TtlListing<'a> {
    #[serde(rename = "type")]
    type_name: String,
    expires_at: Option<u64>,
    #[serde(borrow)]
    ttls: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
struct ListedTtl {
    path: Vec<String>,
    #[serde(rename = "type")]
    type_name: String,
    expires_at: u64,
}

/// Lists the TTLs in `body`, the response to a read with `ttls=true`.
pub fn table(body: &str) -> Result<TextTable<4>, Failure> {
    let invalid = |error| Failure::InvalidResponse(format!("cannot read the TTLs: {error}"));
    let listing: TtlListing<'_> = serde_json::from_str(body).map_err(invalid)?;
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let mut table = TextTable::titled(["ITEM", "TYPE", "EXPIRES AT", "SECONDS LEFT"]);
    let mut push = |item: &str, type_name: &str, at: u64| {
        let left = u128::from(at).saturating_sub(now_ms).div_ceil(1_000);
        table.push([escaped(item).to_string(), escaped(type_name).to_string(), at.to_string(), left.to_string()]);
    };
    listing.expires_at.into_iter().for_each(|at| push("(whole key)", &listing.type_name, at));
    for json in listing.ttls {
        let ttl: ListedTtl = serde_json::from_str(json.get()).map_err(invalid)?;
        let fields = ttl.path.into_iter().map(|field| serde_json::Value::from(field).to_string());
        let parts: Vec<String> = fields.chain(paging::field(json.get(), "element").map(RawValue::to_string)).collect();
        if !parts.is_empty() {
            push(&parts.join(" > "), &ttl.type_name, ttl.expires_at);
        }
    }
    Ok(table)
}
