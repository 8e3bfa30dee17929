//! The end of a run: stops the faults, wakes every surviving replica, waits for convergence and
//! checks the final state against the model.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use dayfly_core::cell::DataType;
use dayfly_core::frame::{Body, Frame};

use super::client::{get_request, read_request};
use super::cluster::Cluster;
use super::model::View;
use super::node::{NodeId, Phase};
use super::witness::understood;

/// Time limit in milliseconds for all replicas to become complete, converged and quiet after the
/// faults stop.
pub const CALM_MS: u64 = 60_000;
/// How long the converged cluster is observed to check that it sends no more frames.
const SILENCE_MS: u64 = 60_000;
/// Upper bound on the delivery time of a frame that is not delayed by a fault.
const ARRIVAL_MS: u64 = 100;
/// The awake period for the final phase, long enough to outlast the run.
const LAST_LEASE_MS: u64 = 3_000_000;

/// Statistics of a successful run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Milliseconds from the end of the faults until all replicas were converged and quiet.
    pub calm_ms: u64,
    /// Number of frames sent while converging.
    pub calm_frames: u64,
    /// Number of replicas alive at the end.
    pub replicas: usize,
    /// Number of dots created.
    pub dots: usize,
    /// Number of writes applied.
    pub writes: usize,
    /// Number of confirmed writes that were lost because every replica that had them died.
    pub lost: usize,
    /// Number of writes that survived only partially.
    pub torn: usize,
    /// Number of final reads that differ from the history, in runs that may load outdated
    /// checkpoint parts.
    pub holes: u64,
    /// Number of writes reapplied after a freeze longer than the retention.
    pub redone: u64,
    /// Number of baselines in which a writer subtracted its own total after another replica deleted
    /// it.
    pub taken_off: u64,
    /// Number of baselines in which the deleting replica subtracted another writer's total.
    pub baselines: u64,
    /// Number of times all replicas were killed at once.
    pub falls: u64,
    /// Number of combiner frames that carried writes.
    pub combined: u64,
    /// Number of combiner frames received by a replica that did not know all of their writers.
    pub unread: u64,
    /// Number of overlay frames that carried writes.
    pub along: u64,
    /// Number of snapshot frames written to the broker log.
    pub snapshots: u64,
    /// Counts for reads with `dayfly-after`: served, rejected, and served before all removals of
    /// the session's writes had arrived.
    pub after: [u64; 3],
}

impl Cluster<'_> {
    /// Disables all faults and resumes the frozen nodes. Starts a new node if none is alive.
    fn end_faults(&mut self) -> Result<()> {
        self.plan.quieten();
        self.is_stormy = false;
        self.filter = None;
        self.gate = None;
        // Lift the inbox limit, so that every frame now in an inbox is received.
        self.broker.bounds.inbox_bytes = usize::MAX;
        self.plan.lease_ms = LAST_LEASE_MS;
        for id in self.in_phase(Phase::Ending) {
            let period = self.node(id).period;
            if self.node(id).leaves {
                self.freeze_suspended(id, period);
            } else {
                self.freeze(id);
            }
        }
        for id in self.in_phase(Phase::Frozen) {
            if self.node(id).leaves {
                self.kill(id);
            } else {
                self.thaw(id)?;
            }
        }
        if self.living().is_empty() {
            self.give_birth(false)?;
        }
        self.link_all()
    }

    /// Waits for delayed frames, then wakes every node again so that all exchange their state
    /// digests.
    fn wake_all(&mut self) -> Result<()> {
        self.run_for(self.plan.late_ms + ARRIVAL_MS)?;
        for id in self.in_phase(Phase::Awake) {
            self.wake(id, LAST_LEASE_MS)?;
        }
        Ok(())
    }

    /// Returns the state that must survive: the join of all living replicas and of the frames
    /// queued for them. Packed counter deltas abbreviate writer ids, so they count only if the
    /// living replicas know those writers. Otherwise they cannot be decoded.
    fn heritage(&self) -> Result<View> {
        let mut heritage = View::default();
        let Some(witness) = &self.witness else { return Ok(heritage) };
        let mut tallied = Vec::new();
        for id in self.living() {
            heritage.join_view(witness.view(id.0));
            for body in self.mail_of(id).into_iter().chain(witness.unread_by(id.0).iter().cloned()) {
                let Ok(frame) = Frame::decode(&body, &self.plan.config.cluster) else { continue };
                if let Body::Combined(combined) = frame.body {
                    heritage.join(&witness.model, &combined.chunk);
                    tallied.push((body, combined));
                } else if let Some(chunk) = witness.said(&body, &frame.body) {
                    heritage.join(&witness.model, chunk);
                } else if let Body::Link(link) = &frame.body
                    && let Some(chunk) = understood(link, witness.view(id.0))
                {
                    heritage.join(&witness.model, &chunk);
                }
            }
        }
        for body in self.mail_of_combiner() {
            let Ok(frame) = Frame::decode(body, &self.plan.config.cluster) else { continue };
            witness.said(body, &frame.body).into_iter().for_each(|chunk| heritage.join(&witness.model, chunk));
        }
        for (body, combined) in tallied {
            if heritage.told_by(&combined).is_some() {
                let said = witness.said(&body, &Body::Combined(combined)).cloned();
                heritage.join(&witness.model, &said.context("the combined frame was never sent")?);
            }
        }
        Ok(heritage)
    }

    /// Returns a replica's state digest, from `/v1/status`.
    pub fn root(&mut self, id: NodeId) -> Result<String> {
        let response = self.ask(id, &get_request("/v1/status"))?;
        let status: serde_json::Value = serde_json::from_slice(&response.body).context("the status is not JSON")?;
        Ok(status["root"].as_str().context("the status has a root")?.to_owned())
    }

    fn is_calm(&mut self, since_ms: u64) -> Result<bool> {
        // An overlay with a short interval always has a heartbeat in transit, so eventually stop
        // waiting for an idle network.
        let is_past_all_else = self.plan.overlay_ms.is_some() && since_ms > CALM_MS / 2;
        Ok((self.is_still() || is_past_all_else) && self.is_agreed()?)
    }

    /// Returns whether all living replicas are complete and quiet, and have the same state digest.
    fn is_agreed(&mut self) -> Result<bool> {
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
    /// Fails after [`CALM_MS`].
    pub fn calm_down(&mut self) -> Result<u64> {
        let begin = self.now;
        loop {
            if self.is_calm(self.now - begin)? {
                return Ok(self.now - begin);
            }
            // Advance in steps of 10 ms, so that simultaneous events all run before the next check.
            let until = self.now + 10;
            while self.step(until)? {}
            if self.now > begin + CALM_MS {
                let mut states = Vec::new();
                for id in self.living() {
                    let (root, node) = (self.root(id)?, self.node(id));
                    let (quiet, complete) = (node.quiet, node.serve_anyone);
                    states.push(format!("{} has root {root}, quiet {quiet}, complete {complete}", node.name));
                }
                bail!("not converged after {CALM_MS} ms without faults: {}", states.join("; "));
            }
        }
    }

    /// Stops the faults, waits for convergence, and checks the final state.
    pub fn finish(&mut self) -> Result<Verdict> {
        self.end_faults()?;
        let heritage = self.heritage()?;
        self.wake_all()?;
        let frames = self.trace.frames;
        let calm_ms = self.calm_down()?;
        let calm_frames = self.trace.frames - frames;
        self.tap();
        self.run_for(SILENCE_MS)?;
        let sent = self.tapped_but_snapshots();
        // An overlay may still have a heartbeat in transit.
        let quiet = self.is_agreed()? && (self.plan.overlay_ms.is_some() || self.is_still());
        self.published = None;
        ensure!(sent == 0 && quiet, "after all were quiet, {sent} frames were sent; still converged: {quiet}");
        let mut verdict = Verdict { calm_ms, calm_frames, replicas: self.living().len(), ..Verdict::default() };
        if self.witness.is_some() {
            self.judge(&heritage, &mut verdict)?;
        }
        Ok(verdict)
    }

    fn judge(&mut self, heritage: &View, verdict: &mut Verdict) -> Result<()> {
        let living = self.living();
        let witness = self.witness.as_ref().expect("the caller checked that the oracle is enabled");
        let last = witness.view(living[0].0).clone();
        for id in &living {
            ensure!(*witness.view(id.0) == last, "equal state digests, but the model of node {} differs", id.0);
            ensure!(witness.left_to_redo(id.0) == 0, "node {} still has writes to reapply", id.0);
        }
        let mut joined = last.clone();
        joined.join_view(heritage);
        let lost: Vec<_> =
            joined.dots().filter(|dot| !last.has_seen(*dot) || last.is_live(*dot) != joined.is_live(*dot)).collect();
        ensure!(joined == last, "something that a living replica had is lost: {lost:?}");

        let history = &witness.history;
        let fallen = history.writes[..self.fallen].iter().find(|write| write.confirmed && !write.is_known_to(&last));
        ensure!(fallen.is_none(), "all were killed, and the log did not bring back {fallen:?}");
        verdict.falls = self.falls;
        verdict.combined = witness.combined;
        verdict.unread = witness.unread;
        verdict.along = witness.along;
        verdict.snapshots = witness.snapshots;
        verdict.dots = witness.model.len();
        verdict.writes = history.writes.len();
        verdict.redone = witness.redone;
        verdict.baselines = witness.baselines;
        verdict.taken_off = witness.taken_off;
        verdict.after = [self.client.after_served, self.client.after_refused, self.client.after_torn];
        verdict.lost = history.writes.iter().filter(|write| write.confirmed && !write.is_known_to(&last)).count();
        let torn = history.writes.iter().filter(|write| write.is_torn_in(&last));
        verdict.torn = torn.clone().count();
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
                let response = self.ask(id, &read_request(&name, data_type))?;
                let body: serde_json::Value =
                    serde_json::from_slice(&response.body).context("the response is not JSON")?;
                let value = (response.status == 200).then(|| body["value"].clone());
                let kind = data_type.name();
                if value != expected && self.plan.checkpoints {
                    // With checkpoint parts of different ages, a newer part may remove an entry
                    // whose replacement is missing from an older part.
                    verdict.holes += 1;
                    continue;
                }
                ensure!(value == expected, "{name} of {kind} ends as {value:?}; the history says {expected:?}");
            }
        }
        Ok(())
    }
}
