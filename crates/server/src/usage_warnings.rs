//! Produces log warnings when a replica approaches one of its memory limits.

use std::collections::BTreeSet;

use crate::metrics::UsageMetrics;

const WARN_PERCENT: u64 = 80;
/// Usage must fall below this percentage before a warning can repeat, which prevents flapping.
const CLEAR_PERCENT: u64 = 70;

/// The memory limits with an active warning, identified by their flag names.
#[derive(Default)]
pub struct UsageWarnings(BTreeSet<&'static str>);

impl UsageWarnings {
    /// Checks the memory usage of this process's replicas, and returns any new warnings.
    pub fn note(&mut self, usages: &[UsageMetrics]) -> Vec<String> {
        type Measure = fn(&UsageMetrics) -> (u64, u64);
        let limits: [(&str, &str, Measure); 2] = [
            ("the store", "--store-mib", |it| (it.data + it.sequenced_keys + it.writers, it.limit)),
            ("the budget for idempotency keys", "--idempotency-mib", |it| (it.caller_keys, it.caller_keys_limit)),
        ];
        let mut warnings = Vec::new();
        for (what, setting, measure) in limits {
            let percent = usages.iter().map(measure).map(|(used, limit)| 100 * used / limit.max(1)).max();
            match percent {
                Some(percent @ WARN_PERCENT..) if self.0.insert(setting) => warnings.push(format!(
                    "{what} is {percent} % full, and writes will get 507 at {setting}; see `dayfly status` and \
                     `dayfly usage`"
                )),
                Some(..CLEAR_PERCENT) => drop(self.0.remove(setting)),
                _ => {}
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warning_repeats_only_after_usage_falls() {
        let mut usage_warnings = UsageWarnings::default();
        let mut note = |data, caller_keys| {
            usage_warnings.note(&[UsageMetrics {
                data,
                caller_keys,
                limit: 100,
                caller_keys_limit: 100,
                ..UsageMetrics::default()
            }])
        };
        assert!(note(79, 79).is_empty());
        assert!(matches!(&note(80, 0)[..], [warning] if warning.starts_with("the store is 80 % full")));
        assert!(note(75, 0).is_empty() && note(90, 0).is_empty());
        assert!(matches!(&note(60, 95)[..], [warning] if warning.contains("--idempotency-mib")));
        assert_eq!(note(85, 95).len(), 1);
    }
}
