//! The trigger workload. Its triggers watch the counter that all clients increment. At each of a
//! series of thresholds, one trigger increments a dedicated counter and another calls the webhook
//! server.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use dayfly_core::cell::DataType;
use serde_json::{Value, json};

use super::checkpoint::{definitions, request_with_retries};
use super::finding::{Finding, FindingKind, Key, Reading};
use super::fleet::{Fleet, RequestTarget};
use super::report::NamedCounts;
use super::webhook::{WebhookCall, WebhookLog, WebhookServer};
use super::{canary, concurrent, views};
use crate::simulation::client::read_request;

/// The number of trigger thresholds. On a busy machine, a test round ends before the watched
/// counter reaches the highest one.
const STEPS: u64 = 18;
/// The time allowed for triggers to finish after all faults are healed. It is long because a
/// trigger's retry delay doubles each time a replica dies while firing it.
const TIMEOUT: Duration = Duration::from_secs(150);
const POLL: Duration = Duration::from_millis(200);

/// The entries of `GET /v1/triggers`, by trigger name.
pub type TriggerListing = BTreeMap<String, Value>;

/// Returns threshold number `step`. The first thresholds are low, so that a short run reaches some.
fn bound(step: u64) -> u64 {
    40 * (step + 1) * (step + 1)
}

/// Returns the name of the trigger that increments a counter at threshold number `step`. That
/// counter has the same name.
fn writer(generation: u64, step: u64) -> String {
    format!("g{generation}.write.{step}")
}

fn caller(generation: u64, step: u64) -> String {
    format!("g{generation}.call.{step}")
}

/// Returns all keys that the triggers of test round `generation` may write.
pub fn keys(generation: u64) -> impl Iterator<Item = Key> {
    (0..STEPS).map(move |step| (writer(generation, step), DataType::GCounter))
}

/// Defines the triggers of test round `generation` at the replica at `url`. Triggers for alternate
/// thresholds watch the counter through a view instead of directly.
///
/// # Errors
/// Fails if the replica rejects a definition.
pub fn define(url: &str, generation: u64, webhook: &WebhookServer) -> Result<()> {
    *webhook.log() = WebhookLog::default();
    for step in 0..STEPS {
        let when = match step % 2 {
            0 => json!({"type": "gcounter", "key": concurrent::common_name(generation), "until": bound(step)}),
            _ => json!({"view": views::total_name(generation), "until": bound(step)}),
        };
        let name = writer(generation, step);
        let write = json!({"when": when, "write": [{"type": "gcounter", "key": name, "increment": 1}]});
        canary::send(url, "PUT", &format!("/v1/triggers/{name}"), &write)?;
        let call = json!({"when": when, "call": {"url": webhook.url((step + 1) % 3)}});
        canary::send(url, "PUT", &format!("/v1/triggers/{}", caller(generation, step)), &call)?;
    }
    Ok(())
}

/// Waits until every trigger whose threshold has been reached has finished its action. A timeout is
/// not an error here, because [`check`] reports the unfinished triggers.
///
/// # Errors
/// Fails if the replica does not respond.
pub fn await_done(fleet: &Fleet, target: &RequestTarget) -> Result<()> {
    let until = Instant::now() + TIMEOUT;
    let counter = read_request(&concurrent::common_name(fleet.generation()), DataType::GCounter);
    let count = request_with_retries(fleet, target, &counter)?.json()?["value"].as_u64().unwrap_or(0);
    let is_at_rest = |trigger: &Value| {
        trigger["state"] == "done"
            || trigger["state"] == "waiting" && trigger["definition"]["when"]["until"].as_u64() > Some(count)
    };
    while !definitions(fleet, target, "trigger")?.values().all(is_at_rest) && Instant::now() < until {
        thread::sleep(POLL);
    }
    Ok(())
}

/// Checks the triggers' states, writes and calls against the watched counter.
///
/// An increment can fire a trigger and then be lost when the only replica that has it dies. So if a
/// threshold lies between the counter's final value and the sum of all increments sent, its trigger
/// is allowed, but not required, to have fired.
pub fn check(generation: u64, reading: &Reading, listing: &TriggerListing, log: &WebhookLog) -> Vec<Finding> {
    let number = |name: String| reading.get(&(name, DataType::GCounter)).and_then(Value::as_u64).unwrap_or(0);
    let count = number(concurrent::common_name(generation));
    let mut unexpected = listing.clone();
    let mut findings = Vec::new();
    let mut found = |name: &str, kind, detail| findings.push(Finding::of(kind, format!("trigger {name}"), detail));
    for step in 0..STEPS {
        let (bound, writer, caller) = (bound(step), writer(generation, step), caller(generation, step));
        let calls = log.calls.get(&caller).map_or(&[][..], Vec::as_slice);
        let [of_writer, of_caller] = [&writer, &caller].map(|name| unexpected.remove(name).unwrap_or_default());
        let (writes, is_accepted) = (number(writer.clone()), calls.iter().any(|call| call.was_accepted));
        for (name, detail, has_acted) in [(&writer, &of_writer, writes > 0), (&caller, &of_caller, is_accepted)] {
            let is_done = detail["state"] == "done";
            if detail.is_null() {
                found(name, FindingKind::Lost, "the definition is missing".to_owned());
            } else if !has_acted && (is_done || count >= bound) {
                found(name, FindingKind::Lost, format!("did not fire, although the counter is {count}: {detail}"));
            } else if !is_done && count >= bound {
                found(name, FindingKind::Wrong, format!("fired, but is not marked as done: {detail}"));
            }
        }
        if writes > 1 {
            found(&writer, FindingKind::CountedTwice, format!("wrote {writes} times"));
        }
        if writes > 0 && log.ceiling < bound {
            found(
                &writer,
                FindingKind::Surplus,
                format!("wrote when the counter was at most {}, below {bound}", log.ceiling),
            );
        }
        if let Some(WebhookCall { ceiling, .. }) = calls.iter().find(|call| call.ceiling < bound) {
            found(
                &caller,
                FindingKind::Surplus,
                format!("called when the counter was at most {ceiling}, below {bound}"),
            );
        }
        let id = &of_caller["id"];
        if let Some(call) = calls.iter().find(|call| call.id != *id || call.key.as_deref() != id.as_str()) {
            found(&caller, FindingKind::Wrong, format!("has id {id}, but the server received {call:?}"));
        }
    }
    for name in unexpected.keys() {
        found(name, FindingKind::Resurrected, "exists, but was not defined since the last deletion".to_owned());
    }
    findings
}

/// Adds the trigger statistics of test round `generation` to `counts`.
pub fn count(generation: u64, reading: &Reading, log: &WebhookLog, counts: &mut NamedCounts) {
    counts.add("triggers defined", 2 * STEPS);
    counts.add(WRITTEN, keys(generation).filter(|key| reading.contains_key(key)).count() as u64);
    for calls in log.calls.values() {
        let accepted = calls.iter().filter(|call| call.was_accepted).count() as u64;
        counts.add("triggers that called", accepted.min(1));
        counts.add("calls that the server failed", calls.len() as u64 - accepted);
        counts.add("calls repeated after a success", accepted.saturating_sub(1));
    }
}

/// The label under which the report counts the triggers that have performed their write action.
pub const WRITTEN: &str = "triggers that wrote";

#[cfg(test)]
mod tests {
    use super::*;

    /// The inputs of `check` for a round in which the counter has reached only the first threshold.
    struct TriggerRound {
        reading: Reading,
        listing: TriggerListing,
        log: WebhookLog,
    }

    fn call(ceiling: u64, was_accepted: bool) -> WebhookCall {
        WebhookCall { id: json!("id"), key: Some("id".to_owned()), ceiling, was_accepted }
    }

    fn found(change: impl FnOnce(&mut TriggerRound)) -> Vec<FindingKind> {
        let listed = |step| json!({"id": "id", "state": if step == 0 { "done" } else { "waiting" }});
        let listing = (0..STEPS).flat_map(|step| [writer(1, step), caller(1, step)].map(|name| (name, listed(step))));
        let calls = BTreeMap::from([(caller(1, 0), vec![call(40, false), call(45, true), call(50, true)])]);
        let mut round = TriggerRound {
            reading: Reading::new(),
            listing: listing.collect(),
            log: WebhookLog { ceiling: 50, calls },
        };
        round.set(concurrent::common_name(1), 40);
        round.set(writer(1, 0), 1);
        change(&mut round);
        check(1, &round.reading, &round.listing, &round.log).into_iter().map(|finding| finding.kind).collect()
    }

    impl TriggerRound {
        fn set(&mut self, name: String, value: u64) {
            self.reading.insert((name, DataType::GCounter), json!(value));
        }

        fn calls(&mut self) -> &mut Vec<WebhookCall> {
            self.log.calls.entry(caller(1, 0)).or_default()
        }
    }

    #[test]
    fn repeated_calls_and_lost_increments_are_allowed() {
        assert_eq!(found(|_| {}), []);
        assert_eq!(found(|round| round.set(concurrent::common_name(1), 39)), []);
    }

    #[test]
    fn duplicate_missing_or_early_write_is_found() {
        assert_eq!(found(|round| round.set(writer(1, 0), 2)), [FindingKind::CountedTwice]);
        assert_eq!(found(|round| round.set(writer(1, 0), 0)), [FindingKind::Lost]);
        assert_eq!(found(|round| round.set(writer(1, 1), 1)), [FindingKind::Surplus]);
        assert_eq!(found(|round| round.set(concurrent::common_name(1), bound(1))), [FindingKind::Lost; 2]);
    }

    #[test]
    fn missing_early_or_misidentified_call_is_found() {
        assert_eq!(found(|round| round.calls().clear()), [FindingKind::Lost]);
        assert_eq!(found(|round| round.calls().truncate(1)), [FindingKind::Lost]);
        assert_eq!(found(|round| round.calls()[0].ceiling = 39), [FindingKind::Surplus]);
        assert_eq!(found(|round| round.calls()[2].id = json!("other")), [FindingKind::Wrong]);
        assert_eq!(found(|round| round.calls()[2].key = None), [FindingKind::Wrong]);
    }

    #[test]
    fn lost_or_resurrected_definition_is_found() {
        assert_eq!(found(|round| drop(round.listing.remove(&writer(1, 5)))), [FindingKind::Lost]);
        assert_eq!(found(|round| drop(round.listing.insert(writer(0, 5), json!({})))), [FindingKind::Resurrected]);
    }
}
