//! Tests checkpoints in an object store. Real replicas use an in-memory store that injects delays
//! and failures, and records its contents after each deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dayfly_common::storage::{bundle, journal};
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{Config, Request};
use dayfly_engine::{
    Bus, BusConfig, Confirm, DataDirectory, Limits, ObjectFailure, Objects, Replica, ReplicaOptions, Rng, Runtime,
    SystemWorld,
};
use dayfly_test_support::poll::eventually;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::guest;

const VISITS: &str = "/v1/data/gcounter/visits";

type Content = BTreeMap<String, Bytes>;

#[derive(Default)]
struct FakeObjectStore(Mutex<FakeObjectStoreState>);

#[derive(Default)]
struct FakeObjectStoreState {
    content: Content,
    /// If set, requests are delayed at random, and some fail before or after they take effect.
    rng: Option<Rng>,
    /// If set, uploads whose key has this prefix block until the field is cleared.
    blocked_prefix: Option<&'static str>,
    /// Number of 10 ms sleeps by blocked uploads. Nonzero once an upload has been blocked.
    blocked_polls: usize,
    is_down: bool,
    /// Number of increments that replicas have acknowledged to the test.
    confirmed: u64,
    uploaded_bytes: usize,
    /// Number of list, get and put requests. Deletions are not billed.
    billed_requests: usize,
    /// The store's contents after each deletion, with the number of increments acknowledged by
    /// then.
    history: Vec<(Content, u64)>,
}

impl FakeObjectStore {
    fn of(content: Content) -> Arc<Self> {
        Arc::new(Self(Mutex::new(FakeObjectStoreState { content, ..FakeObjectStoreState::default() })))
    }

    fn state(&self) -> MutexGuard<'_, FakeObjectStoreState> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Returns the uploaded bytes and the number of billed requests since the last call.
    fn take_traffic(&self) -> (usize, usize) {
        let mut state = self.state();
        (std::mem::take(&mut state.uploaded_bytes), std::mem::take(&mut state.billed_requests))
    }

    async fn request<T>(&self, work: impl FnOnce(&mut FakeObjectStoreState) -> T) -> Result<T, ObjectFailure> {
        let roll = self.state().rng.as_mut().map(|rng| (rng.next_f64() * 100.0) as u64);
        if let Some(roll) = roll {
            sleep(Duration::from_millis(roll % 5)).await;
        }
        let done = (roll != Some(0) && !self.state().is_down).then(|| work(&mut self.state()));
        done.filter(|_| roll != Some(1)).ok_or_else(|| ObjectFailure::Final("the store fails".to_owned()))
    }
}

impl fmt::Display for FakeObjectStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}

impl Objects for FakeObjectStore {
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, ObjectFailure>> {
        self.state().billed_requests += 1;
        Box::pin(self.request(|state| state.content.iter().map(|(key, body)| (key.clone(), body.len())).collect()))
    }

    fn get(&self, key: String, _: usize) -> BoxFuture<'_, Result<Option<Bytes>, ObjectFailure>> {
        self.state().billed_requests += 1;
        Box::pin(self.request(move |state| state.content.get(&key).cloned()))
    }

    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), ObjectFailure>> {
        self.state().billed_requests += 1;
        self.state().uploaded_bytes += body.len();
        Box::pin(async move {
            while self.state().blocked_prefix.is_some_and(|blocked_prefix| key.starts_with(blocked_prefix)) {
                self.state().blocked_polls += 1;
                sleep(Duration::from_millis(10)).await;
            }
            self.request(|state| {
                // A claim object reserves compaction for one replica. With fault injection on,
                // discard claims so that replicas compact concurrently.
                if state.rng.is_none() || !key.starts_with("claim") {
                    assert!(state.content.insert(key, body).is_none(), "an object is overwritten");
                }
            })
            .await
        })
    }

    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), ObjectFailure>> {
        Box::pin(self.request(move |state| {
            if state.content.remove(&key).is_some() {
                state.history.push((state.content.clone(), state.confirmed));
            }
        }))
    }
}

/// Starts a replica on a private bus, so that it exchanges data with other replicas only through
/// `store`.
async fn start(store: &Arc<FakeObjectStore>) -> Replica {
    start_with(store, |_| {}).await
}

async fn start_with(store: &Arc<FakeObjectStore>, change: impl FnOnce(&mut ReplicaOptions)) -> Replica {
    start_on(&Arc::new(Bus::new(BusConfig::default())), store, change).await
}

async fn start_on(bus: &Arc<Bus>, store: &Arc<FakeObjectStore>, change: impl FnOnce(&mut ReplicaOptions)) -> Replica {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Runtime::new(&guest::replica_component(), Limits { instances: 64, ..Limits::default() }).expect("it compiles")
    });
    let mut options = ReplicaOptions::standing(Config { bootstrap_ms: 0, ..guest::config("c", "a") });
    options.objects = Some(store.clone());
    (options.confirm, options.save_every_ms) = (Confirm::Stored, 10);
    change(&mut options);
    Replica::start(&RUNTIME, bus.clone(), SystemWorld, options).await.expect("it starts")
}

fn request(method: &str, path: &str, body: String) -> Request {
    Request { method: method.into(), path: path.into(), query: String::new(), headers: Vec::new(), body: body.into() }
}

async fn write(replica: &Replica, path: &str, operation: Value) -> u16 {
    replica.invoke(request("POST", path, operation.to_string())).await.expect("the replica is running").status
}

async fn increment(replica: &Replica) -> u16 {
    write(replica, VISITS, json!({"increment": 1})).await
}

/// Overwrites a 40 kB register, which leaves obsolete bytes in the store for compaction to remove.
async fn overwrite(replica: &Replica) -> u16 {
    write(replica, "/v1/data/lwwregister/long", json!({"set": "x".repeat(40_000)})).await
}

/// Returns the JSON body of `GET path`, or `None` if the replica has stopped.
async fn read(replica: &Replica, path: &str) -> Option<Value> {
    let response = replica.invoke(request("GET", path, String::new())).await.ok()?;
    Some(serde_json::from_slice(&response.body).expect("it is JSON"))
}

async fn visits(replica: &Replica) -> Option<u64> {
    Some(read(replica, VISITS).await?["value"].as_u64().unwrap_or(0))
}

/// Returns the counter value that would survive if all replicas died now, by starting a replica on
/// a copy of `store`.
async fn stored_visits(store: &FakeObjectStore) -> Option<u64> {
    let copy = FakeObjectStore::of(store.state().content.clone());
    visits(&start(&copy).await).await
}

#[tokio::test]
async fn acknowledged_writes_survive_every_compaction_step() {
    let store = Arc::new(FakeObjectStore::default());
    store.state().rng = Some(Rng::new(1));
    let run_replicas = async |lane| {
        for round in 0..12 {
            let before = store.state().confirmed;
            let replica = start(&store).await;
            let Some(found) = visits(&replica).await else { continue };
            assert!(found >= before, "a new replica found {found} of {before}");
            overwrite(&replica).await;
            for _ in 0..round + lane {
                if increment(&replica).await == 200 {
                    store.state().confirmed += 1;
                }
            }
            replica.kill();
        }
    };
    join_all((0..4).map(run_replicas)).await;
    let history = std::mem::take(&mut store.state().history);
    assert!(history.len() > 50, "only {} objects were deleted", history.len());
    for (content, confirmed) in history {
        let found = stored_visits(&FakeObjectStore::of(content)).await;
        assert!(found >= Some(confirmed), "{found:?} of {confirmed}");
    }
}

#[tokio::test]
async fn compaction_merges_small_objects_only() {
    let store = Arc::new(FakeObjectStore::default());
    assert_eq!(overwrite(&start(&store).await).await, 200);
    let large = store.state().content.keys().next().cloned().expect("it is stored");
    for _ in 0..60 {
        let replica = start(&store).await;
        assert_eq!(increment(&replica).await, 200);
        replica.leave().await;
        let keys = Vec::from_iter(store.state().content.keys().cloned());
        assert!(keys.len() <= 18 && keys.contains(&large), "{keys:?}");
    }
    assert_eq!(stored_visits(&store).await, Some(60));
}

/// Writes about 2 MB. The replica's next writes go into the same checkpoint part, so saving that
/// whole part again would be expensive.
async fn write_bulk_data(replica: &Replica) {
    for key in 0..40 {
        let path = format!("/v1/data/lwwregister/{key}");
        assert_eq!(write(replica, &path, json!({"set": "x".repeat(50_000)})).await, 200);
    }
}

#[tokio::test]
async fn upload_cost_scales_with_changes_not_state_size() {
    const WRITES: usize = 4_000;
    let store = Arc::new(FakeObjectStore::default());
    let replica = start_with(&store, |options| options.save_every_ms = 0).await;
    write_bulk_data(&replica).await;
    store.take_traffic();
    for _ in 0..WRITES {
        assert_eq!(increment(&replica).await, 200);
    }
    let (bytes, requests) = store.take_traffic();
    assert!(bytes < WRITES * 12_000 && requests < WRITES * 11 / 10, "{bytes} bytes in {requests} requests");
    replica.leave().await;
    assert!(store.state().content.len() < 40, "{} objects", store.state().content.len());
    assert_eq!(stored_visits(&store).await, Some(WRITES as u64));
}

#[tokio::test]
async fn the_delta_of_a_failed_save_is_not_lost() {
    let store = Arc::new(FakeObjectStore::default());
    let replica = start_with(&store, |options| options.save_every_ms = 0).await;
    write_bulk_data(&replica).await;
    store.state().is_down = true;
    // The save of this write fails. Small deltas are repeated in the next save, but this one is too
    // large for that.
    assert_eq!(overwrite(&replica).await, 503);
    store.state().is_down = false;
    assert_eq!(increment(&replica).await, 200);
    let root = read(&replica, "/v1/status").await.expect("the replica is running")["root"].take();
    let copy = FakeObjectStore::of(store.state().content.clone());
    assert_eq!(read(&start(&copy).await, "/v1/status").await.expect("the replica is running")["root"], root);
}

#[tokio::test]
async fn retry_is_acknowledged_only_after_original_is_stored() {
    let store = Arc::new(FakeObjectStore::default());
    let replica = start_with(&store, |options| options.save_every_ms = 0).await;
    assert_eq!(visits(&replica).await, Some(0));
    let mut idempotent_write = request("POST", VISITS, json!({"increment": 1}).to_string());
    idempotent_write.headers.push(("idempotency-key".into(), "0123456789abcdef".into()));
    for (is_down, status) in [(true, 503), (true, 503), (false, 200)] {
        store.state().is_down = is_down;
        assert_eq!(replica.invoke(idempotent_write.clone()).await.expect("the replica is running").status, status);
    }
    assert_eq!(stored_visits(&store).await, Some(1));
}

#[tokio::test]
async fn trigger_write_is_stored_before_it_is_visible() {
    for is_watched in [false, true] {
        let store = Arc::new(FakeObjectStore::default());
        let replica = start_with(&store, |options| options.save_every_ms = 0).await;
        let watch = replica.watch_read(request("GET", VISITS, String::new()));
        let mut watched = if is_watched { Some(watch.await.expect("the replica is running")) } else { None };
        let trigger = json!({
            "when": {"type": "gcounter", "key": "shown", "until": 1},
            "write": [{"type": "gcounter", "key": "visits", "increment": 1}],
        });
        let defined = replica.invoke(request("PUT", "/v1/triggers/t", trigger.to_string())).await;
        assert_eq!(defined.expect("the replica is running").status, 204);
        assert_eq!(write(&replica, "/v1/data/gcounter/shown", json!({"increment": 1})).await, 200);
        match &mut watched {
            Some(watched) => while watched.next().await.expect("the replica is running").status != 200 {},
            None => eventually("the trigger fires", async || visits(&replica).await == Some(1)).await,
        }
        // Compare state digests, because comparing values would hide a lost write: the new replica
        // would fire the trigger again and reach the same value under another writer id.
        let revealed = read(&replica, "/v1/status").await.expect("the replica is running")["root"].clone();
        replica.kill();
        let copy = FakeObjectStore::of(store.state().content.clone());
        let successor = start(&copy).await;
        assert_eq!(
            read(&successor, "/v1/status").await.expect("the replica is running")["root"],
            revealed,
            "{is_watched}"
        );
    }
}

#[tokio::test]
async fn unstored_write_is_invisible_during_store_outage() {
    let store = Arc::new(FakeObjectStore::default());
    let replica = start_with(&store, |options| options.save_every_ms = 0).await;
    let get = || request("GET", VISITS, String::new());
    assert_eq!(increment(&replica).await, 200);
    let mut watched = replica.watch_read(get()).await.expect("the replica is running");
    assert_eq!(watched.next().await.expect("the replica is running").status, 200);
    store.state().is_down = true;
    assert_eq!(visits(&replica).await, Some(1), "stored data is readable");

    assert_eq!(increment(&replica).await, 503);
    assert_eq!(read(&replica, VISITS).await.expect("the replica is running")["error"]["code"], "no_replica");
    assert_eq!(watched.next().await.expect("the replica is running").status, 503);
    let mut late = replica.watch_read(get()).await.expect("the replica is running");
    assert_eq!(late.next().await.expect("the replica is running").status, 503);
    assert!(read(&replica, "/v1/status").await.expect("the replica is running")["unstored"].is_string());

    store.state().is_down = false;
    while watched.next().await.expect("the replica is running").status != 200 {}
    assert_eq!(stored_visits(&store).await, Some(2));
    assert_eq!(visits(&replica).await, Some(2));
}

#[tokio::test]
async fn long_freeze_during_compaction_loses_nothing() {
    let store = Arc::new(FakeObjectStore::default());
    for _ in 0..3 {
        let replica = start_with(&store, |options| options.save_every_ms = 0).await;
        assert_eq!((increment(&replica).await, overwrite(&replica).await), (200, 200));
    }
    store.state().blocked_prefix = Some("claim");
    let replica = start_with(&store, |options| options.config.retention_ms = 2_000).await;
    eventually("it begins to merge", async || store.state().blocked_polls > 0).await;
    assert!(replica.suspend().await, "the freeze does not wait for ever");
    store.state().blocked_prefix = None;
    sleep(Duration::from_millis(2_100)).await;
    eventually("it has bootstrapped again", async || visits(&replica).await == Some(3)).await;
    assert_eq!(increment(&replica).await, 200);
    let status = read(&replica, "/v1/status").await.expect("the replica is running");
    assert!(status["incarnation"].as_u64() > Some(replica.incarnation()), "the replica has a new incarnation");
    replica.leave().await;
    assert_eq!(stored_visits(&store).await, Some(4));
}

/// Stores a small counter beside a large value, and damages the counter's object. Returns its key.
async fn damage_small_object(store: &Arc<FakeObjectStore>) -> String {
    assert_eq!(overwrite(&start(store).await).await, 200);
    let before = store.state().content.clone();
    let writer = start_with(store, |options| options.save_every_ms = 0).await;
    assert_eq!(increment(&writer).await, 200);
    writer.kill();
    let mut state = store.state();
    let (key, object) = state.content.iter_mut().find(|(key, _)| !before.contains_key(*key)).expect("it is stored");
    object.truncate(object.len() - 1);
    key.clone()
}

#[tokio::test]
async fn corrupt_object_stops_a_lone_replica_and_is_kept() {
    let store = Arc::new(FakeObjectStore::default());
    let key = damage_small_object(&store).await;
    let replica = start(&store).await;
    assert_eq!(visits(&replica).await, None);
    let ended = replica.ended().await.to_string();
    assert!(ended.contains(&format!("{key} is corrupt")), "{ended}");
    assert!(store.state().content.contains_key(&key));
}

#[tokio::test]
async fn corrupt_object_is_replaced_with_the_data_of_a_peer() {
    let (store, bus) = (Arc::new(FakeObjectStore::default()), Arc::new(Bus::new(BusConfig::default())));
    let peer = start_on(&bus, &store, |options| options.save_every_ms = 0).await;
    assert_eq!(increment(&peer).await, 200);
    store.state().content.values_mut().for_each(|object| object.truncate(object.len() - 1));
    let damaged = store.state().content.clone();
    let replica = start_on(&bus, &store, |options| options.config = guest::config("c", "b")).await;
    replica.watch().wait_for(|report| report.complete).await.expect("it recovers");
    assert_eq!(visits(&replica).await, Some(1));
    assert!(replica.leave().await);
    assert!(!store.state().content.keys().any(|key| damaged.contains_key(key)));
    assert_eq!(stored_visits(&store).await, Some(1));
}

#[tokio::test]
async fn emptied_store_is_repopulated() {
    let store = Arc::new(FakeObjectStore::default());
    let first = start(&store).await;
    assert_eq!((increment(&first).await, overwrite(&first).await), (200, 200));
    first.leave().await;
    let replica = start(&store).await;
    assert_eq!(visits(&replica).await, Some(1));
    store.state().content.clear();
    assert_eq!(increment(&replica).await, 200);
    eventually("all is stored", async || stored_visits(&store).await == Some(2)).await;
}

/// Lets six replicas each increment a counter and die, then waits until a successor has folded
/// their counts into one sum and deleted their checkpoint parts. `keys` names their writers.
async fn fold(store: &Arc<FakeObjectStore>, directory: Option<DataDirectory>, keys: impl Fn() -> Vec<String>) {
    let short_retention = |options: &mut ReplicaOptions| {
        (options.config.retention_ms, options.config.skew_ms) = (4_000, 100);
        if let Some(directory) = directory.clone() {
            options.objects = None;
            options.directory = Some(directory);
        }
    };
    for _ in 0..6 {
        assert_eq!(increment(&start_with(store, short_retention).await).await, 200);
    }
    let dead = BTreeSet::from_iter(keys());
    assert_eq!(dead.len(), 6);
    let successor = start_with(store, short_retention).await;
    // One of the six checkpoint parts may remain. Garbage collection replaces the dead writers'
    // counts with their sum, which may be stored under the id of one of those writers.
    eventually("their parts are gone", async || {
        assert_eq!(visits(&successor).await, Some(6));
        let left = keys();
        dead.iter().filter(|key| left.contains(key)).count() <= 1
    })
    .await;
    successor.kill();
    assert_eq!(visits(&start_with(store, short_retention).await).await, Some(6));
}

#[tokio::test]
async fn checkpoint_parts_of_folded_writers_are_deleted() {
    let store = Arc::new(FakeObjectStore::default());
    let in_store = || {
        let header = "dayfly-object-1\n".len() + 32;
        let bundles = store.state().content.clone().into_values();
        let parts = bundles.filter_map(|body| bundle::decode(body.get(header..)?)).flatten();
        parts.map(|part| part.writer().to_owned()).collect()
    };
    let path = dayfly_test_support::ScratchPath::new("folded");
    let in_directory = || {
        let files = std::fs::read_dir(&*path).expect("it exists").filter_map(|it| std::fs::read(it.ok()?.path()).ok());
        let parts = files.filter_map(|file| journal::decode(&file, None).or_else(|| bundle::decode(&file))).flatten();
        parts.map(|part| part.writer().to_owned()).collect()
    };
    let directory = DataDirectory::open(&*path).expect("it can be made");
    tokio::join!(fold(&store, None, in_store), fold(&store, Some(directory), in_directory));
}
