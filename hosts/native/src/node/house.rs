//! Connects the HTTP server to the single replica of `dayfly node`, and provides its health checks
//! and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{InvokeError, Phase, Replica, Watched};
use dayfly_server::life;
use dayfly_server::metrics::{self, Answers, Exposition, Observed, Status, Type};
use dayfly_server::{House, Readiness, Refusal, Woken};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The HTTP server's backend for one replica. Requests are served concurrently, so a write that
/// waits for the broker does not block other requests.
#[derive(Clone)]
pub struct NodeHouse(Arc<Shared>);

struct Shared {
    replica: RwLock<Replica>,
    restarts: AtomicU64,
    /// Limits the number of requests in flight.
    room: Semaphore,
    answers: Answers,
}

const STATUS_MAX: Duration = Duration::from_secs(2);

impl NodeHouse {
    pub fn new(replica: Replica, requests_max: usize) -> Self {
        let (room, replica) = (Semaphore::new(requests_max.max(1)), RwLock::new(replica));
        Self(Arc::new(Shared { replica, restarts: AtomicU64::new(0), room, answers: Answers::default() }))
    }

    /// Switches to a new replica after the previous instance has crashed.
    pub fn replace(&self, replica: Replica) {
        *self.0.replica.write().unwrap_or_else(PoisonError::into_inner) = replica;
        self.0.restarts.fetch_add(1, Ordering::Relaxed);
    }

    fn replica(&self) -> Replica {
        self.0.replica.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub async fn status(&self) -> Option<Status> {
        metrics::status_within(&self.replica(), STATUS_MAX).await
    }

    /// Returns the replica, or an error if `name` refers to a different one.
    fn of(&self, name: Option<&str>) -> Result<Replica, Refusal> {
        let replica = self.replica();
        match name {
            Some(name) if name != replica.name() => {
                Err(Refusal::NoReplica(format!("this node runs only the replica {}", replica.name())))
            }
            _ => Ok(replica),
        }
    }
}

impl House for NodeHouse {
    async fn invoke(&self, name: Option<&str>, request: Request) -> Result<Response, Refusal> {
        let replica = self.of(name)?;
        let busy = || Refusal::NoReplica("too many requests are in flight".to_owned());
        let _permit = self.0.room.try_acquire().map_err(|_| busy())?;
        replica.invoke(request).await.map_err(|error| match error {
            InvokeError::NotTaken => Refusal::NoReplica("the replica has stopped or is shutting down".to_owned()),
            InvokeError::InDoubt => Refusal::InDoubt,
        })
    }

    async fn watch(&self, name: Option<&str>, request: Request) -> Result<Watched, Refusal> {
        let watched = self.of(name)?.watch_read(request).await;
        watched.map_err(|_| Refusal::NoReplica("the replica has stopped".to_owned()))
    }

    async fn wake(&self, name: Option<&str>, _: Duration) -> Result<Woken, Refusal> {
        Ok(Woken { replica: self.of(name)?, started: None, stands: true })
    }

    fn lives(&self) -> bool {
        !matches!(self.replica().report().phase, Phase::Ended(_))
    }

    fn readiness(&self) -> Readiness {
        let reports = [self.replica().report()];
        let [report] = &reports;
        let (code, message) = match &report.phase {
            Phase::Ended(ended) => ("ended", format!("the replica has stopped: {ended}")),
            _ if !report.connected => ("not_connected", format!("not connected to the broker{}", life::reason(report))),
            _ if let Some(blocked) = life::blocked(&reports) => return blocked,
            _ if !report.complete => ("not_complete", "the replica is still bootstrapping".to_owned()),
            Phase::Awake { .. } | Phase::Frozen => return life::unstored(&reports).unwrap_or(Readiness::Ready),
        };
        Readiness::NotReady { code, message }
    }

    async fn metrics(&self) -> String {
        let replica = self.replica();
        let status = self.status().await;
        let observed =
            Observed { name: replica.name().to_owned(), report: replica.report(), traffic: replica.traffic(), status };
        let mut page = Exposition::default();
        metrics::write_replicas(&mut page, &[observed]);
        page.family("dayfly_members", Type::Gauge, "Replicas of the cluster that this one knows of, by their state.");
        for (state, number) in self.members().await {
            page.sample("dayfly_members", &[("replica", replica.name()), ("state", &state)], number as f64);
        }
        let (name, restarts) = ("dayfly_instance_restarts_total", self.0.restarts.load(Ordering::Relaxed));
        page.family(
            name,
            Type::Counter,
            "How often the node has replaced an instance that trapped or ran out of memory.",
        );
        page.sample(name, &[("replica", replica.name())], restarts as f64);
        metrics::write_process(&mut page, &self.0.answers);
        page.into_text()
    }

    fn count(&self, status: u16) {
        self.0.answers.count(status);
    }
}

const STATES: [&str; 3] = ["awake", "dormant", "gone"];
const MEMBERS_PAGE: usize = 1_000;
const PAGES_MAX: usize = 32;

impl NodeHouse {
    /// Counts the cluster's members by state. The counts are partial if a page of the listing times
    /// out.
    async fn members(&self) -> BTreeMap<String, u64> {
        let mut counts: BTreeMap<String, u64> = STATES.map(|state| (state.to_owned(), 0)).into();
        let mut query = format!("limit={MEMBERS_PAGE}");
        for _ in 0..PAGES_MAX {
            let replica = self.replica();
            let asked = replica.peek(metrics::peeking("/v1/members", &query));
            let Ok(Some(answer)) = timeout(STATUS_MAX, asked).await else { break };
            let page: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
            for member in page["members"].as_array().into_iter().flatten() {
                if let Some(count) = member["state"].as_str().and_then(|state| counts.get_mut(state)) {
                    *count += 1;
                }
            }
            // The cursor is a replica name, which needs no percent-encoding.
            let Some(next) = page["next"].as_str() else { break };
            query = format!("limit={MEMBERS_PAGE}&after={next}");
        }
        counts
    }
}
