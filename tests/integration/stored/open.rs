//! Opens each store of a fixture the way a user would.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_spin_emulator::KeyValueStore;
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::embedded;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::process::{DayflyProcess, program_file};
use dayfly_tests::program::UpProcess;
use dayfly_tests::status::StatusResponse;

use crate::clock::OpenTime;
use crate::fixture::{BUCKET_LOG, EMBEDDED, EXPORT, Fixture, copy, text};
use crate::s3::{self, S3};
use crate::stream;

const POLL: Duration = Duration::from_millis(50);

/// A temporary copy of a directory, which is removed on drop.
struct TemporaryCopy(ScratchPath);

impl TemporaryCopy {
    fn of(from: &Path) -> Result<Self> {
        let temporary = Self(ScratchPath::new("stored"));
        copy(from, &temporary.0)?;
        Ok(temporary)
    }

    fn path(&self) -> Result<&str> {
        text(&self.0)
    }
}

/// Opens the data directory with `dayfly up --data`, and checks that every replica has all the
/// data.
pub fn directory_by_up(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let data = TemporaryCopy::of(&fixture.stored("data"))?;
    let program = UpProcess::up(&fixture.with_key(&["--data", data.path()?]))?;
    verify_cluster(fixture, "data", program.url(), moment)?;
    program.shut_down().map(|_| ())
}

/// Migrates the directory of `dayfly up` with the npm package, and opens the result with the binary.
pub fn directory_by_npm_package(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let (data, cluster) = (TemporaryCopy::of(&fixture.stored("data"))?, fixture.cluster("data"));
    let replica =
        embedded::start(&cluster, "alone", &fixture.with_key(&["--data", data.path()?, "--broker-log=false"]))?;
    replica.await_ready()?;
    fixture.compare(replica.url(), moment)?;
    replica.leave()?;
    // The first release did not record which subdirectories were its own, so those stay.
    let has_subdirectory = fs::read_dir(data.path()?)?.any(|entry| entry.is_ok_and(|it| it.path().is_dir()));
    ensure!(has_subdirectory != fixture.stored("data").join("lock").exists(), "old files are left");
    let program = UpProcess::up(&fixture.with_key(&["--data", data.path()?, "--cluster", &cluster]))?;
    verify_cluster(fixture, "data", program.url(), moment)?;
    program.shut_down().map(|_| ())
}

/// Opens the bucket with `dayfly up --data s3://…`, and verifies its contents.
pub fn bucket(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let (s3, cluster) = (S3::start(fixture.pairs("bucket.jsonl")?)?, fixture.cluster("bucket"));
    let arguments = ["up", "--json", "--listen", "127.0.0.1:0", "--data", s3::DATA, "--cluster", &cluster];
    let process = DayflyProcess::listening_in_process_group(s3.program()?, &fixture.with_key(&arguments))?;
    verify_cluster(fixture, "bucket", process.url(), moment)?;
    process.shut_down().map(|_| ())
}

/// Opens the objects of a bucket-only cluster with `dayfly node --broker s3://…`.
pub fn bucket_log(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let node = start_on_bucket_log(fixture, &S3::start(fixture.pairs(BUCKET_LOG)?)?, &[])?;
    fixture.verify("bucket-log", node.url(), moment)?;
    node.shut_down().map(|_| ())
}

/// Starts a node of the fixture's bucket-only cluster, with additional arguments.
pub fn start_on_bucket_log(fixture: &Fixture, s3: &S3, extra: &[&str]) -> Result<DayflyProcess> {
    let cluster = fixture.cluster("bucket-log");
    let arguments = ["node", "--json", "--listen", "127.0.0.1:0", "--broker", s3::DATA, "--cluster", &cluster];
    DayflyProcess::listening_in_process_group(s3.program()?, &fixture.with_key(&[&arguments, extra].concat()))
}

/// Opens the npm package's data directory with an embedded replica that has no peers.
pub fn embedded(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let data = TemporaryCopy::of(&fixture.stored(EMBEDDED))?;
    // Several tests use this cluster's name, and a log would pass data between them.
    let arguments = ["--data", data.path()?, "--broker-log=false"];
    let replica = embedded::start(&fixture.cluster(EMBEDDED), "alone", &fixture.with_key(&arguments))?;
    replica.await_ready()?;
    fixture.verify(EMBEDDED, replica.url(), moment)?;
    replica.leave()
}

/// Imports the export file into an empty cluster with `dayfly import`.
pub fn export(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let program = UpProcess::up(&[])?;
    run_client(program.url(), &["import", text(&fixture.stored(EXPORT))?])?;
    verify_cluster(fixture, "export", program.url(), moment)?;
    program.shut_down().map(|_| ())
}

/// Runs a client command of the `dayfly` binary against `url`.
pub fn run_client(url: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program_file()?).args(arguments).args(["--url", url]).output()?;
    ensure!(output.status.success(), "dayfly {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Verifies a `dayfly up` cluster of three replicas, each of which must hold all the data.
fn verify_cluster(fixture: &Fixture, store: &str, url: &str, moment: OpenTime) -> Result<()> {
    await_replicas(url)?.iter().try_for_each(|url| fixture.compare(url, moment))?;
    fixture.verify(store, url, moment)
}

/// Waits until the three replicas of a `dayfly up` have converged, and returns their URLs.
pub fn await_replicas(url: &str) -> Result<Vec<String>> {
    let urls: Vec<String> = (1..=3).map(|number| format!("{url}/replicas/local-{number}")).collect();
    for url in &urls {
        await_that("the replica has started", || Ok(RawHttpClient::new(url)?.get("/v1/status")?.status == 200))?;
    }
    await_convergence(&urls)?;
    Ok(urls)
}

/// Checks that folding, which replaces dead writers' counter totals with one sum, changes no value
/// in the fixture, and that the result is saved.
pub fn folded(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let data = TemporaryCopy::of(&fixture.stored("data"))?;
    let start = || -> Result<UpProcess> {
        let program = UpProcess::up(&["--data", data.path()?, "--replicas", "1", "--retention", "4"])?;
        await_convergence(&[program.url().to_owned()]).map(|()| program)
    };
    let program = start()?;
    for body in [r#"{"increment":1}"#, r#"{"decrement":1}"#] {
        let response =
            RawHttpClient::new(program.url())?.send("POST", "/v1/data/pncounter/stock", &[], body.as_bytes())?;
        ensure!(response.status == 200, "{response:?}");
    }
    let entries = |program: &UpProcess| status(program.url()).map(|status| status.entries - status.folding.entries);
    // Allow a long wait. After loading old state, a replica postpones folding, in case a peer
    // returns with newer state. The delay is twelve times the timeout for silent replicas
    // (`--retention`).
    let (before, until) = (entries(&program)?, Instant::now() + 4 * TIMEOUT);
    while entries(&program)? >= before {
        ensure!(Instant::now() < until, "nothing is folded: {:?}", status(program.url())?);
        std::thread::sleep(10 * POLL);
    }
    fixture.compare(program.url(), moment)?;
    program.shut_down()?;
    let program = start()?;
    ensure!(entries(&program)? < before, "the fold was not stored");
    fixture.verify("data", program.url(), moment)?;
    program.shut_down().map(|_| ())
}

fn status(url: &str) -> Result<StatusResponse> {
    Ok(serde_json::from_value(RawHttpClient::new(url)?.get("/v1/status")?.json()?)?)
}

fn await_convergence(urls: &[String]) -> Result<()> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let statuses: Vec<StatusResponse> = urls.iter().map(|url| status(url)).collect::<Result<_>>()?;
        if statuses.iter().all(|status| status.is_done() && status.root == statuses[0].root) {
            return Ok(());
        }
        ensure!(Instant::now() < until, "the replicas did not converge: {statuses:?}");
        std::thread::sleep(POLL);
    }
}

/// Opens each replica's data directory separately with `dayfly node --data`, and compares its
/// contents.
pub fn directory_by_node(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let mut opened = 0;
    for entry in fs::read_dir(fixture.stored("data"))? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            continue;
        }
        let data = TemporaryCopy::of(&entry.path())?;
        let node = NodeProcess::start(&fresh_cluster("stored"), "alone", &fixture.with_key(&["--data", data.path()?]))?;
        node.await_ready()?;
        fixture.compare(node.url(), moment)?;
        node.leave()?;
        opened += 1;
    }
    ensure!(opened > 0, "the fixture has no replica directory");
    Ok(())
}

/// Restores the broker log, and verifies a `dayfly node` that bootstraps from it with no peer
/// alive.
pub fn log(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let (log, messages) = fixture.log()?;
    stream::restore(&log, &messages)?;
    let node =
        NodeProcess::start(&log.cluster, "late", &fixture.with_key(&["--broker-log-mib", &log.log_mib.to_string()]))?;
    node.await_ready()?;
    fixture.verify("log", node.url(), moment)?;
    node.leave()?;
    stream::remove(&log.cluster)
}

/// Preloads Spin's key-value store, and verifies an application that starts from it.
pub fn spin(fixture: &Fixture, moment: OpenTime) -> Result<()> {
    let (state, pairs) = (SpinStateDirectory::new()?, fixture.pairs("spin.jsonl")?);
    let first = pairs.first().context("an empty store")?;
    let cluster =
        first.key.split([':', '/']).nth(1).with_context(|| format!("no cluster in {}", first.key))?.to_owned();
    let store = KeyValueStore::in_directory(&state.state())?;
    for pair in pairs {
        store.set(&pair.key, pair.value)?;
    }
    // Several tests use this cluster's name, and a log would pass data between them.
    let mut variables = vec![("broker_log", "false")];
    variables.extend(fixture.key().map(|key| ("cluster_keys", key)));
    let application = SpinApplication::start(SpinRuntime::Emulator, &cluster, &state, &variables)?;
    application.await_bootstrap()?;
    fixture.verify("spin", application.url(), moment)
}
