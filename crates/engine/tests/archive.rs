//! Tests checkpoints in an object store. Real replicas use an in-memory store that injects delays
//! and failures, and records its contents after each deletion.

mod guest;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{Config, Request};
use dayfly_engine::{
    Bus, BusConfig, Chance, Confirm, DirectoryVault, Limits, Objects, Replica, ReplicaOptions, Runtime, SystemWorld,
    Vault, VaultError,
};
use dayfly_test_support::poll::eventually;
use futures_util::future::join_all;
use serde_json::{Value, json};
use tokio::time::sleep;

const VISITS: &str = "/v1/data/gcounter/visits";

type Content = BTreeMap<String, Bytes>;

#[derive(Default)]
struct Store(Mutex<State>);

#[derive(Default)]
struct State {
    content: Content,
    /// If set, requests are delayed at random, and some fail before or after they take effect.
    chance: Option<Chance>,
    /// If set, uploads whose key has this prefix block until the field is cleared.
    held: Option<&'static str>,
    /// Number of 10 ms sleeps by blocked uploads. Nonzero once an upload has been blocked.
    waited: usize,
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

impl Store {
    fn of(content: Content) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { content, ..State::default() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the lock is not poisoned")
    }

    /// Returns the uploaded bytes and the number of billed requests since the last call.
    fn take_traffic(&self) -> (usize, usize) {
        let mut state = self.state();
        (std::mem::take(&mut state.uploaded_bytes), std::mem::take(&mut state.billed_requests))
    }

    async fn request<T>(&self, work: impl FnOnce(&mut State) -> T) -> Result<T, VaultError> {
        let fate = self.state().chance.as_mut().map(|chance| (chance.next_f64() * 100.0) as u64);
        if let Some(fate) = fate {
            sleep(Duration::from_millis(fate % 5)).await;
        }
        let done = (fate != Some(0) && !self.state().is_down).then(|| work(&mut self.state()));
        done.filter(|_| fate != Some(1)).ok_or_else(|| VaultError("the store fails".to_owned()))
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}

impl Objects for Store {
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, VaultError>> {
        self.state().billed_requests += 1;
        Box::pin(self.request(|state| state.content.iter().map(|(key, body)| (key.clone(), body.len())).collect()))
    }

    fn get(&self, key: String, _: usize) -> BoxFuture<'_, Result<Option<Bytes>, VaultError>> {
        self.state().billed_requests += 1;
        Box::pin(self.request(move |state| state.content.get(&key).cloned()))
    }

    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), VaultError>> {
        self.state().billed_requests += 1;
        self.state().uploaded_bytes += body.len();
        Box::pin(async move {
            while self.state().held.is_some_and(|held| key.starts_with(held)) {
                self.state().waited += 1;
                sleep(Duration::from_millis(10)).await;
            }
            self.request(|state| {
                // With fault injection on, discard compaction claims so that replicas compact
                // concurrently.
                if state.chance.is_none() || !key.starts_with("claim") {
                    assert!(state.content.insert(key, body).is_none(), "an object is overwritten");
                }
            })
            .await
        })
    }

    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(self.request(move |state| {
            if state.content.remove(&key).is_some() {
                state.history.push((state.content.clone(), state.confirmed));
            }
        }))
    }
}

/// Starts a replica on a private bus, so that it exchanges data with other replicas only through
/// `store`.
async fn start(store: &Arc<Store>) -> Replica {
    start_with(store, |_| {}).await
}

async fn start_with(store: &Arc<Store>, change: impl FnOnce(&mut ReplicaOptions)) -> Replica {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Runtime::new(&guest::replica_component(), Limits { instances: 64, ..Limits::default() }).expect("it compiles")
    });
    let mut options = ReplicaOptions::standing(Config { bootstrap_ms: 0, ..guest::config("c", "a") });
    options.objects = Some(store.clone());
    (options.confirm, options.save_every_ms) = (Confirm::Stored, 10);
    change(&mut options);
    Replica::start(&RUNTIME, Arc::new(Bus::new(BusConfig::default())), SystemWorld, options).await.expect("it starts")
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
    let answer = replica.invoke(request("GET", path, String::new())).await.ok()?;
    Some(serde_json::from_slice(&answer.body).expect("it is JSON"))
}

async fn visits(replica: &Replica) -> Option<u64> {
    Some(read(replica, VISITS).await?["value"].as_u64().unwrap_or(0))
}

/// Returns the counter value that would survive if all replicas died now, by starting a replica on
/// a copy of `store`.
async fn stored_visits(store: &Store) -> Option<u64> {
    let copy = Store::of(store.state().content.clone());
    visits(&start(&copy).await).await
}

#[tokio::test]
async fn at_every_step_of_saves_and_merges_the_store_has_all_that_was_confirmed() {
    let store = Arc::new(Store::default());
    store.state().chance = Some(Chance::new(1));
    let lives = async |lane| {
        for life in 0..12 {
            let before = store.state().confirmed;
            let replica = start(&store).await;
            let Some(found) = visits(&replica).await else { continue };
            assert!(found >= before, "a new replica found {found} of {before}");
            overwrite(&replica).await;
            for _ in 0..life + lane {
                if increment(&replica).await == 200 {
                    store.state().confirmed += 1;
                }
            }
            replica.kill();
        }
    };
    join_all((0..4).map(lives)).await;
    let history = std::mem::take(&mut store.state().history);
    assert!(history.len() > 50, "only {} objects were deleted", history.len());
    for (content, confirmed) in history {
        let found = stored_visits(&Store::of(content)).await;
        assert!(found >= Some(confirmed), "{found:?} of {confirmed}");
    }
}

#[tokio::test]
async fn many_short_lives_leave_few_objects_and_do_not_rewrite_a_large_one() {
    let store = Arc::new(Store::default());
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

/// Writes about 2 MB, all of which share a checkpoint part with the replica's next writes.
async fn fill(replica: &Replica) {
    for key in 0..40 {
        let path = format!("/v1/data/lwwregister/{key}");
        assert_eq!(write(replica, &path, json!({"set": "x".repeat(50_000)})).await, 200);
    }
}

#[tokio::test]
async fn uploads_and_requests_follow_the_changes_and_not_the_state() {
    const WRITES: usize = 4_000;
    let store = Arc::new(Store::default());
    let replica = start_with(&store, |options| options.save_every_ms = 0).await;
    fill(&replica).await;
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
    let store = Arc::new(Store::default());
    let replica = start_with(&store, |options| options.save_every_ms = 0).await;
    fill(&replica).await;
    store.state().is_down = true;
    // This write's delta is too large for the next save to include again.
    assert_eq!(overwrite(&replica).await, 503);
    store.state().is_down = false;
    assert_eq!(increment(&replica).await, 200);
    let root = read(&replica, "/v1/status").await.expect("the replica is running")["root"].take();
    let copy = Store::of(store.state().content.clone());
    assert_eq!(read(&start(&copy).await, "/v1/status").await.expect("the replica is running")["root"], root);
}

#[tokio::test]
async fn a_write_that_changes_nothing_is_confirmed_only_once_what_it_relies_on_is_stored() {
    let store = Arc::new(Store::default());
    let replica = start_with(&store, |options| options.save_every_ms = 0).await;
    assert_eq!(visits(&replica).await, Some(0));
    let mut once = request("POST", VISITS, json!({"increment": 1}).to_string());
    once.headers.push(("idempotency-key".into(), "0123456789abcdef".into()));
    for (is_down, status) in [(true, 503), (true, 503), (false, 200)] {
        store.state().is_down = is_down;
        assert_eq!(replica.invoke(once.clone()).await.expect("the replica is running").status, status);
    }
    assert_eq!(stored_visits(&store).await, Some(1));
}

#[tokio::test]
async fn a_trigger_write_is_stored_before_a_read_or_a_watch_reveals_it() {
    for is_watched in [false, true] {
        let store = Arc::new(Store::default());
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
        // Compare state digests, because the value would hide a lost write: the successor would
        // fire the trigger again, but under another writer id.
        let revealed = read(&replica, "/v1/status").await.expect("the replica is running")["root"].clone();
        replica.kill();
        let copy = Store::of(store.state().content.clone());
        let successor = start(&copy).await;
        assert_eq!(
            read(&successor, "/v1/status").await.expect("the replica is running")["root"],
            revealed,
            "{is_watched}"
        );
    }
}

#[tokio::test]
async fn while_the_store_fails_no_read_or_watch_reveals_an_unstored_write() {
    let store = Arc::new(Store::default());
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
async fn a_replica_that_is_frozen_in_a_merge_for_longer_than_the_retention_loses_nothing() {
    let store = Arc::new(Store::default());
    for _ in 0..3 {
        let replica = start_with(&store, |options| options.save_every_ms = 0).await;
        assert_eq!((increment(&replica).await, overwrite(&replica).await), (200, 200));
    }
    store.state().held = Some("claim");
    let replica = start_with(&store, |options| options.config.retention_ms = 2_000).await;
    eventually("it begins to merge", async || store.state().waited > 0).await;
    assert!(replica.suspend().await, "the freeze does not wait for ever");
    store.state().held = None;
    sleep(Duration::from_millis(2_100)).await;
    assert_eq!(increment(&replica).await, 200);
    let status = read(&replica, "/v1/status").await.expect("the replica is running");
    assert!(status["incarnation"].as_u64() > Some(replica.incarnation()), "the replica has a new incarnation");
    replica.leave().await;
    assert_eq!(stored_visits(&store).await, Some(4));
}

#[tokio::test]
async fn what_cannot_be_read_stays_and_does_not_pass_for_an_empty_database() {
    let store = Arc::new(Store::default());
    assert_eq!(increment(&start(&store).await).await, 200);
    let (key, sound) = store.state().content.pop_first().expect("it is stored");
    let others = Content::from([(key.clone(), sound.slice(..sound.len() - 1)), ("notes".to_owned(), sound.clone())]);
    let ended = start(&Store::of(others.clone())).await.ended().await.to_string();
    assert!(ended.contains(&format!("{key} is corrupt")), "{ended}");

    assert_eq!(overwrite(&start(&store).await).await, 200);
    store.state().content.extend(others);
    let replica = start(&store).await;
    assert_eq!(overwrite(&replica).await, 200);
    assert!(replica.report().unread[0].0.contains(&key));
    replica.leave().await;
    assert_eq!(store.state().content.len(), 3, "the rest is merged");
    assert!(store.state().content.insert(key, sound).is_some());
    assert_eq!(stored_visits(&store).await, Some(1));
}

#[tokio::test]
async fn a_store_that_was_emptied_is_filled_again() {
    let store = Arc::new(Store::default());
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
/// their writers and deleted their checkpoint parts. `keys` lists the stored parts.
async fn fold(store: &Arc<Store>, vault: Option<DirectoryVault>, keys: impl Fn() -> Vec<String>) {
    let hurried = |options: &mut ReplicaOptions| {
        (options.config.retention_ms, options.config.skew_ms) = (4_000, 100);
        if let Some(vault) = vault.clone() {
            options.objects = None;
            options.vault = Some(Arc::new(vault));
        }
    };
    for _ in 0..6 {
        assert_eq!(increment(&start_with(store, hurried).await).await, 200);
    }
    let dead = keys();
    assert_eq!(dead.len(), 6);
    let successor = start_with(store, hurried).await;
    // One part may remain, because the folded sum can be stored under one of the dead writers.
    eventually("their parts are gone", async || {
        assert_eq!(visits(&successor).await, Some(6));
        let left = keys();
        dead.iter().filter(|key| left.contains(key)).count() <= 1
    })
    .await;
    successor.kill();
    assert_eq!(visits(&start_with(store, hurried).await).await, Some(6));
}

#[tokio::test]
async fn parts_of_folded_writers_leave_the_object_store_and_the_folder() {
    let store = Arc::new(Store::default());
    let in_store = || {
        let header = "dayfly-object-1\n".len() + 32;
        let bundles = store.state().content.clone().into_values();
        let parts = bundles.filter_map(|body| dayfly_host::storage::bundle::decode(body.get(header..)?)).flatten();
        parts.map(|part| part.key).collect()
    };
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("folded");
    // Remove the directory of an earlier run, if there is one.
    let _ = std::fs::remove_dir_all(&folder);
    let vault = DirectoryVault::open(&folder).expect("it can be made");
    tokio::join!(fold(&store, None, in_store), fold(&store, Some(vault.clone()), || vault.keys()));
}
