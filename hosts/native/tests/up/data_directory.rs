//! Tests the directory of `dayfly up --data`: locking, damaged files, failed writes, and its
//! contents after a graceful shutdown.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};

use super::VISITS;
use super::cluster::UpTestCluster;
use super::http::RawHttpResponse;

/// A world-writable temporary directory, removed on drop.
struct SharedTempDirectory(tempfile::TempDir);

impl SharedTempDirectory {
    fn new(name: &str) -> Self {
        let path = tempfile::TempDir::with_prefix(name).expect("a temporary directory");
        set_mode(path.path(), 0o777);
        Self(path)
    }

    fn data(&self) -> String {
        self.0.path().join("data").to_str().expect("UTF-8").to_owned()
    }

    /// Returns the path of every file that holds data.
    fn files(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.data()).expect("it can be read").map(|entry| entry.expect("it is there").path());
        paths.filter(|path| !path.ends_with("lock")).collect()
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the test owns it");
}

/// Builds a `dayfly` command that is subject to file permissions. If the tests run as root, which
/// bypasses them, the command runs as an unprivileged user.
fn unprivileged_command(directory: &SharedTempDirectory) -> Command {
    use std::os::unix::fs::MetadataExt;
    use std::os::unix::process::CommandExt;

    const UNPRIVILEGED_ID: u32 = 65_534;
    let built = env!("CARGO_BIN_EXE_dayfly");
    if fs::metadata(directory.0.path()).expect("the test has created it").uid() != 0 {
        return Command::new(built);
    }
    // Copy the binary, since the unprivileged user may not have access to the build directory.
    let copy = directory.0.path().join("dayfly");
    if !copy.exists() {
        // Copy in another process. A child that another test forks could inherit the open file, and
        // executing the copy would then fail with "Text file busy".
        assert!(Command::new("cp").arg(built).arg(&copy).status().expect("cp runs").success());
        set_mode(&copy, 0o755);
    }
    let mut program = Command::new(copy);
    // This user cannot write to root's cache, and would compile the component at every start.
    program.uid(UNPRIVILEGED_ID).gid(UNPRIVILEGED_ID).env("XDG_CACHE_HOME", directory.0.path().join("cache"));
    program
}

/// Runs `program`, asserts that it exits with code 1 and an empty stdout, and returns its stderr.
fn run_expecting_failure(mut program: Command) -> String {
    let Output { status, stdout, stderr } = program.stdin(Stdio::null()).output().expect("the program can be started");
    let said = String::from_utf8_lossy(&stderr).into_owned();
    assert_eq!((status.code(), stdout.len()), (Some(1), 0), "{said}");
    said
}

fn dayfly() -> Command {
    Command::new(env!("CARGO_BIN_EXE_dayfly"))
}

fn up(mut program: Command, data: &str) -> Command {
    program.args(["up", "--listen", "127.0.0.1:0", "--data", data]);
    program
}

fn increment(cluster: &UpTestCluster) -> u16 {
    cluster.send("POST", VISITS, &json!({ "increment": 1 })).status
}

#[test]
fn directory_that_stays_locked_is_rejected_with_owner_pid() {
    let directory = SharedTempDirectory::new("shared");
    let data = directory.data();
    let first = UpTestCluster::start(&["--replicas", "1", "--data", &data]);
    assert_eq!(increment(&first), 200);
    // This listener is only a placeholder for the broker, because the node locks the directory
    // before it connects.
    let broker = TcpListener::bind("127.0.0.1:0").expect("there is a port");
    let url = format!("amqp://{}/", broker.local_addr().expect("it is bound"));
    let mut node = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    node.args(["node", "--broker", &url, "--listen", "127.0.0.1:0", "--data", &data]);
    let competitors = [node, up(dayfly(), &data)].map(|command| thread::spawn(|| run_expecting_failure(command)));
    for competitor in competitors {
        let stderr = competitor.join().expect("it fails");
        let error = stderr.lines().last().unwrap_or_default();
        assert!(error.contains(&format!("{data} is in use by process {} (dayfly up)", first.id())), "{stderr}");
        assert!(error.contains("with a broker"), "{stderr}");
    }
}

#[test]
fn new_process_waits_for_its_predecessors_directory() {
    let directory = SharedTempDirectory::new("reload");
    let args = ["--replicas", "1", "--data", &directory.data()];
    let first = UpTestCluster::start(&args);
    let (log, writer) = io::pipe().expect("there are pipes");
    let mut program = dayfly();
    program.stderr(writer);
    thread::scope(|scope| {
        let next = scope.spawn(|| UpTestCluster::start_as(program, &args));
        let mut lines = BufReader::new(log).lines();
        assert!(lines.any(|line| line.expect("it is text").contains("waiting up to")));
        assert_eq!(increment(&first), 200);
        first.stop("INT");
        assert_eq!(next.join().expect("it starts").get(VISITS).json()["value"], 1);
    });
}

/// Stores a counter of 1, and returns the path of its file.
fn store_counter(directory: &SharedTempDirectory) -> PathBuf {
    let cluster = UpTestCluster::start(&["--data", &directory.data()]);
    assert_eq!(increment(&cluster), 200);
    cluster.stop("INT");
    directory.files().pop().expect("there are files")
}

fn flip_last_bit(path: &Path) {
    let mut bytes = fs::read(path).expect("it can be read");
    *bytes.last_mut().expect("it is not empty") ^= 1;
    fs::write(path, bytes).expect("it can be written");
}

#[test]
fn damaged_file_prevents_startup() {
    let directory = SharedTempDirectory::new("damaged");
    let kept = &store_counter(&directory);
    flip_last_bit(kept);
    let stderr = run_expecting_failure(up(dayfly(), &directory.data()));
    let error = stderr.lines().last().unwrap_or_default();
    assert!(error.contains(&format!("{} is corrupt", kept.display())) && error.contains("backup"), "{stderr}");
    flip_last_bit(kept);
    assert_eq!(UpTestCluster::start(&["--data", &directory.data()]).get(VISITS).json()["value"], 1);
}

#[test]
fn only_the_owner_can_read_the_files() {
    let directory = SharedTempDirectory::new("private");
    let mode = |path: &Path| fs::metadata(path).expect("it is there").permissions().mode() & 0o777;
    assert_eq!(Vec::from_iter(store_counter(&directory).ancestors().take(2).map(mode)), [0o600, 0o700]);
}

#[test]
fn unreadable_file_or_directory_prevents_startup() {
    let directory = SharedTempDirectory::new("unread");
    let data = directory.data();
    let start = || UpTestCluster::start_as(unprivileged_command(&directory), &["--replicas", "1", "--data", &data]);
    let assert_fails = |path: &Path| {
        set_mode(path, 0);
        let stderr = run_expecting_failure(up(unprivileged_command(&directory), &data));
        let error = stderr.lines().last().unwrap_or_default();
        assert!(error.contains(&*path.to_string_lossy()) && error.contains("Permission denied"), "{stderr}");
        set_mode(path, 0o777);
    };
    // An earlier release has stored each replica's state in such a subdirectory.
    let old = Path::new(&data).join("local-1");
    fs::create_dir_all(&old).expect("it can be made");
    set_mode(Path::new(&data), 0o777);
    assert_fails(&old);
    fs::remove_dir(&old).expect("it is empty");
    let cluster = start();
    assert_eq!(increment(&cluster), 200);
    cluster.stop("INT");
    assert_fails(&directory.files()[0]);
    assert_eq!(start().get(VISITS).json()["value"], 1);
}

#[test]
fn unwritable_directory_prevents_startup() {
    let directory = SharedTempDirectory::new("refused");
    let data = directory.data();
    fs::create_dir(&data).expect("it can be made");
    set_mode(Path::new(&data), 0o555);
    let stderr = run_expecting_failure(up(unprivileged_command(&directory), &data));
    assert!(stderr.contains(&data) && stderr.contains("Permission denied"), "{stderr}");
    set_mode(Path::new(&data), 0o777);
    // Simulate a full disk with a file size limit of zero. Every write then fails, though with
    // "File too large" instead of "No space left on device".
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -f 0; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_dayfly")]);
    let stderr = run_expecting_failure(up(limited, &data));
    assert!(stderr.contains(&format!("{data} cannot be written: File too large")), "{stderr}");
}

/// Sets the process's soft limit on file size to `bytes`, which is a number or `unlimited`.
fn limit_file_size(cluster: &UpTestCluster, bytes: &str) {
    let limited =
        Command::new("prlimit").args([&format!("--pid={}", cluster.id()), &format!("--fsize={bytes}:")]).status();
    assert!(limited.expect("prlimit runs (util-linux)").success());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, for prlimit")]
fn failing_saves_fail_readiness_check() {
    let directory = SharedTempDirectory::new("full");
    let data = directory.data();
    // Capture the log through a pipe, since the size limit applies only to regular files.
    let (log, writer) = io::pipe().expect("there are pipes");
    let mut program = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    program.stderr(writer);
    let arguments = ["--replicas", "3", "--data", &data, "--confirm", "broker", "--save-seconds", "0.1"];
    let cluster = UpTestCluster::start_as(program, &arguments);
    cluster.wait_for_response("/readyz", |response| response.status == 200);
    limit_file_size(&cluster, "0");
    assert_eq!(increment(&cluster), 200);
    cluster.wait_for_response("/readyz", |response| response.status == 503 && response.code() == "not_stored");
    let unstored = |number: u8| {
        let sample = move |replica| format!("dayfly_unstored{{replica=\"local-{replica}\"}} {number}\n");
        move |page: &RawHttpResponse| (1..=3).all(|replica| page.text().contains(&sample(replica)))
    };
    cluster.wait_for_response("/metrics", unstored(1));
    for reported in [cluster.get("/readyz").text(), cluster.get("/v1/status").json()["unstored"].to_string()] {
        assert!(reported.contains(&data) && reported.contains("File too large"), "{reported}");
    }
    limit_file_size(&cluster, "unlimited");
    cluster.wait_for_response("/metrics", unstored(0));
    cluster.wait_for_response("/readyz", |response| response.status == 200);
    assert_eq!(cluster.get("/v1/status").json()["unstored"], Value::Null);
    // Kill the process without a final save, to check that the earlier write was saved once the
    // disk recovered.
    drop(cluster);
    let next = UpTestCluster::start(&["--replicas", "1", "--data", &data]);
    assert_eq!(next.get(VISITS).json()["value"], 1);
    let log = io::read_to_string(log).expect("it is text");
    let reported = |text: &str| log.lines().filter(|line| line.contains(text)).count();
    // The failure and the recovery are each logged once, not once per replica.
    assert_eq!((reported("File too large"), reported("state is being saved again")), (1, 1), "{log}");
}

/// Sends an increment on a new connection and returns whether it was acknowledged. I/O errors
/// return `false`, since the server may be shutting down.
fn try_increment(address: SocketAddr) -> bool {
    let Ok(mut stream) = TcpStream::connect(address) else { return false };
    let body = r#"{"increment":1}"#;
    let request = format!(
        "POST {VISITS} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut response = String::new();
    let result = stream.write_all(request.as_bytes()).and_then(|()| stream.read_to_string(&mut response));
    result.is_ok() && response.starts_with("HTTP/1.1 200")
}

#[test]
fn graceful_shutdown_saves_acknowledged_writes() {
    for confirm in ["broker", "local"] {
        let directory = SharedTempDirectory::new(confirm);
        let data = directory.data();
        // Disable periodic saves, so that only the save at shutdown stores the writes.
        let args = ["--replicas", "3", "--data", &data, "--save-seconds", "0", "--confirm", confirm];
        let cluster = UpTestCluster::start(&args);
        let (stopped, address) = (AtomicBool::new(false), cluster.address);
        let confirmed = thread::scope(|scope| {
            let writers = [(); 4].map(|()| {
                scope.spawn(|| {
                    let mut confirmed = 0;
                    while !stopped.load(Ordering::Relaxed) && try_increment(address) {
                        confirmed += 1;
                    }
                    confirmed
                })
            });
            cluster.wait_for_response(VISITS, |response| response.json()["value"].as_u64() >= Some(200));
            cluster.stop("INT");
            stopped.store(true, Ordering::Relaxed);
            writers.map(|writer| writer.join().expect("it does not panic")).iter().sum::<u64>()
        });
        let next = UpTestCluster::start(&["--replicas", "1", "--data", &data]);
        let value = next.get(VISITS).json()["value"].as_u64().expect("there is a value");
        // Each of the four clients may have one write that was applied but not acknowledged.
        assert!((confirmed..=confirmed + 4).contains(&value), "{confirm}: {value} of {confirmed}");
    }
}
