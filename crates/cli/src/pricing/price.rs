//! AWS Lambda prices and cost calculation.
//!
//! The figures are the first-tier prices for us-east-1 as of November 2025
//! (aws.amazon.com/lambda/pricing), and apply to most regions. They exclude taxes, data transfer,
//! logs and the broker.

use clap::ValueEnum;

/// Price per GB-second on x86-64, in USD.
const X86_64_GB_S: f64 = 0.000_016_666_7;
/// Price per GB-second on arm64, in USD.
const ARM64_GB_S: f64 = 0.000_013_333_4;
/// Price per million requests, in USD.
const MILLION_REQUESTS: f64 = 0.20;
/// GB-seconds included in the monthly free tier.
pub const FREE_GB_S: f64 = 400_000.0;
/// Requests included in the monthly free tier.
pub const FREE_REQUESTS: f64 = 1_000_000.0;
/// Seconds in the 30-day month that monthly estimates assume.
pub const MONTH_S: f64 = 30.0 * 86_400.0;

/// The CPU architecture of a Lambda function, which determines its price.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LambdaArchitecture {
    /// x86-64.
    #[value(name = "x86-64")]
    X86,
    /// arm64.
    #[value(name = "arm64")]
    Arm,
}

/// The unit prices used for a cost estimate.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Prices {
    /// Price per GB-second, in USD.
    pub gb_s: f64,
    /// Price per million requests, in USD.
    pub million_requests: f64,
}

impl Prices {
    /// Returns the list prices for `architecture`, with optional overrides.
    pub fn new(architecture: LambdaArchitecture, gb_s: Option<f64>, million_requests: Option<f64>) -> Self {
        let listed = match architecture {
            LambdaArchitecture::X86 => X86_64_GB_S,
            LambdaArchitecture::Arm => ARM64_GB_S,
        };
        Self { gb_s: gb_s.unwrap_or(listed), million_requests: million_requests.unwrap_or(MILLION_REQUESTS) }
    }

    /// Returns the cost of `usage` in USD, ignoring the free tier.
    pub fn cost(&self, usage: BillableUsage) -> f64 {
        usage.gb_s * self.gb_s + usage.requests / 1e6 * self.million_requests
    }

    /// Returns the cost of one month's `usage` in USD, after subtracting the free tier.
    pub fn cost_beyond_free(&self, usage: BillableUsage) -> f64 {
        let beyond = BillableUsage {
            gb_s: (usage.gb_s - FREE_GB_S).max(0.0),
            requests: (usage.requests - FREE_REQUESTS).max(0.0),
        };
        self.cost(beyond)
    }
}

/// An amount of billable Lambda usage.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BillableUsage {
    /// Compute usage in GB-seconds: memory in GiB multiplied by duration.
    pub gb_s: f64,
    /// Number of invocations.
    pub requests: f64,
}

impl BillableUsage {
    /// Returns the usage scaled by `factor`.
    pub fn times(self, factor: f64) -> Self {
        Self { gb_s: self.gb_s * factor, requests: self.requests * factor }
    }

    /// Returns the sum of both usages.
    pub fn plus(self, other: Self) -> Self {
        Self { gb_s: self.gb_s + other.gb_s, requests: self.requests + other.requests }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn monthly_cost_matches_price_list() {
        // One function with 128 MiB that runs continuously and is invoked every 30 s.
        let month = BillableUsage { gb_s: MONTH_S / 8.0, requests: MONTH_S / 30.0 };
        let prices = Prices::new(LambdaArchitecture::X86, None, None);
        assert_eq!(month, BillableUsage { gb_s: 324_000.0, requests: 86_400.0 });
        assert_eq!(format!("{:.4}", prices.cost(month)), "5.4173");
        assert_eq!(prices.cost_beyond_free(month), 0.0);
        // Four always-on 128 MiB functions use 1,296,000 GB-s a month, of which 896,000 exceed the
        // free tier. Their requests are all free.
        assert_eq!(format!("{:.4}", prices.cost_beyond_free(month.times(4.0))), "14.9334");
        let own = Prices::new(LambdaArchitecture::Arm, None, Some(1.0));
        assert_eq!(own, Prices { gb_s: 0.000_013_333_4, million_requests: 1.0 });
    }
}
