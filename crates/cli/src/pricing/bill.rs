//! Tracks the invocations and billed duration of a Lambda function.

use std::collections::BTreeMap;
use std::time::Duration;

use super::price::BillableUsage;

/// The accumulated Lambda usage of one target. Times are relative to the start of `dayfly keep`.
///
/// An invocation is billed from its request until the replica freezes, rounded up to a millisecond.
/// This includes the init phase of a cold start. Invocations rejected before they ran are free.
/// Those without a response are billed until the client gave up.
#[derive(Clone, Debug, Default)]
pub struct LambdaBill {
    /// Total number of invocations, including rejected ones.
    pub invocations: u64,
    /// Number of invocations that were throttled.
    pub throttled: u64,
    /// Number of invocations that failed for a reason other than throttling.
    pub failed: u64,
    /// Number of finished invocations that are billed.
    billed: u64,
    /// Total duration of the finished invocations, in milliseconds.
    billed_ms: u64,
    /// Start and expected end of each running invocation, by id. The end is `None` until the
    /// response arrives.
    running: BTreeMap<u64, (Duration, Option<Duration>)>,
}

impl LambdaBill {
    /// Records the start of invocation `id`.
    pub fn begun(&mut self, id: u64, now: Duration) {
        self.invocations += 1;
        self.running.insert(id, (now, None));
    }

    /// Records that invocation `id` has responded and will keep running until `until`.
    pub fn responded(&mut self, id: u64, until: Duration) {
        if let Some((_, end)) = self.running.get_mut(&id) {
            *end = Some(until);
        }
    }

    /// Finishes invocation `id`. It is billed until `now`, or until the end time that was passed to
    /// `responded` if that is earlier.
    pub fn ended(&mut self, id: u64, now: Duration) {
        if let Some((begun, end)) = self.running.remove(&id) {
            self.billed += 1;
            self.billed_ms += ceil_ms(end.map_or(now, |end| end.min(now)).saturating_sub(begun));
        }
    }

    /// Discards invocation `id`, which was rejected before it ran and is not billed.
    pub fn rejected(&mut self, id: u64) {
        self.running.remove(&id);
    }

    /// Finishes all invocations whose expected end time, as passed to `responded`, has been
    /// reached.
    pub fn settle(&mut self, now: Duration) {
        let over =
            |(id, (_, end)): (&u64, &(Duration, Option<Duration>))| end.is_some_and(|end| end <= now).then_some(*id);
        let over: Vec<u64> = self.running.iter().filter_map(over).collect();
        for id in over {
            self.ended(id, now);
        }
    }

    /// Returns the usage up to `now`, including running invocations, for a function with
    /// `memory_mib` of memory.
    pub fn used(&self, now: Duration, memory_mib: u32) -> BillableUsage {
        let running = self.running.values();
        let running_ms: u64 =
            running.map(|(begun, end)| ceil_ms(end.map_or(now, |end| end.min(now)).saturating_sub(*begun))).sum();
        BillableUsage {
            gb_s: (self.billed_ms + running_ms) as f64 / 1_000.0 * f64::from(memory_mib) / 1_024.0,
            requests: (self.billed + self.running.len() as u64) as f64,
        }
    }
}

/// Converts `time` to milliseconds, rounding up.
fn ceil_ms(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn invocation_is_billed_until_awake_period_ends() {
        let mut bill = LambdaBill::default();
        bill.begun(1, ms(1_000));
        assert_eq!(bill.used(ms(1_500), 1_024), BillableUsage { gb_s: 0.5, requests: 1.0 });
        bill.responded(1, ms(31_000));
        assert_eq!(bill.used(ms(11_000), 512), BillableUsage { gb_s: 5.0, requests: 1.0 });
        bill.settle(ms(40_000));
        assert_eq!(bill.used(ms(50_000), 128), BillableUsage { gb_s: 3.75, requests: 1.0 });
        // A rejected invocation is free. A failed one is billed for its duration, rounded up to 1
        // ms.
        bill.begun(2, ms(50_000));
        bill.rejected(2);
        bill.begun(3, ms(50_000));
        bill.ended(3, ms(50_099) + Duration::from_nanos(1));
        assert_eq!(bill.used(ms(60_000), 1_024), BillableUsage { gb_s: 30.1, requests: 2.0 });
        assert_eq!(bill.invocations, 3);
    }
}
