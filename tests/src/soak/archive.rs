//! A second cluster in the soak test, which checks recovery from data directories. It holds a large
//! database and has no broker log. All its replicas stop and restart at once, so no peer survives
//! to bootstrap from.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_core::cell::DataType;
use dayfly_test_support::ScratchPath;
use serde_json::{Value, json};

use super::diary::Diary;
use super::finding::{Key, Kind};
use super::stock::{self, Denial};
use crate::chance::Chance;
use crate::client::Client;
use crate::node::{broker_url, fresh_cluster};
use crate::process::{Process, program_file};

/// The number of register keys in the database. They are written in batches of `FILL_BATCH_SIZE`.
const KEYS: u64 = 40_000;
const WRITTEN_AT_ONCE: u64 = 1_000;
const REPLICAS: usize = 3;
/// The number of concurrent clients that send a write and disconnect before the response.
const HURRIED: usize = 16;
const HURRY: Duration = Duration::from_millis(3);
const VISITS: &str = "/v1/data/gcounter/visits";
/// The number of keys that one batch overwrites repeatedly until the cluster is killed.
/// `OVERWRITING_MS` is the range of the time until the kill.
const OVERWRITTEN: u64 = 500;
const OVERWRITING_MS: (u64, u64) = (500, 4_000);
/// The checkpoint interval in seconds. It is short, so that kills often interrupt a save.
const SAVE_SECONDS: &str = "0.5";
/// The timeout for each step. It is long enough to outlast a broker outage.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// How the recovery cluster's replicas are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// One `dayfly node` process per replica.
    Nodes,
    /// All replicas in one `dayfly up` process.
    Up,
}

/// A cluster that must recover its data from its data directories alone.
#[derive(Debug)]
pub struct Archive {
    cluster: String,
    folder: ScratchPath,
    running: Vec<Process>,
    /// The number of increments of the visits counter that are certainly applied, and the number
    /// that may be applied in addition.
    visits: (u64, u64),
    /// The number of overwrite batches sent. `seen` is the latest batch that survived the last
    /// crash.
    overwritten: u64,
    seen: u64,
    /// The visit count and the overwrite batch that the last graceful shutdown is known to have
    /// saved.
    stored: (u64, u64),
}

impl Archive {
    /// Creates a cluster with no running replicas and no data.
    pub fn new() -> Self {
        let cluster = fresh_cluster("archive");
        let folder = ScratchPath::new("archive");
        Self { cluster, folder, running: Vec::new(), visits: (0, 0), overwritten: 0, seen: 0, stored: (0, 0) }
    }

    /// Shuts the cluster down gracefully, restarts it, and checks that no data was lost. Starts and
    /// populates the cluster first if it is not running.
    ///
    /// # Errors
    /// Fails if data is missing, or if the shutdown or the restart fails.
    pub fn restart(&mut self, way: Way, chance: &mut Chance, diary: &Diary) -> Result<String> {
        if self.running.is_empty() {
            self.running = self.start(Way::Nodes, |_| Ok(()))?;
            self.fill()?;
            self.await_all()?;
            diary.tell("the recovery cluster is populated");
        }
        self.visit()?;
        diary.tell(format!("{HURRIED} clients of the recovery cluster disconnected early"));
        self.end()?;
        self.stored = (self.visits.0, self.seen);
        diary.tell("the recovery cluster has shut down");
        self.come_back(way, chance, diary)
    }

    /// Kills all replicas while they are saving keys that are being overwritten, then restarts
    /// them. Checks that no key is missing and that the overwrite batches stayed atomic.
    ///
    /// # Errors
    /// Fails if a check or the restart fails.
    pub fn crash(&mut self, way: Way, chance: &mut Chance, diary: &Diary) -> Result<String> {
        if self.running.is_empty() {
            // A crash keeps only saved data, so first save the initial keys with a graceful
            // restart.
            self.restart(way, chance, diary)?;
        }
        let (low, high) = OVERWRITING_MS;
        let until = Instant::now() + Duration::from_millis(low + chance.below(high - low));
        let urls: Vec<&str> = self.urls().collect();
        let url = urls[chance.below(urls.len() as u64) as usize].to_owned();
        while Instant::now() < until {
            self.overwritten += 1;
            // Ignore failures, since the broker may be down.
            let _ = stock::write(&url, &overwriting(self.overwritten));
        }
        let running = std::mem::take(&mut self.running);
        running.iter().try_for_each(|process| process.signal("KILL"))?;
        drop(running);
        diary.tell(format!("the recovery cluster was killed after {} overwrite batches", self.overwritten));
        self.visits = (self.stored.0, self.visits.0 + self.visits.1 - self.stored.0);
        let told = self.come_back(way, chance, diary)?;
        self.seen = self.overwritten_last()?;
        Ok(told)
    }

    /// Starts the replicas from their data directories, and checks that they recover every key.
    fn come_back(&mut self, way: Way, chance: &mut Chance, diary: &Diary) -> Result<String> {
        let (began, seed) = (Instant::now(), chance.number());
        self.running = self.start(way, |url| {
            let mut chance = Chance::new(seed, url);
            let denied = stock::ask_newcomer(url, std::iter::repeat_with(|| key(chance.below(KEYS))))?;
            if let Some(Denial { names, status }) = denied {
                let told = format!(
                    "right after starting, it reported {} stored keys as missing, first {}; status: {status}",
                    names.len(),
                    names[0],
                );
                diary.found(Kind::Denied, &format!("a replica of {way:?}"), told);
            }
            Ok(())
        })?;
        self.await_all()?;
        Ok(format!("{REPLICAS} replicas have {KEYS} keys {:.1} s after their start", began.elapsed().as_secs_f64()))
    }

    fn urls(&self) -> impl Iterator<Item = &str> {
        self.running.iter().map(Process::url)
    }

    /// Increments the visits counter from clients that disconnect early, then from one that waits
    /// for its response.
    fn visit(&mut self) -> Result<()> {
        let urls: Vec<String> = self.urls().map(str::to_owned).collect();
        thread::scope(|scope| {
            for number in 0..HURRIED {
                let url = &urls[number % urls.len()];
                scope.spawn(|| Client::new(url).map(|client| increment(client.within(HURRY))));
            }
        });
        self.visits.1 += HURRIED as u64;
        let until = Instant::now() + PATIENCE;
        loop {
            let (status, told) = increment(Client::new(&urls[0])?)?;
            match status {
                200 => break self.visits.0 += 1,
                // The write is applied locally, and the replica publishes it before shutting down.
                503 if told.contains("\"unconfirmed\"") => break self.visits.0 += 1,
                _ => ensure!(Instant::now() < until, "after clients disconnected, a write returns {status} {told}"),
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Returns the number of the overwrite batch that survived the crash. Fails if the keys come
    /// from different batches, or from a batch older than the last one known to be saved.
    fn overwritten_last(&self) -> Result<u64> {
        let mut client = Client::new(self.urls().next().context("no replica is running")?)?;
        let mut times = BTreeSet::new();
        for number in 0..OVERWRITTEN {
            let (name, data_type) = key(number);
            let answer = client.get(&format!("/v1/data/{}/{name}", data_type.name()))?;
            ensure!(answer.status == 200, "after a crash, reading {name} returns {}", answer.status);
            let value = answer.value()?.as_u64().with_context(|| format!("{name} is not a number"))?;
            ensure!(value % KEYS == number, "after a crash {name} has the value of another key: {value}");
            times.insert(value / KEYS);
        }
        let possible = self.stored.1..=self.overwritten;
        match times.first() {
            Some(time) if times.len() == 1 && possible.contains(time) => Ok(*time),
            _ => bail!(
                "after a crash, the keys of one batch come from rounds {times:?}; expected one round in {possible:?}"
            ),
        }
    }

    fn end(&mut self) -> Result<()> {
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
    fn start(&self, way: Way, greet: impl Fn(&str) -> Result<()> + Sync) -> Result<Vec<Process>> {
        let (broker, replicas) = (broker_url()?, REPLICAS.to_string());
        let usual = ["--json", "--listen", "127.0.0.1:0", "--broker", &broker, "--cluster", &self.cluster];
        let usual = usual.into_iter().chain(["--save-seconds", SAVE_SECONDS]);
        let commands: Vec<Vec<String>> = match way {
            Way::Up => vec![["up", "--replicas", &replicas, "--data", &self.data("")?].map(str::to_owned).to_vec()],
            Way::Nodes => {
                let of = |name: &String| {
                    Ok(["node", "--name", name, "--data", &self.data(name)?].map(str::to_owned).to_vec())
                };
                self.names()?.iter().map(of).collect::<Result<_>>()?
            }
        };
        let start = |command: &[String]| {
            let arguments: Vec<&str> = command.iter().map(String::as_str).chain(usual.clone()).collect();
            let process = start_while_the_broker_may_be_away(&arguments)?;
            greet(process.url())?;
            Ok(process)
        };
        thread::scope(|scope| {
            let starting: Vec<_> = commands.iter().map(|command| scope.spawn(|| start(command))).collect();
            starting.into_iter().map(|one| one.join().expect("a start does not panic")).collect()
        })
    }

    fn data(&self, name: &str) -> Result<String> {
        let path = self.folder.join(name);
        path.to_str().map(str::to_owned).with_context(|| format!("{} is not UTF-8", path.display()))
    }

    /// Returns `REPLICAS` replica names, preferring those that already have a data directory.
    fn names(&self) -> Result<Vec<String>> {
        fs::create_dir_all(&self.folder)?;
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort_unstable();
        names.extend((1..).map(|number| format!("new-{number}")).take(REPLICAS.saturating_sub(names.len())));
        names.truncate(REPLICAS);
        Ok(names)
    }

    fn fill(&self) -> Result<()> {
        let url = self.urls().next().context("no replica is running")?;
        for first in (0..KEYS).step_by(WRITTEN_AT_ONCE as usize) {
            let batch: Value = (first..first + WRITTEN_AT_ONCE).map(|number| set(number, number)).collect();
            let until = Instant::now() + PATIENCE;
            // The batch is idempotent, so it is safe to retry.
            while let Err(error) = stock::write(url, &batch) {
                ensure!(Instant::now() < until, "cannot populate the recovery cluster: {error:#}");
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    /// Waits until all replicas have converged, with every key and a visit count in the expected
    /// range.
    fn await_all(&self) -> Result<()> {
        let until = Instant::now() + PATIENCE;
        let (least, most) = (self.visits.0, self.visits.0 + self.visits.1);
        loop {
            let told: Vec<(Value, u64)> = self.urls().map(state).collect::<Result<_>>()?;
            let roots: BTreeSet<&str> = told.iter().filter_map(|(status, _)| status["root"].as_str()).collect();
            let has_all = |(status, visits): &(Value, u64)| {
                let keys = KEYS + u64::from(*visits > 0);
                status["complete"] == true && status["keys"] == keys && (least..=most).contains(visits)
            };
            if roots.len() == 1 && told.iter().all(has_all) {
                return Ok(());
            }
            if Instant::now() >= until {
                bail!("expected {KEYS} keys and {least} to {most} visits, found {told:?}");
            }
            thread::sleep(POLL);
        }
    }
}

impl Default for Archive {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        self.running.clear();
        // Leftover files are harmless.
    }
}

fn key(number: u64) -> Key {
    (format!("stored.{number}"), DataType::LwwRegister)
}

fn set(number: u64, value: u64) -> Value {
    let (name, data_type) = key(number);
    json!({"type": data_type.name(), "key": name, "set": value})
}

/// Builds overwrite batch number `round`. Each value encodes both the round and its key.
fn overwriting(time: u64) -> Value {
    (0..OVERWRITTEN).map(|number| set(number, time * KEYS + number)).collect()
}

/// Returns a replica's status and its value of the visits counter.
fn state(url: &str) -> Result<(Value, u64)> {
    let mut client = Client::new(url)?;
    let (status, visits) = (client.get("/v1/status")?, client.get(VISITS)?);
    let visits =
        if visits.status == 200 { visits.value()?.as_u64().context("the visit count is not a number")? } else { 0 };
    Ok((status.json()?, visits))
}

fn increment(mut client: Client) -> Result<(u16, String)> {
    let headers = [("content-type".to_owned(), b"application/json".to_vec())];
    let answer = client.send("POST", VISITS, &headers, br#"{"increment":1}"#)?;
    Ok((answer.status, String::from_utf8_lossy(&answer.body).into_owned()))
}

fn start_while_the_broker_may_be_away(arguments: &[&str]) -> Result<Process> {
    let until = Instant::now() + PATIENCE;
    loop {
        match Process::listening_apart(Command::new(program_file()?), arguments) {
            Err(_) if Instant::now() < until => thread::sleep(POLL),
            outcome => return outcome,
        }
    }
}
