//! Counters for a replica's broker traffic and confirm latency.

use std::time::Duration;

use dayfly_amqp::{Route, Source};
use dayfly_driver::{BrokerOutcome, Receipt};

/// A count of frames and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Number of frames.
    pub frames: u64,
    /// Total size of the frame bodies in bytes.
    pub bytes: u64,
}

impl Volume {
    /// Counts a frame.
    pub fn add(&mut self, body: &[u8]) {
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

impl Traffic {
    /// Counts a published frame.
    pub fn note_sent<N>(&mut self, route: &Route<N>, body: &[u8]) {
        let volume = match route {
            Route::Everyone => &mut self.sent.everyone,
            Route::One(_) => &mut self.sent.one,
            Route::Anyone => &mut self.sent.anyone,
            Route::Combiner => &mut self.sent.combiner,
            Route::Log => &mut self.sent.log,
        };
        volume.add(body);
    }

    /// Counts a delivery.
    pub fn note_received(&mut self, source: Source, body: &[u8], is_redelivered: bool) {
        let volume = match source {
            Source::Inbox => &mut self.received.inbox,
            Source::Anyone => &mut self.received.anyone,
            Source::Combiner => &mut self.received.combiner,
        };
        volume.add(body);
        self.received.redelivered += u64::from(is_redelivered);
    }

    /// Counts publish outcomes.
    pub fn note_settled(&mut self, receipts: &[Receipt]) {
        for receipt in receipts {
            match receipt.verdict {
                BrokerOutcome::Confirmed => receipt.took.into_iter().for_each(|took| self.confirmed.add(took)),
                BrokerOutcome::Unroutable => self.unroutable += 1,
                BrokerOutcome::Failed => self.failed += 1,
            }
        }
    }

    /// Records a new connection, which may replace a broken one.
    pub fn note_connected(&mut self, backlog: usize, was_broken: bool) {
        self.backlog = backlog as u64;
        self.reconnections += u64::from(was_broken);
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
