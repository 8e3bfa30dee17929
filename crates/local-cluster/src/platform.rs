//! An in-process emulation of a serverless platform: its configuration and shared state.
//!
//! Dispatching, starting, waking and stopping replicas are implemented in the sibling modules.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dayfly_engine::world::system_now_ms;
use dayfly_engine::{Broker, Chance, Ended, Lease, Phase, Replica, ReplicaOptions, Report, Runtime, Vault};
use dayfly_server::Refusal;
use dayfly_server::metrics::{self, Answers, Status};
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{error, warn};

use super::census::{Census, Entry, Traffic};
use super::estate::Estate;
use super::slot::{Slot, Verdict};

/// The configuration of a local cluster.
#[derive(Clone)]
pub struct Settings {
    /// The options common to all replicas. The name, region and zone are set per replica.
    pub options: ReplicaOptions,
    /// The regions that the replicas are labeled with.
    pub regions: Vec<Region>,
    /// Whether the cluster is known to be new, so that the first replica can skip bootstrapping.
    pub founds: bool,
    /// A possibly empty tag before the number in each replica name, which keeps names unique on a
    /// shared broker.
    pub name_mark: String,
    /// The maximum number of concurrent requests per replica.
    pub concurrency: usize,
    /// When the platform kills replicas, or `None` if it never does.
    pub mortality: Option<Mortality>,
    /// The maximum number of replicas. Below it, another is started whenever all are busy.
    pub replicas_max: usize,
    /// The maximum number of requests that may wait for a replica.
    pub queue_max: usize,
    /// Seeds the random lifetimes.
    pub seed: u64,
    /// The data directory, if state is stored on disk.
    pub estate: Option<Arc<Estate>>,
}

impl Settings {
    /// Returns whether state is saved to a directory or a bucket.
    pub fn stores(&self) -> bool {
        self.estate.is_some() || self.options.stores()
    }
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
pub struct Mortality {
    /// How long a replica may stay frozen before it is reclaimed.
    pub idle: Duration,
    /// The mean of the random lifetime, which is capped at three times the mean. `None` disables
    /// random kills.
    pub mean_life: Option<Duration>,
}

const STATUS_MAX: Duration = Duration::from_millis(500);

/// Owns the replicas of a local cluster.
pub struct LocalPlatform {
    pub(crate) settings: Settings,
    pub(crate) runtime: Runtime,
    pub(crate) broker: Arc<dyn Broker>,
    /// The runtime that runs the replicas. It is separate from the HTTP runtime, so that a long
    /// call into a component does not stall connections.
    pub(crate) replicas: Handle,
    state: Mutex<State>,
    /// The counters of client requests and operations.
    pub traffic: Traffic,
    pub(crate) answers: Answers,
    pub(crate) changed: Notify,
}

pub(crate) struct State {
    pub(crate) slots: BTreeMap<String, Slot>,
    /// The replicas that can accept a request, keyed by their `used` value.
    pub(crate) free: BTreeMap<i64, String>,
    /// The requests waiting for a replica, keyed by ticket number in arrival order.
    pub(crate) queue: BTreeMap<u64, Asker>,
    /// The last ticket number that was issued.
    pub(crate) places: u64,
    /// The number of replicas per region that are starting and have no slot yet.
    pub(crate) starting: Vec<usize>,
    /// The last `used` value assigned after a request. Counts up from zero.
    pub(crate) uses: i64,
    /// The last `used` value assigned to a new replica. Counts down from zero.
    pub(crate) unused: i64,
    pub(crate) names: u64,
    pub(crate) chance: Chance,
    pub(crate) counted: Census,
    /// When the first replica began starting, or `None` once it serves requests.
    pub(crate) founding_since: Option<Instant>,
    /// Whether all initial replicas have started. Until then, none is started on demand.
    pub(crate) founded: bool,
    /// Set at shutdown, after which no replica is started.
    pub(crate) closed: bool,
}

impl LocalPlatform {
    /// Creates a platform without replicas. [`Self::found`] starts them.
    pub fn new(runtime: Runtime, broker: Arc<dyn Broker>, replicas: Handle, settings: Settings) -> Arc<Self> {
        let state = State {
            slots: BTreeMap::new(),
            free: BTreeMap::new(),
            queue: BTreeMap::new(),
            places: 0,
            starting: vec![0; settings.regions.len()],
            uses: 0,
            unused: 0,
            names: 0,
            chance: Chance::new(settings.seed),
            counted: Census::default(),
            founding_since: Some(Instant::now()),
            founded: false,
            closed: false,
        };
        Arc::new(Self {
            settings,
            runtime,
            broker,
            replicas,
            state: Mutex::new(state),
            traffic: Traffic::default(),
            answers: Answers::default(),
            changed: Notify::new(),
        })
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        // Ignoring poisoning is safe, because no code panics between related updates of the state.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn vault(&self, options: &ReplicaOptions) -> Option<Arc<dyn Vault>> {
        let (estate, name) = (Arc::clone(self.settings.estate.as_ref()?), options.config.name.clone()?);
        let vault = tokio::task::spawn_blocking(move || estate.vault(&name)).await.ok()?;
        Some(Arc::new(vault))
    }

    /// Records whether an awake replica is complete, so that this is still known when it is frozen.
    pub(crate) fn note_report(self: &Arc<Self>, name: &str, report: &Report) {
        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(name) else { return };
        let was_complete = slot.complete;
        match report.phase {
            Phase::Awake { .. } => slot.complete = report.complete,
            // A frozen replica keeps its last value, and `remove_stopped` handles stopped replicas.
            Phase::Frozen | Phase::Ended(_) => {}
        }
        let has_changed = slot.complete != was_complete;
        drop(state);
        // Queued requests may be waiting for a complete replica.
        if has_changed {
            self.dispatch();
        }
    }

    /// Removes a stopped replica from the platform, updates the statistics and notifies the keeper.
    pub(crate) fn bury(self: &Arc<Self>, name: &str, ended: &Ended) {
        let mut state = self.lock();
        let Some(slot) = state.slots.remove(name) else { return };
        state.free.remove(&slot.used);
        // Dropping their senders fails the requests that were queued for this replica.
        state.queue.retain(|_, asker| asker.name.as_deref() != Some(name));
        let counted = &mut state.counted;
        match (slot.verdict, ended) {
            (Some(Verdict::Killed), _) => counted.killed += 1,
            (Some(Verdict::Reclaimed), _) => counted.reclaimed += 1,
            (None, Ended::Left) => {}
            (None, Ended::Killed | Ended::Lost(_) | Ended::Refused(_)) => {
                counted.lost += 1;
                error!(replica = name, "replica lost: {ended}");
            }
        }
        // Use the replicas' live reports, as the reaper does, because the cached flags may lag.
        let was_last = slot.complete && !state.slots.values().any(Slot::is_complete) && !state.closed;
        state.counted.complete_losses += u64::from(was_last);
        if state.slots.is_empty() && !state.closed {
            state.counted.extinctions += 1;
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
        // The freed slot may allow another replica to start.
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

    pub(crate) fn roster(&self) -> Vec<Entry> {
        let now = std::time::Instant::now();
        let mut state = self.lock();
        let living = state.slots.iter_mut().filter(|(_, slot)| slot.verdict.is_none());
        let entry = |(name, slot): (&String, &mut Slot)| {
            slot.look(now);
            let frozen_for = slot.frozen_since.map(|since| now.saturating_duration_since(since));
            Entry {
                name: name.clone(),
                region: slot.region,
                age: now.saturating_duration_since(slot.born),
                frozen_for,
                is_overdue: slot.dies_at.is_some_and(|at| at <= now),
            }
        };
        living.map(entry).collect()
    }

    pub(crate) fn census(&self) -> Census {
        let state = self.lock();
        let awake = state.slots.values().filter(|slot| slot.is_awake()).count();
        let dormant = state.slots.len() - awake;
        let complete = state.slots.values().filter(|slot| slot.complete).count();
        Census { awake, dormant, complete, ..state.counted }
    }

    /// Queries `GET /v1/status` on all awake replicas, without waking any or extending their awake
    /// periods.
    pub async fn statuses(&self) -> Vec<(String, Status)> {
        let awake: Vec<Replica> = {
            let state = self.lock();
            state.slots.values().filter(|slot| slot.is_awake()).map(|slot| slot.replica.clone()).collect()
        };
        let mut asked = JoinSet::new();
        for replica in awake {
            asked.spawn(async move {
                Some((replica.name().to_owned(), metrics::status_within(&replica, STATUS_MAX).await?))
            });
        }
        asked.join_all().await.into_iter().flatten().collect()
    }

    pub(crate) fn replicas(&self) -> Vec<Replica> {
        self.lock().slots.values().map(|slot| slot.replica.clone()).collect()
    }
}

/// A request that is queued for a replica.
pub struct Asker {
    /// The requested replica, or `None` for any.
    pub name: Option<String>,
    /// Delivers the permit. It is dropped if the replica stops or the cluster shuts down.
    pub(crate) tell: oneshot::Sender<Result<Turn, Refusal>>,
}

impl Asker {
    pub fn refuse(self, refusal: Refusal) {
        // The send fails only if the client has already disconnected.
        let _ = self.tell.send(Err(refusal));
    }
}

/// A permit to send one request to a replica. Dropping it passes the capacity to the next request.
pub(crate) struct Turn {
    pub(crate) platform: Arc<LocalPlatform>,
    pub(crate) replica: Replica,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.platform.lock().release(self.replica.name());
        self.platform.dispatch();
    }
}
