//! A second cluster in the soak test, which checks recovery from data directories. It holds a large
//! database and has no broker log. All its replicas stop and restart at once, so no peer survives
//! to bootstrap from.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_core::cell::DataType;
use dayfly_test_support::ScratchPath;
use serde_json::{Value, json};

use super::canary::{self, Denial};
use super::event_log::SoakEventLog;
use super::finding::{FindingKind, Key};
use super::settings::SoakSettings;
use crate::client::RawHttpClient;
use crate::node::{broker_url, fresh_cluster};
use crate::process::{DayflyProcess, program_file};
use crate::rng::SimRng;

/// The number of register keys in the database. They are written in batches of `FILL_BATCH_SIZE`.
const KEYS: u64 = 40_000;
const FILL_BATCH_SIZE: u64 = 1_000;
const REPLICAS: usize = 3;
/// The names of the nodes and their directories. `dayfly up` uses the directory of the first.
const NAMES: [&str; REPLICAS] = ["a", "b", "c"];
/// The number of concurrent clients that send a write and disconnect before the response.
const DISCONNECTING_CLIENTS: usize = 16;
const DISCONNECT_AFTER: Duration = Duration::from_millis(3);
const VISITS: &str = "/v1/data/gcounter/visits";
/// The number of keys in a batch that is rewritten repeatedly until the cluster is killed. The kill
/// follows after a random time in the range `OVERWRITING_MS`.
const OVERWRITTEN: u64 = 500;
const OVERWRITING_MS: (u64, u64) = (500, 4_000);
/// The checkpoint interval in seconds. It is short, so that kills often interrupt a save.
const SAVE_SECONDS: &str = "0.5";
/// The timeout for each step. It is long enough to outlast a broker outage.
const TIMEOUT: Duration = Duration::from_secs(120);
/// How long replicas that have converged may take to report `complete`. It is well below the
/// retention, after which they would stop reporting a write that was lost.
const COMPLETE_TIMEOUT: Duration = Duration::from_secs(SoakSettings::RETENTION_S / 2);
/// How long replicas may report the writes that a crash lost as missing. The retention counts from
/// the end of the writer id's lifetime, which lasts about a quarter of the retention.
const INCOMPLETE_AFTER_CRASH: Duration = Duration::from_secs(SoakSettings::RETENTION_S * 5 / 4);
const POLL: Duration = Duration::from_millis(100);

/// Whether the replicas run in separate processes or share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaunchMode {
    /// One `dayfly node` process per replica.
    Nodes,
    /// All replicas in one `dayfly up` process.
    Up,
}

/// A cluster that must recover its data from its data directories alone.
#[derive(Debug)]
pub struct RecoveryCluster {
    cluster: String,
    directory: ScratchPath,
    running: Vec<DayflyProcess>,
    /// Bounds on the test counter `visits`: the number of increments that were certainly applied,
    /// and the number of further increments that may have been.
    visits: (u64, u64),
    /// The number of batches that `crash` has sent. Each overwrites the same `OVERWRITTEN` keys.
    overwritten: u64,
    /// The sequence number of the batch whose values survived the last crash.
    seen: u64,
    /// The state that the last graceful shutdown saved: the value of the test counter, and the
    /// number of the last batch that overwrote the test keys. A later crash must not lose either.
    stored: (u64, u64),
}

impl RecoveryCluster {
    /// Creates a cluster with no running replicas and no data.
    pub fn new() -> Self {
        let cluster = fresh_cluster("archive");
        let directory = ScratchPath::new("archive");
        Self { cluster, directory, running: Vec::new(), visits: (0, 0), overwritten: 0, seen: 0, stored: (0, 0) }
    }

    /// Shuts the cluster down gracefully, restarts it, and checks that no data was lost. Starts and
    /// populates the cluster first if it is not running.
    ///
    /// # Errors
    /// Fails if data is missing, or if the shutdown or the restart fails.
    pub fn restart(&mut self, mode: LaunchMode, rng: &mut SimRng, log: &SoakEventLog) -> Result<String> {
        if self.running.is_empty() {
            self.running = self.start(LaunchMode::Nodes, |_| Ok(()))?;
            self.fill()?;
            self.await_all()?;
            self.await_complete(COMPLETE_TIMEOUT)?;
            log.record("the recovery cluster is populated");
        }
        self.visit()?;
        log.record(format!("{DISCONNECTING_CLIENTS} clients of the recovery cluster disconnected early"));
        self.shut_down()?;
        self.stored = (self.visits.0, self.seen);
        log.record("the recovery cluster has shut down");
        let summary = self.recover(mode, rng, log)?;
        self.await_complete(COMPLETE_TIMEOUT)?;
        Ok(summary)
    }

    /// Kills all replicas while they are saving keys that are being overwritten, then restarts
    /// them. Checks that no key is missing, that the overwrite batches stayed atomic, and that the
    /// replicas report `complete` once the retention has passed.
    ///
    /// # Errors
    /// Fails if a check or the restart fails.
    pub fn crash(&mut self, mode: LaunchMode, rng: &mut SimRng, log: &SoakEventLog) -> Result<String> {
        if self.running.is_empty() {
            // A crash keeps only saved data, so first save the initial keys with a graceful
            // restart.
            self.restart(mode, rng, log)?;
        }
        let (low, high) = OVERWRITING_MS;
        let until = Instant::now() + Duration::from_millis(low + rng.below(high - low));
        let urls: Vec<&str> = self.urls().collect();
        let url = urls[rng.below(urls.len() as u64) as usize].to_owned();
        while Instant::now() < until {
            self.overwritten += 1;
            // Ignore failures, since the broker may be down.
            let _ = canary::write(&url, &overwrite_batch(self.overwritten));
        }
        let running = std::mem::take(&mut self.running);
        running.iter().try_for_each(|process| process.signal("KILL"))?;
        drop(running);
        log.record(format!("the recovery cluster was killed after {} overwrite batches", self.overwritten));
        self.visits = (self.stored.0, self.visits.0 + self.visits.1 - self.stored.0);
        let summary = self.recover(mode, rng, log)?;
        self.seen = self.surviving_round()?;
        // A crash loses unsaved batches. If a later one survives in an inbox, the replicas see the
        // gap, and rightly report that writes are missing.
        self.await_complete(INCOMPLETE_AFTER_CRASH + COMPLETE_TIMEOUT)?;
        Ok(summary)
    }

    /// Starts the replicas from their data directories, and checks that they recover every key.
    fn recover(&mut self, mode: LaunchMode, rng: &mut SimRng, log: &SoakEventLog) -> Result<String> {
        let (began, seed) = (Instant::now(), rng.number());
        self.running = self.start(mode, |url| {
            let mut rng = SimRng::new(seed, url);
            let denied = canary::probe_new_replica(url, std::iter::repeat_with(|| key(rng.below(KEYS))))?;
            if let Some(Denial { names, status }) = denied {
                let message = format!(
                    "right after starting, it reported {} stored keys as missing, first {}; status: {status}",
                    names.len(),
                    names[0],
                );
                log.record_finding(FindingKind::Denied, &format!("a replica of {mode:?}"), message);
            }
            Ok(())
        })?;
        self.await_all()?;
        Ok(format!("{REPLICAS} replicas have {KEYS} keys {:.1} s after their start", began.elapsed().as_secs_f64()))
    }

    fn urls(&self) -> impl Iterator<Item = &str> {
        self.running.iter().map(DayflyProcess::url)
    }

    /// Increments the test counter, first from clients that disconnect before the response, then
    /// from one client that waits for it.
    fn visit(&mut self) -> Result<()> {
        let urls: Vec<String> = self.urls().map(str::to_owned).collect();
        thread::scope(|scope| {
            for number in 0..DISCONNECTING_CLIENTS {
                let url = &urls[number % urls.len()];
                scope.spawn(|| RawHttpClient::new(url).map(|client| increment(client.with_timeout(DISCONNECT_AFTER))));
            }
        });
        self.visits.1 += DISCONNECTING_CLIENTS as u64;
        let until = Instant::now() + TIMEOUT;
        loop {
            let (status, body) = increment(RawHttpClient::new(&urls[0])?)?;
            match status {
                200 => break self.visits.0 += 1,
                // Count an `unconfirmed` increment as applied: the replica has it locally and
                // publishes it before shutting down.
                503 if body.contains("\"unconfirmed\"") => break self.visits.0 += 1,
                _ => ensure!(Instant::now() < until, "after clients disconnected, a write returns {status} {body}"),
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Returns the number of the batch whose values the repeatedly overwritten keys hold after a
    /// crash. Fails if the values come from different batches, or from a batch older than the last
    /// one known to be saved.
    fn surviving_round(&self) -> Result<u64> {
        let mut client = RawHttpClient::new(self.urls().next().context("no replica is running")?)?;
        let mut rounds = BTreeSet::new();
        for number in 0..OVERWRITTEN {
            let (name, data_type) = key(number);
            let response = client.get(&format!("/v1/data/{}/{name}", data_type.name()))?;
            ensure!(response.status == 200, "after a crash, reading {name} returns {}", response.status);
            let value = response.value()?.as_u64().with_context(|| format!("{name} is not a number"))?;
            ensure!(value % KEYS == number, "after a crash {name} has the value of another key: {value}");
            rounds.insert(value / KEYS);
        }
        let possible = self.stored.1..=self.overwritten;
        match rounds.first() {
            Some(round) if rounds.len() == 1 && possible.contains(round) => Ok(*round),
            _ => bail!(
                "after a crash, the keys of one batch come from rounds {rounds:?}; expected one round in {possible:?}"
            ),
        }
    }

    fn shut_down(&mut self) -> Result<()> {
        let running = std::mem::take(&mut self.running);
        running.iter().try_for_each(|process| process.signal("INT"))?;
        for mut process in running {
            let ended = process.wait()?;
            ensure!(ended.success(), "recovery cluster process {} exited with {ended}", process.url());
        }
        Ok(())
    }

    /// Starts all replicas concurrently, and calls `on_listening` with each URL as soon as it is
    /// served.
    fn start(&self, mode: LaunchMode, on_listening: impl Fn(&str) -> Result<()> + Sync) -> Result<Vec<DayflyProcess>> {
        let (broker, replicas) = (broker_url()?, REPLICAS.to_string());
        let common = ["--json", "--listen", "127.0.0.1:0", "--broker", &broker, "--cluster", &self.cluster];
        let retention = SoakSettings::RETENTION_S.to_string();
        let storage = ["--broker-log=false", "--save-seconds", SAVE_SECONDS, "--retention", &retention];
        let common = common.into_iter().chain(storage);
        let commands: Vec<Vec<String>> = match mode {
            LaunchMode::Up => {
                vec![["up", "--replicas", &replicas, "--data", &self.data(NAMES[0])?].map(str::to_owned).to_vec()]
            }
            LaunchMode::Nodes => {
                let of = |name| Ok(["node", "--name", name, "--data", &self.data(name)?].map(str::to_owned).to_vec());
                NAMES.into_iter().map(of).collect::<Result<_>>()?
            }
        };
        let start = |command: &[String]| {
            let arguments: Vec<&str> = command.iter().map(String::as_str).chain(common.clone()).collect();
            let process = start_with_retries(&arguments)?;
            on_listening(process.url())?;
            Ok(process)
        };
        thread::scope(|scope| {
            let starting: Vec<_> = commands.iter().map(|command| scope.spawn(|| start(command))).collect();
            starting.into_iter().map(|one| one.join().expect("a start does not panic")).collect()
        })
    }

    fn data(&self, name: &str) -> Result<String> {
        let path = self.directory.join(name);
        path.to_str().map(str::to_owned).with_context(|| format!("{} is not UTF-8", path.display()))
    }

    fn fill(&self) -> Result<()> {
        let url = self.urls().next().context("no replica is running")?;
        for first in (0..KEYS).step_by(FILL_BATCH_SIZE as usize) {
            let batch: Value = (first..first + FILL_BATCH_SIZE).map(|number| set(number, number)).collect();
            let until = Instant::now() + TIMEOUT;
            // The batch is idempotent, so it is safe to retry.
            while let Err(error) = canary::write(url, &batch) {
                ensure!(Instant::now() < until, "cannot populate the recovery cluster: {error:#}");
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    /// Waits until all replicas have converged, hold every key, and have a test counter value
    /// within the expected range.
    fn await_all(&self) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        let (least, most) = (self.visits.0, self.visits.0 + self.visits.1);
        loop {
            let states: Vec<(Value, u64)> = self.urls().map(state).collect::<Result<_>>()?;
            let roots: BTreeSet<&str> = states.iter().filter_map(|(status, _)| status["root"].as_str()).collect();
            let has_all = |(status, visits): &(Value, u64)| {
                let keys = KEYS + u64::from(*visits > 0);
                status["keys"] == keys && (least..=most).contains(visits)
            };
            if roots.len() == 1 && states.iter().all(has_all) && self.urls().all(is_ready) {
                return Ok(());
            }
            if Instant::now() >= until {
                bail!("expected {KEYS} keys and {least} to {most} visits, found {states:?}");
            }
            thread::sleep(POLL);
        }
    }

    /// Waits until no replica reports missing writes.
    fn await_complete(&self, timeout: Duration) -> Result<()> {
        let until = Instant::now() + timeout;
        loop {
            let states: Vec<(Value, u64)> = self.urls().map(state).collect::<Result<_>>()?;
            if states.iter().all(|(status, _)| status["complete"] == true) {
                return Ok(());
            }
            ensure!(Instant::now() < until, "not complete {timeout:?} after converging: {states:?}");
            thread::sleep(POLL);
        }
    }
}

impl Default for RecoveryCluster {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for RecoveryCluster {
    fn drop(&mut self) {
        self.running.clear();
    }
}

fn key(number: u64) -> Key {
    (format!("stored.{number}"), DataType::LwwRegister)
}

fn set(number: u64, value: u64) -> Value {
    let (name, data_type) = key(number);
    json!({"type": data_type.name(), "key": name, "set": value})
}

/// Builds batch number `round` of the batches that overwrite one fixed set of keys. Each value
/// encodes both `round` and its key.
fn overwrite_batch(round: u64) -> Value {
    (0..OVERWRITTEN).map(|number| set(number, round * KEYS + number)).collect()
}

/// Returns a replica's status, and the value of the test counter at that replica.
fn state(url: &str) -> Result<(Value, u64)> {
    let mut client = RawHttpClient::new(url)?;
    let (status, visits) = (client.get("/v1/status")?, client.get(VISITS)?);
    let visits =
        if visits.status == 200 { visits.value()?.as_u64().context("the visit count is not a number")? } else { 0 };
    Ok((status.json()?, visits))
}

fn is_ready(url: &str) -> bool {
    RawHttpClient::new(url).and_then(|mut client| client.get("/readyz")).is_ok_and(|it| it.status == 200)
}

fn increment(mut client: RawHttpClient) -> Result<(u16, String)> {
    let headers = [("content-type".to_owned(), b"application/json".to_vec())];
    let response = client.send("POST", VISITS, &headers, br#"{"increment":1}"#)?;
    Ok((response.status, String::from_utf8_lossy(&response.body).into_owned()))
}

fn start_with_retries(arguments: &[&str]) -> Result<DayflyProcess> {
    let until = Instant::now() + TIMEOUT;
    loop {
        match DayflyProcess::listening_in_process_group(Command::new(program_file()?), arguments) {
            Err(_) if Instant::now() < until => thread::sleep(POLL),
            outcome => return outcome,
        }
    }
}
