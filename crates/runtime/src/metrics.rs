//! The counts for `/metrics` that the driver does not keep.

use std::time::Duration;

use dayfly_common::metrics::Traffic;

#[derive(Default)]
pub struct HostCounters {
    pub traffic: Traffic,
    pub store_errors: u64,
    pub pauses: u64,
    pub pause_max: Duration,
}

impl HostCounters {
    pub fn note_pause(&mut self, length: Duration) {
        (self.pauses, self.pause_max) = (self.pauses + 1, self.pause_max.max(length));
    }
}
