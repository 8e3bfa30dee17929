//! Resource limits for component instances, and the wasmtime configuration derived from them.

use std::fmt;

use wasmtime::{Config, Engine, InstanceAllocationStrategy, PoolingAllocationConfig};

use crate::runtime_error::RuntimeError;
#[cfg(feature = "compiler")]
use crate::target::Target;

/// Limits on the number of instances and on their memory and call duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of live instances, from 1 to 100,000. Address space is reserved for all of
    /// them, but memory is not.
    pub instances: u32,
    /// Maximum memory per instance in bytes, from 1 MiB to 4 GiB, rounded up to 64 KiB.
    /// [`Self::memory_for`] computes the value for a store size.
    ///
    /// The total for all instances must fit in 64 TiB of address space. With up to about 16,000
    /// instances, each gets a full 4 GiB reservation, which avoids bounds checks and makes calls a
    /// third faster.
    pub memory_bytes: u64,
    /// Time limit of one call in milliseconds, from 10 to 600,000. Exceeding it kills the instance.
    /// A call whose thread is starved of CPU time gets up to ten times as long.
    ///
    /// 0 disables the limit, which makes calls a sixth faster. Use it only for components that are
    /// known to return.
    pub call_ms: u32,
}

impl Default for Limits {
    /// Returns limits of 1,000 instances, 256 MiB each and 10 s per call. The time limit is
    /// generous because a call on a large state can exceed a second on a slow machine, and killing
    /// the instance could destroy the last full copy of the data.
    fn default() -> Self {
        Self { instances: 1_000, memory_bytes: 256 << 20, call_ms: 10_000 }
    }
}

/// Size of a WebAssembly memory page.
const PAGE_BYTES: u64 = 64 * 1024;
/// Address space available for all instance memories: half of what a process can address on current
/// machines.
const ADDRESS_BYTES_MAX: u64 = 64 << 40;
/// Size of a memory slot that covers the guest's whole 32-bit address space.
const FULL_SLOT_BYTES: u64 = 4 << 30;
/// Size of the guard region after a full-size slot, so that accesses with typical constant offsets
/// need no bounds check.
const FULL_GUARD_BYTES: u64 = 32 << 20;
/// Maximum core instances per component. The replica has one module, plus up to three shims added
/// by the component encoding.
const CORE_INSTANCES_PER_COMPONENT: u32 = 8;
/// Maximum WebAssembly tables per component. The replica's core module uses one, and so does the
/// shim module that the component encoding adds.
const TABLES_PER_COMPONENT: u32 = 4;

/// Memory that an instance needs regardless of its store size, for its code and the largest
/// request.
const MEMORY_FLOOR_BYTES: u64 = 64 << 20;
/// Call time allowed per MiB of store size. This is several times what deleting one MiB of small
/// items with TTLs takes on a busy machine.
const CALL_MS_PER_MIB: u64 = 500;
const CALL_MS_MAX: u32 = 600_000;

/// Limits on client-supplied idempotency keys, as defined in `wit/idempotency.wit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLimits {
    /// How long an idempotency key is remembered, in milliseconds.
    pub window_ms: u64,
    /// Memory budget for idempotency keys in bytes. `None` uses the size limit of the database.
    pub budget_bytes: Option<u64>,
}

impl Default for KeyLimits {
    fn default() -> Self {
        Self { window_ms: 24 * 3_600_000, budget_bytes: None }
    }
}

impl Limits {
    /// Returns the instance memory limit that `wit/lifecycle.wit` requires for a store of
    /// `store_bytes`. It includes the copies made by the largest requests, and is rarely reached.
    pub fn memory_for(store_bytes: u64, keys: KeyLimits) -> u64 {
        (7 * store_bytes + keys.budget_bytes.unwrap_or(store_bytes) + MEMORY_FLOOR_BYTES).min(FULL_SLOT_BYTES)
    }

    /// Returns limits suited to a database of up to `store_bytes`. The time limit per call grows
    /// with that size, because a single call may delete a key that holds nearly all of the data.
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

    /// Returns the memory layout. It depends only on the limits and not on the machine, because
    /// machine code is specific to a layout and precompiled components must be portable.
    pub(crate) fn layout(&self) -> MemoryLayout {
        let full_slot = FULL_SLOT_BYTES + FULL_GUARD_BYTES;
        if u64::from(self.instances).saturating_mul(full_slot) <= ADDRESS_BYTES_MAX {
            MemoryLayout { slot_bytes: FULL_SLOT_BYTES, guard_bytes: FULL_GUARD_BYTES }
        } else {
            MemoryLayout { slot_bytes: self.memory_rounded(), guard_bytes: 0 }
        }
    }

    /// Returns the wasmtime configuration shared by compiling and running, since precompiled code
    /// only loads into an engine with the same layout.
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
            // Return the memory of a dropped instance to the operating system immediately.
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
            // Disable wasmtime's async support, which the replica does not use and which slows down
            // every call. The setting affects machine code, and its default depends on a cargo
            // feature that only some builds enable. Setting it explicitly keeps precompiled code
            // compatible between builds.
            .concurrency_support(false)
            // A backtrace needs only function names. The offsets are an eighth of the file.
            .generate_address_map(false)
            .wasm_backtrace_max_frames(std::num::NonZeroUsize::new(8));
        config
    }

    /// Creates an engine for running precompiled components.
    pub(crate) fn engine(&self) -> Result<Engine, RuntimeError> {
        engine(&self.config())
    }

    /// Creates an engine that compiles for `target`.
    #[cfg(feature = "compiler")]
    pub(crate) fn compiler(&self, target: Target) -> Result<Engine, RuntimeError> {
        self.compiler_with(|config| target.apply(config))
    }

    /// Like [`Self::compiler`], for code that runs elsewhere. The engine needs no pool, which would
    /// reserve terabytes of address space.
    #[cfg(feature = "compiler")]
    pub(crate) fn precompiler(&self, target: Target) -> Result<Engine, RuntimeError> {
        self.compiler_with(|config| target.apply(config.allocation_strategy(InstanceAllocationStrategy::OnDemand)))
    }

    /// Creates an engine that compiles for the target that `set_target` configures.
    #[cfg(feature = "compiler")]
    pub(crate) fn compiler_with(
        &self,
        set_target: impl FnOnce(&mut Config) -> Result<(), RuntimeError>,
    ) -> Result<Engine, RuntimeError> {
        let mut config = self.config();
        config.cranelift_opt_level(wasmtime::OptLevel::Speed);
        set_target(&mut config)?;
        engine(&config)
    }
}

fn engine(config: &Config) -> Result<Engine, RuntimeError> {
    Engine::new(config).map_err(|error| RuntimeError::Engine(format!("{error:#}")))
}

/// The address space reserved for one instance's memory, in bytes. Only [`Limits::memory_bytes`]
/// limits how much of it can be used.
///
/// If a slot covers the guest's whole address space, out-of-bounds accesses fault and need no
/// explicit check. If that many full-size slots do not fit, each slot is as large as the memory
/// limit and every access is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLayout {
    slot_bytes: u64,
    guard_bytes: u64,
}

impl fmt::Display for MemoryLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "memory slots of {} bytes with guard regions of {} bytes", self.slot_bytes, self.guard_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Precompiled code must load in every build. A workspace build enables wasmtime's concurrency
    /// feature and the standalone Lambda build does not, so the engine must always turn it off.
    #[test]
    fn machine_code_fits_builds_without_concurrency() {
        let engine = Limits::default().engine().expect("the default limits fit the address space");
        assert!(!engine.get_concurrency_support());
    }
}
