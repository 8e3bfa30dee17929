//! How far the replica has started, suspended or stopped.

use std::time::Duration;

use dayfly_driver::Backoff;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuntimePhase {
    /// The first connection to the broker is being opened. The replica has not started yet.
    #[default]
    Connecting,
    /// The replica has started, and loads its checkpoint.
    Loading,
    /// The driver is in control.
    Running,
    /// The replica has stopped, and the connection is being closed.
    Closing,
    Stopped,
}

#[derive(Default)]
pub struct LifecycleProgress {
    pub phase: RuntimePhase,
    /// Whether the host has called `leave`.
    pub is_leaving: bool,
    /// The reason why the replica has stopped, unless it left gracefully.
    pub error: Option<String>,
    /// When to try again to open the first connection.
    pub retry_at: Option<Duration>,
    pub backoff: Backoff,
    /// The deadline of the current invocation, in Unix milliseconds.
    pub invocation_until_ms: Option<u64>,
    /// Whether the driver has yet to learn that the invocation has ended.
    pub is_finishing: bool,
    /// The timeout of a `leave` that waits for earlier requests.
    pub leave_timeout: Option<Duration>,
    /// The timeout of an unfinished `suspend`, which is repeated if a request interrupts it.
    pub suspend_timeout: Option<Duration>,
    /// Whether the host waits for `suspended`.
    pub awaits_suspension: bool,
    /// The time until which `started` waits for the broker to confirm the replica's announcement.
    pub start_deadline_ms: Option<u64>,
    pub has_reported_ready: bool,
    pub has_warned: bool,
}
