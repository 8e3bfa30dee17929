//! Calls from the simulated host into a replica. Each call is added to the trace and checked by the
//! oracle, and its effects are scheduled.

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Context, Result};
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, PublishOutcome, Receipt};
use dayfly_core::frame::Frame;
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};

use super::cluster::{SimCluster, SimEvent};
use super::node::{SimNode, SimNodeId, SimNodePhase};
use super::summary::summary;
use super::types::SimOperation;
use crate::contract::ContractChecker;
use crate::instance::SimInstance;
use crate::rng::SimRng;

/// The error of [`SimCluster::start`] if the replica rejects its configuration.
#[derive(Debug)]
pub struct StartRejected(pub String);

impl fmt::Display for StartRejected {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the replica failed to start: {}", self.0)
    }
}

impl std::error::Error for StartRejected {}

impl SimCluster<'_> {
    /// Starts a node whose clock is `offset_ms` ahead of simulation time. Does not wake it.
    pub fn start(&mut self, config: Config, offset_ms: i64) -> Result<SimNodeId> {
        let id = SimNodeId(self.nodes.len());
        let rng = SimRng::new(self.seed, &format!("node {}", id.0));
        let now = Timestamp(self.now.saturating_add_signed(offset_ms));
        self.trace.call(id.0, "start", now.0);
        let (mut instance, effects) = self.factory.start(&config, now, rng)?.map_err(StartRejected)?;
        if !self.plan.folds {
            instance.hold_folding()?;
        }
        let name = instance.name();
        self.log(|| format!("{name} starts as node {}, clock {offset_ms:+}", id.0));
        self.nodes.push(SimNode {
            name,
            instance,
            config,
            phase: SimNodePhase::Awake,
            is_leaving: false,
            offset_ms,
            period: 0,
            tick_at: None,
            timer_generation: 0,
            serve_anyone: false,
            quiet: false,
            outgoing: Default::default(),
            is_publishing: false,
            is_polling: false,
            outstanding: BTreeSet::new(),
            late_receipts: Vec::new(),
            received: 0,
            unacked_shares: Default::default(),
            is_detached: false,
            wants_replay: false,
            replaying: None,
            saved: 0,
            neighbours: Vec::new(),
            contract: ContractChecker::default(),
        });
        self.attach(id);
        if let Some(plan) = self.plan.bucket {
            self.start_bucket_host(id, plan)?;
        }
        if let Some(oracle) = &mut self.oracle {
            oracle.add_node();
        }
        self.apply_effects(id, &effects)?;
        Ok(id)
    }

    /// Runs `call` on a node at the node's local time, and records it in the trace under `name`.
    pub fn call<T>(
        &mut self,
        id: SimNodeId,
        name: &'static str,
        call: impl FnOnce(&mut dyn SimInstance, Timestamp) -> Result<T>,
    ) -> Result<T> {
        let now = self.now;
        let node = &mut self.nodes[id.0];
        let clock = node.clock(now);
        self.trace.call(id.0, name, clock.0);
        call(&mut *node.instance, clock).with_context(|| format!("{name} of {} at {now}", node.name))
    }

    /// Calls the node's native `Replica` directly, for methods that `SimInstance` lacks, and
    /// applies the returned effects.
    pub fn call_core(
        &mut self,
        id: SimNodeId,
        call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> Effects,
    ) -> Result<()> {
        let effects = self.with_core(id, call)?;
        self.apply_effects(id, &effects)
    }

    /// Calls the node's native `Replica` directly, without applying any effects.
    pub fn with_core<T>(&mut self, id: SimNodeId, call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> Result<T> {
        let (node, rng) = (&mut self.nodes[id.0], &mut self.rng);
        let mut turn = Turn { now: node.clock(self.now), chance: &mut || rng.number() };
        Ok(call(node.instance.replica().context("the instance is not a native replica")?, &mut turn))
    }

    /// Lets a node run until `awake_ms` from now, waking it if necessary.
    pub fn wake(&mut self, id: SimNodeId, awake_ms: u64) -> Result<Effects> {
        let until = self.node(id).clock(self.now).plus_ms(awake_ms);
        let node = &mut self.nodes[id.0];
        node.phase = SimNodePhase::Awake;
        node.period += 1;
        let period = node.period;
        let name = node.name.clone();
        self.attach(id);
        self.log(|| format!("{name} wakes for {awake_ms}"));
        let effects = self.call(id, "wake", |instance, now| instance.wake(now, until))?;
        let announced = (name, self.node(id).instance.incarnation());
        self.announced.entry(announced).or_default().insert(until.0);
        self.apply_effects(id, &effects)?;
        self.schedule(awake_ms, SimEvent::PeriodEnd(id, period));
        self.set_combining(id, true);
        self.schedule_poll(id);
        self.schedule_publish(id);
        Ok(effects)
    }

    /// Like [`Self::wake`], but renews the awake period whenever half of it has passed, as a
    /// long-running host does.
    pub fn keep_awake(&mut self, id: SimNodeId, awake_ms: u64) -> Result<Effects> {
        let effects = self.wake(id, awake_ms)?;
        self.schedule(awake_ms / 2, SimEvent::Renew(id, self.node(id).period, awake_ms));
        Ok(effects)
    }

    /// Calls `tick` on a node and applies the effects.
    pub fn tick(&mut self, id: SimNodeId) -> Result<Effects> {
        let effects = self.call(id, "tick", |instance, now| instance.tick(now))?;
        self.apply_effects(id, &effects)?;
        Ok(effects)
    }

    /// Notifies a node that it is about to be frozen. The node also stops consuming the `combiner`
    /// queue, so that another replica takes over.
    pub fn suspend(&mut self, id: SimNodeId) -> Result<()> {
        self.log(|| format!("{} is suspended", self.node(id).name));
        let effects = self.call(id, "suspend", |instance, now| instance.suspend(now))?;
        self.nodes[id.0].phase = SimNodePhase::Ending;
        self.nodes[id.0].period += 1;
        self.set_combining(id, false);
        self.apply_effects(id, &effects)
    }

    /// Begins the graceful shutdown of a node.
    pub fn leave(&mut self, id: SimNodeId) -> Result<()> {
        self.log(|| format!("{} leaves", self.node(id).name));
        let effects = self.call(id, "leave", |instance, now| instance.leave(now))?;
        let node = &mut self.nodes[id.0];
        node.phase = SimNodePhase::Ending;
        node.is_leaving = true;
        node.period += 1;
        self.set_combining(id, false);
        self.apply_effects(id, &effects)
    }

    /// Sets the peers to which a node sends deltas directly instead of broadcasting (its overlay
    /// neighbours). Fails if the replica rejects them.
    pub fn set_neighbours(&mut self, id: SimNodeId, names: &[String], interval_ms: u32) -> Result<()> {
        self.log(|| format!("{} gets the neighbours {names:?}", self.node(id).name));
        let set = self.call(id, "set-neighbours", |instance, now| instance.set_neighbours(now, names, interval_ms))?;
        let effects = set.map_err(|error| anyhow::anyhow!("the neighbours were rejected: {error}"))?;
        self.nodes[id.0].neighbours = names.to_vec();
        self.observe_reset(id, &effects);
        self.apply_observed_effects(id, &effects)
    }

    /// Delivers encoded frames to a node and to its model in the oracle.
    pub fn receive(&mut self, id: SimNodeId, bodies: &[Vec<u8>]) -> Result<()> {
        for body in bodies {
            self.log(|| format!("{} receives {}", self.node(id).name, summary(body, &self.plan.config.cluster)));
        }
        self.nodes[id.0].received += bodies.len() as u64;
        let effects = self.call(id, "receive", |instance, now| instance.receive(now, bodies))?;
        self.observe_reset(id, &effects);
        self.with_oracle(id, |oracle, call| oracle.received(call, bodies))?;
        self.apply_observed_effects(id, &effects)
    }

    /// Reports to a node which of its publishes succeeded, and acknowledges the writes in those
    /// frames to their clients.
    pub fn settle(&mut self, id: SimNodeId, receipts: &[Receipt]) -> Result<()> {
        let effects = self.call(id, "settle", |instance, now| instance.settle(now, receipts))?;
        if self.plan.checks_contract {
            self.nodes[id.0].contract.record_receipts(receipts);
        }
        self.observe_reset(id, &effects);
        if let Some(oracle) = &mut self.oracle {
            oracle.settled(id.0, receipts);
        }
        for receipt in receipts.iter().filter(|receipt| receipt.verdict == PublishOutcome::Confirmed) {
            self.acknowledge_clients(id, receipt.id);
            if let Some(confirmed) = &mut self.confirmed {
                confirmed.insert((id, receipt.id), self.now);
            }
        }
        self.apply_observed_effects(id, &effects)
    }

    /// Delivers frames from the broker log to a node. `end` marks the last batch.
    pub fn replay(&mut self, id: SimNodeId, bodies: &[Vec<u8>], end: bool) -> Result<()> {
        self.log(|| format!("{} reads {} messages of the log, end {end}", self.node(id).name, bodies.len()));
        let effects = self.call(id, "replay", |instance, now| instance.replay(now, bodies, end))?;
        // While it replays the log, a replica announces how long it will keep running, although
        // `wake` was not called. Record the announced time, because the simulation checks each
        // member's reported state against it.
        for frame in &effects.frames {
            let sender = Frame::decode(&frame.body, &self.plan.config.cluster).map(|frame| frame.sender);
            let sender = sender.map_err(|error| anyhow::anyhow!("the replica sent an invalid frame: {error:?}"))?;
            self.announced.entry((sender.name, sender.incarnation)).or_default().insert(sender.awake_until.0);
        }
        self.observe_reset(id, &effects);
        self.with_oracle(id, |oracle, call| oracle.replayed(call, bodies, end))?;
        self.apply_observed_effects(id, &effects)
    }

    /// Sends a request to a node and traces the response. The caller must apply the effects.
    pub fn invoke(&mut self, id: SimNodeId, request: &Request) -> Result<Response> {
        let request = &mut request.clone();
        if self.plan.accepts_incomplete {
            request.headers.push(("prefer".into(), "incomplete=accept".into()));
        }
        let response = self.call(id, "invoke", |instance, now| instance.invoke(now, request))?;
        self.trace.response(&response);
        if self.plan.checks_contract {
            self.nodes[id.0].contract.record_response(response.after);
        }
        Ok(response)
    }

    /// Sends a write request that encodes `operations` to a node. Returns the response and, if the
    /// oracle recorded a write, its index in the history.
    pub fn operate(
        &mut self,
        id: SimNodeId,
        request: &Request,
        operations: &[SimOperation],
    ) -> Result<(Response, Option<usize>)> {
        let response = self.invoke(id, request)?;
        self.observe_reset(id, &response.effects);
        let mut write = None;
        self.with_oracle(id, |oracle, call| {
            write = oracle.check_write(call, operations, &response)?;
            Ok(())
        })?;
        self.apply_observed_effects(id, &response.effects)?;
        Ok((response, write))
    }

    /// Sends a request to a node and applies the effects, without recording a write in the oracle.
    pub fn query(&mut self, id: SimNodeId, request: &Request) -> Result<Response> {
        let response = self.invoke(id, request)?;
        self.apply_effects(id, &response.effects)?;
        Ok(response)
    }

    /// Saves the pieces of the node's state that changed since its last save to the checkpoint that
    /// all nodes share.
    pub fn save(&mut self, id: SimNodeId) -> Result<()> {
        let since = self.node(id).saved;
        let saved = self.call(id, "save", |instance, now| instance.save(now, since))?;
        self.log(|| format!("{} saves {} parts", self.node(id).name, saved.parts.len()));
        self.nodes[id.0].saved = saved.version;
        for part in saved.parts {
            self.trace.bytes(part.key.as_bytes());
            self.trace.bytes(&part.chunk);
            if let Some(oracle) = &self.oracle {
                oracle.saved(&part.chunk)?;
            }
            self.checkpoint.entry(part.key).or_default().push(part.chunk);
        }
        Ok(())
    }

    /// Returns the parts of a full checkpoint of a node.
    pub fn save_whole(&mut self, id: SimNodeId) -> Result<Vec<Vec<u8>>> {
        let saved = self.call(id, "save", |instance, now| instance.save(now, 0))?;
        Ok(saved.parts.into_iter().map(|part| part.chunk).collect())
    }

    /// Loads one checkpoint part into a node.
    pub fn load(&mut self, id: SimNodeId, part: &[u8]) -> Result<()> {
        let loaded = self.call(id, "load", |instance, now| instance.load(now, part))?;
        let effects = loaded.map_err(|error| anyhow::anyhow!("a checkpoint part was rejected: {error}"))?;
        self.observe_reset(id, &effects);
        if let Some(oracle) = &mut self.oracle {
            oracle.loaded(id.0, part)?;
        }
        self.apply_observed_effects(id, &effects)
    }
}
