//! Logs the lifecycle events of replicas, and derives readiness from their reports.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use dayfly_engine::{Ended, Phase, Replica, Report, VaultError};
use tracing::{error, info, warn};

use crate::Readiness;

/// The maximum number of unreadable files that are logged individually.
const UNREAD_TOLD: usize = 10;

/// Deduplicates storage errors across the process. Its replicas usually share a disk, so each
/// problem is logged once instead of once per replica.
static STORING: Mutex<Storing> = Mutex::new(Storing::new());

struct Storing {
    /// The cause of the last logged save failure, or `None` if saving has recovered since.
    told: Option<String>,
    /// The awake replicas whose last save failed.
    failing: BTreeSet<String>,
    /// The errors about unreadable files that were already logged.
    unread: BTreeSet<String>,
}

impl Storing {
    const fn new() -> Self {
        Self { told: None, failing: BTreeSet::new(), unread: BTreeSet::new() }
    }

    /// Returns the load errors that have not been logged yet. Every new replica encounters the same
    /// unreadable files.
    fn note_unread<'a>(&mut self, unread: &'a [VaultError]) -> Vec<&'a VaultError> {
        unread.iter().filter(|error| self.unread.insert(error.0.clone())).collect()
    }

    /// Records the outcome of a replica's save, and returns whether it should be logged.
    fn note(&mut self, replica: &str, outcome: &Result<(), VaultError>) -> bool {
        let Err(error) = outcome else {
            self.failing.remove(replica);
            return self.failing.is_empty() && self.told.take().is_some();
        };
        self.failing.insert(replica.to_owned());
        // Compare only the cause, because the path before it differs for each replica.
        let reason = error.0.rsplit(": ").next().unwrap_or_default();
        self.told.replace(reason.to_owned()).is_none_or(|told| told != reason)
    }
}

/// Returns a not-ready status if the last save failed on every awake replica that has tried one.
pub fn unstored(reports: &[Report]) -> Option<Readiness> {
    let mut outcomes = reports.iter().filter(|report| is_awake(report)).filter_map(|report| report.stored.as_ref());
    let reason = outcomes.next()?.as_ref().err()?;
    // One successful save is enough, since every replica holds the whole database.
    let code = outcomes.all(Result::is_err).then_some("not_stored")?;
    Some(Readiness::NotReady { code, message: format!("writes cannot be saved: {}", reason.0) })
}

/// Returns a not-ready status if the broker blocks publishing for every connected replica.
pub fn blocked(reports: &[Report]) -> Option<Readiness> {
    let mut linked = reports.iter().filter(|report| report.connected);
    let reason = linked.next()?.blocked.as_ref()?;
    let code = linked.all(|report| report.blocked.is_some()).then_some("blocked")?;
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

/// Logs a replica's lifecycle events until it stops, and passes each report to `on_report`.
pub async fn follow(replica: Replica, mut hear: impl FnMut(&Report)) {
    let name = replica.name().to_owned();
    let mut reports = replica.news();
    // Holding the handle would keep the replica alive.
    drop(replica);
    let mut last = Report { connected: true, ..Report::default() };
    loop {
        let report = reports.borrow_and_update().clone();
        tell(&name, &last, &report);
        hear(&report);
        if matches!(report.phase, Phase::Ended(_)) {
            return;
        }
        last = report;
        if reports.changed().await.is_err() {
            return;
        }
    }
}

fn tell(replica: &str, last: &Report, now: &Report) {
    tell_stored(replica, last, now);
    match &now.phase {
        // The caller that requested the graceful shutdown logs it.
        Phase::Ended(Ended::Left) => return,
        Phase::Ended(ended) => {
            info!(replica, "stopped: {ended}");
            return;
        }
        Phase::Awake { .. } if !is_awake(last) && now.wakes <= 1 => info!(replica, "started"),
        Phase::Awake { .. } | Phase::Frozen => {}
    }
    if now.freeze_gaps > last.freeze_gaps {
        // Only the maximum is reported, so the pause's length is known only if it set a new
        // maximum.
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
fn tell_stored(replica: &str, last: &Report, now: &Report) {
    let mut storing = STORING.lock().unwrap_or_else(PoisonError::into_inner);
    if now.unread != last.unread {
        let unread = storing.note_unread(&now.unread);
        for error in unread.iter().take(UNREAD_TOLD) {
            warn!(replica, "{error}");
        }
        if unread.len() > UNREAD_TOLD {
            warn!(replica, "stored state: {} more files could not be loaded", unread.len() - UNREAD_TOLD);
        }
    }
    let attempted = now.stored.as_ref().filter(|_| now.stored != last.stored);
    match attempted.filter(|outcome| storing.note(replica, outcome)) {
        Some(Err(VaultError(reason))) => {
            error!(replica, "state cannot be saved, and is only in memory until a save succeeds: {reason}");
        }
        Some(Ok(())) => warn!(replica, "state is being saved again"),
        None => {}
    }
    if !is_awake(now) {
        // A frozen replica does not retry, so it must not hold back the recovery message.
        storing.failing.remove(replica);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn why_nothing_can_be_stored_is_told_once_for_all_replicas_and_again_when_it_changes() {
        let mut storing = Storing::new();
        let failed = |path: &str, reason: &str| Err(VaultError(format!("{path} cannot be written: {reason}")));
        assert!(!storing.note("a", &Ok(())));
        assert!(storing.note("a", &failed("d/a", "No space left on device")));
        assert!(!storing.note("b", &failed("d/b", "No space left on device")));
        assert!(storing.note("b", &failed("d/b", "Read-only file system")));
        // Recovery is logged only once every failing replica has saved successfully.
        assert!(!storing.note("b", &Ok(())));
        assert!(storing.note("a", &Ok(())));
        assert!(!storing.note("a", &Ok(())));
    }

    #[test]
    fn what_could_not_be_read_is_told_once_for_all_replicas() {
        let mut storing = Storing::new();
        let [x, y] = ["x", "y"].map(|path| VaultError(format!("{path} is broken")));
        assert_eq!(storing.note_unread(std::slice::from_ref(&x)), [&x]);
        assert_eq!(storing.note_unread(&[x, y.clone()]), [&y]);
    }
}
