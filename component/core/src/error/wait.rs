//! The reasons for which a host must hold a request and repeat it.

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    /// A decrement of a bounded counter waits for the counter lease with this id.
    #[error("the counter lease for this decrement is still pending, so nothing was applied; send the request again")]
    Lease(u64),
    /// A fresh read waits for this round of probes.
    #[error("this fresh read is still waiting for the broker; send the request again")]
    FreshRead(u64),
    /// A large deletion runs in slices.
    #[error("the deletion is in progress; send the request again to wait for it")]
    Deletion,
    /// A write with an idempotency key waits for the inbox, which may hold its first attempt.
    #[error(
        "this replica is checking whether an earlier attempt has reached the broker, so nothing was applied; send \
        the request again"
    )]
    Retry,
}

impl Wait {
    /// Returns the value of the `dayfly-lease` header, which the host sends back when it repeats
    /// the request.
    pub fn id(self) -> u64 {
        match self {
            Self::Lease(id) | Self::FreshRead(id) => id,
            Self::Deletion => 1,
            Self::Retry => 0,
        }
    }

    /// Returns whether a request that was repeated with the id `claim` has waited for this.
    pub fn is_claimed_by(self, claim: Option<u64>) -> bool {
        claim == Some(self.id())
    }
}
