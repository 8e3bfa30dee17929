//! Clients that follow a value as it changes. Whoever serves them is frozen, ended and killed; they go on at another replica, as a
//! browser does, and have the last value at the end.

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_core::cell::DataType;
use dayfly_test_support::poll::TIMEOUT;
use serde_json::Value;

use super::client::{Tally, count};
use super::crowd;
use super::fleet::{Fleet, Target};
use super::write::Host;
use crate::chance::Chance;
use crate::client::Client;

/// A stream without news has a comment every 15 s. One that is silent for longer is given up.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// How long a client waits before it follows again, as browsers are told to.
const RETRY: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// A client that follows the counter that all write to.
#[derive(Debug, Default)]
pub struct Watcher(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Whose counter it follows.
    generation: u64,
    /// The last event: its id and its value.
    last: Option<(String, Value)>,
    /// What it reads from, so that others can end that.
    stream: Option<TcpStream>,
    tally: Tally,
}

impl Watcher {
    /// Follows until the run ends.
    pub fn follow(&self, fleet: &Fleet, mut chance: Chance, ends: &AtomicBool) {
        while !ends.load(Ordering::Relaxed) {
            let host = [Host::Native, Host::Spin][chance.below(2) as usize];
            if let Some(Target::Http { url, .. }) = fleet.pick(host, &mut chance) {
                let ended = self.read(fleet, &url).map_or("broken off", |()| "ended");
                count(&mut self.state().tally, "streams of events", ended);
            }
            thread::sleep(RETRY);
        }
    }

    /// Has it begin anew with whatever is to be followed then.
    pub fn interrupt(&self) {
        if let Some(stream) = self.state().stream.take() {
            // It may have ended by itself.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Waits until it has the value that a replica tells.
    ///
    /// # Errors
    /// It still has another one.
    pub fn await_last(&self, fleet: &Fleet) -> Result<()> {
        let url = fleet.native(0).node.as_ref().context("the first native replica is never ended")?.url().to_owned();
        let answer = Client::new(&url)?.get(&path(fleet.generation()))?;
        let expected = if answer.status == 404 { Value::Null } else { answer.value()? };
        let until = Instant::now() + TIMEOUT;
        loop {
            let state = self.state();
            let value = state.last.as_ref().map(|(_, value)| value);
            if state.generation == fleet.generation() && value == Some(&expected) {
                return Ok(());
            }
            ensure!(Instant::now() < until, "it is {expected}, and who follows it was told {value:?} last");
            drop(state);
            thread::sleep(POLL);
        }
    }

    /// How often streams ended how, and how many events there were.
    pub fn tally(&self) -> Tally {
        self.state().tally.clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads one stream to its end.
    fn read(&self, fleet: &Fleet, url: &str) -> Result<()> {
        let address = url.trim_start_matches("http://").trim_end_matches('/');
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        let (path, last) = {
            let mut state = self.state();
            state.stream = Some(stream.try_clone()?);
            // Asked after that: who interrupts has changed it before.
            let generation = fleet.generation();
            if state.generation != generation {
                (state.generation, state.last) = (generation, None);
            }
            let last = state.last.as_ref().map_or(String::new(), |(id, _)| format!("last-event-id: {id}\r\n"));
            (path(generation), last)
        };
        write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\naccept: text/event-stream\r\n{last}\r\n")?;
        let mut id = String::new();
        for line in BufReader::new(stream).lines() {
            let line = line?;
            if let Some(told) = line.strip_prefix("id: ") {
                told.clone_into(&mut id);
            } else if let Some(data) = line.strip_prefix("data: ") {
                let told: Value = serde_json::from_str(data)?;
                let mut state = self.state();
                state.last = Some((id.clone(), told["value"].clone()));
                count(&mut state.tally, "streams of events", "event");
            }
        }
        Ok(())
    }
}

fn path(generation: u64) -> String {
    format!("/v1/data/{}/{}", DataType::GCounter.name(), crowd::common_name(generation))
}
