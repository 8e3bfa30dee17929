//! Executes a scenario on a test backend. Each response is checked against the general API rules
//! and the step's expectations.

mod waiting;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::backend::{Runner, TestBackend};
use crate::control::{AdvanceTime, ControlStep};
use crate::expectation::{check, check_form, json_body, percent_encode};
use crate::http::{TestRequest, TestResponse};
use crate::scenario::ConformanceScenario;
use crate::step::{CheckDigests, CheckMembers, CheckResponse, CheckTraffic, ScenarioStep, Settle};
use crate::stream::ScenarioStream;
use crate::text::Variables;

/// After a `settle` step, replicas are compared key by key only if they have at most this many
/// keys.
const KEYS_COMPARED_MAX: usize = 2_000;

/// Maximum number of pages to read from a listing. Beyond this, pagination is assumed to loop.
const PAGES_MAX: usize = 1_000;

/// How long a `members` step waits for membership changes to propagate on a real-time backend.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);

/// Number of attempts for a step marked `eventually`. At `TRY_MS` each, they span one minute.
const TRIES: usize = 600;
const TRY_MS: u64 = 100;

/// Runs the scenario once per seed, or only with `DAYFLY_TEST_SEED` if that is set. An error
/// identifies the failing seed and step.
pub fn run_scenario(runner: &dyn Runner, scenario: &ConformanceScenario) -> Result<()> {
    let only: Option<u64> = std::env::var("DAYFLY_TEST_SEED").ok().and_then(|text| text.parse().ok());
    let seeds = only.map_or(0..runner.seeds(scenario), |seed| seed..seed + 1);
    for seed in seeds {
        let backend = runner.open(scenario, seed)?;
        let mut executor = ScenarioExecutor { backend, variables: Variables::new(), streams: BTreeMap::new() };
        let result = scenario.steps.iter().enumerate().try_for_each(|(number, line)| {
            let place = || format!("seed {seed}, step {}: {{ {} }}\n", number + 1, line.text);
            executor.step(&line.step).with_context(place)
        });
        executor.streams.clear();
        // After a failure, drop the backend instead of closing it, so that it is not reused.
        let closed = if result.is_ok() { executor.backend.close() } else { Ok(()) };
        result.with_context(|| format!("{}: {}\n", scenario.file, scenario.checks))?;
        closed.with_context(|| format!("{}: seed {seed}: closing the test backend failed", scenario.file))?;
    }
    Ok(())
}

struct ScenarioExecutor {
    backend: Box<dyn TestBackend>,
    variables: Variables,
    /// The open event streams, by name.
    streams: BTreeMap<String, ScenarioStream>,
}

impl ScenarioExecutor {
    fn step(&mut self, step: &ScenarioStep) -> Result<()> {
        match step {
            ScenarioStep::CheckResponse(check) => self.request_step(check),
            ScenarioStep::Control(act) => self.act(act),
            ScenarioStep::Settle(settle) => self.settle(settle),
            ScenarioStep::CheckMembers(members) => self.members(members),
            ScenarioStep::CheckDigests(roots) => self.roots(roots),
            ScenarioStep::CheckTraffic(traffic) => self.traffic(traffic),
        }
    }

    fn act(&mut self, act: &ControlStep) -> Result<()> {
        self.backend.act(act)?;
        for label in self.backend.labels() {
            if let Some(name) = self.backend.name_of(&label)? {
                self.variables.insert(label, name);
            }
        }
        Ok(())
    }

    /// Resolves the target of a step to replica labels. `*` means all awake replicas.
    fn target_labels(&self, to: &str) -> Result<Vec<String>> {
        let labels = if to == "*" { self.backend.awake() } else { vec![to.to_owned()] };
        ensure!(!labels.is_empty(), "no replica is awake");
        Ok(labels)
    }

    fn request_step(&mut self, step: &CheckResponse) -> Result<()> {
        if step.eventually { self.check_eventually(step) } else { self.check_request(step) }
    }

    fn check_eventually(&mut self, step: &CheckResponse) -> Result<()> {
        for _ in 1..TRIES {
            if self.check_request(step).is_ok() {
                return Ok(());
            }
            self.backend.act(&ControlStep::AdvanceTime(AdvanceTime { ms: TRY_MS }))?;
        }
        self.check_request(step)
    }

    fn check_request(&mut self, step: &CheckResponse) -> Result<()> {
        let path = step.path.string(&self.variables)?;
        let (before, query) = path.split_once('?').unwrap_or((&path, ""));
        let mut request = TestRequest {
            method: step.method.clone(),
            path: before.to_owned(),
            query: query.to_owned(),
            headers: Vec::new(),
            body: Vec::new(),
        };
        for (name, value) in &step.headers {
            request.headers.push((name.clone(), value.string(&self.variables)?));
        }
        if let Some(body) = &step.body {
            request.body = body.bytes(&self.variables)?;
        }
        let mut earlier: Option<(String, Vec<u8>)> = None;
        for label in self.target_labels(&step.to)? {
            let response = if step.waits() {
                self.await_response(step, &request)?
            } else {
                self.exchange(&label, &request, step.confirmed)?
            };
            check(step, &path, &response, &self.variables).with_context(|| describe_response(&label, &response))?;
            if step.to == "*" && step.status == 200 && step.has.is_none() {
                let (first, body) = earlier.get_or_insert_with(|| (label.clone(), response.body.clone()));
                ensure!(
                    *body == response.body,
                    "{first} and {label} returned different responses: {}",
                    describe_response(&label, &response)
                );
            }
            self.capture_variables(step, &response)?;
        }
        Ok(())
    }

    /// Sends a request and checks the rules that apply to every response. On a backend without
    /// background activity, also checks that a read or a rejected request leaves the state digest
    /// unchanged.
    fn exchange(&mut self, label: &str, request: &TestRequest, confirmed: bool) -> Result<TestResponse> {
        // Record the state digest, to check below that a read or rejected request leaves it
        // unchanged. Skip this if the request waits for a broker confirm: time advances during the
        // wait, so other writes could change the digest.
        let before = if self.backend.is_paused_between_calls() && !confirmed { Some(self.root(label)?) } else { None };
        let response = self.backend.request(label, request, confirmed)?;
        check_form(&response, self.backend.name_of(label)?.as_deref())
            .with_context(|| describe_response(label, &response))?;
        let may_write = matches!(request.method.as_str(), "POST" | "PUT" | "DELETE")
            && !matches!(&*request.path, "/v1/read" | "/v1/watch" | "/v1/group/reads");
        let writes = may_write && response.status < 400;
        if writes {
            ensure!(
                response.header("dayfly-context").is_some(),
                "the response to a write has no dayfly-context header: {}",
                describe_response(label, &response)
            );
        } else if let Some(before) = before {
            let after = self.root(label)?;
            ensure!(
                before == after,
                "a read or rejected request changed the state digest from {before} to {after}: {}",
                describe_response(label, &response)
            );
        }
        Ok(response)
    }

    fn capture_variables(&mut self, step: &CheckResponse, response: &TestResponse) -> Result<()> {
        for (variable, source) in &step.keep {
            let value = if source.starts_with('/') {
                let body = json_body(response)?;
                match body.pointer(source) {
                    Some(Value::String(text)) => text.clone(),
                    Some(other) => other.to_string(),
                    None => bail!("the response body has no value at the JSON pointer {source}: {body}"),
                }
            } else {
                response
                    .header(source)
                    .with_context(|| format!("the response has no {source} header to save in a variable"))?
                    .to_owned()
            };
            self.variables.insert(variable.clone(), value);
        }
        Ok(())
    }

    /// Sends a GET request to a replica and returns the JSON body. Fails unless the status is 200.
    fn read(&mut self, label: &str, path: &str, query: &str) -> Result<Value> {
        let request = TestRequest {
            method: "GET".to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
            ..TestRequest::default()
        };
        let response = self.backend.request(label, &request, false)?;
        ensure!(response.status == 200, "GET {path}?{query}: {}", describe_response(label, &response));
        check_form(&response, self.backend.name_of(label)?.as_deref())
            .with_context(|| describe_response(label, &response))?;
        json_body(&response)
    }

    fn root(&mut self, label: &str) -> Result<String> {
        let status = self.read(label, "/v1/status", "")?;
        Ok(status["root"].as_str().context("the status response has no `root` field")?.to_owned())
    }

    /// Reads all pages of a listing, and concatenates the arrays in their `field`.
    fn list(&mut self, label: &str, path: &str, field: &str) -> Result<Vec<Value>> {
        let mut all = Vec::new();
        let mut query = String::new();
        for _ in 0..PAGES_MAX {
            let page = self.read(label, path, &query)?;
            all.extend_from_slice(page[field].as_array().with_context(|| format!("no {field} in {page}"))?);
            match page.get("next") {
                None => return Ok(all),
                Some(next) => {
                    let next = next.as_str().context("the pagination cursor `next` in the response is not a string")?;
                    query = format!("after={}", percent_encode(next));
                }
            }
        }
        bail!("the pagination of {path} does not terminate")
    }

    fn settle(&mut self, settle: &Settle) -> Result<()> {
        let groups = self.backend.settle(settle.within_ms, settle.quiet)?;
        match self.compare_contents(groups) {
            // A read may have reached a replica that still lagged behind those that have settled.
            Err(_) if self.backend.has_hidden_replicas() => {
                let groups = self.backend.settle(settle.within_ms, settle.quiet)?;
                self.compare_contents(groups)
            }
            compared => compared,
        }
    }

    fn compare_contents(&mut self, groups: Vec<Vec<String>>) -> Result<()> {
        for group in groups {
            let mut contents: Option<(String, BTreeMap<String, Value>)> = None;
            for label in group {
                let Some(here) = self.contents(&label)? else { break };
                let (first, there) = contents.get_or_insert_with(|| (label.clone(), here.clone()));
                if *there != here {
                    let differs = |key: &&String| there.get(*key) != here.get(*key);
                    let key = there.keys().chain(here.keys()).find(differs);
                    let values = key.map(|key| [there.get(key), here.get(key)]);
                    bail!("{first} and {label} have equal state digests but differ at {key:?}: {values:?}");
                }
            }
        }
        Ok(())
    }

    /// Reads every key of a replica into a map by path. Returns `None` if there are more than
    /// `KEYS_COMPARED_MAX` keys.
    fn contents(&mut self, label: &str) -> Result<Option<BTreeMap<String, Value>>> {
        let keys = self.list(label, "/v1/keys", "keys")?;
        if keys.len() > KEYS_COMPARED_MAX {
            return Ok(None);
        }
        let mut contents = BTreeMap::new();
        for key in keys {
            let kind = key["type"].as_str().context("a listed key has no type")?;
            let name = key["key"].as_str().context("a listed key has no name")?;
            let path = format!("/v1/data/{kind}/{}", percent_encode(name));
            let value = self.read(label, &path, "")?;
            ensure!(contents.insert(path, value).is_none(), "{label} lists {key} twice");
        }
        Ok(Some(contents))
    }

    fn members(&mut self, expected: &CheckMembers) -> Result<()> {
        let until = Instant::now() + MEMBERSHIP_TIMEOUT;
        loop {
            // Membership can lag even after the state digests agree, so retry on real-time
            // backends.
            match self.check_members(expected) {
                Err(_) if !self.backend.is_paused_between_calls() && Instant::now() < until => {
                    std::thread::sleep(PAUSE)
                }
                checked => return checked,
            }
        }
    }

    fn check_members(&mut self, expected: &CheckMembers) -> Result<()> {
        for label in self.target_labels(&expected.on)? {
            let members = self.list(&label, "/v1/members", "members")?;
            let names: Vec<_> = members.iter().map(|member| member["name"].as_str().unwrap_or_default()).collect();
            ensure!(names.is_sorted_by(|a, b| a < b), "the members are not sorted by name: {names:?}");
            let states: BTreeMap<_, _> =
                members.iter().map(|member| (member["name"].as_str().unwrap_or_default(), &member["state"])).collect();
            for (member_label, state) in &expected.states {
                let name =
                    self.backend.name_of(member_label)?.context("this test backend does not know replica names")?;
                let found = states.get(name.as_str()).map_or("gone", |state| state.as_str().unwrap_or("not a string"));
                ensure!(found == state, "{label} lists {member_label} as {found} instead of {state}");
            }
            let present = states.values().filter(|state| **state != "gone").count();
            if let Some(count) = expected.count {
                ensure!(present == count, "{label} lists {present} awake or dormant members instead of {count}");
            }
        }
        Ok(())
    }

    fn roots(&mut self, expected: &CheckDigests) -> Result<()> {
        let roots: Vec<_> = expected.labels.iter().map(|label| self.root(label)).collect::<Result<_>>()?;
        let distinct: BTreeSet<_> = roots.iter().collect();
        ensure!((distinct.len() == 1) == expected.equal, "unexpected state digests: {roots:?}");
        Ok(())
    }

    fn traffic(&mut self, expected: &CheckTraffic) -> Result<()> {
        let to = (expected.to != "*").then_some(expected.to.as_str());
        let (frames, bytes) = self.backend.traffic(to).context("this test backend does not measure traffic")?;
        let checks = [
            (bytes, expected.bytes_at_least, expected.bytes_at_most, "bytes"),
            (frames, expected.frames_at_least, expected.frames_at_most, "frames"),
        ];
        for (found, min, max, what) in checks {
            let (min, max) = (min.unwrap_or(0), max.unwrap_or(u64::MAX));
            ensure!(
                (min..=max).contains(&found),
                "{found} {what} were delivered, but the expected range is {min} to {max}"
            );
        }
        Ok(())
    }
}

fn describe_response(label: &str, response: &TestResponse) -> String {
    let body = String::from_utf8_lossy(&response.body);
    let body: String = body.chars().take(600).collect();
    format!("{label} responded with {} {:?} {body}", response.status, response.headers)
}
