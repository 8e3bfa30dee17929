//! Writes the replicas' messages to the log of the process.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use tracing::{error, info, warn};

/// How long a problem that one replica has logged is not logged for the others.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// The replicas of a process share their disk and broker, and so most of their problems.
static RECENT: Mutex<RecentProblems> = Mutex::new(RecentProblems(BTreeMap::new()));

/// The replica that has logged each message, and when. The keys omit all digits.
struct RecentProblems(BTreeMap<String, (String, Instant)>);

impl RecentProblems {
    /// Returns whether to log a message.
    fn note(&mut self, replica: &str, message: &str, now: Instant) -> bool {
        self.0.retain(|_, (_, at)| now < *at + REPEAT_AFTER);
        let key = message.replace(|it: char| it.is_ascii_digit(), "");
        self.0.entry(key).or_insert_with(|| (replica.to_owned(), now)).0 == replica
    }
}

pub(super) fn write(replica: &str, level: &str, message: &str) {
    match level {
        "info" => info!(replica, "{message}"),
        _ if !RECENT.lock().unwrap_or_else(PoisonError::into_inner).note(replica, message, Instant::now()) => {}
        "error" => error!(replica, "{message}"),
        _ => warn!(replica, "{message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_is_logged_for_one_replica_at_a_time() {
        let (mut recent, now) = (RecentProblems(BTreeMap::new()), Instant::now());
        assert!(recent.note("a", "the store is 81 % full", now));
        assert!(!recent.note("b", "the store is 82 % full", now));
        assert!(recent.note("b", "the disk is full", now));
        assert!(recent.note("a", "the store is 90 % full", now));
        assert!(recent.note("b", "the store is 90 % full", now + REPEAT_AFTER));
    }
}
