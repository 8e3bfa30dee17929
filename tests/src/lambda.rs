//! Runs conformance scenarios on the AWS Lambda host.
//!
//! The simulator may freeze an idle environment between any two steps. A kill is a SIGKILL, as when
//! Lambda reclaims an environment. Scenarios without freezes and kills also run under `cargo lambda
//! watch`.

use anyhow::Result;
use dayfly_conformance::act::Act;
use dayfly_conformance::http::{Answer, Request};
use dayfly_conformance::scenario::Scenario;
use dayfly_conformance::stage::{Runner, Stage};
use dayfly_conformance::step::Step;
use serde_json::{Value, json};

use crate::function::Function;
use crate::node::fresh_cluster;
use crate::serverless::{self, Environment, Environments, FunctionStage};
use crate::told::Told;
use crate::watch::Watched;

/// The `DAYFLY_LINGER` value. It is short because a function is frozen between every two requests,
/// and a scenario has many.
const LINGER: &str = "quiet:0.05";

/// Returns an event that keeps a function awake for `seconds`.
pub fn wake_event(seconds: f64) -> Value {
    json!({"wake": {"seconds": seconds}})
}

/// Converts host settings to the function's environment variables.
pub fn variables(settings: &[Told]) -> Vec<(String, String)> {
    let variable =
        |(name, value): &Told| (format!("DAYFLY_{}", name.to_ascii_uppercase().replace('-', "_")), value.clone());
    let linger = ("DAYFLY_LINGER".to_owned(), LINGER.to_owned());
    settings.iter().map(variable).chain([linger]).collect()
}

/// Starts each Lambda environment under a separate simulator.
struct Simulated {
    cluster: String,
}

impl Environments for Simulated {
    fn start(&mut self, settings: &[Told]) -> Result<Box<dyn Environment>> {
        let variables = variables(settings);
        let variables: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (&**name, &**value)).collect();
        Ok(Box::new(Function::start(&self.cluster, &variables)?))
    }
}

impl Environment for Function {
    fn ask(&self, request: &Request) -> Result<Answer> {
        Self::ask(self, request)
    }

    fn wake(&self, seconds: f64) -> Result<Value> {
        Self::wake(self, seconds)
    }

    fn begin_wake(&self, seconds: f64) -> Result<()> {
        self.begin(wake_event(seconds)).map(|_| ())
    }

    /// The function lingers until it has bootstrapped, so waiting for the freeze is enough.
    fn await_filled(&self) -> Result<()> {
        self.await_frozen()
    }

    /// Waits for the simulator, which freezes an idle function automatically.
    fn freeze(&self) -> Result<()> {
        self.await_frozen()
    }

    /// Does nothing, since the next event thaws the function.
    fn thaw(&self) -> Result<()> {
        Ok(())
    }

    fn has_many_replicas(&self) -> bool {
        false
    }

    fn kill(self: Box<Self>) -> Result<()> {
        Self::kill(*self)
    }
}

/// Runs scenarios on Lambda functions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LambdaRunner {
    /// Uses a simulator that freezes processes between events and can kill them.
    Simulator,
    /// Uses `cargo lambda watch`.
    Watch,
}

impl Runner for LambdaRunner {
    fn name(&self) -> &'static str {
        match self {
            Self::Simulator => "lambda",
            Self::Watch => "lambda-watch",
        }
    }

    fn refuses(&self, scenario: &Scenario) -> Option<String> {
        let mut acts = scenario.steps.iter().filter_map(|line| match &line.step {
            Step::Act(act) => Some(&**act),
            Step::Ask(_) | Step::Settle(_) | Step::Members(_) | Step::Roots(_) | Step::Traffic(_) => None,
        });
        if *self == Self::Watch && acts.any(needs_a_platform) {
            return Some("this emulator cannot freeze or kill environments".to_owned());
        }
        serverless::refuses(scenario)
    }

    fn seeds(&self, _scenario: &Scenario) -> u64 {
        1
    }

    fn open(&self, scenario: &Scenario, _seed: u64) -> Result<Box<dyn Stage>> {
        let cluster = fresh_cluster(&scenario.name);
        let environments: Box<dyn Environments> = match self {
            Self::Simulator => Box::new(Simulated { cluster }),
            Self::Watch => Box::new(Watched::start(&cluster)?),
        };
        Ok(Box::new(FunctionStage::new(scenario, environments)))
    }
}

/// Returns whether the action needs an emulator that can freeze and kill environments.
fn needs_a_platform(act: &Act) -> bool {
    matches!(act, Act::Freeze(_) | Act::Thaw(_) | Act::Kill(_))
}
