//! The traits that a host or simulator implements so that scenarios can run against it.

use anyhow::{Result, bail};

use crate::control::ControlStep;
use crate::http::{TestRequest, TestResponse};
use crate::scenario::ConformanceScenario;
use crate::stream::StreamingClient;

/// A cluster that a scenario controls. Each run of a scenario gets a new backend.
pub trait TestBackend {
    /// Performs a control step. Returns an error, which fails the scenario, if the step cannot be
    /// performed or a replica mishandles it.
    fn act(&mut self, act: &ControlStep) -> Result<()>;

    /// Sends a request to the replica `label`. If `confirmed` is set, the response must wait for
    /// the broker's confirm, even on a host that could respond earlier.
    fn request(&mut self, label: &str, request: &TestRequest, confirmed: bool) -> Result<TestResponse>;

    /// Returns a client for long polls and event streams at the replica `label`. A runner without
    /// one must skip the scenarios that [wait](ConformanceScenario::waits).
    fn client(&mut self, _label: &str) -> Result<Box<dyn StreamingClient>> {
        bail!("this test backend serves no long polls or event streams")
    }

    /// Runs the cluster until it converges, for at most `within_ms`. Returns the groups of labels
    /// that have equal state digests.
    ///
    /// The cluster has converged when every awake replica has finished bootstrapping and has no
    /// unconfirmed writes or active repairs, and connected replicas have equal digests. With
    /// `quiet`, each replica must also report that it is idle.
    fn settle(&mut self, within_ms: u64, quiet: bool) -> Result<Vec<Vec<String>>>;

    /// Returns the labels of all awake replicas, in start order.
    fn awake(&self) -> Vec<String>;

    /// Returns the name of the replica `label`, even if it has stopped. Returns `None` if the
    /// backend cannot map labels to specific replicas.
    fn name_of(&self, label: &str) -> Result<Option<String>>;

    /// Returns the labels of all replicas that were ever started.
    fn labels(&self) -> Vec<String>;

    /// Returns whether one label stands for several replicas, of which [`Self::settle`] compares
    /// only one.
    fn has_hidden_replicas(&self) -> bool {
        false
    }

    /// Returns whether the cluster is paused between calls, so that any state change can be
    /// attributed to a specific request.
    fn is_paused_between_calls(&self) -> bool {
        false
    }

    /// Returns the number of frames and body bytes delivered to one replica, or to all, since the
    /// last `mark` step. Returns `None` if the backend does not measure traffic.
    fn traffic(&self, _to: Option<&str>) -> Option<(u64, u64)> {
        None
    }

    /// Shuts the cluster down. An error fails the scenario.
    fn close(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}

/// A factory for test backends of one kind, such as a particular host or the simulated core.
pub trait Runner: Send + Sync {
    /// Returns the runner's name, which appears in test names.
    fn name(&self) -> &'static str;

    /// Returns the reason why this runner is unavailable on this machine, or `None` if it is
    /// available.
    fn unavailable_reason(&self) -> Option<String> {
        None
    }

    /// Returns the reason why this runner cannot run `scenario`, if any. The test is then reported
    /// as ignored.
    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String>;

    /// Returns the number of seeds to run `scenario` with.
    fn seeds(&self, scenario: &ConformanceScenario) -> u64;

    /// Creates a backend for one run of `scenario`. `seed` determines all randomness that the host
    /// allows to be controlled.
    fn open(&self, scenario: &ConformanceScenario, seed: u64) -> Result<Box<dyn TestBackend>>;
}
