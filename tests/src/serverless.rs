//! The scenario backend shared by the Lambda and Spin hosts.
//!
//! Each replica runs in a separate environment, and they share only RabbitMQ. The platform may
//! freeze an environment or drop its instance between any two steps. An explicit freeze step also
//! prevents the environment from being woken.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dayfly_conformance::act::{Act, Settings, Start};
use dayfly_conformance::http::{Answer, Request};
use dayfly_conformance::scenario::Scenario;
use dayfly_conformance::stage::Stage;
use dayfly_conformance::step::Step;
use serde_json::Value;

use crate::native::too_slow;
use crate::told::{Told, told};

/// Time added to a scenario's convergence timeout, since functions must be woken and frozen.
const SETTLE: Duration = Duration::from_secs(60);
/// How long each function is woken for, per round, while waiting for convergence.
const WAKE_SECONDS: f64 = 1.0;
/// How long the existing functions are woken for when a new one starts.
const OVERLAP_SECONDS: f64 = 2.0;

/// A serverless execution environment that hosts a replica.
pub trait Environment: Send + Sync {
    /// Sends an HTTP request to the environment and waits for the response.
    fn ask(&self, request: &Request) -> Result<Answer>;

    /// Keeps the replica awake for `seconds`, then returns a status with at least `complete` and
    /// `root`.
    fn wake(&self, seconds: f64) -> Result<Value>;

    /// Keeps the replica awake for `seconds`, without blocking the caller.
    fn begin_wake(&self, seconds: f64) -> Result<()>;

    /// Waits until the replica has finished bootstrapping.
    fn await_filled(&self) -> Result<()>;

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
pub trait Environments {
    /// Starts an environment with `settings` in addition to the defaults.
    fn start(&mut self, settings: &[Told]) -> Result<Box<dyn Environment>>;
}

/// Returns the reason why serverless hosts cannot run `scenario`, or `None` if they can.
pub fn refuses(scenario: &Scenario) -> Option<String> {
    if scenario.steps.iter().any(|line| line.text.contains("\"cluster\":")) {
        return Some("this runner chooses the cluster name itself".to_owned());
    }
    let refused = scenario.steps.iter().find_map(|line| refuses_step(&line.step, &scenario.config));
    refused.map(str::to_owned).or_else(|| too_slow(scenario))
}

/// Returns the reason why serverless hosts cannot execute `step`, or `None` if they can.
fn refuses_step(step: &Step, usual: &Settings) -> Option<&'static str> {
    let act = match step {
        Step::Ask(_) => return None,
        Step::Settle(settle) if settle.quiet => {
            return Some("the host freezes idle replicas instead of reporting them");
        }
        Step::Settle(_) | Step::Roots(_) => return None,
        Step::Members(_) => return Some("the platform decides which replicas are awake"),
        Step::Traffic(_) => return Some("traffic between real replicas cannot be counted exactly"),
        Step::Act(act) => act,
    };
    match &**act {
        Act::Start(start) if start.clock_ms != 0 => Some("replicas share the real clock"),
        Act::Start(start) if start.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        Act::Start(start) if start.refused.is_some() => Some("the host rejects these settings at startup"),
        Act::Start(start) if start.name.is_some() => Some("a function's replica makes its own name"),
        Act::Start(start) if start.cluster.is_some() => Some("this runner supports one cluster per scenario"),
        Act::Start(start) if start.lease_ms.is_some() => Some("the platform says how long a function is awake"),
        Act::Start(start) if start.founder.is_some_and(|founder| !founder) => {
            Some("a function cannot be configured as a non-founder")
        }
        Act::Start(start) => told(usual, &start.config).err(),
        Act::Thaw(thaw) if thaw.anew || thaw.load.is_some() => {
            Some("the platform freezes the others as well, so that all would outlast the retention")
        }
        Act::Leave(_) => Some("the platform reclaims a function without notice, so none leaves"),
        Act::Freeze(_) | Act::Thaw(_) | Act::Kill(_) | Act::Advance(_) => None,
        Act::Deliver(_)
        | Act::Partition(_)
        | Act::Heal(_)
        | Act::Fault(_)
        | Act::Reorder(_)
        | Act::Broker(_)
        | Act::Inject(_)
        | Act::Mangle(_)
        | Act::Unbind(_)
        | Act::Mark(_) => Some("nothing stands between these functions and the real broker"),
        Act::Save(_) | Act::Spoil(_) => Some("accessing individual checkpoint parts needs a virtual-time runner"),
        Act::Clock(_) => Some("replicas share the real clock"),
    }
}

/// A function that the scenario has started, and its current state.
struct Player {
    label: String,
    /// The name of the replica that handled the latest request.
    name: String,
    /// The function's environment, or `None` once it was killed.
    function: Option<Box<dyn Environment>>,
    /// Whether the scenario has frozen the function, so that it must not be woken.
    is_frozen: bool,
}

/// Executes the steps of a scenario on serverless functions.
pub struct FunctionStage {
    usual: Settings,
    environments: Box<dyn Environments>,
    players: Vec<Player>,
}

impl FunctionStage {
    /// Creates a backend for `scenario`, with no function running yet.
    pub fn new(scenario: &Scenario, environments: Box<dyn Environments>) -> Self {
        Self { usual: scenario.config.clone(), environments, players: Vec::new() }
    }

    fn start(&mut self, start: &Start) -> Result<()> {
        let mut settings = told(&self.usual, &start.config).map_err(|reason| anyhow!(reason))?;
        settings.extend([("region", start.region.clone()), ("zone", start.zone.clone())]);
        // Wake the other functions, as a keeper would. A new replica that finds no peer assumes
        // that it is the first.
        for player in self.players.iter().filter(|player| !player.is_frozen) {
            if let Some(other) = &player.function {
                other.begin_wake(OVERLAP_SECONDS)?;
            }
        }
        let function = self.environments.start(&settings)?;
        let status = Request { method: "GET".into(), path: "/v1/status".into(), ..Request::default() };
        let answer = function.ask(&status)?;
        let name = answer.header("dayfly-replica").context("a replica without name")?.to_owned();
        function.await_filled()?;
        self.players.push(Player { label: start.label.clone(), name, function: Some(function), is_frozen: false });
        Ok(())
    }

    fn player(&mut self, label: &str) -> Result<&mut Player> {
        let found = self.players.iter_mut().rev().find(|player| player.label == label);
        found.with_context(|| format!("no replica has been started as {label:?}"))
    }

    /// Wakes all functions at the same time, so that they can exchange frames. Returns their
    /// statuses.
    fn wake_all(&self) -> Result<Vec<Value>> {
        let awake =
            self.players.iter().filter(|player| !player.is_frozen).filter_map(|player| player.function.as_ref());
        thread::scope(|scope| {
            let woken: Vec<_> = awake.map(|function| scope.spawn(|| function.wake(WAKE_SECONDS))).collect();
            woken.into_iter().map(|woken| woken.join().expect("waking does not panic")).collect()
        })
    }
}

impl Stage for FunctionStage {
    fn act(&mut self, act: &Act) -> Result<()> {
        match act {
            Act::Start(start) => self.start(start)?,
            Act::Advance(advance) => thread::sleep(Duration::from_millis(advance.ms)),
            Act::Freeze(freeze) => {
                let player = self.player(&freeze.label)?;
                player.function.as_ref().with_context(|| format!("{} is not running", freeze.label))?.freeze()?;
                player.is_frozen = true;
            }
            Act::Thaw(thaw) => {
                let player = self.player(&thaw.label)?;
                player.function.as_ref().with_context(|| format!("{} is not running", thaw.label))?.thaw()?;
                player.is_frozen = false;
            }
            Act::Kill(kill) => {
                let function = self.player(&kill.label)?.function.take();
                function.with_context(|| format!("{} is not running", kill.label))?.kill()?;
            }
            _ => bail!("this runner does not support the action: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &Request, _confirmed: bool) -> Result<Answer> {
        let player = self.player(label)?;
        let function = player.function.as_ref().with_context(|| format!("{label} is not running"))?;
        let answer = function.ask(request)?;
        if let Some(name) = answer.header("dayfly-replica").filter(|_| function.has_many_replicas()) {
            player.name = name.to_owned();
        }
        Ok(answer)
    }

    fn settle(&mut self, within_ms: u64, _quiet: bool) -> Result<Vec<Vec<String>>> {
        let until = Instant::now() + Duration::from_millis(within_ms) + SETTLE;
        loop {
            // Each function reports its state digest after it has drained its inbox. Frames that it
            // sent before its last freeze have reached the broker.
            let answers = self.wake_all()?;
            if answers.iter().all(|answer| answer["complete"] == true && answer["root"] == answers[0]["root"]) {
                return Ok(vec![self.awake()]);
            }
            ensure!(Instant::now() < until, "not settled: {answers:?}");
        }
    }

    fn awake(&self) -> Vec<String> {
        let awake = |player: &&Player| player.function.is_some() && !player.is_frozen;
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
        self.players.into_iter().filter_map(|player| player.function).try_for_each(Environment::kill)
    }
}
