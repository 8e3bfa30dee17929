//! Identifies the queue from which a message was delivered.

/// The queues that a replica consumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The replica's own inbox.
    Inbox,
    /// The shared `anyone` queue, which holds requests that any one replica may serve.
    Anyone,
    /// The shared `combiner` queue, whose single active consumer merges the queued deltas into one
    /// broadcast. Messages are acknowledged only after that broadcast is confirmed, so a crash of
    /// the consumer loses nothing.
    Combiner,
}
