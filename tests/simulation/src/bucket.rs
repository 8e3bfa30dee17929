//! Runs the cluster on the real bucket protocol instead of a broker.
//!
//! A request takes effect at some time between being sent and its reply. If it fails, it may take
//! effect before the failure, much later, or never.

mod store;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use dayfly_bucket_log::{
    BucketLog, LogBatch, LogEvent, LogFailure, ObjectOutcome, ObjectRequest, Slice, SliceRequest, SnapshotKind,
};
use dayfly_core::effect::{Effects, PublishOutcome, Receipt, Route};
use dayfly_core::replica::{LogEnd, Replica};
use dayfly_core::time::Timestamp;
use dayfly_driver::{BrokerOutcome, Now};

pub use self::store::ModelStore;
use crate::cluster::{SimCluster, SimEvent};
use crate::delivery::broker_route;
use crate::generate::pick;
use crate::node::{SimNodeId, SimNodePhase};
use crate::plan::BucketPlan;

/// How long after its failure a request can still take effect.
const STRAY_MS: u64 = 20_000;

/// An event of one node's access to the bucket.
#[derive(Debug)]
pub enum BucketEvent {
    /// The host does the work that is due.
    Run,
    /// The host's timer for reading the log fires.
    Poll,
    /// A request reaches the store. Without an id, its reply is lost.
    Arrive(Option<u64>, ObjectRequest),
    /// A reply reaches the host.
    Reply(u64, ObjectOutcome),
}

struct SimBucketHost {
    log: BucketLog,
    /// The replies that wait while the node is frozen.
    replies: VecDeque<(u64, ObjectOutcome)>,
    /// The length of the log when each unsettled probe was published.
    probes: BTreeMap<Vec<u8>, u64>,
    run_at: Option<u64>,
    /// The kind of the latest snapshot.
    snapshot_kind: SnapshotKind,
}

/// The store and the state of its hosts.
#[derive(Default)]
pub struct SimBucket {
    /// The store.
    pub store: ModelStore,
    hosts: BTreeMap<SimNodeId, SimBucketHost>,
}

impl SimCluster<'_> {
    pub(super) fn start_bucket_host(&mut self, id: SimNodeId, plan: BucketPlan) -> Result<()> {
        let mut log = BucketLog::new(plan.limits, None, self.rng.number());
        (log.store, self.bucket.store.is_home) = (plan.store, plan.store.is_home());
        self.bucket.hosts.insert(
            id,
            SimBucketHost {
                log,
                replies: VecDeque::new(),
                probes: BTreeMap::new(),
                run_at: None,
                snapshot_kind: SnapshotKind::Whole,
            },
        );
        self.schedule(0, SimEvent::Bucket(id, BucketEvent::Poll));
        self.with_core(id, |replica, _| replica.use_bucket())
    }

    /// Returns the log of a running node.
    pub fn bucket_log(&self, id: SimNodeId) -> &BucketLog {
        &self.bucket.hosts[&id].log
    }

    /// Makes a node read the log.
    pub fn read_bucket(&mut self, id: SimNodeId) {
        let now = self.time();
        self.bucket.hosts.entry(id).and_modify(|host| host.log.read(now));
        self.run_bucket_at(id, self.now);
    }

    /// Passes a node's frames to its log.
    pub(super) fn publish_to_bucket(&mut self, id: SimNodeId, effects: &Effects) {
        let Some(host) = self.bucket.hosts.get_mut(&id) else { return };
        if effects.started_anew {
            host.log.reset();
            host.log.read(Duration::ZERO);
            host.probes.clear();
        }
        let node = &mut self.nodes[id.0];
        for frame in node.outgoing.drain(..) {
            if matches!(frame.route, Route::One(_)) {
                host.probes.insert(frame.body.clone(), self.bucket.store.head.end());
            }
            node.outstanding.insert(frame.id);
            host.log.publish(frame.id.0, &broker_route(&frame.route), frame.body);
        }
        if effects.started_anew || !effects.frames.is_empty() {
            self.run_bucket_at(id, self.now);
        }
    }

    fn run_bucket_at(&mut self, id: SimNodeId, at: u64) {
        let Some(host) = self.bucket.hosts.get_mut(&id).filter(|it| it.run_at.is_none_or(|other| at < other)) else {
            return;
        };
        host.run_at = Some(at);
        self.schedule(at - self.now, SimEvent::Bucket(id, BucketEvent::Run));
    }

    pub(super) fn handle_bucket_event(&mut self, id: SimNodeId, event: BucketEvent) -> Result<()> {
        if !self.node(id).is_alive() {
            self.bucket.hosts.remove(&id);
        }
        match (event, self.bucket.hosts.get_mut(&id)) {
            (BucketEvent::Arrive(number, request), _) => {
                let is_busy = matches!(request, ObjectRequest::Put(..)) && self.happens(self.plan.failure);
                let outcome = match is_busy {
                    true if self.happens(250) => ObjectOutcome::Throttled("SlowDown".to_owned()),
                    true => ObjectOutcome::Busy,
                    false => self.bucket.store.run(request)?,
                };
                number
                    .into_iter()
                    .for_each(|number| self.transmit_event(id, BucketEvent::Reply(number, outcome.clone())));
            }
            (_, None) => {}
            (BucketEvent::Poll, _) => {
                self.read_bucket(id);
                if let Some(ms) = self.plan.bucket.and_then(|it| it.poll_ms) {
                    let after_ms = 1 + self.rng.below(ms);
                    self.schedule(after_ms, SimEvent::Bucket(id, BucketEvent::Poll));
                }
            }
            (BucketEvent::Reply(number, outcome), Some(host)) => {
                host.replies.push_back((number, if self.disconnected.contains(&id) { timeout() } else { outcome }));
                self.run_bucket_host(id)?;
            }
            (BucketEvent::Run, Some(host)) => {
                if host.run_at.take_if(|at| *at <= self.now).is_some() {
                    self.run_bucket_host(id)?;
                }
            }
        }
        Ok(())
    }

    fn transmit_event(&mut self, id: SimNodeId, event: BucketEvent) {
        let latency = self.plan.latency_ms.clone();
        let pause_ms = if self.happens(self.plan.lateness) { self.rng.below(self.plan.late_ms) } else { 0 };
        let after_ms = latency.start + self.rng.below(latency.end - latency.start) + pause_ms;
        self.schedule(after_ms, SimEvent::Bucket(id, event));
    }

    fn is_lost_upload(&self, id: SimNodeId, request: &ObjectRequest) -> bool {
        matches!(request, ObjectRequest::Put(key, ..) if key.starts_with("snapshot"))
            && self.plan.bucket.is_some_and(|it| it.loses_snapshots)
            && self.bucket.hosts[&id].snapshot_kind == SnapshotKind::Whole
    }

    fn send_request(&mut self, id: SimNodeId, number: u64, request: ObjectRequest) {
        let is_cut_off = self.disconnected.contains(&id) || self.is_lost_upload(id, &request);
        if !is_cut_off && !self.happens(self.plan.failure) {
            return self.transmit_event(id, BucketEvent::Arrive(Some(number), request));
        }
        if !is_cut_off && self.happens(750) {
            let longest_ms = pick(&mut self.rng, &[1, 100, STRAY_MS]);
            let after_ms = self.rng.below(longest_ms);
            self.schedule(after_ms, SimEvent::Bucket(id, BucketEvent::Arrive(None, request)));
        }
        self.transmit_event(id, BucketEvent::Reply(number, timeout()));
    }

    fn run_bucket_host(&mut self, id: SimNodeId) -> Result<()> {
        let now = Now { wall: Duration::from_millis(self.node(id).clock(self.now).0), steady: self.time() };
        while self.node(id).phase != SimNodePhase::Frozen
            && let Some(host) = self.bucket.hosts.get_mut(&id)
        {
            if let Some(event) = host.log.next(now) {
                if let LogEvent::Returned(body) = &event {
                    ensure!(host.probes.remove(body) <= Some(host.log.position()), "a probe overtook a frame");
                }
                self.handle_log_event(id, event)?;
            } else if let Some((number, outcome)) = host.replies.pop_front() {
                host.log.complete(number, outcome.into(), now);
            } else {
                if let Some(due) = host.log.due() {
                    ensure!(due > now.steady, "the log is due, but has nothing to do");
                    self.run_bucket_at(id, due.as_nanos().div_ceil(1_000_000) as u64);
                }
                break;
            }
        }
        Ok(())
    }

    fn handle_log_event(&mut self, id: SimNodeId, event: LogEvent) -> Result<()> {
        match event {
            LogEvent::Request(number, request) => self.send_request(id, number, request),
            LogEvent::Merge(LogBatch { parts, frames, end }) => {
                let end = end.map(|it| LogEnd { read_at: Timestamp(it.read_at), bucket_time: None });
                let merged = self.with_core(id, |replica, turn| replica.merge_log((&parts, &frames), end, turn))?;
                self.apply_effects(id, &merged.map_err(|reason| anyhow!(reason))?)?;
            }
            LogEvent::Snapshot(kind) => {
                let (parts, effects) = match kind {
                    SnapshotKind::Whole => self.with_core(id, Replica::snapshot)?,
                    SnapshotKind::Removals => self.with_core(id, Replica::snapshot_removals)?,
                };
                self.bucket.hosts.entry(id).and_modify(|host| host.snapshot_kind = kind);
                self.apply_effects(id, &effects)?;
                self.bucket.hosts.entry(id).and_modify(|host| host.log.snapshot(parts));
            }
            LogEvent::Copy(SliceRequest { cursor, max_bytes }) => {
                let (slice, effects) =
                    self.with_core(id, |replica, turn| replica.copy(cursor.as_deref(), max_bytes as usize, turn))?;
                self.apply_effects(id, &effects)?;
                let slice = slice.map(|it| Slice { frame: it.frame, next: it.next });
                self.bucket.hosts.entry(id).and_modify(|host| host.log.copied(slice));
            }
            LogEvent::Settled(outcomes) => {
                let receipts = outcomes.into_iter().map(|(frame, outcome)| Receipt {
                    id: dayfly_core::effect::FrameId(frame),
                    verdict: match outcome {
                        BrokerOutcome::Confirmed => PublishOutcome::Confirmed,
                        BrokerOutcome::Failed | BrokerOutcome::Unroutable => PublishOutcome::Failed,
                    },
                });
                let receipts: Vec<Receipt> =
                    receipts.filter(|it| self.nodes[id.0].outstanding.remove(&it.id)).collect();
                self.settle(id, &receipts)?;
            }
            LogEvent::Discard => bail!("the store rejects no write"),
            LogEvent::Returned(body) => self.receive(id, &[body])?,
            LogEvent::Failed(LogFailure::Fatal(reason) | LogFailure::Rejected(reason)) => bail!(reason),
            LogEvent::Failed(LogFailure::Unreachable(_)) => self.fail_outstanding(id)?,
            LogEvent::Synced(_) | LogEvent::Warning(_) => {}
        }
        Ok(())
    }
}

fn timeout() -> ObjectOutcome {
    ObjectOutcome::Failed("no response".to_owned())
}
