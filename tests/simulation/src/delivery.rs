//! Message delivery: publishes the replicas' frames to the broker, injects loss, delay and
//! duplication, and delivers the frames to their receivers.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use dayfly_common::memory_broker::{BrokerOutcome, Route as BrokerRoute, Source};
use dayfly_core::effect::{Effects, Frame, PublishOutcome, Receipt, Route};
use dayfly_core::frame::Frame as Decoded;

use super::cluster::{FrameInTransit, PublishedFrame, SimCluster, SimEvent, SimMessage};
use super::node::{SimNodeId, SimNodePhase};
use super::oracle::{ObservedCall, SimOracle};
use super::summary::summary;

/// Size of the dummy message that is appended to the broker log, so that the log grows enough for
/// replicas to write a snapshot. Real frames are always shorter, so the length identifies it.
const FILLER_BYTES: usize = 5 << 20;

fn decoded(body: &[u8], cluster: &str) -> Decoded {
    Decoded::decode(body, cluster).expect("replicas publish frames of their cluster")
}

pub(crate) fn broker_route(route: &Route) -> BrokerRoute<String> {
    match route {
        Route::Everyone => BrokerRoute::Everyone,
        Route::One(name) => BrokerRoute::One(name.clone()),
        Route::Anyone => BrokerRoute::Anyone,
        Route::Combiner => BrokerRoute::Combiner,
        Route::Log => BrokerRoute::Log,
    }
}

impl SimCluster<'_> {
    pub(super) fn with_oracle(
        &mut self,
        id: SimNodeId,
        check: impl FnOnce(&mut SimOracle, ObservedCall<'_>) -> Result<()>,
    ) -> Result<()> {
        let Some(oracle) = &mut self.oracle else { return Ok(()) };
        let node = &self.nodes[id.0];
        let context = ObservedCall {
            node: id.0,
            name: &node.name,
            incarnation: node.instance.incarnation(),
            config: &node.config,
            store: node.instance.store().context("the oracle needs access to the replica's store")?,
            now: node.clock(self.now),
        };
        check(oracle, context).with_context(|| format!("node {} ({}) at {}", id.0, node.name, self.now))
    }

    pub(super) fn observe_reset(&mut self, id: SimNodeId, effects: &Effects) {
        if let Some(oracle) = self.oracle.as_mut().filter(|_| effects.started_anew) {
            oracle.record_reset(id.0);
        }
    }

    /// Checks the effects of a call into a replica, and acts on them as a host would.
    pub fn apply_effects(&mut self, id: SimNodeId, effects: &Effects) -> Result<()> {
        self.observe_reset(id, effects);
        self.apply_observed_effects(id, effects)
    }

    /// Checks the output of a call into a replica against the reference model, and acts on it as a
    /// host would. If the replica discarded its state, the caller must already have reported that
    /// to the oracle.
    pub(super) fn apply_observed_effects(&mut self, id: SimNodeId, effects: &Effects) -> Result<()> {
        self.trace.effects(effects);
        if !effects.frames.is_empty() {
            self.check_dot_limit(id)?;
        }
        self.with_oracle(id, |oracle, context| oracle.finish_call(context, effects))?;
        let node = &mut self.nodes[id.0];
        if self.plan.checks_contract {
            node.contract.check(effects, &node.config).with_context(|| node.name.clone())?;
        }
        if effects.started_anew {
            // The replica discarded its state after a very long freeze. A real host's broker
            // connection would have closed during the freeze, so drop the frames that the host had
            // not published.
            node.outgoing.clear();
            let key = (node.name.clone(), node.instance.incarnation());
            let last = self.announced.iter().filter(|((name, _), _)| *name == key.0).filter_map(|(_, at)| at.last());
            let last = last.max().copied();
            self.announced.entry(key).or_default().extend(last);
            self.detach(id);
            self.attach(id);
            self.set_combining(id, self.node(id).phase == SimNodePhase::Awake);
            self.log(|| format!("{} has discarded its state", self.node(id).name));
        }
        self.acknowledge(id, effects.done_with)?;
        let span = self.broker.log.span();
        let node = &mut self.nodes[id.0];
        node.wants_replay = effects.replay;
        if effects.replay && node.replaying.is_none() {
            node.replaying = Some(span);
            let after_ms = 1 + self.rng.below(20);
            self.schedule(after_ms, SimEvent::Replay(id));
        }
        let node = &mut self.nodes[id.0];
        node.outgoing.extend(effects.frames.iter().cloned());
        node.serve_anyone = effects.serve_anyone;
        node.quiet = effects.quiet;
        node.tick_at = effects.next_tick;
        self.schedule_tick(id);
        self.publish_to_bucket(id, effects);
        self.schedule_publish(id);
        self.broker.serve(&self.nodes[id.0].name, Source::Anyone, effects.serve_anyone, self.time());
        self.schedule_polls();
        Ok(())
    }

    /// Schedules the tick that a node requested, converting its local time to simulation time.
    pub fn schedule_tick(&mut self, id: SimNodeId) {
        let now = self.now;
        let node = &mut self.nodes[id.0];
        node.timer_generation += 1;
        let order = node.timer_generation;
        if let Some(at) = node.tick_at {
            let after_ms = node.to_simulation_time(at).saturating_sub(now).max(1);
            self.schedule(after_ms, SimEvent::Tick(id, order));
        }
    }

    pub(super) fn schedule_publish(&mut self, id: SimNodeId) {
        let node = &mut self.nodes[id.0];
        if !self.is_blocked
            && !node.is_publishing
            && !node.outgoing.is_empty()
            && matches!(node.phase, SimNodePhase::Awake | SimNodePhase::Ending)
        {
            node.is_publishing = true;
            let after_ms = self.rng.below(self.plan.publish_ms + 1);
            self.schedule(after_ms, SimEvent::Publish(id));
        }
    }

    /// Schedules a poll for every node that has messages ready at the broker.
    pub(super) fn schedule_polls(&mut self) {
        for name in self.broker.ready() {
            if let Some(owner) = self.owners.get(&name).copied() {
                self.schedule_poll(owner);
            }
        }
    }

    pub(super) fn schedule_poll(&mut self, id: SimNodeId) {
        let node = &mut self.nodes[id.0];
        if !node.is_polling && node.phase == SimNodePhase::Awake {
            node.is_polling = true;
            let after_ms = self.rng.below(self.plan.poll_ms);
            self.schedule(after_ms, SimEvent::Poll(id));
        }
    }

    pub(super) fn poll(&mut self, id: SimNodeId) -> Result<()> {
        self.nodes[id.0].is_polling = false;
        if self.node(id).phase != SimNodePhase::Awake {
            return Ok(());
        }
        let batch_size = 1 + self.rng.below(self.plan.batch) as usize;
        let are_shares_first = self.happens(500);
        let now = self.time();
        let node = &mut self.nodes[id.0];
        let mut taken: Vec<_> =
            std::iter::from_fn(|| self.broker.take(&node.name, usize::MAX, now)).take(batch_size).collect();
        if taken.is_empty() {
            return Ok(());
        }
        taken.sort_by_key(|delivery| (delivery.source == Source::Combiner) != are_shares_first);
        let (mut bodies, mut tags) = (Vec::new(), Vec::new());
        for (number, delivery) in (node.received + 1..).zip(taken) {
            bodies.push(delivery.message.body.to_vec());
            if let Some(delivered) = &mut self.delivered {
                delivered.push((id, delivery.message.body.clone()));
            }
            match delivery.source {
                Source::Combiner => node.unacked_shares.push_back((number, delivery)),
                Source::Inbox | Source::Anyone => tags.push(delivery.tag),
            }
        }
        self.broker.acknowledge(&node.name, &tags, now);
        self.receive(id, &bodies)?;
        self.schedule_poll(id);
        Ok(())
    }

    /// Acknowledges to the broker the shares that this node has consumed. Covers only those among
    /// the first `done_with` frames that the node received.
    fn acknowledge(&mut self, id: SimNodeId, done_with: u64) -> Result<()> {
        let now = self.time();
        let node = &mut self.nodes[id.0];
        while let Some((_, delivery)) = node.unacked_shares.pop_front_if(|(number, _)| *number <= done_with) {
            if let Some(oracle) = &self.oracle {
                let acknowledged = oracle.acknowledged(&delivery.message.body, &self.plan.config.cluster);
                acknowledged.with_context(|| format!("node {}", id.0))?;
            }
            self.broker.acknowledge(&node.name, &[delivery.tag], now);
        }
        Ok(())
    }

    /// Connects a node to the broker, unless the test has disconnected it.
    pub(super) fn attach(&mut self, id: SimNodeId) {
        if self.disconnected.contains(&id) {
            return;
        }
        let (now, retention) = (self.time(), Duration::from_millis(self.plan.config.retention_ms));
        let node = &mut self.nodes[id.0];
        if std::mem::take(&mut node.is_detached) && self.plan.is_broker_ordered {
            node.instance.reconnected();
        }
        self.owners.insert(node.name.clone(), id);
        self.broker.attach(&node.name, retention, now);
        self.broker.serve(&node.name, Source::Anyone, node.serve_anyone, now);
        self.schedule_polls();
    }

    /// Closes a node's broker connection. The broker requeues its unacknowledged messages.
    pub(super) fn detach(&mut self, id: SimNodeId) {
        self.nodes[id.0].is_detached = true;
        self.nodes[id.0].unacked_shares.clear();
        self.nodes[id.0].replaying = None;
        self.broker.detach(&self.nodes[id.0].name, self.time());
        self.schedule_polls();
    }

    /// Starts or stops the node's consumer on the `combiner` queue.
    pub(super) fn set_combining(&mut self, id: SimNodeId, combines: bool) {
        self.broker.serve(&self.nodes[id.0].name, Source::Combiner, combines, self.time());
        self.schedule_polls();
    }

    /// Returns the frames at positions `span` of the broker log, skipping the dummy messages that
    /// pad it.
    pub(super) fn logged(&self, span: Range<usize>) -> impl Iterator<Item = &Rc<[u8]>> {
        self.broker.log.read(span).filter(|body| body.len() < FILLER_BYTES)
    }

    /// Delivers the next batch of the broker log to a node that is replaying it.
    pub fn read_log(&mut self, id: SimNodeId) -> Result<()> {
        let node = &mut self.nodes[id.0];
        if node.phase != SimNodePhase::Awake || !node.wants_replay {
            node.replaying = None;
        }
        let Some(span) = node.replaying.take() else { return Ok(()) };
        let batch_size = 1 + self.rng.below(self.plan.batch) as usize;
        let next = span.end.min(span.start + batch_size);
        let bodies: Vec<Vec<u8>> = self.logged(span.start..next).map(|body| body.to_vec()).collect();
        let rest = next..span.end;
        let is_end = rest.is_empty();
        if !is_end {
            self.nodes[id.0].replaying = Some(rest);
            let after_ms = self.rng.below(3);
            self.schedule(after_ms, SimEvent::Replay(id));
        }
        self.replay(id, &bodies, is_end)
    }

    /// Blocks or unblocks all publishers, as RabbitMQ does during a resource alarm.
    pub fn block(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
        (0..self.nodes.len()).for_each(|id| self.schedule_publish(SimNodeId(id)));
    }

    /// Disconnects a node from the broker. The node receives nothing, and its publishes fail.
    pub fn disconnect(&mut self, id: SimNodeId) {
        self.disconnected.insert(id);
        self.detach(id);
    }

    /// Reconnects a node that was disconnected from the broker.
    pub fn reconnect(&mut self, id: SimNodeId) {
        self.disconnected.remove(&id);
        self.attach(id);
        self.set_combining(id, true);
    }

    pub(super) fn publish_next(&mut self, id: SimNodeId) {
        let node = &mut self.nodes[id.0];
        node.is_publishing = false;
        if self.is_blocked || !matches!(node.phase, SimNodePhase::Awake | SimNodePhase::Ending) {
            return;
        }
        if let Some(frame) = node.outgoing.pop_front() {
            self.publish(id, &frame);
        }
        self.schedule_publish(id);
    }

    /// Publishes a frame, and schedules its deliveries and its outcome.
    pub fn publish(&mut self, id: SimNodeId, frame: &Frame) {
        let body: Rc<[u8]> = frame.body.as_slice().into();
        if let Some(published) = &mut self.published {
            published.push(PublishedFrame { at: self.now, from: id, route: frame.route.clone(), body: body.clone() });
        }
        self.log(|| {
            let summary = summary(&body, &self.plan.config.cluster);
            format!("{} publishes {summary} to {:?}", self.node(id).name, frame.route)
        });
        let is_rejected =
            self.disconnected.contains(&id) || self.publish_filter.as_mut().is_some_and(|gate| !gate(id, frame));
        let fails = is_rejected || self.happens(self.plan.failure);
        let mut outcome = if fails { PublishOutcome::Failed } else { PublishOutcome::Confirmed };
        let mut arrived_ms = 0;
        // Half of the failed publishes still deliver the frame, as when a connection breaks before
        // the confirmation arrives.
        if !is_rejected && (!fails || self.happens(500)) {
            let now = self.time();
            let expires = frame.ttl_ms.map(|ttl_ms| now + Duration::from_millis(ttl_ms.into()));
            let message = SimMessage::new(self.track_log_mark(&frame.route, body), expires);
            let route = broker_route(&frame.route);
            // By default, shares enter the `combiner` queue immediately and are never lost, though
            // they may be duplicated. Other messages go through `transmit`, which may delay or lose
            // them.
            let is_immediate = frame.route == Route::Combiner && !self.plan.transmits_shares;
            let copies = usize::from(is_immediate) + usize::from(is_immediate && self.happens(self.plan.duplication));
            let mut in_transit = Vec::new();
            let arrived = self.broker.publish(&route, &message, now, |inbox| {
                in_transit
                    .extend((!is_immediate).then(|| inbox.cloned().map_or_else(|| route.clone(), BrokerRoute::One)));
                copies
            });
            arrived_ms = in_transit.into_iter().map(|to| self.transmit(id, &to, &message)).max().unwrap_or(0);
            self.schedule_polls();
            if !fails {
                outcome = match arrived {
                    BrokerOutcome::Confirmed => PublishOutcome::Confirmed,
                    BrokerOutcome::Unroutable => PublishOutcome::Unroutable,
                    BrokerOutcome::Failed => PublishOutcome::Failed,
                };
            }
        }
        let receipt = Receipt { id: frame.id, verdict: outcome };
        self.nodes[id.0].outstanding.insert(frame.id);
        let after_ms = self.plan.latency_ms.start
            + self.rng.below(self.plan.confirm_ms)
            + if self.plan.is_broker_ordered { arrived_ms } else { 0 };
        self.schedule(after_ms, SimEvent::PublishOutcome(id, receipt));
    }

    /// Records the broker log's growth as reported in the frame (the last snapshot, and the bytes
    /// logged since), and returns the body to deliver. If `pad_log` was called, also appends a
    /// large dummy message to the log and adds its size to the frame's byte count.
    fn track_log_mark(&mut self, route: &Route, body: Rc<[u8]>) -> Rc<[u8]> {
        let log_bytes = self.broker.bounds.log_bytes;
        if log_bytes == 0 || self.plan.config.log_bytes == 0 {
            return body;
        }
        let mut frame = decoded(&body, &self.plan.config.cluster);
        // Each frame reports how many bytes were logged since a given snapshot. Add the padding
        // only to a frame that counts from the latest snapshot, because replicas ignore older
        // counts.
        let has_latest_snapshot = frame.log.snapshot >= self.log_mark.snapshot;
        if *route == Route::Everyone && has_latest_snapshot && std::mem::take(&mut self.should_pad_log) {
            self.broker.log.push(vec![0; FILLER_BYTES].into(), log_bytes);
            frame.log.bytes += FILLER_BYTES as u64;
        }
        self.log_mark = self.log_mark.max(frame.log);
        frame.encode(&self.plan.config.cluster).into()
    }

    /// Requests that a large dummy message be appended to the broker log, to simulate many writes.
    /// Does nothing if no snapshot has been written since the previous dummy message.
    pub fn pad_log(&mut self) {
        self.should_pad_log |= self.log_mark.bytes < self.plan.config.log_bytes / 4;
    }

    /// Schedules a message's arrival in `queue`, with random loss, delay and duplication. Returns
    /// the first copy's delay in milliseconds, or 0 if the message is lost.
    fn transmit(&mut self, from: SimNodeId, queue: &BrokerRoute<String>, message: &SimMessage) -> u64 {
        let to = if let BrokerRoute::One(name) = queue { Some(name.clone()) } else { None };
        let in_transit = FrameInTransit { from, to: to.as_deref(), body: &message.body };
        if let Some(filter) = &mut self.filter
            && !filter(&in_transit)
        {
            return 0;
        }
        if self.happens(self.plan.loss) {
            return 0;
        }
        let copies = if self.happens(self.plan.duplication) { 2 } else { 1 };
        let mut first_ms = None;
        for _ in 0..copies {
            let Range { start, end } = self.plan.latency_ms;
            let mut after_ms = start + self.rng.below(end - start);
            if self.happens(self.plan.lateness) {
                after_ms += self.rng.below(self.plan.late_ms);
            }
            if self.plan.lateness == 0 || (self.plan.is_broker_ordered && first_ms.is_none()) {
                // A broker keeps the messages from one sender to one queue in order, except for
                // redeliveries.
                let last = self.arrivals.entry((from, to.clone())).or_default();
                *last = (*last).max(self.now + after_ms);
                after_ms = *last - self.now;
            }
            self.schedule(after_ms, SimEvent::Arrive(queue.clone(), message.clone()));
            first_ms.get_or_insert(after_ms);
        }
        first_ms.unwrap_or(0)
    }

    pub(super) fn deliver_receipt(&mut self, id: SimNodeId, receipt: Receipt) -> Result<()> {
        let node = &mut self.nodes[id.0];
        match node.phase {
            SimNodePhase::Dead => Ok(()),
            SimNodePhase::Frozen => {
                node.late_receipts.push(receipt);
                Ok(())
            }
            SimNodePhase::Awake | SimNodePhase::Ending => match node.outstanding.remove(&receipt.id) {
                true => self.settle(id, &[receipt]),
                // The host already reported this publish as failed when its connection broke.
                false => Ok(()),
            },
        }
    }
}
