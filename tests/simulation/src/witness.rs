//! The oracle observes every call, updates the reference model, and checks the replica's store,
//! responses and frames against it.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkPart};
use dayfly_core::config::{Config, FRAME_SLACK_BYTES};
use dayfly_core::dot::{Dot, Seq, WriterId};
use dayfly_core::effect::{Effects, FrameId, Receipt, Route, Verdict};
use dayfly_core::frame::{Ask, Body, Frame, HEADER_MAX_BYTES, OverlayDelta, Want};
use dayfly_core::http::Response;
use dayfly_core::store::Store;
use dayfly_core::time::Timestamp;

use super::history::{History, Write};
use super::model::{Fact, Model, View};
use super::shares::Shares;
use super::types::{Content, Draft, Operation, UNKNOWN_STAMP};
use super::value;

/// The oracle's model of one node.
#[derive(Clone, Debug, Default)]
struct Mind {
    view: View,
    writer: Option<WriterId>,
    /// Dots that repair responses marked as removed. The replica may defer these removals, so the
    /// model applies them only once the store has.
    said_dead: BTreeSet<Dot>,
    /// History indexes of the writes that no frame has carried yet.
    burst: Vec<usize>,
    /// The body and the writes of each unconfirmed frame that carries local writes.
    carried: BTreeMap<FrameId, (Vec<u8>, Vec<usize>)>,
    /// Unconfirmed writes of an earlier incarnation, which the replica must reapply.
    to_redo: Vec<usize>,
    /// The node's state before a freeze longer than the retention. The replica restores it if no
    /// peer has the database.
    asleep: Option<View>,
    /// The dots that the node sent to combiners. It may broadcast them itself if the combiner fails
    /// to.
    shared: BTreeSet<Dot>,
    /// For each frame, the writes that are acknowledged once the frame is confirmed.
    awaited: BTreeMap<FrameId, Vec<usize>>,
    /// The ids of all frames that the node has emitted, to check that none is reused.
    emitted: BTreeSet<FrameId>,
    /// The shares that the node has received and forwarded as the combiner.
    shares: Shares,
    /// The recipient of each frame that was addressed to a single replica.
    addressed: BTreeMap<FrameId, String>,
    /// Replicas whose inbox no longer exists. Retransmissions to them go to other replicas.
    gone: BTreeSet<String>,
    /// Combined frames with writers that the node did not know. It merges them later or receives
    /// their contents through repair.
    unread: Vec<Rc<[u8]>>,
    /// The senders' states for the fast-path repair frames that the node has just received.
    near: Vec<Rc<View>>,
    /// Number of calls since the last full comparison with the store.
    unchecked: u32,
}

impl Mind {
    /// Returns whether a frame only broadcasts dots that were sent to a combiner before, and is not
    /// a retransmission.
    fn has_shared(&self, body: &[u8], chunk: &Chunk) -> bool {
        spoken(chunk).is_subset(&self.shared) && !self.carried.values().any(|(carried, _)| carried == body)
    }
}

/// Checks every call of a run against the reference model.
#[derive(Clone, Debug, Default)]
pub struct Witness {
    /// Every dot created in the run.
    pub model: Model,
    /// Every write applied in the run.
    pub history: History,
    minds: Vec<Mind>,
    /// Number of writes reapplied after a freeze longer than the retention.
    pub redone: u64,
    /// Number of baselines in which a writer subtracted its own total after another replica deleted
    /// it.
    pub taken_off: u64,
    /// Number of baselines in which the deleting replica subtracted another writer's total.
    pub baselines: u64,
    /// The dots of shares that a combiner has broadcast, with the broker's confirmation.
    told: BTreeSet<Dot>,
    /// The expanded contents of combined frames with packed counter deltas, keyed by the encoded
    /// frame. A receiver that knows different writers than the sender may be unable to expand them.
    tallied: BTreeMap<Vec<u8>, Chunk>,
    /// The sender's state for each fast-path repair frame, keyed by the encoded frame. Only the two
    /// peers can decode these frames, so the oracle uses the sender's state instead.
    near: BTreeMap<Vec<u8>, Rc<View>>,
    /// Number of combiner frames that carried writes.
    pub combined: u64,
    /// Number of combiner frames received by a replica that did not know all of their writers.
    pub unread: u64,
    /// Number of overlay frames that carried writes.
    pub along: u64,
    /// Number of snapshot frames written to the broker log.
    pub snapshots: u64,
    /// Whether any checkpoint part was loaded. If so, a newer part may have removed an entry whose
    /// replacement is missing from an older part.
    is_loaded: bool,
}

/// Number of calls between full checks of a store's contents and invariants.
const SOUND_EVERY: u32 = 16;

/// The node on which a call was made, as the oracle sees it after the call.
#[derive(Clone, Copy)]
pub struct Scene<'a> {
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

impl Witness {
    /// Adds an empty model for a newly started node.
    pub fn enter(&mut self) {
        self.minds.push(Mind::default());
    }

    /// Returns the expected state of a node.
    pub fn view(&self, node: usize) -> &View {
        &self.minds[node].view
    }

    /// Returns the combined frames that a node has received but could not expand yet.
    pub fn unread_by(&self, node: usize) -> &[Rc<[u8]>] {
        &self.minds[node].unread
    }

    /// Returns the number of writes that a node still has to reapply.
    pub fn left_to_redo(&self, node: usize) -> usize {
        self.minds[node].to_redo.len()
    }

    /// Records that a node discarded its state after a freeze longer than the retention.
    pub fn started_anew(&mut self, node: usize) {
        let mind = &mut self.minds[node];
        let carried = std::mem::take(&mut mind.carried).into_values().flat_map(|(_, writes)| writes);
        let mut unsettled: Vec<usize> = carried.collect();
        unsettled.append(&mut mind.burst);
        mind.to_redo.append(&mut unsettled);
        let asleep = std::mem::take(&mut mind.view);
        if asleep != View::default() {
            mind.asleep = Some(asleep);
        }
        mind.said_dead.clear();
        mind.writer = None;
        mind.awaited.clear();
        mind.shares = Shares::default();
        mind.unread.clear();
    }

    /// Applies received frames to a node's model, skipping frames that do not decode.
    pub fn received(&mut self, scene: Scene<'_>, bodies: &[Vec<u8>]) -> Result<()> {
        for body in bodies {
            let Ok(frame) = Frame::decode(body, &scene.config.cluster) else { continue };
            if let Body::Share(chunk) = &frame.body {
                let mind = &mut self.minds[scene.node];
                mind.view.join(&self.model, chunk);
                mind.shares.add(chunk);
                continue;
            }
            if frame.sender.name == scene.name && frame.sender.incarnation == scene.incarnation {
                continue;
            }
            let mind = &mut self.minds[scene.node];
            // The chunks were already checked against the model when they were sent.
            match &frame.body {
                Body::Delta(chunk) | Body::Lease(chunk) => mind.view.join(&self.model, chunk),
                Body::Answer(answer) => mind.said_dead.extend(mind.view.join_piece(&self.model, &answer.chunk)),
                Body::Combined(combined) => {
                    let said = if combined.tally.is_empty() { Some(&combined.chunk) } else { self.tallied.get(body) };
                    let said = said.context("the combined frame was never sent")?;
                    if mind.view.told_by(combined).is_some() {
                        mind.view.join(&self.model, said);
                    } else {
                        mind.view.join(&self.model, &combined.chunk);
                        mind.unread.push(body.as_slice().into());
                        self.unread += 1;
                    }
                }
                Body::Link(link) => {
                    if let Some(chunk) = understood(link, &mind.view) {
                        mind.view.join(&self.model, &chunk);
                    }
                }
                Body::Ask(_) | Body::Near(_) => mind.near.extend(self.near.get(body).cloned()),
                Body::Share(_)
                | Body::Beat
                | Body::Wake
                | Body::Members(_)
                | Body::SnapshotDue
                | Body::Probe(_)
                | Body::Fire(..)
                | Body::Handover(_) => {}
            }
        }
        Ok(())
    }

    /// Applies frames from the broker log to a node's model.
    pub fn replayed(&mut self, scene: Scene<'_>, bodies: &[Vec<u8>]) -> Result<()> {
        for body in bodies {
            let frame = Frame::decode(body, &scene.config.cluster);
            let frame = frame.map_err(|refused| anyhow::anyhow!("invalid frame in the log: {refused:?}"))?;
            match &frame.body {
                Body::Delta(chunk) => self.minds[scene.node].view.join(&self.model, chunk),
                Body::Combined(combined) => {
                    ensure!(combined.tally.is_empty(), "a logged frame must not abbreviate writer ids");
                    self.minds[scene.node].view.join(&self.model, &combined.chunk);
                }
                // The log receives every broadcast frame, including those without data.
                Body::Beat | Body::Wake | Body::Probe(_) => {}
                other => bail!("{other:?} does not belong in the log"),
            }
        }
        Ok(())
    }

    /// Checks that a share is only acknowledged after the broker has confirmed a broadcast of all
    /// its dots.
    pub fn acknowledged(&self, body: &[u8], cluster: &str) -> Result<()> {
        let frame = Frame::decode(body, cluster).map_err(|refused| anyhow::anyhow!("invalid share: {refused:?}"))?;
        let Body::Share(chunk) = &frame.body else { return Ok(()) };
        let untold: Vec<Dot> = spoken(chunk).difference(&self.told).copied().collect();
        ensure!(untold.is_empty(), "a share was acknowledged before the broadcast of {untold:?} was confirmed");
        Ok(())
    }

    /// Applies a loaded checkpoint part to a node's model.
    pub fn loaded(&mut self, node: usize, part: &[u8]) -> Result<()> {
        let chunk = Chunk::decode(part).context("a loaded checkpoint part")?;
        self.minds[node].view.join(&self.model, &chunk);
        self.is_loaded = true;
        Ok(())
    }

    /// Checks a saved checkpoint part against the model.
    pub fn saved(&self, part: &[u8]) -> Result<()> {
        let chunk = Chunk::decode(part).context("a saved checkpoint part")?;
        self.model.check(&chunk).context("a saved checkpoint part")
    }

    /// Records publish outcomes, and marks the writes in confirmed frames as acknowledged.
    pub fn settled(&mut self, node: usize, receipts: &[Receipt]) {
        let mind = &mut self.minds[node];
        for receipt in receipts {
            let awaited = mind.awaited.remove(&receipt.id);
            if receipt.verdict == Verdict::Unroutable {
                mind.gone.extend(mind.addressed.get(&receipt.id).cloned());
            }
            if receipt.verdict == Verdict::Confirmed {
                mind.carried.remove(&receipt.id);
                self.told.extend(mind.shares.confirmed(receipt.id));
                for write in awaited.into_iter().flatten() {
                    self.history.writes[write].confirmed = true;
                }
            }
        }
    }

    /// Applies a write request to the model and checks the response. Returns the write's index in
    /// the history, or `None` if the request changed nothing.
    pub fn answered(
        &mut self,
        scene: Scene<'_>,
        operations: &[Operation],
        response: &Response,
    ) -> Result<Option<usize>> {
        if response.status >= 400 {
            return self.refused(scene, operations, response).map(|()| None);
        }
        let write = self.perform(scene, operations, true)?;
        match (write, response.after) {
            (None, None) => {}
            // A no-op may still wait for a frame, if its result depends on unconfirmed writes.
            (None, Some(_))
                if {
                    let mind = &self.minds[scene.node];
                    !mind.burst.is_empty() || !mind.carried.is_empty()
                } => {}
            (Some(write), Some(after)) => {
                self.minds[scene.node].burst.push(write);
                self.minds[scene.node].awaited.entry(after).or_default().push(write);
            }
            (wrote, after) => bail!("{operations:?} wrote {wrote:?}, and its response waits for {after:?}"),
        }
        if operations.len() == 1 && response.status == 200 {
            let Operation { name, data_type, .. } = &operations[0];
            let view = &self.minds[scene.node].view;
            let expected = view.read(name, *data_type).unwrap_or_else(|| value::of_nothing(*data_type));
            self.compare_value(scene.node, name, *data_type, response, &expected)?;
        }
        Ok(write)
    }

    fn refused(&mut self, scene: Scene<'_>, operations: &[Operation], response: &Response) -> Result<()> {
        ensure!(response.after.is_none(), "an error response waits for a frame");
        let mind = &self.minds[scene.node];
        // The later comparison with the store checks that the request changed nothing.
        let Some(writer) = mind.writer else { return Ok(()) };
        // A session token with too many writers is rejected before the operations are evaluated.
        if String::from_utf8_lossy(&response.body).contains("\"bad_context\"") {
            return Ok(());
        }
        let mut draft = Draft::new(&mind.view, writer, mind.view.tail(writer) + 1, UNKNOWN_STAMP);
        let overflows = operations.iter().any(|operation| draft.perform(operation).is_err());
        ensure!(overflows == (response.status == 409), "{operations:?} was rejected with {}", response.status);
        Ok(())
    }

    /// Applies operations to a node's model. Returns the write's index in the history, or `None` if
    /// nothing changed. `is_alone` means that the call performed no other write.
    fn perform(&mut self, scene: Scene<'_>, operations: &[Operation], is_alone: bool) -> Result<Option<usize>> {
        let new = scene.store.context().map(|(writer, _)| writer).filter(|writer| !self.model.knows_writer(*writer));
        let new: Vec<WriterId> = new.collect();
        ensure!(new.len() <= 1, "{} new writers in one write", new.len());
        let mind = &mut self.minds[scene.node];
        let writer = match new.first().copied().or(mind.writer) {
            Some(writer) => writer,
            // The node has no writer id yet. A check below fails if the operations should have
            // written.
            None => WriterId(0),
        };
        let first = mind.view.tail(writer) + 1;
        let draft = |stamp: u64| -> Result<Draft<'_>> {
            let mut draft = Draft::new(&mind.view, writer, first, stamp)
                .having_counted(&self.history.with_total, &self.history.markers);
            for operation in operations {
                ensure!(draft.perform(operation).is_ok(), "{operation:?} should have been rejected");
            }
            draft.end();
            Ok(draft)
        };
        // The model cannot predict the write's timestamp, so read it from the store and validate it
        // below.
        let stamp = stamp_of(scene.store, writer, first..draft(UNKNOWN_STAMP)?.next());
        let done = draft(stamp.unwrap_or(UNKNOWN_STAMP))?;
        let (seqs, puts, drops) = (first..done.next(), done.puts, done.drops);
        if seqs.is_empty() {
            ensure!(new.is_empty() || !is_alone, "a new writer wrote nothing");
            return Ok(None);
        }
        ensure!(writer != WriterId(0), "{operations:?} should have written");
        mind.writer = Some(writer);
        if let Some(stamp) = stamp {
            check_stamp(stamp, scene.now, drops.iter().filter_map(|dot| self.model.fact(*dot)))?;
        }
        self.model.made(writer, seqs.clone(), &puts, &drops);
        mind.view.write(writer, seqs.clone(), &puts, &drops);
        let operations = operations.to_vec();
        let write = Write { operations, writer, seqs, puts, drops, confirmed: false };
        Ok(Some(self.history.add(write)))
    }

    /// Records the baselines that a node wrote during the call, and checks that each refers to a
    /// counter total that was deleted.
    fn note_baselines(&mut self, Scene { node, store, .. }: Scene<'_>) -> Result<()> {
        let mind = &mut self.minds[node];
        let new = store.context().map(|(writer, _)| writer).find(|writer| !self.model.knows_writer(*writer));
        let Some(writer) = new.or(mind.writer) else { return Ok(()) };
        let last = store.seen(writer).map_or(0, |seen| seen.max());
        for entry in (mind.view.tail(writer) + 1..=last).flat_map(|seq| store.entries_within(writer, seq, seq)) {
            let (dot, cell) = (store.dot(entry), store.cell_of(entry).clone());
            let content = Content::of_payload(cell.leaf, store.payload(entry));
            let Some(content @ Content::Baseline(leaf, up_to, amount)) = content else {
                bail!("it wrote {content:?} into {cell:?} without a request");
            };
            let counter = Cell { leaf, ..cell.clone() };
            ensure!(self.history.was_deleted(up_to, &counter, amount), "no write deleted {content:?} of {counter:?}");
            let (seqs, drops) = (dot.seq.0..dot.seq.0 + 1, BTreeSet::new());
            let puts = [(dot, Rc::new(Fact { cell, content }))].into();
            self.model.made(writer, seqs.clone(), &puts, &drops);
            mind.view.write(writer, seqs.clone(), &puts, &drops);
            mind.writer = Some(writer);
            mind.burst.push(self.history.add(Write {
                operations: Vec::new(),
                writer,
                seqs,
                puts,
                drops,
                confirmed: false,
            }));
            *(if up_to.writer == writer { &mut self.taken_off } else { &mut self.baselines }) += 1;
        }
        Ok(())
    }

    /// Checks the response to a read against the node's expected state.
    pub fn read(&self, node: usize, name: &str, data_type: DataType, response: &Response) -> Result<()> {
        let expected = self.minds[node].view.read(name, data_type);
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
            "{name} of {} reads {body}, not {expected}",
            data_type.name()
        );
        if data_type.is_counter() && !expected.is_null() && !self.minds[node].view.may_lack_a_restart(name, data_type) {
            let value = expected.as_i64().map(i128::from).or(expected.as_u64().map(i128::from));
            let (low, high) = self.history.bounds(name, data_type);
            let within = value.is_some_and(|value| (low..=high).contains(&value));
            ensure!(within, "{name} of {} reads {expected}, but from {low} to {high} was counted", data_type.name());
        }
        Ok(())
    }

    /// Finishes observing a call. Records the changes that the replica made without a request, then
    /// checks its emitted frames and its store against the model.
    pub fn ended(&mut self, scene: Scene<'_>, effects: &Effects) -> Result<()> {
        let mind = &mut self.minds[scene.node];
        mind.near.drain(..).for_each(|told| mind.view.follow_view(&told, scene.store));
        mind.said_dead = mind.view.follow(std::mem::take(&mut mind.said_dead), scene.store);
        for body in mind.unread.extract_if(.., |body| is_all_in(&self.tallied[&**body], scene.store)) {
            mind.view.join(&self.model, &self.tallied[&*body]);
        }
        let is_recalled = |asleep: &mut View| {
            asleep.dots().all(|dot| scene.store.has_seen(dot)) && asleep.dots().any(|dot| !mind.view.has_seen(dot))
        };
        if let Some(asleep) = mind.asleep.take_if(is_recalled) {
            mind.view.join_view(&asleep);
        }
        if effects.serve_anyone && !self.minds[scene.node].to_redo.is_empty() {
            self.redo(scene)?;
        }
        self.note_baselines(scene)?;
        for frame in &effects.frames {
            self.emitted(scene, frame).with_context(|| format!("frame {:?} to {:?}", frame.id, frame.route))?;
        }
        let mind = &mut self.minds[scene.node];
        mind.unchecked += 1;
        mind.view.check(&self.model, scene.store)?;
        if mind.unchecked >= SOUND_EVERY {
            mind.unchecked = 0;
            mind.view.check_contents(scene.store)?;
            if !self.is_loaded {
                mind.view.check_reasons(&self.model)?;
            }
            scene.store.assert_sound();
        }
        if effects.quiet {
            let unsettled = mind.burst.len() + mind.carried.len() + mind.to_redo.len();
            ensure!(unsettled == 0, "the replica reports quiet with {unsettled} unconfirmed writes");
        }
        Ok(())
    }

    /// Returns the chunk that a frame carries, if it can be decoded without a receiver's state.
    /// `bytes` is the encoded frame.
    pub fn said<'a>(&'a self, bytes: &[u8], body: &'a Body) -> Option<&'a Chunk> {
        match body {
            Body::Delta(chunk) | Body::Lease(chunk) | Body::Share(chunk) => Some(chunk),
            Body::Answer(answer) => Some(&answer.chunk),
            Body::Combined(combined) if combined.tally.is_empty() => Some(&combined.chunk),
            Body::Combined(_) => self.tallied.get(bytes),
            // These frames abbreviate writer ids, so decoding them needs the receiver's state.
            Body::Link(_) | Body::Near(_) => None,
            Body::Beat
            | Body::Wake
            | Body::Ask(_)
            | Body::Members(_)
            | Body::SnapshotDue
            | Body::Probe(_)
            | Body::Fire(..)
            | Body::Handover(_) => None,
        }
    }

    fn redo(&mut self, scene: Scene<'_>) -> Result<()> {
        for index in std::mem::take(&mut self.minds[scene.node].to_redo) {
            let view = &self.minds[scene.node].view;
            let write = &self.history.writes[index];
            if write.dots().iter().all(|dot| view.has_seen(*dot)) {
                continue;
            }
            let operations = write.operations.clone();
            let writer = self.minds[scene.node].writer.unwrap_or(WriterId(0));
            let mut draft = Draft::new(view, writer, view.tail(writer) + 1, UNKNOWN_STAMP);
            if operations.iter().any(|operation| draft.perform(operation).is_err()) {
                continue;
            }
            if let Some(again) = self.perform(scene, &operations, false).context("a reapplied write")? {
                self.redone += 1;
                self.minds[scene.node].burst.push(again);
            }
        }
        Ok(())
    }

    fn emitted(&mut self, scene: Scene<'_>, frame: &dayfly_core::effect::Frame) -> Result<()> {
        let bound = (scene.config.frame_bytes + FRAME_SLACK_BYTES) as usize;
        let length = frame.body.len();
        ensure!(length <= bound, "it has {length} bytes, more than {bound}");
        let decoded = Frame::decode(&frame.body, &scene.config.cluster);
        let decoded = decoded.map_err(|refused| anyhow::anyhow!("invalid frame: {refused:?}"))?;
        ensure!(decoded.encode(&scene.config.cluster) == frame.body, "its encoding is not canonical");
        ensure!(HEADER_MAX_BYTES <= bound, "a header is longer than a frame");
        let carries = match &decoded.body {
            Body::Answer(answer) => {
                self.model.check(&answer.chunk)?;
                false
            }
            Body::Delta(chunk) if frame.route == Route::Log => {
                self.model.check(chunk)?;
                self.snapshots += 1;
                false
            }
            Body::Delta(chunk) if self.minds[scene.node].has_shared(&frame.body, chunk) => {
                self.model.check(chunk)?;
                false
            }
            Body::Delta(chunk) => {
                ensure!(self.sent(scene.node, frame, chunk, false)?, "it carries no write");
                true
            }
            Body::Share(chunk) => {
                ensure!(
                    self.sent(scene.node, frame, chunk, false)? || chunk.is_empty(),
                    "the share carries no local write"
                );
                self.minds[scene.node].shared.extend(spoken(chunk));
                true
            }
            Body::Combined(combined) => {
                self.combined += u64::from(combined.has_writes());
                ensure!(
                    combined.tally.is_empty() || scene.config.log_bytes == 0,
                    "a logged frame must not abbreviate writer ids"
                );
                let chunk = match self.said(&frame.body, &decoded.body) {
                    Some(said) => said.clone(),
                    None => {
                        let view = &self.minds[scene.node].view;
                        view.told_by(combined).context("the sender cannot resolve its own frame")?
                    }
                };
                self.sent(scene.node, frame, &chunk, true)?;
                if !combined.tally.is_empty() {
                    self.tallied.insert(frame.body.clone(), chunk);
                }
                true
            }
            Body::Lease(_) | Body::Fire(..) => bail!("this workload uses no counter leases or triggers"),
            Body::Link(link) => self.sent_along(scene, frame, link)?,
            Body::Near(_) | Body::Ask(Ask { want: Want::Missed(_) | Want::Near { .. }, .. }) => {
                self.near.insert(frame.body.clone(), self.minds[scene.node].view.clone().into());
                false
            }
            Body::Beat
            | Body::Wake
            | Body::Ask(_)
            | Body::Members(_)
            | Body::SnapshotDue
            | Body::Probe(_)
            | Body::Handover(_) => false,
        };
        let fits = matches!(
            (&decoded.body, &frame.route),
            (Body::Answer(_) | Body::Near(_) | Body::Members(_) | Body::Link(_), Route::One(_))
                | (Body::Ask(_), Route::One(_) | Route::Anyone)
                | (Body::Probe(_), Route::One(_) | Route::Everyone)
                | (Body::Share(_) | Body::SnapshotDue, Route::Combiner)
                | (Body::Delta(_), Route::Everyone | Route::Log)
                | (Body::Beat | Body::Wake | Body::Combined(..), Route::Everyone)
        );
        ensure!(fits, "wrong route for this frame type");
        let mind = &mut self.minds[scene.node];
        if let Route::One(name) = &frame.route {
            mind.addressed.insert(frame.id, name.clone());
        }
        ensure!(carries || !mind.awaited.contains_key(&frame.id), "a response waits for a frame without writes");
        ensure!(mind.emitted.insert(frame.id), "the frame id was reused");
        Ok(())
    }

    /// Checks an overlay frame: it may only contain dots that its sender has seen, and must carry
    /// the writes that wait for it. Returns whether it carries any of the sender's own writes.
    fn sent_along(
        &mut self,
        scene: Scene<'_>,
        frame: &dayfly_core::effect::Frame,
        link: &OverlayDelta,
    ) -> Result<bool> {
        let Route::One(to) = &frame.route else { bail!("an overlay frame must have one recipient") };
        ensure!(to != scene.name || !link.chunk.is_empty(), "an overlay heartbeat is addressed to its sender");
        let mind = &mut self.minds[scene.node];
        let chunk = understood(link, &mind.view).context("the sender cannot resolve its own frame")?;
        self.model.check(&chunk)?;
        let spoken = spoken(&chunk);
        let unknown = spoken.iter().find(|dot| !mind.view.has_seen(**dot));
        ensure!(unknown.is_none(), "the frame contains {unknown:?}, which its sender has not seen");
        // The same body may be sent to several neighbours. It is a retransmission only if the
        // recipient is the same, or the original recipient is gone.
        let is_again = |id: &FrameId, body: &Vec<u8>| {
            let before = mind.addressed.get(id);
            *body == frame.body && before.is_some_and(|before| before == to || mind.gone.contains(before))
        };
        let again = mind.carried.iter().find(|(id, (body, _))| is_again(id, body)).map(|(id, _)| *id);
        let (writes, rest): (Vec<usize>, Vec<usize>) = match again {
            Some(id) => (mind.carried.remove(&id).expect("it was found").1, std::mem::take(&mut mind.burst)),
            None => std::mem::take(&mut mind.burst)
                .into_iter()
                .partition(|write| self.history.writes[*write].dots().is_subset(&spoken)),
        };
        mind.burst = rest;
        for write in mind.awaited.get(&frame.id).into_iter().flatten() {
            ensure!(writes.contains(write), "a response waits for a frame that lacks its write");
        }
        self.along += u64::from(!chunk.is_empty());
        let has_own = !writes.is_empty();
        if has_own {
            mind.carried.insert(frame.id, (frame.body.clone(), writes));
        }
        Ok(has_own)
    }

    /// Checks that a frame carries exactly the node's own writes and, if `combines`, the shares
    /// that it received. Returns whether the frame carries any of the node's own writes.
    fn sent(&mut self, node: usize, frame: &dayfly_core::effect::Frame, chunk: &Chunk, combines: bool) -> Result<bool> {
        self.model.check(chunk)?;
        let mind = &mut self.minds[node];
        let again = mind.carried.iter().find(|(_, (body, _))| *body == frame.body).map(|(id, _)| *id);
        let writes = match again {
            Some(id) => mind.carried.remove(&id).expect("it was found").1,
            None => std::mem::take(&mut mind.burst),
        };
        let spoken = spoken(chunk);
        // Shares may contain dots of this node's unsent writes, if another replica obtained them
        // through repair.
        let is_others = combines
            && again.is_none()
            && !mind.awaited.contains_key(&frame.id)
            && mind.shares.clone().sent(frame, chunk, &BTreeSet::new(), &spoken).is_ok();
        let (carried, waiting): (Vec<usize>, Vec<usize>) =
            writes.into_iter().partition(|write| !is_others && self.history.writes[*write].dots().is_subset(&spoken));
        let meant: BTreeSet<Dot> = carried.iter().flat_map(|write| self.history.writes[*write].dots()).collect();
        if combines {
            mind.shares
                .sent(frame, chunk, &meant, &spoken)
                .with_context(|| format!("the local writes cover {meant:?}"))?;
        } else {
            // A reapplied write may also remove dots that a repair response had already marked as
            // removed.
            let is_extra = |dot: &&Dot| !meant.contains(dot) && !self.model.is_dropped(**dot);
            let is_right = meant.is_subset(&spoken) && !spoken.iter().any(|dot| is_extra(&dot));
            ensure!(
                meant == spoken || (is_right && self.redone > 0),
                "the frame covers {spoken:?}, but its writes cover {meant:?}"
            );
        }
        mind.burst = waiting.into_iter().chain(std::mem::take(&mut mind.burst)).collect();
        for write in mind.awaited.get(&frame.id).into_iter().flatten() {
            ensure!(carried.contains(write), "a response waits for a frame that lacks its write");
        }
        for (awaited, writes) in &mind.awaited {
            let is_elsewhere = again.is_none() && *awaited != frame.id;
            let write = writes.iter().find(|write| is_elsewhere && carried.contains(write));
            ensure!(write.is_none(), "the frame carries a write whose response waits for {awaited:?}");
        }
        let has_own = !carried.is_empty();
        if has_own {
            mind.carried.insert(frame.id, (frame.body.clone(), carried));
        }
        Ok(has_own)
    }
}

/// Resolves the abbreviated writer ids of an overlay delta against `view`. Returns `None` if an id
/// is unknown or ambiguous.
pub fn understood(link: &OverlayDelta, view: &View) -> Option<Chunk> {
    link.chunk.clone().resolve(|head| view.writer_with(head))
}

/// Returns all dots in a chunk's causal context, live or removed.
pub fn spoken(chunk: &Chunk) -> BTreeSet<Dot> {
    let of = |part: &ChunkPart| {
        let writer = part.writer;
        let seqs = part.context.iter().flat_map(|(low, high)| low..=high);
        seqs.map(move |seq| Dot { writer, seq: Seq(seq) }).collect::<Vec<_>>()
    };
    chunk.parts.iter().flat_map(of).collect()
}

/// Returns whether `store` already contains all of the chunk's dots and removals.
fn is_all_in(chunk: &Chunk, store: &Store) -> bool {
    spoken(chunk).into_iter().all(|dot| {
        let part = chunk.parts.iter().find(|part| part.writer == dot.writer).expect("the dot is from this chunk");
        let is_live = part.entries.iter().any(|entry| entry.seq == dot.seq.0);
        store.has_seen(dot) && (is_live || store.live(dot.writer).all(|seq| seq != dot.seq.0))
    })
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
        match Content::of_payload(DataType::LwwRegister, store.payload(entry)) {
            Some(Content::Stamped(stamp, _)) if dot.writer == writer && seqs.contains(&dot.seq.0) => Some(stamp),
            _ => None,
        }
    })
}

/// Checks that a write's timestamp is not behind the wall clock, and is higher than the timestamps
/// of the values that it replaces, so that it wins on every replica.
fn check_stamp<'m>(
    stamp: u64,
    now: Timestamp,
    replaced: impl Iterator<Item = &'m Rc<super::model::Fact>>,
) -> Result<()> {
    ensure!(stamp >> 16 >= now.0, "the clock {stamp} is behind the wall clock {}", now.0);
    for fact in replaced {
        if let Content::Stamped(other, value) = &fact.content {
            ensure!(stamp > *other, "the clock {stamp} replaces {value} of the clock {other}");
        }
    }
    Ok(())
}
