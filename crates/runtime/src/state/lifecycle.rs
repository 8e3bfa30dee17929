//! How far the replica has started, suspended or stopped.

use std::time::Duration;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuntimePhase {
    /// The replica will start with the next request.
    Idle,
    /// The first connection to the broker is being opened. The replica has not started yet.
    #[default]
    Connecting,
    /// The checkpoint is being loaded.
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
    /// The bootstrap timeout of a replica that starts once the checkpoint has been read.
    pub pending_start: Option<u32>,
    /// When the start began.
    pub began: Duration,
    /// How long the replica took to start and bootstrap, once it has.
    pub bootstrap_time: Option<Duration>,
}
