//! The request and response of `POST /v1/group/KIND`, which carries many independent calls.
//!
//! The calls share the group's access token, session token, freshness and confirmation. The kind is
//! in the path, because a host admits reads and writes by different rules.

use super::{ApiCall, ApiResponse, CallKind, body, group_body, header};
use crate::error::{RequestError, quoted};
use crate::http::Request;
use crate::types::operation::Operation;

pub const READS_PATH: &str = "/v1/group/reads";
pub const WRITES_PATH: &str = "/v1/group/writes";
pub const MIXED_PATH: &str = "/v1/group/mixed";
pub const CALLS_MAX: usize = 1_024;
/// The headers that belong to a call. All others belong to the group.
const CALL_HEADERS: [&str; 4] = ["idempotency-key", "dayfly-retry", "dayfly-observed", "prefer"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    Reads,
    Writes,
    /// Reads and writes. A host admits it as a write.
    Mixed,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    pub kind: GroupKind,
    pub calls: Vec<Request>,
}

/// Builds the response.
#[derive(Default)]
pub struct GroupResults {
    body: Vec<u8>,
}

impl Group {
    pub fn parse(request: &Request) -> Result<Self, RequestError> {
        let kind = GroupKind::of(request).ok_or(RequestError::NoSuchPath)?;
        if let Some(name) = header::find_any(&request.headers, &CALL_HEADERS[..3]) {
            return Err(RequestError::BadRequest(format!("the header {name} belongs to a call, not to its group")));
        }
        let Some(calls) = group_body::parse(body::text(request)?) else {
            let reason = group_body::describe_invalid_call(body::validated_json(request)?);
            return Err(malformed(reason.as_deref().unwrap_or("it is no array")));
        };
        if !(1..=CALLS_MAX).contains(&calls.len()) {
            return Err(malformed(&format!("it has {}", calls.len())));
        }
        Ok(Self { kind, calls })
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
            results.push(ApiResponse::error(&outcome.err().unwrap_or(RequestError::NotGrouped)));
        }
        Err(results.finish())
    }
}

impl GroupKind {
    pub fn of(request: &Request) -> Option<Self> {
        match (&*request.method, &*request.path) {
            ("POST", READS_PATH) => Some(Self::Reads),
            ("POST", WRITES_PATH) => Some(Self::Writes),
            ("POST", MIXED_PATH) => Some(Self::Mixed),
            _ => None,
        }
    }

    pub fn has_reads(self) -> bool {
        self != Self::Writes
    }

    pub fn has_writes(self) -> bool {
        self != Self::Reads
    }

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
        if Self::of(request).is_some() {
            return Err(self.unsupported_call());
        }
        let call = super::parse_unscoped(request);
        let is_unsupported = call.as_ref().is_ok_and(|call| request.is_head() || !self.accepts(&call.kind));
        if is_unsupported { Err(self.unsupported_call()) } else { call }
    }

    fn unsupported_call(self) -> RequestError {
        RequestError::BadRequest(match self {
            Self::Reads => format!("{READS_PATH} takes only the GET of a key, and POST /v1/read"),
            Self::Writes => format!("{WRITES_PATH} takes only the POST or DELETE of a key, and POST /v1/batch"),
            Self::Mixed => format!("{MIXED_PATH} takes only the calls of {READS_PATH} and {WRITES_PATH}"),
        })
    }

    fn accepts(self, call: &CallKind) -> bool {
        match call {
            CallKind::Read { .. } | CallKind::ReadMany(_) => self.has_reads(),
            CallKind::Write { operations, .. } => {
                self.has_writes() && !matches!(operations[..], [(.., Operation::Record(..))])
            }
            _ => false,
        }
    }
}

fn malformed(reason: &str) -> RequestError {
    RequestError::BadRequest(format!(
        "the body must be an array of 1 to {CALLS_MAX} objects with method, path, and optionally headers and body; \
        {reason}"
    ))
}

impl GroupResults {
    pub fn bytes(&self) -> usize {
        self.body.len()
    }

    pub fn push(&mut self, response: ApiResponse) {
        let separator = if self.bytes() == 0 { "" } else { "," };
        self.append(&[separator.as_bytes(), br#"{"status":"#]);
        serde_json::to_writer(&mut self.body, &response.status).expect("writing to a Vec cannot fail");
        // A session token needs no escapes.
        if let Some((_, token)) = response.headers.iter().find(|(name, _)| name == "dayfly-context") {
            self.append(&[br#","context":""#, token.as_bytes(), b"\""]);
        }
        if !response.body.is_empty() {
            self.append(&[br#","body":"#]);
            self.append_body(response.body);
        }
        self.body.push(b'}');
    }

    pub fn finish(mut self) -> ApiResponse {
        self.body.splice(..0, *br#"{"results":["#);
        self.append(&[br#"],"ordered":true}"#]);
        ApiResponse::json(200, self.body)
    }

    /// WebAssembly memory never shrinks, so this keeps the larger of the two buffers.
    fn append_body(&mut self, mut body: Vec<u8>) {
        if body.len() <= self.body.capacity() {
            return self.append(&[&body]);
        }
        body.splice(..0, std::mem::take(&mut self.body));
        self.body = body;
    }

    fn append(&mut self, parts: &[&[u8]]) {
        parts.iter().for_each(|part| self.body.extend_from_slice(part));
    }
}
