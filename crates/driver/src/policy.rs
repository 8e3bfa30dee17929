//! Settings that adapt the driver to a platform, such as how long a replica stays awake.

use std::time::Duration;

use crate::host::Timestamp;

/// Determines when a replica is awake and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lease {
    /// Always awake. The replica announces to its peers that it will be awake for `lease_ms`, and
    /// repeats the announcement when half of that time has passed. A larger value needs fewer
    /// announcements, but peers take longer to notice that a replica was killed.
    Standing {
        /// How far ahead the replica announces that it will be awake, in milliseconds, from 1 s to
        /// 1 h.
        lease_ms: u64,
    },
    /// Emulates a serverless platform. The replica starts frozen, wakes on a request or an explicit
    /// wake call, and freezes again after `awake_ms`.
    Invoked {
        /// How long the replica stays awake after the last invocation, in milliseconds (at most 1
        /// h).
        awake_ms: u64,
        /// If set, the replica freezes early after being idle for this many milliseconds.
        quiet_ms: Option<u64>,
    },
    /// Awake only during periods granted by a platform that freezes the process itself. The replica
    /// starts awake. Requests do not extend a period, and are dropped while it is frozen.
    Granted {
        /// The first period in which the platform lets the replica run, which begins at startup.
        first: Grant,
        /// How many milliseconds before the end of a period the replica starts to suspend. Allow a
        /// few broker round trips, so that its last frames are confirmed in time.
        margin_ms: u64,
    },
}

/// A period, granted by the platform, during which the replica may run before it is frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// End of the period in milliseconds since the Unix epoch, at most 1 h ahead. The replica
    /// announces this time to its peers.
    pub until_ms: Timestamp,
    /// If set, the period ends early after the replica has been idle for this many milliseconds.
    pub quiet_ms: Option<u64>,
}

/// How long a new replica waits for a response if the broker reports a connected peer that has the
/// whole database, in milliseconds. That peer may be busy, and a timeout leaves a partial copy.
pub const SERVED_MS: u32 = 30_000;

/// How long a new replica waits for a peer that is not connected yet, in milliseconds.
pub const BOOTSTRAP_MS: u32 = 1_000;

/// The clock skew between replicas that hosts assume, in milliseconds.
pub const SKEW_MS: u64 = 2_000;

/// Where a new replica finds the database if no peer has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BootstrapFallback {
    /// Nowhere, so it waits for a peer that may be starting too.
    None,
    /// In the broker log.
    Log,
    /// In a store that all instances share, and that it has loaded.
    SharedStore,
}

impl BootstrapFallback {
    /// Returns `config.bootstrap-ms` for a new replica. `servers` is the number of connected peers
    /// that have the whole database, if the broker has reported it.
    pub fn bootstrap_ms(self, servers: Option<u32>, default_ms: u32) -> u32 {
        match (servers, self) {
            (Some(1..), _) => default_ms.max(SERVED_MS),
            // With 0, the replica would skip the log too.
            (Some(0), Self::Log) => default_ms.min(1),
            (Some(0), Self::SharedStore) => 0,
            (Some(0), Self::None) | (None, _) => default_ms,
        }
    }
}

/// The default of [`Policy::confirm`].
pub const CONFIRM_MAX: Duration = Duration::from_secs(10);

/// The longest time for which a host may sleep while its replica runs. Waking regularly reveals
/// pauses of the process and jumps of the wall clock.
pub const SLEEP_MAX: Duration = Duration::from_secs(2);

/// The default `margin_ms` of [`Lease::Granted`]. It lets a broker on another continent confirm the
/// last frames.
pub const GRANT_MARGIN_MS: u64 = 250;

/// A replica announces to its peers when it will freeze. By default it starts to suspend this long
/// before that time, so that it is frozen when they expect it to be.
const FREEZE_MARGIN: Duration = Duration::from_millis(50);

/// The default of [`Policy::settle`]. It also bounds the wait for the broker when a replica freezes
/// on its own schedule, and the time to close a connection.
pub const SETTLE_MAX: Duration = Duration::from_secs(2);

impl Lease {
    /// Returns how long the replica stays awake each time it wakes or extends its running time, or
    /// `None` if the platform decides that.
    pub(crate) fn span(self) -> Option<Duration> {
        match self {
            Self::Standing { lease_ms } => Some(Duration::from_millis(lease_ms)),
            Self::Invoked { awake_ms, .. } => Some(Duration::from_millis(awake_ms)),
            Self::Granted { .. } => None,
        }
    }

    /// Returns how long before its announced freeze time the replica starts to suspend.
    pub(crate) fn freeze_margin(self) -> Duration {
        match self {
            Self::Standing { .. } | Self::Invoked { .. } => FREEZE_MARGIN,
            Self::Granted { margin_ms, .. } => Duration::from_millis(margin_ms),
        }
    }

    /// Returns how long an automatic freeze waits for the broker to confirm pending frames, and
    /// then to close the connection. Frames still unconfirmed are resent after the replica wakes.
    pub(crate) fn freeze_patience(self) -> Duration {
        match self {
            Self::Standing { .. } | Self::Invoked { .. } => SETTLE_MAX,
            // The platform freezes the process `margin_ms` after the replica starts to suspend, so
            // the replica cannot wait longer than that.
            Self::Granted { margin_ms, .. } => SETTLE_MAX.min(Duration::from_millis(margin_ms)),
        }
    }
}

/// The host-specific configuration of a driver.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// When the replica is awake and for how long.
    pub lease: Lease,
    /// Maximum time that a response waits for the broker to confirm its write.
    pub confirm: Duration,
    /// Maximum time that a suspending replica waits for outstanding publish confirms when none of
    /// the unconfirmed frames carries a write.
    pub settle: Duration,
    /// Whether to send a write batch as soon as a client waits for it and no more writes are
    /// expected, instead of after `config.burst-ms`. See [`crate::Task::SendBurst`].
    pub prompt: bool,
    /// Interval between checkpoints while awake. Zero saves only before freezing or leaving.
    pub save_every: Duration,
}
