//! Implements the HTTP server's backend trait for the local cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{Replica, Report, Watched};
use dayfly_server::life;
use dayfly_server::metrics::{self, Exposition, Observed, Status, Type};
use dayfly_server::{House, Readiness, Refusal, Woken};

use super::platform::LocalPlatform;

/// Exposes a local cluster to the HTTP server.
#[derive(Clone)]
pub struct Platforms(pub Arc<LocalPlatform>);

impl House for Platforms {
    async fn invoke(&self, name: Option<&str>, request: Request) -> Result<Response, Refusal> {
        self.0.invoke(name, request).await
    }

    async fn watch(&self, name: Option<&str>, request: Request) -> Result<Watched, Refusal> {
        self.0.watch(name, request).await
    }

    async fn wake(&self, name: Option<&str>, period: Duration) -> Result<Woken, Refusal> {
        self.0.wake_for(name, period).await
    }

    fn lives(&self) -> bool {
        self.0.founding_since().is_some() || self.0.census().alive() > 0
    }

    fn readiness(&self) -> Readiness {
        let reports: Vec<Report> = self.0.replicas().iter().map(Replica::report).collect();
        let (code, message) = if self.0.founding_since().is_some() {
            ("loading", self.0.founding_reason().to_owned())
        } else if reports.is_empty() {
            ("no_replica", "no replica is running in this process".to_owned())
        } else if !reports.iter().any(|report| report.connected) {
            let reason = reports.iter().map(life::reason).find(|reason| !reason.is_empty()).unwrap_or_default();
            ("not_connected", format!("no replica is connected to the broker{reason}"))
        } else if let Some(blocked) = life::blocked(&reports) {
            return blocked;
        } else if !reports.iter().any(|report| report.connected && report.complete) {
            ("not_complete", "all awake replicas are still bootstrapping".to_owned())
        } else {
            return life::unstored(&reports).unwrap_or(Readiness::Ready);
        };
        Readiness::NotReady { code, message }
    }

    async fn metrics(&self) -> String {
        let platform = &self.0;
        let mut statuses: BTreeMap<String, Status> = platform.statuses().await.into_iter().collect();
        let observe = |replica: &Replica| Observed {
            name: replica.name().to_owned(),
            report: replica.report(),
            traffic: replica.traffic(),
            status: statuses.remove(replica.name()),
        };
        let replicas: Vec<Observed> = platform.replicas().iter().map(observe).collect();
        let mut page = Exposition::default();
        metrics::write_replicas(&mut page, &replicas);
        write_census(&mut page, platform);
        metrics::write_process(&mut page, &platform.answers);
        page.into_text()
    }

    fn count(&self, status: u16) {
        self.0.answers.count(status);
    }
}

fn write_census(page: &mut Exposition, platform: &LocalPlatform) {
    let census = platform.census();
    page.family("dayfly_members", Type::Gauge, "Replicas in this process, by state.");
    for (state, number) in [("awake", census.awake as u64), ("dormant", census.dormant as u64), ("gone", census.gone())]
    {
        page.sample("dayfly_members", &[("state", state)], number as f64);
    }
    let counters = [
        ("dayfly_started_total", "Replicas that were started.", census.started),
        ("dayfly_killed_total", "Replicas that were killed at random.", census.killed),
        ("dayfly_reclaimed_total", "Replicas that were reclaimed after being idle.", census.reclaimed),
        ("dayfly_lost_total", "Replicas that stopped because of an error.", census.lost),
        ("dayfly_complete_losses_total", "Times that the last complete replica stopped.", census.complete_losses),
        ("dayfly_extinctions_total", "Times that no replica was left.", census.extinctions),
        ("dayfly_operations_total", "Operations that succeeded.", platform.traffic.operations()),
    ];
    for (name, help, number) in counters {
        page.family(name, Type::Counter, help);
        page.sample(name, &[], number as f64);
    }
}
