//! Runs conformance scenarios against a live deployment, which is a single URL served by any number
//! of replicas.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dayfly_conformance::act::{Act, Settings};
use dayfly_conformance::expectation::percent_encode;
use dayfly_conformance::http::{Answer, Request};
use dayfly_conformance::scenario::Scenario;
use dayfly_conformance::stage::{Runner, Stage};
use dayfly_conformance::step::{Ask, Step};
use dayfly_conformance::text::{Text, Variables};
use serde_json::{Value, json};

use super::own_keys::{CATALOGS, OwnKeys, catalog_and_name};
use crate::client::access::Access;
use crate::client::server::{Agents, Silence, send};

const ANSWER_BYTES_MAX: u64 = 64 << 20;
const CONNECT_MAX: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(100);
/// How long to wait for earlier writes to propagate when the session token has too many writers to
/// be used.
const SPREAD: Duration = Duration::from_secs(1);
/// Scenarios with a longer `advance` step are skipped, since it would sleep in real time.
const ADVANCE_MS_MAX: u64 = 6_000;
/// Scenarios that send a longer header are skipped, because HTTP servers limit header sizes.
const HEADER_BYTES_MAX: usize = 8 << 10;
/// The largest request body that every server is assumed to read fully before it responds.
const READ_BYTES: usize = 1 << 20;
/// Scenarios that start more replicas are skipped, because they test the cluster size itself.
const REPLICAS_MAX: usize = 8;
/// Page size for listing keys during cleanup.
const LISTED: usize = 1_000;
const LISTINGS_MAX: usize = 100;
const DELETED: usize = 100;
/// Codes of 503 errors that are temporary and are retried.
const PASSING: [&str; 3] = ["not_yet", "busy", "no_replica"];

pub struct Deployment {
    agents: Agents,
    /// The deployment's base URL, without `/v1/`.
    pub base: String,
    access: Access,
    /// Timeout for each response, and also for retrying temporary errors.
    patience: Duration,
    /// Unique key prefix of this conformance run. Contains only URL-safe characters.
    pub run: String,
    /// Session token that covers the current scenario's writes. Stored here because cleanup needs
    /// it after the scenario's backend is dropped.
    token: Mutex<Option<String>>,
    /// Paths of the views and triggers that this run may have created and must delete.
    defined: Mutex<BTreeSet<String>>,
}

impl Deployment {
    pub fn new(url: &str, access: Access, patience: Duration, run: String) -> Self {
        let agents = Agents::patient(patience, CONNECT_MAX.min(patience), &access);
        Self {
            agents,
            base: url.trim_end_matches('/').to_owned(),
            access,
            patience,
            run,
            token: Mutex::default(),
            defined: Mutex::default(),
        }
    }

    pub fn ask(&self, request: &Request) -> Result<Answer, Silence> {
        let builder = ureq::http::Request::builder().method(&*request.method);
        let builder = builder.uri(format!("{}{}", self.base, request.target()));
        let headers = request.headers.iter();
        let builder = headers.fold(builder, |builder, (name, value)| builder.header(name, value));
        let has_body = !request.body.is_empty() || !matches!(&*request.method, "GET" | "DELETE");
        let body = has_body.then_some(&*request.body);
        let mut response = send(self.agents.of(&self.base), &self.access, builder, body, self.patience)?;
        let body = response.body_mut().with_config().limit(ANSWER_BYTES_MAX).read_to_vec();
        let text = |value: &ureq::http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
        let headers = response.headers().iter().map(|(name, value)| (name.as_str().to_owned(), text(value))).collect();
        let body = body.map_err(|error| Silence::of(&error, self.patience))?;
        Ok(Answer { status: response.status().as_u16(), headers, body })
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
            let delete = Request { method: "DELETE".into(), path, ..Request::default() };
            let mut answer = self.ask_patiently(&with_token(&delete, after))?;
            if is_full(&answer) {
                answer = self.ask_patiently(&delete)?;
            }
            ensure!(matches!(answer.status, 204 | 503), "DELETE {}: {}", delete.path, answer.status);
            defined.pop_first();
        }
        Ok(())
    }

    fn ask_patiently(&self, request: &Request) -> Result<Answer, Silence> {
        let until = Instant::now() + self.patience;
        loop {
            let answer = self.ask(request)?;
            let passes = match answer.status {
                // Too Many Requests: the hosting platform is throttling.
                429 => true,
                503 => answer.code().is_ok_and(|code| PASSING.contains(&&*code)),
                _ => false,
            };
            if !passes || Instant::now() >= until {
                return Ok(answer);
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
            let query = format!("prefix={}&limit={LISTED}", percent_encode(prefix));
            let listing = Request { method: "GET".into(), path: "/v1/keys".into(), query, ..Request::default() };
            let listing = self.ask_patiently(&with_token(&listing, token.as_deref()))?;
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
            for keys in keys.chunks(DELETED) {
                let delete = deletion(keys, prefix)?;
                let answer = self.ask_patiently(&with_token(&delete, token.as_deref()))?;
                if is_full(&answer) {
                    token = None;
                    continue;
                }
                // Accept 503, such as an unconfirmed deletion. The next listing finds any remaining
                // keys.
                let text = String::from_utf8_lossy(&answer.body);
                ensure!(matches!(answer.status, 200 | 503), "{}: {text}", delete.path);
                token = answer.header("dayfly-context").map(str::to_owned).or(token);
                deleted += keys.len() as u64;
            }
        }
        bail!("keys remain after {LISTINGS_MAX} listings and {deleted} deletions")
    }
}

fn deletion(keys: &[Value], prefix: &str) -> Result<Request> {
    let mut operations = Vec::with_capacity(keys.len());
    for key in keys {
        // Never delete a key outside the test prefix, even if the server listed it.
        let is_own = key["key"].as_str().is_some_and(|name| name.starts_with(prefix));
        ensure!(is_own, "a listing of keys with the prefix {prefix:?} returned {key}");
        operations.push(json!({ "type": key["type"], "key": key["key"], "delete": true }));
    }
    let body = Value::from(operations).to_string().into_bytes();
    Ok(Request { method: "POST".into(), path: "/v1/batch".into(), body, ..Request::default() })
}

/// Runs scenarios against a deployment. They must run sequentially, because the key prefix comes
/// from a shared scenario counter.
pub struct DeploymentRunner {
    deployment: Arc<Deployment>,
    opened: AtomicU64,
}

impl DeploymentRunner {
    pub fn on(deployment: Arc<Deployment>) -> Self {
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

    fn refuses(&self, scenario: &Scenario) -> Option<String> {
        if scenario.config != Settings::default() {
            return Some("needs custom replica settings".to_owned());
        }
        if scenario.one_writer {
            return Some("needs the same writer to serve every request".to_owned());
        }
        let starts = |step: &Step| matches!(step, Step::Act(act) if matches!(&**act, Act::Start(_)));
        if scenario.steps.iter().filter(|line| starts(&line.step)).count() > REPLICAS_MAX {
            return Some("needs more replicas than the deployment may have".to_owned());
        }
        scenario.steps.iter().find_map(|line| refuses(&line.step)).map(str::to_owned)
    }

    fn seeds(&self, _scenario: &Scenario) -> u64 {
        1
    }

    fn open(&self, _scenario: &Scenario, _seed: u64) -> Result<Box<dyn Stage>> {
        self.opened.fetch_add(1, Ordering::Relaxed);
        *self.deployment.token() = None;
        Ok(Box::new(DeploymentStage {
            deployment: Arc::clone(&self.deployment),
            keys: OwnKeys::below(self.prefix()),
            labels: Vec::new(),
        }))
    }
}

fn refuses(step: &Step) -> Option<&'static str> {
    let act = match step {
        Step::Ask(ask) if has_header(ask, |value| value.len() > HEADER_BYTES_MAX) => {
            return Some("sends a header that exceeds the limits of HTTP servers");
        }
        // For example, Lambda passes headers in a JSON event, which cannot carry arbitrary bytes.
        Step::Ask(ask) if has_header(ask, |value| !value.is_ascii()) => {
            return Some("sends a non-ASCII header, which gateways do not forward");
        }
        Step::Ask(ask) if has_large_body(ask) => {
            return Some(
                "sends a large body, and the response can be lost if the server rejects it without reading it",
            );
        }
        Step::Ask(ask) if ask.status == 503 => return Some("expects a 503 response, which a client cannot provoke"),
        Step::Ask(ask) if expects_exact_session_token(ask) => {
            return Some("writes of other clients advance the session token");
        }
        Step::Ask(ask) if tells_of_itself(ask) => {
            return Some("checks a replica's status, which depends on other traffic");
        }
        Step::Ask(ask) if ask.path.string(&Variables::new()).is_ok_and(|path| CATALOGS.contains(&&*path)) => {
            return Some("lists all views or triggers, and the deployment may have others");
        }
        Step::Settle(settle) if settle.quiet => return Some("needs to know whether replicas are idle"),
        Step::Ask(_) | Step::Settle(_) => return None,
        Step::Members(_) => return Some("checks the member list, which the deployment controls"),
        Step::Roots(_) => return Some("compares the state digests of specific replicas"),
        Step::Traffic(_) => return Some("measures traffic between replicas"),
        Step::Act(act) => act,
    };
    match &**act {
        Act::Start(start) if !start.is_plain() => Some("needs control over how replicas start"),
        Act::Advance(advance) if advance.ms > ADVANCE_MS_MAX => Some("would take too long in real time"),
        Act::Start(_) | Act::Advance(_) => None,
        _ => Some("needs control over the replicas or the broker"),
    }
}

fn has_header(ask: &Ask, is_such: fn(&[u8]) -> bool) -> bool {
    ask.headers.values().any(|value| value.bytes(&Variables::new()).is_ok_and(|value| is_such(&value)))
}

/// Returns whether a step expects a specific session token, rather than just the presence of one.
fn expects_exact_session_token(ask: &Ask) -> bool {
    let is_wildcard = |expected: &Text| expected.string(&Variables::new()).is_ok_and(|text| text == "*");
    ask.shows.get("dayfly-context").is_some_and(|expected| !is_wildcard(expected))
}

fn has_large_body(ask: &Ask) -> bool {
    let body = ask.body.as_ref().and_then(|body| body.bytes(&Variables::new()).ok());
    body.is_some_and(|body| body.len() > READ_BYTES)
}

/// Returns whether a step asserts on `/v1/status` or `/v1/members`, beyond checking that the
/// replica has finished bootstrapping.
fn tells_of_itself(ask: &Ask) -> bool {
    let text = |text: &Text| text.string(&Variables::new()).unwrap_or_default();
    let path = text(&ask.path);
    let expects_little = ask.json.is_none()
        && ask.at_least.is_empty()
        && ask.at_most.is_empty()
        && ask.has.as_ref().is_none_or(|has| ["{}", r#"{"complete":true}"#].contains(&&*text(has)));
    ask.status < 400 && !expects_little && ["/v1/status", "/v1/members"].iter().any(|own| path.starts_with(own))
}

/// Returns a copy of `request` with the session token in `dayfly-after` and, unless it is a GET, in
/// `dayfly-context`. Headers that the request already has are not overwritten.
fn with_token(request: &Request, token: Option<&str>) -> Request {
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
/// would exceed the writer limit.
fn is_full(answer: &Answer) -> bool {
    answer.status == 400 && answer.code().is_ok_and(|code| code == "bad_context")
}

/// A test backend that maps every replica label of a scenario to the deployment's URL. Each request
/// carries the session token of the preceding writes, unless the scenario sets a different one, so
/// any replica can serve it.
struct DeploymentStage {
    deployment: Arc<Deployment>,
    keys: OwnKeys,
    labels: Vec<String>,
}

impl Stage for DeploymentStage {
    fn act(&mut self, act: &Act) -> Result<()> {
        match act {
            Act::Start(start) => self.labels.push(start.label.clone()),
            Act::Advance(advance) => thread::sleep(Duration::from_millis(advance.ms)),
            _ => bail!("a client cannot perform this step: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, _label: &str, request: &Request, _confirmed: bool) -> Result<Answer> {
        let outward = self.keys.outward(request);
        let token = self.deployment.token().clone();
        let asked = with_token(&outward, token.as_deref());
        let defines = request.method == "PUT" && catalog_and_name(&request.path).is_some();
        let is_new = defines && self.deployment.defined().insert(outward.path.clone());
        let mut answer = self.deployment.ask_patiently(&asked)?;
        if asked != outward && is_full(&answer) {
            thread::sleep(SPREAD);
            answer = self.deployment.ask_patiently(&outward)?;
        }
        if is_new && (400..500).contains(&answer.status) {
            self.deployment.defined().remove(&outward.path);
        }
        if let Some(token) = answer.header("dayfly-context") {
            *self.deployment.token() = Some(token.to_owned());
        }
        Ok(self.keys.inward(answer))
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
