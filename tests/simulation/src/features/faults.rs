//! Injects faults (starts, stops, freezes and partitions), advances time, and updates the model's
//! bounds on which events each replica has received.

use anyhow::{Result, anyhow};

use super::item::NEVER;
use super::knowledge::{EventBounds, EventSet};
use super::report::Situation;
use super::scenario::{FeatureScenario, NotConverged};
use crate::generate::pick;
use crate::node::{SimNodeId, SimNodePhase};

const MAX_REPLICAS: usize = 4;
const CONVERGENCE_TIMEOUT_MS: u64 = 120_000;
/// Time within which replicas correct a counter after a deletion raced with an increment, or after
/// a retried write was applied twice.
const CORRECTION_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaFault {
    /// The replica is paused, but its broker connection stays open.
    Stall,
    /// The replica is paused, and its broker connection closes.
    Freeze,
    /// The replica runs without a broker connection, and has noticed this through a failed publish.
    Partition,
}

/// The model's knowledge of one replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaKnowledge {
    /// Bounds on the events that the replica has received, indexed by item.
    pub known: Vec<EventBounds>,
    /// The replica's current fault and the time at which the fault ends.
    pub fault: Option<(ReplicaFault, u64)>,
    /// The last time at which this replica had the same state digest as `anchor`, the replica that
    /// the test never kills.
    pub synced_at: u64,
    /// The replica's last reported state digest, or empty if the replica has written since.
    pub digest: String,
    pub is_complete: bool,
    /// Whether the broker has confirmed all of the replica's writes.
    pub is_confirmed: bool,
    /// The replica has folded the writer ids that were created before this time.
    pub folded_until: u64,
    incarnation: u64,
    pub is_earlier_version: bool,
}

/// A replica's checkpoint, with the model's knowledge of that replica when it was saved.
#[derive(Clone, Debug)]
pub struct SavedReplica {
    parts: Vec<Vec<u8>>,
    member: ReplicaKnowledge,
    saved_at: u64,
}

impl FeatureScenario<'_> {
    pub fn start_replica(&mut self, checkpoint: Option<SavedReplica>) -> Result<SimNodeId> {
        let mut config = self.cluster.plan.config.clone();
        config.name = Some(format!("r{}", self.members.len()));
        if self.members.is_empty() {
            config.bootstrap_ms = 0;
        }
        let offset_ms = self.rng.below(self.limits.skew_ms + 1) as i64;
        let node = self.cluster.start(config, offset_ms)?;
        let instance = &self.cluster.node(node).instance;
        let mut member = ReplicaKnowledge {
            known: vec![EventBounds::default(); self.items.len()],
            incarnation: instance.incarnation(),
            is_earlier_version: instance.store().is_none(),
            synced_at: self.cluster.now,
            ..ReplicaKnowledge::default()
        };
        let version = if member.is_earlier_version { "the earlier version" } else { "this version" };
        let mut text = format!("r{} starts with {version}, clock +{offset_ms}", node.0);
        if let Some(SavedReplica { parts, member: saved, saved_at }) = checkpoint {
            parts.iter().try_for_each(|part| self.cluster.load(node, part))?;
            // Folding may discard parts of an old checkpoint. The new replica therefore may have
            // the checkpoint's events, but is not required to.
            member.known.iter_mut().zip(saved.known).for_each(|(known, saved)| known.may = saved.may);
            member.synced_at = saved.synced_at;
            text += &format!(", from a checkpoint saved at {}", self.elapsed(saved_at));
            self.report.count(Situation::RestartFromCheckpoint, true);
        }
        self.members.push(member);
        self.note(None, text);
        self.cluster.wake(node, self.cluster.plan.awake_ms)?;
        Ok(node)
    }

    /// Starts a replica, and sends it requests before it has bootstrapped.
    pub fn add_replica(&mut self) -> Result<()> {
        if self.cluster.living().len() >= MAX_REPLICAS {
            return Ok(());
        }
        let age = self.rng.below(self.checkpoints.len() as u64 + 1) as usize;
        // Hosts reject the setting `data` together with a bucket.
        let node =
            self.start_replica(self.checkpoints.get(age).filter(|_| self.cluster.plan.bucket.is_none()).cloned())?;
        for _ in 0..self.rng.below(3) {
            self.retry_some_request(node)?;
        }
        if self.rng.below(3) == 0 { self.send_new_request(node) } else { Ok(()) }
    }

    pub fn save_checkpoint(&mut self, node: SimNodeId) -> Result<()> {
        let parts = self.cluster.save_whole(node)?;
        self.checkpoints.push(SavedReplica { parts, member: self.members[node.0].clone(), saved_at: self.cluster.now });
        Ok(())
    }

    /// Returns whether the replica can lose its state without the cluster losing any write.
    fn is_redundant(&self, node: SimNodeId) -> bool {
        let (member, anchor) = (&self.members[node.0], &self.members[self.anchor.0]);
        node != self.anchor
            && member.fault.is_none()
            && member.is_confirmed
            && !member.digest.is_empty()
            && member.digest == anchor.digest
            && self.held.iter().all(|attempt| attempt.node != node)
    }

    pub fn stop_replica(&mut self, node: SimNodeId) -> Result<()> {
        if !self.is_redundant(node) || self.cluster.living().len() <= 2 {
            return Ok(());
        }
        if self.rng.below(2) == 0 {
            self.save_checkpoint(node)?;
        }
        let is_graceful = self.rng.below(2) == 0;
        self.stop(node, is_graceful)
    }

    fn stop(&mut self, node: SimNodeId, is_graceful: bool) -> Result<()> {
        self.note(None, format!("r{} {}", node.0, if is_graceful { "shuts down" } else { "is killed" }));
        if is_graceful {
            self.cluster.leave(node)?;
            self.advance(200)?;
            self.cluster.broker.delete(&format!("r{}", node.0), self.cluster.time());
        }
        self.cluster.kill(node);
        Ok(())
    }

    /// Updates the model if the replica has discarded its state, which it does after being frozen
    /// for longer than the cluster waits for a silent replica.
    pub fn notice_reset(&mut self, node: SimNodeId) {
        let incarnation = self.cluster.node(node).instance.incarnation();
        if std::mem::replace(&mut self.members[node.0].incarnation, incarnation) != incarnation {
            self.note(None, format!("r{} has discarded its state", node.0));
            self.members[node.0].known.iter_mut().for_each(|known| known.must = EventSet::default());
        }
    }

    /// Restarts a replica with the current version, from its own checkpoint.
    pub fn upgrade(&mut self, node: SimNodeId) -> Result<()> {
        self.converge()?;
        self.save_checkpoint(node)?;
        self.stop(node, true)?;
        let successor = self.start_replica(self.checkpoints.last().cloned())?;
        if node == self.anchor {
            self.anchor = successor;
        }
        self.send_new_request(successor)
    }

    /// Upgrades the remaining replicas one by one.
    pub fn complete_upgrade(&mut self) -> Result<()> {
        for node in self.cluster.living() {
            if self.members[node.0].is_earlier_version {
                self.upgrade(node)?;
            }
        }
        self.converge()?;
        self.is_mixed = false;
        self.upgraded_at = self.cluster.now;
        self.note(None, "the upgrade is complete".into());
        Ok(())
    }

    pub fn begin_fault(&mut self, node: SimNodeId) -> Result<()> {
        if self.members[node.0].fault.is_some() {
            return Ok(());
        }
        let fault = pick(
            &mut self.rng,
            &[ReplicaFault::Stall, ReplicaFault::Freeze, ReplicaFault::Partition, ReplicaFault::Partition],
        );
        let retention_ms = self.limits.retention_ms.min(60_000);
        let longest_ms = pick(&mut self.rng, &[3_000, 12_000, 25_000, 2 * retention_ms]);
        let mut duration_ms = self.rng.below(longest_ms);
        if node == self.anchor {
            duration_ms = duration_ms.min(3_000);
        } else if fault != ReplicaFault::Partition && !self.is_redundant(node) {
            // This replica may hold writes that no other has. Keep the pause well below the time
            // for which the cluster waits for a silent replica. After a longer pause, the replica
            // would discard its state and apply its unconfirmed writes again as new ones.
            duration_ms = duration_ms.min(retention_ms / 3);
        }
        self.report
            .count(Situation::LongFreeze, fault != ReplicaFault::Partition && duration_ms > self.limits.retention_ms);
        self.note(None, format!("r{}: {fault:?} begins", node.0));
        self.members[node.0].fault = Some((fault, self.cluster.now + duration_ms));
        match fault {
            ReplicaFault::Stall => self.cluster.stall(node),
            ReplicaFault::Freeze => self.cluster.freeze(node),
            ReplicaFault::Partition => {
                self.cluster.disconnect(node);
                self.cluster.wake(node, self.cluster.plan.awake_ms)?;
                self.advance(200)?;
            }
        }
        Ok(())
    }

    /// Ends the faults whose end time is at or before `by`.
    pub fn end_faults(&mut self, by: u64) -> Result<()> {
        for node in self.cluster.living() {
            let Some((fault, _)) = self.members[node.0].fault.take_if(|(_, end)| *end <= by) else { continue };
            self.note(None, format!("r{}: {fault:?} ends", node.0));
            self.count_missed_extensions(node);
            if fault == ReplicaFault::Partition {
                self.cluster.reconnect(node);
            } else {
                self.cluster.thaw(node)?;
            }
            self.notice_reset(node);
            self.members[node.0].digest.clear();
        }
        Ok(())
    }

    fn count_missed_extensions(&mut self, node: SimNodeId) {
        let clock = self.clock(node);
        for (item, known) in self.items.iter().zip(&self.members[node.0].known) {
            let has_missed = (item.ttls & known.must).any(|old| {
                let is_extension =
                    |new: usize| item.events[new].clock < item.deadline(old) && item.deadline(new) > clock;
                item.deadline(old) <= clock && (item.ttls - known.may).any(is_extension)
            });
            self.report.count(Situation::ExtensionMissed, has_missed);
        }
    }

    /// Advances the time by `ms`, ending faults as they become due and updating the model.
    pub fn advance(&mut self, ms: u64) -> Result<()> {
        let end = self.cluster.now + ms;
        loop {
            let fault_ends = self.members.iter().filter_map(|member| Some(member.fault?.1));
            // Compare the replicas soon after the preceding request, and then at longer intervals.
            let interval_ms = if self.cluster.now + ms == end { 400 } else { 5_000 };
            let until = fault_ends.fold(end.min(self.cluster.now + interval_ms), u64::min);
            self.widen_upper_bounds();
            while self.cluster.step(until)? {
                self.trace_entries();
                self.repeat_held_requests()?;
            }
            self.compare_replicas()?;
            self.end_faults(self.cluster.now)?;
            if self.cluster.now >= end {
                return Ok(());
            }
        }
    }

    /// Assumes that connected replicas may have exchanged everything: any event that one of them
    /// may have received, the others may now have too.
    pub fn widen_upper_bounds(&mut self) {
        let connected = |(index, member): &(usize, &mut ReplicaKnowledge)| {
            member.fault.is_none() && self.cluster.nodes[*index].is_alive()
        };
        let mut connected: Vec<(usize, &mut ReplicaKnowledge)> =
            self.members.iter_mut().enumerate().filter(connected).collect();
        for (item, published) in self.published.iter_mut().enumerate() {
            connected.iter().for_each(|(_, member)| *published |= member.known[item].may);
            connected.iter_mut().for_each(|(_, member)| member.known[item].may = *published);
        }
    }

    /// Reads each running replica's status. Replicas with equal state digests have the same events,
    /// so an event that one is known to have is recorded for the others too.
    fn compare_replicas(&mut self) -> Result<()> {
        let (awake, now) = (self.cluster.in_phase(SimNodePhase::Awake), self.cluster.now);
        for &node in &awake {
            let status = self.get(node, "/v1/status", "")?;
            let member = &mut self.members[node.0];
            member.digest = status["root"].as_str().unwrap_or_default().to_owned();
            member.is_complete = status["complete"] == true;
            member.is_confirmed = status["unsettled"] == 0;
            member.folded_until = status["folding"]["until"].as_u64().unwrap_or(0);
        }
        for &node in &awake {
            for &other in &awake {
                if other != node && self.members[node.0].digest == self.members[other.0].digest {
                    for item in 0..self.items.len() {
                        let events = self.members[other.0].known[item].must;
                        self.members[node.0].known[item].add(events);
                    }
                    if node == self.anchor || other == self.anchor {
                        self.members[node.0].synced_at = now;
                    }
                }
            }
        }
        let living = self.cluster.living();
        // `is_direct`: once the broker confirms a write, the write is in every inbox. This is false
        // if the broker loses frames. It is also false if deltas go through a combiner that may
        // be paused.
        let has_stall = self.members.iter().any(|member| matches!(member.fault, Some((ReplicaFault::Stall, _))));
        let may_wait = has_stall && self.cluster.plan.config.combine_above < MAX_REPLICAS as u32;
        let is_direct = !self.is_lossy && !may_wait;
        for (index, item) in self.items.iter_mut().enumerate() {
            let must = |node: &SimNodeId| self.members[node.0].known[index].must;
            let undelivered = item.all().filter(|event| item.events[event].delivered_at == NEVER);
            for (number, event) in item.events.iter_mut().enumerate() {
                // If a replica loaded a request's first attempt from a checkpoint, it treats the
                // retry as a duplicate and sends no frame. The replica then reports all its writes
                // as confirmed, although the first attempt may never have reached the broker.
                let may_be_unsent = !(event.seen.may & event.attempts & undelivered).is_empty();
                let is_confirmed = self.members[event.node.0].is_confirmed && is_direct && !may_be_unsent;
                if event.delivered_at == NEVER && (is_confirmed || living.iter().all(|node| must(node).has(number))) {
                    event.delivered_at = now;
                }
                let Some(deadline) = event.deadline else { continue };
                if now + self.limits.skew_ms < deadline {
                    awake
                        .iter()
                        .filter(|node| self.members[node.0].is_complete)
                        .map(must)
                        .filter(|known| known.has(number))
                        .for_each(|known| event.merged_with |= known);
                }
            }
        }
        Ok(())
    }

    /// Ends all faults, waits until the replicas have converged, and checks each of them.
    pub fn converge(&mut self) -> Result<()> {
        self.end_faults(NEVER)?;
        let timeout = self.cluster.now + CONVERGENCE_TIMEOUT_MS;
        let mut corrected_at = NEVER;
        loop {
            self.advance(if corrected_at == NEVER { 350 } else { 1_050 })?;
            let members: Vec<&ReplicaKnowledge> =
                self.cluster.living().iter().map(|node| &self.members[node.0]).collect();
            let agrees = |it: &&ReplicaKnowledge| it.is_complete && it.is_confirmed && it.digest == members[0].digest;
            if self.held.is_empty() && members.iter().all(agrees) {
                corrected_at = corrected_at.min(self.cluster.now + CORRECTION_MS);
                if self.cluster.now >= corrected_at {
                    break;
                }
            } else if self.cluster.now > timeout {
                let states: Vec<_> = members.iter().map(|it| (&it.digest, it.is_complete, it.is_confirmed)).collect();
                return Err(anyhow!("(digest, complete, confirmed): {states:?}").context(NotConverged));
            }
        }
        self.items.iter_mut().for_each(|item| item.settled = item.all());
        self.note(None, "all replicas have converged".into());
        self.check_converged()
    }
}
