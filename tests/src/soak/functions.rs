//! The soak test's Lambda functions, each of which has its own emulated platform.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

use super::write::SoakHost;
use crate::function::FunctionCode;
use crate::platform::{LambdaPlatform, LambdaPlatformSettings};

/// The seconds for which Dayfly's own function keeps running after a response. It is a fixed time
/// rather than an idle timeout, because under load the function never becomes idle.
const LINGER: &str = "0.2";
/// The age at which the emulated platform kills an execution environment.
const RECLAIM_AFTER: Duration = Duration::from_secs(45);
/// The maximum number of attempts to collect the status of every environment. Retries are needed
/// because the platform may kill an environment after it is woken but before it is queried.
const STATUS_ROUNDS: usize = 4;

/// A Lambda function with one replica in each execution environment.
pub struct SoakFunction {
    /// The kind of host that runs the replicas.
    pub host: SoakHost,
    /// The emulated platform that runs the function.
    pub platform: LambdaPlatform,
    /// The target number of concurrent environments.
    pub environments: usize,
}

impl SoakFunction {
    /// Deploys Dayfly's own function.
    pub fn dedicated(cluster: &str, variables: &[(&str, &str)], environments: usize) -> Self {
        let variables = [variables, &[("DAYFLY_LINGER", LINGER)]].concat();
        let platform = LambdaPlatform::start(settings(cluster, &variables, environments));
        Self { host: SoakHost::Lambda, platform, environments }
    }

    /// Deploys a Python function that forwards requests to the layer. By default, the replica
    /// suspends as soon as the invocation's writes are confirmed.
    ///
    /// # Errors
    /// Fails if the layer or the Python runtime is missing.
    pub fn with_layer(cluster: &str, variables: &[(&str, &str)], environments: usize) -> Result<Self> {
        let code = FunctionCode::layer_test_handler()?;
        let platform =
            LambdaPlatform::start(LambdaPlatformSettings { code, ..settings(cluster, variables, environments) });
        Ok(Self { host: SoakHost::Layer, platform, environments })
    }

    /// Keeps all environments running for `seconds`, and returns their responses. The invocations
    /// are concurrent, so that the platform replaces the environments that were killed.
    ///
    /// # Errors
    /// Fails if an invocation fails.
    pub fn wake_all(&self, seconds: u64) -> Result<Vec<Value>> {
        self.platform.await_idle()?;
        let responses = self.platform.wake_at_once(self.environments, seconds)?;
        self.platform.await_idle()?;
        Ok(responses)
    }

    /// Returns the status of each environment. `status` requests that of any one.
    ///
    /// # Errors
    /// Fails if a replica does not return its status.
    pub fn statuses(&self, status: impl Fn() -> Result<Value>) -> Result<Vec<Value>> {
        let mut by_name = BTreeMap::new();
        for _ in 0..STATUS_ROUNDS {
            self.wake_all(1)?;
            // Each request goes to the least recently used environment, so this loop visits them
            // all.
            for _ in 0..self.environments {
                self.platform.await_idle()?;
                let reported = status()?;
                by_name.insert(reported["name"].as_str().context("no name")?.to_owned(), reported);
            }
            if by_name.len() >= self.environments {
                break;
            }
        }
        Ok(by_name.into_values().take(self.environments).collect())
    }

    /// Returns the resident memory of the largest replica process, in KiB.
    pub fn largest_kib(&self) -> u64 {
        let environments = self.platform.stats().environments;
        let memories = environments.iter().filter_map(|environment| environment.pid.memory().ok());
        memories.map(|memory| memory.resident_kib).max().unwrap_or(0)
    }
}

fn settings(cluster: &str, variables: &[(&str, &str)], environments: usize) -> LambdaPlatformSettings {
    LambdaPlatformSettings {
        variables: variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        concurrency: environments,
        reclaim_after: Some(RECLAIM_AFTER),
        ..LambdaPlatformSettings::for_cluster(cluster)
    }
}
