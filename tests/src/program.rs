//! Runs conformance scenarios against a `dayfly up` child process, using only its HTTP API.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::control::{ControlStep, ScenarioSettings};
use dayfly_conformance::expectation::percent_encode;
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::step::ScenarioStep;
use dayfly_conformance::stream::StreamingClient;
use serde_json::Value;

use crate::client::RawHttpClient;
use crate::native::too_slow;
use crate::process::DayflyProcess;
use crate::status::StatusResponse;
use dayfly_test_support::poll::await_that;

/// The interval at which state digests are compared while waiting for convergence.
const POLL: Duration = Duration::from_millis(20);

/// A running `dayfly up`. Dropping it kills the process.
#[derive(Debug)]
pub struct UpProcess {
    process: DayflyProcess,
}

impl UpProcess {
    /// Starts `dayfly up` with these arguments on a free port, and waits until it listens.
    pub fn up(arguments: &[&str]) -> Result<Self> {
        let defaults = ["up", "--json", "--listen", "127.0.0.1:0"];
        Ok(Self { process: DayflyProcess::listening(&[&defaults[..], arguments].concat())? })
    }

    /// Returns the base URL on which the process listens.
    pub fn url(&self) -> &str {
        self.process.url()
    }

    /// Returns the lines that the process has printed to stdout so far.
    pub fn output(&self) -> Vec<Value> {
        self.process.output()
    }

    /// Stops the process with SIGINT and returns its output. Fails unless it exits successfully.
    pub fn shut_down(self) -> Result<Vec<Value>> {
        self.process.shut_down()
    }

    /// Waits until a replica lists exactly `count` members, and returns their names.
    pub fn all_members(&self, count: usize) -> Result<Vec<String>> {
        let mut known = Vec::new();
        await_that(&format!("a replica knows all {count}"), || {
            known = self.members()?;
            Ok(known.len() == count)
        })?;
        Ok(known)
    }

    /// Returns the names of the cluster members that a replica lists, except those that have left
    /// or timed out.
    pub fn members(&self) -> Result<Vec<String>> {
        let response = RawHttpClient::new(self.url())?.get("/v1/members")?;
        let body: Value = serde_json::from_slice(&response.body).context("the members are no JSON")?;
        let members = body["members"].as_array().context("no members")?;
        let here = members.iter().filter(|member| member["state"] != "gone");
        here.map(|member| Ok(member["name"].as_str().context("a member without name")?.to_owned())).collect()
    }
}

/// Idle `dayfly up` processes that another scenario can reuse, keyed by their number of replicas.
type IdlePool = Arc<Mutex<BTreeMap<usize, Vec<UpProcess>>>>;

/// Runs scenarios on `dayfly up`. A process is reused for later scenarios, unless the reuse could
/// affect their results.
pub struct ProgramRunner {
    idle: IdlePool,
}

impl ProgramRunner {
    /// Creates a runner with no idle processes.
    pub fn new() -> Self {
        Self { idle: Arc::default() }
    }

    /// Kills all idle processes.
    pub fn kill_idle(&self) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

impl Default for ProgramRunner {
    fn default() -> Self {
        Self::new()
    }
}

/// Returns the number of consecutive start steps at the beginning of a scenario.
fn replicas(scenario: &ConformanceScenario) -> usize {
    let starts = |step: &ScenarioStep| matches!(step, ScenarioStep::Control(act) if matches!(&**act, ControlStep::StartReplica(_)));
    scenario.steps.iter().take_while(|line| starts(&line.step)).count()
}

impl Runner for ProgramRunner {
    fn name(&self) -> &'static str {
        "program"
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        let mut steps = scenario.steps.iter().skip(replicas(scenario));
        let reason = if scenario.config != ScenarioSettings::default() {
            Some("`dayfly up` has no such settings")
        } else {
            let later = steps.find_map(|line| refuses(&line.step));
            later.or_else(|| scenario.steps.iter().take(replicas(scenario)).find_map(|line| refuses_start(&line.step)))
        };
        reason.map(str::to_owned).or_else(|| too_slow(scenario))
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        let count = replicas(scenario);
        let fresh = scenario.steps.iter().any(|line| line.text.contains("/v1/status") || line.text.contains("members"));
        let used = || self.idle.lock().unwrap_or_else(PoisonError::into_inner).get_mut(&count)?.pop();
        let program = match if fresh { None } else { used() } {
            Some(program) => program,
            None => UpProcess::up(&["--replicas", &count.to_string()])?,
        };
        let mut names = program.all_members(count)?.into_iter();
        let mut labels = Vec::new();
        for line in scenario.steps.iter().take(count) {
            let ScenarioStep::Control(act) = &line.step else { continue };
            let ControlStep::StartReplica(start) = &**act else { continue };
            labels.push((start.label.clone(), names.next().context("a name for each")?));
        }
        let idle = (!fresh).then(|| Arc::clone(&self.idle));
        Ok(Box::new(ProgramStage { program, labels, started: 0, idle }))
    }
}

/// Returns the reason why this runner cannot execute a step that follows the initial starts, or
/// `None` if it can.
fn refuses(step: &ScenarioStep) -> Option<&'static str> {
    let act = match step {
        ScenarioStep::Settle(settle) if settle.quiet => {
            return Some("the binary does not report which replicas are idle");
        }
        ScenarioStep::CheckResponse(_)
        | ScenarioStep::Settle(_)
        | ScenarioStep::CheckMembers(_)
        | ScenarioStep::CheckDigests(_) => return None,
        ScenarioStep::CheckTraffic(_) => return Some("the program counts no traffic between replicas"),
        ScenarioStep::Control(act) => act,
    };
    match &**act {
        ControlStep::AdvanceTime(_) => None,
        ControlStep::StartReplica(_) => Some("`dayfly up` starts its replicas before the first request"),
        ControlStep::Freeze(_) | ControlStep::Thaw(_) | ControlStep::Kill(_) | ControlStep::Leave(_) => {
            Some("`dayfly up` ends and freezes replicas by itself, not one that a client names")
        }
        ControlStep::Deliver(_)
        | ControlStep::Partition(_)
        | ControlStep::Heal(_)
        | ControlStep::DeliveryFault(_)
        | ControlStep::Reorder(_)
        | ControlStep::SetBrokerMode(_)
        | ControlStep::Inject(_)
        | ControlStep::Mangle(_)
        | ControlStep::Save(_)
        | ControlStep::CorruptCheckpoint(_)
        | ControlStep::ShiftClock(_)
        | ControlStep::Unbind(_)
        | ControlStep::ResetTraffic(_) => Some("clients reach neither the broker nor the clock of the program"),
    }
}

fn refuses_start(step: &ScenarioStep) -> Option<&'static str> {
    let ScenarioStep::Control(act) = step else { return None };
    let ControlStep::StartReplica(start) = &**act else { return None };
    (!start.has_only_defaults()).then_some("`dayfly up` starts replicas that are all alike")
}

struct ProgramStage {
    program: UpProcess,
    /// Pairs of a scenario label and the name of the replica that it refers to.
    labels: Vec<(String, String)>,
    started: usize,
    /// The pool to which the process returns after a successful scenario, or `None` to stop it.
    idle: Option<IdlePool>,
}

impl ProgramStage {
    fn name(&self, label: &str) -> Result<&str> {
        let found = self.labels.iter().find(|(other, _)| other == label);
        Ok(&found.with_context(|| format!("no replica has been started as {label:?}"))?.1)
    }

    fn status(&mut self, label: &str) -> Result<StatusResponse> {
        let request = TestRequest { method: "GET".into(), path: "/v1/status".into(), ..TestRequest::default() };
        let response = self.request(label, &request, false)?;
        serde_json::from_slice(&response.body).context("the status does not match docs/reference/http-api.md")
    }

    /// Deletes every key, so that the process can be reused for another scenario.
    fn clear(&mut self) -> Result<()> {
        let mut client = RawHttpClient::new(self.program.url())?;
        loop {
            let response = client.get("/v1/keys?limit=1000")?;
            let page: Value = serde_json::from_slice(&response.body)?;
            let keys = page["keys"].as_array().context("no keys")?;
            if keys.is_empty() {
                self.settle(60_000, false)?;
                return Ok(());
            }
            for key in keys {
                let (kind, name) = (key["type"].as_str().context("type")?, key["key"].as_str().context("key")?);
                let response = client.send("DELETE", &format!("/v1/data/{kind}/{}", percent_encode(name)), &[], b"")?;
                ensure!(response.status == 204, "DELETE of {key}: {}", response.status);
            }
            self.settle(60_000, false)?;
        }
    }
}

impl TestBackend for ProgramStage {
    fn act(&mut self, act: &ControlStep) -> Result<()> {
        match act {
            ControlStep::StartReplica(_) => self.started += 1,
            ControlStep::AdvanceTime(advance) => thread::sleep(Duration::from_millis(advance.ms)),
            _ => bail!("this runner does not support the action: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &TestRequest, _confirmed: bool) -> Result<TestResponse> {
        RawHttpClient::new(&format!("{}/replicas/{}", self.program.url(), self.name(label)?))?.request(request)
    }

    fn client(&mut self, label: &str) -> Result<Box<dyn StreamingClient>> {
        Ok(Box::new(RawHttpClient::new(&format!("{}/replicas/{}", self.program.url(), self.name(label)?))?))
    }

    fn settle(&mut self, within_ms: u64, _quiet: bool) -> Result<Vec<Vec<String>>> {
        let until = Instant::now() + Duration::from_millis(within_ms);
        let labels = self.awake();
        loop {
            let statuses: Vec<_> = labels.iter().map(|label| self.status(label)).collect::<Result<_>>()?;
            if statuses.iter().all(|status| status.is_done() && status.root == statuses[0].root) {
                return Ok(vec![labels]);
            }
            ensure!(Instant::now() < until, "not settled within {within_ms} ms: {statuses:?}");
            thread::sleep(POLL);
        }
    }

    fn awake(&self) -> Vec<String> {
        self.labels.iter().take(self.started).map(|(label, _)| label.clone()).collect()
    }

    fn name_of(&self, label: &str) -> Result<Option<String>> {
        Ok(Some(self.name(label)?.to_owned()))
    }

    fn labels(&self) -> Vec<String> {
        self.awake()
    }

    fn close(mut self: Box<Self>) -> Result<()> {
        let Some(idle) = self.idle.take() else { return self.program.shut_down().map(|_| ()) };
        self.clear().context("clearing up")?;
        let count = self.labels.len();
        idle.lock().unwrap_or_else(PoisonError::into_inner).entry(count).or_default().push(self.program);
        Ok(())
    }
}
