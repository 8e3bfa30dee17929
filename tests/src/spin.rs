//! Runs conformance scenarios on the Spin host.
//!
//! Each replica of a scenario is a separate Spin application, with its own process and key-value
//! store. Spin starts and drops instances of an application on demand, and each instance joins the
//! cluster as a new replica. While waiting for convergence, a long-running request keeps one
//! instance alive. A freeze is a SIGSTOP. A kill is a SIGKILL, after which the store is discarded.

use anyhow::Result;
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::control::ControlStep;
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::step::ScenarioStep;
use dayfly_conformance::stream::{StreamedBody, StreamingClient};
use serde_json::Value;

use crate::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use crate::host_settings::HostSettingPair;
use crate::node::fresh_cluster;
use crate::serverless::{self, EnvironmentLauncher, FunctionStage, ServerlessEnvironment};

/// Runs scenarios on Spin applications.
#[derive(Clone, Copy, Debug)]
pub struct SpinRunner(pub SpinRuntime);

impl Runner for SpinRunner {
    fn name(&self) -> &'static str {
        match self.0 {
            SpinRuntime::Emulator => "spin",
            SpinRuntime::Real => "spin-real",
        }
    }

    fn unavailable_reason(&self) -> Option<String> {
        self.0.unavailable_reason().map(str::to_owned)
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        if let Some(absence) = self.unavailable_reason() {
            return Some(absence);
        }
        if scenario.one_writer {
            return Some("Spin may start another instance even for consecutive requests".to_owned());
        }
        if scenario.steps.iter().any(|line| line.text.contains("/dropped/")) {
            return Some("counters may be read from a different instance than the one that counted".to_owned());
        }
        if scenario
            .steps
            .iter()
            .any(|line| matches!(&line.step, ScenarioStep::Control(act) if is_announced_freeze(act)))
        {
            return Some("Spin has no announced freeze, and SIGSTOP gives no warning".to_owned());
        }
        serverless::refuses(scenario)
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        let applications = SpinLauncher { platform: self.0, cluster: fresh_cluster(&scenario.name) };
        Ok(Box::new(FunctionStage::new(scenario, Box::new(applications))))
    }
}

fn is_announced_freeze(act: &ControlStep) -> bool {
    matches!(act, ControlStep::Freeze(freeze) if !freeze.abruptly)
}

/// Starts Spin applications that join the same cluster.
struct SpinLauncher {
    platform: SpinRuntime,
    cluster: String,
}

impl EnvironmentLauncher for SpinLauncher {
    fn start(&mut self, settings: &[HostSettingPair]) -> Result<Box<dyn ServerlessEnvironment>> {
        // Spin may drop all of an application's instances between two steps. Only the broker log
        // brings the next instance the writes that it has missed, so the log stays on.
        let settings = settings.iter().filter(|(name, _)| *name != "broker-log");
        let variables: Vec<(String, &str)> =
            settings.map(|(name, value)| (name.replace('-', "_"), value.as_str())).collect();
        let variables: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (name.as_str(), *value)).collect();
        let state = SpinStateDirectory::new()?;
        let application = SpinApplication::start(self.platform, &self.cluster, &state, &variables)?;
        Ok(Box::new(SpinEnvironment { application, _state: state }))
    }
}

/// A running Spin application and the directory of its key-value store.
struct SpinEnvironment {
    application: SpinApplication,
    /// Declared last, so that the directory is deleted after the application has stopped.
    _state: SpinStateDirectory,
}

impl ServerlessEnvironment for SpinEnvironment {
    fn request(&self, request: &TestRequest) -> Result<TestResponse> {
        self.application.request(request)
    }

    fn open(&self, request: &TestRequest) -> Result<(TestResponse, StreamedBody)> {
        self.application.client()?.open(request)
    }

    fn wake(&self, seconds: f64) -> Result<Value> {
        Ok(self.application.linger(seconds.ceil() as u64)?.pop().unwrap_or_default())
    }

    fn begin_wake(&self, seconds: f64) -> Result<()> {
        self.application.begin_linger(seconds.ceil() as u64)
    }

    fn await_bootstrap(&self) -> Result<()> {
        self.application.await_bootstrap()
    }

    fn freeze(&self) -> Result<()> {
        self.application.freeze()
    }

    fn thaw(&self) -> Result<()> {
        self.application.thaw()
    }

    fn has_many_replicas(&self) -> bool {
        true
    }

    fn kill(self: Box<Self>) -> Result<()> {
        self.application.kill()
    }
}
