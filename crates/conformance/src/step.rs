//! The steps of a scenario: requests with expected responses, control steps, and assertions about
//! the cluster. `scenarios/README.md` documents their syntax.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::control::ControlStep;
use crate::text::Text;

/// A single step of a conformance scenario.
#[derive(Clone, Debug)]
pub enum ScenarioStep {
    /// Sends an HTTP request and checks the response.
    CheckResponse(Box<CheckResponse>),
    /// Controls a replica, the network or the broker.
    Control(Box<ControlStep>),
    /// Waits for the replicas to converge, then checks that they return the same data.
    Settle(Settle),
    /// Checks the member states that a replica reports.
    CheckMembers(CheckMembers),
    /// Compares the replicas' state digests immediately, without waiting for convergence.
    CheckDigests(CheckDigests),
    /// Checks how much traffic the broker has delivered since the last `mark` step.
    CheckTraffic(CheckTraffic),
}

/// An HTTP request and the expectations about its response.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckResponse {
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
    /// Name of an event stream, which is opened on first use. The expectations then apply to its
    /// next event.
    pub stream: Option<String>,
    /// The minimum time for which the host must hold the request, in milliseconds.
    pub held_ms: Option<u64>,
    /// Requests to send while this one is held. Only the last of them may cause its response.
    #[serde(skip)]
    pub meanwhile: Vec<CheckResponse>,
}

impl CheckResponse {
    /// Returns whether the step checks a long poll or an event stream.
    pub fn waits(&self) -> bool {
        self.stream.is_some() || self.held_ms.is_some() || !self.meanwhile.is_empty()
    }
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
pub struct CheckMembers {
    /// The expected state of each replica, by label: `awake`, `dormant` or `gone`. A replica that
    /// is missing from the member list counts as `gone`.
    #[serde(rename = "members")]
    pub states: BTreeMap<String, String>,
    /// Label of the replica to query, or `*` for all awake replicas.
    pub on: String,
    /// If set, the expected number of members that are not `gone`.
    pub count: Option<usize>,
}

/// Parameters of a `roots` step, which compares state digests.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckDigests {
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
pub struct CheckTraffic {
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

type StepParser = fn(toml::Table) -> Result<ScenarioStep>;

/// The verbs that identify a step in TOML, each with its parser. A step must have exactly one verb.
const VERBS: [(&str, StepParser); 30] = [
    ("get", |table| parse_request(table, "get")),
    ("post", |table| parse_request(table, "post")),
    ("put", |table| parse_request(table, "put")),
    ("delete", |table| parse_request(table, "delete")),
    ("request", |table| parse_request(table, "request")),
    ("start", |table| Ok(act(ControlStep::StartReplica(Box::new(table.try_into()?))))),
    ("freeze", |table| Ok(act(ControlStep::Freeze(table.try_into()?)))),
    ("thaw", |table| Ok(act(ControlStep::Thaw(table.try_into()?)))),
    ("kill", |table| Ok(act(ControlStep::Kill(table.try_into()?)))),
    ("leave", |table| Ok(act(ControlStep::Leave(table.try_into()?)))),
    ("advance", |table| Ok(act(ControlStep::AdvanceTime(table.try_into()?)))),
    ("deliver", |table| Ok(act(ControlStep::Deliver(table.try_into()?)))),
    ("partition", |table| Ok(act(ControlStep::Partition(table.try_into()?)))),
    ("heal", |table| Ok(act(ControlStep::Heal(table.try_into()?)))),
    ("drop", |table| Ok(act(ControlStep::DeliveryFault(table.try_into()?)))),
    ("duplicate", |table| Ok(act(ControlStep::DeliveryFault(table.try_into()?)))),
    ("delay", |table| Ok(act(ControlStep::DeliveryFault(table.try_into()?)))),
    ("reorder", |table| Ok(act(ControlStep::Reorder(table.try_into()?)))),
    ("broker", |table| Ok(act(ControlStep::SetBrokerMode(table.try_into()?)))),
    ("inject", |table| Ok(act(ControlStep::Inject(table.try_into()?)))),
    ("mangle", |table| Ok(act(ControlStep::Mangle(table.try_into()?)))),
    ("save", |table| Ok(act(ControlStep::Save(table.try_into()?)))),
    ("spoil", |table| Ok(act(ControlStep::CorruptCheckpoint(table.try_into()?)))),
    ("clock", |table| Ok(act(ControlStep::ShiftClock(table.try_into()?)))),
    ("unbind", |table| Ok(act(ControlStep::Unbind(table.try_into()?)))),
    ("mark", |table| Ok(act(ControlStep::ResetTraffic(table.try_into()?)))),
    ("settle", |table| Ok(ScenarioStep::Settle(table.try_into()?))),
    ("members", |table| Ok(ScenarioStep::CheckMembers(table.try_into()?))),
    ("roots", |table| Ok(ScenarioStep::CheckDigests(table.try_into()?))),
    ("traffic", |table| Ok(ScenarioStep::CheckTraffic(table.try_into()?))),
];

fn act(act: ControlStep) -> ScenarioStep {
    ScenarioStep::Control(Box::new(act))
}

fn parse_request(mut table: toml::Table, verb: &str) -> Result<ScenarioStep> {
    ensure!(
        !table.contains_key("method"),
        "`method` is not allowed: use the HTTP method as the field name (such as `get`), or set `request` to it"
    );
    let target = table.remove(verb).context("internal error: the field that names the step's action is missing")?;
    if verb == "request" {
        table.insert("method".to_owned(), target);
    } else {
        ensure!(!table.contains_key("path"), "`path` is not allowed: put the path in the value of `{verb}`");
        table.insert("method".to_owned(), verb.to_uppercase().into());
        table.insert("path".to_owned(), target);
    }
    let meanwhile: Option<Vec<toml::Table>> = table.remove("meanwhile").map(toml::Value::try_into).transpose()?;
    let mut step: CheckResponse = table.try_into()?;
    for table in meanwhile.unwrap_or_default() {
        let ScenarioStep::CheckResponse(request) = ScenarioStep::parse(table)? else {
            bail!("`meanwhile` may contain only requests")
        };
        step.meanwhile.push(*request);
    }
    ensure!(
        !step.waits() || step.to != "*" && !step.eventually,
        "`stream`, `held_ms` and `meanwhile` need a single replica in `to`, and exclude `eventually`"
    );
    let checks_body = step.value.is_some()
        || !step.one_of.is_empty()
        || step.json.is_some()
        || step.has.is_some()
        || !step.at_least.is_empty()
        || !step.at_most.is_empty();
    ensure!((step.status >= 400) == step.error.is_some(), "`error` must be set if and only if `status` is 400 or more");
    ensure!(
        step.status < 400 || !checks_body,
        "check an error response with `error` and `message`, not with body expectations"
    );
    ensure!(step.status >= 400 || step.message.is_none(), "`message` requires `error`");
    ensure!(
        step.method != "GET" || step.status >= 304 || checks_body,
        "a successful GET must have an expectation about the response body"
    );
    Ok(ScenarioStep::CheckResponse(Box::new(step)))
}

impl ScenarioStep {
    /// Parses and validates a step from its TOML table.
    pub fn parse(table: toml::Table) -> Result<Self> {
        let verbs: Vec<_> = VERBS.iter().filter(|(verb, _)| table.contains_key(*verb)).collect();
        let [(_, read)] = verbs[..] else {
            let known: Vec<_> = VERBS.iter().map(|(verb, _)| *verb).collect();
            bail!("a step must have exactly one of these action fields: {}", known.join(", "));
        };
        let step = read(table)?;
        if let Self::Control(act) = &step {
            act.check()?;
        }
        Ok(step)
    }

    /// Returns whether the step asserts a result. Every scenario needs at least one such step.
    pub fn is_assertion(&self) -> bool {
        match self {
            Self::CheckResponse(_)
            | Self::Settle(_)
            | Self::CheckMembers(_)
            | Self::CheckDigests(_)
            | Self::CheckTraffic(_) => true,
            Self::Control(act) => matches!(&**act, ControlStep::StartReplica(start) if start.refused.is_some()),
        }
    }
}
