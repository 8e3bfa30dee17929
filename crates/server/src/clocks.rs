//! Polls the replicas' status, and logs warnings about clock skew and nearly full memory limits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use crate::metrics::{SkewedPeer, StatusMetrics};
use crate::usage_warnings::UsageWarnings;

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Logs when a peer's clock becomes skewed and when it recovers. Runs forever.
///
/// `query` returns the status of this process's awake replicas, which all share one clock.
pub async fn follow(query: impl AsyncFn() -> Vec<StatusMetrics>) {
    let (mut reported, mut usage_warnings) = (BTreeSet::new(), UsageWarnings::default());
    loop {
        sleep(POLL_INTERVAL).await;
        let statuses = query().await;
        // Without an awake replica there is no new information, so keep the previous state.
        if !statuses.is_empty() {
            let usages: Vec<_> = statuses.iter().map(|status| status.usage).collect();
            usage_warnings.note(&usages).iter().for_each(|warning| warn!("{warning}"));
            let off = statuses.into_iter().flat_map(|status| status.clocks_off);
            note(&mut reported, off).iter().for_each(|change| warn!("{change}"));
        }
    }
}

/// Updates the set of peers with skewed clocks, and returns a log message for each change.
fn note(reported: &mut BTreeSet<String>, off: impl Iterator<Item = SkewedPeer>) -> Vec<String> {
    let off: BTreeMap<String, i64> = off.map(|clock| (clock.name, clock.ahead_ms)).collect();
    let begun = off.iter().filter(|(name, _)| !reported.contains(*name)).map(|(name, ahead_ms)| {
        let by = ahead_ms.unsigned_abs() as f64 / 1_000.0;
        let side = if *ahead_ms > 0 { "ahead of" } else { "behind" };
        format!("the clock of {name} is {by:.1} s {side} this machine's clock")
    });
    let over = reported.iter().filter(|name| !off.contains_key(*name));
    let over = over.map(|name| format!("the clock of {name} is back in sync, or {name} is gone"));
    let changes = begun.chain(over).collect();
    *reported = off.into_keys().collect();
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skew_and_recovery_are_each_logged_once() {
        let mut reported = BTreeSet::new();
        let mut note = |off: &[(&str, i64)]| {
            note(&mut reported, off.iter().map(|&(name, ahead_ms)| SkewedPeer { name: name.into(), ahead_ms }))
        };
        let late = "the clock of a is 10.1 s behind this machine's clock";
        // Two local replicas may report the same peer, which must be logged only once.
        assert_eq!(note(&[("a", -10_100), ("a", -10_100)]), [late]);
        assert_eq!(note(&[("a", -9_000), ("b", 3_000)]), ["the clock of b is 3.0 s ahead of this machine's clock"]);
        assert_eq!(note(&[("b", 3_000)]), ["the clock of a is back in sync, or a is gone"]);
        assert_eq!(note(&[("a", -10_100), ("b", 3_000)]), [late]);
    }
}
