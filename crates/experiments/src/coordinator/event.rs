//! Handlers for the coordinator's events: host actions, client requests, outages and measurement
//! intervals.

use std::sync::Arc;

use super::{ModelCoordinator, ModelEvent, PendingClientRequest};
use crate::broker::{Flow, ModelBrokerStats};
use crate::clients::{PlannedRequest, ResponseAction};
use crate::measure::Interval;
use crate::message::{
    ModelExitReason, ModelHostAction, ModelHostInput, ModelInvocation, ModelNodeId, ModelResponse, ModelRouteKind,
};
use crate::platform::KEEPER_INTERVAL;
use crate::scenario::OutageKind;
use crate::virtual_time::VirtualMicros;

/// Maximum random delay, in microseconds, added to each reconnection attempt during an outage.
const RECONNECT_SPREAD_US: u64 = 1_000_000;
const REASONS_MAX: usize = 8;

impl ModelCoordinator {
    pub(super) fn handle_event(&mut self, event: ModelEvent, now: VirtualMicros) {
        match event {
            ModelEvent::Done(from, at, action) => self.handle_host_action(from, at, action, now),
            ModelEvent::Client(client) => {
                let planned = self.clients.action(client);
                planned.into_iter().for_each(|planned| self.send_request(planned, now));
                if let Some(at) = self.clients.next(client, now) {
                    self.schedule(at, ModelEvent::Client(client));
                }
            }
            ModelEvent::Fill(slot) => self.platform.fill(slot, now, &mut self.orders),
            ModelEvent::Reclaim(id, since) => self.platform.reclaim(id, since, now, &mut self.orders),
            ModelEvent::Keep => {
                self.platform.keep(now, &mut self.orders);
                self.schedule(now + KEEPER_INTERVAL, ModelEvent::Keep);
            }
            ModelEvent::Outage(index, begins) => self.outage(index, begins, now),
            ModelEvent::Begin => {
                self.metrics.before = self.broker.stats();
                self.metrics.last = self.metrics.before.clone();
                self.platform.begin(now);
            }
            ModelEvent::Interval => {
                self.end_interval(now);
                self.schedule(now + self.interval(), ModelEvent::Interval);
            }
        }
    }

    fn handle_host_action(
        &mut self,
        from: ModelNodeId,
        at: VirtualMicros,
        action: ModelHostAction,
        now: VirtualMicros,
    ) {
        match action {
            ModelHostAction::Attach { link } => {
                if self.is_cut(from) {
                    // The region is offline, so retry the connection until the outage ends.
                    let pause = VirtualMicros(100_000 + self.rng.below(RECONNECT_SPREAD_US));
                    self.schedule(now + pause, ModelEvent::Done(from, at, ModelHostAction::Attach { link }));
                } else if self.uplinks[from.index()].is_alive {
                    self.broker.attach(from, link, now);
                }
            }
            ModelHostAction::Detach => self.broker.detach(from, now),
            ModelHostAction::Publish { link, frame } => self.broker.publish(from, link, frame, now),
            ModelHostAction::Serve(serve) => self.broker.serve_anyone(from, serve, now),
            ModelHostAction::Acknowledge(tags) => self.broker.acknowledge(from, &tags, now),
            ModelHostAction::ReadLog { link } => self.broker.read_log(from, link, now),
            ModelHostAction::ModelResponse(response) => self.handle_response(from, *response, now),
            ModelHostAction::Complete { periods } => {
                if at >= self.begin {
                    self.metrics.bootstraps.add(at - self.uplinks[from.index()].started_at);
                    self.metrics.bootstrap_periods_max = self.metrics.bootstrap_periods_max.max(periods);
                }
            }
            ModelHostAction::Frozen => self.platform.frozen(from, at, &mut self.orders),
            ModelHostAction::Ended(end) => self.ended(from, at, end, now),
            ModelHostAction::Seen { write } => self.metrics.visibility.seen(write, from, at),
            ModelHostAction::Gone { write } => self.metrics.visibility.gone(write, from),
        }
    }

    fn is_cut(&self, id: ModelNodeId) -> bool {
        let place = self.uplinks[id.index()].place;
        self.cut.contains(&self.scenario.places[place].region)
    }

    fn outage(&mut self, index: usize, begins: bool, now: VirtualMicros) {
        let scenario = Arc::clone(&self.scenario);
        let outage = &scenario.outages[index];
        match outage.kind {
            OutageKind::Power => self.platform.power(&outage.region, !begins, now, &mut self.orders),
            OutageKind::Network if begins => {
                self.cut.insert(outage.region.clone());
                for index in 0..self.uplinks.len() {
                    let (id, way) = (ModelNodeId(index as u32), &self.uplinks[index]);
                    if way.is_alive && scenario.places[way.place].region == outage.region {
                        let at = now + self.distances.to_broker[way.place];
                        self.broker.detach(id, now);
                        self.output.inputs.push((at, id, ModelHostInput::Cut));
                    }
                }
            }
            OutageKind::Network => {
                self.cut.remove(&outage.region);
            }
        }
    }

    fn ended(&mut self, from: ModelNodeId, at: VirtualMicros, end: ModelExitReason, now: VirtualMicros) {
        self.uplinks[from.index()].is_alive = false;
        self.metrics.visibility.ended(from);
        if let ModelExitReason::Lost(reason) = &end
            && self.metrics.lost_reasons.len() < REASONS_MAX
        {
            self.metrics.lost_reasons.push(reason.clone());
        }
        let open = self.platform.ended(from, at, end == ModelExitReason::Killed, now, &mut self.orders);
        for pending in open.into_iter().filter_map(|id| self.pending.remove(&id)) {
            if pending.sent_at >= self.begin {
                self.metrics.requests[self.clients.group(pending.client)].lost += 1;
            }
        }
    }

    fn send_request(&mut self, planned: PlannedRequest, now: VirtualMicros) {
        let PlannedRequest { client, request, then } = planned;
        let is_counted = now >= self.begin;
        let track = is_counted && request.method != "GET" && self.should_track_write(now);
        let wants_body = then != ResponseAction::Nothing;
        let invocation = ModelInvocation { id: 0, request: Some(Box::new(request)), wants_body, track };
        let group = self.clients.group(client);
        self.metrics.requests[group].asked += u64::from(is_counted);
        match self.platform.request(self.clients.target(client), invocation, now, &mut self.orders) {
            Ok(id) => {
                self.pending.insert(id, PendingClientRequest { client, sent_at: now, follow_up: then });
            }
            Err(_) => self.metrics.requests[group].turned_away += u64::from(is_counted),
        }
    }

    fn should_track_write(&mut self, now: VirtualMicros) -> bool {
        let Some(every_ms) = self.scenario.measure.follow_every_ms else { return false };
        let is_due = self.last_tracked.is_none_or(|last| now >= last + VirtualMicros::from_ms(every_ms));
        if is_due {
            self.last_tracked = Some(now);
        }
        is_due
    }

    fn handle_response(&mut self, from: ModelNodeId, response: ModelResponse, now: VirtualMicros) {
        self.platform.complete_invocation(from, response.id);
        self.trace.add(now.0 ^ u64::from(response.status) << 48);
        // An invocation that only wakes a replica comes from the platform, not from a client, so it
        // has no entry in `pending`.
        let Some(PendingClientRequest { client, sent_at, follow_up: then }) = self.pending.remove(&response.id) else {
            return;
        };
        if sent_at >= self.begin {
            let requests = &mut self.metrics.requests[self.clients.group(client)];
            if response.status < 400 || response.status == 404 {
                requests.succeeded += 1;
                requests.times.add(now - sent_at);
            } else {
                *requests.refused.entry(response.status).or_default() += 1;
            }
        }
        if let Some(token) = response.token {
            let alive = |index: &usize| self.uplinks[*index].is_alive && *index != from.index();
            let others: Vec<ModelNodeId> =
                (0..self.uplinks.len()).filter(alive).map(|index| ModelNodeId(index as u32)).collect();
            let write = self.metrics.visibility.track(response.applied, others.iter().copied());
            // Make the other replicas report when they see this write, starting at the earliest
            // time at which it could reach them.
            let at = now + self.distances.min_latency();
            for id in others {
                self.output.inputs.push((at, id, ModelHostInput::Watch { write, token: Arc::clone(&token) }));
            }
        }
        let succeeded = (200..300).contains(&response.status);
        let more = self.clients.follow_up(client, then, succeeded, &response.body, now);
        more.into_iter().for_each(|planned| self.send_request(planned, now));
    }

    pub(super) fn end_interval(&mut self, now: VirtualMicros) {
        let stats = self.broker.stats();
        let succeeded: u64 = self.metrics.requests.iter().map(|requests| requests.succeeded).sum();
        let before = std::mem::replace(&mut self.metrics.last, stats.clone());
        let last_succeeded = std::mem::replace(&mut self.metrics.last_succeeded, succeeded);
        let since =
            |of: fn(&ModelBrokerStats) -> &[Flow]| of(&stats).iter().sum::<Flow>().since(of(&before).iter().sum());
        let by_way = std::iter::zip(stats.delivered, before.delivered).map(|(now, before)| now.since(before).bytes);
        self.metrics.series.push(Interval {
            to_s: (now - self.begin).as_s(),
            replicas: self.platform.living() as u64,
            awake: self.platform.awake() as u64,
            succeeded: succeeded - last_succeeded,
            published: since(|stats| &stats.published),
            delivered: since(|stats| &stats.delivered),
            repair: since(|stats| &stats.delivered[1..3]),
            delivered_bytes: std::iter::zip(ModelRouteKind::ALL.map(|way| way.name().to_owned()), by_way).collect(),
            staleness: None,
        });
    }
}
