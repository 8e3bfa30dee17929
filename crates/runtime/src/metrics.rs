//! Serves `/metrics`.

use std::time::Duration;

use dayfly_common::metrics::{self, Exposition, HostMetrics, ObservedReplica, Traffic};

use crate::clock::millis;
use crate::message::PlainResponse;
use crate::runtime::HostRuntime;

/// The counts that the driver does not keep.
#[derive(Default)]
pub struct HostCounters {
    pub traffic: Traffic,
    pub store_errors: u64,
    pauses: u64,
    pause_max: Duration,
}

impl HostCounters {
    pub fn note_pause(&mut self, length: Duration) {
        (self.pauses, self.pause_max) = (self.pauses + 1, self.pause_max.max(length));
    }
}

impl HostRuntime {
    pub(crate) fn metrics(&mut self) -> PlainResponse {
        let host = HostMetrics {
            is_complete: self.driver.is_complete(),
            is_connected: self.driver.is_linked(),
            is_blocked: self.link.blocked().is_some() || self.driver.stall().is_some(),
            is_unstored: self.storage.error().is_some(),
            confirm_wait_s: self.driver.confirm_wait().as_secs(),
            unsettled_frames: self.driver.unsettled(),
            freeze_gaps: self.counters.pauses,
            freeze_gap_ms_max: millis(self.counters.pause_max),
            store_errors: self.counters.store_errors,
            wakes: self.driver.wakes(),
        };
        let status = serde_json::from_value(self.status()).ok();
        let (name, traffic, mut page) = (self.name.clone(), self.counters.traffic, Exposition::default());
        metrics::write_replicas(&mut page, &[ObservedReplica { name, host, traffic, status }]);
        PlainResponse::new(200, page.into_text()).with([("content-type", metrics::CONTENT_TYPE)])
    }
}
