//! `dayfly get`, `update` and `delete`, the commands that operate on a single key.

use std::borrow::Cow;
use std::io::{self, Write};
use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::Value;

use super::arguments::{ClusterArgs, ContextArgs, RequestArgs};
use super::exact::ExactJson;
use super::http::{ClusterClient, ClusterRequest, ClusterResponse};
use super::other_types::WrittenKeys;
use super::text::escaped;
use super::{Failure, delete_prefix, operation, paging, path, ttl};

const GET_HELP: &str = "\
Output:
  A counter, flag or register is printed on one line. A set or mvregister is printed one element per
  line, and a map or pair as indented JSON. Strings are printed without quotes unless they contain
  control characters. All other values are printed as JSON.

Examples:
  dayfly get gcounter visits
  dayfly get orset tags --json                 {\"key\":\"tags\",\"type\":\"orset\",\"value\":[\"green\",\"red\"]}
  dayfly get lwwregister greeting --after TOKEN
  dayfly get gcounter votes --until 100 --wait 60

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable, 4 no such key";

const UPDATE_HELP: &str = "\
Operations:
  gcounter                  increment [N]                  N defaults to 1
  pncounter, lexcounter     increment [N], decrement [N]
  bcounter                  increment [N], decrement [N]   rejected if the value would fall below 0
                            unlock                         releases the amount leased by dead replicas
  gset                      add VALUE…
  orset, rwset, twopset     add VALUE…, remove VALUE…
  lwwregister, mvregister   set VALUE
  ivar                      set VALUE                      can be set only once
  maxregister, minregister  set NUMBER
  ewflag, dwflag            enable, disable
  map                       update JSON, remove FIELD…
  pair                      fst TYPE OPERATION, snd TYPE OPERATION
  any type                  expire                         sets only the TTL, of the whole key
  sets, map, pair           expire VALUE…, expire FIELD…   sets only the TTLs of these items
  any type                  the operation as a single JSON argument: '{\"add\":[\"a\",\"b\"]}'

Values:
  A VALUE is treated as JSON if it parses as JSON, and as a string otherwise: `add 7` adds a number,
  `add seven` a string, `add '\"7\"'` the string 7, and `add null` adds null. With --text, every value
  is a string. The FIELD of a map is always a string.
  A number that would not read back as you typed it is also sent as a string. This applies to numbers
  that are out of range, such as 12e4567, and to forms such as 8.10 and 1e5 in a set, because sets
  normalize numbers. For these, `remove` removes both the string and the number.
  Put `--` before values that start with a dash, except negative numbers:
  `dayfly update orset tags --text -- add --help`.

Examples:
  dayfly update pncounter stock decrement 2
  dayfly update orset tags add red green
  dayfly update --text orset codes add 007
  dayfly update lwwregister greeting set 'good day'
  dayfly update map user:7 update '{\"visits\":{\"type\":\"gcounter\",\"increment\":1}}'
  dayfly update pair rating fst gcounter increment 4
  dayfly update orset online add anna --expires-in 30
  dayfly update map session:7 expire --expires-in 1800
  dayfly update gcounter hits increment --expires-in 60 --ttl-if-none
  dayfly update ewflag open enable --show-context

The new value is printed in the same format as `dayfly get`. With --show-context, the session token
follows on a last line, `dayfly-context: TOKEN`, or in the \"context\" field with --json.

Exit codes:
  0  success
  1  rejected; nothing was changed
  2  usage error
  3  unreachable; nothing was sent
  4  `expire` found no such key
  5  outcome unknown: the connection failed before the response arrived, or the write was applied but
     is not confirmed yet. Read the key before you retry";

const DELETE_USAGE: &str = "dayfly delete [OPTIONS] <TYPE> <KEY>\n       dayfly delete [OPTIONS] --prefix <TEXT>";

const DELETE_HELP: &str = "\
Deletes the writes to the key that the replica has seen. Concurrent writes on other replicas survive.
Deleting a key that does not exist is not an error.

With --prefix, keys are deleted in batches, so keys created meanwhile may remain. Views and triggers
are kept. If the command is interrupted, run it again.

Examples:
  dayfly delete orset tags
  dayfly delete --prefix session/ --dry-run

Exit codes: 0 success, 1 rejected, 2 usage error, 3 unreachable (nothing was sent),
5 outcome unknown (see `dayfly help update`)";

/// Print the value of a key
#[derive(Debug, Args)]
#[command(after_help = GET_HELP)]
pub struct GetArgs {
    #[command(flatten)]
    key: KeyArgs,

    /// Print the TTLs of the key and of its elements or fields instead of the value
    #[arg(long)]
    ttls: bool,

    #[command(flatten)]
    read: ReadArgs,
}

/// Options shared by `get` and `view get`.
#[derive(Debug, Args)]
pub struct ReadArgs {
    /// Wait up to this many whole seconds for the key or view to exist, or to reach --until
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=600))]
    wait: Option<u64>,

    /// Return only once the value has reached this threshold: a number, a JSON array of elements or
    /// rows, or a value
    #[arg(long, value_name = "JSON")]
    until: Option<String>,

    #[command(flatten)]
    print: PrintArgs,
    #[command(flatten)]
    ask: RequestArgs,
}

/// Apply one operation to a key and print the new value
#[derive(Debug, Args)]
#[command(after_help = UPDATE_HELP)]
pub struct UpdateArgs {
    #[command(flatten)]
    key: KeyArgs,

    /// The operation, as arguments such as `increment 3` or as JSON
    #[arg(required = true, num_args = 1.., allow_negative_numbers = true)]
    operation: Vec<String>,

    /// Treat every value as a string, even if it is valid JSON
    #[arg(long)]
    text: bool,

    /// Do not print the new value, which is slow for a large set or map
    #[arg(long)]
    minimal: bool,

    #[command(flatten)]
    ttl: ttl::TtlArgs,
    #[command(flatten)]
    write: WriteArgs,
}

/// Delete a key, or all keys with a prefix
#[derive(Debug, Args)]
#[command(after_help = DELETE_HELP, override_usage = DELETE_USAGE)]
pub struct DeleteArgs {
    #[command(flatten)]
    key: Option<KeyArgs>,

    /// Delete the keys of all types that start with this text
    #[arg(long, value_name = "TEXT", value_parser = delete_prefix::non_empty, conflicts_with_all = ["type_name", "key"])]
    prefix: Option<String>,

    /// With --prefix, list the keys instead of deleting them
    #[arg(long, requires = "prefix", conflicts_with_all = ["type_name", "key"])]
    dry_run: bool,

    #[command(flatten)]
    write: WriteArgs,
}

/// Options shared by all commands that write.
#[derive(Debug, Args)]
pub struct WriteArgs {
    #[command(flatten)]
    print: PrintArgs,
    #[command(flatten)]
    context: ContextArgs,
    #[command(flatten)]
    ask: RequestArgs,
}

#[derive(Debug, Args)]
struct KeyArgs {
    /// Data type: gcounter, pncounter, bcounter, lexcounter, gset, orset, rwset, twopset,
    /// lwwregister, mvregister, maxregister, minregister, ivar, ewflag, dwflag, map or pair
    #[arg(value_name = "TYPE")]
    type_name: String,

    /// Key name, 1 to 1,024 bytes of text. The same name with another type is a separate key
    #[arg(value_parser = key_name)]
    key: String,
}

#[derive(Debug, Args)]
struct PrintArgs {
    /// Print the full response as JSON
    #[arg(long)]
    json: bool,
}

/// Validates the name of a key, view or trigger. An empty name is rejected because the request
/// would go to a different route.
pub fn key_name(text: &str) -> Result<String, String> {
    if (1..=1024).contains(&text.len()) {
        Ok(text.to_owned())
    } else {
        Err("a name must be 1 to 1,024 bytes long".to_owned())
    }
}

/// The `ETag` of a key that does not exist (see docs/reference/http-api.md).
const ABSENT: &str = "\"absent\"";

impl KeyArgs {
    fn path(&self) -> String {
        path::data(&self.type_name, &self.key)
    }

    fn written(&self) -> WrittenKeys {
        WrittenKeys::of(&self.type_name, &self.key)
    }
}

impl WriteArgs {
    /// Sends a write whose response has no body. With `--json`, prints `done` as the result.
    pub fn change(&self, method: &'static str, path: &str, body: Option<&str>, done: &Value) -> anyhow::Result<()> {
        let request = ClusterRequest { method, path, body, ..ClusterRequest::default() };
        let (_, context) = self.send(&ClusterClient::for_reads(&self.ask)?, request)?;
        self.print_done(done, context)
    }

    fn print_done(&self, done: &Value, context: Option<String>) -> anyhow::Result<()> {
        let mut out = io::stdout().lock();
        if self.print.json {
            writeln!(out, "{}", with_context(&done.to_string(), context.as_deref()))?;
        } else if let Some(context) = context {
            writeln!(out, "dayfly-context: {context}")?;
        }
        Ok(())
    }

    /// Warns of the names in `written` that also exist with another type.
    pub fn warn_of_other_types(&self, written: &WrittenKeys) -> anyhow::Result<()> {
        written.warn_of_other_types(&ClusterClient::new(&self.ask.cluster)?);
        Ok(())
    }

    /// Sends a write and returns the response, plus its session token if `--show-context` is set.
    fn send(
        &self,
        server: &ClusterClient,
        request: ClusterRequest<'_>,
    ) -> Result<(ClusterResponse, Option<String>), Failure> {
        let (context, after) = (self.context.context.as_deref(), self.ask.after.as_deref());
        let confirm = self.context.confirm.as_deref();
        let response = server.execute_with_retries(ClusterRequest { context, after, confirm, ..request }, true)?;
        if let (Some(_), Err(reason)) = (request.body, &response.body) {
            return Err(Failure::ResultUnreadable(reason.clone()));
        }
        if confirm == Some("best-effort") && response.context.is_none() {
            eprintln!("dayfly: note: the write was applied, but the broker has not confirmed it yet");
            return Ok((response, None));
        }
        let missing = || Failure::ResultUnreadable("the response has no dayfly-context header".to_owned());
        let token = self.context.show_context.then(|| response.context.clone().ok_or_else(missing)).transpose()?;
        Ok((response, token))
    }
}

/// Runs `dayfly get`.
pub fn get(args: &GetArgs) -> anyhow::Result<()> {
    read(&args.key.path(), &args.read, args.ttls)
}

/// Reads the key or view at `path` and prints its value, or with `has_ttls` its TTLs.
pub fn read(path: &str, args: &ReadArgs, has_ttls: bool) -> anyhow::Result<()> {
    let path = &path::with_query(path, &[("ttls", has_ttls.then(|| "true".to_owned()))]);
    let wait = args.wait.map(Duration::from_secs);
    let cluster = &args.ask.cluster;
    let server = ClusterClient::for_reads(&RequestArgs {
        cluster: ClusterArgs { timeout: cluster.timeout + wait.unwrap_or_default(), ..cluster.clone() },
        ..args.ask.clone()
    })?;
    let (target, after) = (path::with_query(path, &[("until", args.until.clone())]), args.ask.after.as_deref());
    let request = ClusterRequest { method: "GET", path: &target, after, wait, ..ClusterRequest::default() };
    let outcome = match server.execute_with_retries(request, false) {
        Err(Failure::Rejected(absent)) if absent.status == 404 && wait.is_some() => {
            match server.execute_with_retries(ClusterRequest { if_none_match: Some(ABSENT), ..request }, false) {
                // The long poll ended with 304 Not Modified, so the key still does not exist.
                // Report the 404 from the first request.
                Err(Failure::Rejected(rejection)) if rejection.status == 304 => {
                    return Err(Failure::Rejected(absent).into());
                }
                outcome => outcome,
            }
        }
        outcome => outcome,
    };
    let response = match outcome {
        Err(Failure::Rejected(rejection)) if rejection.status == 413 && path.starts_with("/v1/data/") => {
            server.read(&path::with_query(path, &[("after", Some(String::new()))]), after)?
        }
        outcome => outcome?,
    };
    let body = paging::complete(&server, path, after, &response)?;
    if has_ttls && !args.print.json {
        response.warn_if_incomplete();
        return Ok(write!(io::stdout().lock(), "{}", ttl::table(&body)?)?);
    }
    print(&response, &body, args.print.json, None)
}

/// Runs `dayfly update`.
pub fn update(args: &UpdateArgs) -> anyhow::Result<()> {
    let server = ClusterClient::for_reads(&args.write.ask)?;
    let operation = operation::parse(&args.key.type_name, &args.operation, args.text).map_err(Failure::Usage)?;
    for note in operation::notes(&args.key.type_name, &args.operation, args.text) {
        eprintln!("dayfly: note: {note}");
    }
    let operation = args.ttl.add_to(operation, &args.operation)?;
    let is_expire = paging::field(&operation, "expire").is_some();
    let returning = args.minimal.then_some(if is_expire { "return=exists" } else { "return=minimal" });
    let (path, body) = (&args.key.path(), Some(operation.as_str()));
    let request = ClusterRequest { method: "POST", path, body, returning, ..ClusterRequest::default() };
    let (response, token) = args.write.send(&server, request)?;
    // The write has already been applied, so a failure to fetch the remaining pages of the new
    // value is reported as `ResultUnreadable`, whose message warns against repeating the write.
    let body = paging::complete(&server, path, response.context.as_deref(), &response);
    let body = body.map_err(|failure| Failure::ResultUnreadable(failure.to_string()))?;
    args.key.written().warn_of_other_types(&server);
    ttl::check_exists(&body)?;
    if args.minimal {
        let done = serde_json::json!({"key": args.key.key, "type": args.key.type_name, "updated": true});
        return args.write.print_done(&done, token);
    }
    print(&response, &body, args.write.print.json, token.as_deref())
}

/// Runs `dayfly delete`.
pub fn delete(args: &DeleteArgs) -> anyhow::Result<()> {
    let WriteArgs { print, context, ask, .. } = &args.write;
    match (&args.key, &args.prefix) {
        (Some(key), _) => {
            let done = serde_json::json!({"key": key.key, "type": key.type_name, "deleted": true});
            args.write.change("DELETE", &key.path(), None, &done)?;
            args.write.warn_of_other_types(&key.written())
        }
        (None, Some(prefix)) if args.dry_run => delete_prefix::dry_run(prefix, ask, print.json),
        (None, Some(prefix)) => delete_prefix::run(prefix, ask, context, print.json),
        (None, None) => Err(Failure::Usage("name a type and a key, or pass --prefix".to_owned()).into()),
    }
}

#[derive(Deserialize)]
struct KeyResponse<'a> {
    /// The key's data type. Empty for a view.
    #[serde(rename = "type", borrow, default)]
    type_name: Cow<'a, str>,
    #[serde(borrow)]
    value: ExactJson<'a>,
    /// For a bounded counter, the part of the value that cannot be decremented because a dead or
    /// stalled replica has reserved it.
    locked: Option<u64>,
}

/// Prints the response `body`, which holds the value of a key or view.
pub fn print(response: &ClusterResponse, body: &str, json: bool, context: Option<&str>) -> anyhow::Result<()> {
    let invalid_response = |_| {
        Failure::InvalidResponse(format!(
            "the server returned HTTP status {}, but the body has no `value` field",
            response.status
        ))
    };
    let parsed: KeyResponse<'_> = serde_json::from_str(body).map_err(invalid_response)?;
    let mut out = io::stdout().lock();
    if json {
        writeln!(out, "{}", escaped(&with_context(body, context)))?;
    } else {
        print_value(&mut out, &parsed)?;
        if let Some(context) = context {
            writeln!(out, "dayfly-context: {context}")?;
        }
    }
    if let Some(locked) = parsed.locked {
        eprintln!(
            "dayfly: note: {locked} of this value cannot be decremented: that amount is leased to a dead or \
             stalled replica"
        );
    }
    response.warn_if_incomplete();
    Ok(())
}

/// Prints a value in human-readable form: one element per line for sets, `mvregister`s and view
/// rows, indented JSON for maps and pairs, and a single line for other types.
fn print_value(out: &mut impl Write, parsed: &KeyResponse<'_>) -> io::Result<()> {
    match (&*parsed.type_name, parsed.value.elements()) {
        ("gset" | "orset" | "rwset" | "twopset" | "mvregister" | "", Some(elements)) => {
            elements.iter().try_for_each(|element| writeln!(out, "{}", element.plain()))
        }
        ("map" | "pair", _) => writeln!(out, "{}", escaped(&serde_json::to_string_pretty(&parsed.value)?)),
        _ => writeln!(out, "{}", parsed.value.plain()),
    }
}

/// Appends a field to a JSON object. Edits the text directly, because parsing could round numbers.
fn with_field(object: &str, name: &str, json: &str) -> String {
    let open = object.trim_end().strip_suffix('}');
    open.map_or_else(|| object.to_owned(), |open| format!("{open},\"{name}\":{json}}}"))
}

fn with_context(object: &str, context: Option<&str>) -> String {
    context
        .map_or_else(|| object.to_owned(), |context| with_field(object, "context", &Value::from(context).to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn printed(type_name: &str, json: &str) -> String {
        let mut out = Vec::new();
        let value = serde_json::from_str(json).expect("JSON");
        print_value(&mut out, &KeyResponse { type_name: type_name.into(), value, locked: None })
            .expect("writing to a Vec cannot fail");
        String::from_utf8(out).expect("UTF-8")
    }

    #[test]
    fn values_are_printed_in_readable_form() {
        assert_eq!(printed("pncounter", "3"), "3\n");
        assert_eq!(printed("gcounter", "18446744073709551615"), "18446744073709551615\n");
        assert_eq!(printed("lwwregister", "null"), "null\n");
        assert_eq!(printed("orset", "[10769150350006150715113082367,8.10]"), "10769150350006150715113082367\n8.10\n");
        assert_eq!(printed("lwwregister", r#""good day""#), "good day\n");
        assert_eq!(printed("lwwregister", r#"["a", {"b": 1}]"#), "[\"a\",{\"b\":1}]\n");
        assert_eq!(printed("orset", r#"["a", 1, "x\ny", ["b"]]"#), "a\n1\n\"x\\ny\"\n[\"b\"]\n");
        assert_eq!(printed("orset", "[]"), "");
        assert_eq!(printed("twopset", "[1,2]"), "1\n2\n");
        assert_eq!(printed("map", r#"{"n":{"gcounter":1}}"#), "{\n  \"n\": {\n    \"gcounter\": 1\n  }\n}\n");
    }

    #[test]
    fn adding_session_token_preserves_json_text() {
        let body = r#"{"key":"k","type":"maxregister","value":1.0e0}"#;
        let expected = r#"{"key":"k","type":"maxregister","value":1.0e0,"context":"T"}"#;
        assert_eq!(with_context(body, Some("T")), expected);
        assert_eq!(with_context(body, None), body);
    }
}
