//! Stops replicas: individually when they are idle or their lifetime ends, and all together when
//! the cluster shuts down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dayfly_cli::text::counted;
use dayfly_engine::{Ended, Phase, Replica, Report, Rng};
use dayfly_server::metrics::StatusMetrics;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use super::platform::{LocalPlatform, LocalPlatformState};
use super::slot::{KillReason, ReplicaSlot};

const REAP_INTERVAL: Duration = Duration::from_millis(50);
/// A gap this long between two polls means that the process or the machine was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// Extra lifetime granted after a pause, so that the replicas can reconnect before any is killed.
const PAUSE_GRACE: Duration = Duration::from_secs(5);
/// How long the last replica waits at shutdown for the others to leave.
const LAST_REPLICA_DELAY_MAX: Duration = Duration::from_secs(4);
/// The maximum lifetime, as a multiple of the mean.
const LIFETIME_FACTOR_MAX: f64 = 3.0;

impl LocalPlatform {
    pub(crate) fn lifetime(&self, random: &mut Rng) -> Option<Duration> {
        let mean_life = self.settings.kill_policy.and_then(|mortality| mortality.mean_life);
        mean_life.map(|mean| lifetime(mean, random.next_f64()))
    }

    /// Kills replicas that have been frozen too long or have reached the end of their random
    /// lifetime. Runs until the platform is closed.
    pub async fn reap(self: Arc<Self>) {
        let Some(mortality) = self.settings.kill_policy else { return };
        let mut last = std::time::Instant::now();
        loop {
            tokio::time::sleep(REAP_INTERVAL).await;
            let now = std::time::Instant::now();
            let since = now - std::mem::replace(&mut last, now);
            let mut state = self.lock();
            if since > PAUSE_THRESHOLD {
                state.extend_lifetimes(since + PAUSE_GRACE);
            }
            if state.closed {
                return;
            }
            for (name, reason) in state.due(now, mortality.idle) {
                state.end(&name, reason);
            }
        }
    }

    /// Shuts the cluster down gracefully, and returns a message for each failure.
    ///
    /// No more replicas are started. The running ones save their state, publish their pending
    /// writes and leave the cluster, and are given time for as long as the disk and the broker make
    /// progress.
    pub async fn close(&self) -> Vec<String> {
        let mut replicas: Vec<Replica> = {
            let mut state = self.lock();
            state.closed = true;
            // Dropping the senders notifies the queued requests of the shutdown.
            state.queue.clear();
            // A replica that is still loading has no new data, so killing it loses nothing.
            state.slots.values().filter(|slot| !slot.is_ready).for_each(|slot| slot.replica.kill());
            state.slots.values().filter(|slot| slot.is_ready).map(|slot| slot.replica.clone()).collect()
        };
        // A replica serves other processes' new replicas only while it knows no other source for
        // them, so one must see the others leave first.
        let is_source = |report: Report| report.complete && matches!(report.phase, Phase::Awake { .. });
        let last = replicas.iter().position(|it| !self.settings.is_new_cluster && is_source(it.report()));
        let last = last.map(|at| replicas.swap_remove(at));
        let mut departures: JoinSet<_> = replicas.into_iter().map(leave_cluster).collect();
        let mut failures = Vec::new();
        if let Some(last) = last {
            let deadline = Instant::now() + LAST_REPLICA_DELAY_MAX;
            while let Ok(Some(departure)) = timeout_at(deadline, departures.join_next()).await {
                failures.extend(departure.unwrap_or_else(|error| Some(error.to_string())));
            }
            departures.spawn(leave_last(last));
        }
        failures.extend(departures.join_all().await.into_iter().flatten());
        failures.sort_unstable();
        failures
    }

    /// Describes what a shutdown is still waiting for, or returns `None` if all replicas have
    /// stopped.
    pub fn pending_shutdown_work(&self) -> Option<String> {
        let living = self.living();
        let unsent: usize = living.iter().map(|(_, report)| report.unsent_writes).sum();
        let sending =
            if unsent > 0 { format!("; {} not sent yet", counted(unsent as u64, "write")) } else { String::new() };
        let replicas = counted(living.len() as u64, "replica");
        let storing = if self.settings.options.stores() { "to save state and " } else { "" };
        let doing = format!("{storing}to send pending writes");
        (!living.is_empty()).then(|| format!("waiting for {replicas} {doing}{sending}"))
    }

    /// Describes the data that would be lost if the process exited now, or returns `None` if no
    /// loss is known.
    pub async fn data_at_risk(&self) -> Option<String> {
        // Count unsent writes by querying `/v1/status`, because a replica's `Report` includes them
        // only once shutdown has begun. Use the `Report` if the query fails, as it does while the
        // replica is saving.
        let statuses: BTreeMap<String, StatusMetrics> = self.statuses().await.into_iter().collect();
        let (stores, is_leaving) = (self.settings.options.stores(), self.lock().closed);
        let (mut unstored, mut unsent) = (0, 0);
        for (name, report) in self.living() {
            unstored += usize::from(stores && !(is_leaving && report.stored_whole));
            unsent += statuses.get(&name).map_or(report.unsent_writes as u64, |status| status.unsettled);
        }
        let mut data_at_risk = Vec::new();
        if unstored > 0 {
            data_at_risk.push(format!(
                "not saved: changes on {} since the last checkpoint",
                counted(unstored as u64, "replica")
            ));
        }
        if unsent > 0 {
            data_at_risk.push(format!("not sent: {}", counted(unsent, "write")));
        }
        (!data_at_risk.is_empty()).then(|| data_at_risk.join("; "))
    }

    fn living(&self) -> Vec<(String, Report)> {
        let reports = self.replicas().into_iter().map(|replica| (replica.name().to_owned(), replica.report()));
        reports.filter(|(_, report)| !matches!(report.phase, Phase::Ended(_))).collect()
    }
}

impl LocalPlatformState {
    /// Postpones all kill and idle deadlines, so that a process pause does not count against them.
    fn extend_lifetimes(&mut self, by: Duration) {
        for slot in self.slots.values_mut() {
            for at in [&mut slot.dies_at, &mut slot.frozen_since].into_iter().flatten() {
                *at += by;
            }
        }
    }

    fn due(&mut self, now: std::time::Instant, idle: Duration) -> Vec<(String, KillReason)> {
        let reason = |slot: &mut ReplicaSlot| {
            slot.update_frozen_since(now);
            let is_idle = slot.frozen_since.is_some_and(|since| now.saturating_duration_since(since) >= idle);
            match slot.dies_at {
                // A replica whose lifetime has ended is killed even while it is handling requests.
                Some(at) if at <= now => Some(KillReason::Killed),
                // A frozen replica with a pending request is about to wake, so it is not idle.
                Some(_) | None => (is_idle && slot.in_flight == 0 && slot.is_ready).then_some(KillReason::Reclaimed),
            }
        };
        let living = self.slots.iter_mut().filter(|(_, slot)| slot.kill_reason.is_none());
        living.filter_map(|(name, slot)| Some((name.clone(), reason(slot)?))).collect()
    }

    /// Kills a replica, unless it has the whole database and no other awake replica does.
    ///
    /// Such a replica is spared until another has copied the database from it. Frozen replicas do
    /// not count as copies, because their inboxes may have overflowed and dropped writes.
    fn end(&mut self, name: &str, reason: KillReason) {
        let is_complete = |slot: &ReplicaSlot| slot.kill_reason.is_none() && slot.is_complete();
        let is_needed = self.slots.get(name).is_some_and(is_complete)
            && !self.slots.iter().any(|(other, slot)| other != name && slot.is_awake() && is_complete(slot));
        let Some(slot) = self.slots.get_mut(name).filter(|_| !is_needed) else { return };
        slot.kill_reason = Some(reason);
        // Stop assigning requests to this replica.
        self.free.remove(&slot.used);
        slot.replica.kill();
    }
}

/// Makes a replica leave the cluster gracefully. Returns an error message if that fails.
async fn leave_cluster(replica: Replica) -> Option<String> {
    let (name, has_left) = (replica.name(), replica.leave().await);
    let report = replica.report();
    match report.stored {
        _ if !has_left => match replica.ended().await {
            // The platform killed the replica just before the shutdown, which is not a failure.
            Ended::Killed => None,
            ended => Some(format!("{name} did not shut down cleanly: {ended}")),
        },
        Some(Err(reason)) => Some(format!("{name} could not save its state: {}", reason.0)),
        Some(Ok(())) | None if report.unsent_writes > 0 && !report.stored_whole => {
            Some(format!("the broker did not accept {} from {name}", counted(report.unsent_writes as u64, "write")))
        }
        Some(Ok(())) | None => None,
    }
}

/// Like [`leave_cluster`], but also reports the peers that are left without a complete copy.
async fn leave_last(replica: Replica) -> Option<String> {
    let failure = leave_cluster(replica.clone()).await;
    let report = replica.report();
    failure.or_else(|| {
        let peers = counted(report.stranded_peers, "peer");
        (report.stranded_peers > 0 && !report.stored_whole)
            .then(|| format!("{peers} had not copied the data yet; no running replica has all of it"))
    })
}

/// Maps a uniform sample in `[0, 1)` to an exponentially distributed lifetime, capped at
/// [`LIFETIME_FACTOR_MAX`] times the mean.
fn lifetime(mean: Duration, random: f64) -> Duration {
    mean.mul_f64((-(1.0 - random).ln()).min(LIFETIME_FACTOR_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetimes_have_expected_mean_and_cap() {
        let mean = Duration::from_secs(10);
        let mut rng = Rng::new(1);
        let lifetimes: Vec<f64> = (0..10_000).map(|_| lifetime(mean, rng.next_f64()).as_secs_f64()).collect();
        let average = lifetimes.iter().sum::<f64>() / lifetimes.len() as f64;
        // Capping at three times the mean lowers the average by a factor of 1 - e^-3.
        assert!((9.2..9.8).contains(&average), "{average}");
        assert!(lifetimes.iter().all(|lifetime| (0.0..=30.0).contains(lifetime)));
        assert!(lifetimes.contains(&30.0));
    }
}
