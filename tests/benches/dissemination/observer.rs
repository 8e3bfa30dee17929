//! Records when each replica merges a write, by wrapping its broker connection instead of polling.
//!
//! The host passes a delivery to the component in one turn, and uses the connection again only
//! after that turn. That next use therefore marks a time at which the write is readable, at
//! most microseconds late. The delivery that carries a write is recognized by the written value,
//! which appears verbatim in the frame. After timing a write, the latency phase confirms with a
//! read that it is visible.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dayfly_benches::cluster_keys;
use dayfly_core::keys::{ClusterKeys, SealDestination};
use dayfly_engine::amqp::session::{ChannelCall, ChannelReport, LinkSettings, TransportCommand, TransportEvent};
use dayfly_engine::broker::{BoxFuture, Transport, TransportInput};
use dayfly_engine::{AmqpBroker, Attachment, Broker};
use tokio::sync::Notify;

/// Collects observations from all broker connections of a cluster.
#[derive(Default)]
pub struct DeliveryObserver {
    cluster: String,
    keys: ClusterKeys,
    tracked: Mutex<Option<TrackedWrite>>,
    all_merged: Notify,
    pauses: Mutex<Option<BroadcastGaps>>,
}

/// The write whose propagation is being timed.
struct TrackedWrite {
    value: Vec<u8>,
    /// When each replica merged the write, by replica index. `None` if it has not yet.
    merged_at: Vec<Option<Instant>>,
}

/// Tracks the longest gap between broadcasts.
struct BroadcastGaps {
    last: Instant,
    longest: Duration,
}

impl DeliveryObserver {
    /// Creates an observer for `cluster`. It decrypts frames if cluster keys are configured.
    pub fn of(cluster: &str) -> anyhow::Result<Self> {
        let keys = cluster_keys().as_deref().map(ClusterKeys::parse).transpose().map_err(anyhow::Error::msg)?;
        Ok(Self { cluster: cluster.to_owned(), keys: keys.unwrap_or_default(), ..Self::default() })
    }

    /// Starts tracking `value`. The replica at index `writer` counts as having it already.
    pub fn track(&self, value: &str, writer: usize, replicas: usize) {
        let mut merged_at = vec![None; replicas];
        merged_at[writer] = Some(Instant::now());
        *lock(&self.tracked) = Some(TrackedWrite { value: value.as_bytes().to_vec(), merged_at });
    }

    /// Waits until all replicas have the tracked write, and returns when the last one merged it.
    pub async fn await_all_merged(&self) -> Instant {
        loop {
            // Register before checking, so that a notification in between is not missed.
            let notified = self.all_merged.notified();
            let last = lock(&self.tracked).as_ref().and_then(TrackedWrite::last_merged_at);
            if let Some(last) = last {
                *lock(&self.tracked) = None;
                return last;
            }
            notified.await;
        }
    }

    /// Returns how many replicas have the tracked write, for use in timeout errors.
    pub fn merged_count(&self) -> usize {
        lock(&self.tracked).as_ref().map_or(0, |tracked| tracked.merged_at.iter().flatten().count())
    }

    /// Starts measuring the gaps between broadcasts.
    pub fn time_pauses(&self) {
        *lock(&self.pauses) = Some(BroadcastGaps { last: Instant::now(), longest: Duration::ZERO });
    }

    /// Stops measuring gaps between broadcasts and returns the longest, including the current one.
    pub fn longest_pause(&self) -> Duration {
        lock(&self.pauses).take().map_or(Duration::ZERO, |pauses| pauses.longest.max(pauses.last.elapsed()))
    }

    fn carries_tracked_write(&self, event: &TransportEvent) -> bool {
        let TransportEvent::Channel(_, ChannelReport::Delivered(delivery)) = event else { return false };
        let tracked = lock(&self.tracked);
        let Some(TrackedWrite { value, .. }) = tracked.as_ref() else { return false };
        let places = [SealDestination::Everyone, SealDestination::Combiner];
        let opened = self.keys.open(&delivery.body, &places, [&self.cluster, ""]);
        opened.is_ok_and(|frame| frame.bytes.windows(value.len()).any(|window| window == value))
    }

    fn record_merge(&self, replica: usize) {
        let mut tracked = lock(&self.tracked);
        let Some(tracked) = tracked.as_mut() else { return };
        tracked.merged_at[replica].get_or_insert_with(Instant::now);
        if tracked.last_merged_at().is_some() {
            self.all_merged.notify_one();
        }
    }

    fn published(&self, command: &TransportCommand) {
        if matches!(command, TransportCommand::Call(_, ChannelCall::Publish(message)) if !message.exchange.is_empty())
            && let Some(pauses) = lock(&self.pauses).as_mut()
        {
            pauses.longest = pauses.longest.max(pauses.last.elapsed());
            pauses.last = Instant::now();
        }
    }
}

impl TrackedWrite {
    fn last_merged_at(&self) -> Option<Instant> {
        let all: Option<Vec<Instant>> = self.merged_at.iter().copied().collect();
        all?.into_iter().max()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Poisoning is harmless: the data is valid wherever a lock holder panics.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A broker wrapper that reports one replica's traffic to the observer.
pub struct ObservedBroker {
    /// The wrapped broker.
    pub broker: AmqpBroker,
    /// The index of the replica.
    pub replica: usize,
    /// The observer shared by the whole cluster.
    pub observer: Arc<DeliveryObserver>,
}

struct ObservedConnection {
    transport: Box<dyn Transport>,
    replica: usize,
    observer: Arc<DeliveryObserver>,
    /// Whether the last delivery contained the tracked write, which the component is now merging.
    is_merging: bool,
}

impl Broker for ObservedBroker {
    fn session(&self, attachment: Attachment) -> Option<(LinkSettings, Box<dyn Transport>)> {
        let ((settings, transport), observer) = (self.broker.session(attachment)?, Arc::clone(&self.observer));
        Some((settings, Box::new(ObservedConnection { transport, replica: self.replica, observer, is_merging: false })))
    }
}

impl ObservedConnection {
    fn report_merge(&mut self) {
        if std::mem::take(&mut self.is_merging) {
            self.observer.record_merge(self.replica);
        }
    }
}

impl Transport for ObservedConnection {
    fn perform(&mut self, command: TransportCommand) {
        self.report_merge();
        self.observer.published(&command);
        self.transport.perform(command);
    }

    fn next(&mut self) -> BoxFuture<'_, TransportInput> {
        self.report_merge();
        Box::pin(async {
            let input = self.transport.next().await;
            if let TransportInput::Events(events) = &input {
                self.is_merging = events.iter().any(|event| self.observer.carries_tracked_write(event));
            }
            input
        })
    }
}
