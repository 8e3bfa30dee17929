//! A cluster beside the other, with a large database, without a log, and with nobody who lives on when it ends: only the folders of its
//! replicas bring it back, which all start at once.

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

/// How many keys there are, besides the counter, and how many are written at once.
const KEYS: u64 = 40_000;
const WRITTEN_AT_ONCE: u64 = 1_000;
const REPLICAS: usize = 3;
/// So many clients write at once and leave before they have an answer.
const HURRIED: usize = 16;
const HURRY: Duration = Duration::from_millis(3);
const VISITS: &str = "/v1/data/gcounter/visits";
/// So many keys are overwritten together, again and again, until all replicas are killed, after this many milliseconds: from, to.
const OVERWRITTEN: u64 = 500;
const OVERWRITING_MS: (u64, u64) = (500, 4_000);
/// How often replicas store what they hold, so that they are often killed while they do.
const SAVE_SECONDS: &str = "0.5";
/// How long anything may take: the broker may be away for a while.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);

/// As what its replicas run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// As a `dayfly node` each.
    Nodes,
    /// All in one `dayfly up`.
    Up,
}

/// The cluster.
#[derive(Debug)]
pub struct Archive {
    cluster: String,
    folder: ScratchPath,
    running: Vec<Process>,
    /// How many visits were counted for certain, and how many perhaps besides.
    visits: (u64, u64),
    /// How often keys were overwritten, and how many of these times were seen after the last crash.
    overwritten: u64,
    seen: u64,
    /// What was stored for certain, since all replicas ended in good order: visits, and how often keys were overwritten.
    stored: (u64, u64),
}

impl Archive {
    /// One of which nothing runs and nothing is stored.
    pub fn new() -> Self {
        let cluster = fresh_cluster("archive");
        let folder = ScratchPath::new("archive");
        Self { cluster, folder, running: Vec::new(), visits: (0, 0), overwritten: 0, seen: 0, stored: (0, 0) }
    }

    /// Ends it in good order and starts it again; it has all that it had. One that does not run is made first.
    ///
    /// # Errors
    /// It has not, it does not end well, or it does not come back.
    pub fn restart(&mut self, way: Way, chance: &mut Chance, diary: &Diary) -> Result<String> {
        if self.running.is_empty() {
            self.running = self.start(Way::Nodes, |_| Ok(()))?;
            self.fill()?;
            self.await_all()?;
            diary.tell("the archive is filled");
        }
        self.visit()?;
        diary.tell(format!("{HURRIED} clients of the archive have left"));
        self.end()?;
        self.stored = (self.visits.0, self.seen);
        diary.tell("the archive has ended");
        self.come_back(way, chance, diary)
    }

    /// Kills all of its replicas while they store keys that are overwritten, and starts it again. No key is missing then, and of
    /// what is overwritten together nothing is there without the rest.
    ///
    /// # Errors
    /// It is otherwise, or it does not come back.
    pub fn crash(&mut self, way: Way, chance: &mut Chance, diary: &Diary) -> Result<String> {
        if self.running.is_empty() {
            // Only what was stored is there after a crash.
            self.restart(way, chance, diary)?;
        }
        let (low, high) = OVERWRITING_MS;
        let until = Instant::now() + Duration::from_millis(low + chance.below(high - low));
        let urls: Vec<&str> = self.urls().collect();
        let url = urls[chance.below(urls.len() as u64) as usize].to_owned();
        while Instant::now() < until {
            self.overwritten += 1;
            // It may be refused, since the broker may be away.
            let _ = stock::write(&url, &overwriting(self.overwritten));
        }
        let running = std::mem::take(&mut self.running);
        running.iter().try_for_each(|process| process.signal("KILL"))?;
        drop(running);
        diary.tell(format!("the archive was killed after keys were overwritten {} times", self.overwritten));
        self.visits = (self.stored.0, self.visits.0 + self.visits.1 - self.stored.0);
        let told = self.come_back(way, chance, diary)?;
        self.seen = self.overwritten_last()?;
        Ok(told)
    }

    /// Starts it again with what is stored.
    fn come_back(&mut self, way: Way, chance: &mut Chance, diary: &Diary) -> Result<String> {
        let (began, seed) = (Instant::now(), chance.number());
        self.running = self.start(way, |url| {
            let mut chance = Chance::new(seed, url);
            let denied = stock::ask_newcomer(url, std::iter::repeat_with(|| key(chance.below(KEYS))))?;
            if let Some(Denial { names, status }) = denied {
                let told = format!(
                    "just started, it says {} times that a stored key does not exist, first {}; its status: {status}",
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

    /// Clients write and leave; then one writes that waits for its answer.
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
                // It is applied, and is sent before the replica ends.
                503 if told.contains("\"unconfirmed\"") => break self.visits.0 += 1,
                _ => ensure!(Instant::now() < until, "after clients have left it answers {status} {told}"),
            }
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// When the keys were overwritten that are so together. An error if not all tell the same, or a time before what was stored.
    fn overwritten_last(&self) -> Result<u64> {
        let mut client = Client::new(self.urls().next().context("nobody runs")?)?;
        let mut times = BTreeSet::new();
        for number in 0..OVERWRITTEN {
            let (name, data_type) = key(number);
            let answer = client.get(&format!("/v1/data/{}/{name}", data_type.name()))?;
            ensure!(answer.status == 200, "after a crash {name} is answered with {}", answer.status);
            let value = answer.value()?.as_u64().with_context(|| format!("{name} is no number"))?;
            ensure!(value % KEYS == number, "after a crash {name} has the value of another key: {value}");
            times.insert(value / KEYS);
        }
        let possible = self.stored.1..=self.overwritten;
        match times.first() {
            Some(time) if times.len() == 1 && possible.contains(time) => Ok(*time),
            _ => bail!(
                "after a crash keys that were overwritten together are of the times {times:?}, not one of {possible:?}"
            ),
        }
    }

    fn end(&mut self) -> Result<()> {
        let running = std::mem::take(&mut self.running);
        running.iter().try_for_each(|process| process.signal("INT"))?;
        for mut process in running {
            let ended = process.wait()?;
            ensure!(ended.success(), "the archive's {} ended with {ended}", process.url());
        }
        Ok(())
    }

    /// Starts all at once, and does something with each as soon as it answers.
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

    /// The names of replicas that have left folders, and others if these are too few.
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
        let url = self.urls().next().context("nobody runs")?;
        for first in (0..KEYS).step_by(WRITTEN_AT_ONCE as usize) {
            let batch: Value = (first..first + WRITTEN_AT_ONCE).map(|number| set(number, number)).collect();
            let until = Instant::now() + PATIENCE;
            // The same again changes nothing.
            while let Err(error) = stock::write(url, &batch) {
                ensure!(Instant::now() < until, "the archive cannot be filled: {error:#}");
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    /// Waits until everyone has everything.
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
                bail!("of {KEYS} keys and {least} to {most} visits there are {told:?}");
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
        // What stays behind disturbs nobody.
    }
}

fn key(number: u64) -> Key {
    (format!("stored.{number}"), DataType::LwwRegister)
}

fn set(number: u64, value: u64) -> Value {
    let (name, data_type) = key(number);
    json!({"type": data_type.name(), "key": name, "set": value})
}

/// What overwrites keys together: values tell the key, and how often this was done.
fn overwriting(time: u64) -> Value {
    (0..OVERWRITTEN).map(|number| set(number, time * KEYS + number)).collect()
}

/// A status, and how many visits are counted there.
fn state(url: &str) -> Result<(Value, u64)> {
    let mut client = Client::new(url)?;
    let (status, visits) = (client.get("/v1/status")?, client.get(VISITS)?);
    let visits = if visits.status == 200 { visits.value()?.as_u64().context("no number of visits")? } else { 0 };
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
