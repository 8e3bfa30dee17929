//! The keeper, which maintains each region's replica count in a local cluster and ensures that the
//! data passes from old replicas to new ones.
//!
//! It uses only information available to a scheduled job on a real serverless platform: which
//! replicas it started, how long each has been frozen, and the `GET /v1/status` of the awake ones.
//! Its rules are:
//!
//! 1. A region below its target gets new replicas, which stay awake until they have bootstrapped.
//! 2. [`LocalKeeperPolicy::awake_min`] bootstrapped replicas stay awake, for new ones to copy from.
//! 3. Frozen replicas are woken in turn, so they read their queues and are not killed as idle.
//! 4. An old replica is no longer woken once others have bootstrapped, so it is killed as idle.
//!
//! Rule 3 takes the longest-frozen replica first, and reaches each within
//! [`LocalKeeperPolicy::wake_within`]. The database survives as long as one bootstrapped replica
//! does, whether awake or frozen.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::platform::LocalPlatform;
use super::stats::RosterEntry;

/// Settings for the keeper.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LocalKeeperPolicy {
    /// The approximate interval at which each frozen replica is woken.
    pub wake_within: Duration,
    /// The minimum number of fully bootstrapped replicas to keep awake, so that new replicas can
    /// copy the database from them.
    pub awake_min: usize,
    /// The age at which a replica is no longer woken, so that the platform reclaims it.
    pub renew_age: Duration,
}

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The longest time for which a bootstrapping replica is kept awake.
const BOOTSTRAP_MAX: Duration = Duration::from_secs(60);
/// A region replaces at most `1 / RENEWED_AT_ONCE` of its replicas (rounded up) at a time.
const RENEWED_AT_ONCE: usize = 4;

/// Starts and wakes replicas, so that the database outlives each of them.
pub struct LocalKeeper {
    platform: Arc<LocalPlatform>,
    /// When to wake frozen replicas. With `None`, no replica is woken, and lost replicas are only
    /// replaced.
    policy: Option<LocalKeeperPolicy>,
    /// The replicas that have reported that they finished bootstrapping.
    complete: BTreeSet<String>,
    /// The old replicas that are deliberately left frozen, so that the platform reclaims them as
    /// idle.
    retired: BTreeSet<String>,
    /// For each region, the fractional remainder from the last calculation of how many replicas to
    /// wake. It is carried over to the next calculation.
    due: Vec<f64>,
    last_round: Instant,
}

impl LocalKeeper {
    /// Creates the scheduler that keeps the platform's replicas alive. `policy` is `None` if
    /// replicas are never frozen.
    pub fn new(platform: Arc<LocalPlatform>, policy: Option<LocalKeeperPolicy>) -> Self {
        let due = vec![0.0; platform.settings.regions.len()];
        Self { platform, policy, complete: BTreeSet::new(), retired: BTreeSet::new(), due, last_round: Instant::now() }
    }

    /// Runs until the task is aborted.
    pub async fn keep(mut self) {
        loop {
            tokio::select! {
                () = tokio::time::sleep(ROUND_INTERVAL) => {}
                () = self.platform.changed.notified() => {}
            }
            self.round().await;
        }
    }

    async fn round(&mut self) {
        let roster = self.platform.roster();
        if let Some(policy) = self.policy {
            self.complete
                .extend(self.platform.statuses().await.into_iter().filter(|(_, s)| s.complete).map(|(name, _)| name));
            let is_alive = |name: &String| roster.iter().any(|entry| entry.name == *name);
            self.complete.retain(is_alive);
            self.retired.retain(is_alive);
            self.retire(&roster, policy);
            self.wake(&roster, policy).await;
        }
        self.start_missing(&roster);
    }

    /// Stops waking the oldest replica of each region once it reaches `renew_age`, so that the
    /// platform kills it as idle. Requires that enough other replicas hold the whole database.
    fn retire(&mut self, roster: &[RosterEntry], policy: LocalKeeperPolicy) {
        for (region, wanted) in self.platform.settings.regions.iter().enumerate() {
            let here = || roster.iter().filter(move |entry| entry.region == region);
            let retired = here().filter(|entry| self.retired.contains(&entry.name)).count();
            let oldest = here()
                .filter(|entry| entry.age >= policy.renew_age && !self.retired.contains(&entry.name))
                .max_by_key(|entry| entry.age);
            let Some(oldest) = oldest.filter(|_| retired < wanted.number.div_ceil(RENEWED_AT_ONCE)) else { continue };
            let others = self.complete.iter().filter(|name| !self.retired.contains(*name) && **name != oldest.name);
            if others.count() >= policy.awake_min {
                self.retired.insert(oldest.name.clone());
            }
        }
    }

    /// Wakes three groups of frozen replicas: those that are still bootstrapping, enough
    /// bootstrapped ones to have `awake_min` awake, and those that have been frozen the longest.
    async fn wake(&mut self, roster: &[RosterEntry], policy: LocalKeeperPolicy) {
        let mut wake: BTreeSet<&str> = BTreeSet::new();
        let kept = || roster.iter().filter(|entry| !self.retired.contains(&entry.name));
        for entry in kept() {
            let incomplete = !self.complete.contains(&entry.name) && entry.age < BOOTSTRAP_MAX;
            if incomplete && entry.frozen_for.is_some() {
                wake.insert(&entry.name);
            }
        }
        let is_complete = |entry: &&RosterEntry| self.complete.contains(&entry.name);
        // Include old replicas that are being replaced, since new replicas can copy the database
        // from them while they are awake.
        let awake = roster.iter().filter(is_complete).filter(|entry| entry.frozen_for.is_none()).count();
        let longest_frozen = |mut entries: Vec<&'_ RosterEntry>| -> Vec<String> {
            entries.retain(|entry| entry.frozen_for.is_some());
            entries.sort_by_key(|entry| std::cmp::Reverse(entry.frozen_for));
            entries.into_iter().map(|entry| entry.name.clone()).collect()
        };
        let mut chosen: Vec<String> = Vec::new();
        let frozen = longest_frozen(kept().filter(is_complete).collect());
        chosen.extend(frozen.into_iter().take(policy.awake_min.saturating_sub(awake)));
        // No bootstrapped replica is awake or about to be. Wake any replica, even one that is being
        // phased out, so that new replicas have a peer to copy the database from.
        if awake == 0 && chosen.is_empty() {
            let complete: Vec<&RosterEntry> = roster.iter().filter(is_complete).collect();
            let candidates = if complete.is_empty() { roster.iter().collect() } else { complete };
            chosen.extend(longest_frozen(candidates).into_iter().take(1));
        }
        let passed = std::mem::replace(&mut self.last_round, Instant::now()).elapsed();
        for (region, wanted) in self.platform.settings.regions.iter().enumerate() {
            let pace = wanted.number as f64 / policy.wake_within.as_secs_f64();
            // Wake `pace` replicas per second. Carry only the fractional remainder over to the next
            // call, so that the count does not pile up while there is no frozen replica to wake.
            let due = (self.due[region] + passed.as_secs_f64() * pace).min(wanted.number as f64);
            self.due[region] = due.fract();
            let frozen = longest_frozen(kept().filter(|entry| entry.region == region).collect());
            chosen.extend(frozen.into_iter().take(due as usize));
        }
        wake.extend(chosen.iter().map(String::as_str));
        let mut woken = JoinSet::new();
        for name in wake {
            let (platform, name) = (Arc::clone(&self.platform), name.to_owned());
            woken.spawn(async move { platform.wake(&name).await });
        }
        woken.join_all().await;
    }

    /// Starts replicas in regions that are below their target count. Starts run in the background,
    /// and a failed one is retried on the next call.
    fn start_missing(&self, roster: &[RosterEntry]) {
        for (region, wanted) in self.platform.settings.regions.iter().enumerate() {
            let stays = |entry: &&RosterEntry| !entry.is_overdue && !self.retired.contains(&entry.name);
            let here = roster.iter().filter(|entry| entry.region == region).filter(stays);
            let missing = wanted.number.saturating_sub(here.count() + self.platform.lock().starting[region]);
            for _ in 0..missing {
                let start = self.platform.start(region, false);
                tokio::spawn(async move {
                    if let Err(error) = start.await {
                        warn!("a replica could not be started: {error}");
                    }
                });
            }
        }
    }
}
