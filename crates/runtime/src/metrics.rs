//! The counts for `/metrics` that the driver does not keep.

use std::time::Duration;

use dayfly_common::metrics::Traffic;

/// What the host has counted since the replica started.
#[derive(Default)]
pub struct HostCounters {
    /// The frames and connections.
    pub traffic: Traffic,
    /// The number of failed saves and compactions.
    pub store_errors: u64,
    /// How often the process was paused while the replica was awake.
    pub pauses: u64,
    /// The longest such pause.
    pub pause_max: Duration,
}

impl HostCounters {
    pub(crate) fn note_pause(&mut self, length: Duration) {
        (self.pauses, self.pause_max) = (self.pauses + 1, self.pause_max.max(length));
    }
}
