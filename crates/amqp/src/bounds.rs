//! Size limits and the queue type for a cluster's RabbitMQ queues.

/// The RabbitMQ queue type, which determines whether a queue is replicated across broker nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueType {
    /// Stored on a single broker node, and unavailable while that node is down.
    #[default]
    Classic,
    /// Replicated, and available while a majority of its nodes is up. Tolerating a failure requires
    /// at least three broker nodes.
    Quorum,
}

impl QueueType {
    /// The names of the queue types in settings, in variant order.
    pub const WORDS: [&'static str; 2] = ["classic", "quorum"];

    /// Parses a queue type from its name in the settings.
    pub fn of_word(word: &str) -> Option<Self> {
        [Self::Classic, Self::Quorum]
            .into_iter()
            .zip(Self::WORDS)
            .find(|(_, of_type)| *of_type == word)
            .map(|found| found.0)
    }
}

/// The type of a cluster's queues and their size limits, in bytes of message bodies.
///
/// All replicas of a cluster must use the same limits, because the broker rejects a redeclaration
/// with different arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The capacity of each replica's inbox queue. A full inbox drops its oldest messages, which
    /// the replica must then recover through anti-entropy repair.
    pub inbox_bytes: u64,
    /// The capacity of the `anyone` queue, which holds requests that any replica may serve.
    /// Publishing fails while the queue is full.
    pub anyone_bytes: u64,
    /// The capacity of the `combiner` queue, which holds deltas for one replica to merge into a
    /// single broadcast. Publishing fails while the queue is full.
    pub combiner_bytes: u64,
    /// The capacity of the broker log, or 0 to disable it. Must match the replicas'
    /// `config.log-bytes`. The broker trims the log in segments of a sixteenth of this size.
    pub log_bytes: u64,
    /// The type of newly created queues. It does not apply to the broker log, which is always a
    /// stream. Existing queues keep their type.
    pub queue_type: QueueType,
}

impl Default for Bounds {
    /// Returns the default limits, with the broker log disabled.
    fn default() -> Self {
        Self {
            inbox_bytes: 16 << 20,
            anyone_bytes: 4 << 20,
            combiner_bytes: 64 << 20,
            log_bytes: 0,
            queue_type: QueueType::Classic,
        }
    }
}
