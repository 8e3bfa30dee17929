//! Host-side state of a component instance: its clock and RNG, and the enforcement of its time and
//! memory limits.

use std::time::Duration;

use wasmtime::{ResourceLimiter, StoreHookState, UpdateDeadline};

use crate::limits::Limits;
use crate::lost::{Cause, Lost};
use crate::stopwatch::{TICK, thread_time};
use crate::world::World;

/// The data in the wasmtime store of one instance.
pub struct InstanceData {
    pub(crate) world: Box<dyn World>,
    limits: Limits,
    /// The thread's CPU time shortly after the current call began. It is read at the first wasmtime
    /// epoch interruption, at most one timer tick into the call, so that most calls finish without
    /// paying for that system call.
    began: CallStart,
    /// Number of times that the current call's deadline was extended.
    extensions: u32,
    overran: bool,
    pub(crate) has_time_limit: bool,
    /// The memory size in bytes that the current call last requested and was denied.
    refused_bytes: Option<usize>,
    /// Current size of the instance's memory in bytes. It never shrinks.
    pub(crate) memory_bytes: usize,
}

/// The starting point for measuring the CPU time of a call.
#[derive(Clone, Copy, Debug)]
enum CallStart {
    /// The call has not reached its first epoch deadline yet.
    Unmeasured,
    /// The thread's CPU time at the first deadline, or `None` if the platform does not report it.
    At(Option<Duration>),
}

/// Maximum number of deadline extensions for a call whose thread was starved of CPU time.
const EXTENSIONS_MAX: u32 = 9;

impl InstanceData {
    pub(crate) fn new(world: Box<dyn World>, limits: Limits) -> Self {
        Self {
            world,
            limits,
            began: CallStart::Unmeasured,
            extensions: 0,
            overran: false,
            has_time_limit: true,
            refused_bytes: None,
            memory_bytes: 0,
        }
    }

    /// Resets the per-call state before a new call.
    pub(crate) fn begin_call(&mut self) {
        self.began = CallStart::Unmeasured;
        self.extensions = 0;
        self.refused_bytes = None;
    }

    /// Classifies a wasmtime error as a timeout, an out-of-memory condition or a trap.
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

    /// Returns the time limit of a call in epoch ticks.
    fn call_ticks(&self) -> u64 {
        u64::from(self.limits.call_ms).div_ceil(TICK.as_millis() as u64)
    }

    /// Handles a wasmtime epoch interruption. The first one in a call starts measuring CPU time. A
    /// later one aborts the call for exceeding its time limit, unless the thread was starved of CPU
    /// time.
    pub(crate) fn on_deadline(mut store: StoreHookState<'_, InstanceData>) -> wasmtime::Result<UpdateDeadline> {
        let guest = store.data_mut();
        let limit = Duration::from_millis(guest.limits.call_ms.into());
        let now = thread_time();
        let CallStart::At(began) = guest.began else {
            guest.began = CallStart::At(now);
            return Ok(UpdateDeadline::Continue(guest.call_ticks()));
        };
        let used = match (began, now) {
            (Some(began), Some(now)) => now.saturating_sub(began),
            _ => limit,
        };
        if !guest.has_time_limit {
            return Ok(UpdateDeadline::Continue(guest.call_ticks()));
        }
        if used < limit.mul_f32(0.8) && guest.extensions < EXTENSIONS_MAX {
            guest.extensions += 1;
            return Ok(UpdateDeadline::Continue(guest.call_ticks()));
        }
        guest.overran = true;
        Err(wasmtime::Error::msg(format!("it ran for more than {} ms", guest.limits.call_ms)))
    }
}

impl ResourceLimiter for InstanceData {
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
        // Tables only hold function references, and the guest creates no functions at run time, so
        // a fixed cap suffices.
        Ok(desired <= current.max(TABLE_ELEMENTS_MAX))
    }
}

/// Maximum number of elements in a guest's table.
const TABLE_ELEMENTS_MAX: usize = 20_000;
