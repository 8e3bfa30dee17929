//! The scenario files, embedded at compile time so that `dayfly conformance` needs no source tree.

use anyhow::{Context, Result};

use crate::scenario::{ConformanceScenario, parse};

/// Name and content of each file in `crates/conformance/scenarios`, sorted by name.
const FILES: [(&str, &str); 32] = [
    ("batch.toml", include_str!("../scenarios/batch.toml")),
    ("bootstrap.toml", include_str!("../scenarios/bootstrap.toml")),
    ("bounded.toml", include_str!("../scenarios/bounded.toml")),
    ("broker.toml", include_str!("../scenarios/broker.toml")),
    ("checkpoint.toml", include_str!("../scenarios/checkpoint.toml")),
    ("collections.toml", include_str!("../scenarios/collections.toml")),
    ("combining.toml", include_str!("../scenarios/combining.toml")),
    ("context.toml", include_str!("../scenarios/context.toml")),
    ("counters.toml", include_str!("../scenarios/counters.toml")),
    ("deletion.toml", include_str!("../scenarios/deletion.toml")),
    ("expire.toml", include_str!("../scenarios/expire.toml")),
    ("expiry.toml", include_str!("../scenarios/expiry.toml")),
    ("export.toml", include_str!("../scenarios/export.toml")),
    ("flags.toml", include_str!("../scenarios/flags.toml")),
    ("frames.toml", include_str!("../scenarios/frames.toml")),
    ("freeze.toml", include_str!("../scenarios/freeze.toml")),
    ("groups.toml", include_str!("../scenarios/groups.toml")),
    ("hosts.toml", include_str!("../scenarios/hosts.toml")),
    ("idempotency.toml", include_str!("../scenarios/idempotency.toml")),
    ("keys.toml", include_str!("../scenarios/keys.toml")),
    ("lasp.toml", include_str!("../scenarios/lasp.toml")),
    ("limits.toml", include_str!("../scenarios/limits.toml")),
    ("maps.toml", include_str!("../scenarios/maps.toml")),
    ("members.toml", include_str!("../scenarios/members.toml")),
    ("reads.toml", include_str!("../scenarios/reads.toml")),
    ("registers.toml", include_str!("../scenarios/registers.toml")),
    ("repair.toml", include_str!("../scenarios/repair.toml")),
    ("requests.toml", include_str!("../scenarios/requests.toml")),
    ("sets.toml", include_str!("../scenarios/sets.toml")),
    ("triggers.toml", include_str!("../scenarios/triggers.toml")),
    ("views.toml", include_str!("../scenarios/views.toml")),
    ("watch.toml", include_str!("../scenarios/watch.toml")),
];

/// Parses and returns all embedded scenarios.
///
/// # Errors
/// Fails if a scenario is invalid. A unit test verifies that none is.
pub fn scenarios() -> Result<Vec<ConformanceScenario>> {
    let mut all = Vec::new();
    for (name, text) in FILES {
        all.append(&mut parse(text, name).with_context(|| format!("in {name}"))?);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn all_scenario_files_are_embedded() {
        let entries = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios")).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let on_disk: BTreeSet<_> = names.filter(|name| name.ends_with(".toml")).collect();
        assert_eq!(Vec::from_iter(on_disk), FILES.map(|(name, _)| name));
    }

    #[test]
    fn scenario_names_are_unique() {
        let mut names = BTreeSet::new();
        for scenario in scenarios().unwrap() {
            assert!(names.insert(scenario.name.clone()), "{} is defined twice", scenario.name);
        }
    }
}
