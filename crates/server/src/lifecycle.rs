//! Logs the lifecycle events of replicas, and derives readiness from their reports.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use dayfly_engine::{CheckpointError, Ended, Phase, Replica, Report};
use tracing::{error, info, warn};

use crate::Readiness;

/// The maximum number of unreadable files that are logged individually.
const UNREAD_LOGGED_MAX: usize = 10;

/// Deduplicates storage errors across the process. Its replicas usually share a disk, so each
/// problem is logged once instead of once per replica.
static STORAGE_LOG: Mutex<StorageLogState> = Mutex::new(StorageLogState::new());

struct StorageLogState {
    /// The cause of the last logged save failure, or `None` if saving has recovered since.
    logged: Option<String>,
    /// The awake replicas whose last save failed.
    failing: BTreeSet<String>,
    /// The errors about unreadable files that were already logged.
    unread: BTreeSet<String>,
}

impl StorageLogState {
    const fn new() -> Self {
        Self { logged: None, failing: BTreeSet::new(), unread: BTreeSet::new() }
    }

    /// Returns the load errors that have not been logged yet. Every new replica encounters the same
    /// unreadable files.
    fn note_unread<'a>(&mut self, unread: &'a [CheckpointError]) -> Vec<&'a CheckpointError> {
        unread.iter().filter(|error| self.unread.insert(error.0.clone())).collect()
    }

    /// Records the outcome of a replica's save, and returns whether it should be logged.
    fn note(&mut self, replica: &str, outcome: &Result<(), CheckpointError>) -> bool {
        let Err(error) = outcome else {
            self.failing.remove(replica);
            return self.failing.is_empty() && self.logged.take().is_some();
        };
        self.failing.insert(replica.to_owned());
        // Compare only the cause, because the path before it differs for each replica.
        let reason = error.0.rsplit(": ").next().unwrap_or_default();
        self.logged.replace(reason.to_owned()).is_none_or(|logged| logged != reason)
    }
}

/// Returns a not-ready status if the last save failed on every awake replica that has tried one.
pub fn unstored(reports: &[Report]) -> Option<Readiness> {
    let mut outcomes = reports.iter().filter(|report| is_awake(report)).filter_map(|report| report.stored.as_ref());
    let reason = outcomes.next()?.as_ref().err()?;
    // Report a failure only if every save failed. Each replica holds the whole database, so one
    // successful save is enough.
    let code = outcomes.all(Result::is_err).then_some("not_stored")?;
    Some(Readiness::NotReady { code, message: format!("writes cannot be saved: {}", reason.0) })
}

/// Returns a not-ready status if the broker blocks publishing for every connected replica.
pub fn blocked(reports: &[Report]) -> Option<Readiness> {
    let mut connected = reports.iter().filter(|report| report.connected);
    let reason = connected.next()?.blocked.as_ref()?;
    let code = connected.all(|report| report.blocked.is_some()).then_some("blocked")?;
    Some(Readiness::NotReady { code, message: format!("the broker is not accepting messages: {reason}") })
}

/// Formats the reason for a missing broker connection as a `: reason` suffix, or returns an empty
/// string.
pub fn reason(report: &Report) -> String {
    report.unlinked.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
}

fn is_awake(report: &Report) -> bool {
    matches!(report.phase, Phase::Awake { .. })
}

/// Logs a replica's lifecycle events until it stops, and passes each of its status reports to
/// `on_report`.
pub async fn follow(replica: Replica, mut on_report: impl FnMut(&Report)) {
    let name = replica.name().to_owned();
    let mut reports = replica.news();
    // Drop the replica handle, or this task would keep the replica alive.
    drop(replica);
    let mut last = Report { connected: true, ..Report::default() };
    loop {
        let report = reports.borrow_and_update().clone();
        log_changes(&name, &last, &report);
        on_report(&report);
        if matches!(report.phase, Phase::Ended(_)) {
            return;
        }
        last = report;
        if reports.changed().await.is_err() {
            return;
        }
    }
}

fn log_changes(replica: &str, last: &Report, now: &Report) {
    log_storage_changes(replica, last, now);
    match &now.phase {
        // Log nothing for a graceful shutdown, because the code that requested the shutdown logs
        // it.
        Phase::Ended(Ended::Left) => return,
        Phase::Ended(ended) => {
            info!(replica, "stopped: {ended}");
            return;
        }
        Phase::Awake { .. } if !is_awake(last) && now.wakes <= 1 => info!(replica, "started"),
        Phase::Awake { .. } | Phase::Frozen => {}
    }
    if now.freeze_gaps > last.freeze_gaps {
        // The report contains only the longest pause so far, so the length of this pause is known
        // only if that maximum has grown.
        if now.freeze_gap_ms_max > last.freeze_gap_ms_max {
            info!(replica, "the process was paused for {:.1} s", now.freeze_gap_ms_max as f64 / 1_000.0);
        } else {
            info!(replica, "the process was paused");
        }
    }
    if let Some(bytes) = now.log_cut_at.filter(|_| now.log_cut_at != last.log_cut_at) {
        warn!(
            replica,
            "the broker truncated the broker log to {} KiB, below its configured size, so part of the database may \
             be lost: a policy that matches all queues (max-length-bytes, max-age) also applies to the log",
            bytes >> 10
        );
    }
    // A frozen replica is expected to be disconnected, so only log connection changes while awake.
    if is_awake(now) {
        if last.connected && !now.connected {
            warn!(replica, "lost the connection to the broker; reconnecting{}", reason(now));
        } else if !last.connected && now.connected && is_awake(last) {
            info!(replica, "reconnected");
        } else if !now.connected && now.unlinked.is_some() && now.unlinked != last.unlinked {
            warn!(replica, "still not connected to the broker{}", reason(now));
        }
        match (&last.blocked, &now.blocked) {
            (None, Some(reason)) => {
                warn!(replica, "the broker is not accepting messages, so writes cannot be confirmed: {reason}")
            }
            (Some(_), None) if now.connected => info!(replica, "the broker is accepting messages again"),
            _ => {}
        }
        if now.complete && !last.complete && now.wakes <= 1 {
            info!(replica, "complete");
        }
    }
}

/// Logs load and save errors once, and again when their cause changes or saving recovers.
fn log_storage_changes(replica: &str, last: &Report, now: &Report) {
    let mut storage_log = STORAGE_LOG.lock().unwrap_or_else(PoisonError::into_inner);
    if now.unread != last.unread {
        let unread = storage_log.note_unread(&now.unread);
        for error in unread.iter().take(UNREAD_LOGGED_MAX) {
            warn!(replica, "{error}");
        }
        if unread.len() > UNREAD_LOGGED_MAX {
            warn!(replica, "stored state: {} more files could not be loaded", unread.len() - UNREAD_LOGGED_MAX);
        }
    }
    let attempted = now.stored.as_ref().filter(|_| now.stored != last.stored);
    match attempted.filter(|outcome| storage_log.note(replica, outcome)) {
        Some(Err(CheckpointError(reason))) => {
            error!(replica, "state cannot be saved, and is only in memory until a save succeeds: {reason}");
        }
        Some(Ok(())) => warn!(replica, "state is being saved again"),
        None => {}
    }
    if !is_awake(now) {
        // Remove a frozen replica from `failing`, because it does not retry its save. Recovery is
        // logged only when `failing` is empty, so the replica would otherwise suppress that
        // message.
        storage_log.failing.remove(replica);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn save_errors_are_logged_once_per_cause() {
        let mut storage_log = StorageLogState::new();
        let failed = |path: &str, reason: &str| Err(CheckpointError(format!("{path} cannot be written: {reason}")));
        assert!(!storage_log.note("a", &Ok(())));
        assert!(storage_log.note("a", &failed("d/a", "No space left on device")));
        assert!(!storage_log.note("b", &failed("d/b", "No space left on device")));
        assert!(storage_log.note("b", &failed("d/b", "Read-only file system")));
        // Recovery is logged only once every failing replica has saved successfully.
        assert!(!storage_log.note("b", &Ok(())));
        assert!(storage_log.note("a", &Ok(())));
        assert!(!storage_log.note("a", &Ok(())));
    }

    #[test]
    fn unreadable_files_are_logged_once() {
        let mut storage_log = StorageLogState::new();
        let [x, y] = ["x", "y"].map(|path| CheckpointError(format!("{path} is broken")));
        assert_eq!(storage_log.note_unread(std::slice::from_ref(&x)), [&x]);
        assert_eq!(storage_log.note_unread(&[x, y.clone()]), [&y]);
    }
}
