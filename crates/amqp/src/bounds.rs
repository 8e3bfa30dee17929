//! How much the cluster's queues hold, and of what type they are.

/// On how many nodes of the broker a queue is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueType {
    /// On one. While that is down the queue is too.
    #[default]
    Classic,
    /// On several: it goes on while most of them do. The broker has to be a cluster of three nodes or more for that.
    Quorum,
}

impl QueueType {
    /// What settings call them.
    pub const WORDS: [&'static str; 2] = ["classic", "quorum"];

    /// The type that settings call so.
    pub fn of_word(word: &str) -> Option<Self> {
        [Self::Classic, Self::Quorum]
            .into_iter()
            .zip(Self::WORDS)
            .find(|(_, of_type)| *of_type == word)
            .map(|found| found.0)
    }
}

/// The bounds of a cluster's queues, in bytes of bodies, and their type. All replicas of a cluster have to use the same ones: the
/// broker refuses who declares a queue with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// How much an inbox holds; at it, the oldest is dropped, which costs a repair.
    pub inbox_bytes: u64,
    /// How much `anyone` holds; at it, publishing fails.
    pub anyone_bytes: u64,
    /// How much `combiner` holds; at it, publishing fails.
    pub combiner_bytes: u64,
    /// How much the log keeps; 0: there is none. As `config.log-bytes` of the replicas. The broker drops whole
    /// segments, of a sixteenth of it.
    pub log_bytes: u64,
    /// What all queues but the log are made as. Those that exist keep their type.
    pub queue_type: QueueType,
}

impl Default for Bounds {
    /// The usual bounds, no log.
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
