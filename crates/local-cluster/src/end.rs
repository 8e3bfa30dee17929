//! Stops replicas: individually when they are idle or their lifetime ends, and all together when
//! the cluster shuts down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dayfly_cli::text::counted;
use dayfly_engine::{Chance, Ended, Phase, Replica, Report};
use dayfly_server::metrics::Status;
use tokio::task::JoinSet;

use super::platform::{LocalPlatform, State};
use super::slot::{Slot, Verdict};

const LOOK: Duration = Duration::from_millis(50);
/// A gap this long between two polls means that the process or the machine was paused.
const STILL: Duration = Duration::from_secs(1);
/// Extra lifetime granted after a pause, so that the replicas can reconnect before any is killed.
const REST: Duration = Duration::from_secs(5);
/// The maximum lifetime, as a multiple of the mean.
const LIFE_MAX: f64 = 3.0;

impl LocalPlatform {
    pub(crate) fn life(&self, chance: &mut Chance) -> Option<Duration> {
        let mean_life = self.settings.mortality.and_then(|mortality| mortality.mean_life);
        mean_life.map(|mean| life(mean, chance.next_f64()))
    }

    /// Kills idle and expired replicas until the platform is closed. It never calls into a replica.
    pub async fn reap(self: Arc<Self>) {
        let Some(mortality) = self.settings.mortality else { return };
        let mut last = std::time::Instant::now();
        loop {
            tokio::time::sleep(LOOK).await;
            let now = std::time::Instant::now();
            let since = now - std::mem::replace(&mut last, now);
            let mut state = self.lock();
            if since > STILL {
                state.prolong_lives(since + REST);
            }
            if state.closed {
                return;
            }
            for (name, verdict) in state.due(now, mortality.idle) {
                state.end(&name, verdict);
            }
        }
    }

    /// Shuts the cluster down gracefully, and returns a message for each failure.
    ///
    /// No more replicas are started. The running ones save their state, publish their pending
    /// writes and leave the cluster, and are given time for as long as the disk and the broker make
    /// progress.
    pub async fn close(&self) -> Vec<String> {
        let replicas: Vec<Replica> = {
            let mut state = self.lock();
            state.closed = true;
            // Dropping the senders notifies the queued requests of the shutdown.
            state.queue.clear();
            // A replica that is still loading has no new data, so killing it loses nothing.
            state.slots.values().filter(|slot| !slot.is_able).for_each(|slot| slot.replica.kill());
            state.slots.values().filter(|slot| slot.is_able).map(|slot| slot.replica.clone()).collect()
        };
        let farewells: JoinSet<_> = replicas.into_iter().map(farewell).collect();
        let mut failures: Vec<String> = farewells.join_all().await.into_iter().flatten().collect();
        failures.sort_unstable();
        failures
    }

    /// Describes what a shutdown is still waiting for, or returns `None` if all replicas have
    /// stopped.
    pub fn left_to_do(&self) -> Option<String> {
        let living = self.living();
        let unsent: usize = living.iter().map(|(_, report)| report.unsent_writes).sum();
        let sending =
            if unsent > 0 { format!("; {} not sent yet", counted(unsent as u64, "write")) } else { String::new() };
        let replicas = counted(living.len() as u64, "replica");
        let storing = if self.settings.stores() { "to save state and " } else { "" };
        let doing = format!("{storing}to send pending writes");
        (!living.is_empty()).then(|| format!("waiting for {replicas} {doing}{sending}"))
    }

    /// Describes the data that would be lost if the process exited now, or returns `None` if no
    /// loss is known.
    pub async fn given_up(&self) -> Option<String> {
        // Both sources are needed: the report counts unsent writes only once a replica starts to
        // leave, and a replica that is saving does not respond to status requests.
        let statuses: BTreeMap<String, Status> = self.statuses().await.into_iter().collect();
        let (stores, is_leaving) = (self.settings.stores(), self.lock().closed);
        let (mut unstored, mut unsent) = (0, 0);
        for (name, report) in self.living() {
            unstored += usize::from(stores && !(is_leaving && report.stored_whole));
            unsent += statuses.get(&name).map_or(report.unsent_writes as u64, |status| status.unsettled);
        }
        let mut given_up = Vec::new();
        if unstored > 0 {
            given_up.push(format!(
                "not saved: changes on {} since the last checkpoint",
                counted(unstored as u64, "replica")
            ));
        }
        if unsent > 0 {
            given_up.push(format!("not sent: {}", counted(unsent, "write")));
        }
        (!given_up.is_empty()).then(|| given_up.join("; "))
    }

    fn living(&self) -> Vec<(String, Report)> {
        let reports = self.replicas().into_iter().map(|replica| (replica.name().to_owned(), replica.report()));
        reports.filter(|(_, report)| !matches!(report.phase, Phase::Ended(_))).collect()
    }
}

impl State {
    /// Postpones all kill and idle deadlines, so that a process pause does not count against them.
    fn prolong_lives(&mut self, by: Duration) {
        for slot in self.slots.values_mut() {
            for at in [&mut slot.dies_at, &mut slot.frozen_since].into_iter().flatten() {
                *at += by;
            }
        }
    }

    fn due(&mut self, now: std::time::Instant, idle: Duration) -> Vec<(String, Verdict)> {
        let verdict = |slot: &mut Slot| {
            slot.look(now);
            let is_idle = slot.frozen_since.is_some_and(|since| now.saturating_duration_since(since) >= idle);
            match slot.dies_at {
                // An expired replica is killed even while it is handling requests.
                Some(at) if at <= now => Some(Verdict::Killed),
                // A frozen replica with a pending request is about to wake, so it is not idle.
                Some(_) | None => (is_idle && slot.under_way == 0 && slot.is_able).then_some(Verdict::Reclaimed),
            }
        };
        let living = self.slots.iter_mut().filter(|(_, slot)| slot.verdict.is_none());
        living.filter_map(|(name, slot)| Some((name.clone(), verdict(slot)?))).collect()
    }

    /// Kills a replica, unless it is complete and no other complete replica is awake.
    ///
    /// In that case it lives until another replica has bootstrapped from it. Frozen replicas do not
    /// count, because their inboxes may have overflowed since they froze.
    fn end(&mut self, name: &str, verdict: Verdict) {
        let is_complete = |slot: &Slot| slot.verdict.is_none() && slot.is_complete();
        let is_needed = self.slots.get(name).is_some_and(is_complete)
            && !self.slots.iter().any(|(other, slot)| other != name && slot.is_awake() && is_complete(slot));
        let Some(slot) = self.slots.get_mut(name).filter(|_| !is_needed) else { return };
        slot.verdict = Some(verdict);
        // Stop assigning requests to this replica.
        self.free.remove(&slot.used);
        slot.replica.kill();
    }
}

/// Makes a replica leave the cluster gracefully. Returns an error message if that fails.
async fn farewell(replica: Replica) -> Option<String> {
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

/// Maps a uniform sample in `[0, 1)` to an exponentially distributed lifetime, capped at
/// [`LIFE_MAX`] times the mean.
fn life(mean: Duration, chance: f64) -> Duration {
    mean.mul_f64((-(1.0 - chance).ln()).min(LIFE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lives_have_their_mean_and_their_bound() {
        let mean = Duration::from_secs(10);
        let mut chance = Chance::new(1);
        let lives: Vec<f64> = (0..10_000).map(|_| life(mean, chance.next_f64()).as_secs_f64()).collect();
        let average = lives.iter().sum::<f64>() / lives.len() as f64;
        // Capping at three times the mean lowers the average by a factor of 1 - e^-3.
        assert!((9.2..9.8).contains(&average), "{average}");
        assert!(lives.iter().all(|life| (0.0..=30.0).contains(life)));
        assert!(lives.contains(&30.0));
    }
}
