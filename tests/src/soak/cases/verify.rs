//! Checks the cluster's state against the expectations that the cases recorded, at each checkpoint.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use dayfly_engine::world::system_now_ms;
use serde_json::{Value, json};

use super::item::{Class, Item};
use super::model::State;
use super::{Cases, Record, prefix, view_path};
use crate::chance::Chance;
use crate::simulation::client::{get_request, read_request};
use crate::soak::checkpoint::{ask, definitions};
use crate::soak::finding::Kind;
use crate::soak::fleet::{Fleet, Target};
use crate::soak::timeline::Span;
use crate::soak::write::Host;

/// The maximum number of keys in one `POST /v1/read`.
const KEYS_PER_READ: usize = 1_000;
/// The time allowed for triggers to finish once all faults have ended.
const TRIGGER_TIMEOUT: Duration = Duration::from_secs(150);
const POLL: Duration = Duration::from_millis(200);

impl Cases {
    /// Returns the names of the keys that this generation's cases may have written.
    pub fn names(&self) -> BTreeSet<String> {
        let names = |record: &Record| [record.item.name.clone(), record.item.trigger_counter().name];
        self.results().records.iter().flat_map(names).collect()
    }

    /// Retries the idempotent writes of this and the previous generation once more, then waits for
    /// the cases' triggers. The replicas must have converged.
    ///
    /// A retry that wrongly takes effect shows up as a wrong value or as a resurrected key.
    ///
    /// # Errors
    /// Fails if a replica does not respond.
    pub fn conclude(&self, fleet: &Fleet, rng: &mut Chance) -> Result<()> {
        let mut writes = self.results().earlier_writes.clone();
        writes.extend(self.results().records.iter().filter_map(|record| record.keyed_write.clone()));
        // Only native nodes are known to have bootstrapped. Other hosts may start a new instance
        // for the request.
        let mut node = || fleet.pick(Host::Native, rng).context("no node is running");
        let status = ask(fleet, &node()?, &get_request("/v1/status"))?.json()?;
        for (request, confirmed_ms) in writes {
            let response = ask(fleet, &node()?, &request)?;
            let is_folded = status["folding"]["until"].as_u64() > Some(confirmed_ms);
            self.count(if is_folded { "late retries, after folding" } else { "late retries, before folding" });
            if response.status != 200 {
                let body = String::from_utf8_lossy(&response.body);
                fleet.diary.found(Kind::Answer, &request.path, format!("the retry of an applied write gets {body}"));
            }
        }
        let until = Instant::now() + TRIGGER_TIMEOUT;
        while is_trigger_due(fleet, &node()?)? && Instant::now() < until {
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Checks each case's key and view row at every node, at every Spin application and at one
    /// function. Mismatches are recorded in the event log.
    ///
    /// # Errors
    /// Fails if a replica does not respond.
    pub fn verify(&self, fleet: &Fleet) -> Result<()> {
        let mut records = self.results().records.clone();
        records.retain(|record| !record.states.is_empty());
        for record in &records {
            self.count("cases compared at a checkpoint");
            for _ in record.extensions.iter().filter(|span| fleet.timeline.was_replica_away(**span)) {
                self.count("extensions with a replica away until expiry");
            }
        }
        // A record is dropped at its first mismatch, so that it is reported once.
        for target in Host::ALL.into_iter().flat_map(|host| fleet.targets(host)) {
            let items: Vec<Item> = records.iter().map(|record| record.item.clone()).collect();
            let sent_ms = system_now_ms();
            let mut values = read(fleet, &target, &items)?.into_iter();
            let rows = ask(fleet, &target, &get_request(&view_path(fleet.generation())))?.value()?;
            let span = Span::since(sent_ms);
            records.retain(|record| {
                let seen = [("key", values.next().unwrap_or_default()), ("view", record.item.value_in_rows(&rows))];
                let mismatch = seen.iter().find_map(|(source, value)| Some((source, record.mismatch(value, span)?)));
                let Some((source, (kind, message))) = mismatch else { return true };
                record.report(fleet, kind, &format!("{message}, in the {source} at {:?}", target.place()));
                false
            });
        }
        records.retain(|record| record.trigger_writes.is_some());
        self.verify_triggers(fleet, &records)
    }

    fn verify_triggers(&self, fleet: &Fleet, records: &[Record]) -> Result<()> {
        let target = fleet.targets(Host::Native).pop().context("no node is running")?;
        let counters: Vec<Item> = records.iter().map(|record| record.item.trigger_counter()).collect();
        for (record, value) in records.iter().zip(read(fleet, &target, &counters)?) {
            let (writes, expected) = (value.as_u64().unwrap_or(0), record.trigger_writes.unwrap_or(0));
            self.count(if expected == 0 {
                "triggers on an expired counter"
            } else {
                "triggers on an extended counter"
            });
            if writes != expected {
                record.report(fleet, Kind::Wrong, &format!("its trigger wrote {writes} times instead of {expected}"));
            }
        }
        Ok(())
    }
}

/// Returns whether any case's trigger has reached its threshold but has not finished.
fn is_trigger_due(fleet: &Fleet, target: &Target) -> Result<bool> {
    let of_cases = prefix(fleet.generation());
    for (name, trigger) in definitions(fleet, target, "trigger")? {
        if name.starts_with(&of_cases) && trigger["state"] != "done" {
            let when = &trigger["definition"]["when"];
            let request = read_request(when["key"].as_str().unwrap_or_default(), DataType::GCounter);
            if ask(fleet, target, &request)?.json()?["value"].as_u64() >= when["until"].as_u64() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Reads the values of `items` from a replica, in the same order.
fn read(fleet: &Fleet, target: &Target, items: &[Item]) -> Result<Vec<Value>> {
    let mut values = Vec::new();
    for items in items.chunks(KEYS_PER_READ) {
        let keys: Value = items.iter().map(|item| json!({"type": item.key_type().name(), "key": item.name})).collect();
        let request = Request { method: "POST".into(), body: keys.to_string().into(), ..get_request("/v1/read") };
        let body = ask(fleet, target, &request)?.json()?;
        let rows = body.get("values").with_context(|| format!("POST /v1/read returns {body}"))?;
        values.extend(items.iter().map(|item| item.value_in_rows(rows)));
    }
    Ok(values)
}

impl Record {
    /// Adds a state that the item may be in, unless any state is allowed already.
    pub(super) fn allow(&mut self, state: State) {
        if !self.states.is_empty() {
            self.states.push(state);
        }
    }

    /// Returns the kind and description of the violation if a request during `span` must not return
    /// `value`.
    pub(super) fn mismatch(&self, value: &Value, span: Span) -> Option<(Kind, String)> {
        let allowed: Vec<Value> = self.states.iter().flat_map(|state| state.values(&self.item, span)).collect();
        if allowed.is_empty() || allowed.contains(value) {
            return None;
        }
        let is_counter = self.item.class() == Class::Counter;
        let kind = if allowed.iter().all(Value::is_null) {
            Kind::Resurrected
        } else if value.is_null() || is_counter && allowed.iter().all(|it| it.as_i64() > value.as_i64()) {
            Kind::Lost
        } else {
            Kind::Wrong
        };
        Some((kind, format!("it is {value} instead of {}", Value::from(allowed))))
    }

    /// Returns whether a wrong clock may explain a mismatch. Each replica evaluates deadlines with
    /// its local clock.
    fn is_excused(&self, fleet: &Fleet) -> bool {
        self.clock_span.is_some_and(|span| fleet.timeline.was_clock_wrong(span))
    }

    pub(super) fn report(&self, fleet: &Fleet, kind: Kind, message: &str) {
        if self.is_excused(fleet) {
            return fleet.cases.count("mismatches while a clock was wrong");
        }
        let about = format!("{} {}", self.item.key_type().name(), self.item.name);
        fleet.diary.found(kind, &about, format!("{message}; after\n      {}", self.history.join("\n      ")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the kind of finding for a map field that has `value` and is expected in one of
    /// `states`.
    fn found(leaf: DataType, states: &[&[i64]], value: Value) -> Option<Kind> {
        let item = Item { name: "k".to_owned(), leaf, parent: Some(DataType::Map) };
        let value = item.value_in_rows(&json!([{"key": "k", "value": {"fst": {leaf.name(): value}}}]));
        let record = Record { states: states.iter().map(|writes| State::of(writes)).collect(), ..Record::new(item) };
        record.mismatch(&value, Span { from_ms: 0, to_ms: 0 }).map(|(kind, _)| kind)
    }

    #[test]
    fn lost_and_doubled_increments_are_found() {
        assert_eq!(found(DataType::GCounter, &[&[100, 1]], json!(101)), None);
        assert_eq!(found(DataType::GCounter, &[&[100, 1]], json!(1)), Some(Kind::Lost));
        assert_eq!(found(DataType::GCounter, &[&[100], &[100, 1]], json!(102)), Some(Kind::Wrong));
    }

    #[test]
    fn a_removed_or_overwritten_value_that_returns_is_found() {
        assert_eq!(found(DataType::RwSet, &[&[1, -1]], json!([])), None);
        assert_eq!(found(DataType::OrSet, &[&[1, -1]], json!(["x"])), Some(Kind::Resurrected));
        assert_eq!(found(DataType::MvRegister, &[&[1, 2], &[]], json!([1, 2])), Some(Kind::Wrong));
        assert_eq!(found(DataType::LwwRegister, &[&[1, 2], &[]], json!(1)), Some(Kind::Wrong));
    }
}
