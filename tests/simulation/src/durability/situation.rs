//! The faults and responses that the runs must reach, so that their checks mean something.

/// A coverage target of the durability simulation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DurabilitySituation {
    /// A replica was killed.
    Kill,
    /// A replica was cut off, and then frozen beyond the retention.
    LongFreezeAfterPartition,
    /// All replicas were away beyond the retention.
    AllReplicasAway,
    /// A client with sequenced keys went on to its next sequence number.
    NextSequenceNumber,
    /// A replica held a retry until it could decide it.
    HeldRetry,
    /// A replica rejected an attempt with 503.
    RejectedAttempt,
    /// A replica accepted a retry.
    AcceptedRetry,
    /// A replica reported missing writes after the crash at the end of a run.
    IncompleteAfterCrash,
}

impl DurabilitySituation {
    /// All situations.
    pub const ALL: [Self; 8] = [
        Self::Kill,
        Self::LongFreezeAfterPartition,
        Self::AllReplicasAway,
        Self::NextSequenceNumber,
        Self::HeldRetry,
        Self::RejectedAttempt,
        Self::AcceptedRetry,
        Self::IncompleteAfterCrash,
    ];
}
