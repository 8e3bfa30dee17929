//! Implements the HTTP server's backend trait for the local cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{Replica, Report, Watched};
use dayfly_server::lifecycle;
use dayfly_server::metrics::{self, Exposition, ObservedReplica, StatusMetrics, Type};
use dayfly_server::{HttpServerError, Readiness, ReplicaBackend, Woken};

use super::platform::LocalPlatform;

/// Exposes a local cluster to the HTTP server.
#[derive(Clone)]
pub struct LocalClusterBackend(pub Arc<LocalPlatform>);

impl ReplicaBackend for LocalClusterBackend {
    async fn invoke(&self, name: Option<&str>, request: Request) -> Result<Response, HttpServerError> {
        self.0.invoke(name, request).await
    }

    async fn watch(&self, name: Option<&str>, request: Request) -> Result<Watched, HttpServerError> {
        self.0.watch(name, request).await
    }

    async fn wake(&self, name: Option<&str>, period: Duration) -> Result<Woken, HttpServerError> {
        self.0.wake_for(name, period).await
    }

    fn replicas(&self) -> Vec<Replica> {
        let state = self.0.lock();
        let serving = state.slots.values().filter(|slot| slot.is_ready && slot.kill_reason.is_none());
        serving.map(|slot| slot.replica.clone()).collect()
    }

    fn is_alive(&self) -> bool {
        self.0.starting_since().is_some() || self.0.stats().alive() > 0
    }

    fn readiness(&self) -> Readiness {
        let reports: Vec<Report> = self.0.replicas().iter().map(Replica::report).collect();
        let (code, message) = if self.0.starting_since().is_some() {
            ("loading", self.0.starting_reason().to_owned())
        } else if reports.is_empty() {
            ("no_replica", "no replica is running in this process".to_owned())
        } else if !reports.iter().any(|report| report.connected) {
            let reason = reports.iter().map(lifecycle::reason).find(|reason| !reason.is_empty()).unwrap_or_default();
            ("not_connected", format!("no replica is connected to the broker{reason}"))
        } else if let Some(blocked) = lifecycle::blocked(&reports) {
            return blocked;
        } else if !reports.iter().any(|report| report.connected && report.complete) {
            ("not_complete", "all awake replicas are still bootstrapping".to_owned())
        } else {
            return lifecycle::unstored(&reports).unwrap_or(Readiness::Ready);
        };
        Readiness::NotReady { code, message }
    }

    async fn metrics(&self) -> String {
        let platform = &self.0;
        let mut statuses: BTreeMap<String, StatusMetrics> = platform.statuses().await.into_iter().collect();
        let observe = |replica: &Replica| metrics::observe(replica, statuses.remove(replica.name()));
        let replicas: Vec<ObservedReplica> = platform.replicas().iter().map(observe).collect();
        let mut page = Exposition::default();
        metrics::write_replicas(&mut page, &replicas);
        write_cluster_stats(&mut page, platform);
        metrics::write_process(&mut page, &platform.response_counts);
        page.into_text()
    }

    fn count(&self, response: metrics::ResponseSample) {
        self.0.response_counts.count(response);
    }
}

fn write_cluster_stats(page: &mut Exposition, platform: &LocalPlatform) {
    let stats = platform.stats();
    page.family("dayfly_members", Type::Gauge, "Replicas in this process, by state.");
    for (state, number) in [("awake", stats.awake as u64), ("dormant", stats.dormant as u64), ("gone", stats.gone())] {
        page.sample("dayfly_members", &[("state", state)], number as f64);
    }
    let counters = [
        ("dayfly_started_total", "Replicas that were started.", stats.started),
        (
            "dayfly_killed_total",
            "Replicas that --ephemeral killed at random to emulate a serverless platform.",
            stats.killed,
        ),
        ("dayfly_reclaimed_total", "Replicas that were reclaimed after being idle.", stats.reclaimed),
        ("dayfly_lost_total", "Replicas that stopped because of an error.", stats.lost),
        (
            "dayfly_complete_losses_total",
            "Number of times that the last replica holding the whole database stopped.",
            stats.complete_losses,
        ),
        (
            "dayfly_extinctions_total",
            "Number of times that all replicas in this process had stopped.",
            stats.extinctions,
        ),
        ("dayfly_operations_total", "Operations that succeeded.", platform.traffic.operations()),
    ];
    for (name, help, number) in counters {
        page.family(name, Type::Counter, help);
        page.sample(name, &[], number as f64);
    }
}
