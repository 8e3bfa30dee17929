//! The platform: it has replicas, gives them requests as a serverless platform would, and ends them as one would.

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
    /// How replicas are run, but for what tells them apart.
    pub options: ReplicaOptions,
    /// Where the replicas claim to run.
    pub regions: Vec<Region>,
    /// Whether the first replica founds the cluster, since nobody can be there already.
    pub founds: bool,
    /// Stands in every name, before its number: on a broker that others use too, names must not be theirs. May be
    /// empty.
    pub name_mark: String,
    /// How many requests a replica answers at a time.
    pub concurrency: usize,
    /// How the platform ends them; none: it does not.
    pub mortality: Option<Mortality>,
    /// The most replicas at once. While all are busy and there are fewer, another is started.
    pub replicas_max: usize,
    /// The most requests that may wait for a replica.
    pub queue_max: usize,
    /// Seeds the random lifetimes.
    pub seed: u64,
    /// The folder where state is stored, if it is one.
    pub estate: Option<Arc<Estate>>,
}

impl Settings {
    /// Whether state is stored, in a folder or a bucket.
    pub fn stores(&self) -> bool {
        self.estate.is_some() || self.options.stores()
    }
}

/// A group of replicas with the same region label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    /// The label.
    pub name: String,
    /// How many replicas it should have.
    pub number: usize,
}

/// When the platform kills a replica.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Mortality {
    /// After so long without being woken.
    pub idle: Duration,
    /// At random, after so long on average, and three times that at most; none: never.
    pub mean_life: Option<Duration>,
}

const STATUS_MAX: Duration = Duration::from_millis(500);

/// Owns the replicas of a local cluster.
pub struct LocalPlatform {
    pub(crate) settings: Settings,
    pub(crate) runtime: Runtime,
    pub(crate) broker: Arc<dyn Broker>,
    /// Where replicas run: not where sockets are served, so that no long call keeps a connection waiting.
    pub(crate) replicas: Handle,
    state: Mutex<State>,
    /// Counts the requests of clients.
    pub traffic: Traffic,
    pub(crate) answers: Answers,
    pub(crate) changed: Notify,
}

pub(crate) struct State {
    pub(crate) slots: BTreeMap<String, Slot>,
    /// The replicas that can be given a request now, by their last use.
    pub(crate) free: BTreeMap<i64, String>,
    /// Who waits for a replica, first come first.
    pub(crate) queue: BTreeMap<u64, Asker>,
    /// The last place that was given in the queue.
    pub(crate) places: u64,
    /// How many replicas are being started and have no slot yet, by region.
    pub(crate) starting: Vec<usize>,
    /// The place in the order of the last use; positive.
    pub(crate) uses: i64,
    /// The place in the order of the last start; negative.
    pub(crate) unused: i64,
    pub(crate) names: u64,
    pub(crate) chance: Chance,
    pub(crate) counted: Census,
    /// Since when the first replica is being started; none once it answers.
    pub(crate) founding_since: Option<Instant>,
    /// All that the cluster begins with have been started. Before that none is started for a request.
    pub(crate) founded: bool,
    /// Nothing is started any more.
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
        // Nothing panics between two changes that belong together.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn vault(&self, options: &ReplicaOptions) -> Option<Arc<dyn Vault>> {
        let (estate, name) = (Arc::clone(self.settings.estate.as_ref()?), options.config.name.clone()?);
        let vault = tokio::task::spawn_blocking(move || estate.vault(&name)).await.ok()?;
        Some(Arc::new(vault))
    }

    // What replicas say of themselves.

    /// Keeps what is to be known of a replica when it is frozen.
    pub(crate) fn note_report(self: &Arc<Self>, name: &str, report: &Report) {
        let mut state = self.lock();
        let Some(slot) = state.slots.get_mut(name) else { return };
        let was_complete = slot.complete;
        match report.phase {
            Phase::Awake { .. } => slot.complete = report.complete,
            // What it was when it froze it still is; of one that has ended the end is told elsewhere.
            Phase::Frozen | Phase::Ended(_) => {}
        }
        let has_changed = slot.complete != was_complete;
        drop(state);
        // Who waits may be waiting for one that is complete.
        if has_changed {
            self.dispatch();
        }
    }

    pub(crate) fn bury(self: &Arc<Self>, name: &str, ended: &Ended) {
        let mut state = self.lock();
        let Some(slot) = state.slots.remove(name) else { return };
        state.free.remove(&slot.used);
        // Who waits for this one hears from the dropped channel that it is gone.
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
        // By their own reports, as when this one was let die: those noted here may lag.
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
        // There may be room for another one now.
        self.dispatch();
    }

    // What a keeper does, and who watches.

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

    /// What the awake replicas answer to `GET /v1/status`. Frozen ones are left alone, and none is kept awake by it.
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

pub struct Asker {
    /// The replica that it is for; none: any.
    pub name: Option<String>,
    /// Dropped if there will be no turn: the replica has ended, or the cluster is ending.
    pub(crate) tell: oneshot::Sender<Result<Turn, Refusal>>,
}

impl Asker {
    pub fn refuse(self, refusal: Refusal) {
        // Who has left needs no answer.
        let _ = self.tell.send(Err(refusal));
    }
}

/// The right to invoke a replica, of which there are a few at a time. The next gets it when it is dropped.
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
