//! The end of a run: stops the faults, wakes every surviving replica, waits for convergence and
//! checks the final state against the model.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use dayfly_core::cell::DataType;
use dayfly_core::frame::{Frame, FrameBody};

use super::client::{get_request, read_request};
use super::cluster::SimCluster;
use super::model::ExpectedState;
use super::node::{SimNodeId, SimNodePhase};
use super::oracle::resolve_overlay_delta;

/// Time limit in milliseconds, after the faults stop, for all replicas to finish bootstrapping,
/// converge and have no pending work.
pub const CONVERGENCE_TIMEOUT_MS: u64 = 60_000;
/// How long the converged cluster is observed to check that it sends no more frames.
const SILENCE_MS: u64 = 60_000;
/// How long a replica waits for the combiner, beyond its batching interval.
const COMBINER_TIMEOUT_MS: u64 = 3_000;
/// Upper bound on the delivery time of a frame that is not delayed by a fault.
const ARRIVAL_MS: u64 = 100;
/// How long replicas are kept awake in the final phase, long enough to outlast the run.
const FINAL_AWAKE_MS: u64 = 3_000_000;

/// Statistics of a successful run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunStats {
    /// Milliseconds from the end of the faults until all replicas had converged and had no pending
    /// work.
    pub convergence_ms: u64,
    /// Number of frames sent while converging.
    pub convergence_frames: u64,
    /// Number of replicas alive at the end.
    pub replicas: usize,
    /// Number of dots created.
    pub dots: usize,
    /// Number of writes applied.
    pub writes: usize,
    /// Number of confirmed writes that were lost because every replica that had them died.
    pub lost: usize,
    /// Number of writes of which only some changes reached the final state.
    pub torn: usize,
    /// Number of final reads that differed from the value computed from the write history. This is
    /// tolerated only in runs where a replica may load a mix of old and new checkpoint pieces.
    pub holes: u64,
    /// Number of unconfirmed writes that replicas applied again after a long freeze made them
    /// discard their state.
    pub reapplied: u64,
    /// Number of entries that subtract a deleted amount from a counter, written by the replica that
    /// had added the amount, after another replica deleted it.
    pub own_baselines: u64,
    /// Number of entries that subtract a deleted amount from a counter, written by the deleting
    /// replica for an amount that another writer had added.
    pub baselines: u64,
    /// Number of times all replicas were killed at once.
    pub outages: u64,
    /// Number of combined frames that carried writes.
    pub combined: u64,
    /// Number of times a replica could not decode a broadcast, because the broadcast carried only a
    /// prefix of each writer id and the replica could not identify the writers.
    pub unresolved: u64,
    /// Number of frames with writes that were sent between neighbours (the overlay) instead of
    /// being broadcast.
    pub overlay_frames: u64,
    /// Number of snapshot frames written to the broker log.
    pub snapshots: u64,
    /// Counts of read-your-writes requests (`dayfly-after`): served, rejected, and served while an
    /// entry that the client had removed was still live.
    pub after: [u64; 3],
}

impl SimCluster<'_> {
    /// Disables all faults and resumes the frozen nodes. Starts a new node if none is alive.
    fn end_faults(&mut self) -> Result<()> {
        self.plan.disable_faults();
        self.is_workload_running = false;
        self.filter = None;
        self.publish_filter = None;
        // Lift the inbox limit, so that every frame now in an inbox is received.
        self.broker.bounds.inbox_bytes = usize::MAX;
        self.plan.awake_ms = FINAL_AWAKE_MS;
        for id in self.in_phase(SimNodePhase::Ending) {
            let period = self.node(id).period;
            if self.node(id).is_leaving {
                self.freeze_suspended(id, period);
            } else {
                self.freeze(id);
            }
        }
        for id in self.in_phase(SimNodePhase::Frozen) {
            if self.node(id).is_leaving {
                self.kill(id);
            } else {
                self.thaw(id)?;
            }
        }
        if self.living().is_empty() {
            self.spawn_node(false)?;
        }
        self.update_overlay()
    }

    /// Waits for delayed frames, then wakes every node again so that all exchange their state
    /// digests.
    fn wake_all(&mut self) -> Result<()> {
        self.run_for(self.plan.late_ms + ARRIVAL_MS)?;
        for id in self.in_phase(SimNodePhase::Awake) {
            self.wake(id, FINAL_AWAKE_MS)?;
        }
        Ok(())
    }

    /// Returns the state that must survive: the join of all living replicas and of the frames
    /// queued for them. Some frames carry only a prefix of each writer id. Such a frame is included
    /// only if the living replicas know the full ids, since it cannot be decoded otherwise.
    fn surviving_state(&self) -> Result<ExpectedState> {
        let mut surviving_state = ExpectedState::default();
        let Some(oracle) = &self.oracle else { return Ok(surviving_state) };
        let mut packed = Vec::new();
        for id in self.living() {
            surviving_state.join_view(oracle.view(id.0));
            for body in self.pending_frames(id).into_iter().chain(oracle.unresolved_frames(id.0).iter().cloned()) {
                let Ok(frame) = Frame::decode(&body, &self.plan.config.cluster) else { continue };
                if let FrameBody::Combined(combined) = frame.body {
                    surviving_state.join(&oracle.model, &combined.chunk);
                    packed.push((body, combined));
                } else if let Some(chunk) = oracle.carried_chunk(&body, &frame.body) {
                    surviving_state.join(&oracle.model, chunk);
                } else if let FrameBody::Link(link) = &frame.body
                    && let Some(chunk) = resolve_overlay_delta(link, oracle.view(id.0))
                {
                    surviving_state.join(&oracle.model, &chunk);
                }
            }
        }
        for body in self.pending_shares() {
            let Ok(frame) = Frame::decode(body, &self.plan.config.cluster) else { continue };
            oracle
                .carried_chunk(body, &frame.body)
                .into_iter()
                .for_each(|chunk| surviving_state.join(&oracle.model, chunk));
        }
        for (body, combined) in packed {
            if surviving_state.expand_combined(&combined).is_some() {
                let carried = oracle.carried_chunk(&body, &FrameBody::Combined(combined)).cloned();
                surviving_state.join(&oracle.model, &carried.context("the combined frame was never sent")?);
            }
        }
        Ok(surviving_state)
    }

    /// Returns a replica's state digest, from `/v1/status`.
    pub fn root(&mut self, id: SimNodeId) -> Result<String> {
        let response = self.query(id, &get_request("/v1/status"))?;
        let status: serde_json::Value = serde_json::from_slice(&response.body).context("the status is not JSON")?;
        Ok(status["root"].as_str().context("the status has a root")?.to_owned())
    }

    fn is_quiescent(&mut self, since_ms: u64) -> Result<bool> {
        // Replicas that send to neighbours (an overlay) at a short interval always have a heartbeat
        // in transit. The network is then never idle, so stop requiring that after half the
        // timeout.
        let has_waited_enough = self.plan.overlay_ms.is_some() && since_ms > CONVERGENCE_TIMEOUT_MS / 2;
        Ok((self.is_network_idle() || has_waited_enough) && self.has_converged()?)
    }

    /// Returns whether all living replicas have finished bootstrapping, have no pending work, and
    /// have the same state digest.
    fn has_converged(&mut self) -> Result<bool> {
        let living = self.living();
        if !living.iter().all(|id| self.node(*id).quiet && self.node(*id).serve_anyone) {
            return Ok(false);
        }
        let mut roots = Vec::new();
        for id in living {
            roots.push(self.root(id)?);
        }
        Ok(roots.iter().all(|root| *root == roots[0]))
    }

    /// Runs until the cluster has converged and is idle, and returns the elapsed milliseconds.
    /// Fails after [`CONVERGENCE_TIMEOUT_MS`].
    pub fn converge(&mut self) -> Result<u64> {
        let begin = self.now;
        loop {
            if self.is_quiescent(self.now - begin)? {
                return Ok(self.now - begin);
            }
            // Advance in steps of 10 ms, so that simultaneous events all run before the next check.
            let until = self.now + 10;
            while self.step(until)? {}
            if self.now > begin + CONVERGENCE_TIMEOUT_MS {
                let mut states = Vec::new();
                for id in self.living() {
                    let (root, node) = (self.root(id)?, self.node(id));
                    let (quiet, complete) = (node.quiet, node.serve_anyone);
                    states.push(format!("{} has root {root}, quiet {quiet}, complete {complete}", node.name));
                }
                bail!("not converged after {CONVERGENCE_TIMEOUT_MS} ms without faults: {}", states.join("; "));
            }
        }
    }

    /// Waits until no replica expects a broadcast from the combiner. One that has missed it is
    /// quiet, so that a function can freeze, but repeats its writes if it keeps running.
    fn await_combiner_timeouts(&mut self) -> Result<()> {
        if self.nodes.len() > self.plan.config.combine_above as usize {
            self.run_for(COMBINER_TIMEOUT_MS + u64::from(self.plan.config.combine_ms))?;
            self.converge()?;
        }
        Ok(())
    }

    /// Stops the faults, waits for convergence, and checks the final state.
    pub fn finish(&mut self) -> Result<RunStats> {
        self.end_faults()?;
        let surviving_state = self.surviving_state()?;
        self.wake_all()?;
        let frames = self.trace.frames;
        let convergence_ms = self.converge()?;
        let convergence_frames = self.trace.frames - frames;
        self.await_combiner_timeouts()?;
        self.start_capture();
        self.run_for(SILENCE_MS)?;
        let sent = self.count_foreground_frames();
        // Replicas that send directly to neighbours (an overlay) exchange heartbeats forever, so
        // the network only has to be idle in runs that broadcast.
        let quiet = self.has_converged()? && (self.plan.overlay_ms.is_some() || self.is_network_idle());
        self.published = None;
        ensure!(sent == 0 && quiet, "after all were quiet, {sent} frames were sent; still converged: {quiet}");
        let mut stats =
            RunStats { convergence_ms, convergence_frames, replicas: self.living().len(), ..RunStats::default() };
        if self.oracle.is_some() {
            self.check_final_state(&surviving_state, &mut stats)?;
        }
        Ok(stats)
    }

    fn check_final_state(&mut self, surviving_state: &ExpectedState, stats: &mut RunStats) -> Result<()> {
        let living = self.living();
        let oracle = self.oracle.as_ref().expect("the caller checked that the oracle is enabled");
        let last = oracle.view(living[0].0).clone();
        for id in &living {
            ensure!(*oracle.view(id.0) == last, "equal state digests, but the model of node {} differs", id.0);
            ensure!(oracle.pending_reapplies(id.0) == 0, "node {} still has writes to reapply", id.0);
        }
        let mut joined = last.clone();
        joined.join_view(surviving_state);
        let lost: Vec<_> =
            joined.dots().filter(|dot| !last.has_seen(*dot) || last.is_live(*dot) != joined.is_live(*dot)).collect();
        ensure!(joined == last, "something that a living replica had is lost: {lost:?}");

        let history = &oracle.history;
        let unrecovered = history.writes[..self.writes_before_outage]
            .iter()
            .find(|write| write.confirmed && !write.is_known_to(&last));
        ensure!(unrecovered.is_none(), "all were killed, and the log did not bring back {unrecovered:?}");
        stats.outages = self.outages;
        stats.combined = oracle.combined;
        stats.unresolved = oracle.unresolved;
        stats.overlay_frames = oracle.overlay_frames;
        stats.snapshots = oracle.snapshots;
        stats.dots = oracle.model.len();
        stats.writes = history.writes.len();
        stats.reapplied = oracle.reapplied;
        stats.baselines = oracle.baselines;
        stats.own_baselines = oracle.own_baselines;
        stats.after = [self.client.after_served, self.client.after_rejected, self.client.after_torn];
        stats.lost = history.writes.iter().filter(|write| write.confirmed && !write.is_known_to(&last)).count();
        let torn = history.writes.iter().filter(|write| write.is_torn_in(&last));
        stats.torn = torn.clone().count();
        let torn: Vec<String> =
            torn.flat_map(|write| &write.operations).map(|operation| operation.name.clone()).collect();

        let mut expected: BTreeMap<(String, DataType), Option<serde_json::Value>> = BTreeMap::new();
        for (name, data_type) in history.keys() {
            let is_counter = data_type.is_counter();
            if is_counter && let Some(sum) = history.sum(&name, data_type, &last) {
                let sum = serde_json::from_str(&sum.to_string()).context("a sum is a number")?;
                let exists = last.read(&name, data_type).is_some();
                expected.insert((name, data_type), exists.then_some(sum));
            } else if !is_counter && !torn.contains(&name) {
                let value = history.value(&name, data_type, &last);
                expected.insert((name, data_type), value);
            }
        }
        for ((name, data_type), expected) in expected {
            for id in living.clone() {
                let response = self.query(id, &read_request(&name, data_type))?;
                let body: serde_json::Value =
                    serde_json::from_slice(&response.body).context("the response is not JSON")?;
                let value = (response.status == 200).then(|| body["value"].clone());
                let kind = data_type.name();
                if value != expected && self.plan.checkpoints {
                    // Count the mismatch instead of failing. A checkpoint is saved in parts, and a
                    // replica may have loaded parts of different ages. A newer part may then remove
                    // an entry whose replacement is missing from an older part.
                    stats.holes += 1;
                    continue;
                }
                ensure!(value == expected, "{name} of {kind} ends as {value:?}; the history says {expected:?}");
            }
        }
        Ok(())
    }
}
