//! Runs conformance scenarios on the AWS Lambda host, as a function or as a layer.
//!
//! The simulator may freeze an idle environment between any two steps. A kill is a SIGKILL, as when
//! Lambda reclaims an environment. Scenarios without freezes and kills also run under `cargo lambda
//! watch`.

use anyhow::Result;
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::control::ControlStep;
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::step::ScenarioStep;
use serde_json::{Value, json};

use crate::cargo_lambda::CargoLambdaLauncher;
use crate::function::{FunctionCode, SimulatedFunction};
use crate::host_settings::HostSettingPair;
use crate::node::fresh_cluster;
use crate::serverless::{self, EnvironmentLauncher, FunctionStage, ServerlessEnvironment};

/// The `DAYFLY_LINGER` value, which sets how long a function keeps running after a response. It is
/// short because a scenario has many requests, and the function must freeze before the next.
const LINGER: &str = "quiet:0.05";

/// Returns an event that keeps a function awake for `seconds`.
pub fn wake_event(seconds: f64) -> Value {
    json!({"wake": {"seconds": seconds}})
}

/// Converts host settings to the function's environment variables.
pub fn variables(settings: &[HostSettingPair]) -> Vec<(String, String)> {
    let variable = |(name, value): &HostSettingPair| {
        (format!("DAYFLY_{}", name.to_ascii_uppercase().replace('-', "_")), value.clone())
    };
    let linger = ("DAYFLY_LINGER".to_owned(), LINGER.to_owned());
    settings.iter().map(variable).chain([linger]).collect()
}

/// Starts each Lambda environment under a separate simulator.
struct SimulatorLauncher {
    cluster: String,
    code: FunctionCode,
}

impl EnvironmentLauncher for SimulatorLauncher {
    fn start(&mut self, settings: &[HostSettingPair]) -> Result<Box<dyn ServerlessEnvironment>> {
        let mut variables = variables(settings);
        // The layer keeps its default, except where a scenario relies on the combiner holding deltas
        // back: a combiner that suspends right after the response also broadcasts them at once.
        if self.code.layer.is_some() && settings.iter().all(|(name, _)| *name != "combine-ms") {
            variables.retain(|(name, _)| name != "DAYFLY_LINGER");
        }
        let variables: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (&**name, &**value)).collect();
        Ok(Box::new(SimulatedFunction::start_code(&self.code, &self.cluster, &variables)?))
    }
}

impl ServerlessEnvironment for SimulatedFunction {
    fn request(&self, request: &TestRequest) -> Result<TestResponse> {
        Self::request(self, request)
    }

    fn wake(&self, seconds: f64) -> Result<Value> {
        Self::wake(self, seconds)
    }

    fn begin_wake(&self, seconds: f64) -> Result<()> {
        self.begin(wake_event(seconds)).map(|_| ())
    }

    /// The function keeps running after its response until it has bootstrapped, so waiting for the
    /// platform to freeze it is enough.
    fn await_bootstrap(&self) -> Result<()> {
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
    /// Uses the simulator, with a Python handler that passes each request on to the layer.
    Layer,
}

impl Runner for LambdaRunner {
    fn name(&self) -> &'static str {
        match self {
            Self::Simulator => "lambda",
            Self::Watch => "lambda-watch",
            Self::Layer => "layer",
        }
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        let mut acts = scenario.steps.iter().filter_map(|line| match &line.step {
            ScenarioStep::Control(act) => Some(&**act),
            ScenarioStep::CheckResponse(_)
            | ScenarioStep::Settle(_)
            | ScenarioStep::CheckMembers(_)
            | ScenarioStep::CheckDigests(_)
            | ScenarioStep::CheckTraffic(_) => None,
        });
        if *self == Self::Watch && acts.any(needs_process_control) {
            return Some("this emulator cannot freeze or kill environments".to_owned());
        }
        serverless::refuses(scenario)
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        let cluster = fresh_cluster(&scenario.name);
        let environments: Box<dyn EnvironmentLauncher> = match self {
            Self::Simulator => Box::new(SimulatorLauncher { cluster, code: FunctionCode::default() }),
            Self::Layer => Box::new(SimulatorLauncher { cluster, code: FunctionCode::layer_test_handler()? }),
            Self::Watch => Box::new(CargoLambdaLauncher::start(&cluster)?),
        };
        Ok(Box::new(FunctionStage::new(scenario, environments)))
    }
}

/// Returns whether the action needs an emulator that can freeze and kill environments.
fn needs_process_control(act: &ControlStep) -> bool {
    matches!(act, ControlStep::Freeze(_) | ControlStep::Thaw(_) | ControlStep::Kill(_))
}
