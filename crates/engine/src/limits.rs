//! What instances may use, and the engine that follows from it.

use std::fmt;

use wasmtime::{Config, Engine, InstanceAllocationStrategy, PoolingAllocationConfig};

use crate::runtime_error::RuntimeError;
#[cfg(feature = "compiler")]
use crate::target::Target;

/// What instances may use, and how many there may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How many instances may live at once: 1 to 100,000. Address space is set aside for all of them, memory is not.
    pub instances: u32,
    /// The most memory an instance may have, in bytes: 1 MiB to 4 GiB, rounded up to 64 KiB. [`Self::memory_for`]
    /// says how much a store needs. Instances times this must fit the address space: 64 TiB. Up to about 16,000
    /// instances, calls are a third faster, whatever this is: each then has all that a guest can address set aside.
    pub memory_bytes: u64,
    /// How long one call may run before its instance is lost, in milliseconds: 10 to 600,000. A call whose thread was
    /// not given the processor meanwhile has up to ten times as long. 0: as long as it likes, and all calls are a sixth faster,
    /// since nothing looks for the end of their time. That is for guests that are known to return.
    pub call_ms: u32,
}

impl Default for Limits {
    /// 1,000 instances, 256 MiB each, ten seconds a call: on a slow machine a call may take
    /// more than one where the state is large, and the instance that is lost then may be the last that is complete.
    fn default() -> Self {
        Self { instances: 1_000, memory_bytes: 256 << 20, call_ms: 10_000 }
    }
}

/// The size of a page of a guest's memory.
const PAGE_BYTES: u64 = 64 * 1024;
/// All instances' memories together: half of what a process can address on today's machines.
const ADDRESS_BYTES_MAX: u64 = 64 << 40;
/// All that a guest can name with a 32-bit address.
const ROOMY_SLOT_BYTES: u64 = 4 << 30;
/// What follows a roomy slot, so that an address with the usual constant offset stays within slot and guard.
const ROOMY_GUARD_BYTES: u64 = 32 << 20;
/// Core modules that one component may be made of. The adapter-free replica has one, and up to three shims of its
/// encoding.
const CORE_INSTANCES_PER_COMPONENT: u32 = 8;
/// Tables that one component may have: the module's own, and one of the shim.
const TABLES_PER_COMPONENT: u32 = 4;

/// What an instance needs however small its store is: for its code, and for the largest request.
const MEMORY_FLOOR_BYTES: u64 = 64 << 20;
/// Several times what deleting a mebibyte of small items with TTLs takes on a busy machine.
const CALL_MS_PER_MIB: u64 = 500;
const CALL_MS_MAX: u32 = 600_000;

/// The limits of the idempotency keys that callers choose, as in `wit/idempotency.wit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLimits {
    /// How long a key is kept, in milliseconds.
    pub window_ms: u64,
    /// How much memory the keys may take, in bytes. `None`: as much as the store.
    pub budget_bytes: Option<u64>,
}

impl Default for KeyLimits {
    fn default() -> Self {
        Self { window_ms: 24 * 3_600_000, budget_bytes: None }
    }
}

impl Limits {
    /// The memory limit for an instance with this store, as `wit/lifecycle.wit` asks for it. It
    /// covers the copies that the largest requests make, and is seldom used up.
    pub fn memory_for(store_bytes: u64, keys: KeyLimits) -> u64 {
        (7 * store_bytes + keys.budget_bytes.unwrap_or(store_bytes) + MEMORY_FLOOR_BYTES).min(ROOMY_SLOT_BYTES)
    }

    /// The limits for instances with this store. One call may delete a key that fills the store, so
    /// its time limit grows with the store.
    pub fn for_store(instances: u32, store_bytes: u64, keys: KeyLimits) -> Self {
        let call_ms = u32::try_from((store_bytes >> 20) * CALL_MS_PER_MIB).unwrap_or(u32::MAX);
        let call_ms = call_ms.clamp(Self::default().call_ms, CALL_MS_MAX);
        Self { instances, memory_bytes: Self::memory_for(store_bytes, keys), call_ms }
    }

    pub(crate) fn check(&self) -> Result<(), RuntimeError> {
        let within = [
            ("instances must be 1 to 100000", (1..=100_000).contains(&self.instances)),
            ("memory_bytes must be 1048576 to 4294967296", (1 << 20..=1 << 32).contains(&self.memory_bytes)),
            ("call_ms must be 0 or 10 to 600000", matches!(self.call_ms, 0 | 10..=CALL_MS_MAX)),
            (
                "instances times memory_bytes must be at most 64 TiB",
                u64::from(self.instances).saturating_mul(self.memory_rounded()) <= ADDRESS_BYTES_MAX,
            ),
        ];
        match within.into_iter().find(|(_, holds)| !holds) {
            Some((bound, _)) => Err(RuntimeError::Limits(bound)),
            None => Ok(()),
        }
    }

    pub(crate) fn memory_rounded(&self) -> u64 {
        self.memory_bytes.next_multiple_of(PAGE_BYTES)
    }

    /// How memories are laid out. It follows from the limits alone, not from the machine, since machine code depends on
    /// it: an artefact made in one place has to fit in another.
    pub(crate) fn layout(&self) -> Layout {
        let roomy = ROOMY_SLOT_BYTES + ROOMY_GUARD_BYTES;
        if u64::from(self.instances).saturating_mul(roomy) <= ADDRESS_BYTES_MAX {
            Layout { slot_bytes: ROOMY_SLOT_BYTES, guard_bytes: ROOMY_GUARD_BYTES }
        } else {
            Layout { slot_bytes: self.memory_rounded(), guard_bytes: 0 }
        }
    }

    /// The same for compiling, loading and running: an artefact fits only an engine of the same layout.
    fn config(&self) -> Config {
        let mut pool = PoolingAllocationConfig::new();
        pool.total_component_instances(self.instances)
            .total_core_instances(self.instances.saturating_mul(CORE_INSTANCES_PER_COMPONENT))
            .max_core_instances_per_component(CORE_INSTANCES_PER_COMPONENT)
            .total_memories(self.instances)
            .max_memories_per_component(1)
            .total_tables(self.instances.saturating_mul(TABLES_PER_COMPONENT))
            .max_tables_per_component(TABLES_PER_COMPONENT)
            .max_memory_size(self.memory_rounded() as usize)
            // A dead instance's memory goes back to the system at once.
            .linear_memory_keep_resident(0)
            .table_keep_resident(0);
        let layout = self.layout();
        let mut config = Config::new();
        config
            .allocation_strategy(InstanceAllocationStrategy::Pooling(pool))
            .memory_reservation(layout.slot_bytes)
            .memory_guard_size(layout.guard_bytes)
            .memory_may_move(false)
            .guard_before_linear_memory(false)
            .epoch_interruption(self.call_ms > 0)
            // The replica has no asynchronous functions. Off it is in a build without the feature that the tests of Spin
            // have wasmtime built with, and machine code depends on it: an artefact made in one has to fit the other.
            // Nor does a call then pay for tasks that it does not have.
            .concurrency_support(false)
            .wasm_backtrace_max_frames(std::num::NonZeroUsize::new(8));
        config
    }

    /// An engine that runs artefacts.
    pub(crate) fn engine(&self) -> Result<Engine, RuntimeError> {
        engine(&self.config())
    }

    /// An engine that compiles.
    #[cfg(feature = "compiler")]
    pub(crate) fn compiler(&self, target: Target) -> Result<Engine, RuntimeError> {
        let mut config = self.config();
        config.cranelift_opt_level(wasmtime::OptLevel::Speed);
        target.apply(&mut config)?;
        engine(&config)
    }
}

fn engine(config: &Config) -> Result<Engine, RuntimeError> {
    Engine::new(config).map_err(|error| RuntimeError::Engine(format!("{error:#}")))
}

/// The address space of one memory, in bytes. How much of it may be used is bounded by [`Limits::memory_bytes`] alone.
///
/// Where a slot holds all that a guest can address, no access needs a check of bounds: what is beyond the memory faults.
/// Where so many slots do not fit, a slot is as large as the memory may grow, and each access is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    slot_bytes: u64,
    guard_bytes: u64,
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slots of {} bytes with guards of {}", self.slot_bytes, self.guard_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In a build of all hosts together wasmtime has concurrency, which the function's own build has not.
    #[test]
    fn machine_code_fits_builds_without_concurrency() {
        let engine = Limits::default().engine().expect("there is room");
        assert!(!engine.get_concurrency_support());
    }
}
