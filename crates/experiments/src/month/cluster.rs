//! The cluster of the `month` experiment: component instances connected by an in-memory broker.
//! Messages take at most 1 ms and are never lost.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{bail, ensure};
use dayfly_engine::contract::{self, Config, Effects, Frame, Receipt, Request, Response};
use dayfly_engine::{Chance, Instance, Lost, Runtime, VirtualClock, VirtualWorld, usual_config};
use dayfly_host::memory_broker::{Bounds, Broker, Message, Route, Source, Verdict};
use serde_json::Value;

use crate::moment::Moment;

/// The smallest broker log size that replicas accept. A small log is faster, because replicas read
/// all of it before each snapshot.
const LOG_BYTES: usize = 16 << 20;

/// Index of a cluster slot, which successive replicas occupy.
pub type Seat = u32;

pub struct Cluster {
    runtime: Runtime,
    clock: VirtualClock,
    chance: Chance,
    broker: Broker<Rc<str>, Rc<[u8]>>,
    replicas: BTreeMap<Seat, Hosted>,
    /// Total size of all snapshots published so far.
    pub snapshot_bytes: usize,
}

struct Hosted {
    name: Rc<str>,
    instance: Instance,
    next_tick: Option<u64>,
}

impl Cluster {
    pub fn new(runtime: Runtime, seed: u64) -> Self {
        Self {
            runtime,
            clock: VirtualClock::at_ms(Moment::ZERO.wall_ms()),
            chance: Chance::new(seed),
            broker: Broker::new(Bounds { log_bytes: LOG_BYTES, ..Bounds::default() }),
            replicas: BTreeMap::new(),
            snapshot_bytes: 0,
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    pub fn is_taken(&self, seat: Seat) -> bool {
        self.replicas.contains_key(&seat)
    }

    pub fn instance(&mut self, seat: Seat) -> &mut Instance {
        &mut self.hosted(seat).instance
    }

    /// Starts an empty replica in a free slot, without waking it.
    pub fn start(&mut self, seat: Seat, folds: bool) -> anyhow::Result<()> {
        let mut instance = self.runtime.instantiate(VirtualWorld::new(self.clock.clone(), self.chance.next_u64()))?;
        if !folds {
            instance.hold_folding()?;
        }
        // Without folding, the store may outgrow its default size limit.
        let config = Config { store_bytes: 1 << 30, log_bytes: LOG_BYTES as u64, ..usual_config("month") };
        let started = instance.start(&config)?;
        let name = Rc::from(started.name);
        self.broker.attach(&name, Duration::from_millis(config.retention_ms), self.now());
        self.replicas.insert(seat, Hosted { name, instance, next_tick: None });
        self.perform(seat, started.effects)
    }

    /// Stops the replica in a slot, either gracefully or by killing it. A killed replica's inbox
    /// remains until the retention expires.
    pub fn end(&mut self, seat: Seat, is_orderly: bool) -> anyhow::Result<()> {
        let name = Rc::clone(&self.hosted(seat).name);
        if is_orderly {
            self.call(seat, Instance::leave)?;
            self.broker.delete(&name, self.now());
        } else {
            self.broker.detach(&name, self.now());
        }
        self.replicas.remove(&seat);
        Ok(())
    }

    pub fn get(&mut self, seat: Seat, target: &str) -> anyhow::Result<Value> {
        Ok(serde_json::from_slice(&self.request(seat, "GET", target, "")?.body)?)
    }

    /// Sends a request and fails unless it succeeds. Any write is confirmed by the broker before
    /// this returns.
    pub fn request(&mut self, seat: Seat, method: &str, target: &str, body: &str) -> anyhow::Result<Response> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let [method, path, query] = [method, path, query].map(str::to_owned);
        let request = Request { method, path, query, headers: Vec::new(), body: body.into() };
        let response = self.instance(seat).invoke(&request)?;
        ensure!(response.status < 300, "{target}: {} {}", response.status, String::from_utf8_lossy(&response.body));
        self.perform(seat, response.effects.clone())?;
        if response.after.is_some()
            && let Some(effects) = self.instance(seat).send_burst()?
        {
            self.perform(seat, effects)?;
        }
        Ok(response)
    }

    /// Delivers messages and fires timers until `end_ms`.
    pub fn run_until(&mut self, end_ms: u64) -> anyhow::Result<()> {
        let seats: Vec<Seat> = self.replicas.keys().copied().collect();
        while self.now_ms() < end_ms {
            let next_tick = self.replicas.values().filter_map(|hosted| hosted.next_tick).min();
            let next_ms = if self.broker.ready().is_empty() { next_tick.unwrap_or(end_ms) } else { 0 };
            self.clock.set_ms(next_ms.clamp(self.now_ms() + 1, end_ms));
            seats.iter().try_for_each(|seat| self.turn(*seat))?;
        }
        Ok(())
    }

    fn turn(&mut self, seat: Seat) -> anyhow::Result<()> {
        let name = Rc::clone(&self.hosted(seat).name);
        while let Some(delivery) = self.broker.take(&name, usize::MAX, self.now()) {
            self.call(seat, |instance| instance.receive(&[&delivery.message.body]))?;
            self.broker.acknowledge(&name, &[delivery.tag], self.now());
        }
        if self.replicas[&seat].next_tick.is_some_and(|at| at <= self.now_ms()) {
            self.call(seat, Instance::tick)?;
        }
        Ok(())
    }

    pub fn call(
        &mut self,
        seat: Seat,
        call: impl FnOnce(&mut Instance) -> Result<Effects, Lost>,
    ) -> anyhow::Result<()> {
        let effects = call(self.instance(seat))?;
        self.perform(seat, effects)
    }

    pub fn perform(&mut self, seat: Seat, effects: Effects) -> anyhow::Result<()> {
        self.hosted(seat).next_tick = effects.next_tick;
        for source in [Source::Anyone, Source::Combiner] {
            self.broker.serve(&self.replicas[&seat].name, source, effects.serve_anyone, self.now());
        }
        let receipts = effects.frames.into_iter().map(|frame| self.publish(frame)).collect::<Result<Vec<_>, _>>()?;
        if !receipts.is_empty() {
            self.call(seat, |instance| instance.settle(&receipts))?;
        } else if effects.replay {
            let log: Vec<_> = self.broker.log.read(self.broker.log.span()).cloned().collect();
            let bodies: Vec<&[u8]> = log.iter().map(Rc::as_ref).collect();
            self.call(seat, |instance| instance.replay(&bodies, true))?;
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
        let verdict = match self.broker.publish(&route, &Message::new(frame.body.into(), expires), self.now(), |_| 1) {
            Verdict::Confirmed => contract::Verdict::Confirmed,
            Verdict::Unroutable => contract::Verdict::Unroutable,
            Verdict::Failed => bail!("a broker queue is full"),
        };
        Ok(Receipt { id: frame.id, verdict })
    }

    fn hosted(&mut self, seat: Seat) -> &mut Hosted {
        self.replicas.get_mut(&seat).expect("the slot has a replica")
    }

    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms())
    }
}
