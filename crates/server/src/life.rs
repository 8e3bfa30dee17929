//! What happens in a replica's life, for the logs and for those who ask whether all is well.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use dayfly_engine::{Ended, Phase, Replica, Report, VaultError};
use tracing::{error, info, warn};

use crate::Readiness;

/// Of what could not be read, so much is told one by one.
const UNREAD_TOLD: usize = 10;

/// What the logs say of storing. The replicas of a process come and go, and mostly share a disk: what is wrong with it is
/// told once for all of them.
static STORING: Mutex<Storing> = Mutex::new(Storing::new());

struct Storing {
    /// Why the last one that was told of failed; none if storing goes well since.
    told: Option<String>,
    /// The replicas that are awake and failed the last time.
    failing: BTreeSet<String>,
    /// What was told of files that could not be taken in.
    unread: BTreeSet<String>,
}

impl Storing {
    const fn new() -> Self {
        Self { told: None, failing: BTreeSet::new(), unread: BTreeSet::new() }
    }

    /// Takes in what a replica could not read. Gives what of it is to be told: each one that starts finds it again.
    fn note_unread<'a>(&mut self, unread: &'a [VaultError]) -> Vec<&'a VaultError> {
        unread.iter().filter(|error| self.unread.insert(error.0.clone())).collect()
    }

    /// Takes in what became of a replica's attempt. Whether that is to be told.
    fn note(&mut self, replica: &str, outcome: &Result<(), VaultError>) -> bool {
        let Err(error) = outcome else {
            self.failing.remove(replica);
            return self.failing.is_empty() && self.told.take().is_some();
        };
        self.failing.insert(replica.to_owned());
        // Before it stands the path, and each replica has a folder of its own.
        let reason = error.0.rsplit(": ").next().unwrap_or_default();
        self.told.replace(reason.to_owned()).is_none_or(|told| told != reason)
    }
}

/// Why requests had better go elsewhere, if none of these replicas could store its state the last time that it tried.
pub fn unstored(reports: &[Report]) -> Option<Readiness> {
    let mut outcomes = reports.iter().filter(|report| is_awake(report)).filter_map(|report| report.stored.as_ref());
    let reason = outcomes.next()?.as_ref().err()?;
    // Where one stores, there is what all have.
    let code = outcomes.all(Result::is_err).then_some("not_stored")?;
    Some(Readiness::NotReady { code, message: format!("writes cannot be saved: {}", reason.0) })
}

/// The same, if the broker takes no messages from any of them that has a link to it.
pub fn blocked(reports: &[Report]) -> Option<Readiness> {
    let mut linked = reports.iter().filter(|report| report.connected);
    let reason = linked.next()?.blocked.as_ref()?;
    let code = linked.all(|report| report.blocked.is_some()).then_some("blocked")?;
    Some(Readiness::NotReady { code, message: format!("the broker is not accepting messages: {reason}") })
}

/// Why there is no link, as the end of a sentence.
pub fn reason(report: &Report) -> String {
    report.unlinked.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
}

fn is_awake(report: &Report) -> bool {
    matches!(report.phase, Phase::Awake { .. })
}

/// Follows a replica until it ends, telling the logs and whoever hears each of its reports.
pub async fn follow(replica: Replica, mut hear: impl FnMut(&Report)) {
    let name = replica.name().to_owned();
    let mut reports = replica.news();
    // Else it would keep alive what it watches.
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
        // Whoever had it leave says so.
        Phase::Ended(Ended::Left) => return,
        Phase::Ended(ended) => {
            info!(replica, "stopped: {ended}");
            return;
        }
        Phase::Awake { .. } if !is_awake(last) && now.wakes <= 1 => info!(replica, "started"),
        Phase::Awake { .. } | Phase::Frozen => {}
    }
    if now.freeze_gaps > last.freeze_gaps {
        // The longest is this one, if it became longer.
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
    // A frozen replica has no link and serves nobody, which is no news.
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

/// Each thing once, and again when it changes or ends.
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
        // It does not try again before it is woken.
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
        // One is not all.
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
