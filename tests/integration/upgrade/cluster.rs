//! An in-process cluster that mixes replicas of an earlier component and the current one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::control::Partition;
use dayfly_conformance::expectation::percent_encode;
use dayfly_core::frame::{Frame, FrameBody, RepairQuery};
use dayfly_engine::contract::{Config, Request, Response};
use dayfly_engine::world::system_now_ms;
use dayfly_engine::{DataDirectory, Lease, Phase, Replica, ReplicaOptions, SystemWorld, default_config};
use dayfly_test_support::poll::TIMEOUT;
use dayfly_tests::gate::FaultInjectingBus;
use dayfly_tests::status::{CombiningStatusFields, LogStatusFields};
use serde::Deserialize;
use serde_json::Value;

use crate::earlier::EarlierComponent;

const POLL: Duration = Duration::from_millis(20);
const CLUSTER: &str = "upgrade";
const INBOX_BYTES: usize = 64 << 20;
/// The awake period. It is short for two reasons: heartbeats, which reveal lost frames, are sent at
/// half this interval, and a killed replica appears to be running until the time is up.
const AWAKE_PERIOD_MS: u64 = 6_000;

/// The version of the component that a replica runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The component built from an earlier commit.
    Earlier,
    /// The component built from this checkout.
    Current,
}

impl Side {
    /// Both versions, the earlier one first.
    pub const BOTH: [Self; 2] = [Self::Earlier, Self::Current];

    /// Returns the other version.
    pub fn other(self) -> Self {
        match self {
            Self::Earlier => Self::Current,
            Self::Current => Self::Earlier,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Earlier => "earlier",
            Self::Current => "present",
        }
    }
}

/// The fields of `/v1/status` that both versions report.
#[derive(Clone, Debug, Deserialize)]
pub struct CommonStatus {
    /// Whether the replica has finished bootstrapping.
    pub complete: bool,
    /// Statistics on the replica's work as combiner.
    pub combining: CombiningStatusFields,
    /// The broker log's status, as this replica reports it.
    pub log: LogStatusFields,
    root: String,
    unsettled: u64,
    repair: CommonRepairStatus,
}

#[derive(Clone, Debug, Deserialize)]
struct CommonRepairStatus {
    sessions: u64,
    pending_ranges: u64,
}

impl CommonStatus {
    /// Returns whether the replica has finished bootstrapping, with no unconfirmed writes and no
    /// repair in progress.
    fn is_done(&self) -> bool {
        self.complete && self.unsettled == 0 && self.repair.sessions == 0 && self.repair.pending_ranges == 0
    }
}

/// Maps each key, as (type, name), to its value.
pub type Contents = BTreeMap<(String, String), Value>;

/// Returns the default configuration of these tests. The frame size limit is low, so that repair
/// responses span many frames.
pub fn config() -> Config {
    Config { frame_bytes: 8 << 10, repair_bytes: 32 << 10, burst_ms: 2, combine_ms: 20, ..default_config(CLUSTER) }
}

/// Replicas of both versions on one in-process broker.
pub struct MixedCluster<'e> {
    earlier: &'e EarlierComponent,
    config: Config,
    gate: FaultInjectingBus,
    running: BTreeMap<String, VersionedReplica>,
    started: usize,
    stopped: Vec<VersionedReplica>,
}

struct VersionedReplica {
    side: Side,
    replica: Replica,
    awake: bool,
}

impl<'e> MixedCluster<'e> {
    /// Creates a cluster with no replicas.
    pub fn new(earlier: &'e EarlierComponent, config: Config) -> Self {
        let gate = FaultInjectingBus::new(CLUSTER, INBOX_BYTES, config.log_bytes as usize);
        Self { earlier, config, gate, running: BTreeMap::new(), started: 0, stopped: Vec::new() }
    }

    /// Starts a replica and waits until it has bootstrapped. The first replica does not wait for
    /// peers.
    pub async fn start(&mut self, side: Side) -> Result<Replica> {
        let is_founder = self.started == 0;
        self.start_with(side, is_founder, None).await
    }

    /// Starts a replica that uses the given directory, and waits until it has bootstrapped.
    pub async fn start_stored(&mut self, side: Side, directory: &DataDirectory) -> Result<Replica> {
        let is_founder = self.started == 0;
        self.start_with(side, is_founder, Some(directory.clone())).await
    }

    async fn start_with(&mut self, side: Side, is_founder: bool, directory: Option<DataDirectory>) -> Result<Replica> {
        self.started += 1;
        let name = format!("{}-{}", side.name(), self.started);
        let bootstrap_ms = if is_founder { 0 } else { self.config.bootstrap_ms };
        let config = Config { name: Some(name.clone()), bootstrap_ms, ..self.config.clone() };
        let mut options = ReplicaOptions::standing(config);
        options.lease = Lease::Standing { lease_ms: AWAKE_PERIOD_MS };
        options.directory = directory;
        options.confirm_ms = TIMEOUT.as_millis() as u64;
        let runtime = self.earlier.runtime(side)?;
        let replica = Replica::start(&runtime, Arc::new(self.gate.clone()), SystemWorld, options).await?;
        self.running.insert(name.clone(), VersionedReplica { side, replica: replica.clone(), awake: true });
        let until = Instant::now() + TIMEOUT;
        loop {
            let status = self.status(&name).await?;
            if status.complete {
                return Ok(replica);
            }
            ensure!(Instant::now() < until, "{name} did not finish bootstrapping: {status:?}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Freezes a replica.
    pub async fn freeze(&mut self, replica: &Replica) -> Result<()> {
        ensure!(replica.suspend().await, "{} has stopped", replica.name());
        ensure!(replica.report().phase == Phase::Frozen, "{} is not frozen", replica.name());
        self.running_mut(replica)?.awake = false;
        Ok(())
    }

    /// Thaws a frozen replica.
    pub async fn thaw(&mut self, replica: &Replica) -> Result<()> {
        ensure!(replica.wake(system_now_ms() + AWAKE_PERIOD_MS).await, "{} has stopped", replica.name());
        self.running_mut(replica)?.awake = true;
        Ok(())
    }

    /// Kills a replica without a graceful shutdown.
    pub async fn kill(&mut self, replica: &Replica) -> Result<()> {
        self.unregister(replica).await?;
        replica.kill();
        replica.ended().await;
        Ok(())
    }

    /// Shuts a replica down gracefully.
    pub async fn leave(&mut self, replica: &Replica) -> Result<()> {
        self.unregister(replica).await?;
        ensure!(replica.leave().await, "{} had already stopped", replica.name());
        Ok(())
    }

    /// Records that a replica stops. Fails if it has dropped a frame that it should have decoded.
    async fn unregister(&mut self, replica: &Replica) -> Result<()> {
        self.status(replica.name()).await?;
        let running = self.running.remove(replica.name()).context("the replica is not running")?;
        self.stopped.push(running);
        Ok(())
    }

    fn running_mut(&mut self, replica: &Replica) -> Result<&mut VersionedReplica> {
        self.running.get_mut(replica.name()).with_context(|| format!("{} is not running", replica.name()))
    }

    /// Returns the status of the replica `name`. Fails if it has dropped a frame that it should
    /// have decoded.
    pub async fn status(&self, name: &str) -> Result<CommonStatus> {
        let running = self.running.get(name).with_context(|| format!("{name} is not running"))?;
        let body = get(&running.replica, "/v1/status").await?;
        let runtime = self.earlier.runtime(running.side)?;
        ensure!(body["component"] == runtime.component_hash(), "{name} runs the wrong component: {body}");
        let is_all_understood =
            ["broken", "other_cluster", "other_version"].iter().all(|kind| body["dropped"][kind] == 0);
        ensure!(is_all_understood, "{name} did not understand some frames: {body}");
        serde_json::from_value(body).context("the status does not match docs/reference/http-api.md")
    }

    /// Waits until `replica` has written `wanted` snapshots to the broker log.
    pub async fn await_snapshots(&self, replica: &Replica, wanted: u64) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let log = self.status(replica.name()).await?.log;
            if log.written >= wanted {
                return Ok(());
            }
            ensure!(Instant::now() < until, "{} has not written snapshot {wanted}: {log:?}", replica.name());
            tokio::time::sleep(POLL).await;
        }
    }

    /// Returns the replicas that are running and not frozen.
    pub fn awake(&self) -> Vec<Replica> {
        self.running.values().filter(|running| running.awake).map(|running| running.replica.clone()).collect()
    }

    /// Waits until all awake replicas are idle and have converged, checks that they return the same
    /// contents, and returns those contents.
    pub async fn settle(&self) -> Result<Contents> {
        let until = Instant::now() + TIMEOUT;
        let awake = self.awake();
        loop {
            let mut statuses = Vec::new();
            for replica in &awake {
                statuses.push(self.status(replica.name()).await?);
            }
            let drained = awake.iter().all(|replica| self.gate.is_drained(replica.name()));
            if drained && statuses.iter().all(|status| status.is_done() && status.root == statuses[0].root) {
                break;
            }
            ensure!(Instant::now() < until, "not settled: {statuses:?}");
            tokio::time::sleep(POLL).await;
        }
        let mut per_replica: Vec<(String, Contents)> = Vec::new();
        for replica in &awake {
            per_replica.push((replica.name().to_owned(), contents(replica).await?));
        }
        let (first, all) = per_replica.first().context("no replica is awake")?;
        for (name, other) in &per_replica {
            let differs = all.iter().find(|(key, value)| other.get(*key) != Some(*value));
            ensure!(differs.is_none() && other.len() == all.len(), "{name} differs from {first}: {differs:?}");
        }
        Ok(per_replica.swap_remove(0).1)
    }

    /// Waits until every awake replica's member list shows exactly the awake replicas as awake.
    pub async fn check_members(&self) -> Result<()> {
        let running = self.running.iter().filter(|(_, running)| running.awake);
        let expected: BTreeSet<&str> = running.map(|(name, _)| name.as_str()).collect();
        for replica in self.awake() {
            let until = Instant::now() + TIMEOUT;
            loop {
                let body = get(&replica, "/v1/members").await?;
                let members = body["members"].as_array().context("no members")?;
                let awake: BTreeSet<&str> = members
                    .iter()
                    .filter(|member| member["state"] == "awake")
                    .filter_map(|member| member["name"].as_str())
                    .collect();
                if awake == expected {
                    break;
                }
                ensure!(Instant::now() < until, "{} knows {awake:?} in place of {expected:?}", replica.name());
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    /// Partitions the given replicas from each other. Frames between them are dropped until
    /// [`Self::heal`].
    pub fn partition(&self, groups: &[&Replica]) {
        let groups = groups.iter().map(|replica| vec![replica.name().to_owned()]).collect();
        self.gate.set_partition(&Partition { groups, lose: true });
    }

    /// Removes the partition.
    pub fn heal(&self) {
        self.gate.heal();
    }

    /// Returns the encoded frames that `replica` has published.
    pub fn frames(&self, replica: &Replica) -> Vec<Vec<u8>> {
        let published = self.gate.published(replica.name(), replica.incarnation());
        published.into_iter().map(|frame| frame.body).collect()
    }

    /// Returns how many frames of the kind `wanted` the replica has published.
    pub fn count(&self, replica: &Replica, wanted: &str) -> usize {
        self.kinds(replica).into_iter().filter(|kind| *kind == wanted).count()
    }

    fn kinds(&self, replica: &Replica) -> Vec<&'static str> {
        let frames = self.frames(replica);
        frames.iter().filter_map(|body| Frame::decode(body, CLUSTER).ok()).map(|frame| kind(&frame.body)).collect()
    }

    /// Iterates over the kinds of all frames that running or stopped replicas of `side` have sent.
    fn kinds_sent_by(&self, side: Side) -> impl Iterator<Item = &'static str> {
        let replicas = self.running.values().chain(&self.stopped).filter(move |it| it.side == side);
        replicas.flat_map(|it| self.kinds(&it.replica))
    }

    /// Checks that replicas of both versions sent frames of all these `kinds`, which shows that the
    /// test exercised both.
    pub fn check_sent_by_both(&self, kinds: &[&str]) -> Result<()> {
        for side in Side::BOTH {
            let sent_kinds: BTreeSet<_> = self.kinds_sent_by(side).collect();
            let missing: Vec<_> = kinds.iter().filter(|kind| !sent_kinds.contains(*kind)).collect();
            ensure!(missing.is_empty(), "{} replicas sent none of {missing:?}, only {sent_kinds:?}", side.name());
        }
        Ok(())
    }
}

fn kind(body: &FrameBody) -> &'static str {
    match body {
        FrameBody::Heartbeat => "heartbeat",
        FrameBody::Wake => "wake",
        FrameBody::Delta(_) => "delta",
        FrameBody::RepairRequest(ask) => match ask.query {
            RepairQuery::All { .. } => "full request",
            RepairQuery::Sketched { .. } => "sketch request",
            RepairQuery::Described { .. } => "description request",
            RepairQuery::Missed(_) | RepairQuery::FastRepair { .. } => "fast-path request",
        },
        FrameBody::RepairResponse(_) => "repair response",
        FrameBody::Members(_) => "members",
        FrameBody::Share(_) => "share",
        FrameBody::Combined(..) => "combined",
        FrameBody::Lease(_) => "lease",
        FrameBody::Fire(..) => "fire",
        FrameBody::Probe(_) => "probe",
        FrameBody::Handover(_) => "handover",
        FrameBody::SnapshotDue => "snapshot due",
        FrameBody::Link(_) => "link",
        FrameBody::FastRepair(_) => "fast-path response",
    }
}

/// Reads every key and value from `replica`.
async fn contents(replica: &Replica) -> Result<Contents> {
    let mut contents = Contents::new();
    let mut query = "limit=1000".to_owned();
    loop {
        let request = Request { query: query.clone(), ..request("GET", "/v1/keys", "") };
        let page = body(replica, request).await?;
        for key in page["keys"].as_array().context("a page has no keys")? {
            let (Some(data_type), Some(name)) = (key["type"].as_str(), key["key"].as_str()) else {
                anyhow::bail!("a key without type or name: {key}")
            };
            let path = format!("/v1/data/{data_type}/{}", percent_encode(name));
            let value = get(replica, &path).await?["value"].take();
            contents.insert((data_type.to_owned(), name.to_owned()), value);
        }
        match page["next"].as_str() {
            Some(next) => query = format!("limit=1000&after={}", percent_encode(next)),
            None => return Ok(contents),
        }
    }
}

/// Sends a GET request and returns its JSON body. Fails unless the status is 200.
pub async fn get(replica: &Replica, path: &str) -> Result<Value> {
    body(replica, request("GET", path, "")).await
}

async fn body(replica: &Replica, request: Request) -> Result<Value> {
    let path = request.path.clone();
    let response = tokio::time::timeout(TIMEOUT, replica.invoke(request)).await.with_context(|| path.clone())??;
    let text = String::from_utf8_lossy(&response.body);
    ensure!(response.status == 200, "{}: {path}: {} {text}", replica.name(), response.status);
    serde_json::from_str(&text).with_context(|| format!("{path}: {text}"))
}

fn request(method: &str, path: &str, body: &str) -> Request {
    Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: body.as_bytes().to_vec(),
    }
}

/// Builds a POST request.
pub fn post(path: &str, body: &str) -> Request {
    request("POST", path, body)
}

/// Returns the value of the response header `name`.
pub fn header<'r>(response: &'r Response, name: &str) -> Option<&'r str> {
    response.headers.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}
