//! The request and response of `POST /v1/group/reads` and `POST /v1/group/writes`, which carry many
//! independent calls.
//!
//! The calls share the group's access token, session token, freshness and confirmation. The kind is
//! in the path, because a host admits reads and writes by different rules.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Write as _;

use serde::Deserialize;
use serde_json::value::RawValue;

use super::{ApiCall, ApiResponse, CallKind, body, header};
use crate::error::{RequestError, quoted};
use crate::http::Request;
use crate::types::operation::Operation;

pub const READS_PATH: &str = "/v1/group/reads";
pub const WRITES_PATH: &str = "/v1/group/writes";
pub const CALLS_MAX: usize = 256;
/// The headers that belong to a call. All others belong to the group.
const CALL_HEADERS: [&str; 4] = ["idempotency-key", "dayfly-retry", "dayfly-observed", "prefer"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    Reads,
    Writes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub kind: GroupKind,
    pub calls: Vec<Request>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallBody<'b> {
    method: String,
    #[serde(borrow)]
    path: Cow<'b, str>,
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// Kept as text, so that an idempotency key names the same request in a group and alone.
    body: Option<&'b RawValue>,
}

/// Builds the response.
pub struct GroupResults {
    body: Vec<u8>,
}

/// Returns whether `request` is a group.
pub fn is_group(request: &Request) -> bool {
    request.method == "POST" && matches!(&*request.path, READS_PATH | WRITES_PATH)
}

impl Group {
    pub fn parse(request: &Request) -> Result<Self, RequestError> {
        let kind = if request.path == READS_PATH { GroupKind::Reads } else { GroupKind::Writes };
        if let Some(name) = header::find_any(&request.headers, &CALL_HEADERS[..3]) {
            return Err(RequestError::BadRequest(format!("the header {name} belongs to a call, not to its group")));
        }
        let calls = match serde_json::from_str::<Vec<&RawValue>>(body::text(request)?) {
            Ok(calls) => calls,
            Err(_) => return Err(body::validated_json(request).err().unwrap_or_else(|| malformed("it is no array"))),
        };
        if !(1..=CALLS_MAX).contains(&calls.len()) {
            return Err(malformed(&format!("it has {}", calls.len())));
        }
        let call = |(index, text)| parse_request(text).map_err(|why| malformed(&format!("call {index}: {why}")));
        Ok(Self { kind, calls: calls.into_iter().enumerate().map(call).collect::<Result<_, _>>()? })
    }

    /// Checks the right to each call. If any is missing, the error is a 200 response in which the
    /// other calls are not applied either. A replica thus never receives a forbidden call.
    pub fn authorize(&self, check: impl Fn(&Request) -> Result<(), RequestError>) -> Result<(), ApiResponse> {
        let check_call = |request| match check(request) {
            // The replica reports the error of an invalid call.
            Err(_) if self.kind.parse_call(request).is_err() => Ok(()),
            outcome => outcome,
        };
        let outcomes: Vec<_> = self.calls.iter().map(check_call).collect();
        if outcomes.iter().all(Result::is_ok) {
            return Ok(());
        }
        let mut results = GroupResults::default();
        for outcome in outcomes {
            results.push(&ApiResponse::error(&outcome.err().unwrap_or(RequestError::NotGrouped)));
        }
        Err(results.finish())
    }
}

impl GroupKind {
    /// Parses one call. An error concerns only that call.
    pub fn parse_call(self, request: &Request) -> Result<ApiCall, RequestError> {
        if let Some(name) = header::find_other(&request.headers, &CALL_HEADERS) {
            let names = CALL_HEADERS.join(", ");
            return Err(RequestError::BadRequest(format!("a call takes the headers {names}, not {}", quoted(name))));
        }
        if header::has_host_preference(&request.headers) {
            let reason = "the preferences confirm, outage and wait belong to the group, not to a call";
            return Err(RequestError::BadRequest(reason.into()));
        }
        // A nested group is never parsed, and a call cannot set its own scope.
        let call = if is_group(request) { None } else { Some(super::parse_unscoped(request)?) };
        call.filter(|call| !request.is_head() && self.accepts(&call.kind)).ok_or_else(|| {
            RequestError::BadRequest(match self {
                Self::Reads => format!("{READS_PATH} takes only the GET of a key, and POST /v1/read"),
                Self::Writes => format!("{WRITES_PATH} takes only the POST or DELETE of a key, and POST /v1/batch"),
            })
        })
    }

    fn accepts(self, call: &CallKind) -> bool {
        match call {
            CallKind::Read { .. } | CallKind::ReadMany(_) => self == Self::Reads,
            CallKind::Write { operations, .. } => {
                self == Self::Writes && !matches!(operations[..], [(.., Operation::Record(..))])
            }
            _ => false,
        }
    }
}

fn parse_request(text: &RawValue) -> Result<Request, String> {
    if !text.get().starts_with('{') {
        return Err("it is no object".to_owned());
    }
    let call: CallBody<'_> = serde_json::from_str(text.get()).map_err(|error| quoted(&error.to_string()))?;
    let (path, query) = call.path.split_once('?').unwrap_or((&call.path, ""));
    let headers = call.headers.into_iter().collect();
    let body = call.body.map_or_else(Vec::new, |body| body.get().into());
    Ok(Request { method: call.method, path: path.to_owned(), query: query.to_owned(), headers, body })
}

fn malformed(reason: &str) -> RequestError {
    RequestError::BadRequest(format!(
        "the body must be an array of 1 to {CALLS_MAX} objects with method, path, and optionally headers and body; \
        {reason}"
    ))
}

const OPENING: &[u8] = br#"{"results":["#;

impl Default for GroupResults {
    fn default() -> Self {
        Self { body: OPENING.to_vec() }
    }
}

impl GroupResults {
    pub fn bytes(&self) -> usize {
        self.body.len() - OPENING.len()
    }

    pub fn push(&mut self, response: &ApiResponse) {
        let separator = if self.bytes() == 0 { "" } else { "," };
        write!(self.body, r#"{separator}{{"status":{}"#, response.status).expect("writing to a Vec cannot fail");
        // A session token needs no escapes.
        if let Some((_, token)) = response.headers.iter().find(|(name, _)| name == "dayfly-context") {
            self.append(&[br#","context":""#, token.as_bytes(), b"\""]);
        }
        if !response.body.is_empty() {
            self.append(&[br#","body":"#, &response.body]);
        }
        self.body.push(b'}');
    }

    pub fn finish(mut self) -> ApiResponse {
        // Up to 0.2.0, a write could overtake one that was not applied.
        self.append(&[br#"],"ordered":true}"#]);
        ApiResponse::json(200, self.body)
    }

    fn append(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.body.extend_from_slice(part));
    }
}
