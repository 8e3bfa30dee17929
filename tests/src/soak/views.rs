//! The soak test's workload for views. Each replica computes view results locally, so equal state
//! digests do not imply equal results. The views are therefore read at every native replica, every
//! Spin application and one Lambda replica.

use anyhow::Result;
use dayfly_core::cell::DataType;
use serde_json::{Value, json};

use super::checkpoint::request_with_retries;
use super::finding::{Finding, FindingKind, Reading};
use super::fleet::Fleet;
use super::report::NamedCounts;
use super::write::SoakHost;
use super::{canary, concurrent, shop};
use crate::simulation::client::get_request;

/// Returns the name of the view whose value is the counter that all clients increment.
pub fn total_name(generation: u64) -> String {
    format!("g{generation}.total")
}

/// Returns the name, definition and expected value of each view in test round `generation`. The
/// expected values are computed from the key values in `reading`.
fn views(generation: u64, reading: &Reading) -> [(String, Value, Value); 3] {
    let positive = |data_type: DataType| {
        let of_type = reading.iter().filter(move |((_, other), _)| *other == data_type);
        of_type.filter_map(|((name, _), value)| Some((name, value.as_u64().filter(|value| *value > 0)?)))
    };
    let is_positive = json!({"filter": {"/value": {"gt": 0}}});
    let balances = json!({"prefix": format!("g{generation}."), "type": "pncounter"});
    let common = concurrent::common_name(generation);
    [
        (
            total_name(generation),
            json!({"from": {"type": "gcounter", "key": common}, "steps": [{"sum": ""}]}),
            reading.get(&(common, DataType::GCounter)).cloned().unwrap_or(json!(0)),
        ),
        (
            format!("g{generation}.credit"),
            json!({"from": balances, "steps": [is_positive, {"sum": "/value"}]}),
            json!(positive(DataType::PnCounter).map(|(_, value)| value).sum::<u64>()),
        ),
        (
            format!("g{generation}.available"),
            json!({"from": {"prefix": shop::prefix(generation)}, "steps": [is_positive, {"map": "/key"}]}),
            positive(DataType::BCounter).map(|(name, _)| json!(name)).collect(),
        ),
    ]
}

/// Defines the views of test round `generation` at the replica at `url`.
///
/// # Errors
/// Fails if the replica rejects a definition.
pub fn define(url: &str, generation: u64) -> Result<()> {
    let define = |(name, definition, _)| canary::send(url, "PUT", &format!("/v1/views/{name}"), &definition);
    views(generation, &Reading::new()).into_iter().try_for_each(define)
}

/// Checks the views at each replica against the values of their source keys in `reading`.
///
/// # Errors
/// Fails if a replica does not respond.
pub fn check(fleet: &Fleet, reading: &Reading, counts: &mut NamedCounts, second: u64) -> Result<Vec<Finding>> {
    let (views, mut findings) = (views(fleet.generation(), reading), Vec::new());
    for target in SoakHost::ALL.into_iter().flat_map(|host| fleet.targets(host)) {
        for (name, _, expected) in &views {
            let actual = request_with_retries(fleet, &target, &get_request(&format!("/v1/views/{name}")))?.json()?;
            counts.add("views compared", 1);
            if actual["value"] != *expected {
                let actual = format!("expected {expected} from the keys, got {actual}");
                let finding = Finding::of(FindingKind::Wrong, format!("view {name}"), actual);
                findings.push(finding.located(&format!("{:?}", target.identity()), second));
            }
        }
    }
    Ok(findings)
}
