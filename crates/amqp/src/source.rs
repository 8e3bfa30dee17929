//! Identifies the queue from which a message was delivered.

/// The queues that a replica consumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The replica's own inbox.
    Inbox,
    /// The shared `anyone` queue, which has competing consumers.
    Anyone,
    /// The shared `combiner` queue, which has a single active consumer. Its messages are
    /// acknowledged only after the combined frame is confirmed, so a crash of the consumer loses
    /// nothing.
    Combiner,
}
