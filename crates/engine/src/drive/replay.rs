//! Reading the broker's log for a component that asks for it, beside everything else that the loop does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_driver::Backoff;
use tokio::time::sleep;

use super::component::Component;
use super::counters::Counters;
use crate::broker::{BoxFuture, Broker, BrokerError, LogReader};
use crate::world::Chance;

/// A step of reading that is under way.
type Reading = BoxFuture<'static, Read>;

/// What a step brought.
pub(super) enum Read {
    Batch(Box<dyn LogReader>, Vec<Bytes>),
    End,
    Failed(BrokerError),
}

/// What a stream stores with each message, at least.
const MESSAGE_BYTES: usize = 170;

/// What has been read of the log.
#[derive(Debug, Default)]
struct LogRead {
    /// How many messages the broker had dropped before the first one.
    dropped: u64,
    bytes: u64,
}

/// Opens the log after a pause, and reads its first messages.
fn open(broker: Arc<dyn Broker>, pause: Duration) -> Reading {
    Box::pin(async move {
        sleep(pause).await;
        match broker.read_log().await {
            Ok(reader) => read(reader).await,
            Err(error) => Read::Failed(error),
        }
    })
}

async fn read(mut reader: Box<dyn LogReader>) -> Read {
    match reader.next().await {
        Ok(Some(bodies)) => Read::Batch(reader, bodies),
        Ok(None) => Read::End,
        Err(error) => Read::Failed(error),
    }
}

pub(super) struct Replay {
    broker: Arc<dyn Broker>,
    reading: Option<Reading>,
    log_read: LogRead,
    /// The log was cut to so many bytes, which is less than it is to hold.
    log_cut_at: Option<u64>,
    backoff: Backoff,
    /// Before the log is read again.
    pause: Duration,
    rng: Chance,
    counters: Counters,
}

impl Replay {
    pub(super) fn new(broker: Arc<dyn Broker>, rng: Chance, counters: Counters) -> Self {
        Self {
            broker,
            reading: None,
            log_read: LogRead::default(),
            log_cut_at: None,
            backoff: Backoff::default(),
            pause: Duration::ZERO,
            rng,
            counters,
        }
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    pub(super) fn cut_at(&self) -> Option<u64> {
        self.log_cut_at
    }

    pub(super) fn stop(&mut self) {
        self.reading = None;
    }

    /// Waits for the next step of reading. It is cancel safe.
    pub(super) async fn next(&mut self) -> Read {
        match &mut self.reading {
            Some(reading) => reading.await,
            None => std::future::pending().await,
        }
    }

    /// Begins to read from the oldest message: at once the first time, and after a pause where that led to nothing.
    pub(super) fn start(&mut self) {
        let pause = std::mem::take(&mut self.pause);
        self.reading = Some(open(Arc::clone(&self.broker), pause));
    }

    /// Hands on what was read, and reads on. After an error it begins anew from the oldest message: replaying some
    /// twice does no harm, and leaving out some would.
    pub(super) fn handle(&mut self, component: &mut Component, read_just_now: Read) {
        self.reading = None;
        match read_just_now {
            Read::Batch(reader, bodies) => {
                self.backoff.reset();
                self.log_read.dropped = reader.dropped();
                self.log_read.bytes += bodies.iter().map(|body| (body.len() + MESSAGE_BYTES) as u64).sum::<u64>();
                self.counters.replayed(&bodies);
                component.driver.log(bodies, false);
                self.reading = Some(Box::pin(read(reader)));
            }
            // A log that there is not holds nothing.
            Read::End | Read::Failed(BrokerError::Refused(_)) => {
                let LogRead { dropped, bytes } = std::mem::take(&mut self.log_read);
                // The broker drops the oldest sixteenth of a log that is full, and no more.
                self.log_cut_at = (dropped > 0 && bytes < component.options.config.log_bytes / 2).then_some(bytes);
                self.pause = self.backoff.pause(self.rng.next_f64());
                component.driver.log(Vec::new(), true);
            }
            Read::Failed(BrokerError::Unreachable(_) | BrokerError::TakenOver) => {
                self.log_read = LogRead::default();
                self.pause = self.backoff.pause(self.rng.next_f64());
                self.start();
            }
        }
    }
}
