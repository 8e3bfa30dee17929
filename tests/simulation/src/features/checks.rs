//! Reads keys, listings, views and triggers from replicas, and compares them with the model.

use anyhow::{Result, ensure};
use dayfly_core::cell::DataType;
use serde_json::{Value, json};

use super::item::{ItemChecker, NEVER, WriteStates};
use super::key::is_counter;
use super::knowledge::EventSet;
use super::reading::RADIX;
use super::report::{Rule, Situation};
use super::scenario::{FeatureScenario, LEVEL};
use super::writes::Observation;
use crate::client::{get_request, header, json_request};
use crate::node::SimNodeId;

/// A test trigger that counts its firings in a `gcounter` named after the trigger.
#[derive(Clone, Debug)]
pub struct CountingTrigger {
    name: String,
    /// The counter value at which the trigger fires. `None` if it must never fire, because it waits
    /// for an expired value or its definition was rejected.
    bound: Option<i64>,
}

fn rows(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Sorts rows as a view does.
fn sorted(rows: impl Iterator<Item = Value>) -> Value {
    let mut rows: Vec<Value> = rows.collect();
    rows.sort_by_cached_key(Value::to_string);
    rows.into()
}

impl FeatureScenario<'_> {
    pub fn read_key(&mut self, node: SimNodeId, key: usize) -> Result<()> {
        let (response, body) = self.send(node, &get_request(&self.keys[key].path()))?;
        if response.status != 200 && response.status != 404 {
            self.report_violation(
                Rule::ExpectedStatus,
                Some(key),
                &format!("r{} responds to a read with {body}", node.0),
            );
            return Ok(());
        }
        self.check_key(node, key, &body);
        if header(&response, "dayfly-complete").is_none() {
            self.watch_key(node, key)?;
        }
        // Remember this read, so that a later removal can delete just what it saw
        // (`dayfly-observed`). Do so only one time in three, so that the remembered read is often
        // outdated and the removal has newer writes to leave in place.
        if let Some(context) = header(&response, "dayfly-context").filter(|_| response.status == 200)
            && self.rng.below(3) == 0
        {
            let viewpoints = (0..self.items.len()).map(|item| self.viewpoint(node, item)).collect();
            self.observations.insert(key, Observation { context: context.into(), viewpoints, at: self.cluster.now });
        }
        Ok(())
    }

    /// Checks a key's JSON row against the model. The row may lack `value` and `expires_at`.
    fn check_key(&mut self, node: SimNodeId, key: usize, row: &Value) {
        self.check_deadline_is_ahead(node, key, row);
        for index in self.keys[key].items.clone() {
            let checker = self.checker(node, index);
            let (item, states) = (checker.item, checker.write_states());
            if item.events.is_empty() && row["value"].is_null() {
                continue;
            }
            let is_whole_key = item.address.fields.is_empty() && item.address.element.is_none();
            let (value, deadline) = (item.address.extract(&row["value"]), row["expires_at"].as_u64());
            let mut result = checker.check(&states, value);
            if result.is_ok()
                && is_whole_key
                && !value.is_null()
                && !checker.may_be_cancelled(value)
                && !checker.allows_deadline(&states, deadline.unwrap_or(NEVER))
            {
                result = Err((Rule::ReportedDeadline, None));
            }
            // A replica deduplicates retries only after it has bootstrapped ("Retries" guarantee
            // 3). While it is bootstrapping, a retry may therefore bring back a removed write.
            if matches!(result, Err((Rule::RemovalCoversRetries, _))) && !self.members[node.0].is_complete {
                continue;
            }
            if let Err((rule, write)) = result {
                let requests = |events: EventSet| -> Vec<usize> {
                    events.iter().map(|event| item.events[event].request).collect()
                };
                let problem = format!(
                    "r{} reads {value} (deadline {:?}), which is wrong about request {:?}\n  requests that it must \
                     have: {:?}, may have: {:?}; that must show: {:?}, may show: {:?}",
                    node.0,
                    deadline.map(|at| self.elapsed(at)),
                    write.map(|write| item.events[write].request),
                    requests(checker.known.must),
                    requests(checker.known.may - checker.known.must),
                    requests(states.required),
                    requests(states.possible - states.required),
                );
                self.report_item_violation(rule, index, &problem);
                continue;
            }
            let is_exact = states.possible == states.required && !checker.has_open_deletion_race();
            let is_extended = states.required.any(|write| item.deadline(write) <= checker.clock);
            let has_removed_retry = states.removed.any(|write| checker.attempts(write).len() > 1);
            let has_old_ttl = (states.expired & item.ttls).any(|write| item.events[write].at < self.upgraded_at);
            let (leaf, outer) = (item.address.leaf, self.keys[key].data_type);
            let absent = self.undecided_expiries(&checker, &states).filter(|it| checker.is_absent(&states, it, value));
            self.items[index].agreed_expired |= absent;
            for data_type in [leaf].into_iter().chain((outer != leaf).then_some(outer)).filter(|_| is_exact) {
                *self.report.exact_reads.entry(data_type.name()).or_default() += 1;
            }
            self.report.count(Situation::Read, true);
            self.report.count(Situation::ReadOfTtlFromMixedCluster, has_old_ttl);
            self.report.count(Situation::ExactRead, is_exact);
            self.report.count(Situation::ReadOfExtendedWrite, is_extended);
            self.report.count(Situation::ReadOfExpiredWrite, !states.expired.is_empty());
            self.report.count(Situation::ReadOfRemovedRetry, has_removed_retry);
        }
    }

    /// Returns the writes whose absence from a read would show that all replicas agree on their
    /// expiry, because they have the same events and their clocks have passed the same deadlines.
    pub fn undecided_expiries(&self, checker: &ItemChecker<'_>, states: &WriteStates) -> EventSet {
        let (item, clocks) = (checker.item, self.cluster.now + 1..=self.cluster.now + self.limits.skew_ms);
        let is_agreed = (item.settled & checker.known.must) == item.all()
            && !item.ttls.any(|ttl| clocks.contains(&item.deadline(ttl)));
        // Collecting one attempt removes the others, and a replica that is cut off collects later.
        let digest = &self.members[self.anchor.0].digest;
        let has_one_state = self.cluster.living().iter().all(|node| self.members[node.0].digest == *digest);
        let is_final = has_one_state || item.writes.all(|write| checker.attempts(write).len() == 1);
        if is_agreed && is_final { states.may_be_expired - item.agreed_expired } else { EventSet::EMPTY }
    }

    /// Reports a violation for an item, unless one was already reported.
    pub fn report_item_violation(&mut self, rule: Rule, index: usize, problem: &str) {
        let item = &mut self.items[index];
        // `is_excess`: the violation could come from counting a retry as a separate write. For a
        // bounded counter, the model checks only the value's range and has to guess `rule`, so any
        // rule except `NeverOversold` qualifies.
        let is_excess = matches!(rule, Rule::RemovalCoversRetries | Rule::CountsOnce)
            || (item.address.leaf == DataType::BCounter && rule != Rule::NeverOversold);
        // If an increment is applied at one replica and retried at another, the counter may include
        // it twice until the replicas cancel the duplicate ("Retries" guarantee 3). So report an
        // excess only if the replicas have converged since the item's last event.
        let may_be_temporary = is_excess
            && is_counter(item.address.leaf)
            && item.settled != item.all()
            && item.events.iter().any(|event| event.attempts.len() > 1);
        if !item.is_broken && !may_be_temporary {
            item.is_broken = true;
            let address = item.address.clone();
            let problem = format!("{} {address:?}: {problem}", self.keys[address.key].path());
            self.report_violation(rule, Some(address.key), &problem);
        }
    }

    pub fn check_deadline_is_ahead(&mut self, node: SimNodeId, key: usize, row: &Value) {
        if row["expires_at"].as_u64().is_some_and(|at| at <= self.clock(node)) {
            self.report_violation(Rule::NoPastDeadline, Some(key), &format!("r{} returns {row}", node.0));
        }
    }

    pub fn define_views(&mut self) -> Result<()> {
        let views = [
            ("rows", json!({ "from": { "prefix": "k" }, "steps": [] })),
            ("sum", json!({ "from": { "prefix": "k" }, "steps": [{ "sum": "/value" }] })),
            ("level", json!({ "from": { "type": "gcounter", "key": "k0" }, "steps": [{ "sum": "" }] })),
            ("parts", json!({ "from": { "type": self.keys[2].data_type.name(), "key": "k2" }, "steps": [] })),
        ];
        for (name, query) in views {
            let (response, body) =
                self.send(self.anchor, &json_request("PUT", &format!("/v1/views/{name}"), &query))?;
            ensure!(response.status == 204, "cannot define the view {name}: {body}");
        }
        self.members[self.anchor.0].digest.clear();
        Ok(())
    }

    /// Checks every key, listing, view and trigger at one replica.
    pub fn check_all(&mut self, node: SimNodeId) -> Result<()> {
        let listing = self.get(node, "/v1/data", "prefix=k")?;
        let listed = rows(&listing["values"]);
        let row_of = |name: &str| listed.iter().find(|row| row["key"] == name).unwrap_or(&Value::Null);
        for key in 0..self.keys.len() {
            self.check_key(node, key, row_of(&self.keys[key].name));
        }
        self.check_collections(node, listed)?;
        self.check_export(node, &listing)?;
        for index in 0..self.renewed.len() {
            self.check_renewed_key(node, index)?;
        }
        let names: Value = listed.iter().map(|row| json!({ "key": row["key"], "type": row["type"] })).collect();
        let keys = self.get(node, "/v1/keys", "prefix=k")?;
        if keys["keys"] != names {
            self.report_violation(
                Rule::ViewsMatchData,
                None,
                &format!("r{} lists the keys {keys} and {listing}", node.0),
            );
        }
        let plain = listed.iter().map(|row| json!({ "key": row["key"], "type": row["type"], "value": row["value"] }));
        let sum: i64 = listed.iter().filter_map(|row| row["value"].as_i64()).sum();
        let parts = match &row_of("k2")["value"] {
            Value::Null => Vec::new(),
            Value::Array(elements) => elements.clone(),
            Value::Object(fields) => {
                let typed = fields.iter().flat_map(|(name, types)| {
                    let types = types.as_object().into_iter().flatten();
                    types.map(move |(data_type, value)| json!({ "key": name, "type": data_type, "value": value }))
                });
                typed.collect()
            }
            value => vec![value.clone()],
        };
        for (name, expected) in [("rows", sorted(plain)), ("sum", sum.into()), ("parts", sorted(parts.into_iter()))] {
            let view = self.get(node, &format!("/v1/views/{name}"), "")?;
            let may_lack_view = self.members[node.0].digest != self.members[self.anchor.0].digest
                || self.members[node.0].digest.is_empty();
            if view["filling"] == true || (may_lack_view && view["error"]["code"] == "no_such_view") {
                continue;
            }
            self.report.count(Situation::ViewCompared, !listed.is_empty());
            if view["value"] != expected {
                let wrong = rows(&expected).iter().find(|row| !rows(&view["value"]).contains(row));
                let key = wrong.and_then(|row| usize::from_str_radix(row["key"].as_str()?.strip_prefix('k')?, 16).ok());
                self.report_violation(Rule::ViewsMatchData, key, &format!("r{} has {view}, not {expected}", node.0));
            }
        }
        Ok(())
    }

    /// Checks every replica against the model and against the others. All replicas must already
    /// have the same state digest.
    pub fn check_converged(&mut self) -> Result<()> {
        let living = self.cluster.living();
        living.iter().try_for_each(|node| self.check_all(*node))?;
        if self.limits.skew_ms == 0 {
            let expected = self.get(self.anchor, "/v1/data", "prefix=k")?;
            for node in living {
                let listing = self.get(node, "/v1/data", "prefix=k")?;
                if listing != expected {
                    self.report_violation(
                        Rule::Convergence,
                        None,
                        &format!("r{} has {listing}, not {expected}", node.0),
                    );
                }
            }
        }
        self.check_triggers(self.anchor, false)
    }

    /// Defines a trigger that fires on the next increment of the `LEVEL` counter, or a trigger on
    /// an expired value, which must never fire.
    pub fn define_trigger(&mut self, node: SimNodeId) -> Result<()> {
        let name = format!("t{}", self.triggers.len());
        let next = RADIX.pow(self.items[self.keys[LEVEL].items[0]].values_drawn);
        let (bound, when) = match self.rng.below(3) {
            0 => (Some(next), json!({ "view": "level", "until": next })),
            1 => {
                let write = json!({ "increment": 1, "expires_in": 0.5 });
                self.send(node, &json_request("POST", &format!("/v1/data/gcounter/expired-{name}"), &write))?;
                self.advance(500 + self.limits.skew_ms)?;
                (None, json!({ "type": "gcounter", "key": format!("expired-{name}"), "until": 1 }))
            }
            _ => (Some(next), json!({ "type": DataType::GCounter.name(), "key": "k0", "until": next })),
        };
        let definition = json!({ "when": when, "write": [{ "type": "gcounter", "key": name, "increment": 1 }] });
        let (response, body) = self.send(node, &json_request("PUT", &format!("/v1/triggers/{name}"), &definition))?;
        self.members[node.0].digest.clear();
        self.note(None, format!("r{} defines {name} on {when} -> {} {body}", node.0, response.status));
        if response.status == 204 {
            self.triggers.push(CountingTrigger { name, bound });
        } else {
            // A replica rejects a trigger on a view that it has not received yet. Record the
            // trigger as one that must never fire, so that its name is not reused.
            self.triggers.push(CountingTrigger { name, bound: None });
        }
        Ok(())
    }

    /// Checks that each trigger has fired at most once, and only if its condition was met. The
    /// replicas must have converged.
    pub fn check_triggers(&mut self, node: SimNodeId, must_have_fired: bool) -> Result<()> {
        let level = &self.items[self.keys[LEVEL].items[0]];
        let highest: i64 = level.events.iter().filter_map(|event| event.value).sum();
        for CountingTrigger { name, bound } in self.triggers.clone() {
            let times = self.get(node, &format!("/v1/data/gcounter/{name}"), "")?["value"].as_i64().unwrap_or(0);
            let most = i64::from(bound.is_some_and(|bound| bound <= highest));
            self.report.count(Situation::TriggerFired, must_have_fired && times == 1);
            if times > most || (must_have_fired && times < most) {
                self.report_violation(
                    Rule::TriggerFiresOnce,
                    Some(LEVEL),
                    &format!("{name} has written {times} times"),
                );
            }
        }
        Ok(())
    }
}
