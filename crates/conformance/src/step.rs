//! The steps of a scenario: requests with expected responses, control steps, and assertions about
//! the cluster. `scenarios/README.md` documents their syntax.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::act::Act;
use crate::text::Text;

/// A single step of a conformance scenario.
#[derive(Clone, Debug)]
pub enum Step {
    /// Sends an HTTP request and checks the response.
    Ask(Box<Ask>),
    /// Controls a replica, the network or the broker.
    Act(Box<Act>),
    /// Waits for the replicas to converge, then checks that they return the same data.
    Settle(Settle),
    /// Checks the member states that a replica reports.
    Members(Members),
    /// Compares the replicas' state digests immediately, without waiting for convergence.
    Roots(Roots),
    /// Checks how much traffic the broker has delivered since the last `mark` step.
    Traffic(Traffic),
}

/// An HTTP request and the expectations about its response.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Ask {
    /// The HTTP method.
    pub method: String,
    /// The request path, including any query string.
    pub path: Text,
    /// Label of the target replica, or `*` for all awake replicas, whose responses must then agree.
    pub to: String,
    /// The request headers, by name.
    #[serde(default)]
    pub headers: BTreeMap<String, Text>,
    /// The request body, if any.
    pub body: Option<Text>,
    /// Whether the host waits for the broker's confirm before it responds, as it does by default in
    /// production.
    #[serde(default)]
    pub confirmed: bool,
    /// Whether to retry until the response matches. Used for the effects of background work, whose
    /// timing is unspecified.
    #[serde(default)]
    pub eventually: bool,
    /// The expected HTTP status code.
    pub status: u16,
    /// The expected `value` field of the response, as JSON. Its `key` and `type` must match the
    /// path.
    pub value: Option<Text>,
    /// Acceptable alternatives for the response's `value` field, as JSON.
    #[serde(default)]
    pub one_of: Vec<Text>,
    /// The entire expected response body, as JSON.
    pub json: Option<Text>,
    /// A JSON object that the response body must contain. The body may have extra fields at any
    /// depth.
    pub has: Option<Text>,
    /// Lower bounds for numbers in the response body, by JSON pointer.
    #[serde(default)]
    pub at_least: BTreeMap<String, u64>,
    /// Upper bounds for numbers in the response body, by JSON pointer.
    #[serde(default)]
    pub at_most: BTreeMap<String, u64>,
    /// The expected error code.
    pub error: Option<String>,
    /// The expected prefix of the error message.
    pub message: Option<String>,
    /// Expected response headers. The value `*` matches any value.
    #[serde(default)]
    pub shows: BTreeMap<String, Text>,
    /// Names of headers that must be absent from the response.
    #[serde(default)]
    pub lacks: Vec<String>,
    /// Values to capture for later steps. Maps a variable name to a response header or to a JSON
    /// pointer such as `/next`.
    #[serde(default)]
    pub keep: BTreeMap<String, String>,
}

/// Parameters of a `settle` step, which waits for the replicas to converge.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settle {
    /// Timeout for convergence, in milliseconds.
    #[serde(rename = "settle")]
    pub within_ms: u64,
    /// Whether each awake replica must also report that it is idle, so that its host could freeze
    /// it.
    #[serde(default)]
    pub quiet: bool,
}

/// Parameters of a `members` step, which checks the output of `/v1/members`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Members {
    /// The expected state of each label: `awake`, `dormant` or `gone`. A replica that is missing
    /// from the member list counts as `gone`.
    #[serde(rename = "members")]
    pub states: BTreeMap<String, String>,
    /// Label of the replica to query, or `*` for all awake replicas.
    pub on: String,
    /// If set, the expected total number of awake and dormant members.
    pub count: Option<usize>,
}

/// Parameters of a `roots` step, which compares state digests.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roots {
    /// Labels of the replicas to compare.
    #[serde(rename = "roots")]
    pub labels: Vec<String>,
    /// If true, all digests must be equal. If false, at least two must differ.
    pub equal: bool,
}

/// Parameters of a `traffic` step, which bounds the traffic since the last `mark` step. Byte counts
/// include only frame bodies.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Traffic {
    /// Label of the replica whose received frames are counted, or `*` for all replicas.
    #[serde(rename = "traffic")]
    pub to: String,
    /// Maximum number of delivered bytes.
    pub bytes_at_most: Option<u64>,
    /// Minimum number of delivered bytes.
    pub bytes_at_least: Option<u64>,
    /// Maximum number of delivered frames.
    pub frames_at_most: Option<u64>,
    /// Minimum number of delivered frames.
    pub frames_at_least: Option<u64>,
}

type Read = fn(toml::Table) -> Result<Step>;

/// The verbs that identify a step in TOML, each with its parser. A step must have exactly one verb.
const VERBS: [(&str, Read); 30] = [
    ("get", |table| asks(table, "get")),
    ("post", |table| asks(table, "post")),
    ("put", |table| asks(table, "put")),
    ("delete", |table| asks(table, "delete")),
    ("request", |table| asks(table, "request")),
    ("start", |table| Ok(act(Act::Start(Box::new(table.try_into()?))))),
    ("freeze", |table| Ok(act(Act::Freeze(table.try_into()?)))),
    ("thaw", |table| Ok(act(Act::Thaw(table.try_into()?)))),
    ("kill", |table| Ok(act(Act::Kill(table.try_into()?)))),
    ("leave", |table| Ok(act(Act::Leave(table.try_into()?)))),
    ("advance", |table| Ok(act(Act::Advance(table.try_into()?)))),
    ("deliver", |table| Ok(act(Act::Deliver(table.try_into()?)))),
    ("partition", |table| Ok(act(Act::Partition(table.try_into()?)))),
    ("heal", |table| Ok(act(Act::Heal(table.try_into()?)))),
    ("drop", |table| Ok(act(Act::Fault(table.try_into()?)))),
    ("duplicate", |table| Ok(act(Act::Fault(table.try_into()?)))),
    ("delay", |table| Ok(act(Act::Fault(table.try_into()?)))),
    ("reorder", |table| Ok(act(Act::Reorder(table.try_into()?)))),
    ("broker", |table| Ok(act(Act::Broker(table.try_into()?)))),
    ("inject", |table| Ok(act(Act::Inject(table.try_into()?)))),
    ("mangle", |table| Ok(act(Act::Mangle(table.try_into()?)))),
    ("save", |table| Ok(act(Act::Save(table.try_into()?)))),
    ("spoil", |table| Ok(act(Act::Spoil(table.try_into()?)))),
    ("clock", |table| Ok(act(Act::Clock(table.try_into()?)))),
    ("unbind", |table| Ok(act(Act::Unbind(table.try_into()?)))),
    ("mark", |table| Ok(act(Act::Mark(table.try_into()?)))),
    ("settle", |table| Ok(Step::Settle(table.try_into()?))),
    ("members", |table| Ok(Step::Members(table.try_into()?))),
    ("roots", |table| Ok(Step::Roots(table.try_into()?))),
    ("traffic", |table| Ok(Step::Traffic(table.try_into()?))),
];

fn act(act: Act) -> Step {
    Step::Act(Box::new(act))
}

fn asks(mut table: toml::Table, verb: &str) -> Result<Step> {
    ensure!(
        !table.contains_key("method"),
        "`method` is not allowed: use the method as the verb, or as the value of `request`"
    );
    let target = table.remove(verb).context("the verb was found before")?;
    if verb == "request" {
        table.insert("method".to_owned(), target);
    } else {
        ensure!(!table.contains_key("path"), "`path` is not allowed: put the path in the value of `{verb}`");
        table.insert("method".to_owned(), verb.to_uppercase().into());
        table.insert("path".to_owned(), target);
    }
    let ask: Ask = table.try_into()?;
    let looks_at_body = ask.value.is_some()
        || !ask.one_of.is_empty()
        || ask.json.is_some()
        || ask.has.is_some()
        || !ask.at_least.is_empty()
        || !ask.at_most.is_empty();
    ensure!((ask.status >= 400) == ask.error.is_some(), "`error` must be set if and only if `status` is 400 or more");
    ensure!(
        ask.status < 400 || !looks_at_body,
        "check an error response with `error` and `message`, not with body expectations"
    );
    ensure!(ask.status >= 400 || ask.message.is_none(), "`message` requires `error`");
    ensure!(
        ask.method != "GET" || ask.status >= 304 || looks_at_body,
        "a successful GET must have an expectation about the response body"
    );
    Ok(Step::Ask(Box::new(ask)))
}

impl Step {
    /// Parses and validates a step from its TOML table.
    pub fn parse(table: toml::Table) -> Result<Self> {
        let verbs: Vec<_> = VERBS.iter().filter(|(verb, _)| table.contains_key(*verb)).collect();
        let [(_, read)] = verbs[..] else {
            let known: Vec<_> = VERBS.iter().map(|(verb, _)| *verb).collect();
            bail!("a step must have exactly one of these verbs: {}", known.join(", "));
        };
        let step = read(table)?;
        if let Self::Act(act) = &step {
            act.check()?;
        }
        Ok(step)
    }

    /// Returns whether the step asserts a result. Every scenario needs at least one such step.
    pub fn looks(&self) -> bool {
        match self {
            Self::Ask(_) | Self::Settle(_) | Self::Members(_) | Self::Roots(_) | Self::Traffic(_) => true,
            Self::Act(act) => matches!(&**act, Act::Start(start) if start.refused.is_some()),
        }
    }
}
