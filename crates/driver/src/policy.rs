//! In what hosts differ.

use std::time::Duration;

use crate::host::Timestamp;

/// How long a replica is awake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    /// Always: the awake period is prolonged at half its length, in milliseconds (1 s to 1 h). A longer one costs fewer
    /// announcements, and lets a replica that was killed be taken for awake as long.
    Standing {
        /// The length of an awake period.
        lease_ms: u64,
    },
    /// As on a serverless platform: frozen at first; an invocation, or a wake by its host, makes it awake for so many
    /// milliseconds (up to 1 h), and then it is frozen again.
    Invoked {
        /// The length of an awake period, from its last invocation on.
        awake_ms: u64,
        /// Freeze it earlier, once it has had nothing left to do for so many milliseconds.
        quiet_ms: Option<u64>,
    },
    /// As long as a platform grants, which freezes the process by itself: awake from the start, and later only by a further
    /// grant. An invocation does not prolong it, and a frozen replica takes none.
    Granted {
        /// The first awake period.
        first: Grant,
        /// So many milliseconds before the end of a period the replica begins to freeze, so that what it sends then is
        /// confirmed by the end: some round trips to the broker.
        margin_ms: u64,
    },
}

/// An awake period that a platform grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Its end, in milliseconds since 1970, at most 1 h ahead. The replica announces it to everyone.
    pub until_ms: Timestamp,
    /// End it earlier, once the replica has had nothing left to do for so many milliseconds; none: it lasts.
    pub quiet_ms: Option<u64>,
}

/// An awake period ends this long before what was announced, unless its lease says otherwise: the promise is to be
/// frozen by then.
const FREEZE_MARGIN: Duration = Duration::from_millis(50);

/// How long a freeze that comes by itself waits for the broker.
const SETTLE_MAX: Duration = Duration::from_secs(2);

impl Lease {
    /// The length of a period that an invocation, or time, begins; none: only the host does.
    pub(crate) fn span(self) -> Option<Duration> {
        match self {
            Self::Standing { lease_ms } => Some(Duration::from_millis(lease_ms)),
            Self::Invoked { awake_ms, .. } => Some(Duration::from_millis(awake_ms)),
            Self::Granted { .. } => None,
        }
    }

    /// How long before the announced end of an awake period its freeze begins.
    pub(crate) fn freeze_margin(self) -> Duration {
        match self {
            Self::Standing { .. } | Self::Invoked { .. } => FREEZE_MARGIN,
            Self::Granted { margin_ms, .. } => Duration::from_millis(margin_ms),
        }
    }

    /// How long a freeze that comes by itself waits for the broker to take what was sent, and then to end the connection. What is
    /// not sent by then goes out after the thaw.
    pub fn freeze_patience(self) -> Duration {
        match self {
            Self::Standing { .. } | Self::Invoked { .. } => SETTLE_MAX,
            // The platform freezes the process, whatever is under way.
            Self::Granted { margin_ms, .. } => SETTLE_MAX.min(Duration::from_millis(margin_ms)),
        }
    }
}

/// How a host wants its replica driven.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// How long it is awake.
    pub lease: Lease,
    /// How long an answer waits for its frame.
    pub confirm: Duration,
    /// How long the end of an awake period waits for the outcomes of frames that carry no writes.
    pub settle: Duration,
    /// Send a write that somebody waits for without waiting for `config.burst-ms`, unless others are about to join it ([`crate::Task::SendBurst`]).
    pub prompt: bool,
    /// How often what has changed is stored while it is awake; zero: only before a freeze and an end.
    pub save_every: Duration,
    /// Whether the log is read over the link, so that reading ends with it.
    pub log_over_link: bool,
    /// Has no effect. It remains so that existing hosts compile.
    pub is_model: bool,
}
