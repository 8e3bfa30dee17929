//! A fault that freezes the combiner for a long time without warning, and checks that writes still
//! propagate between the other replicas.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{FaultContext, FaultGroup, SoakFaultKind, freeze};
use crate::client::RawHttpClient;
use crate::soak::canary;
use crate::soak::fleet::{Fleet, RequestTarget};
use crate::soak::write::SoakHost;

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "stopped-combiner", group: FaultGroup::Replicas, weight: 1, is_long: false, inject };

/// The range of the freeze's duration in milliseconds. The frozen replica consumes the queue of
/// deltas to merge, and the broker takes a minute to hand that queue to another replica.
const DURATION_MS: (u64, u64) = (20_000, 50_000);
/// How long to watch the replicas' send counters to find the one that merges and broadcasts all
/// deltas. That replica sends at least one frame in this time.
const DETECTION_WINDOW: Duration = Duration::from_millis(500);
/// The time allowed for a write to become visible at another replica.
const TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let (fleet, duration) = (context.fleet, context.between(DURATION_MS));
    let Some(slot) = combiner(fleet)? else { return Ok(None) };
    let outages = fleet.outages.count();
    let Some(description) = freeze::stop(context, slot, duration)? else { return Ok(None) };
    fleet.log.record(format!("the combiner is frozen: {description}"));
    let seen = await_write(fleet);
    // A write cannot propagate during a broker outage, so that is not a failure.
    if seen.is_err() && fleet.outages.occurred_since(outages) {
        return Ok(Some(format!("{description}, and the broker had an outage")));
    }
    seen.map(|took| Some(format!("{description}; a write was seen elsewhere after {:.1} s", took.as_secs_f64())))
}

/// Returns the slot of the node that currently merges and broadcasts all deltas (the
/// combiner), or `None` if no node does.
fn combiner(fleet: &Fleet) -> Result<Option<usize>> {
    let sent = || -> Result<Vec<Option<u64>>> {
        let sent = |slot| {
            let guard = fleet.slot(slot);
            let Some(node) = guard.node.as_ref().filter(|_| guard.frozen.is_none()) else { return Ok(None) };
            let status: Value = node.client()?.get("/v1/status")?.json()?;
            Ok(status["combining"]["sent"].as_u64())
        };
        fleet.node_slots().map(sent).collect()
    };
    let before = sent()?;
    thread::sleep(DETECTION_WINDOW);
    let now = sent()?;
    Ok(fleet.node_slots().find(|slot| before[*slot].is_some() && now[*slot] > before[*slot]))
}

/// Writes at one awake node, and returns how long it takes until another node has the write.
fn await_write(fleet: &Fleet) -> Result<Duration> {
    let urls: Vec<String> =
        fleet.targets(SoakHost::Native).iter().filter_map(RequestTarget::url).map(str::to_owned).collect();
    let [one, .., other] = &urls[..] else { return Ok(Duration::ZERO) };
    let (key, data_type) = canary::key(fleet.generation(), 0);
    let path = format!("/v1/data/{}/{key}", data_type.name());
    let json = ("content-type".to_owned(), b"application/json".to_vec());
    // Write the value that the key already has, because other checks rely on this key never
    // changing.
    let body = serde_json::json!({ "set": key }).to_string();
    let began = Instant::now();
    let token = loop {
        let written = RawHttpClient::new(one)?.send("POST", &path, std::slice::from_ref(&json), body.as_bytes())?;
        if let Some(token) = written.header("dayfly-context") {
            break token.to_owned();
        }
        // Retry as a real client would: on `Retry-After`, or on `unconfirmed` since the write is
        // idempotent.
        let may_retry = written.header("retry-after").is_some()
            || written.json().is_ok_and(|error_body| error_body["error"]["code"] == "unconfirmed");
        ensure!(
            may_retry && began.elapsed() < TIMEOUT,
            "a write returned {}: {}",
            written.status,
            String::from_utf8_lossy(&written.body)
        );
        thread::sleep(POLL);
    };
    let after = [("dayfly-after".to_owned(), token.as_bytes().to_vec())];
    while RawHttpClient::new(other)?.send("GET", &path, &after, b"")?.status != 200 {
        ensure!(began.elapsed() < TIMEOUT, "a write confirmed by {one} did not reach {other} within {TIMEOUT:?}");
        thread::sleep(POLL);
    }
    Ok(began.elapsed())
}
