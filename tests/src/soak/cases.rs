//! Cases: short scripts that combine TTLs, retries, deletion, views and triggers, each on a key of
//! its own. They run next to the main load and under the same faults.
//!
//! `ttl.rs` and `retry.rs` are the scripts, and `client.rs` sends their requests. `item.rs` and
//! `model.rs` compute the expected values from docs/reference/guarantees.md. A case checks responses while it
//! runs and leaves a `Record`, which the next checkpoint compares with every host.

mod client;
mod item;
mod model;
mod retry;
mod ttl;
mod verify;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use dayfly_core::http::Request;
use serde_json::json;

use self::item::Item;
use self::model::State;
use super::client::{Tally, count};
use super::fleet::Fleet;
use super::report::Counts;
use super::stock;
use super::timeline::Span;
use crate::chance::Chance;

/// The most idempotency keys that a run uses. Replicas keep each for a day, so an unlimited number
/// would be reported as growth.
const KEYS_MAX: u32 = 2_000;
/// The shortest pause between two cases of one client.
const PAUSE: Duration = Duration::from_millis(250);
/// A bound on the entries that one attempt leaves behind: its key, and its cancellation.
const ENTRIES_PER_ATTEMPT: u64 = 2;

/// The scripts that a client runs.
#[derive(Clone, Copy, Debug)]
pub enum Family {
    /// Sliding TTLs and fixed windows.
    Ttl,
    /// Writes with an idempotency key.
    Retry,
}

impl Family {
    /// The pause between two cases, if `clients` clients of this family run for `duration`.
    pub fn pause(self, clients: u32, duration: Duration) -> Duration {
        match self {
            Self::Ttl => PAUSE,
            Self::Retry => PAUSE.max(duration * clients / KEYS_MAX),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Ttl => "TTL",
            Self::Retry => "retry",
        }
    }
}

/// The prefix of all keys and triggers of a generation's cases. It differs from that of the main
/// load, whose views must not include these keys.
pub fn prefix(generation: u64) -> String {
    format!("case.g{generation}.")
}

fn view_path(generation: u64) -> String {
    format!("/v1/views/g{generation}.cases")
}

/// Defines the view that has a row for each key of a generation's cases.
///
/// # Errors
/// The replica at `url` rejects the definition.
pub fn define_view(url: &str, generation: u64) -> Result<()> {
    stock::send(url, "PUT", &view_path(generation), &json!({"from": {"prefix": prefix(generation)}}))
}

/// What a case expects of its key.
#[derive(Clone, Debug)]
struct Record {
    item: Item,
    /// The states that the item may be in. Empty if the guarantees do not determine it.
    states: Vec<State>,
    /// The time in which a wrong clock could change the result, if the case has a short TTL.
    clock_span: Option<Span>,
    /// How often the case's trigger must write, if it has one.
    trigger_writes: Option<u64>,
    /// For each extension, the time from sending it to the deadline that it replaced.
    extensions: Vec<Span>,
    /// A confirmed write with an idempotency key, and when it was confirmed.
    keyed_write: Option<(Request, u64)>,
    /// The writes and their outcomes, for the report.
    history: Vec<String>,
}

impl Record {
    fn new(item: Item) -> Self {
        Self {
            item,
            states: vec![State::default()],
            clock_span: None,
            trigger_writes: None,
            extensions: Vec::new(),
            keyed_write: None,
            history: Vec::new(),
        }
    }
}

/// The results of all cases.
#[derive(Debug, Default)]
pub struct Cases {
    /// Each running case holds it shared, and a checkpoint holds it exclusively.
    running: RwLock<()>,
    results: Mutex<Results>,
}

#[derive(Debug, Default)]
struct Results {
    started: u64,
    /// The cases since the last checkpoint.
    records: Vec<Record>,
    /// Keyed writes of the previous generation, whose keys have been deleted since.
    earlier_writes: Vec<(Request, u64)>,
    /// Requests that may have stored an idempotency key.
    attempts: u64,
    situations: Counts,
    by_type: Tally,
}

impl Cases {
    /// Runs one case after another until `stop` is set.
    pub fn run(&self, fleet: &Fleet, family: Family, mut rng: Chance, pause: Duration, stop: &AtomicBool) {
        loop {
            let running = self.running.read().unwrap_or_else(PoisonError::into_inner);
            // Checked under the lock, so that no case starts after the last checkpoint.
            if stop.load(Ordering::Relaxed) {
                return;
            }
            let name = {
                let mut results = self.results();
                results.started += 1;
                format!("{}{}.item", prefix(fleet.generation()), results.started)
            };
            let record = match family {
                Family::Ttl => ttl::run(fleet, &mut rng, name),
                Family::Retry => retry::run(fleet, &mut rng, name),
            };
            let mut results = self.results();
            record.item.type_names().for_each(|name| count(&mut results.by_type, name, family.name()));
            results.records.push(record);
            drop((results, running));
            let until = Instant::now() + pause;
            while Instant::now() < until && !stop.load(Ordering::Relaxed) {
                thread::sleep(PAUSE.min(until.saturating_duration_since(Instant::now())));
            }
        }
    }

    /// Waits for the running cases, and starts no more until the guard is dropped.
    pub fn suspend(&self) -> RwLockWriteGuard<'_, ()> {
        self.running.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the cases of the generation that has ended.
    pub fn next_generation(&self) {
        let mut results = self.results();
        let records = std::mem::take(&mut results.records);
        results.earlier_writes = records.into_iter().filter_map(|record| record.keyed_write).collect();
    }

    /// Counts one occurrence of a situation for the report.
    pub fn count(&self, situation: &'static str) {
        self.results().situations.add(situation, 1);
    }

    /// How often each situation occurred, and the number of cases by type and family.
    pub fn counts(&self) -> (Counts, Tally) {
        let results = self.results();
        (results.situations.clone(), results.by_type.clone())
    }

    /// The most entries that the cases' idempotency keys can take in a store.
    pub fn idempotency_entries(&self) -> u64 {
        ENTRIES_PER_ATTEMPT * self.results().attempts
    }

    fn results(&self) -> MutexGuard<'_, Results> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
