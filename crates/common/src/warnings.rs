//! Turns the status of a process's replicas into log warnings, about nearly full memory limits and
//! skewed clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;

/// How often a host checks the status.
pub const CHECK_EVERY: Duration = Duration::from_secs(10);
/// A limit needs attention once this much of it is used.
pub const NEARLY_FULL_PERCENT: u64 = 80;
/// Usage must fall below this percentage before a warning can repeat, which prevents flapping.
const CLEAR_PERCENT: u64 = 70;

/// A replica's memory usage by category, and the limits on it, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "docs/reference/http-api.md describes these fields of `/v1/status`")]
pub struct MemoryUsage {
    pub data: u64,
    pub sequenced_keys: u64,
    pub caller_keys: u64,
    pub writers: u64,
    pub limit: u64,
    pub caller_keys_limit: u64,
}

impl MemoryUsage {
    /// Returns how much of `store-mib` is used.
    pub fn store_percent(&self) -> Option<u64> {
        (100 * (self.data + self.sequenced_keys + self.writers)).checked_div(self.limit)
    }

    /// Returns how much of `idempotency-mib` is used.
    pub fn caller_keys_percent(&self) -> Option<u64> {
        (100 * self.caller_keys).checked_div(self.caller_keys_limit)
    }
}

/// A peer whose clock differs by more than the allowed skew.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct SkewedPeer {
    /// The peer's name.
    pub name: String,
    /// How far the peer's clock is ahead, in milliseconds. Negative if it is behind.
    pub ahead_ms: i64,
}

/// The fields of `/v1/status` that can cause a warning.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct StatusFindings {
    /// The memory in use.
    pub usage: MemoryUsage,
    /// The peers whose clock skew from this replica exceeds the tolerance.
    pub clocks_off: Vec<SkewedPeer>,
}

/// The warnings that are active, so that each is logged once.
#[derive(Debug, Default)]
pub struct StatusWarnings {
    /// The settings of the limits that are nearly full.
    full_limits: BTreeSet<&'static str>,
    skewed_peers: BTreeSet<String>,
}

impl StatusWarnings {
    /// Returns the messages to log, given the status of each awake replica of this process.
    pub fn note(&mut self, statuses: &[StatusFindings]) -> Vec<String> {
        // Without an awake replica there is no new information.
        if statuses.is_empty() {
            return Vec::new();
        }
        let highest =
            |percent: fn(&MemoryUsage) -> Option<u64>| statuses.iter().filter_map(|it| percent(&it.usage)).max();
        let store = self.note_limit("the store", "store-mib", highest(MemoryUsage::store_percent));
        let keys = self.note_limit(
            "the budget for idempotency keys",
            "idempotency-mib",
            highest(MemoryUsage::caller_keys_percent),
        );
        store.into_iter().chain(keys).chain(self.note_clocks(statuses)).collect()
    }

    fn note_limit(&mut self, what: &str, setting: &'static str, percent: Option<u64>) -> Option<String> {
        let percent = percent?;
        if percent < CLEAR_PERCENT {
            self.full_limits.remove(setting);
        }
        (percent >= NEARLY_FULL_PERCENT && self.full_limits.insert(setting)).then(|| {
            format!(
                "{what} is {percent} % full, and writes will get 507 once it reaches {setting}; see `dayfly status` \
                 and `dayfly usage`"
            )
        })
    }

    /// Returns a message for each peer whose clock has become skewed, or has recovered.
    fn note_clocks(&mut self, statuses: &[StatusFindings]) -> Vec<String> {
        let peers = statuses.iter().flat_map(|status| &status.clocks_off);
        let off: BTreeMap<String, i64> = peers.map(|peer| (peer.name.clone(), peer.ahead_ms)).collect();
        let begun = off.iter().filter(|(name, _)| !self.skewed_peers.contains(*name)).map(|(name, ahead_ms)| {
            let by = ahead_ms.unsigned_abs() as f64 / 1_000.0;
            let side = if *ahead_ms > 0 { "ahead of" } else { "behind" };
            format!("the clock of {name} is {by:.1} s {side} this machine's clock")
        });
        let over = self.skewed_peers.iter().filter(|name| !off.contains_key(*name));
        let over = over.map(|name| format!("the clock of {name} is back in sync, or {name} is gone"));
        let changes = begun.chain(over).collect();
        self.skewed_peers = off.into_keys().collect();
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_repeats_only_after_usage_falls() {
        let mut warnings = StatusWarnings::default();
        let mut note = |data, caller_keys| {
            let usage = MemoryUsage { data, caller_keys, limit: 100, caller_keys_limit: 100, ..MemoryUsage::default() };
            warnings.note(&[StatusFindings { usage, clocks_off: Vec::new() }])
        };
        assert!(note(79, 79).is_empty());
        assert!(matches!(&note(80, 0)[..], [warning] if warning.starts_with("the store is 80 % full")));
        assert!(note(75, 0).is_empty() && note(90, 0).is_empty());
        assert!(matches!(&note(60, 95)[..], [warning] if warning.contains("idempotency-mib")));
        assert_eq!(note(85, 95).len(), 1);
    }

    #[test]
    fn skew_and_recovery_are_each_logged_once() {
        let mut warnings = StatusWarnings::default();
        let status = |&(name, ahead_ms): &(&str, i64)| StatusFindings {
            clocks_off: vec![SkewedPeer { name: name.into(), ahead_ms }],
            ..StatusFindings::default()
        };
        let mut note = |off: &[(&str, i64)]| warnings.note(&Vec::from_iter(off.iter().map(status)));
        let late = "the clock of a is 10.1 s behind this machine's clock";
        // Two local replicas may report the same peer, which must be logged only once.
        assert_eq!(note(&[("a", -10_100), ("a", -10_100)]), [late]);
        assert_eq!(note(&[("a", -9_000), ("b", 3_000)]), ["the clock of b is 3.0 s ahead of this machine's clock"]);
        assert!(note(&[]).is_empty());
        assert_eq!(note(&[("b", 3_000)]), ["the clock of a is back in sync, or a is gone"]);
        assert_eq!(note(&[("a", -10_100), ("b", 3_000)]), [late]);
    }
}
