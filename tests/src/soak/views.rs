//! Views of what the clients write. Each replica keeps its own results, so equal roots say nothing of them: they are read
//! at every node and application, and at a function.

use anyhow::Result;
use dayfly_core::cell::DataType;
use serde_json::{Value, json};

use super::checkpoint::ask;
use super::finding::{Finding, Kind, Reading};
use super::fleet::Fleet;
use super::report::Counts;
use super::write::Host;
use super::{crowd, shop, stock};
use crate::simulation::client::get_request;

/// The name of the view whose value is the counter that all clients increment.
pub fn total_name(generation: u64) -> String {
    format!("g{generation}.total")
}

/// The views of a generation: name, definition, and the value that follows from these keys.
fn views(generation: u64, reading: &Reading) -> [(String, Value, Value); 3] {
    let positive = |data_type: DataType| {
        let of_type = reading.iter().filter(move |((_, other), _)| *other == data_type);
        of_type.filter_map(|((name, _), value)| Some((name, value.as_u64().filter(|value| *value > 0)?)))
    };
    let is_positive = json!({"filter": {"/value": {"gt": 0}}});
    let balances = json!({"prefix": format!("g{generation}."), "type": "pncounter"});
    let common = crowd::common_name(generation);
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

/// Defines those of a generation at the replica with this URL.
///
/// # Errors
/// It does not take them.
pub fn define(url: &str, generation: u64) -> Result<()> {
    let define = |(name, definition, _)| stock::send(url, "PUT", &format!("/v1/views/{name}"), &definition);
    views(generation, &Reading::new()).into_iter().try_for_each(define)
}

/// Compares the views everywhere with a reading of all keys that they are made of.
///
/// # Errors
/// A replica does not answer.
pub fn check(fleet: &Fleet, reading: &Reading, counts: &mut Counts, second: u64) -> Result<Vec<Finding>> {
    let (views, mut findings) = (views(fleet.generation(), reading), Vec::new());
    for target in Host::ALL.into_iter().flat_map(|host| fleet.targets(host)) {
        for (name, _, expected) in &views {
            let told = ask(fleet, &target, &get_request(&format!("/v1/views/{name}")))?.json()?;
            counts.add("views compared", 1);
            if told["value"] != *expected {
                let told = format!("the keys say {expected}, and it is {told}");
                let finding = Finding::of(Kind::Wrong, format!("view {name}"), told);
                findings.push(finding.found(&format!("{:?}", target.place()), second));
            }
        }
    }
    Ok(findings)
}
