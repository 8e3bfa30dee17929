//! Billing for simulated functions, using the same accounting and prices as `dayfly keep`.

use std::collections::BTreeMap;

use dayfly_cli::pricing::{BillableUsage, FREE_GB_S, FREE_REQUESTS, LambdaArchitecture, LambdaBill, MONTH_S, Prices};
use serde::Serialize;

use crate::message::ModelNodeId;
use crate::scenario::{CpuArchitecture, Platform, PlatformKind};
use crate::virtual_time::VirtualMicros;

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct ModelCost {
    pub requests: f64,
    pub gb_s: f64,
    pub usd: f64,
    /// Cost in USD of 30 days at this rate, without the free tier.
    pub usd_a_month: f64,
    /// Cost in USD of 30 days at this rate, after deducting the monthly free tier.
    pub usd_a_month_beyond_free: f64,
    pub free_gb_s_share: f64,
    pub free_requests_share: f64,
}

/// Tracks billable usage. Only simulated serverless platforms are billed, not long-running
/// replicas.
#[derive(Clone, Debug)]
pub struct Account {
    bill: LambdaBill,
    memory_mib: u32,
    prices: Prices,
    is_billed: bool,
    /// For each awake replica, the id of the invocation in `bill` that is charged for its running
    /// time.
    periods: BTreeMap<ModelNodeId, u64>,
    next: u64,
    /// The time at which measurement began, and the usage up to then.
    since: (VirtualMicros, BillableUsage),
}

impl Account {
    pub fn new(platform: &Platform) -> Self {
        let architecture = match platform.processor {
            CpuArchitecture::Arm64 => LambdaArchitecture::Arm,
            CpuArchitecture::X86 => LambdaArchitecture::X86,
        };
        Self {
            bill: LambdaBill::default(),
            memory_mib: platform.memory_mib,
            prices: Prices::new(architecture, None, None),
            is_billed: platform.kind == PlatformKind::Functions,
            periods: BTreeMap::new(),
            next: 0,
            since: (VirtualMicros::ZERO, BillableUsage::default()),
        }
    }

    pub fn begin(&mut self, now: VirtualMicros) {
        self.since = (now, self.used(now));
    }

    /// Records an invocation. The one that wakes a replica is billed for the time until the replica
    /// freezes. Invocations that arrive in between pay only the per-request fee.
    pub fn invoked(&mut self, id: ModelNodeId, is_first: bool, now: VirtualMicros) {
        self.next += 1;
        self.bill.begun(self.next, now.into());
        if is_first && !self.periods.contains_key(&id) {
            self.periods.insert(id, self.next);
        } else {
            self.bill.ended(self.next, now.into());
        }
    }

    pub fn frozen(&mut self, id: ModelNodeId, at: VirtualMicros) {
        if let Some(period) = self.periods.remove(&id) {
            self.bill.ended(period, at.into());
        }
    }

    /// Returns the cost since measurement began, or `None` if the platform is not billed.
    pub fn cost(&self, now: VirtualMicros) -> Option<ModelCost> {
        let (since, before) = self.since;
        let used = self.used(now).plus(before.times(-1.0));
        let span = now - since;
        let month = used.times(if span == VirtualMicros::ZERO { 0.0 } else { MONTH_S / span.as_s() });
        self.is_billed.then(|| ModelCost {
            requests: used.requests,
            gb_s: used.gb_s,
            usd: self.prices.cost(used),
            usd_a_month: self.prices.cost(month),
            usd_a_month_beyond_free: self.prices.cost_beyond_free(month),
            free_gb_s_share: month.gb_s / FREE_GB_S,
            free_requests_share: month.requests / FREE_REQUESTS,
        })
    }

    fn used(&self, now: VirtualMicros) -> BillableUsage {
        self.bill.used(now.into(), self.memory_mib)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_is_billed_until_the_freeze() {
        let platform = Platform {
            kind: PlatformKind::Functions,
            memory_mib: 1_024,
            processor: CpuArchitecture::X86,
            ..Platform::default()
        };
        let mut account = Account::new(&platform);
        let id = ModelNodeId(0);
        account.invoked(id, true, VirtualMicros::from_s(1.0));
        account.invoked(id, false, VirtualMicros::from_s(2.0));
        account.frozen(id, VirtualMicros::from_s(31.0));
        account.frozen(id, VirtualMicros::from_s(32.0));
        let cost = account.cost(VirtualMicros::from_s(60.0)).expect("functions are billed");
        assert_eq!((cost.requests, cost.gb_s), (2.0, 30.0));
        // The measured minute used 30 GB-s and 2 requests. Over a month of 43,200 minutes, that is
        // 1,296,000 GB-s and 86,400 requests, of which only 896,000 GB-s exceed the free tier.
        assert_eq!(format!("{:.3} {:.3}", cost.usd_a_month, cost.usd_a_month_beyond_free), "21.617 14.933");
        // `begin` excludes all earlier usage.
        account.begin(VirtualMicros::from_s(60.0));
        assert_eq!(account.cost(VirtualMicros::from_s(120.0)).map(|cost| cost.usd_a_month), Some(0.0));
        assert_eq!(Account::new(&Platform::default()).cost(VirtualMicros::ZERO), None);
    }
}
