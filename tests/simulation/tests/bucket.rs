//! Bucket-only clusters. `DAYFLY_SEEDS` sets the number of seeds and `DAYFLY_FIRST_SEED` the first.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, ensure};
use dayfly_bucket_log::{HEAD_KEY, LogLimits, StoreKind};
use dayfly_core::effect::FrameId;
use dayfly_core::http::Request;
use dayfly_simulation::client::get_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::{BucketPlan, SimPlan};
use dayfly_simulation::seeds::seeds;
use dayfly_simulation::{durability, features};
use serde_json::{Value, json};

const SEEDS: u64 = 60;
const COUNTER: &str = "/v1/data/gcounter/n";

#[test]
fn all_features_match_the_model() {
    let report = features::run_copying_seeds(seeds(SEEDS));
    report.save_histories(&Path::new(env!("CARGO_TARGET_TMPDIR")).join("bucket")).unwrap();
    println!("{report}");
    assert!(report.violations.is_empty(), "broken rules: {:?}", report.violations.keys());
}

#[test]
fn home_matches_the_model_and_loses_no_acknowledged_write() {
    let report = features::run_home_seeds(seeds(SEEDS));
    assert!(report.violations.is_empty(), "{report}");
    let report = durability::run_home_seeds(seeds(SEEDS));
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn killing_all_replicas_loses_no_acknowledged_write() {
    let report = durability::run_bucket_seeds(seeds(SEEDS));
    println!("{report}");
    assert!(report.violations.is_empty(), "broken invariants: {:?}", report.violations.keys());
}

/// A cluster whose hosts read the log only when a test says so.
struct Rig(SimCluster<'static>);

impl Rig {
    fn new(limits: LogLimits) -> Self {
        let bucket = Some(BucketPlan { limits, poll_ms: None, loses_snapshots: false, store: StoreKind::Bucket });
        let mut cluster = crate::cluster(SimPlan { folds: true, bucket, ..SimPlan::fault_free() });
        cluster.confirmed = Some(BTreeMap::new());
        Self(cluster)
    }

    fn start(&mut self) -> Result<SimNodeId> {
        let name = format!("r{}", self.0.nodes.len());
        let node = crate::join(&mut self.0, &name, false);
        self.0.run_for(500)?;
        Ok(node)
    }

    fn refresh(&mut self, node: SimNodeId) -> Result<()> {
        self.0.read_bucket(node);
        self.0.run_for(100)
    }

    fn send(&mut self, node: SimNodeId, path: &str, body: &Value) -> Result<FrameId> {
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let response = self.0.query(node, &Request { method: "POST".into(), body, ..get_request(path) })?;
        Ok(response.after.expect("the write is applied"))
    }

    fn is_confirmed(&self, node: SimNodeId, frame: FrameId) -> bool {
        self.0.confirmed.as_ref().is_some_and(|it| it.contains_key(&(node, frame)))
    }

    fn write(&mut self, node: SimNodeId, path: &str, body: Value) -> Result<()> {
        self.refresh(node)?;
        let frame = self.send(node, path, &body)?;
        self.0.run_for(200)?;
        ensure!(self.is_confirmed(node, frame), "the write is not confirmed");
        Ok(())
    }

    fn increment(&mut self, node: SimNodeId, times: usize) -> Result<()> {
        (0..times).try_for_each(|_| self.write(node, COUNTER, json!({"increment": 1})))
    }

    fn get(&mut self, node: SimNodeId, path: &str) -> Value {
        serde_json::from_slice(&self.0.query(node, &get_request(path)).unwrap().body).unwrap()
    }

    fn objects(&mut self) -> &mut BTreeMap<String, Vec<u8>> {
        &mut self.0.bucket.store.objects
    }

    fn requests(&self) -> (u64, u64) {
        (self.0.bucket.store.gets, self.0.bucket.store.puts)
    }
}

fn assert_stops<T: std::fmt::Debug>(result: Result<T>, reason: &str) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

#[test]
fn idle_replicas_make_no_request_and_readers_write_nothing() -> Result<()> {
    let mut rig = Rig::new(LogLimits::default());
    let (writer, reader) = (rig.start()?, rig.start()?);
    rig.write(writer, "/v1/data/lwwregister/session", json!({"set": 1, "expires_in": 60}))?;
    let (gets, puts) = rig.requests();
    for _ in 0..10 {
        rig.refresh(reader)?;
        rig.0.run_for(3_600_000)?;
    }
    assert_eq!(rig.requests(), (gets + 10, puts));
    // This write also collects the session, and proposes a fold.
    rig.increment(writer, 1)?;
    assert_eq!(rig.requests(), (gets + 11, puts + 1));
    rig.refresh(reader)?;
    assert_eq!(rig.get(reader, "/v1/status")["root"], rig.get(writer, "/v1/status")["root"]);
    Ok(())
}

#[test]
fn objects_and_cold_starts_stay_bounded_over_a_month() -> Result<()> {
    let (mut rig, mut weeks) = (Rig::new(LogLimits::default()), [[0; 4]; 5]);
    for number in 0..30 * 48 {
        let (gets, read_bytes) = (rig.0.bucket.store.gets, rig.0.bucket.store.read_bytes);
        let node = rig.start()?;
        let entries = rig.get(node, "/v1/status")["entries"].as_u64().unwrap() as usize;
        let store = &rig.0.bucket.store;
        let sizes = [store.objects.len(), (store.gets - gets) as usize, store.read_bytes - read_bytes, entries];
        weeks[number / (7 * 48)].iter_mut().zip(sizes).for_each(|(most, size)| *most = size.max(*most));
        rig.increment(node, 1)?;
        assert_eq!(rig.get(node, COUNTER)["value"], number + 1);
        let quota = json!({"increment": 1, "expires_in": 2_000});
        rig.write(node, &format!("/v1/data/gcounter/quota-{}", number / 2), quota)?;
        // Some replicas are killed while they compact.
        rig.send(node, "/v1/data/lwwregister/flags", &json!({"set": format!("{number:02000}")}))?;
        rig.0.run_for(number as u64 % 61)?;
        rig.0.kill(node);
        rig.0.run_for(1_800_000)?;
    }
    println!("objects, and GETs, bytes and entries of a cold start, by week: {weeks:?}");
    assert!(weeks.iter().all(|week| week.iter().zip([12, 6, 256 << 10, 30]).all(|(size, limit)| *size <= limit)));
    Ok(())
}

#[test]
fn no_writer_starves_in_an_overload() -> Result<()> {
    for count in [2, 3, 50] {
        let mut rig = Rig::new(LogLimits { head_bytes: 16 << 10, ..LogLimits::default() });
        rig.0.plan.latency_ms = 13..18;
        let nodes = (0..count).map(|_| rig.start()).collect::<Result<Vec<_>>>()?;
        let (mut open, mut writes, mut longest_ms) = (BTreeMap::new(), vec![0; count], 0);
        for _ in 0..6_000 {
            for &node in &nodes {
                if open.get(&node).is_none_or(|(frame, _)| rig.is_confirmed(node, *frame)) {
                    open.insert(node, (rig.send(node, COUNTER, &json!({"increment": 1}))?, rig.0.now));
                    writes[node.0] += 1;
                }
                let waited_ms = rig.0.now - open[&node].1;
                let is_explained = rig.0.time() < rig.0.bucket_log(node).contended_until();
                assert!(waited_ms < 2_000 || is_explained, "a timeout after {waited_ms} ms would not advise a broker");
                longest_ms = longest_ms.max(waited_ms);
            }
            rig.0.run_for(5)?;
        }
        let (total, fewest) = (writes.iter().sum::<usize>(), *writes.iter().min().unwrap());
        println!("{count} writers: {total} writes, at least {fewest} each, {longest_ms} ms, {:?}", rig.requests());
        // Writers that take turns need a GET and a PUT each time, which allows about 500 commits.
        assert!(longest_ms < 10_000 && 4 * fewest * count >= total && total >= 250);
    }
    Ok(())
}

#[test]
fn store_that_ignores_conditions_is_refused() -> Result<()> {
    let mut rig = Rig::new(LogLimits::default());
    rig.0.bucket.store.ignores_conditions = true;
    assert_stops(rig.start(), "ignores conditional writes");
    assert!(!rig.objects().contains_key(HEAD_KEY));

    // The database is created elsewhere, and then copied to such a store.
    rig.0.bucket.store.ignores_conditions = false;
    let node = rig.start()?;
    rig.0.bucket.store.ignores_conditions = true;
    assert_stops(rig.increment(node, 1), "ignores conditional writes");
    assert_eq!(rig.0.bucket.store.head.end(), 0);
    Ok(())
}

#[test]
fn lost_or_replaced_objects_stop_the_replica() -> Result<()> {
    let mut other = Rig::new(LogLimits::default());
    other.0.rng.number();
    other.start()?;
    let mut rig = Rig::new(LogLimits { head_bytes: 1_000, segments: 64 });
    let writer = rig.start()?;
    let older = rig.objects()[HEAD_KEY].clone();
    rig.increment(writer, 12)?;
    let intact = rig.objects().clone();
    let segment = intact.keys().find(|key| key.starts_with("segment")).unwrap();
    for (key, body, [stops_running, stops_new], reason) in [
        (HEAD_KEY, None, [true, true], "`head` has been deleted"),
        (HEAD_KEY, Some(other.objects()[HEAD_KEY].clone()), [true, true], "another database"),
        (HEAD_KEY, Some(b"text".to_vec()), [true, true], "not written by Dayfly"),
        (HEAD_KEY, Some(older), [true, false], "an older version"),
        (segment, None, [false, true], "has been deleted"),
    ] {
        rig.objects().clone_from(&intact);
        let running = rig.start()?;
        rig.objects().remove(key);
        rig.objects().extend(body.map(|body| (key.to_owned(), body)));
        let damaged = rig.objects().clone();
        // A replica repeats a read that may be stale.
        let increment = |rig: &mut Rig| {
            rig.refresh(running)?;
            rig.send(running, COUNTER, &json!({"increment": 1}))?;
            rig.0.run_for(2_000)
        };
        stops_running.then(|| assert_stops(increment(&mut rig), reason));
        stops_new.then(|| assert_stops(rig.start().and_then(|_| rig.0.run_for(2_000)), reason));
        assert_eq!(*rig.objects(), damaged);
    }
    Ok(())
}

#[test]
fn head_that_was_restored_and_continued_stops_the_replica() -> Result<()> {
    let mut rig = Rig::new(LogLimits::default());
    let first = rig.start()?;
    let empty = rig.objects().clone();
    rig.increment(first, 1)?;
    *rig.objects() = empty;
    let second = rig.start()?;
    rig.increment(second, 2)?;
    assert_stops(rig.refresh(first), "does not continue the log");
    Ok(())
}

#[test]
fn requested_snapshot_replaces_the_whole_log() -> Result<()> {
    let mut rig = Rig::new(LogLimits { head_bytes: 1_000, segments: 64 });
    let (writer, reader) = (rig.start()?, rig.start()?);
    rig.increment(writer, 30)?;
    rig.write(writer, "/v1/snapshot", Value::Null)?;
    let kinds: Vec<&str> = rig.objects().keys().filter_map(|key| key.split('-').next()).collect();
    assert_eq!(kinds, ["attempts", "check", "database", "head", "snapshot"]);
    rig.refresh(reader)?;
    assert_eq!(rig.get(reader, COUNTER)["value"], 30);
    Ok(())
}

#[test]
fn home_stores_no_large_object_and_a_requested_copy_replaces_its_log() -> Result<()> {
    const KEYS: usize = 200;
    let mut rig = Rig::new(LogLimits { head_bytes: 1_000, segments: 64 });
    rig.0.plan.use_home();
    let (writer, other) = (rig.start()?, rig.start()?);
    let path = |n: usize| format!("/v1/data/lwwregister/k{}", n % KEYS);
    for n in 0..3 * KEYS {
        rig.write(writer, &path(n), json!({"set": format!("{n:0400}")}))?;
        assert!(rig.objects().values().all(|object| object.len() < 40_000), "the state has 80,000 bytes");
    }
    rig.write(writer, "/v1/data/lwwregister/card", json!({"set": "secret"}))?;
    rig.write(writer, "/v1/data/lwwregister/card", json!({"set": "erased"}))?;
    let has_secret = |rig: &mut Rig| rig.objects().values().any(|it| it.windows(6).any(|part| part == b"secret"));
    assert!(has_secret(&mut rig));
    let request = rig.send(writer, "/v1/snapshot", &Value::Null)?;
    rig.increment(other, 20)?;
    rig.0.run_for(5_000)?;
    assert!(rig.is_confirmed(writer, request) && !has_secret(&mut rig));
    let reader = rig.start()?;
    assert_eq!(rig.get(reader, COUNTER)["value"], 20);
    for n in 2 * KEYS..3 * KEYS {
        assert_eq!(rig.get(reader, &path(n))["value"], format!("{n:0400}"));
    }
    Ok(())
}

/// Each function makes one write, and is killed 100 ms later.
#[test]
fn log_stays_bounded_if_no_snapshot_upload_finishes() -> Result<()> {
    const KEYS: usize = 60;
    let mut rig = Rig::new(LogLimits { head_bytes: 1_000, segments: 16 });
    rig.0.plan.bucket.iter_mut().for_each(|plan| plan.loses_snapshots = true);
    let (path, value) = (|n: usize| format!("/v1/data/lwwregister/k{}", n % KEYS), |n: usize| format!("{n:0400}"));
    let mut largest = Vec::new();
    for round in 0..10 {
        let mut bytes = 0;
        for n in round * KEYS..(round + 1) * KEYS {
            let function = rig.start()?;
            rig.send(function, &path(n), &json!({"set": value(n)}))?;
            rig.0.run_for(100)?;
            rig.0.kill(function);
            bytes = bytes.max(rig.objects().values().map(Vec::len).sum());
        }
        largest.push(bytes);
    }
    assert!(largest.iter().all(|bytes| *bytes < 5 * KEYS * 500), "{largest:?}");
    let reader = rig.start()?;
    for n in 9 * KEYS..10 * KEYS {
        assert_eq!(rig.get(reader, &path(n))["value"], value(n));
    }
    Ok(())
}
