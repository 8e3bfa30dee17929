//! Runs a cluster of real replicas in this process, connected through RabbitMQ.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_benches::cluster_keys;
use dayfly_engine::amqp::{self, AmqpConfig};
use dayfly_engine::contract::{Config, Request, Response};
use dayfly_engine::{
    AmqpBroker, Broker, Keys, Lease, Phase, Replica, ReplicaOptions, SystemWorld, Traffic, default_config,
};
use dayfly_tests::component::runtime;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::case::DisseminationCase;
use crate::observer::{DeliveryObserver, ObservedBroker};

/// Interval between convergence checks, and therefore the resolution of convergence times.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum time for a cluster to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The awake period. It is long enough that no replica renews it during a measurement, which would
/// count as write traffic.
const AWAKE_PERIOD_MS: u64 = 3_600_000;

/// A running cluster.
pub struct BenchCluster {
    /// The replicas, sorted by name.
    pub replicas: Vec<Replica>,
    /// Observes the frames on the replicas' broker connections.
    pub observer: Arc<DeliveryObserver>,
    config: AmqpConfig,
}

/// The fields of `/v1/status` that the benchmark uses.
#[derive(Clone, Debug, Deserialize)]
struct PolledStatus {
    root: String,
    complete: bool,
    unsettled: u64,
    repair: PolledRepairStatus,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct PolledRepairStatus {
    sessions: u64,
    pending_ranges: u64,
    asked: u64,
    received_bytes: u64,
}

/// Monotonic counters, summed over all replicas.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrafficTotals {
    /// Messages published to the broker.
    pub published: u64,
    /// Total body size of the published messages.
    pub published_bytes: u64,
    /// Messages that the broker delivered.
    pub delivered: u64,
    /// Total body size of the delivered messages.
    pub delivered_bytes: u64,
    /// Expected deliveries. A broadcast counts once per replica.
    pub expected_deliveries: u64,
    /// Messages that the broker marked as possibly delivered before.
    pub redelivered: u64,
    /// Frames that the broker rejected, returned or never confirmed.
    pub unsent: u64,
    /// Broker connections that failed and were reopened.
    pub reconnections: u64,
    /// Repair requests sent.
    pub asked: u64,
    /// Bytes received in repair responses.
    pub repair_bytes: u64,
    /// Number of times that a replica detected a pause of the process.
    pub freeze_gaps: u64,
}

impl BenchCluster {
    /// Starts the replicas, each with a separate broker connection, and waits until they converge.
    ///
    /// # Errors
    /// Fails if a replica does not start or the cluster is not ready in time.
    pub async fn start(url: &str, case: DisseminationCase) -> Result<Self> {
        let cluster = format!("bench-{}-{:08x}", std::process::id(), case_number(case));
        let config = AmqpConfig::new(url, cluster);
        let observer = Arc::new(DeliveryObserver::of(&config.cluster)?);
        let mut replicas = vec![start_replica(0, config.clone(), case, Arc::clone(&observer)).await?];
        let mut starting = JoinSet::new();
        for index in 1..case.replicas {
            starting.spawn(start_replica(index, config.clone(), case, Arc::clone(&observer)));
        }
        while let Some(started) = starting.join_next().await {
            replicas.push(started??);
        }
        replicas.sort_unstable_by_key(|replica| replica.name().to_owned());
        let cluster = Self { replicas, observer, config };
        ensure!(
            cluster.await_convergence(START_TIMEOUT).await?.is_some(),
            "the cluster is not ready after {} s",
            START_TIMEOUT.as_secs()
        );
        Ok(cluster)
    }

    /// Waits until all replicas have the same state and no pending work. Returns the time taken, at
    /// a resolution of [`POLL_INTERVAL`], or `None` if it exceeds `within`.
    ///
    /// # Errors
    /// Fails if a replica has stopped.
    pub async fn await_convergence(&self, within: Duration) -> Result<Option<Duration>> {
        let begun = Instant::now();
        loop {
            let waited = begun.elapsed();
            if self.has_converged().await? {
                return Ok(Some(waited));
            }
            if waited > within {
                return Ok(None);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_converged(&self) -> Result<bool> {
        let mut root = None;
        for replica in &self.replicas {
            let status = status(replica).await?;
            let is_done = status.unsettled == 0 && status.repair.sessions == 0 && status.repair.pending_ranges == 0;
            // Stop at the first mismatch, so that a failed check disturbs as few replicas as
            // possible.
            if !status.complete || !is_done || *root.get_or_insert_with(|| status.root.clone()) != status.root {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Waits until all replicas report that they have no pending work and no unconfirmed frames.
    /// Returns the time taken, at a resolution of [`POLL_INTERVAL`], or `None` if it exceeds
    /// `within`. Sends no requests to the replicas.
    pub async fn await_idle(&self, within: Duration) -> Option<Duration> {
        let begun = Instant::now();
        let mut idle_since = None;
        loop {
            let waited = begun.elapsed();
            let is_quiet = |replica: &Replica| {
                let report = replica.report();
                report.quiet && report.unsettled == 0
            };
            if self.replicas.iter().all(is_quiet) {
                // Require several idle checks in a row, since a replica's last frame may still be
                // in flight.
                let since = *idle_since.get_or_insert(waited);
                if waited - since >= 3 * POLL_INTERVAL {
                    return Some(since);
                }
            } else {
                idle_since = None;
            }
            if waited > within {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the traffic counters so far. Sends one status request to each replica.
    ///
    /// # Errors
    /// Fails if a replica has stopped.
    pub async fn totals(&self) -> Result<TrafficTotals> {
        let mut totals = TrafficTotals::default();
        for replica in &self.replicas {
            totals.add_traffic(replica.traffic(), self.replicas.len() as u64);
            let repair = status(replica).await?.repair;
            totals.asked += repair.asked;
            totals.repair_bytes += repair.received_bytes;
            totals.freeze_gaps += replica.report().freeze_gaps;
        }
        Ok(totals)
    }

    /// Returns the number of messages not yet delivered. Sends no requests to the replicas.
    pub fn undelivered(&self) -> u64 {
        let mut totals = TrafficTotals::default();
        self.replicas.iter().for_each(|replica| totals.add_traffic(replica.traffic(), self.replicas.len() as u64));
        totals.expected_deliveries.saturating_sub(totals.delivered)
    }

    /// Stops the replicas and removes the cluster's resources from the broker.
    ///
    /// # Errors
    /// Fails if the broker rejects the cleanup.
    pub async fn shut_down(self) -> Result<()> {
        let names: Vec<String> = self.replicas.iter().map(|replica| replica.name().to_owned()).collect();
        self.replicas.iter().for_each(Replica::kill);
        for replica in &self.replicas {
            replica.ended().await;
        }
        drop(self.replicas);
        amqp::purge(&self.config, &names).await.context("cannot remove the cluster from the broker")?;
        Ok(())
    }
}

impl TrafficTotals {
    fn add_traffic(&mut self, traffic: Traffic, replicas: u64) {
        let (sent, received) = (traffic.sent, traffic.received);
        for volume in [sent.everyone, sent.one, sent.anyone, sent.combiner, sent.log] {
            self.published += volume.frames;
            self.published_bytes += volume.bytes;
        }
        for volume in [received.inbox, received.anyone, received.combiner] {
            self.delivered += volume.frames;
            self.delivered_bytes += volume.bytes;
        }
        self.expected_deliveries +=
            sent.everyone.frames * replicas + sent.one.frames + sent.anyone.frames + sent.combiner.frames;
        self.redelivered += received.redelivered;
        self.unsent += traffic.unroutable + traffic.failed;
        self.reconnections += traffic.reconnections;
    }

    /// Returns the increase of each counter since `before`.
    pub fn since(self, before: Self) -> Self {
        Self {
            published: self.published - before.published,
            published_bytes: self.published_bytes - before.published_bytes,
            delivered: self.delivered - before.delivered,
            delivered_bytes: self.delivered_bytes - before.delivered_bytes,
            expected_deliveries: self.expected_deliveries - before.expected_deliveries,
            redelivered: self.redelivered - before.redelivered,
            unsent: self.unsent - before.unsent,
            reconnections: self.reconnections - before.reconnections,
            asked: self.asked - before.asked,
            repair_bytes: self.repair_bytes - before.repair_bytes,
            freeze_gaps: self.freeze_gaps - before.freeze_gaps,
        }
    }
}

/// Returns a number that makes the cluster name unique among the cases of a run.
fn case_number(case: DisseminationCase) -> u64 {
    let (above, interval_ms) = case.mode.settings();
    u64::from(above == 0) << 28 | u64::from(interval_ms) << 16 | case.replicas as u64
}

async fn start_replica(
    index: usize,
    broker: AmqpConfig,
    case: DisseminationCase,
    observer: Arc<DeliveryObserver>,
) -> Result<Replica> {
    let (combine_above, combine_ms) = case.mode.settings();
    let config = Config {
        // Zero-padded, so that sorting by name also sorts by index.
        name: Some(format!("r{index:03}")),
        // The first replica starts the cluster, and the others bootstrap from it.
        bootstrap_ms: if index == 0 { 0 } else { 1_000 },
        combine_above,
        combine_ms,
        ..default_config(&broker.cluster)
    };
    let lease = Lease::Standing { lease_ms: AWAKE_PERIOD_MS };
    let options = ReplicaOptions { lease, ..ReplicaOptions::standing(config) };
    // Use one broker client per replica, so that connections are not shared, as with separate
    // processes.
    let broker: Arc<dyn Broker> =
        Arc::new(ObservedBroker { broker: AmqpBroker::new(broker)?, replica: index, observer });
    let keys = Keys { cluster_keys: cluster_keys().map(Into::into), ..Keys::default() };
    let runtime = runtime()?.with_keys(keys).map_err(anyhow::Error::msg)?;
    let replica = Replica::start(&runtime, broker, SystemWorld, options).await?;
    Ok(replica)
}

async fn status(replica: &Replica) -> Result<PolledStatus> {
    let response = replica.peek(request("GET", "/v1/status", String::new())).await;
    let response = response.with_context(|| format!("{} {}", replica.name(), describe_phase(replica)))?;
    Ok(serde_json::from_slice(&response.body)?)
}

fn describe_phase(replica: &Replica) -> String {
    match replica.report().phase {
        Phase::Ended(ended) => format!("has stopped: {ended}"),
        phase @ (Phase::Awake { .. } | Phase::Frozen) => format!("does not respond: {phase:?}"),
    }
}

/// Sets the register `key` to `value`, and returns once the broker has confirmed the write.
///
/// # Errors
/// Fails if the replica has stopped.
pub async fn write(replica: &Replica, key: &str, value: &str) -> Result<Response> {
    let path = format!("/v1/data/lwwregister/{key}");
    let response = replica.invoke(request("POST", &path, format!(r#"{{"set":"{value}"}}"#))).await;
    response.with_context(|| format!("{} {}", replica.name(), describe_phase(replica)))
}

/// Returns whether the register `key` holds `value` at `replica`.
///
/// # Errors
/// Fails if the replica has stopped.
pub async fn has_value(replica: &Replica, key: &str, value: &str) -> Result<bool> {
    let path = format!("/v1/data/lwwregister/{key}");
    let response = replica.peek(request("GET", &path, String::new())).await;
    let response = response.with_context(|| format!("{} {}", replica.name(), describe_phase(replica)))?;
    Ok(String::from_utf8_lossy(&response.body).contains(&format!(r#""value":"{value}""#)))
}

fn request(method: &str, path: &str, body: String) -> Request {
    Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: body.into_bytes(),
    }
}
