//! A soak test checkpoint: with load and faults paused, waits for the replicas to converge,
//! verifies all data against the oracles, and deletes it for the next round.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::http::Answer;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::client::Session;
use super::finding::{Finding, Key, Kind, Reading};
use super::fleet::{Fleet, Target};
use super::lane::Lane;
use super::report::Counts;
use super::write::Host;
use super::{crowd, shop, stock, triggers, views};
use crate::chance::Chance;
use crate::plain::list_keys;
use crate::simulation::client::{get_request, read_request};
use crate::status::Status;

/// The timeout for convergence, which allows for a busy machine.
const PATIENCE: Duration = Duration::from_secs(180);
/// How long a single request is retried.
const REQUEST_PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);
/// How long expired items may stay in memory: 20 s, plus the retention after a restart from saved
/// state, plus a margin for a busy machine.
const FREE_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of lanes (sequential workloads) verified on Lambda, where every request is slow.
/// Equal state digests imply that the other lanes match too.
const LANES_OF_FUNCTIONS: usize = 8;
/// How long functions are woken for when collecting their state digests, in seconds.
const WAKE_SECONDS: u64 = 3;
/// The number of keys deleted per batch.
const DELETED_AT_ONCE: usize = 50;
/// The kinds of definitions, in the order in which they are deleted.
const DEFINED: [&str; 2] = ["trigger", "view"];

/// The state on which all replicas have converged.
#[derive(Clone, Debug)]
pub struct Agreed {
    /// The common state digest.
    pub root: String,
    /// The number of replicas that reported the digest.
    pub replicas: usize,
}

/// Waits until all replicas have bootstrapped and report the same state digest.
///
/// # Errors
/// Fails on timeout, with the digests that the replicas reported.
pub fn settle(fleet: &Fleet) -> Result<Agreed> {
    let until = Instant::now() + PATIENCE;
    loop {
        let told = roots(fleet);
        let reason = match &told {
            Ok(roots) => {
                let equal: BTreeSet<&str> = roots.values().map(|(root, _)| root.as_str()).collect();
                if equal.len() == 1 && roots.len() >= fleet.wanted() && roots.values().all(|(_, done)| *done) {
                    let root = equal.into_iter().next().unwrap_or_default().to_owned();
                    return Ok(Agreed { root, replicas: roots.len() });
                }
                format!("expected {} replicas: {roots:?}", fleet.wanted())
            }
            Err(error) => format!("{error:#}"),
        };
        ensure!(Instant::now() < until, "no convergence within {PATIENCE:?}: {reason}");
        thread::sleep(POLL);
    }
}

/// Returns each replica's state digest and whether it has no pending work, by replica name.
fn roots(fleet: &Fleet) -> Result<BTreeMap<String, (String, bool)>> {
    let mut roots = BTreeMap::new();
    let (natives, spins) = fleet.sizes();
    let lines: Vec<Value> = thread::scope(|scope| {
        let lingering: Vec<_> = (0..spins).map(|slot| scope.spawn(move || last_line(fleet, slot))).collect();
        lingering.into_iter().map(|one| one.join().expect("lingering does not panic")).collect::<Result<_>>()
    })?;
    fleet.functions.await_idle()?;
    let woken = fleet.functions.wake_at_once(fleet.wanted_functions(), WAKE_SECONDS)?;
    fleet.functions.await_idle()?;
    for line in lines.iter().chain(&woken) {
        let text = |name: &str| line[name].as_str().map(str::to_owned).with_context(|| format!("no {name}: {line}"));
        roots.insert(text("replica")?, (text("root")?, line["complete"] == true));
    }
    for slot in 0..natives {
        let status: Status = fleet.native(slot).node.as_ref().context("a node is not running")?.status()?;
        roots.insert(status.name.clone(), (status.root.clone(), status.is_done()));
    }
    Ok(roots)
}

/// Keeps a Spin instance awake for one second, and returns the last status line that it streamed.
fn last_line(fleet: &Fleet, slot: usize) -> Result<Value> {
    let place = fleet.spin(slot);
    let application = place.application.as_ref().context("a Spin application is not running")?;
    application.linger(1)?.pop().context("the linger response is empty")
}

/// Sends a request, retrying until a fully bootstrapped replica responds without a server error.
pub(super) fn ask(fleet: &Fleet, target: &Target, request: &Request) -> Result<Answer> {
    let until = Instant::now() + REQUEST_PATIENCE;
    loop {
        let answer = fleet.ask(target, request);
        match &answer {
            Ok(told) if told.status < 500 && told.header("dayfly-complete") != Some("false") => return answer,
            _ => ensure!(Instant::now() < until, "{} {}: {answer:?}", request.method, request.path),
        }
        thread::sleep(POLL);
    }
}

fn listed(fleet: &Fleet, target: &Target) -> Result<BTreeSet<Key>> {
    let keys = list_keys(|path| {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        ask(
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
pub(super) fn definitions(fleet: &Fleet, target: &Target, kind: &str) -> Result<BTreeMap<String, Value>> {
    let request = Request { query: "limit=1000".into(), ..get_request(&format!("/v1/{kind}s")) };
    let told = ask(fleet, target, &request)?.json()?;
    let listed = told[format!("{kind}s")].as_array().with_context(|| format!("no {kind}s: {told}"))?;
    Ok(listed.iter().map(|it| (it[kind].as_str().unwrap_or_default().to_owned(), it.clone())).collect())
}

fn read(fleet: &Fleet, target: &Target, keys: impl IntoIterator<Item = Key>) -> Result<Reading> {
    let mut reading = Reading::new();
    for key in keys {
        let answer = ask(fleet, target, &read_request(&key.0, key.1))?;
        if answer.status != 404 {
            let value = answer.value()?;
            reading.insert(key, value);
        }
    }
    Ok(reading)
}

/// Makes the last writes of a round: sells out the bounded counters, retries the cases' writes, and
/// waits for the triggers. The replicas must have converged.
///
/// # Errors
/// Fails if a replica does not respond.
pub fn conclude(fleet: &Fleet, chance: &mut Chance, counts: &mut Counts) -> Result<()> {
    fleet.shop.sell_off(fleet, chance, counts)?;
    fleet.cases.conclude(fleet, chance)?;
    triggers::await_done(fleet, &fleet.pick(Host::Native, chance).context("no node is available")?)
}

/// The amount of data that a checkpoint verified.
#[derive(Clone, Copy, Debug, Default)]
pub struct Compared {
    /// The number of keys read.
    pub keys: usize,
    /// The number of lanes verified.
    pub lanes: usize,
}

/// Verifies the data at one replica of each host against the oracles. The replicas must have
/// converged.
///
/// # Errors
/// Fails if a replica does not respond.
pub fn compare(
    fleet: &Fleet,
    sessions: &[&Session],
    chance: &mut Chance,
    counts: &mut Counts,
    second: u64,
) -> Result<(Compared, Vec<Finding>)> {
    let mut compared = Compared::default();
    let mut findings = Vec::new();
    let ledgers: Vec<_> = sessions.iter().map(|session| &session.ledger).collect();
    for host in Host::ALL {
        let target = fleet.pick(host, chance).with_context(|| format!("no {} replica is available", host.name()))?;
        let mut lanes: Vec<&Lane> = sessions.iter().flat_map(|session| &session.lanes).collect();
        if host == Host::Lambda {
            chance.shuffle(&mut lanes);
            lanes.truncate(LANES_OF_FUNCTIONS);
        }
        let mut names: BTreeSet<String> = lanes.iter().map(|lane| lane.name().to_owned()).collect();
        names.extend(ledgers.iter().flat_map(|ledger| [ledger.marks_name(), ledger.common_name()]));
        if host == Host::Native {
            names.extend(of_programs(fleet.generation()));
        }
        let listed = listed(fleet, &target)?;
        let at = format!("{:?}", target.place());
        let of_keys = strangers(&listed, sessions, fleet).into_iter();
        findings
            .extend(of_keys.chain(lost_stock(&listed, fleet.generation())).map(|finding| finding.found(&at, second)));
        let reading = read(fleet, &target, listed.into_iter().filter(|(name, _)| names.contains(name)))?;
        let lives = |place: &_| fleet.lives(place);
        let found = lanes.iter().flat_map(|lane| lane.check(&reading, &lives));
        let found = found.chain(crowd::check(&ledgers, &reading, &lives));
        findings.extend(found.map(|finding| finding.found(&at, second)));
        if host == Host::Native {
            findings.extend(compare_programs(fleet, &target, &reading, counts, second)?);
        }
        compared.keys += reading.len();
        compared.lanes += lanes.len();
    }
    fleet.cases.verify(fleet)?;
    Ok((compared, merged(findings)))
}

/// Returns the names of the keys that purchases and triggers write.
fn of_programs(generation: u64) -> impl Iterator<Item = String> {
    shop::keys(generation).chain(triggers::keys(generation)).map(|(name, _)| name)
}

/// Verifies bounded counters, triggers and views, given the values of all written keys.
fn compare_programs(
    fleet: &Fleet,
    target: &Target,
    reading: &Reading,
    counts: &mut Counts,
    second: u64,
) -> Result<Vec<Finding>> {
    let (generation, listing) = (fleet.generation(), triggers::list(fleet, target)?);
    let log = fleet.callee.log().clone();
    triggers::count(generation, reading, &log, counts);
    let mut findings = fleet.shop.check(generation, reading, &|place| fleet.lives(place));
    findings.extend(triggers::check(generation, reading, &listing, &log));
    let findings = findings.into_iter().map(|finding| finding.found("", second));
    Ok(findings.chain(views::check(fleet, reading, counts, second)?).collect())
}

/// Merges identical findings from different hosts into one that lists all locations.
fn merged(findings: Vec<Finding>) -> Vec<Finding> {
    let mut merged: Vec<Finding> = Vec::new();
    for finding in findings {
        let same = |other: &&mut Finding| {
            (other.kind, &other.about, &other.told) == (finding.kind, &finding.about, &finding.told)
        };
        match merged.iter_mut().find(same) {
            Some(other) => other.at = format!("{}, {}", other.at, finding.at),
            None => merged.push(finding),
        }
    }
    merged
}

/// Reports keys that no workload of this generation wrote, such as deleted keys that reappeared.
fn strangers(listed: &BTreeSet<Key>, sessions: &[&Session], fleet: &Fleet) -> Vec<Finding> {
    let generation = fleet.generation();
    let known: BTreeSet<String> = sessions
        .iter()
        .flat_map(|session| {
            let lanes = session.lanes.iter().map(|lane| lane.name().to_owned());
            lanes.chain([session.ledger.marks_name(), session.ledger.common_name()])
        })
        .chain(stock::keys(generation).map(|(name, _)| name))
        .chain(of_programs(generation))
        .chain(fleet.cases.names())
        .collect();
    let strangers = listed.iter().filter(|(name, _)| !known.contains(name));
    let told = || "the key exists, but was not written since the last deletion".to_owned();
    strangers.map(|key| Finding::of_key(Kind::Resurrected, key, told())).collect()
}

fn lost_stock(listed: &BTreeSet<Key>, generation: u64) -> impl Iterator<Item = Finding> {
    let lost = stock::keys(generation).filter(|key| !listed.contains(key));
    lost.map(|key| {
        Finding::of_key(Kind::Lost, &key, "the key was written at the start of the round and is missing".to_owned())
    })
}

/// Deletes all triggers, views and keys, waits for convergence, and reports any that remain.
///
/// # Errors
/// Fails if a replica does not respond or the replicas do not converge.
pub fn clear(fleet: &Fleet, chance: &mut Chance, counts: &Counts, second: u64) -> Result<Vec<Finding>> {
    let target = fleet.pick(Host::Native, chance).context("no node is available")?;
    for kind in DEFINED {
        for name in definitions(fleet, &target, kind)?.keys() {
            let request = Request { method: "DELETE".into(), ..get_request(&format!("/v1/{kind}s/{name}")) };
            stock::success(ask(fleet, &target, &request)?).with_context(|| format!("deleting the {kind} {name}"))?;
        }
    }
    let keys: Vec<Key> = listed(fleet, &target)?.into_iter().collect();
    for keys in keys.chunks(DELETED_AT_ONCE) {
        delete(fleet, &target, keys)?;
    }
    settle(fleet)?;
    let mut findings = Vec::new();
    for host in Host::ALL {
        let target = fleet.pick(host, chance).with_context(|| format!("no {} replica is available", host.name()))?;
        let left = listed(fleet, &target)?;
        let at = format!("{:?}", target.place());
        let told = || "still exists after its deletion".to_owned();
        let mut left: Vec<_> = left.iter().map(|key| Finding::of_key(Kind::Resurrected, key, told())).collect();
        for kind in DEFINED {
            let names = definitions(fleet, &target, kind)?.into_keys();
            left.extend(names.map(|name| Finding::of(Kind::Resurrected, format!("{kind} {name}"), told())));
        }
        findings.extend(left.into_iter().map(|finding| finding.found(&at, second)));
    }
    // The idempotency key of a trigger's write is kept for a day. Allow a second entry per trigger,
    // in case another replica also wrote and the duplicate was cancelled.
    let kept = 2 * counts.of(triggers::WRITTEN) + fleet.cases.idempotency_entries();
    let until = Instant::now() + FREE_TIMEOUT;
    let (natives, _) = fleet.sizes();
    for slot in 0..natives {
        let read_status = || fleet.native(slot).node.as_ref().context("a node is not running")?.status();
        let has_leftovers = |status: &Status| status.entries > status.folding.entries + kept;
        let mut status = read_status()?;
        while has_leftovers(&status) && Instant::now() < until {
            thread::sleep(POLL);
            status = read_status()?;
        }
        if has_leftovers(&status) {
            let told =
                format!("{} entries remain although all keys are deleted", status.entries - status.folding.entries);
            let at = String::new();
            findings.push(Finding { kind: Kind::Resurrected, about: status.name, told, at, second });
        }
    }
    Ok(merged(findings))
}

fn delete(fleet: &Fleet, target: &Target, keys: &[Key]) -> Result<()> {
    let item = |(name, data_type): &Key| json!({"type": data_type.name(), "key": name, "delete": true});
    let body: Value = keys.iter().map(item).collect();
    let request = Request {
        method: "POST".into(),
        path: "/v1/batch".into(),
        body: body.to_string().into(),
        ..Request::default()
    };
    let answer = ask(fleet, target, &request)?;
    match answer.status {
        200 => Ok(()),
        // The deletions do not fit in one frame, so split the batch.
        413 if keys.len() > 1 => {
            let (left, right) = keys.split_at(keys.len() / 2);
            delete(fleet, target, left)?;
            delete(fleet, target, right)
        }
        status => bail!("a deletion returned {status} {}", String::from_utf8_lossy(&answer.body)),
    }
}

/// Returns the number of replicas by host and by the component hash that they report.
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
