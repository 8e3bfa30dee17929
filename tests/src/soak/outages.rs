//! Tracks broker outages, so that checks can excuse failures that an outage explains.

use std::sync::atomic::{AtomicU64, Ordering};

/// Counts the starts and ends of broker outages. The count is odd during an outage.
#[derive(Debug, Default)]
pub struct Outages(AtomicU64);

impl Outages {
    /// Starts an outage, which lasts until the returned guard is dropped.
    pub fn begin(&self) -> BrokerOutageGuard<'_> {
        self.0.fetch_add(1, Ordering::SeqCst);
        BrokerOutageGuard(self)
    }

    /// Returns the current count, to be passed to [`Self::occurred_since`] later.
    pub fn count(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Returns whether an outage was active when `count` was read, or has started since.
    pub fn occurred_since(&self, count: u64) -> bool {
        count % 2 == 1 || self.count() != count
    }
}

/// A guard that marks a broker outage as active until it is dropped.
#[derive(Debug)]
pub struct BrokerOutageGuard<'a>(&'a Outages);

impl Drop for BrokerOutageGuard<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::Outages;

    #[test]
    fn overlapping_outages_are_detected() {
        let outages = Outages::default();
        let before = outages.count();
        assert!(!outages.occurred_since(before));
        let outage = outages.begin();
        let meanwhile = outages.count();
        assert!(outages.occurred_since(before) && outages.occurred_since(meanwhile));
        drop(outage);
        assert!(outages.occurred_since(before) && outages.occurred_since(meanwhile));
        assert!(!outages.occurred_since(outages.count()));
    }
}
