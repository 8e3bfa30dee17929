//! What happened in a run, in its order: without that a failure cannot be understood, since processes never meet the same
//! moment twice.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use serde::Serialize;

use super::finding::{Finding, Kind};

/// Something that happened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// Milliseconds since the run began.
    pub at_ms: u64,
    /// What.
    pub told: String,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8.3} s  {}", self.at_ms as f64 / 1e3, self.told)
    }
}

/// Events and findings of a run.
#[derive(Debug)]
pub struct Diary {
    begun: Instant,
    pages: Mutex<(Vec<Event>, Vec<Finding>)>,
}

impl Diary {
    /// An empty one of a run that began then.
    pub fn new(begun: Instant) -> Self {
        Self { begun, pages: Mutex::default() }
    }

    /// Milliseconds since the run began.
    pub fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    /// Writes down what happened now.
    pub fn tell(&self, told: impl Into<String>) {
        let event = Event { at_ms: self.now_ms(), told: told.into() };
        self.lock().0.push(event);
    }

    /// Writes down what is not as it must be.
    pub fn found(&self, kind: Kind, about: &str, told: impl Into<String>) {
        let told = told.into();
        self.tell(format!("FOUND {about}: {told}"));
        let second = self.begun.elapsed().as_secs();
        self.lock().1.push(Finding { kind, about: about.to_owned(), told, at: String::new(), second });
    }

    /// All that happened.
    pub fn events(&self) -> Vec<Event> {
        self.lock().0.clone()
    }

    /// All that was found.
    pub fn findings(&self) -> Vec<Finding> {
        self.lock().1.clone()
    }

    fn lock(&self) -> MutexGuard<'_, (Vec<Event>, Vec<Finding>)> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
