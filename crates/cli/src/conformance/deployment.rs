//! Runs conformance scenarios against a live deployment, which is a single URL served by any number
//! of replicas.

use std::collections::BTreeSet;
use std::io::{BufReader, Cursor};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::control::{ControlStep, ScenarioSettings};
use dayfly_conformance::expectation::percent_encode;
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::step::{CheckResponse, ScenarioStep};
use dayfly_conformance::stream::{StreamedBody, StreamingClient};
use dayfly_conformance::text::{Text, Variables};
use serde_json::{Value, json};

use super::namespace::{CATALOGS, KeyNamespace, catalog_and_name};
use crate::client::access::Access;
use crate::client::http::{Agents, TransportError, send};

const RESPONSE_BYTES_MAX: u64 = 64 << 20;
const CONNECT_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);
/// How long to sleep so that earlier writes reach all replicas. Used when the session token, which
/// normally provides read-your-writes, is rejected for listing too many writers.
const PROPAGATION_DELAY: Duration = Duration::from_secs(1);
/// Longest duration of an `advance` step, which moves the clock forward, in milliseconds. On a live
/// deployment the step has to sleep instead, so scenarios that advance further are skipped.
const ADVANCE_MS_MAX: u64 = 6_000;
/// Scenarios that send a longer header are skipped, because HTTP servers limit header sizes.
const HEADER_BYTES_MAX: usize = 8 << 10;
/// The largest request body that every server is assumed to read fully before it responds.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Maximum number of replicas that a scenario may start. Scenarios with more depend on the cluster
/// size, which a client cannot control, and are skipped.
const REPLICAS_MAX: usize = 8;
/// Page size for listing keys during cleanup.
const LIST_PAGE_KEYS: usize = 1_000;
const LISTINGS_MAX: usize = 100;
const DELETE_BATCH_KEYS: usize = 100;
/// Codes of 503 errors that are temporary and are retried.
const TRANSIENT_CODES: [&str; 3] = ["not_yet", "busy", "no_replica"];
/// Part of the message of the `not_yet` error for a pending counter lease.
const LEASE_PENDING: &str = "counter lease";

pub struct TestedDeployment {
    agents: Agents,
    /// The deployment's base URL, without `/v1/`.
    pub base: String,
    access: Access,
    /// Timeout for each response, and also for retrying temporary errors.
    timeout: Duration,
    /// Unique key prefix of this conformance run. Contains only URL-safe characters.
    pub run: String,
    /// Session token that covers the current scenario's writes. Stored here because cleanup needs
    /// it after the scenario's backend is dropped.
    token: Mutex<Option<String>>,
    /// Paths of the views and triggers that this run may have created and must delete.
    defined: Mutex<BTreeSet<String>>,
}

impl TestedDeployment {
    pub fn new(url: &str, access: Access, timeout: Duration, run: String) -> Self {
        let agents = Agents::with_timeouts(timeout, CONNECT_MAX.min(timeout), &access);
        Self {
            agents,
            base: url.trim_end_matches('/').to_owned(),
            access,
            timeout,
            run,
            token: Mutex::default(),
            defined: Mutex::default(),
        }
    }

    pub fn execute(&self, request: &TestRequest) -> Result<TestResponse, TransportError> {
        let (head, body) = self.open(request)?;
        self.read_body(head, body)
    }

    /// Sends a request, and returns as soon as the response headers have arrived.
    fn open(&self, request: &TestRequest) -> Result<(TestResponse, ureq::Body), TransportError> {
        let builder = ureq::http::Request::builder().method(&*request.method);
        let builder = builder.uri(format!("{}{}", self.base, request.target()));
        let headers = request.headers.iter();
        let builder = headers.fold(builder, |builder, (name, value)| builder.header(name, value));
        let has_body = !request.body.is_empty() || !matches!(&*request.method, "GET" | "DELETE");
        let body = has_body.then_some(&*request.body);
        let response = send(self.agents.of(&self.base), &self.access, builder, body, self.timeout)?;
        let text = |value: &ureq::http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let headers = response.headers().iter().map(|(name, value)| (name.as_str().to_owned(), text(value))).collect();
        Ok((TestResponse { status: response.status().as_u16(), headers, body: Vec::new() }, response.into_body()))
    }

    fn read_body(&self, head: TestResponse, mut body: ureq::Body) -> Result<TestResponse, TransportError> {
        let body = body.with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        Ok(TestResponse { body: body.map_err(|error| TransportError::of(&error, self.timeout))?, ..head })
    }

    fn token(&self) -> MutexGuard<'_, Option<String>> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn defined(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.defined.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn delete_definitions(&self, after: Option<&str>) -> Result<()> {
        let mut defined = self.defined();
        while let Some(path) = defined.first().cloned() {
            let delete = TestRequest { method: "DELETE".into(), path, ..TestRequest::default() };
            let mut response = self.execute_with_retries(&with_token(&delete, after))?;
            if is_token_full(&response) {
                response = self.execute_with_retries(&delete)?;
            }
            ensure!(matches!(response.status, 204 | 503), "DELETE {}: {}", delete.path, response.status);
            defined.pop_first();
        }
        Ok(())
    }

    fn execute_with_retries(&self, request: &TestRequest) -> Result<TestResponse, TransportError> {
        let until = Instant::now() + self.timeout;
        loop {
            let response = self.execute(request)?;
            if !is_transient(&response) || Instant::now() >= until {
                return Ok(response);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Deletes this run's views and triggers and all keys with `prefix`. Returns the number of
    /// deleted keys.
    ///
    /// `after` is a session token for the known writes to these keys. Different replicas may serve
    /// the listings, so cleanup ends only after two consecutive empty ones. Keys may remain after
    /// an error.
    pub fn delete_keys(&self, prefix: &str, after: Option<&str>) -> Result<u64> {
        // Delete triggers first, or they could recreate keys.
        self.delete_definitions(after)?;
        let mut token = after.map(str::to_owned);
        let (mut deleted, mut empty) = (0, 0);
        for _ in 0..LISTINGS_MAX {
            let query = format!("prefix={}&limit={LIST_PAGE_KEYS}", percent_encode(prefix));
            let listing =
                TestRequest { method: "GET".into(), path: "/v1/keys".into(), query, ..TestRequest::default() };
            let listing = self.execute_with_retries(&with_token(&listing, token.as_deref()))?;
            let text = String::from_utf8_lossy(&listing.body);
            ensure!(listing.status == 200, "GET /v1/keys: {} {text}", listing.status);
            let body = listing.json()?;
            let keys = body["keys"].as_array().filter(|keys| !keys.is_empty());
            let Some(keys) = keys else {
                empty += 1;
                if empty == 2 {
                    return Ok(deleted);
                }
                continue;
            };
            empty = 0;
            for keys in keys.chunks(DELETE_BATCH_KEYS) {
                let delete = deletion(keys, prefix)?;
                let response = self.execute_with_retries(&with_token(&delete, token.as_deref()))?;
                if is_token_full(&response) {
                    token = None;
                    continue;
                }
                // Accept a 503 response too, which can mean that the broker has not confirmed the
                // deletion yet. Any key that was not deleted appears in the next listing and is
                // deleted again.
                let text = String::from_utf8_lossy(&response.body);
                ensure!(matches!(response.status, 200 | 503), "{}: {text}", delete.path);
                token = response.header("dayfly-context").map(str::to_owned).or(token);
                deleted += keys.len() as u64;
            }
        }
        bail!("cleanup is incomplete: test keys remain after {LISTINGS_MAX} listings and {deleted} deletions")
    }
}

/// Returns whether a response is a temporary error that a correct host may send. A pending counter
/// lease is not: retrying it here would do the host's work, and hide that the host does not.
fn is_transient(response: &TestResponse) -> bool {
    match response.status {
        // Too Many Requests: the hosting platform is throttling.
        429 => true,
        503 => response.code().is_ok_and(|code| {
            let awaits_lease = response.header("dayfly-lease").is_some()
                || code == "not_yet" && String::from_utf8_lossy(&response.body).contains(LEASE_PENDING);
            TRANSIENT_CODES.contains(&&*code) && !awaits_lease
        }),
        _ => false,
    }
}

fn deletion(keys: &[Value], prefix: &str) -> Result<TestRequest> {
    let mut operations = Vec::with_capacity(keys.len());
    for key in keys {
        // Never delete a key outside the test prefix, even if the server listed it.
        let is_own = key["key"].as_str().is_some_and(|name| name.starts_with(prefix));
        ensure!(is_own, "a listing of keys with the prefix {prefix:?} returned {key}");
        operations.push(json!({ "type": key["type"], "key": key["key"], "delete": true }));
    }
    let body = Value::from(operations).to_string().into_bytes();
    Ok(TestRequest { method: "POST".into(), path: "/v1/batch".into(), body, ..TestRequest::default() })
}

/// Runs scenarios against a deployment. Scenarios must run one at a time, because the current key
/// prefix is derived from the number of scenarios started so far.
pub struct DeploymentRunner {
    deployment: Arc<TestedDeployment>,
    opened: AtomicU64,
}

impl DeploymentRunner {
    pub fn on(deployment: Arc<TestedDeployment>) -> Self {
        Self { deployment, opened: AtomicU64::new(0) }
    }

    pub fn clear(&self) -> Result<u64> {
        let token = self.deployment.token().clone();
        self.deployment.delete_keys(&self.prefix(), token.as_deref())
    }

    fn prefix(&self) -> String {
        format!("{}{}-", self.deployment.run, self.opened.load(Ordering::Relaxed))
    }
}

impl Runner for DeploymentRunner {
    fn name(&self) -> &'static str {
        "deployment"
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        if scenario.config != ScenarioSettings::default() {
            return Some("the scenario needs custom replica settings".to_owned());
        }
        if scenario.one_writer {
            return Some(
                "the scenario needs every request to be served by one replica with an unchanged writer id".to_owned(),
            );
        }
        let starts = |step: &ScenarioStep| matches!(step, ScenarioStep::Control(act) if matches!(&**act, ControlStep::StartReplica(_)));
        if scenario.steps.iter().filter(|line| starts(&line.step)).count() > REPLICAS_MAX {
            return Some("the scenario needs more replicas than the deployment may have".to_owned());
        }
        scenario.steps.iter().find_map(|line| skip_reason(&line.step)).map(str::to_owned)
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, _scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        self.opened.fetch_add(1, Ordering::Relaxed);
        *self.deployment.token() = None;
        Ok(Box::new(DeploymentBackend {
            deployment: Arc::clone(&self.deployment),
            keys: KeyNamespace::with_prefix(self.prefix()),
            labels: Vec::new(),
        }))
    }
}

fn skip_reason(step: &ScenarioStep) -> Option<&'static str> {
    let act = match step {
        ScenarioStep::CheckResponse(check) if has_header(check, |value| value.len() > HEADER_BYTES_MAX) => {
            return Some("the scenario sends a header that exceeds the limits of HTTP servers");
        }
        // Gateways may not forward non-ASCII headers. Lambda, for example, passes headers in a JSON
        // event, which cannot carry arbitrary bytes.
        ScenarioStep::CheckResponse(check) if has_header(check, |value| !value.is_ascii()) => {
            return Some("the scenario sends a non-ASCII header, which gateways do not forward");
        }
        ScenarioStep::CheckResponse(check) if has_large_body(check) => {
            return Some(
                "the scenario sends a large body, and the response can be lost if the server rejects the body unread",
            );
        }
        ScenarioStep::CheckResponse(check) if check.status == 503 && !check.waits() => {
            return Some("the scenario expects a 503 response, which a client cannot trigger");
        }
        ScenarioStep::CheckResponse(check) if expects_exact_session_token(check) => {
            return Some("the scenario checks a session token, which writes by other clients would change");
        }
        ScenarioStep::CheckResponse(check) if checks_replica_status(check) => {
            return Some("the scenario checks a replica's status, which depends on other traffic");
        }
        ScenarioStep::CheckResponse(check)
            if check.path.string(&Variables::new()).is_ok_and(|path| CATALOGS.contains(&&*path)) =>
        {
            return Some("the scenario lists all views or triggers, and the deployment may have others");
        }
        ScenarioStep::Settle(settle) if settle.quiet => {
            return Some("the scenario needs to know whether replicas are idle");
        }
        ScenarioStep::CheckResponse(_) | ScenarioStep::Settle(_) => return None,
        ScenarioStep::CheckMembers(_) => {
            return Some("the scenario checks the member list, which the deployment controls");
        }
        ScenarioStep::CheckDigests(_) => return Some("the scenario compares the state digests of specific replicas"),
        ScenarioStep::CheckTraffic(_) => return Some("measures traffic between replicas"),
        ScenarioStep::Control(act) => act,
    };
    match &**act {
        ControlStep::StartReplica(start) if !start.has_only_defaults() => {
            Some("the scenario needs control over how replicas start")
        }
        ControlStep::AdvanceTime(advance) if advance.ms > ADVANCE_MS_MAX => {
            Some("the scenario would take too long in real time")
        }
        ControlStep::StartReplica(_) | ControlStep::AdvanceTime(_) => None,
        _ => Some("the scenario needs control over the replicas or the broker"),
    }
}

fn has_header(check: &CheckResponse, predicate: fn(&[u8]) -> bool) -> bool {
    check.headers.values().any(|value| value.bytes(&Variables::new()).is_ok_and(|value| predicate(&value)))
}

/// Returns whether a step expects a specific session token, rather than just the presence of one.
fn expects_exact_session_token(check: &CheckResponse) -> bool {
    let is_wildcard = |expected: &Text| expected.string(&Variables::new()).is_ok_and(|text| text == "*");
    check.shows.get("dayfly-context").is_some_and(|expected| !is_wildcard(expected))
}

fn has_large_body(check: &CheckResponse) -> bool {
    let body = check.body.as_ref().and_then(|body| body.bytes(&Variables::new()).ok());
    body.is_some_and(|body| body.len() > BODY_BYTES_MAX)
}

/// Returns whether a step asserts on `/v1/status` or `/v1/members`, beyond checking that the
/// replica has finished bootstrapping.
fn checks_replica_status(check: &CheckResponse) -> bool {
    let text = |text: &Text| text.string(&Variables::new()).unwrap_or_default();
    let path = text(&check.path);
    let expects_little = check.json.is_none()
        && check.at_least.is_empty()
        && check.at_most.is_empty()
        && check.has.as_ref().is_none_or(|has| ["{}", r#"{"complete":true}"#].contains(&&*text(has)));
    check.status < 400 && !expects_little && ["/v1/status", "/v1/members"].iter().any(|own| path.starts_with(own))
}

/// Returns a copy of `request` with the session token in `dayfly-after` and, unless it is a GET, in
/// `dayfly-context`. Headers that the request already has are not overwritten.
fn with_token(request: &TestRequest, token: Option<&str>) -> TestRequest {
    let mut request = request.clone();
    let names = if request.method == "GET" { &["dayfly-after"][..] } else { &["dayfly-after", "dayfly-context"] };
    let Some(token) = token else { return request };
    for name in names {
        if !request.headers.iter().any(|(other, _)| other.eq_ignore_ascii_case(name)) {
            request.headers.push(((*name).to_owned(), token.to_owned()));
        }
    }
    request
}

/// Returns whether a write was rejected with `bad_context`, which happens when its session token
/// would list more writer ids than a token can hold.
fn is_token_full(response: &TestResponse) -> bool {
    response.status == 400 && response.code().is_ok_and(|code| code == "bad_context")
}

/// A test backend that maps every replica label of a scenario to the deployment's URL. Each request
/// carries the session token of the preceding writes, unless the scenario sets a different one, so
/// any replica can serve it.
struct DeploymentBackend {
    deployment: Arc<TestedDeployment>,
    keys: KeyNamespace,
    labels: Vec<String>,
}

impl TestBackend for DeploymentBackend {
    fn act(&mut self, act: &ControlStep) -> Result<()> {
        match act {
            ControlStep::StartReplica(start) => self.labels.push(start.label.clone()),
            ControlStep::AdvanceTime(advance) => thread::sleep(Duration::from_millis(advance.ms)),
            _ => bail!("a client cannot perform this step: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, _label: &str, request: &TestRequest, _confirmed: bool) -> Result<TestResponse> {
        let prefixed = self.keys.prefix_request(request);
        let token = self.deployment.token().clone();
        let with_session = with_token(&prefixed, token.as_deref());
        let defines = request.method == "PUT" && catalog_and_name(&request.path).is_some();
        let is_new = defines && self.deployment.defined().insert(prefixed.path.clone());
        let mut response = self.deployment.execute_with_retries(&with_session)?;
        if with_session != prefixed && is_token_full(&response) {
            thread::sleep(PROPAGATION_DELAY);
            response = self.deployment.execute_with_retries(&prefixed)?;
        }
        if is_new && (400..500).contains(&response.status) {
            self.deployment.defined().remove(&prefixed.path);
        }
        if let Some(token) = response.header("dayfly-context") {
            *self.deployment.token() = Some(token.to_owned());
        }
        Ok(self.keys.strip_response(response))
    }

    fn client(&mut self, _label: &str) -> Result<Box<dyn StreamingClient>> {
        Ok(Box::new(DeploymentClient { deployment: Arc::clone(&self.deployment), keys: self.keys.clone() }))
    }

    fn settle(&mut self, _within_ms: u64, _quiet: bool) -> Result<Vec<Vec<String>>> {
        Ok(vec![self.labels.clone()])
    }

    fn awake(&self) -> Vec<String> {
        self.labels.clone()
    }

    fn name_of(&self, _label: &str) -> Result<Option<String>> {
        Ok(None)
    }

    fn labels(&self) -> Vec<String> {
        self.labels.clone()
    }
}

/// Opens long polls and event streams, with the scenario's key prefix and session token.
struct DeploymentClient {
    deployment: Arc<TestedDeployment>,
    keys: KeyNamespace,
}

impl StreamingClient for DeploymentClient {
    fn open(&mut self, request: &TestRequest) -> Result<(TestResponse, StreamedBody)> {
        let request = with_token(&self.keys.prefix_request(request), self.deployment.token().as_deref());
        let until = Instant::now() + self.deployment.timeout;
        loop {
            let (head, body) = self.deployment.open(&request)?;
            if head.status == 200 {
                return Ok((head, Box::new(BufReader::new(body.into_reader()))));
            }
            let response = self.deployment.read_body(head.clone(), body)?;
            // Waiting while the response is `not_yet` is the host's job.
            let is_not_yet = response.code().is_ok_and(|code| code == "not_yet");
            if is_not_yet || !is_transient(&response) || Instant::now() >= until {
                return Ok((head, Box::new(Cursor::new(response.body))));
            }
            thread::sleep(PAUSE);
        }
    }

    fn restore_names(&self, response: TestResponse) -> TestResponse {
        self.keys.strip_everywhere(response)
    }
}
