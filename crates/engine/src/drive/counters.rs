//! Counters for a replica's broker traffic and confirm latency.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dayfly_driver::{BrokerOutcome, Receipt};

use crate::broker::{Delivery, Source};
use crate::contract::{Frame, Route};

/// A count of frames and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Number of frames.
    pub frames: u64,
    /// Total size of the frame bodies in bytes.
    pub bytes: u64,
}

impl Volume {
    fn add(&mut self, body: &[u8]) {
        self.frames += 1;
        self.bytes += body.len() as u64;
    }
}

/// Frames published to the broker, by route. Frames produced while disconnected are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// Frames broadcast to every inbox.
    pub everyone: Volume,
    /// Frames sent to a single inbox.
    pub one: Volume,
    /// Frames sent to the `anyone` queue: requests that any replica may serve.
    pub anyone: Volume,
    /// Frames sent to the `combiner` queue: deltas for one replica to merge into a single
    /// broadcast.
    pub combiner: Volume,
    /// Frames sent only to the broker log.
    pub log: Volume,
}

/// Frames delivered by the broker, by source queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// Frames from the replica's own inbox.
    pub inbox: Volume,
    /// Frames from the `anyone` queue: requests that any replica may serve.
    pub anyone: Volume,
    /// Frames from the `combiner` queue: deltas to merge into a single broadcast.
    pub combiner: Volume,
    /// Number of deliveries, from any queue, that the broker flagged as redelivered.
    pub redelivered: u64,
}

/// A histogram of the time from publishing a frame to its confirmation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// Non-cumulative count per bucket, with the upper bounds in [`Latency::BOUNDS_MS`]. The last
    /// bucket counts latencies above all bounds.
    pub counts: [u64; Latency::BOUNDS_MS.len() + 1],
    /// Sum of all latencies in microseconds.
    pub sum_us: u64,
}

impl Latency {
    /// Inclusive upper bounds of the histogram buckets, in milliseconds.
    pub const BOUNDS_MS: [u64; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000];

    /// Returns the total number of samples.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    fn add(&mut self, took: Duration) {
        let bucket = Self::BOUNDS_MS.iter().take_while(|bound_ms| took > Duration::from_millis(**bound_ms)).count();
        self.counts[bucket] += 1;
        self.sum_us += u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
    }
}

/// A replica's broker traffic since it started. All fields except `backlog` only increase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Frames published to the broker.
    pub sent: Sent,
    /// Frames delivered by the broker.
    pub received: Received,
    /// Frames read from the broker log.
    pub replayed: Volume,
    /// Latency histogram of the confirmed frames.
    pub confirmed: Latency,
    /// Number of frames that the broker returned because no queue matched their route.
    pub unroutable: u64,
    /// Number of frames that the broker rejected, or whose outcome is unknown because the
    /// connection was down.
    pub failed: u64,
    /// Number of reconnections after a broken connection.
    pub reconnections: u64,
    /// Number of messages in the inbox when the current connection was established.
    pub backlog: u64,
}

/// Traffic counters shared between the event loop and the replica's handles. The lock is held only
/// briefly.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters(Arc<Mutex<Traffic>>);

impl Counters {
    pub(crate) fn read(&self) -> Traffic {
        *self.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Traffic> {
        // Ignoring poisoning is safe, because partly updated counters are still usable.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn sent(&self, frames: &[Frame]) {
        let sent = &mut self.lock().sent;
        for frame in frames {
            let volume = match &frame.route {
                Route::Everyone => &mut sent.everyone,
                Route::One(_) => &mut sent.one,
                Route::Anyone => &mut sent.anyone,
                Route::Combiner => &mut sent.combiner,
                Route::Log => &mut sent.log,
            };
            volume.add(&frame.body);
        }
    }

    pub(super) fn received(&self, deliveries: &[Delivery]) {
        let received = &mut self.lock().received;
        for delivery in deliveries {
            let volume = match delivery.source {
                Source::Inbox => &mut received.inbox,
                Source::Anyone => &mut received.anyone,
                Source::Combiner => &mut received.combiner,
            };
            volume.add(&delivery.body);
            received.redelivered += u64::from(delivery.redelivered);
        }
    }

    pub(super) fn settled(&self, receipts: &[Receipt]) {
        let mut traffic = self.lock();
        for receipt in receipts {
            match receipt.verdict {
                BrokerOutcome::Confirmed => receipt.took.into_iter().for_each(|took| traffic.confirmed.add(took)),
                BrokerOutcome::Unroutable => traffic.unroutable += 1,
                BrokerOutcome::Failed => traffic.failed += 1,
            }
        }
    }

    pub(super) fn replayed(&self, bodies: &[Bytes]) {
        let replayed = &mut self.lock().replayed;
        bodies.iter().for_each(|body| replayed.add(body));
    }

    pub(super) fn attached(&self, backlog: usize, again: bool) {
        let mut traffic = self.lock();
        traffic.backlog = backlog as u64;
        traffic.reconnections += u64::from(again);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_fall_into_the_right_buckets() {
        let mut latency = Latency::default();
        for micros in [0, 1_000, 1_001, 5_000_000, 5_000_001] {
            latency.add(Duration::from_micros(micros));
        }
        assert_eq!((latency.counts[0], latency.counts[1], latency.counts[11], latency.counts[12]), (2, 1, 1, 1));
        assert_eq!((latency.count(), latency.sum_us), (5, 10_002_002));
    }
}
