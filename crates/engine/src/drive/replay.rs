//! Reading the broker's log for a component that asks for it, beside everything else that the loop does.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::Drive;
use crate::broker::{BoxFuture, Broker, BrokerError, LogReader};

/// A step of reading that is under way.
pub(super) type Reading = BoxFuture<'static, Read>;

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
pub(super) struct LogRead {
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

/// Waits for a step; forever, without one.
pub(super) async fn next_read(reading: Option<&mut Reading>) -> Read {
    match reading {
        Some(reading) => reading.await,
        None => std::future::pending().await,
    }
}

impl Drive {
    /// Begins to read from the oldest message: at once the first time, and after a pause where that led to nothing.
    pub(super) fn read_log(&mut self) {
        let pause = std::mem::take(&mut self.replay_pause);
        self.reading = Some(open(Arc::clone(&self.broker), pause));
    }

    /// Hands on what was read, and reads on. After an error it begins anew from the oldest message: replaying some
    /// twice does no harm, and leaving out some would.
    pub(super) fn replay(&mut self, read_just_now: Read) {
        self.reading = None;
        match read_just_now {
            Read::Batch(reader, bodies) => {
                self.replay_backoff.reset();
                self.log_read.dropped = reader.dropped();
                self.log_read.bytes += bodies.iter().map(|body| (body.len() + MESSAGE_BYTES) as u64).sum::<u64>();
                self.counters.replayed(&bodies);
                self.driver.log(bodies, false);
                self.reading = Some(Box::pin(read(reader)));
            }
            // A log that there is not holds nothing.
            Read::End | Read::Failed(BrokerError::Refused(_)) => {
                let LogRead { dropped, bytes } = std::mem::take(&mut self.log_read);
                // The broker drops the oldest sixteenth of a log that is full, and no more.
                self.log_cut_at = (dropped > 0 && bytes < self.options.config.log_bytes / 2).then_some(bytes);
                self.replay_pause = self.replay_backoff.pause(self.chance.next_f64());
                self.driver.log(Vec::new(), true);
            }
            Read::Failed(BrokerError::Unreachable(_) | BrokerError::TakenOver) => {
                self.log_read = LogRead::default();
                self.replay_pause = self.replay_backoff.pause(self.chance.next_f64());
                self.read_log();
            }
        }
    }
}
