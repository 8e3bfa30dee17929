//! Connects the HTTP server to the single replica of `dayfly node`, and provides its health checks
//! and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use dayfly_common::http::wait::is_read;
use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{InvokeError, Phase, Replica, Watched};
use dayfly_server::lifecycle;
use dayfly_server::metrics::{self, Exposition, ResponseCounts, StatusMetrics, Type};
use dayfly_server::{HttpServerError, Readiness, ReplicaBackend, Woken};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// The HTTP server's backend for one replica. Requests are served concurrently, so a write that
/// waits for the broker does not block other requests.
#[derive(Clone)]
pub struct NodeBackend(Arc<NodeBackendState>);

struct NodeBackendState {
    replica: RwLock<Replica>,
    restarts: AtomicU64,
    /// Limit the numbers of reads and of writes in flight. Writes that wait for the broker must not
    /// use up the permits of reads.
    reads: Semaphore,
    writes: Semaphore,
    responses: ResponseCounts,
}

const STATUS_MAX: Duration = Duration::from_secs(2);

impl NodeBackend {
    pub fn new(replica: Replica, requests_max: usize) -> Self {
        let [reads, writes] = [(); 2].map(|()| Semaphore::new(requests_max.max(1)));
        Self(Arc::new(NodeBackendState {
            replica: RwLock::new(replica),
            restarts: AtomicU64::new(0),
            reads,
            writes,
            responses: ResponseCounts::default(),
        }))
    }

    /// Switches to a new replica after the previous instance has crashed.
    pub fn replace(&self, replica: Replica) {
        *self.0.replica.write().unwrap_or_else(PoisonError::into_inner) = replica;
        self.0.restarts.fetch_add(1, Ordering::Relaxed);
    }

    fn replica(&self) -> Replica {
        self.0.replica.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    async fn status(&self) -> Option<StatusMetrics> {
        metrics::status_within(&self.replica(), STATUS_MAX).await
    }

    /// Returns the replica, or an error if `name` refers to a different one.
    fn replica_named(&self, name: Option<&str>) -> Result<Replica, HttpServerError> {
        let replica = self.replica();
        match name {
            Some(name) if name != replica.name() => {
                Err(HttpServerError::NoReplica(format!("this node runs only the replica {}", replica.name())))
            }
            _ => Ok(replica),
        }
    }
}

impl ReplicaBackend for NodeBackend {
    async fn invoke(&self, name: Option<&str>, request: Request) -> Result<Response, HttpServerError> {
        let replica = self.replica_named(name)?;
        let busy = || HttpServerError::NoReplica("too many requests are in flight".to_owned());
        let permits = if is_read(&request.method, &request.path) { &self.0.reads } else { &self.0.writes };
        let _permit = permits.try_acquire().map_err(|_| busy())?;
        replica.invoke(request).await.map_err(|error| match error {
            InvokeError::NotTaken => {
                HttpServerError::NoReplica("the replica has stopped or is shutting down".to_owned())
            }
            InvokeError::InDoubt => HttpServerError::InDoubt,
        })
    }

    async fn watch(&self, name: Option<&str>, request: Request) -> Result<Watched, HttpServerError> {
        let watched = self.replica_named(name)?.watch_read(request).await;
        watched.map_err(|_| HttpServerError::NoReplica("the replica has stopped".to_owned()))
    }

    async fn wake(&self, name: Option<&str>, _: Duration) -> Result<Woken, HttpServerError> {
        Ok(Woken { replica: self.replica_named(name)?, started: None, always_awake: true })
    }

    fn replicas(&self) -> Vec<Replica> {
        vec![self.replica()]
    }

    fn is_alive(&self) -> bool {
        !matches!(self.replica().report().phase, Phase::Ended(_))
    }

    fn readiness(&self) -> Readiness {
        let reports = [self.replica().report()];
        let [report] = &reports;
        let (code, message) = match &report.phase {
            Phase::Ended(ended) => ("ended", format!("the replica has stopped: {ended}")),
            _ if !report.connected => {
                ("not_connected", format!("not connected to the broker{}", lifecycle::reason(report)))
            }
            _ if let Some(blocked) = lifecycle::blocked(&reports) => return blocked,
            _ if !report.complete => ("not_complete", "the replica is still bootstrapping".to_owned()),
            Phase::Awake { .. } | Phase::Frozen => return lifecycle::unstored(&reports).unwrap_or(Readiness::Ready),
        };
        Readiness::NotReady { code, message }
    }

    async fn metrics(&self) -> String {
        let replica = self.replica();
        let observed = metrics::observe(&replica, self.status().await);
        let mut page = Exposition::default();
        metrics::write_replicas(&mut page, &[observed]);
        page.family("dayfly_members", Type::Gauge, "Cluster members known to this replica, by state.");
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
        metrics::write_process(&mut page, &self.0.responses);
        page.into_text()
    }

    fn count(&self, response: metrics::ResponseSample) {
        self.0.responses.count(response);
    }
}

const STATES: [&str; 3] = ["awake", "dormant", "gone"];
const MEMBERS_PAGE: usize = 1_000;
const PAGES_MAX: usize = 32;

impl NodeBackend {
    /// Counts the cluster's members by state. The counts are partial if a page of the listing times
    /// out.
    async fn members(&self) -> BTreeMap<String, u64> {
        let mut counts: BTreeMap<String, u64> = STATES.map(|state| (state.to_owned(), 0)).into();
        let mut query = format!("limit={MEMBERS_PAGE}");
        for _ in 0..PAGES_MAX {
            let replica = self.replica();
            let request = replica.peek(metrics::peek_request("/v1/members", &query));
            let Ok(Some(response)) = timeout(STATUS_MAX, request).await else { break };
            let page: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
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
