//! Runs conformance scenarios on the AWS Lambda host, as a function or as a layer.
//!
//! The simulator may freeze an idle environment between any two steps. A kill is a SIGKILL, as when
//! Lambda reclaims an environment.

use anyhow::Result;
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use serde_json::{Value, json};

use crate::function::{FunctionCode, SimulatedFunction};
use crate::host_settings::HostSettingPair;
use crate::node::fresh_cluster;
use crate::serverless::{self, EnvironmentLauncher, FunctionStage, ServerlessEnvironment};

/// The `DAYFLY_LINGER` value, which sets how long a function keeps running after a response. It is
/// short because a scenario has many requests, and the function must freeze before the next.
const LINGER: &str = "quiet:0.05";

/// Returns an event that keeps a function awake for `seconds`.
fn wake_event(seconds: f64) -> Value {
    json!({"wake": {"seconds": seconds}})
}

/// Converts host settings to the function's environment variables.
fn variables(settings: &[HostSettingPair]) -> Vec<(String, String)> {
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
    /// Uses the simulator, with a Python handler that passes each request on to the layer.
    Layer,
}

impl Runner for LambdaRunner {
    fn name(&self) -> &'static str {
        match self {
            Self::Simulator => "lambda",
            Self::Layer => "layer",
        }
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        serverless::refuses(scenario)
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        let code = match self {
            Self::Simulator => FunctionCode::default(),
            Self::Layer => FunctionCode::layer_test_handler()?,
        };
        let launcher = SimulatorLauncher { cluster: fresh_cluster(&scenario.name), code };
        Ok(Box::new(FunctionStage::new(scenario, Box::new(launcher))))
    }
}
