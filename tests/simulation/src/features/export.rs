//! Exports a replica in whatever state the faults have left it, and imports it into a new cluster.

use anyhow::Result;
use dayfly_core::config::Config;
use dayfly_core::http::Request;
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};
use serde_json::Value;

use super::report::{Rule, Situation};
use super::scenario::FeatureScenario;
use crate::client::{get_request, json_request};
use crate::node::SimNodeId;

/// Returns whether `copy` lists the same values as `listing`, and ends none of them sooner. A read
/// reports the TTL of an item's current value, whereas an export has that of its longest-lived one.
fn is_restored(listing: &Value, copy: &Value) -> bool {
    let rows = |listing: &Value| {
        let mut rows = listing["values"].as_array().cloned().unwrap_or_default();
        let deadline = |row: &mut Value| row.as_object_mut()?.remove("expires_at")?.as_u64();
        let deadlines: Vec<u64> = rows.iter_mut().map(|row| deadline(row).unwrap_or(u64::MAX)).collect();
        (rows, deadlines)
    };
    let ((values, deadlines), (copied, copied_deadlines)) = (rows(listing), rows(copy));
    values == copied && deadlines.iter().zip(copied_deadlines).all(|(original, copied)| *original <= copied)
}

impl FeatureScenario<'_> {
    /// Checks that a copy of the replica has the same `listing`, which the model has verified.
    pub fn check_export(&mut self, node: SimNodeId, listing: &Value) -> Result<()> {
        // Check every third replica, to keep the test fast.
        if !node.0.is_multiple_of(3) {
            return Ok(());
        }
        let read = |path| Request { query: "prefix=k".into(), ..get_request(path) };
        let (_, export) = self.send_as(node, 0, read("/v1/export"))?;
        if export["error"]["code"] == "not_yet" {
            return Ok(());
        }
        self.report.count(Situation::ExportWithTtls, export.to_string().contains("expires_at"));
        let mut turn = Turn { now: Timestamp(self.clock(node)), chance: &mut || 7 };
        let (mut copy, _) = Replica::start(Config { bootstrap_ms: 0, ..Config::with_defaults("copy") }, &mut turn)?;
        copy.wake(turn.now.plus_ms(1_000), &mut turn);
        copy.tick(&mut turn);
        let mut send = |request| serde_json::from_slice::<Value>(&copy.invoke(&request, &mut turn).body);
        for _ in 0..2 {
            let outcome = send(json_request("POST", "/v1/import", &export["lines"]))?;
            let (restored, again) = (send(read("/v1/data"))?, send(read("/v1/export"))?);
            if !is_restored(listing, &restored) || again != export {
                let problem = format!("r{} has {listing} and exports {export}; {outcome} gives {again}", node.0);
                self.report_violation(Rule::ExportRestores, None, &problem);
            }
        }
        Ok(())
    }
}
