//! Clients that follow a counter through an event stream. When their replica is frozen, stopped or
//! killed, they reconnect to another, as a browser does. They must end up with the final value.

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

use super::client::{OutcomeCounts, count};
use super::concurrent;
use super::fleet::{Fleet, RequestTarget};
use super::write::SoakHost;
use crate::client::RawHttpClient;
use crate::rng::SimRng;

/// The read timeout of a stream. An idle stream carries a keep-alive comment every 15 s.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The delay before reconnecting, which matches the `retry` value that the server sends to
/// browsers.
const RETRY: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// A client that watches, through an event stream, the counter that all load clients increment.
#[derive(Debug, Default)]
pub struct Watcher(Mutex<SoakWatcherState>);

#[derive(Debug, Default)]
struct SoakWatcherState {
    /// The test round whose counter is being watched. Each round uses a new key.
    generation: u64,
    /// The id and value of the last event received.
    last: Option<(String, Value)>,
    /// A handle to the open connection, so that another thread can close it.
    stream: Option<TcpStream>,
    counts: OutcomeCounts,
}

impl Watcher {
    /// Follows the counter, reconnecting to random replicas, until the run ends.
    pub fn follow(&self, fleet: &Fleet, mut rng: SimRng, is_stopping: &AtomicBool) {
        while !is_stopping.load(Ordering::Relaxed) {
            let host = SoakHost::SERVERS[rng.below(SoakHost::SERVERS.len() as u64) as usize];
            if let Some(RequestTarget::Http { url, .. }) = fleet.pick(host, &mut rng) {
                let ended = self.read(fleet, &url).map_or("interrupted", |()| "ended");
                count(&mut self.state().counts, "event streams", ended);
            }
            thread::sleep(RETRY);
        }
    }

    /// Closes the current event stream, so that the watcher reconnects. Needed at the start of each
    /// test round, when the watched counter moves to a new key.
    pub fn interrupt(&self) {
        if let Some(stream) = self.state().stream.take() {
            // Ignore errors, since the connection may be closed already.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Waits until the watcher has received the value that the first native replica holds.
    ///
    /// # Errors
    /// Fails if the watcher still has a different value after the timeout.
    pub fn await_last(&self, fleet: &Fleet) -> Result<()> {
        let url = fleet.slot(0).node.as_ref().context("the first native replica is never stopped")?.url().to_owned();
        let response = RawHttpClient::new(&url)?.get(&path(fleet.generation()))?;
        let expected = if response.status == 404 { Value::Null } else { response.value()? };
        let until = Instant::now() + TIMEOUT;
        loop {
            let state = self.state();
            let value = state.last.as_ref().map(|(_, value)| value);
            if state.generation == fleet.generation() && value == Some(&expected) {
                return Ok(());
            }
            ensure!(Instant::now() < until, "the counter is {expected}, but the last event had {value:?}");
            drop(state);
            thread::sleep(POLL);
        }
    }

    /// Returns the number of events received, and the number of streams by how they ended.
    pub fn counts(&self) -> OutcomeCounts {
        self.state().counts.clone()
    }

    fn state(&self) -> MutexGuard<'_, SoakWatcherState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens an event stream at `url` and reads it until it ends.
    fn read(&self, fleet: &Fleet, url: &str) -> Result<()> {
        let address = url.trim_start_matches("http://").trim_end_matches('/');
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(SILENCE_MAX))?;
        let (path, last) = {
            let mut state = self.state();
            state.stream = Some(stream.try_clone()?);
            // The key to watch depends on the number of the test round. Read that number only after
            // storing the stream. A new round first changes the number and then calls `interrupt`,
            // so either this read sees the new number or `interrupt` closes this stream.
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
            if let Some(event) = line.strip_prefix("id: ") {
                event.clone_into(&mut id);
            } else if let Some(data) = line.strip_prefix("data: ") {
                let event: Value = serde_json::from_str(data)?;
                let mut state = self.state();
                state.last = Some((id.clone(), event["value"].clone()));
                count(&mut state.counts, "event streams", "event");
            }
        }
        Ok(())
    }
}

fn path(generation: u64) -> String {
    format!("/v1/data/{}/{}", DataType::GCounter.name(), concurrent::common_name(generation))
}
