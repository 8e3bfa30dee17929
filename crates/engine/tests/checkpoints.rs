//! Tests `DirectoryStore`, the checkpoint store on the file system: crash safety, corrupt files,
//! locking, and its use by replicas.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{Config, Part, Request};
use dayfly_engine::{
    Bus, BusConfig, CheckpointError, CheckpointStore, DirectoryStore, Limits, Loaded, MemoryStore, Replica,
    ReplicaOptions, Rng, Runtime, SystemWorld,
};

use crate::guest;

/// Timeout for expected events, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Environment variable that passes the checkpoint directory to the child process
/// `saves_until_it_is_killed`.
const DIRECTORY_ENV: &str = "DAYFLY_TEST_VAULT";
const VISITS: &str = "/v1/data/pncounter/visits";

/// Returns a temporary path for the test `name`, after removing anything that an earlier run left
/// there.
fn test_directory(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("vault-{name}"));
    if path.exists() {
        fs::remove_dir_all(&path).expect("what an earlier run left can be removed");
    }
    path
}

fn part(key: &str, chunk: &[u8]) -> Part {
    Part { key: key.to_owned(), chunk: chunk.to_vec() }
}

fn file_names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("the directory exists");
    let mut names: Vec<String> =
        entries.map(|entry| entry.expect("it can be read").file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn parts_round_trip_and_overwrite_by_key() {
    let directory = test_directory("round-trip");
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    assert!(checkpoints.load().await.expect("it is empty").parts.is_empty());
    checkpoints.store(vec![part("a-1", b"old"), part("b", b"")]).await.expect("it stores");
    checkpoints.store(vec![part("a-1", b"new"), part("c", &[0; 100_000])]).await.expect("it stores");
    let error = checkpoints.store(vec![part("../a", b"")]).await.expect_err("no key");
    assert!(error.to_string().contains("not a valid key"), "{error}");
    drop(checkpoints);
    let loaded = DirectoryStore::open(&directory).expect("it opens again").load().await.expect("it loads");
    assert_eq!(loaded.parts, [part("a-1", b"new"), part("b", b""), part("c", &[0; 100_000])]);
    assert_eq!(
        (loaded.broken.len(), file_names(&directory)),
        (0, ["a-1.part", "b.part", "c.part", "lock"].map(str::to_owned).into())
    );
}

#[tokio::test]
async fn corrupt_part_is_kept_and_loads_once_restored() {
    let directory = test_directory("flipped");
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    checkpoints.store(vec![part("good", b"sound"), part("bad", b"a chunk")]).await.expect("it stores");
    let path = directory.join("bad.part");
    let written = fs::read(&path).expect("it is there");
    let mut damaged: Vec<Vec<u8>> = (0..written.len()).map(|at| written[..at].to_vec()).collect();
    for at in 0..written.len() {
        let mut bytes = written.clone();
        bytes[at] ^= 1 << (at % 8);
        damaged.push(bytes);
    }
    for bytes in damaged {
        fs::write(&path, &bytes).expect("it can be damaged");
        let loaded = checkpoints.load().await.expect("the others load");
        assert_eq!(loaded.parts, [part("good", b"sound")], "{bytes:?}");
        let [error] = &loaded.broken[..] else { panic!("{:?}", loaded.broken) };
        assert!(error.problem.contains(path.to_str().expect("it is text")), "{error:?}");
        checkpoints.store(vec![part("bad", &bytes)]).await.expect("it stores beside it");
        assert_eq!(fs::read(&path).expect("it is where it was"), bytes);
        assert_eq!(file_names(&directory), ["bad--1.part", "bad.part", "good.part", "lock"]);
        checkpoints.store(vec![part("bad", b"newer")]).await.expect("it stores");
        assert_eq!(checkpoints.load().await.expect("it loads").parts, [part("bad", b"newer"), part("good", b"sound")]);
        fs::remove_file(directory.join("bad--1.part")).expect("it can be removed");
    }
    checkpoints.load().await.expect("it loads");
    checkpoints.store(vec![part("bad", b"newer")]).await.expect("it stores beside it");
    fs::write(&path, &written).expect("the file can be restored");
    let loaded = checkpoints.load().await.expect("it loads");
    assert_eq!(loaded.parts, [part("bad", b"newer"), part("bad", b"a chunk"), part("good", b"sound")]);
    // The key `bad` now has two files. Both were loaded, so the next save of that key replaces
    // both.
    checkpoints.store(vec![part("bad", b"joined")]).await.expect("it stores");
    assert_eq!(file_names(&directory), ["bad.part", "good.part", "lock"]);
    assert_eq!(checkpoints.load().await.expect("it loads").parts, [part("bad", b"joined"), part("good", b"sound")]);
}

#[tokio::test]
async fn unloaded_part_is_not_overwritten() {
    let directory = test_directory("unloaded");
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    checkpoints.store(vec![part("a", b"first")]).await.expect("it stores");
    drop(checkpoints);
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    checkpoints.store(vec![part("a", b"second")]).await.expect("it stores");
    let loaded = checkpoints.load().await.expect("it loads");
    assert_eq!(loaded.parts, [part("a", b"second"), part("a", b"first")]);
}

#[cfg(unix)]
#[tokio::test]
async fn unchanged_and_adopted_parts_are_not_rewritten() {
    use std::os::unix::fs::MetadataExt;

    let inodes = |directory: &Path| -> BTreeSet<u64> {
        let parts = file_names(directory).into_iter().filter(|name| name.ends_with(".part"));
        parts.map(|name| fs::metadata(directory.join(name)).expect("it is there").ino()).collect()
    };
    let (own, other) = (test_directory("own"), test_directory("other"));
    // Use enough parts that they are synced to disk together instead of one by one.
    let parts: Vec<Part> = (0..2_000).map(|number| part(&format!("p{number}"), &[number as u8; 100])).collect();
    let left = DirectoryStore::open(&other).expect("it opens");
    left.store(parts.clone()).await.expect("it stores");
    let written = inodes(&other);
    assert_eq!(written.len(), parts.len());
    left.store(parts.clone()).await.expect("it stores");
    assert_eq!(inodes(&other), written, "nothing is new");

    let checkpoints = DirectoryStore::open(&own).expect("it opens");
    // A file that was never loaded must not be deleted, so its directory remains too.
    fs::write(other.join("unread.part"), b"").expect("it can be written");
    let removed = checkpoints.store_all(parts.clone(), vec![left]).await.expect("it stores");
    assert_eq!(removed, []);
    assert_eq!(inodes(&own), written, "they were moved");
    assert_eq!(file_names(&other), ["lock", "unread.part"]);
    let mut loaded = checkpoints.load().await.expect("it loads").parts;
    loaded.sort_by_key(|part| part.key[1..].parse::<u32>().expect("a number"));
    assert!(loaded == parts);
}

#[tokio::test]
async fn torn_files_are_removed() {
    let directory = test_directory("torn");
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    checkpoints.store(vec![part("a", b"whole")]).await.expect("it stores");
    drop(checkpoints);
    fs::write(directory.join("a.torn"), b"dayfly-pa").expect("it can be written");
    fs::write(directory.join("b.torn"), b"").expect("it can be written");
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    let loaded = checkpoints.load().await.expect("it loads");
    assert_eq!((loaded.parts, loaded.broken), (vec![part("a", b"whole")], vec![]));
    assert_eq!(file_names(&directory), ["a.part", "lock"]);
}

#[tokio::test]
async fn hard_linked_torn_file_is_not_overwritten() {
    let (theirs, ours) = (test_directory("lent"), test_directory("borrowed"));
    let lender = DirectoryStore::open(&theirs).expect("it opens");
    lender.store(vec![part("a", b"theirs")]).await.expect("it stores");
    let checkpoints = DirectoryStore::open(&ours).expect("it opens");
    fs::hard_link(theirs.join("a.part"), ours.join("a.torn")).expect("one file system");
    checkpoints.store(vec![part("a", b"ours")]).await.expect("it stores");
    assert_eq!(lender.load().await.expect("it loads").parts, [part("a", b"theirs")]);
    assert_eq!(checkpoints.load().await.expect("it loads").parts, [part("a", b"ours")]);
}

#[tokio::test]
async fn io_errors_name_the_directory() {
    let directory = test_directory("unwritable");
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    fs::remove_dir_all(&directory).expect("it can be removed");
    let error = checkpoints.store(vec![part("a", b"lost")]).await.expect_err("the directory is missing");
    assert!(error.to_string().contains(directory.to_str().expect("it is text")), "{error}");
    let again = checkpoints.store(vec![part("b", b"lost")]).await.expect_err("the directory is missing");
    assert_eq!(again, error, "the same cause produces the same error");
    fs::write(&directory, b"not a directory").expect("it can be written");
    let error = DirectoryStore::open(&directory).expect_err("it is a file");
    assert!(error.to_string().contains(directory.to_str().expect("it is text")), "{error}");
    fs::remove_file(&directory).expect("it can be removed");
}

/// Returns a chunk that repeats `version`, so that a partial or mixed write can be detected.
fn chunk(version: u64) -> Vec<u8> {
    version.to_le_bytes().repeat(4_000)
}

/// Number of parts per save, chosen so that some are synced to disk individually and others
/// together.
const KEYS: usize = 24;

fn parts(version: u64) -> Vec<Part> {
    (0..KEYS).map(|number| part(&format!("k{number:02}"), &chunk(version))).collect()
}

fn version(part: &Part) -> u64 {
    let version = u64::from_le_bytes(part.chunk[..8].try_into().expect("eight bytes"));
    assert!(part.chunk == chunk(version), "{}: not one version", part.key);
    version
}

#[test]
#[ignore = "not a test: the process that the test below kills"]
fn saves_until_it_is_killed() {
    let directory = std::env::var_os(DIRECTORY_ENV).expect("the test below says where");
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("there are threads");
    let checkpoints = DirectoryStore::open(PathBuf::from(directory)).expect("it opens");
    runtime.block_on(async {
        let loaded = checkpoints.load().await.expect("it loads");
        let first = loaded.parts.iter().map(version).max().unwrap_or(0) + 1;
        for version in first..=u64::MAX {
            checkpoints.store(parts(version)).await.expect("it stores");
            println!("stored {version}");
            std::io::stdout().flush().expect("the parent reads stdout");
        }
    });
}

/// A child process that is killed on drop, so that it cannot outlive a failed test.
struct SaverProcess(Child);

impl Drop for SaverProcess {
    fn drop(&mut self) {
        // The child may already have exited, so errors are ignored.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn saves_survive_kill_and_lock_excludes_other_processes() {
    let directory = test_directory("killed");
    let mut rng = Rng::new(1);
    let mut stored = 0;
    for round in 0..12 {
        let child = Command::new(std::env::current_exe().expect("this is a program"))
            .args(["checkpoints::saves_until_it_is_killed", "--exact", "--ignored", "--nocapture"])
            .env(DIRECTORY_ENV, &directory)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts");
        let mut saver = SaverProcess(child);
        let lines = BufReader::new(saver.0.stdout.take().expect("it is piped")).lines();
        let mut versions = lines.filter_map(|line| line.ok()?.split_once("stored ")?.1.parse::<u64>().ok());
        stored = versions.next().expect("it stores something").max(stored);
        assert!(DirectoryStore::try_open(&directory).expect("it exists").is_none(), "the other process has it");
        std::thread::sleep(Duration::from_micros(rng.below(30_000)));
        drop(saver);
        stored = versions.last().unwrap_or(stored).max(stored);

        let checkpoints = DirectoryStore::open(&directory).expect("the lock died with its process");
        let loaded = checkpoints.load().await.expect("it loads");
        assert_eq!(loaded.broken, [], "round {round}");
        let found: Vec<u64> = loaded.parts.iter().map(version).collect();
        assert_eq!(found.len(), KEYS, "round {round}");
        // The child may have stored the next version before it could print that version's number.
        assert!((stored..=stored + 1).contains(&found[0]), "{found:?} of {stored}");
        assert!(found.iter().all(|version| *version == found[0]), "parts that were saved apart: {found:?}");
        let whole = file_names(&directory).iter().filter(|name| name.ends_with(".part")).count();
        assert_eq!((whole, file_names(&directory).len()), (KEYS, KEYS + 1), "{:?}", file_names(&directory));
    }
    assert!(stored >= 12, "{stored}");
}

fn options(checkpoints: &DirectoryStore) -> ReplicaOptions {
    let config = Config { bootstrap_ms: 0, ..guest::config("c", "a") };
    let checkpoints: Arc<dyn CheckpointStore> = Arc::new(checkpoints.clone());
    ReplicaOptions { vault: Some(checkpoints), save_every_ms: 50, ..ReplicaOptions::standing(config) }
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
    let directory = test_directory("standing");
    let limits = Limits { instances: 4, ..Limits::default() };
    let runtime = Runtime::new(&guest::replica_component(), limits).expect("it compiles");
    let start = async |checkpoints: &DirectoryStore| {
        let bus = Arc::new(Bus::new(BusConfig::default()));
        Replica::start(&runtime, bus, SystemWorld, options(checkpoints)).await.expect("it starts")
    };
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    let a = start(&checkpoints).await;
    let before = checkpoints.load().await.expect("it loads").parts;
    assert!(call(&a, "POST", r#"{"increment":7}"#).await.starts_with("200"));
    let began = Instant::now();
    while checkpoints.load().await.expect("it loads").parts == before {
        assert!(began.elapsed() < TIMEOUT, "it does not save");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    a.kill();
    a.ended().await;
    // The new replica has no peers, so the value can only come from the checkpoint.
    let again = start(&checkpoints).await;
    assert!(call(&again, "GET", "").await.contains(r#""value":7"#));
    assert_eq!(again.report().vault_errors, 0);

    // When its directory disappears, the replica keeps serving requests and counts the failed
    // saves.
    fs::remove_dir_all(&directory).expect("it can be removed");
    assert!(call(&again, "POST", r#"{"increment":1}"#).await.starts_with("200"));
    let mut report = again.watch();
    let counted = tokio::time::timeout(TIMEOUT, report.wait_for(|report| report.vault_errors >= 2)).await;
    let last_error = counted.expect("it tries again in time").expect("the replica is running").vault_error.clone();
    assert!(last_error.as_ref().is_some_and(|last_error| last_error.contains("vault-standing")), "{last_error:?}");
    assert!(call(&again, "GET", "").await.contains(r#""value":8"#));
}

/// A checkpoint store whose next `failures_left` saves fail.
#[derive(Default)]
struct FailingCheckpointStore {
    memory: MemoryStore,
    failures_left: AtomicU64,
}

impl CheckpointStore for FailingCheckpointStore {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, CheckpointError>> {
        self.memory.load()
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        let decrement = |left: u64| left.checked_sub(1);
        if self.failures_left.try_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_ok() {
            return Box::pin(async { Err(CheckpointError("the disk is full".to_owned())) });
        }
        self.memory.store(parts)
    }
}

/// A checkpoint store that takes one second to load.
struct SlowCheckpointStore;

impl CheckpointStore for SlowCheckpointStore {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, CheckpointError>> {
        Box::pin(async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(Loaded::default())
        })
    }

    fn store(&self, _: Vec<Part>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async { Ok(()) })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn component_is_called_during_slow_load() {
    let runtime = Runtime::new(&guest::log_counter_component(), Limits { instances: 4, ..Limits::default() });
    let options = ReplicaOptions {
        vault: Some(Arc::new(SlowCheckpointStore)),
        ..ReplicaOptions::standing(guest::config("c", "a"))
    };
    let bus = Arc::new(Bus::new(BusConfig::default()));
    let replica = Replica::start(&runtime.expect("it compiles"), bus, SystemWorld, options).await.expect("it starts");
    // The test guest encodes its counters in the HTTP status: 200, plus the number of empty
    // `replay` calls, plus 2,000 if it has reached the end of the broker log.
    let response = call(&replica, "GET", "").await;
    let status: u32 = response.split(' ').next().and_then(|status| status.parse().ok()).expect("a status");
    assert!((1..=10).contains(&(status % 2_000 - 200)), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_saves_are_reported_and_retried_with_backoff() {
    let runtime = Runtime::new(&guest::replica_component(), Limits { instances: 4, ..Limits::default() });
    let runtime = runtime.expect("it compiles");
    let checkpoints =
        Arc::new(FailingCheckpointStore { failures_left: AtomicU64::new(2), ..FailingCheckpointStore::default() });
    let config = Config { bootstrap_ms: 0, ..guest::config("c", "a") };
    let checkpoint_store: Arc<dyn CheckpointStore> = Arc::clone(&checkpoints) as _;
    let options =
        ReplicaOptions { vault: Some(checkpoint_store), save_every_ms: 20, ..ReplicaOptions::standing(config) };
    let bus = Arc::new(Bus::new(BusConfig::default()));
    let replica = Replica::start(&runtime, bus, SystemWorld, options).await.expect("it starts");
    let began = Instant::now();
    assert!(call(&replica, "POST", r#"{"increment":1}"#).await.starts_with("200"));
    let mut report = replica.watch();
    let failed = tokio::time::timeout(TIMEOUT, report.wait_for(|report| report.stored.is_some())).await;
    let outcome = failed.expect("it fails in time").expect("the replica is running").stored.clone();
    assert_eq!(outcome, Some(Err(CheckpointError("the disk is full".to_owned()))));
    let stored = tokio::time::timeout(TIMEOUT, report.wait_for(|report| report.stored == Some(Ok(())))).await;
    assert_eq!(stored.expect("it is stored in time").expect("the replica is running").vault_errors, 2);
    // The backoff is 1 s after the first failure and 2 s after the second.
    assert!(began.elapsed() >= Duration::from_secs(3), "{:?}", began.elapsed());
    assert_eq!(checkpoints.memory.load().await.expect("it loads").parts.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_part_stops_the_replica_and_is_kept() {
    let directory = test_directory("refused");
    let checkpoints = DirectoryStore::open(&directory).expect("it opens");
    checkpoints.store(vec![part("feed-0", b"of a later version")]).await.expect("it stores");
    let path = directory.join("feed-0.part");
    let written = fs::read(&path).expect("it is there");
    let runtime = Runtime::new(&guest::replica_component(), Limits { instances: 4, ..Limits::default() });
    let bus = Arc::new(Bus::new(BusConfig::default()));
    let runtime = runtime.expect("it compiles");
    let replica = Replica::start(&runtime, bus, SystemWorld, options(&checkpoints)).await.expect("it starts");
    let ended = replica.ended().await.to_string();
    assert!(ended.contains(&format!("{} cannot be used", path.display())), "{ended}");
    assert_eq!(fs::read(&path).expect("it is where it was"), written);
}

#[tokio::test]
async fn remove_keeps_unreadable_files() {
    let directory = test_directory("retired");
    let checkpoints = DirectoryStore::open(&directory).expect("it can be made");
    checkpoints.store(vec![part("a-0", b"1"), part("b-0", b"2"), part("c-0", b"3")]).await.expect("it can be written");
    fs::write(directory.join("b-0.part"), "broken").expect("it can be written");
    checkpoints.load().await.expect("it can be read");
    assert_eq!(checkpoints.keys(), ["a-0", "c-0"]);
    checkpoints.store(vec![part("b-0", b"4")]).await.expect("it can be written");
    checkpoints.remove(vec!["a-0".to_owned(), "b-0".to_owned()]).await.expect("they can be removed");
    assert_eq!(file_names(&directory), ["b-0.part", "c-0.part", "lock"]);
}
