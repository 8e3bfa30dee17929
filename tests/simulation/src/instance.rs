//! The interface through which the simulation drives one replica: the WIT exports, with virtual
//! time as an argument. Also implements that interface for the native core.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, Receipt};
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::{Replica, Saved};
use dayfly_core::store::Store;
use dayfly_core::time::{Timestamp, Turn};

use crate::rng::SimRng;

/// The WIT exports of one started instance. An error means that the instance trapped, which is
/// always a bug.
pub trait SimInstance {
    /// Returns the replica's name.
    fn name(&self) -> String;
    /// Returns the number that identifies the replica's current lifetime. It changes when the
    /// replica restarts or discards its state.
    fn incarnation(&self) -> u64;
    /// Calls the `lifecycle.wake` export.
    fn wake(&mut self, now: Timestamp, awake_until: Timestamp) -> Result<Effects>;
    /// Calls the `lifecycle.tick` export.
    fn tick(&mut self, now: Timestamp) -> Result<Effects>;
    /// Calls the `lifecycle.suspend` export.
    fn suspend(&mut self, now: Timestamp) -> Result<Effects>;
    /// Calls the `lifecycle.leave` export.
    fn leave(&mut self, now: Timestamp) -> Result<Effects>;
    /// Calls the `inbox.receive` export.
    fn receive(&mut self, now: Timestamp, bodies: &[Vec<u8>]) -> Result<Effects>;
    /// Calls the `outbox.settle` export.
    fn settle(&mut self, now: Timestamp, receipts: &[Receipt]) -> Result<Effects>;
    /// Calls the `api.invoke` export.
    fn invoke(&mut self, now: Timestamp, request: &Request) -> Result<Response>;
    /// Calls the `checkpoint.save` export.
    fn save(&mut self, now: Timestamp, since: u64) -> Result<Saved>;
    /// Calls the `checkpoint.load` export. The inner error means that the replica rejected the
    /// part.
    fn load(&mut self, now: Timestamp, chunk: &[u8]) -> Result<Result<Effects, String>>;
    /// Calls the `checkpoint.replay` export.
    fn replay(&mut self, now: Timestamp, bodies: &[Vec<u8>], end: bool) -> Result<Effects>;

    /// Calls the `overlay.set-neighbours` export. The inner error means that the replica rejected
    /// the arguments.
    fn set_neighbours(
        &mut self,
        now: Timestamp,
        neighbours: &[String],
        interval_ms: u32,
    ) -> Result<Result<Effects, String>>;

    /// Calls the `folding.hold` export, which disables folding.
    fn hold_folding(&mut self) -> Result<()>;

    /// Reports a new connection to the broker, if the instance supports that.
    fn reconnected(&mut self) {
        if let Some(replica) = self.replica() {
            replica.reconnected();
        }
    }

    /// Returns the replica's store, or `None` if it is inaccessible, as in a WebAssembly instance.
    fn store(&self) -> Option<&Store> {
        None
    }

    /// Returns the native replica, so that tests can call methods that this trait lacks. `None` for
    /// a WebAssembly instance.
    fn replica(&mut self) -> Option<&mut Replica> {
        None
    }
}

/// The result of `start`: the instance and its first effects, or the replica's error message.
pub type StartResult = Result<(Box<dyn SimInstance>, Effects), String>;

/// Creates replica instances of one implementation or version.
pub trait InstanceFactory: Send + Sync {
    /// Creates an instance and calls `lifecycle.start`. The instance draws all randomness from
    /// `rng`. The outer error means that the instance could not be created.
    fn start(&self, config: &Config, now: Timestamp, rng: SimRng) -> Result<StartResult>;
}

/// Creates replicas that run the core natively.
pub struct CoreFactory;

/// Creates native replicas that periodically transfer their state to a fresh instance. This
/// recycling must be invisible to clients and peers.
#[derive(Default)]
pub struct RecyclingFactory {
    /// Number of times any replica moved its state to a fresh instance.
    pub recycle_count: Arc<AtomicU64>,
}

struct NativeCoreInstance {
    replica: Replica,
    rng: SimRng,
    recycling: Option<PeriodicRecycling>,
}

/// The state needed to move a replica to a fresh instance periodically.
struct PeriodicRecycling {
    config: Config,
    recycle_count: Arc<AtomicU64>,
    ticks: u64,
    /// Whether the replica has moved to a fresh instance since the last save. The move resets the
    /// checkpoint version, so the next save must be a full one.
    was_just_recycled: bool,
    holds_folding: bool,
}

/// Number of timer ticks between attempts to move the replica to a fresh instance.
const TICKS_PER_RECYCLE: u64 = 16;

impl InstanceFactory for CoreFactory {
    fn start(&self, config: &Config, now: Timestamp, rng: SimRng) -> Result<StartResult> {
        Ok(NativeCoreInstance::start(config, now, rng, None))
    }
}

impl InstanceFactory for RecyclingFactory {
    fn start(&self, config: &Config, now: Timestamp, rng: SimRng) -> Result<StartResult> {
        let recycle_count = Arc::clone(&self.recycle_count);
        let recycling = PeriodicRecycling {
            config: config.clone(),
            recycle_count,
            ticks: 0,
            was_just_recycled: false,
            holds_folding: false,
        };
        Ok(NativeCoreInstance::start(config, now, rng, Some(recycling)))
    }
}

impl NativeCoreInstance {
    fn start(config: &Config, now: Timestamp, mut rng: SimRng, recycling: Option<PeriodicRecycling>) -> StartResult {
        let started = Replica::start(config.clone(), &mut Turn { now, chance: &mut || rng.number() });
        let (replica, effects) = started.map_err(|error| error.to_string())?;
        Ok((Box::new(Self { replica, rng, recycling }), effects))
    }

    /// Transfers the replica to a fresh instance if recycling is due and no work is in progress.
    fn recycle_if_due(&mut self, now: Timestamp) -> Result<()> {
        let Self { replica, rng, recycling: Some(recycling) } = self else { return Ok(()) };
        recycling.ticks += 1;
        if !recycling.ticks.is_multiple_of(TICKS_PER_RECYCLE) {
            return Ok(());
        }
        let Some(pieces) = replica.pack(now) else { return Ok(()) };
        let mut turn = Turn { now, chance: &mut || rng.number() };
        let unpacked = Replica::unpack(recycling.config.clone(), &pieces, &mut turn);
        let (recycled, _) = unpacked.map_err(|error| anyhow::anyhow!("cannot recycle the instance: {error}"))?;
        anyhow::ensure!(recycled.store().root() == replica.store().root(), "recycling changed the state digest");
        *replica = recycled;
        if recycling.holds_folding {
            replica.hold_folding();
        }
        recycling.was_just_recycled = true;
        recycling.recycle_count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn call<T>(&mut self, now: Timestamp, call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> T {
        let rng = &mut self.rng;
        call(&mut self.replica, &mut Turn { now, chance: &mut || rng.number() })
    }
}

impl SimInstance for NativeCoreInstance {
    fn hold_folding(&mut self) -> Result<()> {
        self.recycling.iter_mut().for_each(|recycling| recycling.holds_folding = true);
        self.replica.hold_folding();
        Ok(())
    }

    fn name(&self) -> String {
        self.replica.name().to_owned()
    }

    fn store(&self) -> Option<&Store> {
        Some(self.replica.store())
    }

    fn replica(&mut self) -> Option<&mut Replica> {
        Some(&mut self.replica)
    }

    fn incarnation(&self) -> u64 {
        self.replica.incarnation()
    }

    fn wake(&mut self, now: Timestamp, awake_until: Timestamp) -> Result<Effects> {
        Ok(self.call(now, |replica, turn| replica.wake(awake_until, turn)))
    }

    fn tick(&mut self, now: Timestamp) -> Result<Effects> {
        self.recycle_if_due(now)?;
        Ok(self.call(now, Replica::tick))
    }

    fn suspend(&mut self, now: Timestamp) -> Result<Effects> {
        Ok(self.call(now, Replica::suspend))
    }

    fn leave(&mut self, now: Timestamp) -> Result<Effects> {
        Ok(self.call(now, Replica::leave))
    }

    fn receive(&mut self, now: Timestamp, bodies: &[Vec<u8>]) -> Result<Effects> {
        Ok(self.call(now, |replica, turn| replica.receive(bodies, turn)))
    }

    fn settle(&mut self, now: Timestamp, receipts: &[Receipt]) -> Result<Effects> {
        Ok(self.call(now, |replica, turn| replica.settle(receipts, turn)))
    }

    fn invoke(&mut self, now: Timestamp, request: &Request) -> Result<Response> {
        Ok(self.call(now, |replica, turn| replica.invoke(request, turn)))
    }

    fn save(&mut self, _now: Timestamp, since: u64) -> Result<Saved> {
        let was_just_recycled =
            self.recycling.as_mut().is_some_and(|recycling| std::mem::take(&mut recycling.was_just_recycled));
        Ok(self.replica.save(if was_just_recycled { 0 } else { since }))
    }

    fn load(&mut self, now: Timestamp, chunk: &[u8]) -> Result<Result<Effects, String>> {
        Ok(self.call(now, |replica, turn| replica.load(chunk, turn)).map_err(|error| error.to_string()))
    }

    fn replay(&mut self, now: Timestamp, bodies: &[Vec<u8>], end: bool) -> Result<Effects> {
        Ok(self.call(now, |replica, turn| replica.replay(bodies, end, turn)))
    }

    fn set_neighbours(
        &mut self,
        now: Timestamp,
        neighbours: &[String],
        interval_ms: u32,
    ) -> Result<Result<Effects, String>> {
        let set = self.call(now, |replica, turn| replica.set_neighbours(neighbours, interval_ms, turn));
        Ok(set.map_err(|error| error.to_string()))
    }
}
