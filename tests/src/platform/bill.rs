//! Tracks what AWS would charge for the invocations on the emulated Lambda platform.

use std::time::Duration;

use serde::Serialize;

/// Usage counters since the platform started. An invocation is counted when it finishes.
///
/// AWS bills an invocation from its event until the runtime and all extensions poll for the next
/// event, rounded up to a millisecond. An environment's first invocation includes its
/// initialization (for all kinds of functions since August 2025). The time is multiplied by the
/// configured memory size, whether used or not. Throttled requests are free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LambdaUsage {
    /// The number of invocations.
    pub requests: u64,
    /// The number of invocations rejected because of the concurrency limit.
    pub throttled: u64,
    /// The number of invocations that returned an error or no response.
    pub errors: u64,
    /// The number of environments started.
    pub cold_starts: u64,
    /// The number of environments that the platform killed because of their age.
    pub reclaimed: u64,
    /// The number of environments that exited or failed to freeze.
    pub died: u64,
    /// The total initialization time of all cold starts, each rounded up to a millisecond. Included
    /// in `billed_ms`.
    pub init_ms: u64,
    /// The total billed duration in milliseconds.
    pub billed_ms: u64,
}

impl LambdaUsage {
    /// Records an invocation. `billed` includes `init`, which is zero for a warm start.
    pub(super) fn add(&mut self, init: Duration, billed: Duration) {
        self.requests += 1;
        self.init_ms += rounded_up_ms(init);
        self.billed_ms += rounded_up_ms(billed);
    }

    /// Returns the billed GiB-seconds for a function with `memory_mib` of memory.
    pub fn gb_s(&self, memory_mib: u32) -> f64 {
        self.billed_ms as f64 / 1e3 * f64::from(memory_mib) / 1_024.0
    }

    /// Returns the usage since the earlier snapshot `before`.
    pub fn since(&self, before: &Self) -> Self {
        Self {
            requests: self.requests - before.requests,
            throttled: self.throttled - before.throttled,
            errors: self.errors - before.errors,
            cold_starts: self.cold_starts - before.cold_starts,
            reclaimed: self.reclaimed - before.reclaimed,
            died: self.died - before.died,
            init_ms: self.init_ms - before.init_ms,
            billed_ms: self.billed_ms - before.billed_ms,
        }
    }
}

fn rounded_up_ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invocation_is_rounded_up_to_a_millisecond() {
        let mut bill = LambdaUsage::default();
        bill.add(Duration::ZERO, Duration::from_micros(1_001));
        bill.add(Duration::from_micros(500), Duration::from_millis(998));
        assert_eq!((bill.requests, bill.init_ms, bill.billed_ms), (2, 1, 1_000));
        assert!((bill.gb_s(256) - 0.25).abs() < 1e-9);
    }
}
