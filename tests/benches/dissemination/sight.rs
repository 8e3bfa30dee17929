//! Records when each replica merges a write, by wrapping its broker connection instead of polling.
//!
//! The host passes a delivery to the component in one call, and uses the connection again only
//! after that call returns. That next use therefore marks a time at which the write is readable, at
//! most microseconds late. The delivery that carries a write is recognized by the written value,
//! which appears verbatim in the frame. After timing a write, the latency phase confirms with a
//! read that it is visible.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dayfly_core::keys::{ClusterKeys, Place};
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{Frame, Route};
use dayfly_engine::{AmqpBroker, Attachment, Broker, BrokerError, Link, LinkEvent, LogReader};
use dayfly_tests::bench::cluster_keys;
use tokio::sync::Notify;

/// Collects observations from all broker connections of a cluster.
#[derive(Default)]
pub struct Sight {
    cluster: String,
    keys: ClusterKeys,
    sought: Mutex<Option<Sought>>,
    all_have_it: Notify,
    pauses: Mutex<Option<Pauses>>,
}

/// The write whose propagation is being timed.
struct Sought {
    value: Vec<u8>,
    /// When each replica merged the write, by replica index. `None` if it has not yet.
    had: Vec<Option<Instant>>,
}

/// Tracks the longest gap between broadcasts.
struct Pauses {
    last: Instant,
    longest: Duration,
}

impl Sight {
    /// Creates an observer for `cluster`. It decrypts frames if cluster keys are configured.
    pub fn of(cluster: &str) -> anyhow::Result<Self> {
        let keys = cluster_keys().as_deref().map(ClusterKeys::parse).transpose().map_err(anyhow::Error::msg)?;
        Ok(Self { cluster: cluster.to_owned(), keys: keys.unwrap_or_default(), ..Self::default() })
    }

    /// Starts tracking `value`. The replica at index `writer` counts as having it already.
    pub fn seek(&self, value: &str, writer: usize, replicas: usize) {
        let mut had = vec![None; replicas];
        had[writer] = Some(Instant::now());
        *lock(&self.sought) = Some(Sought { value: value.as_bytes().to_vec(), had });
    }

    /// Waits until all replicas have the tracked write, and returns when the last one merged it.
    pub async fn found_by_all(&self) -> Instant {
        loop {
            // Register before checking, so that a notification in between is not missed.
            let notified = self.all_have_it.notified();
            let last = lock(&self.sought).as_ref().and_then(Sought::had_by_all);
            if let Some(last) = last {
                *lock(&self.sought) = None;
                return last;
            }
            notified.await;
        }
    }

    /// Returns how many replicas have the tracked write, for use in timeout errors.
    pub fn found_by(&self) -> usize {
        lock(&self.sought).as_ref().map_or(0, |sought| sought.had.iter().flatten().count())
    }

    /// Starts measuring the gaps between broadcasts.
    pub fn time_pauses(&self) {
        *lock(&self.pauses) = Some(Pauses { last: Instant::now(), longest: Duration::ZERO });
    }

    /// Stops measuring gaps between broadcasts and returns the longest, including the current one.
    pub fn longest_pause(&self) -> Duration {
        lock(&self.pauses).take().map_or(Duration::ZERO, |pauses| pauses.longest.max(pauses.last.elapsed()))
    }

    fn carries_sought(&self, event: &LinkEvent) -> bool {
        let LinkEvent::Delivered(deliveries) = event else { return false };
        let sought = lock(&self.sought);
        let Some(Sought { value, .. }) = sought.as_ref() else { return false };
        let places = [Place::Everyone, Place::Combiner];
        let mut opened = deliveries.iter().filter_map(|it| self.keys.open(&it.body, &places, [&self.cluster, ""]).ok());
        opened.any(|frame| frame.bytes.windows(value.len()).any(|window| window == value))
    }

    fn taken_in_by(&self, replica: usize) {
        let mut sought = lock(&self.sought);
        let Some(sought) = sought.as_mut() else { return };
        sought.had[replica].get_or_insert_with(Instant::now);
        if sought.had_by_all().is_some() {
            self.all_have_it.notify_one();
        }
    }

    fn published(&self, frames: &[Frame]) {
        if frames.iter().any(|frame| frame.route == Route::Everyone)
            && let Some(pauses) = lock(&self.pauses).as_mut()
        {
            pauses.longest = pauses.longest.max(pauses.last.elapsed());
            pauses.last = Instant::now();
        }
    }
}

impl Sought {
    fn had_by_all(&self) -> Option<Instant> {
        let all: Option<Vec<Instant>> = self.had.iter().copied().collect();
        all?.into_iter().max()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Poisoning is harmless: the data is valid wherever a lock holder panics.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A broker wrapper that reports one replica's traffic to the observer.
pub struct SeenBroker {
    /// The wrapped broker.
    pub broker: AmqpBroker,
    /// The index of the replica.
    pub replica: usize,
    /// The observer shared by the whole cluster.
    pub sight: Arc<Sight>,
}

struct SeenLink {
    link: Box<dyn Link>,
    replica: usize,
    sight: Arc<Sight>,
    /// Whether the last delivery contained the tracked write, which the component is now merging.
    carries: bool,
}

impl Broker for SeenBroker {
    fn attach(&self, attachment: Attachment) -> BoxFuture<'_, Result<Box<dyn Link>, BrokerError>> {
        Box::pin(async move {
            let link = self.broker.attach(attachment).await?;
            let sight = Arc::clone(&self.sight);
            Ok(Box::new(SeenLink { link, replica: self.replica, sight, carries: false }) as Box<dyn Link>)
        })
    }

    fn read_log(&self) -> BoxFuture<'_, Result<Box<dyn LogReader>, BrokerError>> {
        self.broker.read_log()
    }
}

impl SeenLink {
    fn note_taken_in(&mut self) {
        if std::mem::take(&mut self.carries) {
            self.sight.taken_in_by(self.replica);
        }
    }
}

impl Link for SeenLink {
    fn publish(&mut self, frames: Vec<Frame>) {
        self.note_taken_in();
        self.sight.published(&frames);
        self.link.publish(frames);
    }

    fn serve_anyone(&mut self, serve: bool) {
        self.link.serve_anyone(serve);
    }

    fn next(&mut self) -> BoxFuture<'_, LinkEvent> {
        Box::pin(async {
            let event = self.link.next().await;
            self.carries = self.sight.carries_sought(&event);
            event
        })
    }

    fn try_next(&mut self) -> Option<LinkEvent> {
        let event = self.link.try_next()?;
        self.carries = self.sight.carries_sought(&event);
        Some(event)
    }

    fn backlog(&self) -> usize {
        self.link.backlog()
    }

    fn probe(&mut self) -> BoxFuture<'_, ()> {
        self.link.probe()
    }

    fn acknowledge(&mut self, tags: &[u64]) {
        self.note_taken_in();
        self.link.acknowledge(tags);
    }

    fn detach(self: Box<Self>) -> BoxFuture<'static, ()> {
        self.link.detach()
    }

    fn retire(self: Box<Self>) -> BoxFuture<'static, ()> {
        self.link.retire()
    }
}
