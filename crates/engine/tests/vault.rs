//! Tests `DirectoryStore`, the checkpoint store on the file system: crash safety, corrupt files,
//! locking, and its use by replicas.

mod guest;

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
    Bus, BusConfig, Chance, DirectoryVault, Limits, Loaded, MemoryVault, Replica, ReplicaOptions, Runtime, SystemWorld,
    Vault, VaultError,
};

/// Timeout for expected events, generous enough for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);
/// Environment variable that passes the checkpoint directory to the child process
/// `saves_until_it_is_killed`.
const FOLDER: &str = "DAYFLY_TEST_VAULT";
const VISITS: &str = "/v1/data/pncounter/visits";

/// Returns a temporary path for the test `name`, after removing anything that an earlier run left
/// there.
fn folder(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("vault-{name}"));
    if path.exists() {
        fs::remove_dir_all(&path).expect("what an earlier run left can be removed");
    }
    path
}

fn part(key: &str, chunk: &[u8]) -> Part {
    Part { key: key.to_owned(), chunk: chunk.to_vec() }
}

fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).expect("the directory exists");
    let mut names: Vec<String> =
        entries.map(|entry| entry.expect("it can be read").file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn parts_come_back_and_replace_those_of_their_keys() {
    let folder = folder("round-trip");
    let vault = DirectoryVault::open(&folder).expect("it opens");
    assert!(vault.load().await.expect("it is empty").parts.is_empty());
    vault.store(vec![part("a-1", b"old"), part("b", b"")]).await.expect("it stores");
    vault.store(vec![part("a-1", b"new"), part("c", &[0; 100_000])]).await.expect("it stores");
    let refused = vault.store(vec![part("../a", b"")]).await.expect_err("no key");
    assert!(refused.to_string().contains("not a valid key"), "{refused}");
    drop(vault);
    let loaded = DirectoryVault::open(&folder).expect("it opens again").load().await.expect("it loads");
    assert_eq!(loaded.parts, [part("a-1", b"new"), part("b", b""), part("c", &[0; 100_000])]);
    assert_eq!(
        (loaded.broken.len(), names(&folder)),
        (0, ["a-1.part", "b.part", "c.part", "lock"].map(str::to_owned).into())
    );
}

#[tokio::test]
async fn a_part_of_which_any_byte_has_changed_stays_as_it_is_and_is_taken_in_when_it_is_mended() {
    let folder = folder("flipped");
    let vault = DirectoryVault::open(&folder).expect("it opens");
    vault.store(vec![part("good", b"sound"), part("bad", b"a chunk")]).await.expect("it stores");
    let path = folder.join("bad.part");
    let written = fs::read(&path).expect("it is there");
    let mut damaged: Vec<Vec<u8>> = (0..written.len()).map(|at| written[..at].to_vec()).collect();
    for at in 0..written.len() {
        let mut bytes = written.clone();
        bytes[at] ^= 1 << (at % 8);
        damaged.push(bytes);
    }
    for bytes in damaged {
        fs::write(&path, &bytes).expect("it can be damaged");
        let loaded = vault.load().await.expect("the others load");
        assert_eq!(loaded.parts, [part("good", b"sound")], "{bytes:?}");
        let [error] = &loaded.broken[..] else { panic!("{:?}", loaded.broken) };
        assert!(error.to_string().contains(path.to_str().expect("it is text")), "{error}");
        vault.store(vec![part("bad", &bytes)]).await.expect("it stores beside it");
        assert_eq!(fs::read(&path).expect("it is where it was"), bytes);
        assert_eq!(names(&folder), ["bad--1.part", "bad.part", "good.part", "lock"]);
        vault.store(vec![part("bad", b"newer")]).await.expect("it stores");
        assert_eq!(vault.load().await.expect("it loads").parts, [part("bad", b"newer"), part("good", b"sound")]);
        fs::remove_file(folder.join("bad--1.part")).expect("it can be removed");
    }
    vault.load().await.expect("it loads");
    vault.store(vec![part("bad", b"newer")]).await.expect("it stores beside it");
    fs::write(&path, &written).expect("the file can be restored");
    let loaded = vault.load().await.expect("it loads");
    assert_eq!(loaded.parts, [part("bad", b"newer"), part("bad", b"a chunk"), part("good", b"sound")]);
    // Both files of the key were loaded, so storing their join replaces both.
    vault.store(vec![part("bad", b"joined")]).await.expect("it stores");
    assert_eq!(names(&folder), ["bad.part", "good.part", "lock"]);
    assert_eq!(vault.load().await.expect("it loads").parts, [part("bad", b"joined"), part("good", b"sound")]);
}

#[tokio::test]
async fn what_was_never_loaded_is_not_replaced() {
    let folder = folder("unloaded");
    let vault = DirectoryVault::open(&folder).expect("it opens");
    vault.store(vec![part("a", b"first")]).await.expect("it stores");
    drop(vault);
    let vault = DirectoryVault::open(&folder).expect("it opens");
    vault.store(vec![part("a", b"second")]).await.expect("it stores");
    let loaded = vault.load().await.expect("it loads");
    assert_eq!(loaded.parts, [part("a", b"second"), part("a", b"first")]);
}

#[cfg(unix)]
#[tokio::test]
async fn what_stands_is_not_written_again_and_what_others_left_is_moved() {
    use std::os::unix::fs::MetadataExt;

    let inodes = |folder: &Path| -> BTreeSet<u64> {
        let parts = names(folder).into_iter().filter(|name| name.ends_with(".part"));
        parts.map(|name| fs::metadata(folder.join(name)).expect("it is there").ino()).collect()
    };
    let (own, other) = (folder("own"), folder("other"));
    // Use enough parts that they are synced to disk together instead of one by one.
    let parts: Vec<Part> = (0..2_000).map(|number| part(&format!("p{number}"), &[number as u8; 100])).collect();
    let left = DirectoryVault::open(&other).expect("it opens");
    left.store(parts.clone()).await.expect("it stores");
    let written = inodes(&other);
    assert_eq!(written.len(), parts.len());
    left.store(parts.clone()).await.expect("it stores");
    assert_eq!(inodes(&other), written, "nothing is new");

    let vault = DirectoryVault::open(&own).expect("it opens");
    // A file that was never loaded must not be deleted, so its directory remains too.
    fs::write(other.join("unread.part"), b"").expect("it can be written");
    let removed = vault.store_all(parts.clone(), vec![left]).await.expect("it stores");
    assert_eq!(removed, []);
    assert_eq!(inodes(&own), written, "they were moved");
    assert_eq!(names(&other), ["lock", "unread.part"]);
    let mut loaded = vault.load().await.expect("it loads").parts;
    loaded.sort_by_key(|part| part.key[1..].parse::<u32>().expect("a number"));
    assert!(loaded == parts);
}

#[tokio::test]
async fn what_a_crash_left_half_written_is_removed() {
    let folder = folder("torn");
    let vault = DirectoryVault::open(&folder).expect("it opens");
    vault.store(vec![part("a", b"whole")]).await.expect("it stores");
    drop(vault);
    fs::write(folder.join("a.torn"), b"dayfly-pa").expect("it can be written");
    fs::write(folder.join("b.torn"), b"").expect("it can be written");
    let vault = DirectoryVault::open(&folder).expect("it opens");
    let loaded = vault.load().await.expect("it loads");
    assert_eq!((loaded.parts, loaded.broken), (vec![part("a", b"whole")], vec![]));
    assert_eq!(names(&folder), ["a.part", "lock"]);
}

#[tokio::test]
async fn what_is_left_half_stored_can_be_another_folders_file_and_that_stays() {
    let (theirs, ours) = (folder("lent"), folder("borrowed"));
    let lender = DirectoryVault::open(&theirs).expect("it opens");
    lender.store(vec![part("a", b"theirs")]).await.expect("it stores");
    let vault = DirectoryVault::open(&ours).expect("it opens");
    fs::hard_link(theirs.join("a.part"), ours.join("a.torn")).expect("one file system");
    vault.store(vec![part("a", b"ours")]).await.expect("it stores");
    assert_eq!(lender.load().await.expect("it loads").parts, [part("a", b"theirs")]);
    assert_eq!(vault.load().await.expect("it loads").parts, [part("a", b"ours")]);
}

#[tokio::test]
async fn what_cannot_be_opened_or_written_is_named() {
    let folder = folder("unwritable");
    let vault = DirectoryVault::open(&folder).expect("it opens");
    fs::remove_dir_all(&folder).expect("it can be removed");
    let error = vault.store(vec![part("a", b"lost")]).await.expect_err("the directory is missing");
    assert!(error.to_string().contains(folder.to_str().expect("it is text")), "{error}");
    let again = vault.store(vec![part("b", b"lost")]).await.expect_err("the directory is missing");
    assert_eq!(again, error, "the same cause produces the same error");
    fs::write(&folder, b"not a directory").expect("it can be written");
    let error = DirectoryVault::open(&folder).expect_err("it is a file");
    assert!(error.to_string().contains(folder.to_str().expect("it is text")), "{error}");
    fs::remove_file(&folder).expect("it can be removed");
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
    let folder = std::env::var_os(FOLDER).expect("the test below says where");
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("there are threads");
    let vault = DirectoryVault::open(PathBuf::from(folder)).expect("it opens");
    runtime.block_on(async {
        let loaded = vault.load().await.expect("it loads");
        let first = loaded.parts.iter().map(version).max().unwrap_or(0) + 1;
        for version in first.. {
            vault.store(parts(version)).await.expect("it stores");
            println!("stored {version}");
            std::io::stdout().flush().expect("the parent reads stdout");
        }
    });
}

/// A child process that is killed on drop, so that it cannot outlive a failed test.
struct Saver(Child);

impl Drop for Saver {
    fn drop(&mut self) {
        // The child may already have exited, so errors are ignored.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test]
async fn whenever_it_is_killed_what_was_stored_is_there_and_nobody_else_has_the_folder_before() {
    let folder = folder("killed");
    let mut chance = Chance::new(1);
    let mut stored = 0;
    for round in 0..12 {
        let child = Command::new(std::env::current_exe().expect("this is a program"))
            .args(["saves_until_it_is_killed", "--exact", "--ignored", "--nocapture"])
            .env(FOLDER, &folder)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts");
        let mut saver = Saver(child);
        let lines = BufReader::new(saver.0.stdout.take().expect("it is piped")).lines();
        let mut versions = lines.filter_map(|line| line.ok()?.split_once("stored ")?.1.parse::<u64>().ok());
        stored = versions.next().expect("it stores something").max(stored);
        let refused = DirectoryVault::open(&folder).expect_err("the other process has it");
        let text = refused.to_string();
        let holder = format!("{} is in use by process {}", folder.display(), saver.0.id());
        assert!(text.contains(&holder), "{text}");
        std::thread::sleep(Duration::from_micros(chance.below(30_000)));
        drop(saver);
        stored = versions.last().unwrap_or(stored).max(stored);

        let vault = DirectoryVault::open(&folder).expect("the lock died with its process");
        let loaded = vault.load().await.expect("it loads");
        assert_eq!(loaded.broken, [], "round {round}");
        let found: Vec<u64> = loaded.parts.iter().map(version).collect();
        assert_eq!(found.len(), KEYS, "round {round}");
        // The child may have stored the next version before it could print that version's number.
        assert!((stored..=stored + 1).contains(&found[0]), "{found:?} of {stored}");
        assert!(found.iter().all(|version| *version == found[0]), "parts that were saved apart: {found:?}");
        let whole = names(&folder).iter().filter(|name| name.ends_with(".part")).count();
        assert_eq!((whole, names(&folder).len()), (KEYS, KEYS + 1), "{:?}", names(&folder));
    }
    assert!(stored >= 12, "{stored}");
}

fn options(vault: &DirectoryVault) -> ReplicaOptions {
    let config = Config { bootstrap_ms: 0, ..guest::config("c", "a") };
    let vault: Arc<dyn Vault> = Arc::new(vault.clone());
    ReplicaOptions { vault: Some(vault), save_every_ms: 50, ..ReplicaOptions::standing(config) }
}

async fn call(replica: &Replica, method: &str, body: &str) -> String {
    let request = Request {
        method: method.to_owned(),
        path: VISITS.to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: body.as_bytes().to_vec(),
    };
    let answer = tokio::time::timeout(PATIENCE, replica.invoke(request)).await;
    let response = answer.expect("the replica responds in time").expect("the replica responds");
    format!("{} {}", response.status, String::from_utf8_lossy(&response.body))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standing_replica_saves_without_being_told_and_outlives_its_cluster() {
    let folder = folder("standing");
    let limits = Limits { instances: 4, ..Limits::default() };
    let runtime = Runtime::new(&guest::replica_component(), limits).expect("it compiles");
    let start = async |vault: &DirectoryVault| {
        let bus = Arc::new(Bus::new(BusConfig::default()));
        Replica::start(&runtime, bus, SystemWorld, options(vault)).await.expect("it starts")
    };
    let vault = DirectoryVault::open(&folder).expect("it opens");
    let a = start(&vault).await;
    let before = vault.load().await.expect("it loads").parts;
    assert!(call(&a, "POST", r#"{"increment":7}"#).await.starts_with("200"));
    let began = Instant::now();
    while vault.load().await.expect("it loads").parts == before {
        assert!(began.elapsed() < PATIENCE, "it does not save");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    a.kill();
    a.ended().await;
    // The new replica has no peers, so the value can only come from the checkpoint.
    let again = start(&vault).await;
    assert!(call(&again, "GET", "").await.contains(r#""value":7"#));
    assert_eq!(again.report().vault_errors, 0);

    // When its directory disappears, the replica keeps serving requests and counts the failed
    // saves.
    fs::remove_dir_all(&folder).expect("it can be removed");
    assert!(call(&again, "POST", r#"{"increment":1}"#).await.starts_with("200"));
    let mut report = again.watch();
    let counted = tokio::time::timeout(PATIENCE, report.wait_for(|report| report.vault_errors >= 2)).await;
    let told = counted.expect("it tries again in time").expect("the replica is running").vault_error.clone();
    assert!(told.as_ref().is_some_and(|told| told.contains("vault-standing")), "{told:?}");
    assert!(call(&again, "GET", "").await.contains(r#""value":8"#));
}

/// A checkpoint store whose next `failures_left` saves fail.
#[derive(Default)]
struct Failing {
    memory: MemoryVault,
    failures_left: AtomicU64,
}

impl Vault for Failing {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, VaultError>> {
        self.memory.load()
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), VaultError>> {
        let less = |left: u64| left.checked_sub(1);
        if self.failures_left.fetch_update(Ordering::SeqCst, Ordering::SeqCst, less).is_ok() {
            return Box::pin(async { Err(VaultError("the disk is full".to_owned())) });
        }
        self.memory.store(parts)
    }
}

/// A checkpoint store that takes one second to load.
struct Slow;

impl Vault for Slow {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, VaultError>> {
        Box::pin(async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Ok(Loaded::default())
        })
    }

    fn store(&self, _: Vec<Part>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async { Ok(()) })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_stored_state_is_loaded_the_component_is_called() {
    let runtime = Runtime::new(&guest::scribe_component(), Limits { instances: 4, ..Limits::default() });
    let options = ReplicaOptions { vault: Some(Arc::new(Slow)), ..ReplicaOptions::standing(guest::config("c", "a")) };
    let bus = Arc::new(Bus::new(BusConfig::default()));
    let replica = Replica::start(&runtime.expect("it compiles"), bus, SystemWorld, options).await.expect("it starts");
    // The guest's status is 200 plus the number of empty `replay` calls, plus 2,000 if it has
    // reached the end of the broker log.
    let answer = call(&replica, "GET", "").await;
    let status: u32 = answer.split(' ').next().and_then(|status| status.parse().ok()).expect("a status");
    assert!((1..=10).contains(&(status % 2_000 - 200)), "{answer}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_nothing_can_be_stored_it_says_why_and_tries_less_and_less_often() {
    let runtime = Runtime::new(&guest::replica_component(), Limits { instances: 4, ..Limits::default() });
    let runtime = runtime.expect("it compiles");
    let vault = Arc::new(Failing { failures_left: AtomicU64::new(2), ..Failing::default() });
    let config = Config { bootstrap_ms: 0, ..guest::config("c", "a") };
    let given: Arc<dyn Vault> = Arc::clone(&vault) as _;
    let options = ReplicaOptions { vault: Some(given), save_every_ms: 20, ..ReplicaOptions::standing(config) };
    let bus = Arc::new(Bus::new(BusConfig::default()));
    let replica = Replica::start(&runtime, bus, SystemWorld, options).await.expect("it starts");
    let began = Instant::now();
    assert!(call(&replica, "POST", r#"{"increment":1}"#).await.starts_with("200"));
    let mut report = replica.watch();
    let failed = tokio::time::timeout(PATIENCE, report.wait_for(|report| report.stored.is_some())).await;
    let outcome = failed.expect("it fails in time").expect("the replica is running").stored.clone();
    assert_eq!(outcome, Some(Err(VaultError("the disk is full".to_owned()))));
    let stored = tokio::time::timeout(PATIENCE, report.wait_for(|report| report.stored == Some(Ok(())))).await;
    assert_eq!(stored.expect("it is stored in time").expect("the replica is running").vault_errors, 2);
    // The backoff is 1 s after the first failure and 2 s after the second.
    assert!(began.elapsed() >= Duration::from_secs(3), "{:?}", began.elapsed());
    assert_eq!(vault.memory.load().await.expect("it loads").parts.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_that_the_replica_refuses_is_named_and_kept() {
    let folder = folder("refused");
    let vault = DirectoryVault::open(&folder).expect("it opens");
    vault.store(vec![part("feed-0", b"of a later version")]).await.expect("it stores");
    let path = folder.join("feed-0.part");
    let written = fs::read(&path).expect("it is there");
    let runtime = Runtime::new(&guest::replica_component(), Limits { instances: 4, ..Limits::default() });
    let bus = Arc::new(Bus::new(BusConfig::default()));
    let runtime = runtime.expect("it compiles");
    let replica = Replica::start(&runtime, bus, SystemWorld, options(&vault)).await.expect("it starts");
    assert!(call(&replica, "POST", r#"{"increment":1}"#).await.starts_with("200"));
    let unread = replica.report().unread;
    assert_eq!(unread.len(), 1, "{unread:?}");
    assert!(unread[0].0.contains(path.to_str().expect("it is text")), "{unread:?}");
    assert!(replica.leave().await);
    vault.store(vec![part("feed-0", b"another")]).await.expect("it stores");
    assert_eq!(fs::read(&path).expect("it is where it was"), written);
}

#[tokio::test]
async fn of_a_retired_key_only_the_files_that_were_read_are_removed() {
    let folder = folder("retired");
    let vault = DirectoryVault::open(&folder).expect("it can be made");
    vault.store(vec![part("a-0", b"1"), part("b-0", b"2"), part("c-0", b"3")]).await.expect("it can be written");
    fs::write(folder.join("b-0.part"), "broken").expect("it can be written");
    vault.load().await.expect("it can be read");
    assert_eq!(vault.keys(), ["a-0", "c-0"]);
    vault.store(vec![part("b-0", b"4")]).await.expect("it can be written");
    vault.remove(vec!["a-0".to_owned(), "b-0".to_owned()]).await.expect("they can be removed");
    assert_eq!(names(&folder), ["b-0.part", "c-0.part", "lock"]);
}
