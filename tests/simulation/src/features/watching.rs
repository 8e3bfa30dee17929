//! Checks that a client of `/v1/watch` ends up with the same responses as a client that reads.

use anyhow::{Context, Result};
use serde_json::json;

use super::report::Rule;
use super::scenario::FeatureScenario;
use crate::client::json_request;
use crate::node::SimNodeId;

impl FeatureScenario<'_> {
    /// Polls a key with the ETag of its last change, which may have come from another replica.
    pub fn watch_key(&mut self, node: SimNodeId, key: usize) -> Result<()> {
        // Earlier versions lack this route.
        if self.members[node.0].is_earlier_version {
            return Ok(());
        }
        let etag = self.watched.get(&key).map(|change| &change["etag"]);
        let list = json!({"watches": [{"path": self.keys[key].path(), "etag": etag}]});
        let before = self.get(node, &self.keys[key].path(), "")?;
        let (_, mut body) = self.send(node, &json_request("POST", "/v1/watch", &list))?;
        if let Some(change) = body["changes"].as_array_mut().context("a watch is rejected")?.pop() {
            self.watched.insert(key, change);
        }
        // Any call may end with a correcting write, so compare only if the key stayed the same.
        let read = self.get(node, &self.keys[key].path(), "")?;
        let watched = &self.watched.get(&key).context("a new watch has no value")?["body"];
        let is_empty = [json!(null), json!([]), json!({})].contains(&watched["value"]);
        if read == before && *watched != read && !(is_empty && read["error"]["code"] == "no_such_key") {
            let problem = format!("r{} reads {read}, but a watch has {watched}", node.0);
            self.report_violation(Rule::ViewsMatchData, Some(key), &problem);
        }
        Ok(())
    }
}
