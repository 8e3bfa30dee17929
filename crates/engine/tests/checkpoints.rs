//! Tests replicas that store their state in a directory. `dayfly-common` tests the protocol.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dayfly_common::storage::{BundlePart, journal};
use dayfly_engine::contract::{Config, Request};
use dayfly_engine::{Bus, BusConfig, Confirm, DataDirectory, Limits, Replica, ReplicaOptions, Runtime, SystemWorld};
use dayfly_test_support::ScratchPath;

use crate::guest;

/// Timeout for expected events, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
const VISITS: &str = "/v1/data/pncounter/visits";
const INCREMENT: &str = r#"{"increment":1}"#;

/// A directory, and the means to start replicas on it.
struct Rig {
    runtime: Runtime,
    options: ReplicaOptions,
    path: ScratchPath,
}

impl Rig {
    fn new(component: &[u8], confirm: Confirm) -> Self {
        let path = ScratchPath::new("directory");
        let directory = Some(DataDirectory::open(&*path).expect("it opens"));
        let config = Config { bootstrap_ms: 0, name: None, ..guest::config("c", "a") };
        let runtime = Runtime::new(component, Limits { instances: 4, ..Limits::default() }).expect("it compiles");
        Self { runtime, options: ReplicaOptions { directory, confirm, ..ReplicaOptions::standing(config) }, path }
    }

    async fn start_on(&self, bus: &Arc<Bus>) -> Replica {
        Replica::start(&self.runtime, bus.clone(), SystemWorld, self.options.clone()).await.expect("it starts")
    }

    /// The replica has no peers, so its data can only come from the directory.
    async fn start_alone(&self) -> Replica {
        self.start_on(&Arc::new(Bus::new(BusConfig::default()))).await
    }

    async fn assert_stored(&self, value: u64) {
        let response = call(&self.start_alone().await, "GET", "").await;
        assert!(response.contains(&format!(r#""value":{value}"#)), "{response}");
    }
}

/// Returns the path and the size of each of the protocol's files.
fn files(directory: &Path) -> Vec<(PathBuf, u64)> {
    let entries = fs::read_dir(directory).expect("it exists").filter_map(Result::ok);
    let own = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("dayfly+"));
    let mut files = Vec::from_iter(own.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?.len()))));
    files.sort();
    files
}

async fn call(replica: &Replica, method: &str, body: &str) -> String {
    let request = Request {
        method: method.to_owned(),
        path: VISITS.to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: body.as_bytes().to_vec(),
    };
    let reply = tokio::time::timeout(TIMEOUT, replica.invoke(request)).await;
    let response = reply.expect("the replica responds in time").expect("the replica responds");
    format!("{} {}", response.status, String::from_utf8_lossy(&response.body))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn periodic_checkpoint_survives_loss_of_cluster() {
    let mut rig = Rig::new(&guest::replica_component(), Confirm::Broker);
    rig.options.save_every_ms = 50;
    let replica = rig.start_alone().await;
    assert!(call(&replica, "POST", r#"{"increment":7}"#).await.starts_with("200"));
    let mut report = replica.watch();
    let saved = tokio::time::timeout(TIMEOUT, report.wait_for(|report| report.stored == Some(Ok(())))).await;
    drop(saved.expect("it saves in time").expect("the replica is running"));
    replica.kill();
    replica.ended().await;
    rig.assert_stored(7).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_of_one_process_store_each_write_once() {
    let rig = Rig::new(&guest::replica_component(), Confirm::Stored);
    let bus = Arc::new(Bus::new(BusConfig::default()));
    let (writer, reader) = (rig.start_on(&bus).await, rig.start_on(&bus).await);
    call(&reader, "GET", "").await;
    for value in 1..=20 {
        assert!(call(&writer, "POST", INCREMENT).await.starts_with("200"));
        let (stored, began) = (files(&rig.path), Instant::now());
        while !call(&reader, "GET", "").await.contains(&format!(r#""value":{value}"#)) {
            assert!(began.elapsed() < TIMEOUT, "the write does not arrive");
        }
        assert_eq!((stored.len(), files(&rig.path)), (1, stored));
    }
    writer.kill();
    reader.kill();
    rig.assert_stored(20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_continue_after_another_replica_has_sealed_and_replaced_the_journal() {
    let rig = Rig::new(&guest::replica_component(), Confirm::Stored);
    let replica = rig.start_alone().await;
    for value in 1..=70 {
        assert!(call(&replica, "POST", INCREMENT).await.starts_with("200"));
        let other = rig.start_alone().await;
        assert!(call(&other, "GET", "").await.contains(&format!(r#""value":{value}"#)));
        assert!(other.leave().await);
    }
    assert!(files(&rig.path).len() < 40, "{:?}", files(&rig.path));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forced_save_finishes_under_steady_writes() {
    let rig = Rig::new(&guest::replica_component(), Confirm::Stored);
    let replica = rig.start_alone().await;
    let mut writers = tokio::task::JoinSet::new();
    for _ in 0..32 {
        let replica = replica.clone();
        writers.spawn(async move { while call(&replica, "POST", INCREMENT).await.starts_with("200") {} });
    }
    for _ in 0..20 {
        tokio::time::timeout(TIMEOUT, replica.save()).await.expect("it finishes in time").expect("it saves");
    }
    assert!(writers.try_join_next().is_none(), "a write has failed");
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn component_is_called_during_slow_load() {
    let rig = Rig::new(&guest::log_counter_component(), Confirm::Broker);
    // Reading a FIFO blocks until it is written.
    let slow = rig.path.join("dayfly+c+plan+slow");
    assert!(Command::new("mkfifo").arg(&slow).status().expect("mkfifo runs").success());
    let replica = rig.start_alone().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    fs::write(&slow, "").expect("the replica is reading");
    // The test guest encodes its counters in the HTTP status: 200, plus the number of empty
    // `replay` calls, plus 2,000 if it has reached the end of the broker log.
    let response = call(&replica, "GET", "").await;
    let status: u32 = response.split(' ').next().and_then(|status| status.parse().ok()).expect("a status");
    assert!((1..=10).contains(&(status % 2_000 - 200)), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_saves_are_retried_with_backoff_and_restore_the_whole_state() {
    let mut rig = Rig::new(&guest::replica_component(), Confirm::Broker);
    rig.options.save_every_ms = 20;
    let replica = rig.start_alone().await;
    assert!(call(&replica, "POST", INCREMENT).await.starts_with("200"));
    assert!(replica.leave().await);
    // The first increment is in a part that the next replica never changes.
    let replica = rig.start_alone().await;
    assert!(call(&replica, "POST", INCREMENT).await.starts_with("200"));
    replica.save().await.expect("it saves");
    fs::remove_dir_all(&*rig.path).expect("it can be removed");
    let (began, mut report) = (Instant::now(), replica.watch());
    assert!(call(&replica, "POST", INCREMENT).await.starts_with("200"));
    let failed = tokio::time::timeout(TIMEOUT, report.wait_for(|report| report.vault_errors == 2)).await;
    let error = failed.expect("it fails in time").expect("the replica is running").stored.clone();
    assert!(format!("{error:?}").contains(&format!("{} cannot be written", rig.path.display())), "{error:?}");
    fs::create_dir(&*rig.path).expect("it can be made");
    let stored = tokio::time::timeout(TIMEOUT, report.wait_for(|report| report.stored == Some(Ok(())))).await;
    drop(stored.expect("it is stored in time").expect("the replica is running"));
    // The backoff is 1 s after the first failure and 2 s after the second.
    assert!(began.elapsed() >= Duration::from_secs(3), "{:?}", began.elapsed());
    replica.save().await.expect("it saves");
    replica.kill();
    rig.assert_stored(3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_part_stops_the_replica_and_is_kept() {
    let rig = Rig::new(&guest::replica_component(), Confirm::Broker);
    let path = rig.path.join("dayfly+c+sealed+later-0");
    let written = journal::encode(vec![BundlePart { key: "feed-0".into(), chunk: b"of a later version".into() }]);
    fs::write(&path, &written).expect("it can be written");
    let ended = rig.start_alone().await.ended().await.to_string();
    assert!(ended.contains(&format!("{} cannot be used", path.display())), "{ended}");
    assert_eq!(fs::read(&path).expect("it is where it was"), written);
}

#[test]
fn opening_deletes_only_partial_files_and_names_an_unusable_path() {
    let path = ScratchPath::new("partial");
    fs::create_dir(&*path).expect("it can be made");
    let names = ["dayfly+c+state+1-0.partial", "other.partial"].map(|name| path.join(name));
    names.iter().for_each(|name| fs::write(name, "").expect("it can be written"));
    DataDirectory::open(&*path).expect("it opens");
    assert_eq!(names.each_ref().map(|name| name.exists()), [false, true]);
    let error = DataDirectory::open(&names[1]).expect_err("it is a file").to_string();
    assert!(error.contains("other.partial cannot be created"), "{error}");
}
