//! `dayfly keep --dry-run`: predicts the wake schedule and its cost without sending requests.

use std::time::Duration;

use serde_json::{Value, json};

use super::planner::{AwakeReport, Planner, WakePolicy};
use super::status::{decimals, month_text};
use super::target::TargetSpec;
use crate::client::table::TextTable;
use crate::pricing::{BillableUsage, MONTH_S, Prices};

const BOOTSTRAP: Duration = Duration::from_millis(500);
const LISTED_MAX: usize = 12;
const MONTH_DAYS: f64 = MONTH_S / 86_400.0;

#[derive(Clone, Debug, PartialEq)]
pub struct DryRunSchedule {
    policy: WakePolicy,
    overlap: Duration,
    prices: Prices,
    rows: Vec<ScheduleRow>,
}

#[derive(Clone, Debug, PartialEq)]
struct ScheduleRow {
    spec: TargetSpec,
    wakes: Vec<Duration>,
    month: BillableUsage,
}

impl DryRunSchedule {
    /// Simulates the planner on a virtual clock, assuming that each bootstrap takes half a second
    /// and no request fails.
    pub fn new(policy: WakePolicy, specs: &[TargetSpec], memory_mib: u32, prices: Prices) -> Self {
        let mut planner = Planner::new(policy, 0);
        for spec in specs {
            planner.add(spec.wanted);
        }
        let mut wakes = vec![Vec::new(); specs.len()];
        let mut now = Duration::ZERO;
        while now <= policy.awake {
            let due = planner.due(now);
            for wake in &due {
                wakes[wake.target].push(now);
            }
            let awake = AwakeReport { until: now + policy.awake, complete: true, bootstrap_time: Some(BOOTSTRAP) };
            for wake in due {
                planner.responded(wake.id, now, awake);
            }
            // The planner has no next event only if every target has a replica count of zero.
            let Some(next) = planner.next(now) else { break };
            now = next.max(now + Duration::from_nanos(1));
        }
        let overlap = planner.overlap();
        let round_s = (policy.awake - overlap).as_secs_f64();
        let rows = specs.iter().zip(wakes).map(|(spec, wakes)| {
            let requests = if spec.target.is_billed() { spec.wanted as f64 * MONTH_S / round_s } else { 0.0 };
            let gb_s = requests * policy.awake.as_secs_f64() * f64::from(memory_mib) / 1_024.0;
            ScheduleRow { spec: spec.clone(), wakes, month: BillableUsage { gb_s, requests } }
        });
        Self { policy, overlap, prices, rows: rows.collect() }
    }

    fn month(&self) -> BillableUsage {
        self.rows.iter().fold(BillableUsage::default(), |all, row| all.plus(row.month))
    }

    pub fn to_text(&self) -> String {
        let mut text = format!(
            "Dry run: no requests are sent. Each replica is woken for {} s, and its successor {} s before \
             that period ends, if bootstraps take up to {} s.\n\nWake times in the first period, in seconds \
             (later renewals are spread evenly):\n",
            self.policy.awake.as_secs(),
            decimals(self.overlap.as_secs_f64(), 1),
            decimals(self.overlap.saturating_sub(Duration::from_secs(1)).as_secs_f64() / 2.0, 1),
        );
        for row in &self.rows {
            let listed = row.wakes.iter().take(LISTED_MAX).map(|at| decimals(at.as_secs_f64(), 1));
            let listed = listed.collect::<Vec<_>>().join(" ");
            let more = row.wakes.len().saturating_sub(LISTED_MAX);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            text += &format!("  {}={}: {listed}{more}\n", row.spec.target, row.spec.wanted);
        }
        let mut table =
            TextTable::titled(["TARGET", "WANTED", "GB-S A DAY", "REQUESTS A DAY", "USD A DAY", "USD A MONTH"]);
        for row in &self.rows {
            let day = row.month.times(1.0 / MONTH_DAYS);
            let cost = |usage: BillableUsage, digits| {
                if row.spec.target.is_billed() { decimals(self.prices.cost(usage), digits) } else { "-".to_owned() }
            };
            table.push([
                row.spec.target.to_string(),
                row.spec.wanted.to_string(),
                decimals(day.gb_s, 0),
                decimals(day.requests, 0),
                cost(day, 4),
                cost(row.month, 2),
            ]);
        }
        format!("{text}\n{table}{}", month_text(&self.prices, self.month()))
    }

    pub fn to_json(&self) -> Value {
        let row = |row: &ScheduleRow| {
            json!({
                "target": row.spec.target.to_string(),
                "wanted": row.spec.wanted,
                "wakes_s": row.wakes.iter().map(Duration::as_secs_f64).collect::<Vec<_>>(),
                "day_usd": self.prices.cost(row.month) / MONTH_DAYS,
                "month_gb_s": row.month.gb_s,
                "month_requests": row.month.requests,
                "month_usd": self.prices.cost(row.month),
            })
        };
        let month = self.month();
        json!({
            "event": "schedule",
            "seconds": self.policy.awake.as_secs(),
            "overlap_ms": self.overlap.as_millis() as u64,
            "targets": self.rows.iter().map(row).collect::<Vec<_>>(),
            "total": {
                "day_usd": self.prices.cost(month) / MONTH_DAYS,
                "month_gb_s": month.gb_s,
                "month_requests": month.requests,
                "month_usd": self.prices.cost(month),
                "month_beyond_free_usd": self.prices.cost_beyond_free(month),
            },
        })
    }
}
