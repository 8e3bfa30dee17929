//! One live replica as a runner with virtual time drives it: the calls of wit/, with the time as an argument.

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

/// The calls of wit/ on one instance, after its `start`. An error means that the instance trapped, which no call may do.
pub trait Life {
    /// The replica's name.
    fn name(&self) -> String;
    /// Its incarnation.
    fn incarnation(&self) -> u64;
    /// `lifecycle.wake`.
    fn wake(&mut self, now: Timestamp, awake_until: Timestamp) -> Result<Effects>;
    /// `lifecycle.tick`.
    fn tick(&mut self, now: Timestamp) -> Result<Effects>;
    /// `lifecycle.suspend`.
    fn suspend(&mut self, now: Timestamp) -> Result<Effects>;
    /// `lifecycle.leave`.
    fn leave(&mut self, now: Timestamp) -> Result<Effects>;
    /// `inbox.receive`.
    fn receive(&mut self, now: Timestamp, bodies: &[Vec<u8>]) -> Result<Effects>;
    /// `outbox.settle`.
    fn settle(&mut self, now: Timestamp, receipts: &[Receipt]) -> Result<Effects>;
    /// `api.invoke`.
    fn invoke(&mut self, now: Timestamp, request: &Request) -> Result<Response>;
    /// `checkpoint.save`.
    fn save(&mut self, now: Timestamp, since: u64) -> Result<Saved>;
    /// `checkpoint.load`; the inner error is the part's refusal.
    fn load(&mut self, now: Timestamp, chunk: &[u8]) -> Result<Result<Effects, String>>;
    /// `checkpoint.replay`.
    fn replay(&mut self, now: Timestamp, bodies: &[Vec<u8>], end: bool) -> Result<Effects>;

    /// `overlay.set-neighbours`; the inner error is the refusal.
    fn set_neighbours(
        &mut self,
        now: Timestamp,
        neighbours: &[String],
        interval_ms: u32,
    ) -> Result<Result<Effects, String>>;

    /// `folding.hold`.
    fn hold_folding(&mut self) -> Result<()>;

    /// Reports a new connection to the broker, if the instance supports that.
    fn reconnected(&mut self) {
        if let Some(replica) = self.replica() {
            replica.reconnected();
        }
    }

    /// The replica's state, where there is a way to look into it.
    fn store(&self) -> Option<&Store> {
        None
    }

    /// The replica itself, likewise: for `calls` and `leases`.
    fn replica(&mut self) -> Option<&mut Replica> {
        None
    }
}

/// What `start` gives: an instance with its first effects, or the refusal.
pub type Started = Result<(Box<dyn Life>, Effects), String>;

/// Makes instances of one kind.
pub trait Maker: Send + Sync {
    /// `lifecycle.start` on a new instance, whose randomness all comes of `chance`. The outer error means that there is
    /// no instance to be had.
    fn start(&self, config: &Config, now: Timestamp, chance: Chance) -> Result<Started>;
}

/// Makes instances of the core alone.
pub struct CoreMaker;

/// The same, whose replicas move to a fresh instance now and then: nobody is to notice.
#[derive(Default)]
pub struct MovingMaker {
    /// How often they did.
    pub moves: Arc<AtomicU64>,
}

struct CoreLife {
    replica: Replica,
    chance: Chance,
    moving: Option<Moving>,
}

/// What it takes to move.
struct Moving {
    config: Config,
    moves: Arc<AtomicU64>,
    ticks: u64,
    /// It has not been saved since: its versions have begun anew.
    has_just_moved: bool,
    holds_folding: bool,
}

/// A replica tries to move at every so many ticks.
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

    /// Goes on in a fresh instance if it is time, and nothing is under way.
    fn move_on(&mut self, now: Timestamp) -> Result<()> {
        let Self { replica, chance, moving: Some(moving) } = self else { return Ok(()) };
        moving.ticks += 1;
        if !moving.ticks.is_multiple_of(TICKS_A_MOVE) {
            return Ok(());
        }
        let Some(pieces) = replica.pack(now) else { return Ok(()) };
        let mut turn = Turn { now, chance: &mut || chance.number() };
        let unpacked = Replica::unpack(moving.config.clone(), &pieces, &mut turn);
        let (moved, _) = unpacked.map_err(|refusal| anyhow::anyhow!("it cannot move: {refusal}"))?;
        anyhow::ensure!(moved.store().root() == replica.store().root(), "its state is another after it has moved");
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
