//! Runs replicas as separate `dayfly node` processes that share only RabbitMQ. A freeze is a
//! SIGSTOP and a kill is a SIGKILL.

use std::collections::BTreeMap;
use std::env;
use std::process::{Command, ExitStatus};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dayfly_conformance::act::{Act, Settings, Start};
use dayfly_conformance::http::{Answer, Request};
use dayfly_conformance::scenario::Scenario;
use dayfly_conformance::stage::{Runner, Stage};
use dayfly_conformance::step::Step;
use dayfly_conformance::text::Variables;

use crate::client::Client;
use crate::native::too_slow;
use crate::process::Process;
use crate::status::Status;
use crate::told::told;
use dayfly_test_support::poll::await_that;

/// The environment variable with the URL of the test RabbitMQ.
pub const BROKER_VARIABLE: &str = "DAYFLY_TEST_BROKER";

/// The polling interval while waiting for a replica's state to change.
const POLL: Duration = Duration::from_millis(20);

/// The time allowed for a replica to connect and finish bootstrapping.
const READY: Duration = Duration::from_secs(60);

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

/// A `dayfly node` child process. Dropping it kills the process.
#[derive(Debug)]
pub struct Node {
    process: Process,
    name: String,
}

impl Node {
    /// Starts a node in `cluster` with additional arguments, and waits until it serves HTTP. The
    /// node may still be bootstrapping.
    pub fn start(cluster: &str, name: &str, arguments: &[&str]) -> Result<Self> {
        Self::start_at(&broker_url()?, cluster, name, arguments)
    }

    /// Starts a node that connects to the broker at the URL `broker`, and waits until it serves
    /// HTTP.
    pub fn start_at(broker: &str, cluster: &str, name: &str, arguments: &[&str]) -> Result<Self> {
        let process = Process::listening(&command_line(broker, cluster, name, arguments))?;
        Ok(Self { process, name: name.to_owned() })
    }

    /// Like [`Self::start`], but launches the node with `command`, as [`Process::listening_apart`]
    /// does.
    pub fn start_apart(command: Command, cluster: &str, name: &str, arguments: &[&str]) -> Result<Self> {
        let process = Process::listening_apart(command, &command_line(&broker_url()?, cluster, name, arguments))?;
        Ok(Self { process, name: name.to_owned() })
    }

    /// Returns the node's process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Returns the node's exit status, or `None` if it is still running.
    pub fn ended(&mut self) -> Result<Option<ExitStatus>> {
        self.process.ended()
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
    pub fn client(&self) -> Result<Client> {
        Client::new(self.url())
    }

    /// Returns the node's `/v1/status`.
    pub fn status(&self) -> Result<Status> {
        let answer = self.client()?.get("/v1/status")?;
        serde_json::from_slice(&answer.body).context("the status does not match docs/reference/http-api.md")
    }

    /// Waits until the node has bootstrapped and is connected to the broker.
    pub fn await_ready(&self) -> Result<()> {
        let until = Instant::now() + READY;
        while self.client()?.get("/readyz")?.status != 200 {
            ensure!(Instant::now() < until, "{} is not ready within {} s", self.name, READY.as_secs());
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
        self.process.end().map(|_| ())
    }

    /// Sends SIGINT to the node and returns its exit status.
    pub fn end(mut self) -> Result<ExitStatus> {
        self.process.signal("INT")?;
        self.process.wait()
    }

    /// Waits for the node to exit and returns its exit status.
    pub fn wait(mut self) -> Result<ExitStatus> {
        self.process.wait()
    }
}

fn command_line<'a>(broker: &'a str, cluster: &'a str, name: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
    let usual = ["node", "--json", "--listen", "127.0.0.1:0", "--broker", broker, "--cluster", cluster, "--name", name];
    [&usual[..], arguments].concat()
}

/// Waits until all `nodes` have no pending work and the same state digest. Returns that digest.
pub fn settle(nodes: &[&Node], within: Duration) -> Result<String> {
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

    fn refuses(&self, scenario: &Scenario) -> Option<String> {
        if scenario.steps.iter().any(|line| line.text.contains("\"cluster\":")) {
            return Some("this runner chooses the cluster name itself".to_owned());
        }
        let looks_at_members = scenario.steps.iter().any(|line| matches!(line.step, Step::Members(_)));
        let refused = scenario.steps.iter().find_map(|line| match &line.step {
            Step::Act(act) if looks_at_members && matches!(&**act, Act::Freeze(_)) => {
                Some("a process that is stopped by a signal announces nothing")
            }
            step => refuses(step, &scenario.config),
        });
        refused.map(str::to_owned).or_else(|| too_slow(scenario))
    }

    fn seeds(&self, _scenario: &Scenario) -> u64 {
        1
    }

    fn open(&self, scenario: &Scenario, _seed: u64) -> Result<Box<dyn Stage>> {
        let cluster = fresh_cluster(&scenario.name);
        Ok(Box::new(NodeStage { usual: scenario.config.clone(), cluster, players: Vec::new() }))
    }
}

/// Returns the reason why this runner cannot execute `step`, or `None` if it can.
fn refuses(step: &Step, usual: &Settings) -> Option<&'static str> {
    let act = match step {
        Step::Settle(settle) if settle.quiet => return Some("the binary does not report which replicas are idle"),
        Step::Ask(_) | Step::Settle(_) | Step::Members(_) | Step::Roots(_) => return None,
        Step::Traffic(_) => return Some("traffic between real replicas cannot be counted exactly"),
        Step::Act(act) => act,
    };
    match &**act {
        Act::Start(start) if start.clock_ms != 0 => Some("replicas share the real clock"),
        Act::Start(start) if start.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        Act::Start(start) if start.refused.is_some() => Some("the binary rejects these settings at startup"),
        Act::Start(start) if start.unnamed => Some("this stage finds its processes by their names"),
        Act::Start(start) if start.lease_ms.is_some() => Some("a node renews its awake period automatically"),
        Act::Start(start) if start.founder.is_some_and(|founder| !founder) => {
            Some("a node cannot be configured as a non-founder")
        }
        Act::Start(start) => told(usual, &start.config).err(),
        Act::Thaw(thaw) if thaw.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        Act::Freeze(_) | Act::Thaw(_) | Act::Kill(_) | Act::Leave(_) | Act::Advance(_) => None,
        Act::Deliver(_)
        | Act::Partition(_)
        | Act::Heal(_)
        | Act::Fault(_)
        | Act::Reorder(_)
        | Act::Broker(_)
        | Act::Inject(_)
        | Act::Mangle(_)
        | Act::Unbind(_)
        | Act::Mark(_) => Some("nothing stands between these processes and the real broker"),
        Act::Save(_) | Act::Spoil(_) => Some("accessing individual checkpoint parts needs a virtual-time runner"),
        Act::Clock(_) => Some("replicas share the real clock"),
    }
}

/// A replica that the scenario has started, and its current state.
struct Player {
    label: String,
    cluster: String,
    name: String,
    /// The running process, or `None` once the replica was killed or has left.
    node: Option<Node>,
    is_frozen: bool,
    /// The replica's incarnation at the time of its latest freeze.
    frozen: u64,
}

struct NodeStage {
    usual: Settings,
    /// The unique name of this run's default cluster, and the prefix of its other cluster names.
    cluster: String,
    players: Vec<Player>,
}

impl NodeStage {
    fn start(&mut self, start: &Start) -> Result<()> {
        let name = match &start.name {
            Some(name) => name.string(&Variables::new())?,
            None => start.label.clone(),
        };
        let mut told = told(&self.usual, &start.config).map_err(|reason| anyhow!(reason))?;
        told.extend([("region", start.region.clone()), ("zone", start.zone.clone())]);
        told.retain(|(_, value)| !value.is_empty());
        let flags: Vec<String> = told.into_iter().flat_map(|(name, value)| [format!("--{name}"), value]).collect();
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let cluster = match &start.cluster {
            Some(other) => format!("{}-{other}", self.cluster),
            None => self.cluster.clone(),
        };
        let is_first = !self.players.iter().any(|player| player.cluster == cluster);
        let node = Node::start(&cluster, &name, &flags)?;
        if is_first {
            // The first node founds the cluster after finding no peers. Wait for that before
            // starting others.
            node.await_ready()?;
        }
        let label = start.label.clone();
        self.players.push(Player { label, cluster, name, node: Some(node), is_frozen: false, frozen: 0 });
        Ok(())
    }

    fn player(&mut self, label: &str) -> Result<&mut Player> {
        let found = self.players.iter_mut().rev().find(|player| player.label == label);
        found.with_context(|| format!("no replica has been started as {label:?}"))
    }

    fn node(&mut self, label: &str) -> Result<&Node> {
        let player = self.player(label)?;
        player.node.as_ref().with_context(|| format!("{label} is not running"))
    }
}

impl Stage for NodeStage {
    fn act(&mut self, act: &Act) -> Result<()> {
        match act {
            Act::Start(start) => self.start(start)?,
            Act::Advance(advance) => thread::sleep(Duration::from_millis(advance.ms)),
            Act::Freeze(freeze) => {
                let node = self.node(&freeze.label)?;
                let frozen = node.status()?.incarnation;
                node.freeze()?;
                let player = self.player(&freeze.label)?;
                (player.is_frozen, player.frozen) = (true, frozen);
            }
            Act::Thaw(thaw) => {
                let frozen = self.player(&thaw.label)?.frozen;
                let node = self.node(&thaw.label)?;
                node.thaw()?;
                if thaw.anew {
                    // The replica restarts on its first tick after the thaw, and a request may
                    // arrive before that.
                    await_that("the replica restarts", || Ok(node.status()?.incarnation > frozen))?;
                }
                self.player(&thaw.label)?.is_frozen = false;
            }
            Act::Kill(kill) => {
                let node = self.player(&kill.label)?.node.take();
                node.with_context(|| format!("{} is not running", kill.label))?.kill()?;
            }
            Act::Leave(leave) => {
                let node = self.player(&leave.label)?.node.take();
                node.with_context(|| format!("{} is not running", leave.label))?.leave()?;
            }
            _ => bail!("this runner does not support the action: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &Request, _confirmed: bool) -> Result<Answer> {
        self.node(label)?.client()?.ask(request)
    }

    fn settle(&mut self, within_ms: u64, _quiet: bool) -> Result<Vec<Vec<String>>> {
        let mut clusters: BTreeMap<&str, (Vec<&Node>, Vec<String>)> = BTreeMap::new();
        for player in self.players.iter().filter(|player| !player.is_frozen) {
            let Some(node) = &player.node else { continue };
            let (nodes, labels) = clusters.entry(&player.cluster).or_default();
            nodes.push(node);
            labels.push(player.label.clone());
        }
        // Allow extra time for process startup and for the broker's disk writes.
        let within = Duration::from_millis(within_ms) + READY;
        clusters.into_values().map(|(nodes, labels)| settle(&nodes, within).map(|_| labels)).collect()
    }

    fn awake(&self) -> Vec<String> {
        let awake = |player: &&Player| player.node.is_some() && !player.is_frozen;
        self.players.iter().filter(awake).map(|player| player.label.clone()).collect()
    }

    fn name_of(&self, label: &str) -> Result<Option<String>> {
        let found = self.players.iter().rev().find(|player| player.label == label);
        Ok(Some(found.with_context(|| format!("no replica has been started as {label:?}"))?.name.clone()))
    }

    fn labels(&self) -> Vec<String> {
        self.players.iter().map(|player| player.label.clone()).collect()
    }

    fn close(self: Box<Self>) -> Result<()> {
        for player in self.players {
            match player.node {
                Some(node) if player.is_frozen => node.kill()?,
                // A graceful shutdown also deletes the node's inbox on the broker.
                Some(node) => node.leave()?,
                None => {}
            }
        }
        Ok(())
    }
}
