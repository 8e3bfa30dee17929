//! A snapshot of the replica counts and costs of all targets, formatted as a table, lines or JSON.

use serde_json::{Value, json};

use super::planner::TargetCounts;
use crate::client::table::TextTable;
use crate::client::text::grouped;
use crate::pricing::{BillableUsage, FREE_GB_S, FREE_REQUESTS, Prices};

#[derive(Clone, Debug, PartialEq)]
pub struct TargetStatus {
    pub target: String,
    pub view: TargetCounts,
    /// Total number of invocations, including rejected ones.
    pub invocations: u64,
    pub throttled: u64,
    /// Number of invocations that failed for a reason other than throttling.
    pub failed: u64,
    pub used: BillableUsage,
    /// Projected monthly usage at the average rate so far.
    pub month: BillableUsage,
    pub billed: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct KeeperStatus {
    pub second: u64,
    pub rows: Vec<TargetStatus>,
    pub overlap_ms: u64,
    pub has_complete_replica: bool,
    pub was_ever_complete: bool,
    pub prices: Prices,
}

impl KeeperStatus {
    pub fn to_table(&self) -> String {
        let mut table = TextTable::titled([
            "TARGET",
            "WANTED",
            "AWAKE",
            "WAKING",
            "HANDOVERS",
            "INVOKED",
            "THROTTLED",
            "FAILED",
            "GB-S",
            "USD",
            "USD A MONTH",
        ]);
        for row in &self.rows {
            let [cost, month] = [row.used, row.month].map(|usage| self.cost(row, usage));
            table.push([
                row.target.clone(),
                row.view.wanted.to_string(),
                row.view.awake.to_string(),
                row.view.waking.to_string(),
                grouped(row.view.handed_over),
                grouped(row.invocations),
                grouped(row.throttled),
                grouped(row.failed),
                decimals(row.used.gb_s, 1),
                cost.map_or("-".to_owned(), |cost| decimals(cost, 6)),
                month.map_or("-".to_owned(), |month| decimals(month, 2)),
            ]);
        }
        format!("{table}{}", self.total_text())
    }

    pub fn to_lines(&self) -> String {
        let mut text = String::new();
        for row in &self.rows {
            let TargetCounts { wanted, awake, waking, handed_over, .. } = row.view;
            let cost = self.cost(row, row.used).map_or(String::new(), |cost| format!(", USD {}", decimals(cost, 6)));
            text += &format!(
                "{:>5}s  {}  {awake} awake of {wanted}, {waking} waking, {} handovers; {} invocations, {} throttled, \
                 {} failed; {} GB-s{cost}\n",
                self.second,
                row.target,
                grouped(handed_over),
                grouped(row.invocations),
                grouped(row.throttled),
                grouped(row.failed),
                decimals(row.used.gb_s, 1),
            );
        }
        text + &format!("{:>5}s  {}", self.second, self.total_text())
    }

    pub fn to_json(&self) -> Value {
        let row = |row: &TargetStatus| {
            json!({
                "target": row.target,
                "wanted": row.view.wanted,
                "awake": row.view.awake,
                "waking": row.view.waking,
                "handed_on": row.view.handed_over,
                "invocations": row.invocations,
                "throttled": row.throttled,
                "failed": row.failed,
                "paused": row.view.paused_until.is_some(),
                "gb_s": row.used.gb_s,
                "cost_usd": self.cost(row, row.used),
                "month_usd": self.cost(row, row.month),
            })
        };
        let (used, month) = self.total();
        json!({
            "event": "status",
            "second": self.second,
            "held": self.has_complete_replica,
            "overlap_ms": self.overlap_ms,
            "targets": self.rows.iter().map(row).collect::<Vec<_>>(),
            "total": {
                "gb_s": used.gb_s,
                "requests": used.requests,
                "cost_usd": self.prices.cost(used),
                "month_gb_s": month.gb_s,
                "month_requests": month.requests,
                "month_usd": self.prices.cost(month),
                "month_beyond_free_usd": self.prices.cost_beyond_free(month),
            },
        })
    }

    fn cost(&self, row: &TargetStatus, usage: BillableUsage) -> Option<f64> {
        row.billed.then(|| self.prices.cost(usage))
    }

    /// Returns the total usage of all billed targets: so far, and projected for a month.
    fn total(&self) -> (BillableUsage, BillableUsage) {
        let billed = self.rows.iter().filter(|row| row.billed);
        billed.fold((BillableUsage::default(), BillableUsage::default()), |(used, month), row| {
            (used.plus(row.used), month.plus(row.month))
        })
    }

    fn total_text(&self) -> String {
        let held = match (self.has_complete_replica, self.was_ever_complete) {
            (true, _) => "",
            (false, true) => "DATA AT RISK: no complete replica is awake. ",
            (false, false) => "no replica is awake yet; ",
        };
        if !self.rows.iter().any(|row| row.billed) {
            return format!("{held}successors overlap for {} s; no target is billed by AWS", seconds(self.overlap_ms));
        }
        let (used, month) = self.total();
        format!(
            "{held}successors overlap for {} s; USD {} so far; {}",
            seconds(self.overlap_ms),
            decimals(self.prices.cost(used), 6),
            month_text(&self.prices, month),
        )
    }
}

pub fn month_text(prices: &Prices, month: BillableUsage) -> String {
    format!(
        "a month at this rate: {} GB-s ({} free), {} requests ({} free): USD {}, after the free tier USD {}",
        decimals(month.gb_s, 0),
        decimals(FREE_GB_S, 0),
        decimals(month.requests, 0),
        decimals(FREE_REQUESTS, 0),
        decimals(prices.cost(month), 2),
        decimals(prices.cost_beyond_free(month), 2),
    )
}

/// Formats a number with thousands separators and the given number of decimal places.
pub fn decimals(number: f64, decimals: usize) -> String {
    let text = format!("{number:.decimals$}");
    let (whole, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    format!("{}{rest}", whole.parse().map_or(whole.to_owned(), grouped))
}

fn seconds(ms: u64) -> String {
    decimals(ms as f64 / 1_000.0, 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pricing::LambdaArchitecture;

    fn status(has_complete_replica: bool) -> KeeperStatus {
        let view = TargetCounts { wanted: 2, awake: 3, waking: 1, handed_over: 1_234, paused_until: None };
        let used = BillableUsage { gb_s: 60.5, requests: 17.0 };
        let row = TargetStatus {
            target: "lambda:f@eu-west-1".to_owned(),
            view,
            invocations: 18,
            throttled: 1,
            failed: 0,
            used,
            month: BillableUsage { gb_s: 648_000.0, requests: 185_000.0 },
            billed: true,
        };
        let nearby = TargetStatus { target: "http://127.0.0.1:1".to_owned(), billed: false, ..row.clone() };
        let prices = Prices::new(LambdaArchitecture::X86, None, None);
        KeeperStatus {
            second: 240,
            rows: vec![row, nearby],
            overlap_ms: 2_000,
            has_complete_replica,
            was_ever_complete: true,
            prices,
        }
    }

    #[test]
    fn table_shows_counts_and_costs() {
        assert_eq!(
            status(true).to_table(),
            "\
TARGET              WANTED  AWAKE  WAKING  HANDOVERS  INVOKED  THROTTLED  FAILED  GB-S  USD       USD A MONTH
lambda:f@eu-west-1  2       3      1       1,234      18       1          0       60.5  0.001012  10.84
http://127.0.0.1:1  2       3      1       1,234      18       1          0       60.5  -         -
successors overlap for 2.0 s; USD 0.001012 so far; a month at this rate: 648,000 GB-s (400,000 free), 185,000 requests \
             (1,000,000 free): USD 10.84, after the free tier USD 4.13"
        );
    }

    #[test]
    fn warns_when_no_replica_is_awake() {
        assert!(status(false).to_lines().contains("DATA AT RISK"));
        assert!(!status(true).to_lines().contains("AT RISK"));
        let begins = KeeperStatus { was_ever_complete: false, ..status(false) };
        assert!(
            begins.to_lines().contains("no replica is awake yet"),
            "no data is at risk before the first replica wakes"
        );
        assert_eq!(status(false).to_json()["held"], false);
        assert_eq!(status(true).to_json()["targets"][1]["cost_usd"], Value::Null);
    }
}
