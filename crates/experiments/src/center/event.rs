//! Handlers for the coordinator's events: host actions, client requests, outages and measurement
//! intervals.

use std::sync::Arc;

use super::{Center, ModelEvent, Pending};
use crate::broker::{Flow, Tally};
use crate::clients::{Then, Wanted};
use crate::measure::Interval;
use crate::message::{Answer, Deed, End, Input, Invocation, NodeId, Way};
use crate::moment::Moment;
use crate::platform::KEEPER_ROUND;
use crate::scenario::OutageKind;

/// Maximum random delay, in microseconds, added to each reconnection attempt during an outage.
const RECONNECT_SPREAD_US: u64 = 1_000_000;
const REASONS_MAX: usize = 8;

impl Center {
    pub(super) fn happen(&mut self, event: ModelEvent, now: Moment) {
        match event {
            ModelEvent::Done(from, at, deed) => self.done(from, at, deed, now),
            ModelEvent::Client(client) => {
                let wanted = self.clients.deed(client);
                wanted.into_iter().for_each(|wanted| self.ask(wanted, now));
                if let Some(at) = self.clients.next(client, now) {
                    self.plan(at, ModelEvent::Client(client));
                }
            }
            ModelEvent::Fill(slot) => self.platform.fill(slot, now, &mut self.orders),
            ModelEvent::Reclaim(id, since) => self.platform.reclaim(id, since, now, &mut self.orders),
            ModelEvent::Keep => {
                self.platform.keep(now, &mut self.orders);
                self.plan(now + KEEPER_ROUND, ModelEvent::Keep);
            }
            ModelEvent::Outage(index, begins) => self.outage(index, begins, now),
            ModelEvent::Begin => {
                self.books.before = self.broker.tally();
                self.books.last = self.books.before.clone();
                self.platform.begin(now);
            }
            ModelEvent::Interval => {
                self.end_interval(now);
                self.plan(now + self.interval(), ModelEvent::Interval);
            }
        }
    }

    fn done(&mut self, from: NodeId, at: Moment, deed: Deed, now: Moment) {
        match deed {
            Deed::Attach { link } => {
                if self.is_cut(from) {
                    // The region is offline, so retry the connection until the outage ends.
                    let pause = Moment(100_000 + self.chance.below(RECONNECT_SPREAD_US));
                    self.plan(now + pause, ModelEvent::Done(from, at, Deed::Attach { link }));
                } else if self.ways[from.index()].is_alive {
                    self.broker.attach(from, link, now);
                }
            }
            Deed::Detach => self.broker.detach(from, now),
            Deed::Publish { link, frame } => self.broker.publish(from, link, frame, now),
            Deed::Serve(serve) => self.broker.serve_anyone(from, serve, now),
            Deed::Acknowledge(tags) => self.broker.acknowledge(from, &tags, now),
            Deed::ReadLog { link } => self.broker.read_log(from, link, now),
            Deed::Answer(answer) => self.answered(from, *answer, now),
            Deed::Complete { periods } => {
                if at >= self.begin {
                    self.books.fills.add(at - self.ways[from.index()].begun);
                    self.books.fill_periods_max = self.books.fill_periods_max.max(periods);
                }
            }
            Deed::Frozen => self.platform.frozen(from, at, &mut self.orders),
            Deed::Ended(end) => self.ended(from, at, end, now),
            Deed::Seen { write } => self.books.sight.seen(write, from, at),
            Deed::Gone { write } => self.books.sight.gone(write, from),
        }
    }

    fn is_cut(&self, id: NodeId) -> bool {
        let place = self.ways[id.index()].place;
        self.cut.contains(&self.scenario.places[place].region)
    }

    fn outage(&mut self, index: usize, begins: bool, now: Moment) {
        let scenario = Arc::clone(&self.scenario);
        let outage = &scenario.outages[index];
        match outage.kind {
            OutageKind::Power => self.platform.power(&outage.region, !begins, now, &mut self.orders),
            OutageKind::Network if begins => {
                self.cut.insert(outage.region.clone());
                for index in 0..self.ways.len() {
                    let (id, way) = (NodeId(index as u32), &self.ways[index]);
                    if way.is_alive && scenario.places[way.place].region == outage.region {
                        let at = now + self.distances.to_broker[way.place];
                        self.broker.detach(id, now);
                        self.round.reach.push((at, id, Input::Cut));
                    }
                }
            }
            OutageKind::Network => {
                self.cut.remove(&outage.region);
            }
        }
    }

    fn ended(&mut self, from: NodeId, at: Moment, end: End, now: Moment) {
        self.ways[from.index()].is_alive = false;
        self.books.sight.ended(from);
        if let End::Lost(reason) = &end
            && self.books.lost_reasons.len() < REASONS_MAX
        {
            self.books.lost_reasons.push(reason.clone());
        }
        let open = self.platform.ended(from, at, end == End::Killed, now, &mut self.orders);
        for pending in open.into_iter().filter_map(|id| self.pending.remove(&id)) {
            if pending.asked >= self.begin {
                self.books.requests[self.clients.group(pending.client)].lost += 1;
            }
        }
    }

    fn ask(&mut self, wanted: Wanted, now: Moment) {
        let Wanted { client, request, then } = wanted;
        let is_counted = now >= self.begin;
        let follow = is_counted && request.method != "GET" && self.is_to_be_followed(now);
        let wants_body = then != Then::Nothing;
        let invocation = Invocation { id: 0, request: Some(Box::new(request)), wants_body, follow };
        let group = self.clients.group(client);
        self.books.requests[group].asked += u64::from(is_counted);
        match self.platform.request(self.clients.target(client), invocation, now, &mut self.orders) {
            Ok(id) => {
                self.pending.insert(id, Pending { client, asked: now, then });
            }
            Err(_) => self.books.requests[group].turned_away += u64::from(is_counted),
        }
    }

    fn is_to_be_followed(&mut self, now: Moment) -> bool {
        let Some(every_ms) = self.scenario.measure.follow_every_ms else { return false };
        let is_due = self.last_followed.is_none_or(|last| now >= last + Moment::from_ms(every_ms));
        if is_due {
            self.last_followed = Some(now);
        }
        is_due
    }

    fn answered(&mut self, from: NodeId, answer: Answer, now: Moment) {
        self.platform.answered(from, answer.id);
        self.trace.number(now.0 ^ u64::from(answer.status) << 48);
        // The keeper's invocations have no client and therefore no pending entry.
        let Some(Pending { client, asked, then }) = self.pending.remove(&answer.id) else { return };
        if asked >= self.begin {
            let requests = &mut self.books.requests[self.clients.group(client)];
            if answer.status < 400 || answer.status == 404 {
                requests.succeeded += 1;
                requests.times.add(now - asked);
            } else {
                *requests.refused.entry(answer.status).or_default() += 1;
            }
        }
        if let Some(token) = answer.token {
            let alive = |index: &usize| self.ways[*index].is_alive && *index != from.index();
            let others: Vec<NodeId> = (0..self.ways.len()).filter(alive).map(|index| NodeId(index as u32)).collect();
            let write = self.books.sight.follow(answer.applied, others.iter().copied());
            // Start watching at the earliest time at which a frame could arrive.
            let at = now + self.distances.least();
            for id in others {
                self.round.reach.push((at, id, Input::Watch { write, token: Arc::clone(&token) }));
            }
        }
        let succeeded = (200..300).contains(&answer.status);
        let more = self.clients.follow_up(client, then, succeeded, &answer.body, now);
        more.into_iter().for_each(|wanted| self.ask(wanted, now));
    }

    pub(super) fn end_interval(&mut self, now: Moment) {
        let tally = self.broker.tally();
        let succeeded: u64 = self.books.requests.iter().map(|requests| requests.succeeded).sum();
        let before = std::mem::replace(&mut self.books.last, tally.clone());
        let told = std::mem::replace(&mut self.books.told, succeeded);
        let since = |of: fn(&Tally) -> &[Flow]| of(&tally).iter().sum::<Flow>().since(of(&before).iter().sum());
        let by_way = std::iter::zip(tally.delivered, before.delivered).map(|(now, before)| now.since(before).bytes);
        self.books.series.push(Interval {
            to_s: (now - self.begin).as_s(),
            replicas: self.platform.living() as u64,
            awake: self.platform.awake() as u64,
            succeeded: succeeded - told,
            published: since(|tally| &tally.published),
            delivered: since(|tally| &tally.delivered),
            repair: since(|tally| &tally.delivered[1..3]),
            delivered_bytes: std::iter::zip(Way::ALL.map(|way| way.name().to_owned()), by_way).collect(),
            staleness: None,
        });
    }
}
