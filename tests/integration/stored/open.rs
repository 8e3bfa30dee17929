//! Opens each store of a fixture the way a user would.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_spin_emulator::Shelf;
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{Application, Platform, StateFolder};
use dayfly_tests::client::Client;
use dayfly_tests::node::{Node, fresh_cluster};
use dayfly_tests::process::Process;
use dayfly_tests::program::Program;
use dayfly_tests::status::Status;

use crate::clock::Moment;
use crate::fixture::{Fixture, copy};
use crate::s3::{self, S3};
use crate::stream;

const POLL: Duration = Duration::from_millis(50);

/// A temporary copy of a directory, which is removed on drop.
struct Copied(ScratchPath);

impl Copied {
    fn of(from: &Path) -> Result<Self> {
        let place = Self(ScratchPath::new("stored"));
        copy(from, &place.0)?;
        Ok(place)
    }

    fn path(&self) -> Result<&str> {
        self.0.to_str().context("the temporary directory is not UTF-8")
    }
}

/// Opens the data directory with `dayfly up --data`, and checks that every replica has all the
/// data.
pub fn directory_by_up(fixture: &Fixture, moment: Moment) -> Result<()> {
    let data = Copied::of(&fixture.stored("data"))?;
    let program = Program::up(&fixture.with_key(&["--data", data.path()?]))?;
    verify_cluster(fixture, "data", program.url(), moment)?;
    program.end().map(|_| ())
}

/// Opens the bucket with `dayfly up --data s3://…`, and verifies its contents.
pub fn bucket(fixture: &Fixture, moment: Moment) -> Result<()> {
    let (s3, cluster) = (S3::start(fixture.pairs("bucket.jsonl")?)?, fixture.cluster("bucket"));
    let arguments = ["up", "--json", "--listen", "127.0.0.1:0", "--data", s3::DATA, "--cluster", &cluster];
    let process = Process::listening_apart(s3.program()?, &fixture.with_key(&arguments))?;
    verify_cluster(fixture, "bucket", process.url(), moment)?;
    process.end().map(|_| ())
}

/// Verifies a `dayfly up` cluster of three replicas, each of which must hold all the data.
fn verify_cluster(fixture: &Fixture, store: &str, url: &str, moment: Moment) -> Result<()> {
    let urls: Vec<String> = (1..=3).map(|number| format!("{url}/replicas/local-{number}")).collect();
    for url in &urls {
        await_that("the replica has started", || Ok(Client::new(url)?.get("/v1/status")?.status == 200))?;
    }
    await_agreement(&urls)?;
    urls.iter().try_for_each(|url| fixture.compare(url, moment))?;
    fixture.verify(store, url, moment)
}

/// Checks that folding the fixture's old counter totals changes no value, and that the result is
/// saved.
pub fn folded(fixture: &Fixture, moment: Moment) -> Result<()> {
    let data = Copied::of(&fixture.stored("data"))?;
    let start = || -> Result<Program> {
        let program = Program::up(&["--data", data.path()?, "--replicas", "1", "--retention", "4"])?;
        await_agreement(&[program.url().to_owned()]).map(|()| program)
    };
    let program = start()?;
    for body in [r#"{"increment":1}"#, r#"{"decrement":1}"#] {
        let answer = Client::new(program.url())?.send("POST", "/v1/data/pncounter/stock", &[], body.as_bytes())?;
        ensure!(answer.status == 200, "{answer:?}");
    }
    let entries = |program: &Program| status(program.url()).map(|status| status.entries - status.folding.entries);
    // After loading old state, a replica delays folding by twelve retentions in case newer state
    // returns.
    let (before, until) = (entries(&program)?, Instant::now() + 4 * TIMEOUT);
    while entries(&program)? >= before {
        ensure!(Instant::now() < until, "nothing is folded: {:?}", status(program.url())?);
        std::thread::sleep(10 * POLL);
    }
    fixture.compare(program.url(), moment)?;
    program.end()?;
    let program = start()?;
    ensure!(entries(&program)? < before, "the fold was not stored");
    fixture.verify("data", program.url(), moment)?;
    program.end().map(|_| ())
}

fn status(url: &str) -> Result<Status> {
    Ok(serde_json::from_value(Client::new(url)?.get("/v1/status")?.json()?)?)
}

fn await_agreement(urls: &[String]) -> Result<()> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let statuses: Vec<Status> = urls.iter().map(|url| status(url)).collect::<Result<_>>()?;
        if statuses.iter().all(|status| status.is_done() && status.root == statuses[0].root) {
            return Ok(());
        }
        ensure!(Instant::now() < until, "the replicas did not converge: {statuses:?}");
        std::thread::sleep(POLL);
    }
}

/// Opens each replica's data directory separately with `dayfly node --data`, and compares its
/// contents.
pub fn directory_by_node(fixture: &Fixture, moment: Moment) -> Result<()> {
    let mut opened = 0;
    for entry in fs::read_dir(fixture.stored("data"))? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            continue;
        }
        let data = Copied::of(&entry.path())?;
        let node = Node::start(&fresh_cluster("stored"), "alone", &fixture.with_key(&["--data", data.path()?]))?;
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
pub fn log(fixture: &Fixture, moment: Moment) -> Result<()> {
    let (log, messages) = fixture.log()?;
    stream::restore(&log, &messages)?;
    let node = Node::start(&log.cluster, "late", &fixture.with_key(&["--log-mib", &log.log_mib.to_string()]))?;
    node.await_ready()?;
    fixture.verify("log", node.url(), moment)?;
    node.leave()?;
    stream::remove(&log.cluster)
}

/// Preloads Spin's key-value store, and verifies an application that starts from it.
pub fn spin(fixture: &Fixture, moment: Moment) -> Result<()> {
    let (state, pairs) = (StateFolder::new()?, fixture.pairs("spin.jsonl")?);
    let first = pairs.first().context("an empty store")?;
    let cluster =
        first.key.split([':', '/']).nth(1).with_context(|| format!("no cluster in {}", first.key))?.to_owned();
    let shelf = Shelf::in_folder(&state.state())?;
    for pair in pairs {
        shelf.set(&pair.key, pair.value)?;
    }
    let variables: Vec<(&str, &str)> = fixture.key().map(|key| ("cluster_keys", key)).into_iter().collect();
    let application = Application::start(Platform::Ours, &cluster, &state, &variables)?;
    application.await_filled()?;
    fixture.verify("spin", application.url(), moment)
}
