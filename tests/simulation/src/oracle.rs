//! The oracle observes every call, updates the reference model, and checks the replica's store,
//! responses and frames against it.

mod corrections;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkPart};
use dayfly_core::config::{Config, FRAME_SLACK_BYTES};
use dayfly_core::dot::{Dot, Seq, WriterId};
use dayfly_core::effect::{Effects, FrameId, PublishOutcome, Receipt, Route};
use dayfly_core::frame::{Frame, FrameBody, HEADER_MAX_BYTES, OverlayDelta, RepairQuery, RepairRequest};
use dayfly_core::http::Response;
use dayfly_core::payload::deleted_totals;
use dayfly_core::store::Store;
use dayfly_core::time::Timestamp;

use super::history::{RecordedWrite, WriteHistory};
use super::model::{DotModel, ExpectedState};
use super::shares::CombinerModel;
use super::types::{EntryContent, ModelTransaction, SimOperation, UNKNOWN_STAMP};
use super::value;

/// The oracle's model of one node.
#[derive(Clone, Debug, Default)]
struct NodeModel {
    view: ExpectedState,
    writer: Option<WriterId>,
    /// Dots that repair responses marked as removed. The replica may apply these removals later, so
    /// the model applies each one only after the replica's store has.
    deferred_removals: BTreeSet<Dot>,
    /// Indexes into the write history of the writes that the node has not yet sent in any frame.
    unsent_writes: Vec<usize>,
    /// For each unconfirmed frame with writes of this node: the encoded frame, and the indexes of
    /// those writes in the history.
    carried: BTreeMap<FrameId, (Vec<u8>, Vec<usize>)>,
    /// Writes that were unconfirmed when the replica discarded its state, and that it must send
    /// again, each with its delta.
    to_reapply: Vec<(usize, ExpectedState)>,
    /// The state that the replica discarded after being frozen for longer than the cluster waits
    /// for a silent replica. The replica restores this state if no peer has a copy of the database.
    before_reset: Option<ExpectedState>,
    /// The reapplied writes that the store lacks so far, because it waits for a repair to end.
    postponed: ExpectedState,
    /// Whether the node has read only a part of the broker log, which may begin inside a snapshot.
    is_replaying: bool,
    /// The node's state at each repair request of the current call. Later frames of the same call
    /// may remove what the response carries.
    served_states: Vec<Rc<ExpectedState>>,
    /// The dots that the node sent to the combiner. The node may broadcast them directly if the
    /// combiner does not.
    shared: BTreeSet<Dot>,
    /// For each frame, the writes that are acknowledged once the frame is confirmed.
    awaited: BTreeMap<FrameId, Vec<usize>>,
    /// The ids of all frames that the node has emitted, to check that none is reused.
    emitted: BTreeSet<FrameId>,
    /// The shares that this node has received, and its broadcasts of them.
    shares: CombinerModel,
    /// The recipient of each frame that was addressed to a single replica.
    addressed: BTreeMap<FrameId, String>,
    /// Replicas whose inbox no longer exists. A frame addressed to one of them is resent to a
    /// different replica.
    gone: BTreeSet<String>,
    /// Broadcasts that the node could not decode, because they carry only a prefix of each writer
    /// id and the node could not identify the writers. The node merges them later or receives their
    /// contents through repair.
    unresolved: Vec<Rc<[u8]>>,
    /// The sender's state for each repair frame just received in the compact format. The oracle
    /// cannot decode that format, so it accepts any change that agrees with the sender's state.
    fast_path_states: Vec<Rc<ExpectedState>>,
    /// Number of calls since the last full comparison with the store.
    unchecked: u32,
}

impl NodeModel {
    /// Removes the records of deletions that `store` has removed without a write.
    fn follow_expiry(&mut self, store: &Store) {
        let records = self.view.of_cell(&deleted_totals::cell()).map(|(dot, _)| dot).collect();
        self.view.follow_removals(records, store);
    }

    /// Applies those of the postponed writes that `store` has applied.
    fn follow_postponed(&mut self, store: &Store) {
        self.view.follow_view(&self.postponed, store);
        if self.view.includes(&self.postponed) {
            self.postponed = ExpectedState::default();
        }
    }

    /// Returns whether a frame rebroadcasts dots that the node had earlier sent to another replica
    /// for merging. The frame must hold no other dots, and must not be a retransmission.
    fn has_shared(&self, body: &[u8], chunk: &Chunk) -> bool {
        context_dots(chunk).is_subset(&self.shared) && !self.carried.values().any(|(carried, _)| carried == body)
    }
}

/// Checks every call of a run against the reference model.
#[derive(Clone, Debug, Default)]
pub struct SimOracle {
    /// Every dot created in the run.
    pub model: DotModel,
    /// Every write applied in the run.
    pub history: WriteHistory,
    nodes: Vec<NodeModel>,
    /// Number of unconfirmed writes that replicas applied again after a long freeze made them
    /// discard their state.
    pub reapplied: u64,
    /// Number of entries that subtract a deleted amount from a counter, written by the replica that
    /// had added the amount, after another replica deleted it.
    pub own_baselines: u64,
    /// Number of entries that subtract a deleted amount from a counter, written by a replica for
    /// an amount that another writer had added.
    pub baselines: u64,
    /// The dots that a replica has merged into a broadcast for its peers, and whose broadcast the
    /// broker has confirmed.
    broadcast_dots: BTreeSet<Dot>,
    /// The full contents of broadcasts that carry only a prefix of each writer id, keyed by the
    /// encoded frame. Recorded at the sender, because a receiver may not know the full ids.
    expanded: BTreeMap<Vec<u8>, Chunk>,
    /// The sender's state for each repair frame in the compact format, keyed by the encoded frame.
    /// Only the sender and the recipient can decode that format, so the oracle uses the sender's
    /// state in place of the frame's contents.
    fast_path_states: BTreeMap<Vec<u8>, Vec<Rc<ExpectedState>>>,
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
    /// Whether any part of a checkpoint was loaded. Parts can differ in age, so a newer part may
    /// have removed an entry whose replacement is missing from an older part.
    is_loaded: bool,
}

/// Number of calls between full checks of a store's contents and invariants.
const FULL_CHECK_INTERVAL: u32 = 16;

/// The node on which a call was made, as the oracle sees it after the call.
#[derive(Clone, Copy)]
pub struct ObservedCall<'a> {
    /// The node's index.
    pub node: usize,
    /// The replica's name.
    pub name: &'a str,
    /// The replica's incarnation after the call.
    pub incarnation: u64,
    /// The replica's configuration.
    pub config: &'a Config,
    /// The replica's store after the call.
    pub store: &'a Store,
    /// The node's local time.
    pub now: Timestamp,
}

impl SimOracle {
    /// Adds an empty model for a newly started node.
    pub fn add_node(&mut self) {
        self.nodes.push(NodeModel::default());
    }

    /// Returns the expected state of a node.
    pub fn view(&self, node: usize) -> &ExpectedState {
        &self.nodes[node].view
    }

    /// Returns the merged broadcasts that a node has received but cannot decode yet, because it
    /// does not know all of their writers.
    pub fn unresolved_frames(&self, node: usize) -> &[Rc<[u8]>] {
        &self.nodes[node].unresolved
    }

    /// Returns the number of writes that a node still has to reapply.
    pub fn pending_reapplies(&self, node: usize) -> usize {
        self.nodes[node].to_reapply.len()
    }

    /// Records that a node discarded its state, because it was frozen for longer than the cluster
    /// waits for a silent replica.
    pub fn record_reset(&mut self, node: usize) {
        let node_model = &mut self.nodes[node];
        node_model.view.join_view(&std::mem::take(&mut node_model.postponed));
        let carried = std::mem::take(&mut node_model.carried).into_values().flat_map(|(_, writes)| writes);
        let mut unsettled: Vec<usize> = carried.collect();
        unsettled.append(&mut node_model.unsent_writes);
        let delta_of = |index: usize| (index, node_model.view.restricted_to(&self.history.writes[index].dots()));
        node_model.to_reapply.extend(unsettled.into_iter().map(delta_of));
        let before_reset = std::mem::take(&mut node_model.view);
        if before_reset != ExpectedState::default() {
            // A second reset may come before the first one's state has been restored.
            node_model.before_reset.get_or_insert_default().join_view(&before_reset);
        }
        node_model.deferred_removals.clear();
        node_model.writer = None;
        node_model.awaited.clear();
        node_model.shares = CombinerModel::default();
        node_model.unresolved.clear();
    }

    /// Applies received frames to a node's model, skipping frames that do not decode.
    pub fn received(&mut self, call: ObservedCall<'_>, bodies: &[Vec<u8>]) -> Result<()> {
        for body in bodies {
            let Ok(frame) = Frame::decode(body, &call.config.cluster) else { continue };
            if let FrameBody::Share(chunk) = &frame.body {
                let node_model = &mut self.nodes[call.node];
                node_model.view.join(&self.model, chunk);
                node_model.shares.add(chunk);
                continue;
            }
            if frame.sender.name == call.name && frame.sender.incarnation == call.incarnation {
                continue;
            }
            let node_model = &mut self.nodes[call.node];
            // The chunks were already checked against the model when they were sent.
            match &frame.body {
                FrameBody::Delta(chunk) | FrameBody::Lease(chunk) => node_model.view.join(&self.model, chunk),
                FrameBody::RepairResponse(response) => {
                    node_model.deferred_removals.extend(node_model.view.join_live_entries(&self.model, &response.chunk))
                }
                FrameBody::Combined(combined) => {
                    let carried_chunk =
                        if combined.packed.is_empty() { Some(&combined.chunk) } else { self.expanded.get(body) };
                    let carried_chunk = carried_chunk.context("the combined frame was never sent")?;
                    if node_model.view.expand_combined(combined).is_some() {
                        node_model.view.join(&self.model, carried_chunk);
                    } else {
                        node_model.view.join(&self.model, &combined.chunk);
                        node_model.unresolved.push(body.as_slice().into());
                        self.unresolved += 1;
                    }
                }
                FrameBody::Link(link) => {
                    if let Some(chunk) = resolve_overlay_delta(link, &node_model.view) {
                        node_model.view.join(&self.model, &chunk);
                    }
                }
                FrameBody::RepairRequest(_) | FrameBody::FastRepair(_) => {
                    node_model.fast_path_states.extend(self.fast_path_states.get(body).into_iter().flatten().cloned());
                    // A later frame of this call may abbreviate a writer that this one introduces.
                    node_model.fast_path_states.iter().for_each(|state| node_model.view.follow_view(state, call.store));
                    if is_fast_path_request(&frame.body) {
                        node_model.served_states.push(node_model.view.clone().into());
                    }
                }
                FrameBody::Share(_)
                | FrameBody::Heartbeat
                | FrameBody::Wake
                | FrameBody::Members(_)
                | FrameBody::SnapshotDue
                | FrameBody::Probe(_)
                | FrameBody::Fire(..)
                | FrameBody::Handover(_) => {}
            }
        }
        Ok(())
    }

    /// Applies frames from the broker log to a node's model.
    pub fn replayed(&mut self, call: ObservedCall<'_>, bodies: &[Vec<u8>], end: bool) -> Result<()> {
        self.nodes[call.node].is_replaying = !end;
        if end {
            self.nodes[call.node].unchecked = FULL_CHECK_INTERVAL;
        }
        for body in bodies {
            let frame = Frame::decode(body, &call.config.cluster);
            let frame = frame.map_err(|error| anyhow::anyhow!("invalid frame in the log: {error:?}"))?;
            match &frame.body {
                FrameBody::Delta(chunk) => self.nodes[call.node].view.join(&self.model, chunk),
                FrameBody::Combined(combined) => {
                    ensure!(combined.packed.is_empty(), "a logged frame must not abbreviate writer ids");
                    self.nodes[call.node].view.join(&self.model, &combined.chunk);
                }
                // The log receives every broadcast frame, including those without data.
                FrameBody::Heartbeat | FrameBody::Wake | FrameBody::Probe(_) => {}
                other => bail!("{other:?} does not belong in the log"),
            }
        }
        Ok(())
    }

    /// Checks that a share is acknowledged only after the broker has confirmed a broadcast of all
    /// its dots. Otherwise a crash could lose the share.
    pub fn acknowledged(&self, body: &[u8], cluster: &str) -> Result<()> {
        let frame = Frame::decode(body, cluster).map_err(|error| anyhow::anyhow!("invalid share: {error:?}"))?;
        let FrameBody::Share(chunk) = &frame.body else { return Ok(()) };
        let unconfirmed: Vec<Dot> = context_dots(chunk).difference(&self.broadcast_dots).copied().collect();
        ensure!(
            unconfirmed.is_empty(),
            "a share was acknowledged before the broadcast of {unconfirmed:?} was confirmed"
        );
        Ok(())
    }

    /// Applies a loaded checkpoint part to a node's model.
    pub fn loaded(&mut self, node: usize, part: &[u8]) -> Result<()> {
        let chunk = Chunk::decode(part).context("a loaded checkpoint part")?;
        self.nodes[node].view.join(&self.model, &chunk);
        self.is_loaded = true;
        Ok(())
    }

    /// Checks a saved checkpoint part against the model.
    pub fn saved(&self, part: &[u8]) -> Result<()> {
        let chunk = Chunk::decode(part).context("a saved checkpoint part")?;
        self.model.check(&chunk).context("a saved checkpoint part")
    }

    /// Records which publishes succeeded, and marks the writes in those frames as acknowledged.
    pub fn settled(&mut self, node: usize, receipts: &[Receipt]) {
        let node_model = &mut self.nodes[node];
        for receipt in receipts {
            let awaited = node_model.awaited.remove(&receipt.id);
            if receipt.verdict == PublishOutcome::Unroutable {
                node_model.gone.extend(node_model.addressed.get(&receipt.id).cloned());
            }
            if receipt.verdict == PublishOutcome::Confirmed {
                node_model.carried.remove(&receipt.id);
                self.broadcast_dots.extend(node_model.shares.confirmed(receipt.id));
                for write in awaited.into_iter().flatten() {
                    self.history.writes[write].confirmed = true;
                }
            }
        }
    }

    /// Applies a write request to the model and checks the response. Returns the write's index in
    /// the history, or `None` if the request changed nothing.
    pub fn check_write(
        &mut self,
        call: ObservedCall<'_>,
        operations: &[SimOperation],
        response: &Response,
    ) -> Result<Option<usize>> {
        if response.status >= 400 {
            return self.check_rejection(call, operations, response).map(|()| None);
        }
        self.record_baselines_before(call, operations)?;
        let write = self.perform(call, operations, true)?;
        match (write, response.after) {
            (None, None) => {}
            // A request that changed nothing may still delay its response until the broker confirms
            // a frame, because its result may depend on earlier, unconfirmed writes.
            (None, Some(_))
                if {
                    let node_model = &self.nodes[call.node];
                    !node_model.unsent_writes.is_empty() || !node_model.carried.is_empty()
                } => {}
            (Some(write), Some(after)) => {
                self.nodes[call.node].unsent_writes.push(write);
                self.nodes[call.node].awaited.entry(after).or_default().push(write);
            }
            (wrote, after) => bail!("{operations:?} wrote {wrote:?}, and its response waits for {after:?}"),
        }
        if operations.len() == 1 && response.status == 200 {
            let SimOperation { name, data_type, .. } = &operations[0];
            let view = &self.nodes[call.node].view;
            let expected = view.read(name, *data_type).unwrap_or_else(|| value::empty_value(*data_type));
            self.compare_value(call.node, name, *data_type, response, &expected)?;
        }
        Ok(write)
    }

    fn check_rejection(
        &mut self,
        call: ObservedCall<'_>,
        operations: &[SimOperation],
        response: &Response,
    ) -> Result<()> {
        ensure!(response.after.is_none(), "an error response waits for a frame");
        let node_model = &self.nodes[call.node];
        // The model cannot evaluate the request before the node has a writer id, so accept the
        // rejection. `finish_call` still checks that the store did not change.
        let Some(writer) = node_model.writer else { return Ok(()) };
        // A session token with too many writers is rejected before the operations are evaluated.
        if String::from_utf8_lossy(&response.body).contains("\"bad_context\"") {
            return Ok(());
        }
        let mut transaction =
            ModelTransaction::new(&node_model.view, writer, node_model.view.max_seq(writer) + 1, UNKNOWN_STAMP);
        let overflows = operations.iter().any(|operation| transaction.perform(operation).is_err());
        ensure!(overflows == (response.status == 409), "{operations:?} was rejected with {}", response.status);
        Ok(())
    }

    /// Applies operations to a node's model. Returns the write's index in the history, or `None` if
    /// nothing changed. `is_alone` means that the call performed no other write.
    fn perform(
        &mut self,
        call: ObservedCall<'_>,
        operations: &[SimOperation],
        is_alone: bool,
    ) -> Result<Option<usize>> {
        let new = call.store.context().map(|(writer, _)| writer).filter(|writer| !self.model.knows_writer(*writer));
        let new: Vec<WriterId> = new.collect();
        ensure!(new.len() <= 1, "{} new writers in one write", new.len());
        let node_model = &mut self.nodes[call.node];
        let writer = match new.first().copied().or(node_model.writer) {
            Some(writer) => writer,
            // The node has no writer id yet, so use a placeholder. If the model finds that the
            // operations write anything, a check below fails.
            None => WriterId(0),
        };
        let first = node_model.view.max_seq(writer) + 1;
        let next = Dot { writer, seq: Seq(first) };
        let transaction = |stamp: u64| model_write(&node_model.view, &self.history, next, stamp, operations);
        // The model cannot predict the write's timestamp, so read it from the store and validate it
        // below.
        let stamp = stamp_of(call.store, writer, first..transaction(UNKNOWN_STAMP)?.next());
        let done = transaction(stamp.unwrap_or(UNKNOWN_STAMP))?;
        let (mut seqs, puts, drops) = (first..done.next(), done.puts, done.drops);
        let found: BTreeSet<Dot> = operations.iter().flat_map(|it| it.found_values(&node_model.view)).collect();
        if seqs.is_empty() && !found.is_empty() && call.store.has_seen(next) && !call.store.is_live(next) {
            // Like a removal, passing values on consumes a dot.
            seqs.end += 1;
        }
        if seqs.is_empty() {
            ensure!(new.is_empty() || !is_alone, "a new writer wrote nothing");
            return Ok(None);
        }
        ensure!(writer != WriterId(0), "{operations:?} should have written");
        node_model.writer = Some(writer);
        if let Some(stamp) = stamp {
            check_stamp(stamp, call.now, drops.iter().filter_map(|dot| self.model.fact(*dot)))?;
        }
        self.model.record_write(writer, seqs.clone(), &puts, &drops);
        node_model.view.write(writer, seqs.clone(), &puts, &drops);
        let operations = operations.to_vec();
        let write = RecordedWrite { operations, writer, seqs, puts, drops, found, confirmed: false };
        Ok(Some(self.history.add(write)))
    }

    /// Checks the response to a read against the node's expected state.
    pub fn read(&self, node: usize, name: &str, data_type: DataType, response: &Response) -> Result<()> {
        let expected = self.nodes[node].view.read(name, data_type);
        match (response.status, expected) {
            (404, None) => Ok(()),
            (200, Some(expected)) => self.compare_value(node, name, data_type, response, &expected),
            (status, expected) => bail!("{name} of {} reads with {status}, not {expected:?}", data_type.name()),
        }
    }

    fn compare_value(
        &self,
        node: usize,
        name: &str,
        data_type: DataType,
        response: &Response,
        expected: &serde_json::Value,
    ) -> Result<()> {
        let body: serde_json::Value = serde_json::from_slice(&response.body).context("a response is not JSON")?;
        ensure!(
            body["key"] == name && body["type"] == data_type.name() && body["value"] == *expected,
            "{name} of {} reads {body}, not {expected}, from {:?}",
            data_type.name(),
            self.nodes[node].view.cells_of(name, data_type)
        );
        if data_type.is_counter() && !expected.is_null() && !self.nodes[node].view.may_lack_a_restart(name, data_type) {
            let value = expected.as_i64().map(i128::from).or(expected.as_u64().map(i128::from));
            let (low, high) = self.history.bounds(name, data_type);
            let within = value.is_some_and(|value| (low..=high).contains(&value));
            ensure!(within, "{name} of {} reads {expected}, but from {low} to {high} was counted", data_type.name());
        }
        Ok(())
    }

    /// Finishes observing a call. Records the changes that the replica made without a request, then
    /// checks its emitted frames and its store against the model.
    pub fn finish_call(&mut self, call: ObservedCall<'_>, effects: &Effects) -> Result<()> {
        let node_model = &mut self.nodes[call.node];
        node_model
            .fast_path_states
            .drain(..)
            .for_each(|sender_state| node_model.view.follow_view(&sender_state, call.store));
        node_model.deferred_removals =
            node_model.view.follow_removals(std::mem::take(&mut node_model.deferred_removals), call.store);
        for body in node_model.unresolved.extract_if(.., |body| is_all_in(&self.expanded[&**body], call.store)) {
            node_model.view.join(&self.model, &self.expanded[&*body]);
        }
        if effects.serve_anyone {
            self.restore_earlier_state(call.node);
        }
        self.nodes[call.node].follow_postponed(call.store);
        self.record_baselines(call)?;
        self.nodes[call.node].follow_expiry(call.store);
        for frame in &effects.frames {
            self.emitted(call, frame).with_context(|| format!("frame {:?} to {:?}", frame.id, frame.route))?;
        }
        let node_model = &mut self.nodes[call.node];
        node_model.served_states.clear();
        node_model.is_replaying &= !effects.serve_anyone;
        node_model.unchecked += 1;
        node_model.view.check(&self.model, call.store)?;
        if node_model.unchecked >= FULL_CHECK_INTERVAL {
            node_model.unchecked = 0;
            node_model.view.check_contents(call.store)?;
            if !self.is_loaded && !node_model.is_replaying {
                node_model.view.check_removal_causes(&self.model)?;
            }
            call.store.assert_invariants();
        }
        if effects.quiet {
            let unsettled = node_model.unsent_writes.len() + node_model.carried.len() + node_model.to_reapply.len();
            ensure!(node_model.postponed == ExpectedState::default(), "a write from before a reset is missing");
            ensure!(unsettled == 0, "the replica reports quiet with {unsettled} unconfirmed writes");
        }
        Ok(())
    }

    /// Returns the chunk that a frame carries, if it can be decoded without a receiver's state.
    /// `bytes` is the encoded frame.
    pub fn carried_chunk<'a>(&'a self, bytes: &[u8], body: &'a FrameBody) -> Option<&'a Chunk> {
        match body {
            FrameBody::Delta(chunk) | FrameBody::Lease(chunk) | FrameBody::Share(chunk) => Some(chunk),
            FrameBody::RepairResponse(response) => Some(&response.chunk),
            FrameBody::Combined(combined) if combined.packed.is_empty() => Some(&combined.chunk),
            FrameBody::Combined(_) => self.expanded.get(bytes),
            // These frames abbreviate writer ids, so decoding them needs the receiver's state.
            FrameBody::Link(_) | FrameBody::FastRepair(_) => None,
            FrameBody::Heartbeat
            | FrameBody::Wake
            | FrameBody::RepairRequest(_)
            | FrameBody::Members(_)
            | FrameBody::SnapshotDue
            | FrameBody::Probe(_)
            | FrameBody::Fire(..)
            | FrameBody::Handover(_) => None,
        }
    }

    /// Joins the state from before a reset, once the node has bootstrapped again.
    fn restore_earlier_state(&mut self, node: usize) {
        let node_model = &mut self.nodes[node];
        let Some(earlier) = node_model.before_reset.take() else { return };
        let writes = std::mem::take(&mut node_model.to_reapply);
        let is_confirmed = |dot: &Dot| !writes.iter().any(|(_, delta)| delta.has_seen(*dot));
        let confirmed: BTreeSet<Dot> = earlier.dots().filter(is_confirmed).collect();
        let missing: Vec<&Dot> = confirmed.iter().filter(|dot| !node_model.view.has_seen(**dot)).collect();
        for (index, delta) in &writes {
            if !node_model.view.includes(delta) {
                self.reapplied += 1;
                node_model.postponed.join_view(delta);
                let write = &mut self.history.writes[*index];
                // The frame also carries the writer's latest total of each counter that it changed.
                let counters = write.puts.values().map(|put| &put.cell).filter(|cell| cell.leaf.is_counter());
                let totals = counters.flat_map(|cell| earlier.of_cell(cell)).map(|(dot, _)| dot);
                write.found.extend(totals.filter(|dot| dot.writer == write.writer));
                // A write must not get ahead of a later one that only repair can spread.
                if !missing.iter().any(|dot| dot.writer == write.writer && dot.seq.0 > write.seqs.start) {
                    node_model.unsent_writes.push(*index);
                }
            }
        }
        node_model.view.join_view(&earlier.restricted_to(&confirmed));
    }

    fn emitted(&mut self, call: ObservedCall<'_>, frame: &dayfly_core::effect::Frame) -> Result<()> {
        let bound = (call.config.frame_bytes + FRAME_SLACK_BYTES) as usize;
        let length = frame.body.len();
        ensure!(length <= bound, "the frame has {length} bytes, more than {bound}");
        let decoded = Frame::decode(&frame.body, &call.config.cluster);
        let decoded = decoded.map_err(|error| anyhow::anyhow!("invalid frame: {error:?}"))?;
        ensure!(decoded.encode(&call.config.cluster) == frame.body, "the frame's encoding is not canonical");
        ensure!(HEADER_MAX_BYTES <= bound, "a header is longer than a frame");
        let carries = match &decoded.body {
            FrameBody::RepairResponse(response) => {
                self.model.check(&response.chunk)?;
                false
            }
            FrameBody::Delta(chunk) if frame.route == Route::Log => {
                self.model.check(chunk)?;
                self.snapshots += 1;
                false
            }
            FrameBody::Delta(chunk) if self.nodes[call.node].has_shared(&frame.body, chunk) => {
                self.model.check(chunk)?;
                false
            }
            FrameBody::Delta(chunk) => {
                ensure!(self.check_delta(call.node, frame, chunk, false)?, "the delta carries no write");
                true
            }
            FrameBody::Share(chunk) => {
                ensure!(
                    self.check_delta(call.node, frame, chunk, false)? || chunk.is_empty(),
                    "the share carries no local write"
                );
                self.nodes[call.node].shared.extend(context_dots(chunk));
                true
            }
            FrameBody::Combined(combined) => {
                self.combined += u64::from(combined.has_writes());
                ensure!(
                    combined.packed.is_empty() || call.config.log_bytes == 0,
                    "a logged frame must not abbreviate writer ids"
                );
                let chunk = match self.carried_chunk(&frame.body, &decoded.body) {
                    Some(carried_chunk) => carried_chunk.clone(),
                    None => {
                        let view = &self.nodes[call.node].view;
                        view.expand_combined(combined).context("the sender cannot resolve its own frame")?
                    }
                };
                self.check_delta(call.node, frame, &chunk, true)?;
                if !combined.packed.is_empty() {
                    self.expanded.insert(frame.body.clone(), chunk);
                }
                true
            }
            FrameBody::Lease(_) | FrameBody::Fire(..) => bail!("this workload uses no counter leases or triggers"),
            FrameBody::Link(link) => self.check_overlay_frame(call, frame, link)?,
            body if matches!(body, FrameBody::FastRepair(_)) || is_fast_path_request(body) => {
                let NodeModel { served_states, view, .. } = &self.nodes[call.node];
                let states = served_states.iter().cloned().chain([view.clone().into()]);
                self.fast_path_states.insert(frame.body.clone(), states.collect());
                false
            }
            FrameBody::Heartbeat
            | FrameBody::Wake
            | FrameBody::RepairRequest(_)
            | FrameBody::FastRepair(_)
            | FrameBody::Members(_)
            | FrameBody::SnapshotDue
            | FrameBody::Probe(_)
            | FrameBody::Handover(_) => false,
        };
        let fits = matches!(
            (&decoded.body, &frame.route),
            (
                FrameBody::RepairResponse(_) | FrameBody::FastRepair(_) | FrameBody::Members(_) | FrameBody::Link(_),
                Route::One(_)
            ) | (FrameBody::RepairRequest(_), Route::One(_) | Route::Anyone)
                | (FrameBody::Probe(_), Route::One(_) | Route::Everyone)
                | (FrameBody::Share(_) | FrameBody::SnapshotDue, Route::Combiner)
                | (FrameBody::Delta(_) | FrameBody::Heartbeat, Route::Everyone | Route::Log)
                | (FrameBody::Wake | FrameBody::Combined(..), Route::Everyone)
        );
        ensure!(fits, "wrong route for this frame type");
        let node_model = &mut self.nodes[call.node];
        if let Route::One(name) = &frame.route {
            node_model.addressed.insert(frame.id, name.clone());
        }
        ensure!(carries || !node_model.awaited.contains_key(&frame.id), "a response waits for a frame without writes");
        ensure!(node_model.emitted.insert(frame.id), "the frame id was reused");
        Ok(())
    }

    /// Checks a frame sent directly to a neighbour. It may only contain dots that its sender has
    /// seen, and must carry every write that will be acknowledged when the broker confirms it.
    /// Returns whether it carries any of the sender's own writes.
    fn check_overlay_frame(
        &mut self,
        call: ObservedCall<'_>,
        frame: &dayfly_core::effect::Frame,
        link: &OverlayDelta,
    ) -> Result<bool> {
        let Route::One(to) = &frame.route else { bail!("an overlay frame must have one recipient") };
        ensure!(to != call.name || !link.chunk.is_empty(), "an overlay heartbeat is addressed to its sender");
        let node_model = &mut self.nodes[call.node];
        let chunk = resolve_overlay_delta(link, &node_model.view).context("the sender cannot resolve its own frame")?;
        self.model.check(&chunk)?;
        let context_dots = context_dots(&chunk);
        let unknown = context_dots.iter().find(|dot| !node_model.view.has_seen(**dot));
        ensure!(unknown.is_none(), "the frame contains {unknown:?}, which its sender has not seen");
        // The same body may be sent to several neighbours. It is a retransmission only if the
        // recipient is the same, or the original recipient is gone.
        let is_retransmission = |id: &FrameId, body: &Vec<u8>| {
            let before = node_model.addressed.get(id);
            *body == frame.body && before.is_some_and(|before| before == to || node_model.gone.contains(before))
        };
        let again = node_model.carried.iter().find(|(id, (body, _))| is_retransmission(id, body)).map(|(id, _)| *id);
        let (writes, rest): (Vec<usize>, Vec<usize>) = match again {
            Some(id) => {
                (node_model.carried.remove(&id).expect("it was found").1, std::mem::take(&mut node_model.unsent_writes))
            }
            None => std::mem::take(&mut node_model.unsent_writes)
                .into_iter()
                .partition(|write| self.history.writes[*write].dots().is_subset(&context_dots)),
        };
        node_model.unsent_writes = rest;
        for write in node_model.awaited.get(&frame.id).into_iter().flatten() {
            ensure!(writes.contains(write), "a response waits for a frame that lacks its write");
        }
        self.overlay_frames += u64::from(!chunk.is_empty());
        let has_own = !writes.is_empty();
        if has_own {
            node_model.carried.insert(frame.id, (frame.body.clone(), writes));
        }
        Ok(has_own)
    }

    /// Checks that a frame carries exactly the node's own writes and, if `combines` is set, the
    /// deltas that peers sent it for merging. Returns whether the frame carries any of the node's
    /// own writes.
    fn check_delta(
        &mut self,
        node: usize,
        frame: &dayfly_core::effect::Frame,
        chunk: &Chunk,
        combines: bool,
    ) -> Result<bool> {
        self.model.check(chunk)?;
        let node_model = &mut self.nodes[node];
        let again = node_model.carried.iter().find(|(_, (body, _))| *body == frame.body).map(|(id, _)| *id);
        let writes = match again {
            Some(id) => node_model.carried.remove(&id).expect("it was found").1,
            None => std::mem::take(&mut node_model.unsent_writes),
        };
        let context_dots = context_dots(chunk);
        // Detect a broadcast that merges only peers' deltas. A peer may have fetched this node's
        // unsent writes through repair, so the dots of those writes can appear in the peer's delta.
        // Forwarding that delta does not count as sending the writes.
        let is_others = combines
            && again.is_none()
            && !node_model.awaited.contains_key(&frame.id)
            && node_model.shares.clone().sent(frame, chunk, &BTreeSet::new(), &context_dots).is_ok();
        let (carried, waiting): (Vec<usize>, Vec<usize>) = writes
            .into_iter()
            .partition(|write| !is_others && self.history.writes[*write].dots().is_subset(&context_dots));
        let dots_of = |write: &RecordedWrite| &write.dots() | &(&write.found & &context_dots);
        let own_dots: BTreeSet<Dot> = carried.iter().flat_map(|write| dots_of(&self.history.writes[*write])).collect();
        if combines {
            node_model
                .shares
                .sent(frame, chunk, &own_dots, &context_dots)
                .with_context(|| format!("the local writes cover {own_dots:?}"))?;
        } else {
            ensure!(own_dots == context_dots, "the frame covers {context_dots:?}, but its writes cover {own_dots:?}");
        }
        node_model.unsent_writes = waiting.into_iter().chain(std::mem::take(&mut node_model.unsent_writes)).collect();
        for write in node_model.awaited.get(&frame.id).into_iter().flatten() {
            ensure!(carried.contains(write), "a response waits for a frame that lacks its write");
        }
        for (awaited, writes) in &node_model.awaited {
            let is_elsewhere = again.is_none() && *awaited != frame.id;
            let write = writes.iter().find(|write| is_elsewhere && carried.contains(write));
            ensure!(write.is_none(), "the frame carries a write whose response waits for {awaited:?}");
        }
        let has_own = !carried.is_empty();
        if has_own {
            node_model.carried.insert(frame.id, (frame.body.clone(), carried));
        }
        Ok(has_own)
    }
}

fn is_fast_path_request(body: &FrameBody) -> bool {
    let FrameBody::RepairRequest(RepairRequest { query, .. }) = body else { return false };
    matches!(query, RepairQuery::Missed(_) | RepairQuery::FastRepair { .. })
}

/// Expands the writer id prefixes in a delta from a neighbour into the full ids known to `view`.
/// Returns `None` if a prefix matches no writer or several.
pub fn resolve_overlay_delta(link: &OverlayDelta, view: &ExpectedState) -> Option<Chunk> {
    link.chunk.clone().resolve(|head| view.writer_with(head))
}

/// Returns all dots in a chunk's causal context, live or removed.
pub fn context_dots(chunk: &Chunk) -> BTreeSet<Dot> {
    let of = |part: &ChunkPart| {
        let writer = part.writer;
        let seqs = part.context.iter().flat_map(|(low, high)| low..=high);
        seqs.map(move |seq| Dot { writer, seq: Seq(seq) }).collect::<Vec<_>>()
    };
    chunk.parts.iter().flat_map(of).collect()
}

/// Returns whether `store` already contains all of the chunk's dots and removals.
fn is_all_in(chunk: &Chunk, store: &Store) -> bool {
    context_dots(chunk).into_iter().all(|dot| {
        let part = chunk.parts.iter().find(|part| part.writer == dot.writer).expect("the dot is from this chunk");
        let is_live = part.entries.iter().any(|entry| entry.seq == dot.seq.0);
        store.has_seen(dot) && (is_live || store.live(dot.writer).all(|seq| seq != dot.seq.0))
    })
}

/// Performs `operations` on `view` with the dots from `first` on. Fails if one must be rejected.
fn model_write<'v>(
    view: &'v ExpectedState,
    history: &'v WriteHistory,
    first: Dot,
    stamp: u64,
    operations: &[SimOperation],
) -> Result<ModelTransaction<'v>> {
    let mut transaction = ModelTransaction::new(view, first.writer, first.seq.0, stamp)
        .with_restart_markers(&history.with_total, &history.markers);
    for operation in operations {
        ensure!(transaction.perform(operation).is_ok(), "{operation:?} should have been rejected");
    }
    transaction.end();
    Ok(transaction)
}

/// Returns the timestamp of the register entries that a request wrote, if any is still live. All
/// entries of one request share a timestamp.
fn stamp_of(store: &Store, writer: WriterId, seqs: std::ops::Range<u64>) -> Option<u64> {
    if store.live(writer).next_back().is_none_or(|last| last < seqs.start) {
        return None;
    }
    let registers = store
        .cells_from(&Cell::of_key("", DataType::ALL[0]))
        .filter(|(c, _)| matches!(c.leaf, DataType::LwwRegister | DataType::IVar));
    registers.flat_map(|(_, found)| store.entries(found)).find_map(|entry| {
        let dot = store.dot(entry);
        match EntryContent::of_payload(DataType::LwwRegister, store.payload(entry)) {
            Some(EntryContent::Stamped(stamp, _)) if dot.writer == writer && seqs.contains(&dot.seq.0) => Some(stamp),
            _ => None,
        }
    })
}

/// Checks that a write's timestamp is not behind the wall clock, and is higher than the timestamps
/// of the values that it replaces, so that it wins on every replica.
fn check_stamp<'m>(
    stamp: u64,
    now: Timestamp,
    replaced: impl Iterator<Item = &'m Rc<super::model::ModelEntry>>,
) -> Result<()> {
    ensure!(stamp >> 16 >= now.0, "the clock {stamp} is behind the wall clock {}", now.0);
    for fact in replaced {
        if let EntryContent::Stamped(other, value) = &fact.content {
            ensure!(stamp > *other, "the clock {stamp} replaces {value} of the clock {other}");
        }
    }
    Ok(())
}
