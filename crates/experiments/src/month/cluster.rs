//! The cluster of the `month` experiment: component instances connected by an in-memory broker.
//! Messages take at most 1 ms and are never lost.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{bail, ensure};
use dayfly_common::memory_broker::{BrokerOutcome, MemoryBroker, MemoryBrokerLimits, QueuedMessage, Route, Source};
use dayfly_engine::contract::{self, Config, Effects, Frame, Receipt, Request, Response};
use dayfly_engine::{Instance, Lost, Rng, Runtime, VirtualClock, VirtualWorld, default_config};
use serde_json::Value;

use crate::virtual_time::VirtualMicros;

/// The smallest broker log size that replicas accept. A small log is faster, because replicas read
/// all of it before each snapshot.
const LOG_BYTES: usize = 16 << 20;

/// A position in the cluster. When a replica is replaced, its successor takes the same slot.
pub type MonthSlot = u32;

pub struct MonthCluster {
    runtime: Runtime,
    clock: VirtualClock,
    rng: Rng,
    broker: MemoryBroker<Rc<str>, Rc<[u8]>>,
    replicas: BTreeMap<MonthSlot, MonthReplica>,
    /// Total size of all snapshots published so far.
    pub snapshot_bytes: usize,
}

struct MonthReplica {
    name: Rc<str>,
    instance: Instance,
    next_tick: Option<u64>,
}

impl MonthCluster {
    pub fn new(runtime: Runtime, seed: u64) -> Self {
        Self {
            runtime,
            clock: VirtualClock::at_ms(VirtualMicros::ZERO.wall_ms()),
            rng: Rng::new(seed),
            broker: MemoryBroker::new(MemoryBrokerLimits { log_bytes: LOG_BYTES, ..MemoryBrokerLimits::default() }),
            replicas: BTreeMap::new(),
            snapshot_bytes: 0,
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    pub fn is_occupied(&self, slot: MonthSlot) -> bool {
        self.replicas.contains_key(&slot)
    }

    pub fn instance(&mut self, slot: MonthSlot) -> &mut Instance {
        &mut self.hosted(slot).instance
    }

    /// Starts an empty replica in a free slot, without waking it.
    pub fn start(&mut self, slot: MonthSlot, folds: bool) -> anyhow::Result<()> {
        let mut instance = self.runtime.instantiate(VirtualWorld::new(self.clock.clone(), self.rng.next_u64()))?;
        if !folds {
            instance.hold_folding()?;
        }
        // Raise the store's size limit to 1 GiB, because the state may outgrow the default without
        // folding.
        let config = Config { store_bytes: 1 << 30, log_bytes: LOG_BYTES as u64, ..default_config("month") };
        let started = instance.start(&config)?;
        let name = Rc::from(started.name);
        self.broker.attach(&name, Duration::from_millis(config.retention_ms), self.now());
        self.replicas.insert(slot, MonthReplica { name, instance, next_tick: None });
        self.perform(slot, started.effects)
    }

    /// Stops the replica at index `slot`, either gracefully or by killing it. A killed replica's
    /// inbox remains until the broker deletes it as unused.
    pub fn stop(&mut self, slot: MonthSlot, is_graceful: bool) -> anyhow::Result<()> {
        let name = Rc::clone(&self.hosted(slot).name);
        if is_graceful {
            self.call(slot, Instance::leave)?;
            self.broker.delete(&name, self.now());
        } else {
            self.broker.detach(&name, self.now());
        }
        self.replicas.remove(&slot);
        Ok(())
    }

    pub fn get(&mut self, slot: MonthSlot, target: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&self.request(slot, "GET", target, "")?.body)?)
    }

    /// Sends a request and fails unless it succeeds. Any write is confirmed by the broker before
    /// this returns.
    pub fn request(&mut self, slot: MonthSlot, method: &str, target: &str, body: &str) -> anyhow::Result<Response> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let [method, path, query] = [method, path, query].map(str::to_owned);
        let request = Request { method, path, query, headers: Vec::new(), body: body.into() };
        let response = self.instance(slot).invoke(&request)?;
        ensure!(response.status < 300, "{target}: {} {}", response.status, String::from_utf8_lossy(&response.body));
        self.perform(slot, response.effects.clone())?;
        if response.after.is_some() {
            let effects = self.instance(slot).send_burst()?;
            self.perform(slot, effects)?;
        }
        Ok(response)
    }

    /// Delivers messages and fires timers until `end_ms`.
    pub fn run_until(&mut self, end_ms: u64) -> anyhow::Result<()> {
        let slots: Vec<MonthSlot> = self.replicas.keys().copied().collect();
        while self.now_ms() < end_ms {
            let next_tick = self.replicas.values().filter_map(|hosted| hosted.next_tick).min();
            let next_ms = if self.broker.ready().is_empty() { next_tick.unwrap_or(end_ms) } else { 0 };
            self.clock.set_ms(next_ms.clamp(self.now_ms() + 1, end_ms));
            slots.iter().try_for_each(|slot| self.turn(*slot))?;
        }
        Ok(())
    }

    fn turn(&mut self, slot: MonthSlot) -> anyhow::Result<()> {
        let name = Rc::clone(&self.hosted(slot).name);
        while let Some(delivery) = self.broker.take(&name, usize::MAX, self.now()) {
            self.call(slot, |instance| instance.receive(&[&delivery.message.body]))?;
            self.broker.acknowledge(&name, &[delivery.tag], self.now());
        }
        if self.replicas[&slot].next_tick.is_some_and(|at| at <= self.now_ms()) {
            self.call(slot, Instance::tick)?;
        }
        Ok(())
    }

    pub fn call(
        &mut self,
        slot: MonthSlot,
        call: impl FnOnce(&mut Instance) -> Result<Effects, Lost>,
    ) -> anyhow::Result<()> {
        let effects = call(self.instance(slot))?;
        self.perform(slot, effects)
    }

    pub fn perform(&mut self, slot: MonthSlot, effects: Effects) -> anyhow::Result<()> {
        self.hosted(slot).next_tick = effects.next_tick;
        for source in [Source::Anyone, Source::Combiner] {
            self.broker.serve(&self.replicas[&slot].name, source, effects.serve_anyone, self.now());
        }
        let receipts = effects.frames.into_iter().map(|frame| self.publish(frame)).collect::<Result<Vec<_>, _>>()?;
        if !receipts.is_empty() {
            self.call(slot, |instance| instance.settle(&receipts))?;
        } else if effects.replay {
            let log: Vec<_> = self.broker.log.read(self.broker.log.span()).cloned().collect();
            let bodies: Vec<&[u8]> = log.iter().map(Rc::as_ref).collect();
            self.call(slot, |instance| instance.replay(&bodies, true))?;
        }
        Ok(())
    }

    fn publish(&mut self, frame: Frame) -> anyhow::Result<Receipt> {
        let route = match frame.route {
            contract::Route::Everyone => Route::Everyone,
            contract::Route::One(name) => Route::One(name.into()),
            contract::Route::Anyone => Route::Anyone,
            contract::Route::Combiner => Route::Combiner,
            contract::Route::Log => {
                self.snapshot_bytes += frame.body.len();
                Route::Log
            }
        };
        let expires = frame.ttl_ms.map(|ttl_ms| self.now() + Duration::from_millis(ttl_ms.into()));
        let outcome =
            match self.broker.publish(&route, &QueuedMessage::new(frame.body.into(), expires), self.now(), |_| 1) {
                BrokerOutcome::Confirmed => contract::Verdict::Confirmed,
                BrokerOutcome::Unroutable => contract::Verdict::Unroutable,
                BrokerOutcome::Failed => bail!("a broker queue is full"),
            };
        Ok(Receipt { id: frame.id, verdict: outcome })
    }

    fn hosted(&mut self, slot: MonthSlot) -> &mut MonthReplica {
        self.replicas.get_mut(&slot).expect("the slot has a replica")
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms())
    }
}
