//! The status of a running replica, available without calling the component.

use std::fmt;
use std::time::Duration;

use dayfly_runtime::native::Inspection;

use crate::broker::BrokerError;
use crate::checkpoint::CheckpointError;
use crate::lost::Lost;

/// The lifecycle phase of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// The replica is processing messages, ticks and requests.
    Awake {
        /// The time until which the replica has announced that it is awake, in milliseconds since
        /// the Unix epoch.
        until_ms: u64,
    },
    /// The replica is suspended and does no work.
    #[default]
    Frozen,
    /// The replica has stopped permanently.
    Ended(Ended),
}

/// The reason why a replica stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// The replica was stopped by [`crate::Replica::kill`] or by the shutdown of the tokio runtime.
    Killed,
    /// The replica left the cluster gracefully through [`crate::Replica::leave`].
    Left,
    /// The replica's component instance failed.
    Lost(Lost),
    /// The broker rejected the replica at startup, or another replica took over its name.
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

/// A snapshot of a replica's status, maintained by its event loop.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The current lifecycle phase.
    pub phase: Phase,
    /// Whether the component reported no pending work in its most recent call.
    pub quiet: bool,
    /// Number of frames whose publish outcome is still unknown.
    pub unsettled: usize,
    /// Number of client requests and `Replica::deliver` calls that are waiting for a response.
    pub invocations: usize,
    /// Number of times that the replica has woken so far.
    pub wakes: u64,
    /// Whether the replica is connected to the broker. While disconnected, it serves reads, and
    /// writes wait for their confirmation.
    pub connected: bool,
    /// The last connection error while the replica is disconnected. The replica tries to reconnect
    /// after any error, because it may hold data that no other replica has.
    pub unlinked: Option<String>,
    /// The reason why the broker is blocking publishers, such as a memory alarm, or that it has
    /// confirmed nothing for 10 s. Writes wait for their confirmation meanwhile. The value is up to
    /// 2 s old.
    pub blocked: Option<String>,
    /// For how many seconds published frames have waited without the broker settling any.
    pub confirm_wait_s: u64,
    /// Whether the replica is awake and has a full copy of the data, so that new peers can
    /// bootstrap from it (`effects.serve-anyone`). Stays `true` while the replica is suspending.
    pub complete: bool,
    /// Number of detected process pauses longer than 2 s, such as SIGSTOP or system sleep. Pauses
    /// shorter than 4 s may go unnoticed.
    pub freeze_gaps: u64,
    /// Length of the longest detected process pause in milliseconds.
    pub freeze_gap_ms_max: u64,
    /// Number of failed saves and compactions so far.
    pub vault_errors: u64,
    /// How long the replica took to start and bootstrap, once it has.
    pub bootstrap_time: Option<Duration>,
    /// Number of accepted writes that the broker has not confirmed. It is updated only while the
    /// replica freezes or leaves, so after leaving it is the number of writes never confirmed.
    pub unsent_writes: usize,
    /// The number of peers that were still bootstrapping when the replica left, if neither another
    /// running replica nor the broker log had the whole database.
    pub stranded_peers: u64,
    /// Whether the checkpoint held the whole state when the replica last froze or left. Always
    /// `false` without a checkpoint store.
    pub stored_whole: bool,
    /// Whether the stored state is damaged, and the bootstrap has yet to make up for it. If it does
    /// not, the replica stops.
    pub recovering: bool,
    /// The result of the last save, or `None` before the first. After a failure, writes since the
    /// last successful save exist only in the memory of this replica and its peers.
    pub stored: Option<Result<(), CheckpointError>>,
}

impl From<&Inspection<'_>> for Report {
    fn from(state @ Inspection { driver, counters, .. }: &Inspection<'_>) -> Self {
        Self {
            phase: driver.awake_until_ms().map_or(Phase::Frozen, |until_ms| Phase::Awake { until_ms }),
            quiet: driver.is_quiet(),
            unsettled: driver.unsettled(),
            invocations: driver.unanswered(),
            wakes: driver.wakes(),
            connected: driver.is_linked(),
            unlinked: state.link_error.map(str::to_owned),
            blocked: state.blocked.map(str::to_owned),
            confirm_wait_s: driver.confirm_wait().as_secs(),
            complete: driver.is_complete() && !state.is_recovering,
            freeze_gaps: counters.pauses,
            freeze_gap_ms_max: u64::try_from(counters.pause_max.as_millis()).unwrap_or(u64::MAX),
            vault_errors: counters.store_errors,
            bootstrap_time: state.bootstrap_time,
            unsent_writes: driver.unsent_writes(),
            stranded_peers: driver.stranded_peers(),
            stored_whole: state.has_stored_all,
            recovering: state.is_recovering,
            stored: state.last_save.map(|result| result.clone().map_err(CheckpointError)),
        }
    }
}
