//! Runs replicas as separate `dayfly node` processes that share only RabbitMQ. A freeze is a
//! SIGSTOP and a kill is a SIGKILL.

use std::collections::BTreeMap;
use std::env;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::control::{ControlStep, ScenarioSettings, StartReplica};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::step::ScenarioStep;
use dayfly_conformance::stream::StreamingClient;
use dayfly_conformance::text::Variables;

use crate::client::RawHttpClient;
use crate::host_settings::host_settings;
use crate::native::too_slow;
use crate::process::DayflyProcess;
use crate::status::StatusResponse;
use dayfly_test_support::poll::await_that;

/// The environment variable with the URL of the test RabbitMQ.
pub const BROKER_VARIABLE: &str = "DAYFLY_TEST_BROKER";

/// The polling interval while waiting for a replica's state to change.
const POLL: Duration = Duration::from_millis(20);

/// The time allowed for a replica to connect and finish bootstrapping.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the URL of the test RabbitMQ.
pub fn broker_url() -> Result<String> {
    env::var(BROKER_VARIABLE)
        .with_context(|| format!("{BROKER_VARIABLE} does not name a RabbitMQ: run the tests by `cargo xtask test`"))
}

/// Returns a unique cluster name that starts with a sanitized form of `what`.
pub fn fresh_cluster(what: &str) -> String {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let mut what: String = what.chars().take(24).collect();
    what.retain(|character| character.is_ascii_lowercase() || character.is_ascii_digit() || character == '_');
    format!("{what}-{:x}-{:x}-{number}", std::process::id(), since.as_millis())
}

/// A child process with one replica, such as `dayfly node`. Dropping it kills the process.
#[derive(Debug)]
pub struct NodeProcess {
    process: DayflyProcess,
    name: String,
}

impl NodeProcess {
    /// Wraps a process that runs the replica `name`.
    pub(crate) fn new(process: DayflyProcess, name: &str) -> Self {
        Self { process, name: name.to_owned() }
    }

    /// Starts a node in `cluster` with additional arguments, and waits until it serves HTTP. The
    /// node may still be bootstrapping.
    pub fn start(cluster: &str, name: &str, arguments: &[&str]) -> Result<Self> {
        Self::start_at(&broker_url()?, cluster, name, arguments)
    }

    /// Starts a node that connects to the broker at the URL `broker`, and waits until it serves
    /// HTTP.
    pub fn start_at(broker: &str, cluster: &str, name: &str, arguments: &[&str]) -> Result<Self> {
        let process = DayflyProcess::listening(&command_line(broker, cluster, name, arguments))?;
        Ok(Self::new(process, name))
    }

    /// Like [`Self::start`], but launches the node with `command`, as
    /// [`DayflyProcess::listening_in_process_group`] does.
    pub fn start_in_process_group(command: Command, cluster: &str, name: &str, arguments: &[&str]) -> Result<Self> {
        let process = DayflyProcess::listening_in_process_group(
            command,
            &command_line(&broker_url()?, cluster, name, arguments),
        )?;
        Ok(Self::new(process, name))
    }

    /// Returns the node's process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Returns the node's exit status, or `None` if it is still running.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        self.process.exit_status()
    }

    /// Returns the replica's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the node's base URL.
    pub fn url(&self) -> &str {
        self.process.url()
    }

    /// Creates an HTTP client for the node.
    pub fn client(&self) -> Result<RawHttpClient> {
        RawHttpClient::new(self.url())
    }

    /// Returns the node's `/v1/status`.
    pub fn status(&self) -> Result<StatusResponse> {
        let response = self.client()?.get("/v1/status")?;
        serde_json::from_slice(&response.body).context("the status does not match docs/reference/http-api.md")
    }

    /// Waits until the node has bootstrapped and is connected to the broker.
    pub fn await_ready(&self) -> Result<()> {
        let until = Instant::now() + READY_TIMEOUT;
        while self.client()?.get("/readyz")?.status != 200 {
            ensure!(Instant::now() < until, "{} is not ready within {} s", self.name, READY_TIMEOUT.as_secs());
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Freezes the node without warning, using SIGSTOP.
    pub fn freeze(&self) -> Result<()> {
        self.process.signal("STOP")
    }

    /// Resumes the frozen node with SIGCONT.
    pub fn thaw(&self) -> Result<()> {
        self.process.signal("CONT")
    }

    /// Kills the node with SIGKILL and waits for it to exit.
    pub fn kill(mut self) -> Result<()> {
        self.process.signal("KILL")?;
        self.process.wait().map(|_| ())
    }

    /// Shuts the node down gracefully. Fails unless it exits successfully.
    pub fn leave(self) -> Result<()> {
        self.process.shut_down().map(|_| ())
    }

    /// Sends SIGINT to the node and returns its exit status.
    pub fn shut_down(mut self) -> Result<ExitStatus> {
        self.process.signal("INT")?;
        self.process.wait()
    }

    /// Waits for the node to exit and returns its exit status.
    pub fn wait(mut self) -> Result<ExitStatus> {
        self.process.wait()
    }
}

fn command_line<'a>(broker: &'a str, cluster: &'a str, name: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
    let defaults =
        ["node", "--json", "--listen", "127.0.0.1:0", "--broker", broker, "--cluster", cluster, "--name", name];
    [&defaults[..], arguments].concat()
}

/// Waits until all `nodes` have no pending work and the same state digest. Returns that digest.
pub fn settle(nodes: &[&NodeProcess], within: Duration) -> Result<String> {
    let until = Instant::now() + within;
    loop {
        let statuses: Vec<_> = nodes.iter().map(|node| node.status()).collect::<Result<_>>()?;
        if statuses.iter().all(|status| status.is_done() && status.root == statuses[0].root) {
            return Ok(statuses[0].root.clone());
        }
        ensure!(Instant::now() < until, "not settled within {within:?}: {statuses:?}");
        thread::sleep(POLL);
    }
}

/// Runs scenarios on `dayfly node` processes.
pub struct NodeRunner;

impl Runner for NodeRunner {
    fn name(&self) -> &'static str {
        "node"
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        if scenario.steps.iter().any(|line| line.text.contains("\"cluster\":")) {
            return Some("this runner chooses the cluster name itself".to_owned());
        }
        let looks_at_members = scenario.steps.iter().any(|line| matches!(line.step, ScenarioStep::CheckMembers(_)));
        let reason = scenario.steps.iter().find_map(|line| match &line.step {
            ScenarioStep::Control(act) if looks_at_members && matches!(&**act, ControlStep::Freeze(_)) => {
                Some("a process that is stopped by a signal announces nothing")
            }
            step => refuses(step, &scenario.config),
        });
        reason.map(str::to_owned).or_else(|| too_slow(scenario))
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        Ok(backend(scenario, NodeProcess::start))
    }
}

/// Starts a process, given its cluster, its name and additional flags.
type NodeLauncher = fn(&str, &str, &[&str]) -> Result<NodeProcess>;

/// Creates a backend that starts each replica with `launch`.
pub(crate) fn backend(scenario: &ConformanceScenario, launch: NodeLauncher) -> Box<dyn TestBackend> {
    let cluster = fresh_cluster(&scenario.name);
    Box::new(NodeStage { launch, defaults: scenario.config.clone(), cluster, replicas: Vec::new(), missed_write: None })
}

/// Returns the reason why this runner cannot execute `step`, or `None` if it can.
fn refuses(step: &ScenarioStep, defaults: &ScenarioSettings) -> Option<&'static str> {
    let act = match step {
        ScenarioStep::Settle(settle) if settle.quiet => {
            return Some("the binary does not report which replicas are idle");
        }
        ScenarioStep::CheckResponse(_)
        | ScenarioStep::Settle(_)
        | ScenarioStep::CheckMembers(_)
        | ScenarioStep::CheckDigests(_) => return None,
        ScenarioStep::CheckTraffic(_) => return Some("traffic between real replicas cannot be counted exactly"),
        ScenarioStep::Control(act) => act,
    };
    match &**act {
        ControlStep::StartReplica(start) if start.clock_ms != 0 => Some("replicas share the real clock"),
        ControlStep::StartReplica(start) if start.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::StartReplica(start) if start.refused.is_some() => {
            Some("the binary rejects these settings at startup")
        }
        ControlStep::StartReplica(start) if start.unnamed => Some("this stage finds its processes by their names"),
        ControlStep::StartReplica(start) if start.lease_ms.is_some() => {
            Some("a node renews its awake period automatically")
        }
        ControlStep::StartReplica(start) if start.founder.is_some_and(|founder| !founder) => {
            Some("a node cannot be configured as a non-founder")
        }
        ControlStep::StartReplica(start) => host_settings(defaults, &start.config).err(),
        ControlStep::Thaw(thaw) if thaw.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::Freeze(_)
        | ControlStep::Thaw(_)
        | ControlStep::Kill(_)
        | ControlStep::Leave(_)
        | ControlStep::AdvanceTime(_) => None,
        ControlStep::Deliver(_)
        | ControlStep::Partition(_)
        | ControlStep::Heal(_)
        | ControlStep::DeliveryFault(_)
        | ControlStep::Reorder(_)
        | ControlStep::SetBrokerMode(_)
        | ControlStep::Inject(_)
        | ControlStep::Mangle(_)
        | ControlStep::Unbind(_)
        | ControlStep::ResetTraffic(_) => Some("nothing stands between these processes and the real broker"),
        ControlStep::Save(_) | ControlStep::CorruptCheckpoint(_) => {
            Some("accessing individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::ShiftClock(_) => Some("replicas share the real clock"),
    }
}

/// A replica that the scenario has started, and its current state.
struct NodeReplica {
    label: String,
    cluster: String,
    name: String,
    /// The running process, or `None` once the replica was killed or has left.
    node: Option<NodeProcess>,
    is_frozen: bool,
    /// The replica's incarnation at the time of its latest freeze.
    incarnation_at_freeze: u64,
}

struct NodeStage {
    launch: NodeLauncher,
    defaults: ScenarioSettings,
    /// The unique name of this run's default cluster, and the prefix of its other cluster names.
    cluster: String,
    replicas: Vec<NodeReplica>,
    /// The session token of the last write that a frozen replica has missed.
    missed_write: Option<String>,
}

impl NodeStage {
    fn start(&mut self, start: &StartReplica) -> Result<()> {
        let name = match &start.name {
            Some(name) => name.string(&Variables::new())?,
            None => start.label.clone(),
        };
        let mut settings = host_settings(&self.defaults, &start.config).map_err(|reason| anyhow!(reason))?;
        settings.extend([("region", start.region.clone()), ("zone", start.zone.clone())]);
        settings.retain(|(_, value)| !value.is_empty());
        let flags: Vec<String> = settings.into_iter().map(|(name, value)| format!("--{name}={value}")).collect();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let cluster = match &start.cluster {
            Some(other) => format!("{}-{other}", self.cluster),
            None => self.cluster.clone(),
        };
        let is_first = !self.replicas.iter().any(|replica| replica.cluster == cluster);
        let node = (self.launch)(&cluster, &name, &flags)?;
        if is_first {
            // The first node founds the cluster after finding no peers. Wait for that before
            // starting others.
            node.await_ready()?;
        }
        let label = start.label.clone();
        self.replicas.push(NodeReplica {
            label,
            cluster,
            name,
            node: Some(node),
            is_frozen: false,
            incarnation_at_freeze: 0,
        });
        Ok(())
    }

    fn replica(&mut self, label: &str) -> Result<&mut NodeReplica> {
        let found = self.replicas.iter_mut().rev().find(|replica| replica.label == label);
        found.with_context(|| format!("no replica has been started as {label:?}"))
    }

    fn node(&mut self, label: &str) -> Result<&NodeProcess> {
        let replica = self.replica(label)?;
        replica.node.as_ref().with_context(|| format!("{label} is not running"))
    }

    /// Lets a thawed replica read its inbox if it is alone, and so has no digest to compare with.
    /// The scenario itself checks whether the write has arrived.
    fn await_missed_write(&mut self) -> Result<()> {
        let [label] = &self.awake()[..] else { return Ok(()) };
        let Some(token) = self.missed_write.clone() else { return Ok(()) };
        let headers = vec![("dayfly-after".into(), token), ("prefer".into(), "wait=10".into())];
        let (method, path) = ("GET".into(), "/v1/data/gcounter/any".into());
        let read = TestRequest { method, path, query: String::new(), headers, body: Vec::new() };
        self.node(label)?.client()?.request(&read).map(drop)
    }
}

impl TestBackend for NodeStage {
    fn act(&mut self, act: &ControlStep) -> Result<()> {
        match act {
            ControlStep::StartReplica(start) => self.start(start)?,
            ControlStep::AdvanceTime(advance) => thread::sleep(Duration::from_millis(advance.ms)),
            ControlStep::Freeze(freeze) => {
                let node = self.node(&freeze.label)?;
                let incarnation_at_freeze = node.status()?.incarnation;
                node.freeze()?;
                let replica = self.replica(&freeze.label)?;
                (replica.is_frozen, replica.incarnation_at_freeze) = (true, incarnation_at_freeze);
            }
            ControlStep::Thaw(thaw) => {
                let incarnation_at_freeze = self.replica(&thaw.label)?.incarnation_at_freeze;
                let node = self.node(&thaw.label)?;
                node.thaw()?;
                if thaw.anew {
                    // A replica that was frozen for too long restarts itself on its first timer
                    // tick after resuming. A request may be handled before that tick, so wait for
                    // the restart.
                    await_that("the replica restarts", || Ok(node.status()?.incarnation > incarnation_at_freeze))?;
                }
                self.replica(&thaw.label)?.is_frozen = false;
            }
            ControlStep::Kill(kill) => {
                let node = self.replica(&kill.label)?.node.take();
                node.with_context(|| format!("{} is not running", kill.label))?.kill()?;
            }
            ControlStep::Leave(leave) => {
                let node = self.replica(&leave.label)?.node.take();
                node.with_context(|| format!("{} is not running", leave.label))?.leave()?;
            }
            _ => bail!("this runner does not support the action: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &TestRequest, _confirmed: bool) -> Result<TestResponse> {
        let response = self.node(label)?.client()?.request(request)?;
        let is_missed = request.method != "GET" && self.replicas.iter().any(|replica| replica.is_frozen);
        if let Some(token) = response.header("dayfly-context").filter(|_| is_missed) {
            self.missed_write = Some(token.to_owned());
        }
        Ok(response)
    }

    fn client(&mut self, label: &str) -> Result<Box<dyn StreamingClient>> {
        Ok(Box::new(self.node(label)?.client()?))
    }

    fn settle(&mut self, within_ms: u64, _quiet: bool) -> Result<Vec<Vec<String>>> {
        self.await_missed_write()?;
        let mut clusters: BTreeMap<&str, (Vec<&NodeProcess>, Vec<String>)> = BTreeMap::new();
        for replica in self.replicas.iter().filter(|replica| !replica.is_frozen) {
            let Some(node) = &replica.node else { continue };
            let (nodes, labels) = clusters.entry(&replica.cluster).or_default();
            nodes.push(node);
            labels.push(replica.label.clone());
        }
        // Allow extra time for process startup and for the broker's disk writes.
        let within = Duration::from_millis(within_ms) + READY_TIMEOUT;
        clusters.into_values().map(|(nodes, labels)| settle(&nodes, within).map(|_| labels)).collect()
    }

    fn awake(&self) -> Vec<String> {
        let awake = |replica: &&NodeReplica| replica.node.is_some() && !replica.is_frozen;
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
        for replica in self.replicas {
            match replica.node {
                Some(node) if replica.is_frozen => node.kill()?,
                // A graceful shutdown also deletes the node's inbox on the broker.
                Some(node) => node.leave()?,
                None => {}
            }
        }
        Ok(())
    }
}
