//! How replicas end: those whose time has come, and all of them when the cluster does.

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
/// A look that comes so late shows that the process, or the machine, stood still.
const STILL: Duration = Duration::from_secs(1);
/// After that nobody dies for so long: first the replicas have to find each other again.
const REST: Duration = Duration::from_secs(5);
/// A life lasts at most so many times the mean.
const LIFE_MAX: f64 = 3.0;

impl LocalPlatform {
    pub(crate) fn life(&self, chance: &mut Chance) -> Option<Duration> {
        let mean_life = self.settings.mortality.and_then(|mortality| mortality.mean_life);
        mean_life.map(|mean| life(mean, chance.next_f64()))
    }

    /// Ends replicas whose time has come, until the platform is closed. It asks nobody.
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

    /// Ends the cluster: nothing is started any more, and the replicas store what they hold, send what they have
    /// written and say farewell, for as long as disk and broker get on with it. Gives what went wrong.
    pub async fn close(&self) -> Vec<String> {
        let replicas: Vec<Replica> = {
            let mut state = self.lock();
            state.closed = true;
            // Whoever waits hears from the dropped channel that the cluster is ending.
            state.queue.clear();
            // One that still loads what was stored has nothing new, and what is stored stays.
            state.slots.values().filter(|slot| !slot.is_able).for_each(|slot| slot.replica.kill());
            state.slots.values().filter(|slot| slot.is_able).map(|slot| slot.replica.clone()).collect()
        };
        let farewells: JoinSet<_> = replicas.into_iter().map(farewell).collect();
        let mut failures: Vec<String> = farewells.join_all().await.into_iter().flatten().collect();
        failures.sort_unstable();
        failures
    }

    /// What a cluster that is ending waits for; none: for nothing.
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

    /// What is lost if the process ends now; none: nothing that is known.
    pub async fn given_up(&self) -> Option<String> {
        // One that has not begun to leave has not counted its writes; one that is storing does not answer.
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
    /// Time that passed for nobody counts for no life.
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
                // Wherever it is, and whoever waits for it.
                Some(at) if at <= now => Some(Verdict::Killed),
                // One that has a request is about to wake.
                Some(_) | None => (is_idle && slot.under_way == 0 && slot.is_able).then_some(Verdict::Reclaimed),
            }
        };
        let living = self.slots.iter_mut().filter(|(_, slot)| slot.verdict.is_none());
        living.filter_map(|(name, slot)| Some((name.clone(), verdict(slot)?))).collect()
    }

    /// Ends a replica, unless nobody else who is awake has the whole database: then it lives on until another has been
    /// filled from it, however long that takes. One that is frozen does not count: its inbox may have been too small for
    /// what was written since.
    fn end(&mut self, name: &str, verdict: Verdict) {
        let is_complete = |slot: &Slot| slot.verdict.is_none() && slot.is_complete();
        let is_needed = self.slots.get(name).is_some_and(is_complete)
            && !self.slots.iter().any(|(other, slot)| other != name && slot.is_awake() && is_complete(slot));
        let Some(slot) = self.slots.get_mut(name).filter(|_| !is_needed) else { return };
        slot.verdict = Some(verdict);
        // It gets no request any more.
        self.free.remove(&slot.used);
        slot.replica.kill();
    }
}

/// Has a replica leave. Gives what went wrong.
async fn farewell(replica: Replica) -> Option<String> {
    let (name, has_left) = (replica.name(), replica.leave().await);
    let report = replica.report();
    match report.stored {
        _ if !has_left => match replica.ended().await {
            // The platform's doing, just before.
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

/// How long a replica lives, for a chance from 0 to below 1: each moment is as deadly as any other, up to [`LIFE_MAX`].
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
        // Cut at three times the mean, the average is 1 - e^-3 of it.
        assert!((9.2..9.8).contains(&average), "{average}");
        assert!(lives.iter().all(|life| (0.0..=30.0).contains(life)));
        assert!(lives.contains(&30.0));
    }
}
