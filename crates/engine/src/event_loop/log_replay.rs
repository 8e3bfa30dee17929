//! Reads the broker log in the background, on a connection that the replicas share.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dayfly_amqp::session::SessionEvent;
use dayfly_driver::Backoff;
use tokio::time::sleep;

use super::log;
use crate::broker::{BoxFuture, Broker, BrokerError, LogCursor, LogReader};
use crate::world::{Rng, SystemWorld, World};

/// Minimum storage overhead per message in a RabbitMQ stream, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 170;

/// The reader, with its next batch unless it has reached the end.
type LogRead = Result<(Box<dyn LogReader>, Option<Vec<Bytes>>), BrokerError>;

pub(super) struct LogReplay {
    broker: Arc<dyn Broker>,
    replica: String,
    /// The configured size of the log.
    log_bytes: u64,
    reading: Option<BoxFuture<'static, LogRead>>,
    /// Where a read continues after an error.
    cursor: LogCursor,
    /// The size of the messages in this pass over the log.
    read_bytes: u64,
    backoff: Backoff,
    /// The delay before the next pass.
    pause: Duration,
}

impl LogReplay {
    pub(super) fn new(broker: Arc<dyn Broker>, replica: &str, log_bytes: u64) -> Self {
        let (reading, cursor, read_bytes, backoff, pause) = Default::default();
        Self { broker, replica: replica.to_owned(), log_bytes, reading, cursor, read_bytes, backoff, pause }
    }

    /// Begins a pass at `cursor`, or ends the current one if there is none.
    pub(super) fn read_from(&mut self, cursor: Option<LogCursor>) {
        let Some(cursor) = cursor else { return self.reading = None };
        let (broker, pause) = (Arc::clone(&self.broker), take(&mut self.pause));
        (self.cursor, self.read_bytes) = (cursor, 0);
        self.reading = Some(Box::pin(async move {
            sleep(pause).await;
            read(broker.read_log_from(cursor).await?).await
        }));
    }

    /// Waits for the next batch, or for the broker to refuse the read. Failed reads are repeated.
    /// This method is cancel safe.
    pub(super) async fn next(&mut self) -> Result<SessionEvent, BrokerError> {
        loop {
            let Some(reading) = &mut self.reading else { return std::future::pending().await };
            let error = match reading.await {
                Ok((reader, Some(bodies))) => return Ok(self.continue_pass(reader, bodies)),
                Ok((reader, None)) => return Ok(self.end_pass(&*reader)),
                Err(error) => error,
            };
            self.delay_next_pass();
            self.read_from(Some(self.cursor));
            if let BrokerError::Refused(_) = error {
                return Err(error);
            }
        }
    }

    fn continue_pass(&mut self, reader: Box<dyn LogReader>, bodies: Vec<Bytes>) -> SessionEvent {
        self.backoff.reset();
        self.read_bytes += bodies.iter().map(|body| (body.len() + MESSAGE_OVERHEAD_BYTES) as u64).sum::<u64>();
        self.cursor = reader.cursor();
        self.reading = Some(Box::pin(read(reader)));
        SessionEvent::LogBatch(bodies.into_iter().map(Vec::from).collect(), self.cursor)
    }

    fn end_pass(&mut self, reader: &dyn LogReader) -> SessionEvent {
        self.reading = None;
        self.delay_next_pass();
        // A full log drops only its oldest sixteenth, so it normally stays close to its limit.
        if reader.dropped() > 0 && self.read_bytes < self.log_bytes / 2 {
            let warning = format!(
                "the broker truncated the broker log to {} KiB, below its configured size, so part of the database \
                 may be lost: a policy that matches all queues (max-length-bytes, max-age) also applies to the log",
                self.read_bytes >> 10
            );
            log::write(&self.replica, "warn", &warning);
        }
        SessionEvent::LogEnd(reader.cursor())
    }

    fn delay_next_pass(&mut self) {
        self.pause = self.backoff.pause(Rng::new(SystemWorld.random_u64()).next_f64());
    }
}

async fn read(mut reader: Box<dyn LogReader>) -> LogRead {
    let bodies = reader.next().await?;
    Ok((reader, bodies))
}
