//! An in-process emulation of a serverless platform: its configuration and shared state.
//!
//! Dispatching, starting, waking and stopping replicas are implemented in the sibling modules.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dayfly_engine::world::system_now_ms;
use dayfly_engine::{Broker, BrokerError, Ended, Lease, Phase, Replica, ReplicaOptions, Report, Rng, Runtime};
use dayfly_server::HttpServerError;
use dayfly_server::metrics::{self, ResponseCounts, StatusMetrics};
use tokio::runtime::Handle;
use tokio::sync::{Notify, SetOnce, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{error, warn};

use super::slot::{KillReason, ReplicaSlot};
use super::stats::{ClientTrafficCounters, ClusterStats, RosterEntry};

/// The configuration of a local cluster.
#[derive(Clone)]
pub struct LocalClusterSettings {
    /// The options common to all replicas. The name, region and zone are set per replica.
    pub options: ReplicaOptions,
    /// The regions that the replicas are labeled with.
    pub regions: Vec<Region>,
    /// Whether the cluster is known to be new, so that the first replica can skip bootstrapping.
    pub is_new_cluster: bool,
    /// A possibly empty tag before the number in each replica name, which keeps names unique on a
    /// shared broker.
    pub name_tag: String,
    /// The maximum number of concurrent requests per replica.
    pub concurrency: usize,
    /// When the platform kills replicas, or `None` if it never does.
    pub kill_policy: Option<KillPolicy>,
    /// The maximum number of replicas. Below it, another is started whenever all are busy.
    pub replicas_max: usize,
    /// The maximum number of requests that may wait for a replica.
    pub queue_max: usize,
    /// Seeds the random lifetimes.
    pub seed: u64,
}

/// A group of replicas with the same region label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// The region's label.
    pub name: String,
    /// The target number of replicas in the region.
    pub number: usize,
}

/// The conditions under which the platform kills a replica.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct KillPolicy {
    /// How long a replica may stay frozen before it is reclaimed.
    pub idle: Duration,
    /// The mean of the random lifetime, which is capped at three times the mean. `None` disables
    /// random kills.
    pub mean_life: Option<Duration>,
}

const STATUS_MAX: Duration = Duration::from_millis(500);

/// Owns the replicas of a local cluster.
pub struct LocalPlatform {
    pub(crate) settings: LocalClusterSettings,
    pub(crate) runtime: Runtime,
    pub(crate) broker: Arc<dyn Broker>,
    /// The runtime that runs the replicas. It is separate from the HTTP runtime, so that a long
    /// call into a component does not stall connections.
    pub(crate) replicas: Handle,
    state: Mutex<LocalPlatformState>,
    /// The counters of client requests and operations.
    pub traffic: ClientTrafficCounters,
    pub(crate) response_counts: ResponseCounts,
    pub(crate) changed: Notify,
    /// Why the bucket of a bucket-only cluster can no longer be used.
    pub bucket_failure: SetOnce<BrokerError>,
}

pub(crate) struct LocalPlatformState {
    pub(crate) slots: BTreeMap<String, ReplicaSlot>,
    /// The names of the replicas that can accept a request, keyed by their most-recently-used rank
    /// (`ReplicaSlot::used`).
    pub(crate) free: BTreeMap<i64, String>,
    /// The requests waiting for a replica, keyed by ticket number in arrival order.
    pub(crate) queue: BTreeMap<u64, QueuedRequest>,
    /// The last ticket number that was issued.
    pub(crate) last_ticket: u64,
    /// The number of replicas per region that are starting and are not in `slots` yet.
    pub(crate) starting: Vec<usize>,
    /// A counter that orders replicas by their last use. It is incremented after each request, and
    /// its value becomes that replica's `ReplicaSlot::used`.
    pub(crate) uses: i64,
    /// The source of the most-recently-used rank (`ReplicaSlot::used`) of new replicas. It counts
    /// down from zero, so that they rank below every replica that has served a request.
    pub(crate) unused: i64,
    pub(crate) names: u64,
    pub(crate) rng: Rng,
    pub(crate) stats: ClusterStats,
    /// When the first replica began starting, or `None` once it serves requests.
    pub(crate) starting_since: Option<Instant>,
    /// Whether all initial replicas have started. Until then, none is started on demand.
    pub(crate) is_started: bool,
    /// Set at shutdown, after which no replica is started.
    pub(crate) closed: bool,
}

impl LocalPlatform {
    /// Creates a platform without replicas. Call `start_cluster` to start them.
    pub fn new(
        runtime: Runtime,
        broker: Arc<dyn Broker>,
        replicas: Handle,
        settings: LocalClusterSettings,
    ) -> Arc<Self> {
        let state = LocalPlatformState {
            slots: BTreeMap::new(),
            free: BTreeMap::new(),
            queue: BTreeMap::new(),
            last_ticket: 0,
            starting: vec![0; settings.regions.len()],
            uses: 0,
            unused: 0,
            names: 0,
            rng: Rng::new(settings.seed),
            stats: ClusterStats::default(),
            starting_since: Some(Instant::now()),
            is_started: false,
            closed: false,
        };
        Arc::new(Self {
            settings,
            runtime,
            broker,
            replicas,
            state: Mutex::new(state),
            traffic: ClientTrafficCounters::default(),
            response_counts: ResponseCounts::default(),
            changed: Notify::new(),
            bucket_failure: SetOnce::new(),
        })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, LocalPlatformState> {
        // Ignoring poisoning is safe, because no code panics between related updates of the state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Caches whether an awake replica has finished bootstrapping, so that this is still known
    /// while the replica is frozen.
    pub(crate) fn note_report(self: &Arc<Self>, name: &str, report: &Report) {
        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(name) else { return };
        let was_complete = slot.complete;
        match report.phase {
            Phase::Awake { .. } => slot.complete = report.complete,
            // Keep the value of `complete` from when the replica was last awake. Stopped replicas
            // are handled by `remove_stopped`.
            Phase::Frozen | Phase::Ended(_) => {}
        }
        let has_changed = slot.complete != was_complete;
        drop(state);
        // Queued requests may be waiting for a replica to finish bootstrapping, so dispatch again.
        if has_changed {
            self.dispatch();
        }
    }

    /// Removes a stopped replica from the platform, updates the statistics and notifies the
    /// scheduler that starts replacements.
    pub(crate) fn remove_stopped(self: &Arc<Self>, name: &str, ended: &Ended) {
        let mut state = self.lock();
        let Some(slot) = state.slots.remove(name) else { return };
        state.free.remove(&slot.used);
        // Dropping their senders fails the requests that were queued for this replica.
        state.queue.retain(|_, waiter| waiter.name.as_deref() != Some(name));
        let stats = &mut state.stats;
        match (slot.kill_reason, ended) {
            (Some(KillReason::Killed), _) => stats.killed += 1,
            (Some(KillReason::Reclaimed), _) => stats.reclaimed += 1,
            (None, Ended::Left) => {}
            (None, Ended::Killed | Ended::Lost(_) | Ended::Refused(_)) => {
                stats.lost += 1;
                error!(replica = name, "replica lost: {ended}");
            }
        }
        if let (Ended::Refused(error), Some(_)) = (ended, self.broker.bucket()) {
            // The first failure is kept.
            let _ = self.bucket_failure.set(error.clone());
        }
        let may_lose_data = !state.closed && self.broker.bucket().is_none();
        // Check whether this was the last replica with the whole database. For the other replicas,
        // `is_complete` reads the current status, because their cached `complete` flags may be
        // stale.
        let was_last = slot.complete && !state.slots.values().any(ReplicaSlot::is_complete) && may_lose_data;
        state.stats.complete_losses += u64::from(was_last);
        if state.slots.is_empty() && !state.closed {
            state.stats.extinctions += 1;
        }
        let left = state.slots.len();
        drop(state);
        if was_last {
            warn!(
                replica = name,
                "the last complete replica is gone: data that the remaining {left} had not received is lost, unless \
                 it is in a checkpoint or the broker log"
            );
        }
        self.changed.notify_one();
        // There is now one replica fewer, so the replica limit may allow another to start.
        self.dispatch();
    }

    pub(crate) async fn wake(&self, name: &str) -> bool {
        let Lease::Invoked { awake_ms, .. } = self.settings.options.lease else { return true };
        let replica = self.lock().slots.get(name).map(|slot| slot.replica.clone());
        match replica {
            Some(replica) => replica.wake(system_now_ms() + awake_ms).await,
            None => false,
        }
    }

    pub(crate) fn roster(&self) -> Vec<RosterEntry> {
        let now = std::time::Instant::now();
        let mut state = self.lock();
        let living = state.slots.iter_mut().filter(|(_, slot)| slot.kill_reason.is_none());
        let entry = |(name, slot): (&String, &mut ReplicaSlot)| {
            slot.update_frozen_since(now);
            let frozen_for = slot.frozen_since.map(|since| now.saturating_duration_since(since));
            RosterEntry {
                name: name.clone(),
                region: slot.region,
                age: now.saturating_duration_since(slot.started_at),
                frozen_for,
                is_overdue: slot.dies_at.is_some_and(|at| at <= now),
            }
        };
        living.map(entry).collect()
    }

    pub(crate) fn stats(&self) -> ClusterStats {
        let state = self.lock();
        let awake = state.slots.values().filter(|slot| slot.is_awake()).count();
        let dormant = state.slots.len() - awake;
        let complete = state.slots.values().filter(|slot| slot.complete).count();
        ClusterStats { awake, dormant, complete, ..state.stats }
    }

    /// Queries `GET /v1/status` on all awake replicas, without waking any or keeping them awake for
    /// longer.
    pub async fn statuses(&self) -> Vec<(String, StatusMetrics)> {
        let awake: Vec<Replica> = {
            let state = self.lock();
            state.slots.values().filter(|slot| slot.is_awake()).map(|slot| slot.replica.clone()).collect()
        };
        let mut queries = JoinSet::new();
        for replica in awake {
            queries.spawn(async move {
                Some((replica.name().to_owned(), metrics::status_within(&replica, STATUS_MAX).await?))
            });
        }
        queries.join_all().await.into_iter().flatten().collect()
    }

    pub(crate) fn replicas(&self) -> Vec<Replica> {
        self.lock().slots.values().map(|slot| slot.replica.clone()).collect()
    }
}

/// A request that is queued for a replica.
pub struct QueuedRequest {
    /// The requested replica, or `None` for any.
    pub name: Option<String>,
    /// Sends the waiting request its permit to use a replica. The sender is dropped if the
    /// requested replica stops or the cluster shuts down.
    pub(crate) sender: oneshot::Sender<Result<ReplicaPermit, HttpServerError>>,
}

impl QueuedRequest {
    pub fn reject(self, error: HttpServerError) {
        // The send fails only if the client has already disconnected.
        let _ = self.sender.send(Err(error));
    }
}

/// A permit to send one request to a replica. Dropping it lets the next queued request use that
/// replica.
pub(crate) struct ReplicaPermit {
    pub(crate) platform: Arc<LocalPlatform>,
    pub(crate) replica: Replica,
}

impl Drop for ReplicaPermit {
    fn drop(&mut self) {
        self.platform.lock().release(self.replica.name());
        self.platform.dispatch();
    }
}
