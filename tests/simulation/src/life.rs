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

use crate::chance::Chance;

/// The WIT exports of one started instance. An error means that the instance trapped, which is
/// always a bug.
pub trait Life {
    /// Returns the replica's name.
    fn name(&self) -> String;
    /// Returns the replica's incarnation number.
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

    /// Returns the native replica, for the `calls` and `leases` interfaces. `None` for a
    /// WebAssembly instance.
    fn replica(&mut self) -> Option<&mut Replica> {
        None
    }
}

/// The result of `start`: the instance and its first effects, or the replica's error message.
pub type Started = Result<(Box<dyn Life>, Effects), String>;

/// Creates replica instances of one implementation or version.
pub trait Maker: Send + Sync {
    /// Creates an instance and calls `lifecycle.start`. The instance draws all randomness from
    /// `rng`. The outer error means that the instance could not be created.
    fn start(&self, config: &Config, now: Timestamp, chance: Chance) -> Result<Started>;
}

/// Creates replicas that run the core natively.
pub struct CoreMaker;

/// Creates native replicas that periodically transfer their state to a fresh instance. This
/// recycling must be invisible to clients and peers.
#[derive(Default)]
pub struct MovingMaker {
    /// Number of times any of the replicas was recycled.
    pub moves: Arc<AtomicU64>,
}

struct CoreLife {
    replica: Replica,
    chance: Chance,
    moving: Option<Moving>,
}

/// The state needed to recycle an instance periodically.
struct Moving {
    config: Config,
    moves: Arc<AtomicU64>,
    ticks: u64,
    /// Whether the instance was recycled since the last save. Recycling resets the checkpoint
    /// version, so the next save must be a full one.
    has_just_moved: bool,
    holds_folding: bool,
}

/// Number of ticks between attempts to recycle an instance.
const TICKS_A_MOVE: u64 = 16;

impl Maker for CoreMaker {
    fn start(&self, config: &Config, now: Timestamp, chance: Chance) -> Result<Started> {
        Ok(CoreLife::start(config, now, chance, None))
    }
}

impl Maker for MovingMaker {
    fn start(&self, config: &Config, now: Timestamp, chance: Chance) -> Result<Started> {
        let moves = Arc::clone(&self.moves);
        let moving = Moving { config: config.clone(), moves, ticks: 0, has_just_moved: false, holds_folding: false };
        Ok(CoreLife::start(config, now, chance, Some(moving)))
    }
}

impl CoreLife {
    fn start(config: &Config, now: Timestamp, mut chance: Chance, moving: Option<Moving>) -> Started {
        let started = Replica::start(config.clone(), &mut Turn { now, chance: &mut || chance.number() });
        let (replica, effects) = started.map_err(|refusal| refusal.to_string())?;
        Ok((Box::new(Self { replica, chance, moving }), effects))
    }

    /// Transfers the replica to a fresh instance if recycling is due and no work is in progress.
    fn move_on(&mut self, now: Timestamp) -> Result<()> {
        let Self { replica, chance, moving: Some(moving) } = self else { return Ok(()) };
        moving.ticks += 1;
        if !moving.ticks.is_multiple_of(TICKS_A_MOVE) {
            return Ok(());
        }
        let Some(pieces) = replica.pack(now) else { return Ok(()) };
        let mut turn = Turn { now, chance: &mut || chance.number() };
        let unpacked = Replica::unpack(moving.config.clone(), &pieces, &mut turn);
        let (moved, _) = unpacked.map_err(|refusal| anyhow::anyhow!("cannot recycle the instance: {refusal}"))?;
        anyhow::ensure!(moved.store().root() == replica.store().root(), "recycling changed the state digest");
        *replica = moved;
        if moving.holds_folding {
            replica.hold_folding();
        }
        moving.has_just_moved = true;
        moving.moves.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn call<T>(&mut self, now: Timestamp, call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> T {
        let chance = &mut self.chance;
        call(&mut self.replica, &mut Turn { now, chance: &mut || chance.number() })
    }
}

impl Life for CoreLife {
    fn hold_folding(&mut self) -> Result<()> {
        self.moving.iter_mut().for_each(|moving| moving.holds_folding = true);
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
        self.move_on(now)?;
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
        let has_just_moved = self.moving.as_mut().is_some_and(|moving| std::mem::take(&mut moving.has_just_moved));
        Ok(self.replica.save(if has_just_moved { 0 } else { since }))
    }

    fn load(&mut self, now: Timestamp, chunk: &[u8]) -> Result<Result<Effects, String>> {
        Ok(self.call(now, |replica, turn| replica.load(chunk, turn)).map_err(|refusal| refusal.to_string()))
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
        Ok(set.map_err(|refusal| refusal.to_string()))
    }
}
