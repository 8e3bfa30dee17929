//! Makes it safe to revoke the expired leases of a bucket-only cluster.
//!
//! A commit succeeds only on the head that its writer has merged. So a replica that spends an
//! expired lease sees any revocation first, and with it every lease that has taken the amount. If
//! the counter no longer covers them, the replica discards its decrement, which no client has seen
//! acknowledged.

use crate::ids::dot::Dot;
use crate::replica::node::Node;
use crate::time::Timestamp;
use crate::types::rights::{self, Need};

/// A decrement that has used revocable leases.
#[derive(Debug)]
pub struct Spend {
    pub needs: Vec<Need>,
    /// One of the leases, whose removal identifies the write.
    pub lease: Dot,
    pub until: Timestamp,
}

#[derive(Debug, Default)]
pub struct UnconfirmedSpends(Vec<Spend>);

impl UnconfirmedSpends {
    pub fn add(&mut self, spend: Spend) {
        self.0.push(spend);
    }

    /// Forgets the expired spends that are confirmed, and checks the others.
    pub fn has_revoked(&mut self, node: &Node, now: Timestamp) -> bool {
        if self.0.is_empty() || !node.is_consistent() {
            return false;
        }
        let time = node.bucket.and_then(|read| read.bucket_time).map_or(now, |time| time.max(now));
        let is_unconfirmed = |spend: &Spend| node.outbox.unconfirmed().any(|write| write.dots.contains(spend.lease));
        self.0.retain(|spend| time <= spend.until || is_unconfirmed(spend));
        self.0.iter().any(|spend| spend.until < time && !rights::are_covered(&node.store, &spend.needs))
    }
}

/// Returns the time before which a lease must have expired to be revoked. The bucket's clock is
/// preferred, because the lease's holder reads it too.
pub fn revocation_time(node: &Node) -> Option<Timestamp> {
    let read = node.bucket?;
    Some(Timestamp(read.bucket_time.unwrap_or(read.read_at).0.saturating_sub(node.config.skew_ms)))
}
