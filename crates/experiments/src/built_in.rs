//! The built-in scenarios, which are embedded in the `dayfly` binary.

use std::fs;
use std::path::Path;

use super::scenario::ExperimentScenario;
use crate::InvalidExperimentInput;

pub const BUILT_IN: &[(&str, &str)] = &[
    ("advertisement-10000", include_str!("../scenarios/advertisement-10000.toml")),
    ("advertisement-bounded", include_str!("../scenarios/advertisement-bounded.toml")),
    ("advertisement-heavy", include_str!("../scenarios/advertisement-heavy.toml")),
    ("advertisement-lasp", include_str!("../scenarios/advertisement-lasp.toml")),
    ("advertisement-server", include_str!("../scenarios/advertisement-server.toml")),
    ("bootstrap", include_str!("../scenarios/bootstrap.toml")),
    ("churn", include_str!("../scenarios/churn.toml")),
    ("cost", include_str!("../scenarios/cost.toml")),
    ("gcounter", include_str!("../scenarios/gcounter.toml")),
    ("gmap-10", include_str!("../scenarios/gmap-10.toml")),
    ("gmap-100", include_str!("../scenarios/gmap-100.toml")),
    ("gmap-30", include_str!("../scenarios/gmap-30.toml")),
    ("gmap-60", include_str!("../scenarios/gmap-60.toml")),
    ("gset", include_str!("../scenarios/gset.toml")),
    ("month", include_str!("../scenarios/month.toml")),
    ("outage", include_str!("../scenarios/outage.toml")),
    ("retwis", include_str!("../scenarios/retwis.toml")),
    ("retwis-0.25", include_str!("../scenarios/retwis-0.25.toml")),
    ("retwis-0.5", include_str!("../scenarios/retwis-0.5.toml")),
    ("retwis-0.75", include_str!("../scenarios/retwis-0.75.toml")),
    ("retwis-1.25", include_str!("../scenarios/retwis-1.25.toml")),
    ("retwis-1.5", include_str!("../scenarios/retwis-1.5.toml")),
];

/// Returns the text of the built-in scenario `name`, or otherwise of the file at that path.
pub fn text_of(name: &str) -> Result<String, InvalidExperimentInput> {
    if let Some((_, text)) = BUILT_IN.iter().find(|(shipped, _)| *shipped == name) {
        return Ok((*text).to_owned());
    }
    fs::read_to_string(Path::new(name)).map_err(|error| {
        let names: Vec<&str> = BUILT_IN.iter().map(|(name, _)| *name).collect();
        InvalidExperimentInput(format!("{name}: {error} (and it is not a built-in scenario: {})", names.join(", ")))
    })
}

pub fn scenario(name: &str) -> Result<ExperimentScenario, InvalidExperimentInput> {
    ExperimentScenario::read(&text_of(name)?)
        .map_err(|InvalidExperimentInput(what)| InvalidExperimentInput(format!("{name}: {what}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_scenarios_are_valid() {
        assert!(BUILT_IN.is_sorted());
        for (name, _) in BUILT_IN.iter().filter(|(name, _)| *name != "month") {
            let scenario = scenario(name).unwrap_or_else(|error| panic!("{error}"));
            assert!(!scenario.clients.is_empty(), "{name}: the scenario has no clients");
            let twice = scenario.clone().with_replicas(2 * scenario.replicas());
            assert_eq!(twice.replicas(), 2 * scenario.replicas(), "{name}");
        }
        let error = scenario("no-such").expect_err("there is none").to_string();
        assert!(error.contains("no-such") && error.contains("advertisement-server"), "{error}");
    }
}
