//! Starts replicas: the initial set of a new cluster, and later ones on demand.

use std::sync::Arc;
use std::time::Duration;

use dayfly_engine::{Cause, Ended, Lost, Phase, Replica, ReplicaOptions, SERVED_MS, StartError, SystemWorld};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::platform::{LocalPlatform, LocalPlatformState, Region};
use super::slot::ReplicaSlot;

const STARTS_AT_ONCE: usize = 32;
/// How long the first replica may take to start before waiting clients are notified of the delay.
pub const STARTUP_NOTICE_DELAY: Duration = Duration::from_secs(2);
/// How long to wait for initial replicas to finish bootstrapping, as a multiple of the bootstrap
/// timeout. If they take longer, they must be copying a large database, and startup continues.
const BOOTSTRAP_WAIT_FACTOR: u32 = 3;

/// A replica start in progress. It is counted in `LocalPlatformState::starting` until the replica
/// is registered or this value is dropped.
pub(crate) struct PendingReplicaStart {
    platform: Arc<LocalPlatform>,
    region: usize,
    options: ReplicaOptions,
    is_enrolled: bool,
}

impl Drop for PendingReplicaStart {
    fn drop(&mut self) {
        if !self.is_enrolled {
            self.platform.lock().starting[self.region] -= 1;
        }
    }
}

impl LocalPlatform {
    /// Starts the cluster's initial replicas.
    ///
    /// The first replica starts alone, and skips bootstrapping unless remote peers may exist. It
    /// loads all stored state before the others start, because they bootstrap from it.
    pub async fn start_cluster(self: &Arc<Self>) -> Result<(), StartError> {
        let regions: Vec<usize> = self
            .settings
            .regions
            .iter()
            .enumerate()
            .flat_map(|(region, Region { number, .. })| std::iter::repeat_n(region, *number))
            .collect();
        let Some((founder, others)) = regions.split_first() else { return Ok(()) };
        if let Some(founder) = self.start(*founder, self.settings.is_new_cluster).await? {
            self.await_founder(&founder).await?;
        }
        self.lock().starting_since = None;
        for some in others.chunks(STARTS_AT_ONCE) {
            let mut starts = JoinSet::new();
            for region in some {
                starts.spawn(self.start(*region, false));
            }
            for started in starts.join_all().await {
                started?;
            }
        }
        // A replica rejects writes with an idempotency key until it has bootstrapped.
        self.await_bootstrap(&self.replicas()).await;
        let mut state = self.lock();
        state.is_started = true;
        // Start the countdowns to the random kills only now, so that a slow startup does not
        // shorten the replicas' lives.
        let LocalPlatformState { slots, rng, .. } = &mut *state;
        slots.values_mut().for_each(|slot| slot.set_lifetime(self.lifetime(rng)));
        drop(state);
        self.dispatch();
        Ok(())
    }

    /// Waits for a limited time until none of `replicas` is bootstrapping.
    async fn await_bootstrap(&self, replicas: &[Replica]) {
        let limit = Duration::from_millis(self.settings.options.config.bootstrap_ms.into()) * BOOTSTRAP_WAIT_FACTOR;
        let all = async {
            for replica in replicas {
                let _ = replica.watch().wait_for(|it| it.complete || matches!(it.phase, Phase::Ended(_))).await;
            }
        };
        let _ = timeout(limit, all).await;
    }

    async fn await_founder(&self, founder: &Replica) -> Result<(), StartError> {
        if self.settings.options.stores() {
            // Without the stored state, the other replicas would found an empty database.
            let _ = founder.watch().wait_for(|it| !it.recovering || matches!(it.phase, Phase::Ended(_))).await;
            self.await_bootstrap(std::slice::from_ref(founder)).await;
        }
        match founder.report().phase {
            Phase::Ended(Ended::Lost(lost)) => Err(StartError::Instance(lost)),
            Phase::Ended(Ended::Refused(error)) => Err(StartError::Broker(error)),
            Phase::Ended(Ended::Killed | Ended::Left) | Phase::Awake { .. } | Phase::Frozen => Ok(()),
        }
    }

    /// Returns when the first replica began starting, or `None` once it serves requests.
    pub fn starting_since(&self) -> Option<Instant> {
        self.lock().starting_since
    }

    /// Explains what the first replica is waiting for.
    pub fn starting_reason(&self) -> &'static str {
        match self.settings.options.stores() {
            true => "the stored state is still being loaded",
            false => "the first replica is still starting",
        }
    }

    /// Starts a replica in a region and wakes it, so that it bootstraps.
    ///
    /// The future resolves once the replica has loaded the stored state, or to `None` if the
    /// platform was closed meanwhile. Dropping the future does not cancel the start.
    pub fn start(
        self: &Arc<Self>,
        region: usize,
        founder: bool,
    ) -> impl Future<Output = Result<Option<Replica>, StartError>> + Send + use<> {
        let start = self.begin(&mut self.lock(), region, founder);
        let running = self.replicas.spawn(start.run());
        // The task does not panic, so a join error means that the runtime is shutting down.
        async move {
            running.await.unwrap_or_else(|error| {
                let lost = Lost { cause: Cause::NotStarted, detail: error.to_string() };
                Err(StartError::Instance(lost))
            })
        }
    }

    fn begin(self: &Arc<Self>, state: &mut LocalPlatformState, region: usize, founder: bool) -> PendingReplicaStart {
        let mut options = self.settings.options.clone();
        state.names += 1;
        state.starting[region] += 1;
        let config = &mut options.config;
        config.region = self.settings.regions[region].name.clone();
        config.zone = if state.names % 2 == 1 { "a" } else { "b" }.to_owned();
        config.name = Some(format!("{}-{}{}", config.region, self.settings.name_tag, state.names));
        if founder {
            config.bootstrap_ms = 0;
        } else if state.slots.values().any(|slot| slot.complete) {
            // Another replica in this process has the whole database. It may be frozen or busy, so
            // give it more time to respond to the new replica's bootstrap request.
            config.bootstrap_ms = SERVED_MS;
        }
        PendingReplicaStart { platform: Arc::clone(self), region, options, is_enrolled: false }
    }

    /// Prepares as many replica starts as the queued requests need, up to the replica limit.
    pub(crate) fn begin_for_queue(self: &Arc<Self>, state: &mut LocalPlatformState) -> Vec<PendingReplicaStart> {
        let room = self.settings.replicas_max.saturating_sub(state.slots.len() + state.starting.iter().sum::<usize>());
        if room == 0 || !state.is_started || !state.free.is_empty() || state.queue.is_empty() {
            return Vec::new();
        }
        let needed =
            state.waiting_for_any().div_ceil(self.settings.concurrency).saturating_sub(state.pending_replicas());
        let begin = |_| {
            let region = self.neediest_region(state);
            self.begin(state, region, false)
        };
        (0..needed.min(room)).map(begin).collect()
    }
}

impl PendingReplicaStart {
    pub(crate) async fn run(mut self) -> Result<Option<Replica>, StartError> {
        let platform = Arc::clone(&self.platform);
        let options = self.options.clone();
        let replica = Replica::start(&platform.runtime, Arc::clone(&platform.broker), SystemWorld, options).await?;
        if !self.enroll(&replica) {
            replica.kill();
            return Ok(None);
        }
        let name = replica.name().to_owned();
        tokio::spawn(Arc::clone(&platform).follow(replica.clone()));
        platform.wake(&name).await;
        // Wait until the replica first wakes, which happens only after it has loaded the stored
        // state. If it stops instead, the task spawned above calls `remove_stopped`.
        let _ = replica.watch().wait_for(|report| report.wakes > 0 || matches!(report.phase, Phase::Ended(_))).await;
        platform.admit(&name);
        platform.dispatch();
        Ok(Some(replica))
    }

    fn enroll(&mut self, replica: &Replica) -> bool {
        let mut state = self.platform.lock();
        if state.closed {
            return false;
        }
        state.starting[self.region] -= 1;
        self.is_enrolled = true;
        state.stats.started += 1;
        state.unused -= 1;
        // `used` orders replicas by most recent use. A negative value ranks the new replica behind
        // all that have served a request.
        let mut slot = ReplicaSlot::new(replica.clone(), self.region, state.unused);
        if state.is_started {
            slot.set_lifetime(self.platform.lifetime(&mut state.rng));
        }
        state.slots.insert(replica.name().to_owned(), slot);
        true
    }
}

impl LocalPlatform {
    /// Notes each report of a replica, and removes the replica once it has stopped.
    async fn follow(self: Arc<Self>, replica: Replica) {
        let mut reports = replica.news();
        loop {
            let report = reports.borrow_and_update().clone();
            self.note_report(replica.name(), &report);
            if matches!(report.phase, Phase::Ended(_)) || reports.changed().await.is_err() {
                return self.remove_stopped(replica.name(), &replica.ended().await);
            }
        }
    }

    fn admit(&self, name: &str) {
        let mut state = self.lock();
        if let Some(slot) = state.slots.get_mut(name).filter(|slot| slot.kill_reason.is_none()) {
            slot.is_ready = true;
            let used = slot.used;
            state.free.insert(used, name.to_owned());
        }
    }
}

impl LocalPlatformState {
    /// Returns the number of replicas that are starting or still loading.
    pub(crate) fn pending_replicas(&self) -> usize {
        self.starting.iter().sum::<usize>() + self.slots.values().filter(|slot| !slot.is_ready).count()
    }
}
