//! The scenario backend shared by the Lambda and Spin hosts.
//!
//! Each replica runs in a separate environment, and they share only RabbitMQ. The platform may
//! freeze an environment or drop its instance between any two steps. An explicit freeze step also
//! prevents the environment from being woken.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dayfly_conformance::backend::TestBackend;
use dayfly_conformance::control::{ControlStep, ScenarioSettings, StartReplica};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::step::ScenarioStep;
use dayfly_conformance::stream::{StreamedBody, StreamingClient};
use serde_json::Value;

use crate::client::split_body;
use crate::host_settings::{HostSettingPair, host_settings};
use crate::native::too_slow;

/// Time added to a scenario's convergence timeout, since serverless replicas must be invoked and
/// then frozen again.
const EXTRA_SETTLE_TIME: Duration = Duration::from_secs(60);
/// How long each serverless replica is kept running per convergence check, in seconds. On a busy
/// machine it freezes before it has reported its digest, so each further check takes twice as long.
const WAKE_SECONDS: f64 = 1.0;
const WAKE_SECONDS_MAX: f64 = 8.0;
/// How long the existing serverless replicas are kept running when a new one starts, in seconds.
const OVERLAP_SECONDS: f64 = 2.0;

/// A serverless execution environment that hosts a replica.
pub trait ServerlessEnvironment: Send + Sync {
    /// Sends an HTTP request to the environment and waits for the response.
    fn request(&self, request: &TestRequest) -> Result<TestResponse>;

    /// Starts a long poll or an event stream. By default the whole response is buffered, as on
    /// Lambda.
    fn open(&self, request: &TestRequest) -> Result<(TestResponse, StreamedBody)> {
        self.request(request).map(split_body)
    }

    /// Keeps the replica running for `seconds`, then returns its status as JSON. The status
    /// includes `complete` (whether it has bootstrapped) and `root` (its state digest).
    fn wake(&self, seconds: f64) -> Result<Value>;

    /// Keeps the replica awake for `seconds`, without blocking the caller.
    fn begin_wake(&self, seconds: f64) -> Result<()>;

    /// Waits until the replica has finished bootstrapping.
    fn await_bootstrap(&self) -> Result<()>;

    /// Ensures that the environment is frozen.
    fn freeze(&self) -> Result<()>;

    /// Allows a frozen environment to be woken again.
    fn thaw(&self) -> Result<()>;

    /// Returns whether the environment runs several replicas, so that consecutive requests may
    /// reach different ones.
    fn has_many_replicas(&self) -> bool;

    /// Kills the environment without warning.
    fn kill(self: Box<Self>) -> Result<()>;
}

/// Starts serverless environments that join the same cluster.
pub trait EnvironmentLauncher {
    /// Starts an environment with `settings` in addition to the defaults.
    fn start(&mut self, settings: &[HostSettingPair]) -> Result<Box<dyn ServerlessEnvironment>>;
}

/// Returns the reason why serverless hosts cannot run `scenario`, or `None` if they can.
pub fn refuses(scenario: &ConformanceScenario) -> Option<String> {
    if scenario.steps.iter().any(|line| line.text.contains("\"cluster\":")) {
        return Some("this runner chooses the cluster name itself".to_owned());
    }
    let reason = scenario.steps.iter().find_map(|line| refuses_step(&line.step, &scenario.config));
    reason.map(str::to_owned).or_else(|| too_slow(scenario))
}

/// Returns the reason why serverless hosts cannot execute `step`, or `None` if they can.
fn refuses_step(step: &ScenarioStep, defaults: &ScenarioSettings) -> Option<&'static str> {
    let act = match step {
        ScenarioStep::CheckResponse(_) => return None,
        ScenarioStep::Settle(settle) if settle.quiet => {
            return Some("the host freezes idle replicas instead of reporting them");
        }
        ScenarioStep::Settle(_) | ScenarioStep::CheckDigests(_) => return None,
        ScenarioStep::CheckMembers(_) => return Some("the platform decides which replicas are awake"),
        ScenarioStep::CheckTraffic(_) => return Some("traffic between real replicas cannot be counted exactly"),
        ScenarioStep::Control(act) => act,
    };
    match &**act {
        ControlStep::StartReplica(start) if start.clock_ms != 0 => Some("replicas share the real clock"),
        ControlStep::StartReplica(start) if start.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::StartReplica(start) if start.refused.is_some() => {
            Some("the host rejects these settings at startup")
        }
        ControlStep::StartReplica(start) if start.name.is_some() => Some("a function's replica makes its own name"),
        ControlStep::StartReplica(start) if start.cluster.is_some() => {
            Some("this runner supports one cluster per scenario")
        }
        ControlStep::StartReplica(start) if start.lease_ms.is_some() => {
            Some("the platform says how long a function is awake")
        }
        ControlStep::StartReplica(start) if start.founder.is_some_and(|founder| !founder) => {
            Some("a function cannot be configured as a non-founder")
        }
        ControlStep::StartReplica(start) => host_settings(defaults, &start.config).err(),
        ControlStep::Thaw(thaw) if thaw.anew || thaw.load.is_some() => {
            Some("the platform freezes the others as well, so that all would outlast the retention")
        }
        ControlStep::Leave(_) => Some("the platform reclaims a function without notice, so none leaves"),
        ControlStep::Freeze(_) | ControlStep::Thaw(_) | ControlStep::Kill(_) | ControlStep::AdvanceTime(_) => None,
        ControlStep::Deliver(_)
        | ControlStep::Partition(_)
        | ControlStep::Heal(_)
        | ControlStep::DeliveryFault(_)
        | ControlStep::Reorder(_)
        | ControlStep::SetBrokerMode(_)
        | ControlStep::Inject(_)
        | ControlStep::Mangle(_)
        | ControlStep::Unbind(_)
        | ControlStep::ResetTraffic(_) => Some("nothing stands between these functions and the real broker"),
        ControlStep::Save(_) | ControlStep::CorruptCheckpoint(_) => {
            Some("accessing individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::ShiftClock(_) => Some("replicas share the real clock"),
    }
}

/// An environment that a waiting client can share. It stays boxed because `kill` consumes the box.
type SharedEnvironment = Arc<Box<dyn ServerlessEnvironment>>;

fn kill_environment(environment: SharedEnvironment) -> Result<()> {
    Arc::into_inner(environment).context("a client still uses the environment")?.kill()
}

struct EnvironmentClient(SharedEnvironment);

impl StreamingClient for EnvironmentClient {
    fn open(&mut self, request: &TestRequest) -> Result<(TestResponse, StreamedBody)> {
        self.0.open(request)
    }
}

/// A Lambda or Spin replica that the scenario has started, and its current state.
struct ServerlessReplica {
    label: String,
    /// The name of the replica that handled the latest request.
    name: String,
    /// The function's environment, or `None` once it was killed.
    function: Option<SharedEnvironment>,
    /// Whether the scenario has frozen this replica, in which case it must not be invoked.
    is_frozen: bool,
}

/// Executes the steps of a scenario on Lambda or Spin replicas.
pub struct FunctionStage {
    defaults: ScenarioSettings,
    launcher: Box<dyn EnvironmentLauncher>,
    replicas: Vec<ServerlessReplica>,
}

impl FunctionStage {
    /// Creates a backend for `scenario`, with no replica running yet.
    pub fn new(scenario: &ConformanceScenario, launcher: Box<dyn EnvironmentLauncher>) -> Self {
        Self { defaults: scenario.config.clone(), launcher, replicas: Vec::new() }
    }

    fn start(&mut self, start: &StartReplica) -> Result<()> {
        let mut settings = host_settings(&self.defaults, &start.config).map_err(|reason| anyhow!(reason))?;
        settings.extend([("region", start.region.clone()), ("zone", start.zone.clone())]);
        // Invoke the other replicas so that they are running, because a new replica that finds no
        // running peer assumes that it is the first in the cluster.
        for replica in self.replicas.iter().filter(|replica| !replica.is_frozen) {
            if let Some(other) = &replica.function {
                other.begin_wake(OVERLAP_SECONDS)?;
            }
        }
        let function = self.launcher.start(&settings)?;
        let status = TestRequest { method: "GET".into(), path: "/v1/status".into(), ..TestRequest::default() };
        let mut response = function.request(&status)?;
        // On a busy machine, the first connection to the broker can time out.
        if response.status == 503 {
            response = function.request(&status)?;
        }
        let no_name = || format!("no replica has responded: {}", String::from_utf8_lossy(&response.body));
        let name = response.header("dayfly-replica").with_context(no_name)?.to_owned();
        function.await_bootstrap()?;
        self.replicas.push(ServerlessReplica {
            label: start.label.clone(),
            name,
            function: Some(Arc::new(function)),
            is_frozen: false,
        });
        Ok(())
    }

    fn replica(&mut self, label: &str) -> Result<&mut ServerlessReplica> {
        let found = self.replicas.iter_mut().rev().find(|replica| replica.label == label);
        found.with_context(|| format!("no replica has been started as {label:?}"))
    }

    /// Invokes all serverless replicas at the same time, so that they can exchange frames. Returns
    /// their statuses.
    fn wake_all(&self, seconds: f64) -> Result<Vec<Value>> {
        let awake =
            self.replicas.iter().filter(|replica| !replica.is_frozen).filter_map(|replica| replica.function.as_ref());
        thread::scope(|scope| {
            let woken: Vec<_> = awake.map(|function| scope.spawn(move || function.wake(seconds))).collect();
            woken.into_iter().map(|woken| woken.join().expect("waking does not panic")).collect()
        })
    }
}

impl TestBackend for FunctionStage {
    fn act(&mut self, act: &ControlStep) -> Result<()> {
        match act {
            ControlStep::StartReplica(start) => self.start(start)?,
            ControlStep::AdvanceTime(advance) => thread::sleep(Duration::from_millis(advance.ms)),
            ControlStep::Freeze(freeze) => {
                let replica = self.replica(&freeze.label)?;
                replica.function.as_ref().with_context(|| format!("{} is not running", freeze.label))?.freeze()?;
                replica.is_frozen = true;
            }
            ControlStep::Thaw(thaw) => {
                let replica = self.replica(&thaw.label)?;
                replica.function.as_ref().with_context(|| format!("{} is not running", thaw.label))?.thaw()?;
                replica.is_frozen = false;
            }
            ControlStep::Kill(kill) => {
                let function = self.replica(&kill.label)?.function.take();
                kill_environment(function.with_context(|| format!("{} is not running", kill.label))?)?;
            }
            _ => bail!("this runner does not support the action: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &TestRequest, _confirmed: bool) -> Result<TestResponse> {
        let replica = self.replica(label)?;
        let function = replica.function.as_ref().with_context(|| format!("{label} is not running"))?;
        let response = function.request(request)?;
        if let Some(name) = response.header("dayfly-replica").filter(|_| function.has_many_replicas()) {
            replica.name = name.to_owned();
        }
        Ok(response)
    }

    fn client(&mut self, label: &str) -> Result<Box<dyn StreamingClient>> {
        let function = self.replica(label)?.function.as_ref().with_context(|| format!("{label} is not running"))?;
        Ok(Box::new(EnvironmentClient(Arc::clone(function))))
    }

    fn settle(&mut self, within_ms: u64, _quiet: bool) -> Result<Vec<Vec<String>>> {
        let until = Instant::now() + Duration::from_millis(within_ms) + EXTRA_SETTLE_TIME;
        let mut seconds = WAKE_SECONDS;
        loop {
            // Comparing digests is enough: each serverless replica drains its inbox before it
            // reports its digest, and the frames that it sent before its last freeze have already
            // reached the broker.
            let responses = self.wake_all(seconds)?;
            if responses.iter().all(|response| response["complete"] == true && response["root"] == responses[0]["root"])
            {
                return Ok(vec![self.awake()]);
            }
            ensure!(Instant::now() < until, "not settled: {responses:?}");
            seconds = (2.0 * seconds).min(WAKE_SECONDS_MAX);
        }
    }

    fn has_hidden_replicas(&self) -> bool {
        self.replicas.iter().filter_map(|replica| replica.function.as_ref()).any(|it| it.has_many_replicas())
    }

    fn awake(&self) -> Vec<String> {
        let awake = |replica: &&ServerlessReplica| replica.function.is_some() && !replica.is_frozen;
        self.replicas.iter().filter(awake).map(|replica| replica.label.clone()).collect()
    }

    fn name_of(&self, label: &str) -> Result<Option<String>> {
        let found = self.replicas.iter().rev().find(|replica| replica.label == label);
        Ok(Some(found.with_context(|| format!("no replica has been started as {label:?}"))?.name.clone()))
    }

    fn labels(&self) -> Vec<String> {
        self.replicas.iter().map(|replica| replica.label.clone()).collect()
    }

    fn close(self: Box<Self>) -> Result<()> {
        self.replicas.into_iter().filter_map(|replica| replica.function).try_for_each(kill_environment)
    }
}
