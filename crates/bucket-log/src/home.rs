//! What changes if the log's store is a home: a Durable Object, which orders its writers and has
//! little memory.

/// The kind of store that has the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StoreKind {
    /// An object store, at which writers race for the head.
    #[default]
    Bucket,
    /// A home that has shown itself by granting a turn.
    DiscoveredHome,
    /// A home whose log a Worker's isolate reads.
    RemoteHome,
    /// The home that runs this replica, and that other hosts may write to.
    SharedHome,
    /// The home that runs this replica, which is its only writer.
    ExclusiveHome,
}

impl StoreKind {
    /// Returns whether writers get turns, and write a large snapshot in slices.
    pub fn is_home(self) -> bool {
        self != Self::Bucket
    }

    /// Returns whether a new replica merges each object as it arrives, to save memory.
    pub(crate) fn loads_in_pieces(self) -> bool {
        !matches!(self, Self::Bucket | Self::DiscoveredHome)
    }

    /// Returns whether the replica keeps running until a compaction has finished.
    pub(crate) fn is_local(self) -> bool {
        matches!(self, Self::SharedHome | Self::ExclusiveHome)
    }

    /// Returns whether distant writers follow the log, for whom each object costs a round trip.
    pub(crate) fn has_distant_writers(self) -> bool {
        matches!(self, Self::DiscoveredHome | Self::SharedHome)
    }
}
