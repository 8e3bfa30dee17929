//! Reads the broker log in the background when the component requests a replay.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_driver::Backoff;
use tokio::time::sleep;

use super::component::DrivenInstance;
use super::counters::Counters;
use crate::broker::{BoxFuture, Broker, BrokerError, LogCursor, LogReader};
use crate::world::Rng;

/// A read from the broker log that is in progress.
type Reading = BoxFuture<'static, LogReadResult>;

/// The result of one read from the broker log.
pub(super) enum LogReadResult {
    Batch(Box<dyn LogReader>, Vec<Bytes>),
    End(LogCursor),
    Failed(BrokerError),
}

/// Minimum storage overhead per message in a RabbitMQ stream, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 170;

/// Statistics of the current pass over the broker log.
#[derive(Debug, Default)]
struct LogPassStats {
    /// Number of messages that the broker had trimmed before the first one read.
    dropped: u64,
    bytes: u64,
}

/// Waits for `pause`, then opens the broker log and reads its first batch.
fn open(broker: Arc<dyn Broker>, pause: Duration, cursor: LogCursor) -> Reading {
    Box::pin(async move {
        sleep(pause).await;
        match broker.read_log_from(cursor).await {
            Ok(reader) => read(reader).await,
            Err(error) => LogReadResult::Failed(error),
        }
    })
}

async fn read(mut reader: Box<dyn LogReader>) -> LogReadResult {
    match reader.next().await {
        Ok(Some(bodies)) => LogReadResult::Batch(reader, bodies),
        Ok(None) => LogReadResult::End(reader.cursor()),
        Err(error) => LogReadResult::Failed(error),
    }
}

pub(super) struct LogReplayer {
    broker: Arc<dyn Broker>,
    reading: Option<Reading>,
    log_read: LogPassStats,
    /// Size of the log in bytes, if the broker trimmed it to less than half of its configured size.
    log_cut_at: Option<u64>,
    backoff: Backoff,
    /// Delay before the next pass over the log.
    pause: Duration,
    rng: Rng,
    counters: Counters,
}

impl LogReplayer {
    pub(super) fn new(broker: Arc<dyn Broker>, rng: Rng, counters: Counters) -> Self {
        Self {
            broker,
            reading: None,
            log_read: LogPassStats::default(),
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

    /// Waits for the read in progress. This method is cancel safe.
    pub(super) async fn next(&mut self) -> LogReadResult {
        match &mut self.reading {
            Some(reading) => reading.await,
            None => std::future::pending().await,
        }
    }

    /// Starts reading at `cursor`: immediately the first time, and with backoff on later passes.
    pub(super) fn start(&mut self, cursor: LogCursor) {
        let pause = std::mem::take(&mut self.pause);
        self.reading = Some(open(Arc::clone(&self.broker), pause, cursor));
    }

    /// Passes a batch to the driver and starts the next read. After an error, reading restarts
    /// after the last batch that the component has received.
    pub(super) fn handle(&mut self, component: &mut DrivenInstance, result: LogReadResult) {
        self.reading = None;
        match result {
            LogReadResult::Batch(reader, bodies) => {
                self.backoff.reset();
                self.log_read.dropped = self.log_read.dropped.max(reader.dropped());
                self.log_read.bytes +=
                    bodies.iter().map(|body| (body.len() + MESSAGE_OVERHEAD_BYTES) as u64).sum::<u64>();
                bodies.iter().for_each(|body| self.counters.lock().replayed.add(body));
                component.driver.log_at(bodies, false, reader.cursor());
                self.reading = Some(Box::pin(read(reader)));
            }
            LogReadResult::End(cursor) => {
                let LogPassStats { dropped, bytes } = std::mem::take(&mut self.log_read);
                // A full broker log drops only its oldest sixteenth, so it normally stays close to
                // its size limit. If messages were dropped and the log is below half of that limit,
                // it was trimmed abnormally. Record its size for the status report.
                self.log_cut_at = (dropped > 0 && bytes < component.options.config.log_bytes / 2).then_some(bytes);
                self.pause = self.backoff.pause(self.rng.next_f64());
                component.driver.log_at(Vec::new(), true, cursor);
            }
            LogReadResult::Failed(error) => {
                // A broker node that was added later has no copy of the log. A new connection goes
                // to the next address, and gives the combiner's role to another replica.
                if let BrokerError::Refused(reason) = error {
                    component.connection.abandon_link(&mut component.driver, reason);
                }
                self.log_read = LogPassStats::default();
                self.pause = self.backoff.pause(self.rng.next_f64());
                self.start(component.driver.log_cursor());
            }
        }
    }
}
