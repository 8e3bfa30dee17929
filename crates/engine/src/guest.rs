//! The host's side of an instance: what it sees of the world, and what it may use.

use std::time::Duration;

use wasmtime::{ResourceLimiter, StoreContextMut, UpdateDeadline};

use crate::limits::Limits;
use crate::lost::{Cause, Lost};
use crate::stopwatch::{TICK, thread_time};
use crate::world::World;

/// What belongs to one instance on the host's side.
pub(crate) struct Guest {
    pub(crate) world: Box<dyn World>,
    limits: Limits,
    /// The thread's processor time at the call's first deadline, which comes within a tick of its beginning. Asking for
    /// it costs a system call, which calls that are over by then, nearly all of them, are spared.
    began: Began,
    /// How often the call that runs was given more time.
    extensions: u32,
    overran: bool,
    /// The size that the call that runs was last refused.
    refused_bytes: Option<usize>,
    /// The size of its memory as last granted; memories only grow.
    pub(crate) memory_bytes: usize,
}

/// Since when a call is watched.
#[derive(Clone, Copy, Debug)]
enum Began {
    /// Its first deadline has not come.
    Unwatched,
    /// Since this processor time of the thread; none where the system does not tell.
    At(Option<Duration>),
}

/// A call whose thread did not get the processor is given this many times the limit at most.
const EXTENSIONS_MAX: u32 = 9;

impl Guest {
    pub(crate) fn new(world: Box<dyn World>, limits: Limits) -> Self {
        Self {
            world,
            limits,
            began: Began::Unwatched,
            extensions: 0,
            overran: false,
            refused_bytes: None,
            memory_bytes: 0,
        }
    }

    /// A call begins: what happened in the last one does not count any more.
    pub(crate) fn begin_call(&mut self) {
        self.began = Began::Unwatched;
        self.extensions = 0;
        self.refused_bytes = None;
    }

    /// What an error of the engine means.
    pub(crate) fn diagnose(&self, error: &wasmtime::Error) -> Lost {
        let (cause, detail) = match self.refused_bytes {
            _ if self.overran => (Cause::Overran, format!("it ran for more than {} ms", self.limits.call_ms)),
            Some(bytes) => {
                let most = self.limits.memory_rounded();
                (Cause::OutOfMemory, format!("it requested {bytes} bytes, but the limit is {most}"))
            }
            None => (Cause::Trapped, format!("{error:#}")),
        };
        Lost { cause, detail }
    }

    /// How many ticks of the epoch make the limit of a call, counted from a tick.
    fn call_ticks(&self) -> u64 {
        u64::from(self.limits.call_ms).div_ceil(TICK.as_millis() as u64)
    }

    /// The deadline has come. The first begins the watch; at the others, stop the guest, unless it was the system that
    /// kept its thread from running.
    pub(crate) fn on_deadline(mut store: StoreContextMut<'_, Guest>) -> wasmtime::Result<UpdateDeadline> {
        let guest = store.data_mut();
        let limit = Duration::from_millis(guest.limits.call_ms.into());
        let now = thread_time();
        let Began::At(began) = guest.began else {
            guest.began = Began::At(now);
            return Ok(UpdateDeadline::Continue(guest.call_ticks()));
        };
        let used = match (began, now) {
            (Some(began), Some(now)) => now.saturating_sub(began),
            _ => limit,
        };
        if used < limit.mul_f32(0.8) && guest.extensions < EXTENSIONS_MAX {
            guest.extensions += 1;
            return Ok(UpdateDeadline::Continue(guest.call_ticks()));
        }
        guest.overran = true;
        Err(wasmtime::Error::msg(format!("it ran for more than {} ms", guest.limits.call_ms)))
    }
}

impl ResourceLimiter for Guest {
    fn memory_growing(&mut self, _current: usize, desired: usize, _max: Option<usize>) -> wasmtime::Result<bool> {
        let granted = desired as u64 <= self.limits.memory_rounded();
        if granted {
            self.memory_bytes = desired;
        } else {
            self.refused_bytes = Some(desired);
        }
        Ok(granted)
    }

    fn table_growing(&mut self, current: usize, desired: usize, _max: Option<usize>) -> wasmtime::Result<bool> {
        // Tables hold the guest's functions, and none makes functions as it runs.
        Ok(desired <= current.max(TABLE_ELEMENTS_MAX))
    }
}

/// The most elements a guest's table may have.
const TABLE_ELEMENTS_MAX: usize = 20_000;
