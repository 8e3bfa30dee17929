//! Simulates a cluster in virtual time: its replicas (actors), the broker and the messages in
//! flight. Time jumps from one event to the next. The simulation acts as the replicas' host, and
//! checks the effects of each call against the contract in wit/.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::control::ScenarioBrokerMode;
use dayfly_core::config::{Config, FRAME_SLACK_BYTES};
use dayfly_core::effect::{Effects, PublishOutcome, Receipt};
use dayfly_core::http::{Request, Response};
use dayfly_core::time::Timestamp;

use crate::actor::{AWAKE_PERIOD_MS, Actor, ActorPhase};
use crate::broker::{ActorId, BrokerQueue, DeliveryEffect, VirtualBrokerMessage, VirtualTimeBroker, kind};
use crate::instance::SimInstance;
use crate::rng::SimRng;
use crate::trace;

/// The virtual time at the start of every scenario: 2026-01-01 00:00 UTC.
const START_TIME: Timestamp = Timestamp(1_767_225_600_000);

/// The maximum number of frames in one `receive` call.
const BATCH_MAX: usize = 256;

enum VirtualClusterEvent {
    Arrival(VirtualBrokerMessage),
    Receipt(ActorId, Receipt),
}

/// One or more simulated clusters that share a broker and a virtual clock.
pub struct VirtualCluster {
    /// The true virtual time, from which a replica's clock may be offset.
    pub now: Timestamp,
    /// The broker that carries all frames.
    pub broker: VirtualTimeBroker,
    /// All replica incarnations in start order, including dead ones.
    pub actors: Vec<Actor>,
    /// The RNG for network latencies, and for choices whose order is unspecified.
    pub rng: SimRng,
    /// Whether delivery latencies are random.
    jitter: bool,
    events: BTreeMap<(Timestamp, u64), VirtualClusterEvent>,
    waiting: Vec<VirtualBrokerMessage>,
    events_made: u64,
    turns: usize,
    /// The number of frames and bytes delivered to each replica, by label. A scenario resets these
    /// counts with a `mark` step.
    pub delivered: BTreeMap<String, (u64, u64)>,
    /// The total number of frames delivered, by receiver label and sender label.
    pub delivered_ever: BTreeMap<(String, String), u64>,
}

impl VirtualCluster {
    /// Creates a simulation with no replicas. With seed 0, every delivery takes one millisecond.
    /// Other seeds use random latencies.
    pub fn new(seed: u64) -> Self {
        Self {
            now: START_TIME,
            broker: VirtualTimeBroker::default(),
            actors: Vec::new(),
            rng: SimRng::new(seed, "world"),
            jitter: seed > 0,
            events: BTreeMap::new(),
            waiting: Vec::new(),
            events_made: 0,
            turns: 0,
            delivered: BTreeMap::new(),
            delivered_ever: BTreeMap::new(),
        }
    }

    /// Returns the reading of a clock that is `ahead_ms` ahead of the true time.
    pub fn clock(&self, ahead_ms: i64) -> Timestamp {
        Timestamp(self.now.0.saturating_add_signed(ahead_ms))
    }

    /// Adds a started replica instance to the simulation, initially frozen. Creates its inbox on
    /// the broker before any of its frames are published.
    pub fn add_actor(
        &mut self,
        label: &str,
        instance: Box<dyn SimInstance>,
        config: Config,
        inbox_bytes: usize,
    ) -> ActorId {
        let name = instance.name();
        self.broker.declare(&config.cluster, &name, inbox_bytes, config.retention_ms);
        self.actors.push(Actor::new(label, instance, config, inbox_bytes));
        ActorId(self.actors.len() - 1)
    }

    /// Returns the most recently started actor with this label.
    pub fn find(&self, label: &str) -> Result<ActorId> {
        let at = self.actors.iter().rposition(|actor| actor.label == label);
        at.map(ActorId).with_context(|| format!("no replica has been started as {label:?}"))
    }

    /// Calls an instance with the time of its clock, and applies the effects. Also returns the
    /// effects, for callers that inspect them.
    pub fn call(
        &mut self,
        id: ActorId,
        call: impl FnOnce(&mut dyn SimInstance, Timestamp) -> Result<Effects>,
    ) -> Result<Effects> {
        let now = self.clock(self.actors[id.0].clock_ms);
        let effects = call(&mut *self.actors[id.0].instance, now)?;
        self.apply_effects(id, &effects)?;
        Ok(effects)
    }

    /// Passes an HTTP request to an instance and applies the effects.
    pub fn invoke(&mut self, id: ActorId, request: &Request) -> Result<Response> {
        let now = self.clock(self.actors[id.0].clock_ms);
        let actor = &mut self.actors[id.0];
        let response = actor.instance.invoke(now, request)?;
        if let Some(after) = response.after {
            // The host must hold this response until the broker confirms the frame `after`. The
            // replica may have emitted that frame in an earlier call. If not, record that it still
            // has to.
            if !actor.ids.contains(&after) {
                actor.awaited.insert(after);
            }
        }
        self.apply_effects(id, &response.effects)?;
        Ok(response)
    }

    /// Calls an instance without applying any effects, as needed for `save` and for `load` before
    /// `wake`.
    pub fn with_instance<T>(&mut self, id: ActorId, call: impl FnOnce(&mut dyn SimInstance, Timestamp) -> T) -> T {
        let now = self.clock(self.actors[id.0].clock_ms);
        call(&mut *self.actors[id.0].instance, now)
    }

    /// Applies the effects of a call, and checks them against the guarantees in wit/.
    pub fn apply_effects(&mut self, id: ActorId, effects: &Effects) -> Result<()> {
        for frame in &effects.frames {
            let actor = &mut self.actors[id.0];
            ensure!(actor.ids.insert(frame.id), "two frames have the id {}", frame.id.0);
            let limit = actor.config.frame_bytes + FRAME_SLACK_BYTES;
            ensure!(frame.body.len() <= limit as usize, "a frame of {} bytes, more than {limit}", frame.body.len());
            if actor.awaited.remove(&frame.id) {
                actor.unconfirmed.insert(frame.id);
            }
            actor.outstanding.insert(frame.id);
            actor.published.push((kind(&frame.route), frame.body.clone()));
            let (label, cluster) = (actor.label.clone(), actor.config.cluster.clone());
            if trace::is_on() {
                let (at, summary) = (self.now.since_ms(START_TIME), trace::summarize(&frame.body, &cluster));
                eprintln!("{at:>8} {label} sends {:?} to {:?}: {summary}", frame.id, frame.route);
            }
            let (messages, outcome) = self.broker.publish(id, &label, &cluster, frame, self.now);
            for message in messages {
                self.send(message, 0);
            }
            if let Some(outcome) = outcome {
                let due = self.now.plus_ms(self.latency_ms());
                self.push(due, VirtualClusterEvent::Receipt(id, Receipt { id: frame.id, verdict: outcome }));
            }
        }
        let actor = &mut self.actors[id.0];
        actor.next_tick = effects.next_tick;
        actor.quiet = effects.quiet;
        ensure!(
            !effects.quiet || (actor.awaited.is_empty() && actor.unconfirmed.is_empty()),
            "{} says that it is quiet while writes are unsettled",
            actor.label
        );
        let serves_now = effects.serve_anyone && !actor.serves_anyone;
        actor.serves_anyone = effects.serve_anyone;
        if effects.started_anew {
            self.requeue(id);
        }
        let taken = &mut self.actors[id.0].unacknowledged;
        while taken.pop_front_if(|(number, _)| *number <= effects.done_with).is_some() {}
        if serves_now {
            self.wake_waiting();
        }
        if effects.replay {
            let log = self.broker.log(&self.actors[id.0].config.cluster).to_vec();
            self.call(id, |instance, now| instance.replay(now, &log, true))?;
        }
        Ok(())
    }

    /// Starts or extends the period during which an actor runs, receiving frames and ticks.
    pub fn wake(&mut self, id: ActorId, awake_period_ms: Option<u64>) -> Result<Effects> {
        let now = self.now;
        let actor = &mut self.actors[id.0];
        actor.phase = ActorPhase::Awake;
        actor.awake_period_ms = awake_period_ms;
        actor.renew = if awake_period_ms.is_none() { now.plus_ms(AWAKE_PERIOD_MS / 2) } else { Timestamp(u64::MAX) };
        self.broker.expire(now);
        let actor = &self.actors[id.0];
        self.broker.declare(&actor.config.cluster, &actor.name, actor.inbox_bytes, actor.config.retention_ms);
        // Retry delivering the messages that had no consumer, since this replica may now consume
        // them.
        self.wake_waiting();
        self.call(id, |instance, now| instance.wake(now, now.plus_ms(awake_period_ms.unwrap_or(AWAKE_PERIOD_MS))))
    }

    /// Moves an actor out of the awake phase, so that it receives no more frames or ticks.
    pub fn deactivate(&mut self, id: ActorId, phase: ActorPhase) {
        let now = self.now;
        let actor = &mut self.actors[id.0];
        actor.phase = phase;
        actor.serves_anyone = false;
        self.broker.abandon(&actor.config.cluster, &actor.name, now);
        self.requeue(id);
    }

    /// Puts the deltas that a replica took for merging, but did not acknowledge, back on the
    /// `combiner` queue. The queue's next consumer then merges and broadcasts them.
    fn requeue(&mut self, id: ActorId) {
        for (_, message) in std::mem::take(&mut self.actors[id.0].unacknowledged) {
            self.send(message, 0);
        }
    }

    /// Reports publish outcomes to an actor.
    pub fn report_receipts(&mut self, id: ActorId, receipts: &[Receipt]) -> Result<()> {
        for receipt in receipts {
            self.actors[id.0].outstanding.remove(&receipt.id);
            self.actors[id.0].unconfirmed.remove(&receipt.id);
            self.actors[id.0].outcomes.insert(receipt.id, receipt.verdict);
        }
        self.call(id, |instance, now| instance.settle(now, receipts)).map(|_| ())
    }

    /// Simulates a broken connection by reporting all of an actor's outstanding frames as failed.
    pub fn fail_outstanding(&mut self, id: ActorId) -> Result<()> {
        self.events.retain(|_, event| !matches!(event, VirtualClusterEvent::Receipt(target, _) if *target == id));
        let failed: Vec<_> = self.actors[id.0].outstanding.iter().copied().collect();
        if failed.is_empty() {
            return Ok(());
        }
        let receipts: Vec<_> = failed.into_iter().map(|id| Receipt { id, verdict: PublishOutcome::Failed }).collect();
        self.report_receipts(id, &receipts)
    }

    /// Sets the broker's fault mode. When the broker recovers, publishers receive the outcomes that
    /// it withheld.
    pub fn set_fault_mode(&mut self, mode: ScenarioBrokerMode) {
        let earlier = std::mem::replace(&mut self.broker.fault_mode, mode);
        if mode != ScenarioBrokerMode::Fine {
            return;
        }
        let outcome = match earlier {
            ScenarioBrokerMode::Fine | ScenarioBrokerMode::Refusing => return,
            ScenarioBrokerMode::Silent => PublishOutcome::Confirmed,
            ScenarioBrokerMode::Hanging => PublishOutcome::Failed,
        };
        let scheduled: BTreeSet<_> = (self.events.values())
            .filter_map(|event| {
                if let VirtualClusterEvent::Receipt(id, receipt) = event { Some((*id, receipt.id)) } else { None }
            })
            .collect();
        for at in 0..self.actors.len() {
            for id in self.actors[at].outstanding.clone() {
                if !scheduled.contains(&(ActorId(at), id)) {
                    self.push(
                        self.now.plus_ms(1),
                        VirtualClusterEvent::Receipt(ActorId(at), Receipt { id, verdict: outcome }),
                    );
                }
            }
        }
    }

    /// Schedules a message's arrival after the network latency plus `extra_ms`.
    pub fn send(&mut self, message: VirtualBrokerMessage, extra_ms: u64) {
        let due = self.now.plus_ms(self.latency_ms() + extra_ms);
        self.push(due, VirtualClusterEvent::Arrival(message));
    }

    /// Reverses the order of the queued and in-flight messages for an actor's inbox.
    pub fn reorder(&mut self, id: ActorId) {
        let actor = &self.actors[id.0];
        let (cluster, inbox) = (actor.config.cluster.clone(), BrokerQueue::SimulatedInbox(actor.name.clone()));
        self.broker.reverse(&cluster, &actor.name);
        let bound = |event: &VirtualClusterEvent| match event {
            VirtualClusterEvent::Arrival(message) => message.cluster == cluster && message.queue == inbox,
            VirtualClusterEvent::Receipt(..) => false,
        };
        let keys: Vec<_> = self.events.iter().filter(|(_, event)| bound(event)).map(|(key, _)| *key).collect();
        let mut events: Vec<_> = keys.iter().filter_map(|key| self.events.remove(key)).collect();
        events.reverse();
        self.events.extend(std::iter::zip(keys, events));
    }

    fn latency_ms(&mut self) -> u64 {
        if self.jitter { 1 + self.rng.below(20) } else { 1 }
    }

    fn push(&mut self, due: Timestamp, event: VirtualClusterEvent) {
        self.events_made += 1;
        self.events.insert((due, self.events_made), event);
    }

    fn wake_waiting(&mut self) {
        for message in std::mem::take(&mut self.waiting) {
            self.send(message, 0);
        }
    }

    /// Picks the replica that consumes `message`. A message for an inbox goes to the latest
    /// incarnation of the replica that owns the inbox.
    fn receiver(&mut self, message: &VirtualBrokerMessage) -> Option<ActorId> {
        let here = |actor: &Actor| actor.config.cluster == message.cluster;
        let candidates: Vec<usize> = match &message.queue {
            BrokerQueue::SimulatedInbox(name) => {
                let last = self.actors.iter().rposition(|actor| here(actor) && actor.name == *name);
                return last.map(ActorId);
            }
            BrokerQueue::Anyone => {
                let serves = |at: &usize| {
                    let actor = &self.actors[*at];
                    let awake = actor.phase == ActorPhase::Awake && actor.serves_anyone;
                    here(actor) && awake && self.broker.can_reach(&message.sender, &actor.label)
                };
                (0..self.actors.len()).filter(serves).collect()
            }
            BrokerQueue::Combiner => {
                let first = self.actors.iter().position(|actor| here(actor) && actor.phase == ActorPhase::Awake);
                return first.map(ActorId);
            }
        };
        if candidates.is_empty() {
            return None;
        }
        let turn = if self.jitter {
            usize::try_from(self.rng.below(candidates.len() as u64)).unwrap_or(0)
        } else {
            self.turns += 1;
            self.turns % candidates.len()
        };
        Some(ActorId(candidates[turn]))
    }

    fn arrive(&mut self, message: VirtualBrokerMessage) -> Result<()> {
        if message.expires.is_some_and(|expires| expires < self.now) {
            return Ok(());
        }
        let Some(id) = self.receiver(&message) else {
            if message.queue == BrokerQueue::Anyone || message.queue == BrokerQueue::Combiner {
                self.waiting.push(message);
            }
            return Ok(());
        };
        let label = self.actors[id.0].label.clone();
        match self.broker.delivery_effect(&message, &label) {
            DeliveryEffect::Arrives => {}
            DeliveryEffect::Lost => return Ok(()),
            DeliveryEffect::Twice(later_ms) => self.send(message.clone(), later_ms),
            DeliveryEffect::Late(late_ms) => {
                self.send(message, late_ms);
                return Ok(());
            }
            DeliveryEffect::Held => {
                self.broker.hold(message);
                return Ok(());
            }
        }
        match message.queue {
            BrokerQueue::SimulatedInbox(_) => self.broker.store(message),
            BrokerQueue::Anyone | BrokerQueue::Combiner => self.receive(id, vec![message])?,
        }
        Ok(())
    }

    fn receive(&mut self, id: ActorId, messages: Vec<VirtualBrokerMessage>) -> Result<()> {
        let label = self.actors[id.0].label.clone();
        let (frames, bytes) = self.delivered.entry(label.clone()).or_default();
        *frames += messages.len() as u64;
        *bytes += messages.iter().map(|message| message.body.len() as u64).sum::<u64>();
        for message in &messages {
            *self.delivered_ever.entry((label.clone(), message.sender.clone())).or_default() += 1;
        }
        if trace::is_on() {
            let at = self.now.since_ms(START_TIME);
            for message in &messages {
                let summary = trace::summarize(&message.body, &message.cluster);
                eprintln!("{at:>8} {label} receives of {} by {:?}: {summary}", message.sender, message.route);
            }
        }
        let bodies: Vec<Vec<u8>> = messages.iter().map(|message| message.body.to_vec()).collect();
        let actor = &mut self.actors[id.0];
        for message in messages {
            actor.received += 1;
            if message.queue == BrokerQueue::Combiner {
                actor.unacknowledged.push_back((actor.received, message));
            }
        }
        self.call(id, |instance, now| instance.receive(now, &bodies)).map(|_| ())
    }

    /// Delivers up to `limit` inbox messages to each awake actor. Returns whether any were
    /// delivered.
    fn drain(&mut self, limit: usize) -> Result<bool> {
        let mut any = false;
        for at in 0..self.actors.len() {
            let actor = &self.actors[at];
            if actor.phase != ActorPhase::Awake {
                continue;
            }
            let messages = self.broker.take(&actor.config.cluster, &actor.name, limit, self.now);
            if !messages.is_empty() {
                any = true;
                self.receive(ActorId(at), messages)?;
            }
        }
        Ok(any)
    }

    /// Returns the simulation time of an actor's next timer: a tick, or the `wake` call that keeps
    /// it running.
    fn due(&self, actor: &Actor) -> Option<Timestamp> {
        if actor.phase != ActorPhase::Awake {
            return None;
        }
        let tick = actor.next_tick.map(|tick| {
            let tick = Timestamp(tick.0.saturating_add_signed(-actor.clock_ms)).max(self.now);
            // Keep ticks at least 1 ms apart, so that time advances even if a tick requests another
            // at once.
            actor.ticked.map_or(tick, |ticked| tick.max(ticked.plus_ms(1)))
        });
        Some(tick.unwrap_or(actor.renew).min(actor.renew)).filter(|due| *due < Timestamp(u64::MAX))
    }

    /// Processes the next event if it is due by `until`, and returns whether there was one. With
    /// `one_by_one`, each `receive` call gets a single message.
    pub fn step(&mut self, until: Timestamp, one_by_one: bool) -> Result<bool> {
        if self.drain(if one_by_one { 1 } else { BATCH_MAX })? {
            return Ok(true);
        }
        let event = self.events.keys().next().map(|(due, _)| *due);
        let calls = self.actors.iter().enumerate();
        let call = calls.filter_map(|(at, actor)| self.due(actor).map(|due| (due, ActorId(at)))).min();
        let Some(next) = event.into_iter().chain(call.map(|(due, _)| due)).min().filter(|next| *next <= until) else {
            return Ok(false);
        };
        self.now = self.now.max(next);
        if event == Some(next) {
            let (_, event) = self.events.pop_first().context("there is an event")?;
            match event {
                VirtualClusterEvent::Arrival(message) => self.arrive(message)?,
                VirtualClusterEvent::Receipt(id, receipt) => match self.actors[id.0].phase {
                    ActorPhase::Awake | ActorPhase::Suspending => self.report_receipts(id, &[receipt])?,
                    ActorPhase::Frozen | ActorPhase::Dead => {}
                },
            }
        } else if let Some((_, id)) = call {
            if self.actors[id.0].renew <= self.now {
                self.wake(id, None)?;
            } else {
                self.actors[id.0].ticked = Some(self.now);
                self.call(id, |instance, now| instance.tick(now))?;
            }
        }
        Ok(true)
    }

    /// Processes all events up to `until`, and advances the clock to that time.
    pub fn run_until(&mut self, until: Timestamp) -> Result<()> {
        while self.step(until, false)? {}
        self.now = self.now.max(until);
        Ok(())
    }

    /// Returns whether no message is in flight and no response waits for an unsent frame. With
    /// `quiet`, every awake replica must also report that it has no pending work.
    pub fn is_idle(&self, quiet: bool) -> bool {
        let mut awake = self.actors.iter().filter(|actor| actor.phase == ActorPhase::Awake);
        let is_idle = |actor: &Actor| {
            let waits = self.broker.has_ready(&actor.config.cluster, &actor.name);
            !waits && actor.awaited.is_empty() && (actor.quiet || !quiet)
        };
        self.events.is_empty() && awake.all(is_idle)
    }

    /// Describes the work that is still pending, for use in a failure message.
    pub fn describe_pending(&self) -> String {
        let awake = self.actors.iter().filter(|actor| actor.phase == ActorPhase::Awake);
        let lines = awake.map(|actor| {
            format!(
                "{}: quiet {}, unsettled {}, awaited but not sent {:?}, next tick in {:?} ms",
                actor.label,
                actor.quiet,
                actor.outstanding.len(),
                actor.awaited,
                actor.next_tick.map(|tick| tick.since_ms(self.clock(actor.clock_ms)))
            )
        });
        let lines: Vec<_> = lines.collect();
        format!("{} events under way; {}", self.events.len(), lines.join("; "))
    }
}
