//! What can be told of a replica without calling it.

use std::fmt;
use std::sync::Arc;

use crate::broker::BrokerError;
use crate::checkpoint::VaultError;
use crate::lost::Lost;

/// Where a replica is in its life.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// It receives, ticks and answers; it has announced to be awake until this time, in milliseconds since 1970.
    Awake {
        /// Until when.
        until_ms: u64,
    },
    /// Nothing of it runs.
    #[default]
    Frozen,
    /// It has ended.
    Ended(Ended),
}

/// How a replica ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// By [`crate::Replica::kill`], or with the process's runtime.
    Killed,
    /// By [`crate::Replica::leave`].
    Left,
    /// Its instance is lost.
    Lost(Lost),
    /// The broker refused it when it was started, or another replica took its name.
    Refused(BrokerError),
}

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Killed => write!(f, "the replica was killed"),
            Self::Left => write!(f, "the replica left the cluster"),
            Self::Lost(lost) => write!(f, "{lost}"),
            Self::Refused(error) => write!(f, "{error}"),
        }
    }
}

/// What can be told of a replica without calling it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Where it is in its life.
    pub phase: Phase,
    /// Whether it said, when it was last called, that it has nothing left to do.
    pub quiet: bool,
    /// How many of its frames the broker has not settled.
    pub unsettled: usize,
    /// How many invocations and deliveries wait in it for their answers.
    pub invocations: usize,
    /// How often it has begun an awake period.
    pub wakes: u64,
    /// Whether it has a link to the broker. Without one it answers reads, and writes wait for their confirmation.
    pub connected: bool,
    /// Why it has none, if that is not because it is frozen: what the broker or the system said last. It is tried again, whatever
    /// it is, since a replica that once had a link may hold what nobody else has.
    pub unlinked: Option<String>,
    /// Why the broker takes no messages, while it does not although there is a link: it is short of memory, say. Writes wait
    /// for their confirmation until it takes some again. Up to 2 s old.
    pub blocked: Option<String>,
    /// Whether it is awake and has all of the database that it heard of: it serves others who lack some
    /// (`effects.serve-anyone`, which a component sets exactly then), or did so until it began to freeze.
    pub complete: bool,
    /// How often it was found to have been stopped with its process for more than 2 s (SIGSTOP, a machine that slept).
    /// Stops of less than 4 s may go unnoticed.
    pub freeze_gaps: u64,
    /// The longest of them, in milliseconds.
    pub freeze_gap_ms_max: u64,
    /// How often its vault could not be read or written, or gave a part that is broken.
    pub vault_errors: u64,
    /// What was wrong the last time, for people; it names the path or the part.
    pub vault_error: Option<String>,
    /// To how many bytes the broker has cut its log, if that is less than half of what it is to hold: some of the database may be gone
    /// with the beginning. Known once the log was read.
    pub log_cut_at: Option<u64>,
    /// How many writes that it has accepted are not with the broker. Counted only while it freezes or leaves, and left as it
    /// was then: of a replica that has left, that many were not sent.
    pub unsent_writes: usize,
    /// Whether its vault had all of its state when it last froze or left. Without a vault it never has.
    pub stored_whole: bool,
    /// What of the stored state could not be taken in when it was loaded last, or not be merged. It was left where it is.
    pub unread: Arc<[VaultError]>,
    /// What became of the last attempt to store its state; none before the first. After a failure, what was written since
    /// the last success is in memory alone, here and at its peers.
    pub stored: Option<Result<(), VaultError>>,
}
