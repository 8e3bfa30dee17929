//! Chooses the scenarios for a runner that shares its host logic with another.

use dayfly_conformance::backend::Runner;
use dayfly_conformance::scenario::ConformanceScenario;

/// The environment variable that restricts such runners to their sample.
pub const VARIABLE: &str = "DAYFLY_TEST_SAMPLE";

/// Each sampled runner, and the runner with the same host logic that runs every scenario.
pub const SAMPLED: [(&str, &str); 5] =
    [("program", "native"), ("node", "native"), ("lambda", "native"), ("layer", "native"), ("embedded", "spin")];

/// A sample has one in this many of the remaining scenarios.
const STRIDE: usize = 8;

/// Returns whether the sample of `runner` includes the scenario, which has this position in the
/// suite. It has all host scenarios and all that `full` cannot run. Of the others, each sampled
/// runner takes a different share.
pub fn includes(runner: &str, full: &dyn Runner, scenario: &ConformanceScenario, position: usize) -> bool {
    let offset = SAMPLED.iter().position(|(name, _)| *name == runner).unwrap_or_default();
    scenario.name.starts_with("host_") || full.skip_reason(scenario).is_some() || position % STRIDE == offset
}
