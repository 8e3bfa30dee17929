//! A soak test checkpoint: with load and faults paused, waits for the replicas to converge,
//! verifies all data against the oracles, and deletes it for the next round.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::client::SoakClient;
use super::finding::{Finding, FindingKind, Key, Reading};
use super::fleet::{Fleet, RequestTarget};
use super::report::NamedCounts;
use super::sequential::WriteSequence;
use super::write::SoakHost;
use super::{canary, concurrent, shop, triggers, views};
use crate::listing::list_keys;
use crate::rng::SimRng;
use crate::simulation::client::{get_request, read_request};
use crate::status::StatusResponse;

/// The timeout for convergence, which allows for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(180);
/// How long a failing request is retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);
/// How long expired items may stay in memory. Freeing them normally takes 20 s. After a restart
/// from saved state, a replica first waits for absent peers for up to `--retention`. The rest is a
/// margin for a busy machine.
const FREE_TIMEOUT: Duration = Duration::from_secs(120);
/// How many of the clients' write sequences are verified on Lambda, where every request is slow.
/// The others need no check there, because Lambda replicas have the same state digest as the
/// replicas that are checked in full.
const SEQUENCES_CHECKED_ON_LAMBDA: usize = 8;
/// How long each Lambda replica is kept running to collect its state digest, in seconds.
const WAKE_SECONDS: u64 = 3;
/// The number of keys deleted per batch.
const DELETE_BATCH_SIZE: usize = 50;
/// Triggers and views, in the order in which they are deleted at the end of a test round.
const DEFINITION_KINDS: [&str; 2] = ["trigger", "view"];

/// The state on which all replicas have converged.
#[derive(Clone, Debug)]
pub struct ConvergedState {
    /// The state digest that all replicas reported.
    pub root: String,
    /// The number of replicas that reported the digest.
    pub replicas: usize,
}

/// Waits until all replicas have bootstrapped and report the same state digest.
///
/// # Errors
/// Fails on timeout, with the digests that the replicas reported.
pub fn settle(fleet: &Fleet) -> Result<ConvergedState> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let result = roots(fleet);
        let reason = match &result {
            Ok(roots) => {
                let equal: BTreeSet<&str> = roots.values().map(|(root, _)| root.as_str()).collect();
                if equal.len() == 1 && roots.len() >= fleet.wanted() && roots.values().all(|(_, done)| *done) {
                    let root = equal.into_iter().next().unwrap_or_default().to_owned();
                    return Ok(ConvergedState { root, replicas: roots.len() });
                }
                format!("expected {} replicas: {roots:?}", fleet.wanted())
            }
            Err(error) => format!("{error:#}"),
        };
        ensure!(Instant::now() < until, "no convergence within {TIMEOUT:?}: {reason}");
        thread::sleep(POLL);
    }
}

/// Returns each replica's state digest and whether it has no pending work, by replica name.
fn roots(fleet: &Fleet) -> Result<BTreeMap<String, (String, bool)>> {
    let mut roots = BTreeMap::new();
    let lines: Vec<Vec<Value>> = thread::scope(|scope| {
        let linger = |slot| scope.spawn(move || last_line(fleet, slot).map(|line| vec![line]));
        let woken = fleet.functions.iter().map(|function| scope.spawn(|| function.wake_all(WAKE_SECONDS)));
        let threads: Vec<_> = fleet.slots(SoakHost::Spin).map(linger).chain(woken).collect();
        threads.into_iter().map(|one| one.join().expect("waking does not panic")).collect::<Result<_>>()
    })?;
    for line in lines.iter().flatten() {
        let text = |name: &str| line[name].as_str().map(str::to_owned).with_context(|| format!("no {name}: {line}"));
        roots.insert(text("replica")?, (text("root")?, line["complete"] == true));
    }
    for slot in fleet.node_slots() {
        let status: StatusResponse = fleet.slot(slot).node.as_ref().context("a node is not running")?.status()?;
        roots.insert(status.name.clone(), (status.root.clone(), status.is_done()));
    }
    Ok(roots)
}

/// Keeps a Spin instance running for one second, during which it streams status reports. Returns
/// the last report.
fn last_line(fleet: &Fleet, slot: usize) -> Result<Value> {
    let place = fleet.spin(slot);
    let application = place.application.as_ref().context("a Spin application is not running")?;
    application.linger(1)?.pop().context("the linger response is empty")
}

/// Sends a request, retrying until a fully bootstrapped replica responds without a server error.
pub(super) fn request_with_retries(fleet: &Fleet, target: &RequestTarget, request: &Request) -> Result<TestResponse> {
    let until = Instant::now() + REQUEST_TIMEOUT;
    loop {
        let response = fleet.request(target, request);
        match &response {
            Ok(accepted) if accepted.status < 500 && accepted.header("dayfly-complete") != Some("false") => {
                return response;
            }
            _ => ensure!(Instant::now() < until, "{} {}: {response:?}", request.method, request.path),
        }
        thread::sleep(POLL);
    }
}

fn listed(fleet: &Fleet, target: &RequestTarget) -> Result<BTreeSet<Key>> {
    let keys = list_keys(|path| {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        request_with_retries(
            fleet,
            target,
            &Request { method: "GET".into(), path: path.into(), query: query.into(), ..Request::default() },
        )
    })?;
    let key = |(data_type, name): (String, String)| {
        let data_type = DataType::from_name(&data_type).with_context(|| format!("no type: {data_type}"))?;
        Ok((name, data_type))
    };
    keys.into_iter().map(key).collect()
}

/// Returns all view or trigger definitions by name. `kind` is `view` or `trigger`.
pub(super) fn definitions(fleet: &Fleet, target: &RequestTarget, kind: &str) -> Result<BTreeMap<String, Value>> {
    let request = Request { query: "limit=1000".into(), ..get_request(&format!("/v1/{kind}s")) };
    let body = request_with_retries(fleet, target, &request)?.json()?;
    let listed = body[format!("{kind}s")].as_array().with_context(|| format!("no {kind}s: {body}"))?;
    Ok(listed.iter().map(|it| (it[kind].as_str().unwrap_or_default().to_owned(), it.clone())).collect())
}

fn read(fleet: &Fleet, target: &RequestTarget, keys: impl IntoIterator<Item = Key>) -> Result<Reading> {
    let mut reading = Reading::new();
    for key in keys {
        let response = request_with_retries(fleet, target, &read_request(&key.0, key.1))?;
        if response.status != 404 {
            let value = response.value()?;
            reading.insert(key, value);
        }
    }
    Ok(reading)
}

/// Finishes the workloads before their data is verified: decrements the bounded counters as far as
/// possible, and waits for the triggers to fire. The replicas must have converged.
///
/// # Errors
/// Fails if a replica does not respond.
pub fn conclude(fleet: &Fleet, rng: &mut SimRng, counts: &mut NamedCounts) -> Result<()> {
    fleet.shop.sell_off(fleet, rng, counts)?;
    triggers::await_done(fleet, &fleet.pick(SoakHost::Native, rng).context("no node is available")?)
}

/// The amount of data that was verified at the end of a test round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Compared {
    /// The number of keys read.
    pub keys: usize,
    /// The number of write sequences verified.
    pub sequences: usize,
}

/// Verifies the data at one replica of each host against the oracles. The replicas must have
/// converged.
///
/// # Errors
/// Fails if a replica does not respond.
pub fn compare(
    fleet: &Fleet,
    sessions: &[&SoakClient],
    rng: &mut SimRng,
    counts: &mut NamedCounts,
    second: u64,
) -> Result<(Compared, Vec<Finding>)> {
    let mut compared = Compared::default();
    let mut findings = Vec::new();
    let histories: Vec<_> = sessions.iter().map(|session| &session.concurrent).collect();
    for host in SoakHost::ALL {
        let target = fleet.pick(host, rng).with_context(|| format!("no {} replica is available", host.name()))?;
        let mut sequences: Vec<&WriteSequence> = sessions.iter().flat_map(|session| &session.sequences).collect();
        if matches!(host, SoakHost::Lambda | SoakHost::Layer) {
            rng.shuffle(&mut sequences);
            sequences.truncate(SEQUENCES_CHECKED_ON_LAMBDA);
        }
        let mut names: BTreeSet<String> = sequences.iter().map(|sequence| sequence.name().to_owned()).collect();
        names.extend(histories.iter().flat_map(|history| [history.marks_name(), history.common_name()]));
        if host == SoakHost::Native {
            names.extend(feature_key_names(fleet.generation()));
        }
        let listed = listed(fleet, &target)?;
        let at = format!("{:?}", target.identity());
        let of_keys = unexpected_keys(&listed, sessions, fleet).into_iter();
        findings.extend(
            of_keys.chain(lost_canaries(&listed, fleet.generation())).map(|finding| finding.located(&at, second)),
        );
        let reading = read(fleet, &target, listed.into_iter().filter(|(name, _)| names.contains(name)))?;
        let is_alive = |place: &_| fleet.is_alive(place);
        let found = sequences.iter().flat_map(|sequence| sequence.check(&reading, &is_alive));
        let found = found.chain(concurrent::check(&histories, &reading, &is_alive));
        findings.extend(found.map(|finding| finding.located(&at, second)));
        if host == SoakHost::Native {
            findings.extend(compare_features(fleet, &target, &reading, counts, second)?);
        }
        compared.keys += reading.len();
        compared.sequences += sequences.len();
    }
    Ok((compared, merged(findings)))
}

/// Returns the names of the keys that the bounded counter and trigger workloads write.
fn feature_key_names(generation: u64) -> impl Iterator<Item = String> {
    shop::keys(generation).chain(triggers::keys(generation)).map(|(name, _)| name)
}

/// Verifies bounded counters, triggers and views, given the values of all written keys.
fn compare_features(
    fleet: &Fleet,
    target: &RequestTarget,
    reading: &Reading,
    counts: &mut NamedCounts,
    second: u64,
) -> Result<Vec<Finding>> {
    let (generation, listing) = (fleet.generation(), definitions(fleet, target, "trigger")?);
    let log = fleet.webhook.log().clone();
    triggers::count(generation, reading, &log, counts);
    let mut findings = fleet.shop.check(generation, reading, &|place| fleet.is_alive(place));
    findings.extend(triggers::check(generation, reading, &listing, &log));
    let findings = findings.into_iter().map(|finding| finding.located("", second));
    Ok(findings.chain(views::check(fleet, reading, counts, second)?).collect())
}

/// Merges violations that differ only in where they were seen into one that lists all those
/// replicas.
fn merged(findings: Vec<Finding>) -> Vec<Finding> {
    let mut merged: Vec<Finding> = Vec::new();
    for finding in findings {
        let same = |other: &&mut Finding| {
            (other.kind, &other.about, &other.message) == (finding.kind, &finding.about, &finding.message)
        };
        match merged.iter_mut().find(same) {
            Some(other) => other.at = format!("{}, {}", other.at, finding.at),
            None => merged.push(finding),
        }
    }
    merged
}

/// Reports keys that exist although no workload wrote them in this test round, such as deleted keys
/// that reappeared.
fn unexpected_keys(listed: &BTreeSet<Key>, sessions: &[&SoakClient], fleet: &Fleet) -> Vec<Finding> {
    let generation = fleet.generation();
    let known: BTreeSet<String> = sessions
        .iter()
        .flat_map(|session| {
            let sequences = session.sequences.iter().map(|sequence| sequence.name().to_owned());
            sequences.chain([session.concurrent.marks_name(), session.concurrent.common_name()])
        })
        .chain(canary::keys(generation).map(|(name, _)| name))
        .chain(feature_key_names(generation))
        .collect();
    let unexpected_keys = listed.iter().filter(|(name, _)| !known.contains(name));
    let message = || "the key exists, but was not written since the last deletion".to_owned();
    unexpected_keys.map(|key| Finding::of_key(FindingKind::Resurrected, key, message())).collect()
}

fn lost_canaries(listed: &BTreeSet<Key>, generation: u64) -> impl Iterator<Item = Finding> {
    let lost = canary::keys(generation).filter(|key| !listed.contains(key));
    lost.map(|key| {
        Finding::of_key(
            FindingKind::Lost,
            &key,
            "the key was written at the start of the round and is missing".to_owned(),
        )
    })
}

/// Deletes all triggers, views and keys, waits for convergence, and reports any that remain.
///
/// # Errors
/// Fails if a replica does not respond or the replicas do not converge.
pub fn clear(fleet: &Fleet, rng: &mut SimRng, counts: &NamedCounts, second: u64) -> Result<Vec<Finding>> {
    let target = fleet.pick(SoakHost::Native, rng).context("no node is available")?;
    for kind in DEFINITION_KINDS {
        for name in definitions(fleet, &target, kind)?.keys() {
            let request = Request { method: "DELETE".into(), ..get_request(&format!("/v1/{kind}s/{name}")) };
            canary::success(request_with_retries(fleet, &target, &request)?)
                .with_context(|| format!("deleting the {kind} {name}"))?;
        }
    }
    let keys: Vec<Key> = listed(fleet, &target)?.into_iter().collect();
    for keys in keys.chunks(DELETE_BATCH_SIZE) {
        delete(fleet, &target, keys)?;
    }
    settle(fleet)?;
    let mut findings = Vec::new();
    for host in SoakHost::ALL {
        let target = fleet.pick(host, rng).with_context(|| format!("no {} replica is available", host.name()))?;
        let left = listed(fleet, &target)?;
        let at = format!("{:?}", target.identity());
        let message = || "still exists after its deletion".to_owned();
        let mut left: Vec<_> =
            left.iter().map(|key| Finding::of_key(FindingKind::Resurrected, key, message())).collect();
        for kind in DEFINITION_KINDS {
            let names = definitions(fleet, &target, kind)?.into_keys();
            left.extend(names.map(|name| Finding::of(FindingKind::Resurrected, format!("{kind} {name}"), message())));
        }
        findings.extend(left.into_iter().map(|finding| finding.located(&at, second)));
    }
    // Idempotency keys are stored for a day, so their entries remain after all data is deleted.
    // Allow two entries for each trigger that made a write: one for the write's idempotency key,
    // and one that cancels the duplicate if a second replica also fired the trigger.
    let kept = 2 * counts.of(triggers::WRITTEN);
    let until = Instant::now() + FREE_TIMEOUT;
    for slot in fleet.node_slots() {
        let read_status = || fleet.slot(slot).node.as_ref().context("a node is not running")?.status();
        let has_leftovers = |status: &StatusResponse| status.entries > status.folding.entries + kept;
        let mut status = read_status()?;
        while has_leftovers(&status) && Instant::now() < until {
            thread::sleep(POLL);
            status = read_status()?;
        }
        if has_leftovers(&status) {
            let message =
                format!("{} entries remain although all keys are deleted", status.entries - status.folding.entries);
            let at = String::new();
            findings.push(Finding { kind: FindingKind::Resurrected, about: status.name, message, at, second });
        }
    }
    Ok(merged(findings))
}

fn delete(fleet: &Fleet, target: &RequestTarget, keys: &[Key]) -> Result<()> {
    let item = |(name, data_type): &Key| json!({"type": data_type.name(), "key": name, "delete": true});
    let body: Value = keys.iter().map(item).collect();
    let request = Request {
        method: "POST".into(),
        path: "/v1/batch".into(),
        body: body.to_string().into(),
        ..Request::default()
    };
    let response = request_with_retries(fleet, target, &request)?;
    match response.status {
        200 => Ok(()),
        // The deletions do not fit in one frame, so split the batch.
        413 if keys.len() > 1 => {
            let (left, right) = keys.split_at(keys.len() / 2);
            delete(fleet, target, left)?;
            delete(fleet, target, right)
        }
        status => bail!("a deletion returned {status} {}", String::from_utf8_lossy(&response.body)),
    }
}

/// Returns the number of replicas by host and by the hash of the Wasm component that they run.
///
/// # Errors
/// Fails if a replica does not report its status.
pub fn components(fleet: &Fleet) -> Result<BTreeMap<String, BTreeMap<String, usize>>> {
    let mut components: BTreeMap<String, BTreeMap<String, usize>> = BTreeMap::new();
    for status in fleet.statuses()? {
        let text =
            |name: &str| status[name].as_str().map(str::to_owned).with_context(|| format!("no {name}: {status}"));
        *components.entry(text("host")?).or_default().entry(text("component")?).or_default() += 1;
    }
    Ok(components)
}
